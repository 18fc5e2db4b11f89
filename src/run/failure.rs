//! What the final model of a run is compared with, on the held-out rows: the base model, the creator's trials, and a member's own model.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::data::Dataset;
use crate::model::objective::Evaluation;

/// The part by which a loss may exceed that of the base model, besides chance.
const RISE_MAX: f64 = 0.05;

/// Accuracy or R² that a model may lack of the trials', besides chance.
const SHORTFALL_MAX: f64 = 0.1;

/// Accuracy or R² that a common model may lack of a member's own, besides chance.
const ALONE_SHORTFALL_MAX: f64 = 0.02;

/// Whether the `common` model is clearly worse on a member's held-out rows than a model of its rows `alone`, by accuracy or R².
pub fn is_worse_than_alone(own: &Dataset, common: f64, alone: f64) -> bool {
    // A model of one class is always right, and of no use.
    let alone = if own.has_one_class() { 0.5 } else { alone };
    // Twice the standard error of the difference, if the models err in different rows.
    let errors = (2.0 - common - alone).min(2.0);
    common < alone - ALONE_SHORTFALL_MAX - 2.0 * (errors / own.test.rows() as f64).sqrt()
}

/// What the creator of a run has measured on the held-out rows.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, Encode, Decode)]
#[serde(deny_unknown_fields)]
pub struct Baseline {
    /// Number of rows on which the base model was evaluated.
    pub rows: u32,
    /// Loss of the base model.
    pub loss: f64,
    /// Its accuracy, or R².
    pub score: f64,
    /// Accuracy or R² of the model that cross-validation has trained, if the run is long enough to reach it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trial_score: Option<f64>,
}

/// How training has failed.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "kind")]
pub enum Failure {
    /// The loss is not finite, or that of scripts is far above its best.
    Diverged,
    /// The loss is higher than that of the base model, and the score is not.
    WorseThanBase {
        /// Loss of the base model.
        before: f64,
        /// Loss of the final model.
        after: f64,
    },
    /// The score is far below that of the trials.
    FarFromTrials {
        /// Accuracy or R² of the trials.
        expected: f64,
        /// That of the final model.
        reached: f64,
    },
}

impl Baseline {
    /// The baseline with this quality of the base model. `None` if it is not known.
    pub fn new(base: &Evaluation, trial_score: Option<f64>) -> Option<Baseline> {
        // People read them in the run file.
        let rounded = |value: f64| format!("{value:.4e}").parse().unwrap_or(f64::NAN);
        let baseline = Baseline {
            rows: u32::try_from(base.count).unwrap_or(u32::MAX),
            loss: rounded(base.loss),
            score: if base.accuracy.is_finite() { rounded(base.accuracy) } else { 0.0 },
            trial_score: trial_score.filter(|score| score.is_finite()).map(rounded),
        };
        baseline.is_valid().then_some(baseline)
    }

    /// Whether it has rows, and all its numbers are finite.
    pub fn is_valid(&self) -> bool {
        let mut numbers = [self.loss, self.score].into_iter().chain(self.trial_score);
        self.rows > 0 && numbers.all(f64::is_finite)
    }

    /// How a final model with this quality has failed, if it has. On few rows, it takes a larger difference.
    pub fn failure(&self, last: &Evaluation) -> Option<Failure> {
        if last.count == 0 {
            return None;
        }
        if !last.loss.is_finite() {
            return Some(Failure::Diverged);
        }
        let chance = 1.0 / (last.count.min(self.rows as usize) as f64).sqrt();
        // The cross entropy also rises if a model is right more often, and too sure of itself.
        let is_more_often_right = last.accuracy > self.score + 1e-3;
        if last.loss > self.loss + (RISE_MAX + chance) * self.loss.abs() && !is_more_often_right {
            return Some(Failure::WorseThanBase { before: self.loss, after: last.loss });
        }
        let is_far = |expected: &f64| last.accuracy < expected - SHORTFALL_MAX - chance / 2.0;
        let expected = self.trial_score.filter(is_far)?;
        Some(Failure::FarFromTrials { expected, reached: last.accuracy })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quality(loss: f64, accuracy: f64, count: usize) -> Evaluation {
        Evaluation { loss, accuracy, count, ..Evaluation::default() }
    }

    #[test]
    fn a_model_fails_if_it_is_worse_than_the_base_model_or_far_from_the_trials() {
        let baseline = Baseline::new(&quality(1.0, 0.0, 400), Some(0.9)).unwrap();
        let failure = |loss, score| baseline.failure(&quality(loss, score, 400));
        assert_eq!(failure(0.2, 0.8), None);
        assert_eq!(failure(0.7, 0.3), Some(Failure::FarFromTrials { expected: 0.9, reached: 0.3 }));
        assert_eq!(failure(1.2, -0.2), Some(Failure::WorseThanBase { before: 1.0, after: 1.2 }));
        assert_eq!(failure(f64::NAN, 0.9), Some(Failure::Diverged));
    }

    #[test]
    fn chance_and_overconfidence_are_no_failure() {
        let baseline = |rows| Baseline::new(&quality(1.0, 0.5, rows), None).unwrap();
        assert_eq!(baseline(16).failure(&quality(1.2, 0.4, 16)), None);
        assert_eq!(baseline(400).failure(&quality(1.5, 0.7, 400)), None);
        assert_eq!(Baseline::new(&quality(f64::NAN, 0.0, 0), None), None);
    }
}
