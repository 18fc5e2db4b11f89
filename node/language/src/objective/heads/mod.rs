//! The heads: from the output of the last layer to the losses.

mod backward;
mod forward;
pub(super) mod logits;

pub(super) use forward::*;
