//! State sync: checkpoints that this node writes, serves and downloads.

pub(crate) mod checkpoints;
pub mod download;
pub(crate) mod pieces;
pub(crate) mod retention;
mod serving;
mod state;
mod transfer;

pub use state::{Checkpoints, Next};
pub(crate) use state::{DiskResult, Failed, Named, StateSync};
