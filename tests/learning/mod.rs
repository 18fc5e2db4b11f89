//! What runs of `rumormill local` learn. Time is simulated and keys are fixed, so each bound has one
//! outcome. Tests with real nodes make the same claims through [`usually`](crate::support::usually).

mod audited_judges;
mod committee;
mod costly;
mod judges;
mod loss;
mod members;
mod momenta;
mod own_rows;
mod search;
mod simulated;
mod sparse;
mod spsa;
mod subspace;

pub(crate) use simulated::simulate;
