//! `hub:OWNER/NAME[@REVISION]` instead of a folder of weights.
//!
//! The model is downloaded once, into the cache that the Python libraries also use.

#[cfg(feature = "language")]
mod download;

mod located;
mod name;

#[cfg(not(feature = "language"))]
pub(crate) use located::ABSENT;
pub use located::{base_name, is_named, located};
