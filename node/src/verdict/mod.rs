//! What `local` and `study` say about a run with injected faults.
//!
//! An [`outcome`] is what came of one run, real or simulated. `tolerance` has what its rule and its
//! graph should withstand, `criterion` compares scores, and [`figures`] draws them.

pub(crate) mod criterion;
pub mod figures;
pub mod outcome;
pub mod spent;
pub(crate) mod tolerance;
