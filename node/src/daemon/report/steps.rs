//! How many steps the members have taken.

use rumormill::protocol::{Protocol, Stats};
use rumormill::run::manifest::Manifest;
use rumormill::sparse::settings::ENDLESS_STEPS;
use rumormill::subspace::pace::Pace;
use serde::{Deserialize, Serialize};

use crate::daemon::report::summary::RunLength;

/// How far the scripts of a run are.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct StepCount {
    /// The steps of all certified rounds.
    pub done: u64,
    /// Those of the whole run, if it has a limit, or its scripts know their length.
    pub all: Option<u64>,
    /// The part of its time in which this node's script has waited, from 0 to 1.
    pub waiting: f64,
}

impl StepCount {
    /// `None` if the run has no scripts.
    pub(crate) fn of(protocol: &Protocol) -> Option<StepCount> {
        let sparse =
            protocol.manifest().sparse.as_ref().filter(|_| protocol.manifest().has_scripts())?;
        let Stats { idle, running, .. } = protocol.stats();
        let state = protocol.state();
        let done = RunLength::of(protocol).pace.map_or(0, |pace| pace.steps);
        let stated = state.outlook().map(|outlook| match state.stage().is_paused() {
            true => done,
            // A later loop begins at the steps of the earlier ones.
            false if outlook.phase > 0 => done + u64::from(outlook.left),
            false => done.max(outlook.length.into()),
        });
        Some(StepCount {
            done,
            all: Some(sparse.steps).filter(|steps| *steps < ENDLESS_STEPS).or(stated),
            waiting: (idle.as_secs_f64() / running.as_secs_f64().max(1e-9)).min(1.0),
        })
    }
}

impl std::fmt::Display for StepCount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let all = self.all.map(|all| format!(" of {all}")).unwrap_or_default();
        write!(
            f,
            "step {}{all}, {:.0} % of the time spent waiting",
            self.done,
            100.0 * self.waiting
        )
    }
}

/// About how many gradients a member computes before this round. The first two heights have fewer steps.
pub(crate) fn gradients(manifest: &Manifest, round: u64) -> f64 {
    if let Some(sparse) = &manifest.sparse {
        return round as f64 * f64::from(sparse.local_steps);
    }
    let short = round.min(2 * u64::from(manifest.rounds_per_height));
    short as f64 * f64::from(Pace::first(manifest).usual)
        + (round - short) as f64 * f64::from(manifest.subspace.local_steps)
}
