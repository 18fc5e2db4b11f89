//! Estimators: what members measure, and how their records become an update.
//!
//! Each has a folder, and is named once, in [`rules_of`](super::rules_of).

pub(in crate::protocol) mod black_box;
pub(in crate::protocol) mod interface;
pub(in crate::protocol) mod pacer;
pub(in crate::protocol) mod spsa;
pub(in crate::protocol) mod subspace;
