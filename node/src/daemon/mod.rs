//! A node: one loop around a [`Protocol`](rumormill::protocol::Protocol) value.
//!
//! The loop has one arm per source of events: network, trainer, disk, time and commands. It only routes: `inputs` passes
//! events to the protocol and to the parts, and `outputs` carries out what the protocol asks for.
//!
//! Each part owns its state, and gets what else it needs as arguments. A part uses only those before it: [`compute`], [`sync`],
//! [`peers`], `fault`, `throttle`, [`report`]. [`baselines`] is a second, small loop for the algorithms that exchange vectors.

use anyhow::Context;

pub mod baselines;
pub mod compute;
mod ending;
pub mod error;
mod fault;
mod inputs;
mod outputs;
pub mod peers;
pub mod report;
mod run;
mod script;
pub mod setup;
mod start;
mod state;
mod statement;
pub mod sync;
mod throttle;

pub use state::Daemon;

/// A runtime for a node. Measurements have their own threads.
pub(crate) fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(2).enable_all().build().context("cannot start the runtime")
}
