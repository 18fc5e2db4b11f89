//! State sync: checkpoints that this node writes, serves and downloads.

pub(crate) mod checkpoints;
pub mod download;
