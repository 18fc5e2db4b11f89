//! A head that finds the class of a text.

use std::sync::Arc;

use rumormill_data::Dataset;
use rumormill_model::objective::{LinearHead, Split};

use super::goal::{Examples, Goal, Sums};
use super::standardized::StandardizedHead;
use crate::export::NewHead;
use crate::kernel;

/// The variance that the weights' prior gives a logit. The weight decay follows from that, the features
/// and the training rows. It is fitted to the three tasks of `experiments/results/worth`.
const LOGIT_VARIANCE: f64 = 4.0;

/// The weight decay of a head that does not name its rows.
const RELEASED_L2: f64 = 0.01;

/// The labels of all rows.
#[derive(Clone)]
pub(super) struct Classes {
    count: u16,
    l2: f64,
    train: Vec<u16>,
    held_out: Vec<u16>,
}

impl Classes {
    pub(super) fn new(
        Dataset { classes, train, test, .. }: &Dataset,
        head: &LinearHead,
    ) -> Classes {
        let count = *classes as u16;
        let precision = head.standardization.features().len() as f64 / LOGIT_VARIANCE;
        let l2 = head.rows.map_or(RELEASED_L2, |rows| precision / rows.get() as f64);
        Classes { count, l2, train: train.labels.clone(), held_out: test.labels.clone() }
    }
}

impl Goal for Classes {
    fn l2(&self) -> f64 {
        self.l2
    }

    fn add_examples(&self, row: u32, hidden: &[f32], head: &StandardizedHead, to: &mut Examples) {
        to.features.extend(head.features(hidden));
        to.labels.push(self.train[row as usize]);
    }

    fn evaluate(&self, head: &NewHead, split: Split, row: u32, hidden: &[f32], sums: &mut Sums) {
        let labels = if split == Split::Train { &self.train } else { &self.held_out };
        let label = labels[row as usize].into();
        let mut logits = head.logits(hidden);
        sums.confusion.add_outputs(label, &logits);
        let (loss, is_right) = kernel::cross_entropy(&mut logits, label);
        sums.add(loss, is_right);
    }

    fn labels(&self) -> Option<&[u16]> {
        Some(&self.train)
    }

    fn with_flipped_labels(&self) -> Arc<dyn Goal> {
        let train = self.train.iter().map(|label| self.count - 1 - label).collect();
        Arc::new(Classes { train, ..self.clone() })
    }
}
