//! What it takes to read the runs of protocols 15 and 19 to 25. No node trains in such a run.
//!
//! **The rules here are frozen.** Opening the log of such a run computes each height again, and
//! must find the same bits. `src/simulator/released.rs` and `tests/compatibility/` pin that.
//!
//! [`Manifest::ruleset`] turns a version into rules.

pub(super) mod audits;
pub(super) mod habit;
mod identity;
pub(super) mod judge;
mod newest_rules;
mod outcome;
mod rulesets;
pub(super) mod snapshot;
pub(super) mod spsa;
pub(super) mod subspace;
