//! The settings of the papers: vector algorithms on Poisson clocks or in rounds, without links.

pub mod attack;
pub mod baseline;
pub mod event;
pub mod graph;
pub mod learning_curve;
pub mod network;
pub mod problem;
pub mod robust;
