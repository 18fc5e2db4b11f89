//! What a run hands on to its successor, so that both together learn as one longer run would.
//!
//! A successor begins at its predecessor's learning rate, and counts the [`Earlier`] rounds in all
//! that depends on a run's length: the rule for the learning rate, its decay, and the directions and
//! minibatches that are drawn.

use serde::{Deserialize, Serialize};

use super::manifest::{Manifest, MethodKind};

/// The training that a run's base model has had.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Earlier {
    /// Its rounds, or its steps with the sparse method.
    pub rounds: u64,
    /// The [`Manifest::step_24`] with which it began.
    pub step_24: u32,
    /// The loss with which it began. The [guard](super::guard) tolerates a rise by a part of what
    /// was gained since, and the loss does rise when the final decay is undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<f32>,
}

/// The training that a model has had in a run and in its predecessors.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Past {
    /// The method. A learning rate means something else in each.
    pub method: MethodKind,
    /// Whether members took local steps, which changes that meaning, too.
    pub has_local_steps: bool,
    /// Its length and its beginning.
    pub earlier: Earlier,
    /// Its last learning rate, before the final decay.
    pub learning_rate: f64,
    /// The length of the random walk with that rate, if the loss was costly.
    pub walk: Option<f64>,
}

impl Past {
    /// Whether its learning rate means the same in this run.
    pub fn suits(&self, run: &Manifest) -> bool {
        self.method == run.method
            && self.has_local_steps == run.has_local_steps()
            && self.walk.is_some() == run.costly().is_some()
    }
}

impl Manifest {
    /// The rounds that the base model was trained for, or its steps with the sparse method.
    pub fn earlier_rounds(&self) -> u64 {
        self.earlier.map_or(0, |earlier| earlier.rounds)
    }

    /// The learning rate with which the training began, in this run or in its first predecessor.
    pub fn original_learning_rate(&self) -> f64 {
        f64::from(self.original_step_24()) / f64::from(1 << 24)
    }

    pub(crate) fn original_step_24(&self) -> u32 {
        self.earlier.map_or(self.step_24, |earlier| earlier.step_24)
    }

    /// The round from which the learning rate falls if this run has this number of `rounds`. It is
    /// negative if the decay would have begun in an earlier run.
    pub fn decay_from(&self, rounds: u64) -> f64 {
        let earlier = self.earlier_rounds() as f64;
        (earlier + rounds as f64) * f64::from(self.decay_from_permille) / 1000.0 - earlier
    }

    /// With the sparse method, the part of the learning rate that the decay leaves at the first step.
    pub fn first_decay_factor(&self) -> f64 {
        let Some(sparse) = &self.sparse else { return 1.0 };
        let steps = sparse.steps as f64;
        steps / (steps - self.decay_from(sparse.steps).min(0.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::Round;
    use crate::run::stopping::Schedule;

    fn successor(earlier_rounds: u64) -> Manifest {
        let first = Manifest::template();
        let past = Past {
            method: first.method,
            has_local_steps: false,
            earlier: Earlier { rounds: earlier_rounds, step_24: first.step_24, loss: None },
            learning_rate: 2.0,
            walk: None,
        };
        first.going_on_from(&past)
    }

    #[test]
    fn a_successor_decays_as_one_longer_run_would() {
        let whole = Schedule::new(&Manifest::template(), 50);
        for earlier_heights in [15, 40] {
            let earlier = 8 * earlier_heights;
            let rest = Schedule::new(&successor(earlier), 50 - earlier_heights);
            for round in 0..rest.rounds {
                let difference = rest.factor(Round(round)) - whole.factor(Round(earlier + round));
                assert!(difference.abs() < 1e-12, "{earlier} {round}");
            }
        }
    }

    #[test]
    fn a_successor_keeps_the_rate_and_the_validation_rows_but_draws_new_directions() {
        let first = Manifest::template();
        let next = successor(120);
        assert_eq!(next.first_learning_rate(), 2.0);
        assert_eq!(next.original_learning_rate(), first.first_learning_rate());
        assert_eq!(next.lasting_draws(), first.draws());
        assert_ne!(next.draws(), first.draws());
    }
}
