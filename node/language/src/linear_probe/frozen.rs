//! A frozen language model that all nodes of a process share. Each row passes through it once.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rumormill_base::progress;
use rumormill_model::objective::{LinearHead, Objective, Scratch, Split, Standardization};
use rumormill_model::params::State;

use crate::data::CACHE_LEN_MAX;
use crate::objective::LanguageModel;
use crate::objective::next_token::Prediction;

/// The standardization is measured on this number of training rows, or on fewer that have this
/// number of hidden states.
const SAMPLE_ROWS: usize = 128;
const SAMPLE_STATES: usize = 1024;

/// The most rows that are computed at a time. Then other nodes of the process get their turn.
const TURN_ROWS: usize = 64;

pub(super) struct Frozen {
    model: LanguageModel,
    state: State,
    /// Those of [`LinearHead::tokens`].
    tokens: Vec<u32>,
    /// The nodes of a process take turns, so that none computes a row that another one is computing.
    scratch: Mutex<Scratch>,
    work: Mutex<Work>,
}

/// The rows that have passed through the model, and the time that they have taken.
#[derive(Clone, Copy, Default)]
struct Work {
    rows: usize,
    time: Duration,
}

impl Frozen {
    pub(super) fn new(model: LanguageModel, state: State, tokens: Vec<u32>) -> Frozen {
        Frozen { model, state, tokens, scratch: Mutex::default(), work: Mutex::default() }
    }

    pub(super) fn model(&self) -> &LanguageModel {
        &self.model
    }

    /// For each of these rows, a classifier's last hidden state, or the [`Prediction`] of each token.
    pub(super) fn results(&self, split: Split, rows: &[u32]) -> Vec<Box<[f32]>> {
        let of_turn = |rows: &[u32]| {
            self.model.kept_results(split, rows).unwrap_or_else(|| self.compute(split, rows))
        };
        rows.chunks(TURN_ROWS).flat_map(of_turn).collect()
    }

    /// The results of rows of which some are not kept yet.
    #[expect(clippy::disallowed_types, reason = "the time sets a run's pace, and no result")]
    fn compute(&self, split: Split, rows: &[u32]) -> Vec<Box<[f32]>> {
        // A poisoned lock breaks no invariant.
        let mut scratch = self.scratch.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = |row: &&u32| self.model.kept_results(split, &[**row]).is_none();
        let new_rows = BTreeSet::from_iter(rows.iter().filter(is_new)).len();
        let began = std::time::Instant::now();
        let results = self.model.results(&self.state, &self.tokens, split, rows, &mut scratch);
        let mut work = self.work.lock().unwrap_or_else(PoisonError::into_inner);
        *work = Work { rows: work.rows + new_rows, time: work.time + began.elapsed() };
        results
    }

    /// The mean time of a row that was not kept. `None` before the first one.
    pub(super) fn row_time(&self) -> Option<Duration> {
        let Work { rows, time } = *self.work.lock().unwrap_or_else(PoisonError::into_inner);
        (rows > 0).then(|| time.div_f64(rows as f64))
    }

    /// The head for a sample of the training rows. `None` if a hidden state is not finite.
    pub(super) fn measured_head(&self) -> Option<LinearHead> {
        let (rows, width) = self.model.shape();
        let count = SAMPLE_STATES.div_ceil(self.model.predictions_per_row());
        let count = count.min(SAMPLE_ROWS).min(rows);
        let sample = Vec::from_iter((0..count).map(|index| (index * rows / count) as u32));
        let turns = progress::through("the rows", sample.chunks(TURN_ROWS));
        let results = Vec::from_iter(turns.flat_map(|rows| self.results(Split::Train, rows)));
        let states = results.iter().flat_map(|result| match self.tokens.len() {
            0 => vec![&result[..]],
            tokens => Prediction::all(result, width, tokens).map(|it| it.hidden).collect(),
        });
        let standardization = Standardization::of(&Vec::from_iter(states))?;
        Some(LinearHead { standardization, tokens: self.tokens.clone(), rows: None })
    }

    /// About the bytes of the training rows' results.
    pub(super) fn cache_memory(&self) -> usize {
        let (rows, width) = self.model.shape();
        let values = rows * self.model.predictions_per_row() * (width + self.tokens.len());
        (values * size_of::<f32>()).min(CACHE_LEN_MAX)
    }

    /// A hash of all its weights.
    pub(super) fn hash(&self) -> Option<[u8; 32]> {
        let mut hasher = blake3::Hasher::new_derive_key("rumormill v24 frozen model");
        hasher.update(&self.model.fixed_hash()?).update(&self.state.hash());
        Some(*hasher.finalize().as_bytes())
    }
}
