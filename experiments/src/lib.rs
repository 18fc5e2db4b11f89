//! Simulator, reproductions and benchmarks.
//!
//! - [`event`] draws Poisson clocks and counts the events of vector algorithms, without links, as their theory does.
//! - [`problem`] holds the objectives, and [`graph`] the communication graphs with their spectral numbers.
//! - [`reproduce`] compares results with published or measured figures. [`vectors`] recomputes files of test vectors.
//! - [`simulation`] is the discrete-event network that drives the daemon's own protocol value.
//! - [`soak`] mixes troubles of that network by seed. [`explore`] goes through all schedules of a small decision.
//! - [`learn`] draws tables and networks by seed, and compares what they learn with training in one place.
//! - [`method`] has methods of other tools, and [`driver`] runs them and the daemon's vector algorithms over links
//!   ([`link`]).
//! - [`sim`] runs scenario files on both networks, with real models ([`trainer`]). [`compare`] runs all methods.

pub mod baselines;
pub mod check;
pub mod measure;
pub mod reproduce;
pub mod scenario;
pub mod simulator;
pub mod support;
pub mod theory;
