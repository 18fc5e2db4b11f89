//! Weights by name, tables of which only some rows are read, and linear layers with adapters.

pub(super) mod backward;
mod forward;

pub(crate) use forward::*;
