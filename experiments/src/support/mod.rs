//! Files and statistics, for all experiments.

pub mod data;
pub(crate) mod statistics;
