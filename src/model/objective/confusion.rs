//! Which classes a model takes for which others.

use std::collections::BTreeMap;

/// Numbers of rows, by their class and the predicted one. It is empty for a model without classes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Confusion(BTreeMap<(usize, usize), u64>);

impl Confusion {
    /// Counts a row.
    pub fn add(&mut self, class: usize, predicted: usize) {
        *self.0.entry((class, predicted)).or_default() += 1;
    }

    /// Counts a row by the model's outputs. Of equal ones, the first is the prediction. A row with NaN has none.
    pub fn add_outputs(&mut self, class: usize, outputs: &[f32]) {
        let largest = outputs.iter().copied().fold(f32::NEG_INFINITY, f32::max);
        let predicted = outputs.iter().position(|output| *output == largest);
        if let Some(predicted) = predicted.filter(|_| !outputs.iter().any(|output| output.is_nan()))
        {
            self.add(class, predicted);
        }
    }

    /// Each class with each prediction that occurs for it, and the number of such rows.
    pub fn cells(&self) -> impl Iterator<Item = (usize, usize, u64)> {
        self.0.iter().map(|(&(class, predicted), &rows)| (class, predicted, rows))
    }

    /// The part of `count` rows that got their own class.
    pub fn accuracy(&self, count: usize) -> f64 {
        let right = self.cells().filter(|(class, predicted, _)| class == predicted);
        right.map(|(.., rows)| rows).sum::<u64>() as f64 / count as f64
    }
}
