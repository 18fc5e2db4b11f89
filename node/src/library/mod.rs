//! The types with which a Rust program embeds a node. The crate's front page describes them.

mod blocking;
mod folder;
mod node;
mod opening;
mod run;
mod running;
mod start;
mod task;
mod waiting;

pub use node::{Node, Progress};
pub use run::{Run, RunBuilder};
