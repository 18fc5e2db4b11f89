//! The sparse method as a client of consensus. A round is a height, and nothing is tentative:
//!
//! ```text
//! train ─► sign a commitment ─► records travel ─► enough are here ─► the voters decide ─► the judge weighs ─► the model moves
//! `worker`   `commitment`          `blobs`           `waiting`          `decided`   `judging`, `steps`, `conclusion`   `model`
//! ```
//!
//! `agreed` has the rules that follow from the run's state. With `overlap`, members train on during all of this. `script` and
//! `outlook` let scripts of different lengths end together.

pub(in crate::protocol) mod agreed;
mod commitment;
mod comparing;
pub(in crate::protocol) mod conclusion;
pub(in crate::protocol) mod decided;
mod judging;
mod model;
mod outlook;
mod overlap;
mod pace;
mod patience;
mod script;
mod steps;
mod timing;
mod training;
mod waiting;
mod worker;

pub(super) use agreed::SparseRules;
pub use commitment::Commitment;
pub(super) use training::SparseTraining;
