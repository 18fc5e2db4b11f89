//! Models that a Rust program computes in its own process.
//!
//! `function` has the trait that users implement, and `objective` makes it look like any other model. `fingerprint`
//! compares the losses of two members, and `prepare` makes a run for one.

mod fingerprint;
mod function;
mod objective;
mod prepare;

pub use function::Loss;
pub(crate) use objective::LossObjective;
pub use prepare::new_run;
pub(crate) use prepare::{is_run_of_a_loss, load};
