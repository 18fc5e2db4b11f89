//! The rumormill daemon: sockets, disk and command line around the pure protocol.
//!
//! The folders are layers. `ARCHITECTURE.md` has their jobs, and which may use which.

// What is printed passes through `console`.
#![deny(clippy::print_stderr, clippy::print_stdout)]

#[macro_use]
mod console;

pub mod black_box;
pub mod cli;
pub mod config;
pub mod daemon;
pub mod driver;
mod jobs;
mod member;
pub mod net;
pub mod program;
pub mod project;
pub mod script;
pub mod storage;
pub mod study;
mod system;
pub mod verdict;

pub use jobs::local::plan::LocalPlan;
