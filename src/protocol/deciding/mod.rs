//! Deciding: which records count, and the state of the run that follows.
//!
//! [`Deciding`] routes between parts that own their state. `chain` has the states of the run, and `heights` the records and the
//! `agreement` of each height. `blobs` keeps the large records, `requests` has what this node asks of the voters, and `state_sync` leads
//! a node that is far behind to the newest model.
//!
//! Statements enter a height through its `intake`, and `voting` casts this node's votes. `founding` names the first members, and
//! `history` makes each decision final.

mod agreement;
mod blobs;
mod chain;
mod founding;
mod heights;
mod history;
mod intake;
mod requests;
mod state;
mod state_sync;
#[cfg(test)]
pub(super) mod tests;
mod voting;

pub use chain::Chain;
pub(super) use heights::UNSIGNED;
pub(super) use intake::{HeardBallot, Statement, Taken};
pub use state::Deciding;
pub(super) use state_sync::Followed;
pub use state_sync::StateSync;
pub(super) use voting::Situation;
