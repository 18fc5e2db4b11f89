//! Models: their parameters as exact integers, directions in parameter space, and their losses.

pub mod cross_validation;
pub mod direction;
pub mod hadamard;
pub mod objective;
pub mod params;
pub mod safetensors;
