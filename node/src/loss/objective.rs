//! A [`Loss`] as an [`Objective`], so that protocol and daemon need not know it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;

use rumormill::model::objective::{Evaluation, Objective, PARAMETERS_MAX, Scratch, Split};
use rumormill::model::params::{End, State, TensorSpec};

use super::function::Loss;
use crate::error::{Error, panic_message};

/// The most rows in one call of the loss, and in an evaluation of the model.
pub(super) const CALL_ROWS_MAX: usize = 64;
const EVALUATED_ROWS_MAX: usize = 256;

/// The model of a user's loss.
pub(crate) struct LossObjective {
    loss: Box<dyn Loss>,
    pub(super) dim: usize,
    pub(super) rows: usize,
    /// Why the loss is not called any more.
    ended: OnceLock<Error>,
}

impl LossObjective {
    /// Asks the loss for its sizes. Also returns its initial weights.
    pub(super) fn new(loss: Box<dyn Loss>) -> Result<(LossObjective, Vec<f32>), Error> {
        let (weights, rows) = caught(|| (loss.initial_weights(), loss.rows()))?;
        let dim = weights.len();
        for (count, what, most) in
            [(dim, "weights", PARAMETERS_MAX), (rows, "rows", u32::MAX as usize)]
        {
            if !(1..=most).contains(&count) {
                return Err(Error::Invalid(format!(
                    "the loss has {count} {what}, but needs 1 to {most}"
                )));
            }
        }
        Ok((LossObjective { loss, dim, rows, ended: OnceLock::new() }, weights))
    }

    /// Fails if the loss has panicked.
    pub(crate) fn works(&self) -> Result<(), Error> {
        self.ended.get().cloned().map_or(Ok(()), Err)
    }

    /// Makes all further losses NaN, so that the trainer's thread ends soon.
    pub(crate) fn cancel(&self) {
        let _ = self.ended.set(Error::Aborted("it was dropped".into()));
    }

    /// The mean loss over any number of rows. It is NaN after a panic.
    pub(super) fn mean(&self, weights: &[f32], rows: &[usize]) -> f64 {
        let mut mean = 0.0;
        for part in rows.chunks(CALL_ROWS_MAX) {
            match self.works().and_then(|()| caught(|| self.loss.loss(weights, part))) {
                Ok(loss) => mean += loss * (part.len() as f64 / rows.len() as f64),
                Err(error) => {
                    let _ = self.ended.set(error);
                    return f64::NAN;
                }
            }
        }
        mean
    }

    /// At most this number of rows, spread evenly from the first to the last.
    pub(super) fn spread_rows(&self, most: usize) -> Vec<usize> {
        let count = most.min(self.rows) as u64;
        let last = self.rows as u64 - 1;
        (0..count).map(|index| (index * last / (count - 1).max(1)) as usize).collect()
    }
}

/// Calls the user's code. After a panic it is not called again, so its state does not matter.
fn caught<T>(call: impl FnOnce() -> T) -> Result<T, Error> {
    catch_unwind(AssertUnwindSafe(call))
        .map_err(|payload| Error::Panicked(panic_message(&*payload)))
}

impl Objective for LossObjective {
    fn tensors(&self) -> Vec<TensorSpec> {
        vec![TensorSpec::new("weights", &[self.dim])]
    }

    fn base(&self, _: u64) -> Vec<f32> {
        self.loss.initial_weights()
    }

    fn losses(
        &self,
        state: &State,
        ends: &[Option<End<'_>>],
        batch: &[u32],
        _: &mut Scratch,
    ) -> Vec<f64> {
        let rows = Vec::from_iter(batch.iter().map(|row| *row as usize));
        let mut weights = vec![0.0; self.dim];
        let loss = |end: &Option<End<'_>>| {
            state.write(*end, &mut weights);
            self.mean(&weights, &rows)
        };
        ends.iter().map(loss).collect()
    }

    fn grads(&self, _: &State, _: &[u32], _: &mut [f32], _: &mut Scratch) -> f64 {
        f64::NAN
    }

    fn is_differentiable(&self) -> bool {
        false
    }

    /// A loss has no held-out rows, so each split has the same training rows.
    fn quality(&self, state: &State, _: Split, _: &mut Scratch) -> Evaluation {
        let rows = self.spread_rows(EVALUATED_ROWS_MAX);
        let loss = self.mean(&state.to_weights(), &rows);
        // The negative loss stands for a score.
        Evaluation { loss, accuracy: -loss, count: rows.len(), ..Evaluation::default() }
    }

    fn failure(&self) -> Option<String> {
        self.ended.get().map(Error::to_string)
    }
}
