//! An evaluation on only some of the held-out rows, and how far it can be believed.

use rumormill::model::objective::{Evaluation, Objective};
use serde::{Deserialize, Serialize};

/// On fewer rows, an accuracy is mostly chance, and is not shown.
const SCORED_ROWS_MIN: usize = 100;

/// How many of the held-out rows were evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// The evaluated rows.
    pub rows: usize,
    /// All held-out rows.
    pub of: usize,
}

impl Sample {
    /// That of an objective's evaluation. `None` if it has all held-out rows.
    pub(crate) fn new(evaluation: &Evaluation, objective: &dyn Objective) -> Option<Sample> {
        let sample = Sample { rows: evaluation.count, of: objective.held_out_rows()? };
        (sample.rows < sample.of).then_some(sample)
    }

    /// Whether its accuracy means anything.
    pub(crate) fn shows_accuracy(self) -> bool {
        self.rows >= SCORED_ROWS_MIN
    }

    /// How far its `accuracy` may be from that on all held-out rows, with a chance of 95 %. This is
    /// the interval of Agresti and Coull, for a draw without replacement.
    pub(crate) fn margin(self, accuracy: f64) -> f64 {
        let rows = self.rows as f64;
        let share = (accuracy * rows + 2.0) / (rows + 4.0);
        let unseen = 1.0 - rows / self.of as f64;
        2.0 * (share * (1.0 - share) / (rows + 4.0) * unseen).sqrt()
    }
}
