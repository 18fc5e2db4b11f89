//! Moves a node from an unfinished run of an earlier release into that run's successor.
//!
//! [`begin`] reads the old log, and derives the successor of its last height. A sole voter goes on at
//! once. Any other node is [`Waiting`] until the old voters [agree](rumormill::run::upgrade).
//!
//! No file of the old run changes. The node's vote is synced before it is sent, and the successor's
//! `run.toml` is written last. So a start that was killed at any moment can be repeated.

mod begin;
mod door;
mod old_run;
mod successor;
mod voting;
mod waiting;

pub(crate) use begin::{Begun, NO_HISTORY, begin};
pub(crate) use waiting::Waiting;
