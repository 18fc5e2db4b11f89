//! Files and statistics, for all experiments.

pub mod data;
pub(crate) mod figure;
pub(crate) mod program;
pub(crate) mod statistics;
