//! What all nodes agree on about one height. Each value has a common part, and a part of the run's method.
//!
//! Consensus reads only the common parts.

pub(super) mod height;
pub(super) mod projected;
pub(super) mod search;
