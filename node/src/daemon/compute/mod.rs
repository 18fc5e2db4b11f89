//! The threads that hold a model: they compute gradients and evaluate.

pub mod baselines;
pub(crate) mod evaluation;
pub mod trainer;
