//! Defenses: whose records count, and how much.
//!
//! Each has a file or a folder, and is named once, in [`rules_of`](super::rules_of).

pub(in crate::protocol) mod distances;
pub(in crate::protocol) mod interface;
pub(in crate::protocol) mod monna;
pub(in crate::protocol) mod named_rule;
pub(in crate::protocol) mod pairs;
pub(in crate::protocol) mod weighted;
