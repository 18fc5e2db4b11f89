//! A run as a whole: its settings, its divergence guard, and its end.

pub mod attendance;
pub mod continuation;
pub mod credit;
pub mod failure;
pub mod guard;
pub mod manifest;
pub mod name;
pub mod relative_loss;
pub mod ruleset;
pub mod script_loss;
pub mod stopping;
pub mod successor;
pub mod upgrade;
