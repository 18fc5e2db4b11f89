//! What a run hands on to a [successor](crate::run::successor), and how that takes it up.

use super::state::RunState;
use crate::run::guard::Guard;
use crate::run::manifest::Manifest;
use crate::run::successor::{Earlier, Past};
use crate::spsa::costly;
use crate::spsa::size::RoundPlan;

impl RunState {
    /// The training that the certified model has had.
    pub fn past(&self, manifest: &Manifest) -> Past {
        let rounds = match self.last_plan() {
            Some(plan) => plan.first_step + u64::from(plan.steps),
            None => self.certified * u64::from(manifest.rounds_per_height),
        };
        let height = self.certified.min(self.heights(manifest) - 1);
        let learning_rate = self.learning_rate(manifest, height);
        let size =
            self.before_last(height).and_then(|before| before.estimator()?.spsa()?.size_next);
        let plan = RoundPlan::new(manifest, self.active(manifest).len().max(1), size);
        let walk = manifest.costly().and(plan).map(|plan| {
            let directions = plan.table.directions();
            costly::walk(manifest, learning_rate, directions, rounds, self.rounds(manifest))
        });
        Past {
            method: manifest.method,
            has_local_steps: manifest.has_local_steps(),
            earlier: Earlier {
                rounds: manifest.earlier_rounds() + rounds,
                step_24: manifest.original_step_24(),
                loss: self.guard().and_then(Guard::base),
            },
            learning_rate,
            walk,
        }
    }
}

impl Manifest {
    /// This manifest as that of a successor. Its length and its founders must be final.
    pub fn going_on_from(mut self, past: &Past) -> Manifest {
        self.set_first_learning_rate(past.learning_rate);
        // Scripts begin their own schedules anew.
        self.earlier = (!self.has_scripts() && past.earlier.rounds > 0).then_some(past.earlier);
        if self.subspace.step_auto
            && let Some(walk) = past.walk
        {
            costly::go_on(&mut self, walk);
        }
        self
    }
}
