//! The objective: losses of texts under weights that are written in place.

pub(super) mod backward;
mod directions;
mod frozen;
mod heads;
pub(crate) mod inputs;
#[cfg(test)]
pub(super) mod inspect;
mod model;
pub(crate) mod next_token;
mod passes;

pub use model::*;
