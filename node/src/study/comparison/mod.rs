//! A comparison of networks: how much time and traffic each needs to reach one score.
//!
//! Its runs are `trials` of a study, or were made by `hosts`. Both become the same `entry` values.
//! `ranking` says which was quickest and cheapest, and `report` writes the page and the curves.

mod entry;
pub(crate) mod hosts;
mod ranking;
mod report;
pub(super) mod trials;
