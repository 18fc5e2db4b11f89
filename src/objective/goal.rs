//! What a network's outputs are compared with: a class, or a number to predict.

use super::{Confusion, Evaluation, layer};
use crate::data::Table;

/// The goal of a row.
#[derive(Clone, Copy, Debug)]
pub(super) enum Goal {
    /// The outputs are logits, and this is the row's class. The loss is the cross entropy.
    Class(usize),
    /// There is one output, and this is what it should be. The loss is the squared error.
    Number(f32),
}

impl Goal {
    pub(super) fn of(table: &Table, row: usize) -> Goal {
        match table.targets.get(row) {
            Some(target) => Goal::Number(*target),
            None => Goal::Class(table.labels[row].into()),
        }
    }

    pub(super) fn loss(self, outputs: &[f32]) -> f32 {
        match self {
            Goal::Class(class) => layer::cross_entropy(outputs, class),
            Goal::Number(target) => (outputs[0] - target).powi(2),
        }
    }

    /// The squared error of the number, or of the classes' probabilities. It overwrites the outputs.
    pub(super) fn squared_error(self, outputs: &mut [f32]) -> f32 {
        let Goal::Class(class) = self else { return self.loss(outputs) };
        layer::softmax_slopes(outputs, class);
        outputs.iter().map(|error| error * error).sum()
    }

    /// Replaces outputs by the slopes of the loss.
    pub(super) fn slopes(self, outputs: &mut [f32]) {
        match self {
            Goal::Class(class) => layer::softmax_slopes(outputs, class),
            Goal::Number(target) => outputs[0] = 2.0 * (outputs[0] - target),
        }
    }
}

/// Sums over the rows of a table.
#[derive(Clone, Debug, Default)]
pub(super) struct Score {
    loss: f64,
    confusion: Confusion,
}

impl Score {
    pub(super) fn add(&mut self, goal: Goal, outputs: &[f32]) {
        self.loss += f64::from(goal.loss(outputs));
        if let Goal::Class(class) = goal {
            self.confusion.add_outputs(class, outputs);
        }
    }

    /// The quality, once all rows were added.
    pub(super) fn finish(self, table: &Table) -> Evaluation {
        let count = table.rows();
        let accuracy = match &*table.targets {
            [] => self.confusion.accuracy(count),
            targets => {
                let mean = targets.iter().copied().map(f64::from).sum::<f64>() / count as f64;
                let squares = targets.iter().map(|&target| (f64::from(target) - mean).powi(2));
                1.0 - self.loss / squares.sum::<f64>().max(f64::MIN_POSITIVE)
            }
        };
        Evaluation { loss: self.loss / count as f64, accuracy, count, confusion: self.confusion }
    }
}
