//! Models that a Rust program computes in its own process.
//!
//! `function` has the trait that users implement, and `objective` makes it look like any other model. `fingerprint`
//! compares the losses of two members.

mod fingerprint;
mod function;
mod objective;

pub(crate) use fingerprint::Fingerprint;
pub use function::Loss;
pub use objective::LossObjective;
pub(crate) use objective::{CALL_ROWS_MAX, Cancellation};
