//! The training methods, as clients of consensus. Each implements the seam: `method` for its work, and `rules` for its rules.

mod choice;
pub(super) mod projected;
mod search;
pub(super) mod sparse;

pub use choice::Training;
pub(super) use choice::rules;
pub use sparse::Commitment;
