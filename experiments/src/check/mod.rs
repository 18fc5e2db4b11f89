//! Commands that pass or fail: agreement, learning, and reference vectors.

pub mod explore;
pub mod learn;
pub mod vectors;
