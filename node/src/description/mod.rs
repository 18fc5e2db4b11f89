//! The one description from which every new run is made. Flags, the lab and the library only fill it in.

pub mod graph;
pub mod language;
mod predecessor;
pub mod roles;
mod run;

pub use predecessor::Predecessor;
pub use run::{Faults, FoundersRows, RunDescription, TaskName, Timing};
