//! What follows from the certified heights of a run: one value, equal at every node.
//!
//! A run is a fold over its certified heights, as the state of a blockchain is a fold over blocks:
//!
//! ```text
//! state(0) = the founders        state(h + 1) = state(h).next(what was certified at height h)
//! ```
//!
//! A [`RunState`] never changes. `step` makes the next one. Each rule has a file: `settings` says what applies at a height, `loss` when the run rolls back or
//! ends, `membership` who joins and who votes, and `duty` who counts for the tolerance. The training method concludes what a height's
//! records mean.

mod duty;
pub(super) mod loss;
mod membership;
mod past;
mod settings;
pub(super) mod snapshot;
pub(super) mod state;
pub(super) mod step;

pub use snapshot::Snapshot;
pub use state::RunState;
