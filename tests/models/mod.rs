//! Checkpoints, language models, users' Python programs, and GPU kernels.

pub(crate) mod checkpoints;
pub(crate) mod convergence;
pub(crate) mod device;
#[cfg(feature = "language")]
pub(crate) mod hub;
#[cfg(feature = "language")]
pub(crate) mod language;
#[cfg(feature = "language")]
mod texts;
#[cfg(feature = "language")]
mod whole;
