//! Asks other nodes about their runs, before this machine takes part in one.

mod asking;
mod download;
mod nearby;

pub(crate) use asking::{REQUEST_LEN_MAX, Visit};
pub(crate) use nearby::{Nearby, runs_nearby};
