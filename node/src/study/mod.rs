//! `rumormill study`: whether a network withstands some faults.
//!
//! A study has *cases*: an attack by some nodes. Each case needs several *trials*, which are runs
//! of `local`'s plan. `design` chooses the cases, and `runner` runs their trials in the
//! [`simulated`] network or over [`real`] sockets. `judgment` and `answer` say what follows, and
//! `folder` keeps it. `python` calls a user's attacks and rules.
//! With several [`networks`], the same trials make a [`comparison`] instead.
//! The lab's `attack-table` runs and observes its cells with the same code.

mod answer;
pub(crate) mod args;
mod batch;
pub(crate) mod comparison;
mod design;
mod folder;
pub(crate) mod job;
mod judgment;
pub(crate) mod networks;
mod outage;
pub mod pool;
mod python;
pub mod real;
mod report;
mod rule;
mod runner;
mod setup;
pub mod simulated;
mod table;
mod trial;
