//! A [`Loss`] as an [`Objective`], so that protocol and daemon need not know it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rumormill::model::objective::{Evaluation, Objective, PARAMETERS_MAX, Scratch, Split};
use rumormill::model::params::{End, State, TensorSpec};

use super::function::Loss;
use crate::error::{Error, panic_message};
use crate::program::spoiled::{SpoiledRows, always_spoils, warn_of};

/// The most rows in one call of the loss, and in an evaluation of the model.
pub(crate) const CALL_ROWS_MAX: usize = 64;
const EVALUATED_ROWS_MAX: usize = 256;

/// Each further thread needs this much work. It takes a tenth of that to start.
const THREAD_WORK_MIN: Duration = Duration::from_micros(500);

/// The model of a user's loss.
#[derive(derive_more::Debug)]
pub struct LossObjective {
    #[debug(skip)]
    loss: Box<dyn Loss>,
    #[debug(skip)]
    initial_weights: Vec<f32>,
    pub(crate) rows: usize,
    /// The most calls at a time.
    threads: usize,
    spoiled: SpoiledRows,
    /// Why the loss is not called any more.
    ended: Arc<OnceLock<Error>>,
}

/// Dropping it makes all further losses of its objective NaN, so that the threads which ask for them end soon.
#[derive(Default)]
pub(crate) struct Cancellation(Arc<OnceLock<Error>>);

impl Cancellation {
    /// What makes the objective of this loss. That calls the loss, so it may block.
    pub(crate) fn of(
        &self,
        loss: Box<dyn Loss>,
        threads: usize,
    ) -> impl FnOnce() -> Result<Arc<LossObjective>, Error> + use<> {
        let ended = Arc::clone(&self.0);
        move || Ok(Arc::new(LossObjective { threads, ended, ..LossObjective::new(loss)? }))
    }
}

impl Drop for Cancellation {
    fn drop(&mut self) {
        let _ = self.0.set(Error::Aborted("it was dropped".into()));
    }
}

impl LossObjective {
    /// Asks the loss for its initial weights and its rows. It gets one call at a time.
    ///
    /// # Errors
    /// It panics, or a number is out of range.
    pub fn new(loss: Box<dyn Loss>) -> Result<LossObjective, Error> {
        let weights = caught(|| loss.initial_weights())?;
        let rows = caught(|| loss.rows())?;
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
        Ok(LossObjective {
            loss,
            initial_weights: weights,
            rows,
            threads: 1,
            spoiled: SpoiledRows::default(),
            ended: Arc::default(),
        })
    }

    /// The number of weights.
    pub(super) fn dim(&self) -> usize {
        self.initial_weights.len()
    }

    /// Fails if the loss has panicked, or a row spoils it.
    pub(crate) fn works(&self) -> Result<(), Error> {
        self.ended.get().cloned().map_or(Ok(()), Err)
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

    /// The row that has spoiled the loss of a `batch`, if it is a new one.
    pub(super) fn spoiling_row(&self, weights: &[f32], batch: &[u32]) -> Option<u32> {
        self.spoiled.search(batch, |rows| self.mean_of_batch(weights, rows))
    }

    fn mean_of_batch(&self, weights: &[f32], batch: &[u32]) -> f64 {
        let rows: Vec<usize> = batch.iter().map(|row| *row as usize).collect();
        self.mean(weights, &rows)
    }

    /// Ends the training if one row has spoiled this `batch`, and would spoil any other.
    fn search_spoiled(&self, state: &State, batch: &[u32]) {
        let Some(row) = self.spoiling_row(&state.to_weights(), batch) else { return };
        if always_spoils(row, batch, |rows| self.mean_of_batch(&self.initial_weights, rows)) {
            let _ = self.ended.set(Error::RowNotFinite { row: row as usize });
        } else {
            warn_of(row);
        }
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
        vec![TensorSpec::new("weights", &[self.dim()])]
    }

    fn base(&self, _: u64) -> Vec<f32> {
        self.initial_weights.clone()
    }

    fn losses(
        &self,
        state: &State,
        ends: &[Option<End<'_>>],
        batch: &[u32],
        _: &mut Scratch,
    ) -> Vec<f64> {
        let rows = Vec::from_iter(batch.iter().map(|row| *row as usize));
        // Each thread takes the next end that is left.
        let next = AtomicUsize::new(0);
        let losses = Vec::from_iter(ends.iter().map(|_| OnceLock::new()));
        let work = |most: usize| {
            let mut weights = vec![0.0; self.dim()];
            for _ in 0..most {
                let place = next.fetch_add(1, Ordering::Relaxed);
                let Some(end) = ends.get(place) else { return };
                state.write(*end, &mut weights);
                let _ = losses[place].set(self.mean(&weights, &rows));
            }
        };
        let began = Instant::now();
        work(1);
        let left = ends.len().saturating_sub(1);
        let useful = (began.elapsed().div_duration_f64(THREAD_WORK_MIN) * left as f64) as usize;
        std::thread::scope(|scope| {
            for _ in 1..self.threads.min(useful).min(left) {
                // If there is no further thread, this one does its work.
                let _ = std::thread::Builder::new().spawn_scoped(scope, || work(left));
            }
            work(left);
        });
        let losses =
            Vec::from_iter(losses.into_iter().map(|loss| loss.into_inner().unwrap_or(f64::NAN)));
        if !losses.iter().any(|loss| loss.is_finite()) {
            self.search_spoiled(state, batch);
        }
        losses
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
