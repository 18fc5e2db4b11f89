//! A deterministic discrete-event network that drives the daemon's own protocol value. A seed reproduces a run.
//!
//! - [`network`] delivers frames over [`link`]s, and crashes nodes by a plan.
//! - Its trainer does the nodes' work: [`trainer`] with real models, [`scripts`] with simulated scripts on [`clusters`], and
//!   [`bookkeeper`] without a model.
//! - [`soak`] draws troubles from a seed, and checks agreement. [`evening`] draws friends who pause, err or lie, and measures learning.
//!   [`evening::honest`] checks that joining costs an honest friend nothing.
//! - The tests of `commands` give each member a supervisor, strike its waits with troubles, and check that no work is lost.
//! - [`black_box`] has members minimize a game, a pendulum or a slope.
//!
//! Of the workspace, this crate needs only the core. So the tests of the protocol's rules run without a build of the daemon.

pub mod black_box;
pub mod bookkeeper;
#[cfg(test)]
mod bowl;
pub mod clusters;
#[cfg(test)]
mod commands;
pub mod evening;
pub mod link;
pub mod network;
pub mod presence;
#[cfg(test)]
mod released;
pub mod scripts;
pub mod soak;
pub mod trainer;

/// The seeds of a test that sweeps this number of them for a release, where `RUMORMILL_ALL_SEEDS` is set. Otherwise, a quarter.
#[cfg(test)]
fn seeds(all: u64) -> std::ops::Range<u64> {
    0..std::env::var_os("RUMORMILL_ALL_SEEDS").map_or(all.div_ceil(4), |_| all)
}
