//! A head that changes the logits of a decoder's most frequent next tokens.
//!
//! All other tokens keep their odds among each other, so they count as one more class. The head is
//! then a small softmax model whose logits are added to the decoder's, and its loss differs from that
//! over the whole vocabulary only by a constant.

use std::sync::Arc;

use rumormill_model::objective::{LinearHead, Split};

use super::goal::{Examples, Goal, Sums};
use super::standardized::StandardizedHead;
use crate::export::NewHead;
use crate::kernel;
use crate::objective::next_token::Prediction;

/// It draws the head toward the decoder's own logits.
const L2: f64 = 0.001;

#[derive(Clone, Copy)]
pub(super) struct NextTokens {
    width: usize,
    tokens: usize,
}

impl NextTokens {
    pub(super) fn new(width: usize, head: &LinearHead) -> NextTokens {
        NextTokens { width, tokens: head.tokens.len() }
    }
}

impl Goal for NextTokens {
    fn l2(&self) -> f64 {
        L2
    }

    fn add_examples(&self, _row: u32, kept: &[f32], head: &StandardizedHead, to: &mut Examples) {
        for prediction in Prediction::all(kept, self.width, self.tokens) {
            to.features.extend(head.features(prediction.hidden));
            to.labels.push(prediction.class as u16);
            to.offsets.extend(prediction.logits);
            to.fixed_loss += f64::from(prediction.loss_in_class());
        }
    }

    fn evaluate(&self, head: &NewHead, _split: Split, _row: u32, kept: &[f32], sums: &mut Sums) {
        for prediction in Prediction::all(kept, self.width, self.tokens) {
            let mut changes = head.logits(prediction.hidden);
            changes.push(0.0);
            let target = prediction.of_target + changes[prediction.class];
            let mut logits = Vec::from_iter(
                prediction.logits.iter().zip(changes).map(|(own, change)| own + change),
            );
            let best = logits[..self.tokens].iter().copied().fold(prediction.best_other, f32::max);
            let (loss, _) = kernel::cross_entropy(&mut logits, prediction.class);
            sums.add(loss + f64::from(prediction.loss_in_class()), target >= best);
        }
    }

    fn labels(&self) -> Option<&[u16]> {
        None
    }

    /// Text has no labels.
    fn with_flipped_labels(&self) -> Arc<dyn Goal> {
        Arc::new(*self)
    }
}
