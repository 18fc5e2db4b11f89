//! What a linear head predicts: classes, or next tokens.

use std::sync::Arc;

use rumormill_model::objective::{Confusion, Split};

use super::standardized::StandardizedHead;
use crate::export::NewHead;

/// What a head predicts from the kept results of a frozen model.
pub(super) trait Goal: Send + Sync {
    /// The head's weight decay.
    fn l2(&self) -> f64;

    /// Adds what the head learns from a training row.
    fn add_examples(&self, row: u32, kept: &[f32], head: &StandardizedHead, to: &mut Examples);

    /// Adds the predictions that an exported `head` makes for a row.
    fn evaluate(&self, head: &NewHead, split: Split, row: u32, kept: &[f32], sums: &mut Sums);

    /// The class of each training row, if a row has one.
    fn labels(&self) -> Option<&[u16]>;

    /// The same goal with class `c` called `C − 1 − c` in training.
    fn with_flipped_labels(&self) -> Arc<dyn Goal>;
}

/// The rows of a softmax model.
#[derive(Default)]
pub(super) struct Examples {
    pub(super) features: Vec<f32>,
    pub(super) labels: Vec<u16>,
    /// What is added to the logits of each example. A classifier adds nothing.
    pub(super) offsets: Vec<f32>,
    /// The part of the summed losses that no head can change.
    pub(super) fixed_loss: f64,
}

/// Sums over predictions.
#[derive(Default)]
pub(super) struct Sums {
    pub(super) loss: f64,
    pub(super) right: usize,
    pub(super) predictions: usize,
    pub(super) confusion: Confusion,
}

impl Sums {
    pub(super) fn add(&mut self, loss: f64, is_right: bool) {
        self.loss += loss;
        self.right += usize::from(is_right);
        self.predictions += 1;
    }
}
