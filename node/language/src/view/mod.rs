//! The weights of forward passes. They are written from the state when they are needed, over those used before.
//!
//! The halves of all layers, attention and feed-forward, share one room in memory. A probe takes both its ends through
//! the halves side by side. It writes the weights of a half at both ends, and reads the state and the direction's signs
//! only once for this. The weights stay in the caches for the products that follow. If each end were written on its
//! own, two cores would read the state, and its next update would take twice as long
//! (`experiments/results/language`).

pub(super) mod frozen;
mod half;
pub(crate) mod places;

pub(crate) use half::*;
