//! The lab: sweeps, reproductions and benchmarks. Simulated networks are those of [`rumormill_simulator`].
//!
//! - [`check`] has commands that pass or fail, and [`measure`] those that measure.
//! - [`reproduce`] compares results with published figures. [`theory`] has the networks without links that papers assume.
//! - [`baselines`] has methods of other tools, and runs them over simulated links.
//! - [`scenario`] runs scenario files.

pub mod baselines;
pub mod check;
pub mod measure;
pub mod reproduce;
pub mod scenario;
pub mod support;
pub mod theory;
