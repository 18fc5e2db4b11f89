//! Reads the parts of a running node, and makes its reports.

mod parts;
mod status;
mod view;
mod waiting;

pub(crate) use parts::Inspector;
