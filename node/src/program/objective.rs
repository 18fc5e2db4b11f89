//! A program as an [`Objective`], so that protocol and daemon need not know it.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use anyhow::{Result, anyhow};
use parking_lot::Mutex;
use rumormill::model::objective::{Evaluation, Minibatch, Objective, Scratch, Split};
use rumormill::model::params::{End, State, TensorSpec};
use rumormill::run::manifest::Manifest;

use super::Session;
use super::message::{Query, Reply};
use super::session::ModelPoint;
use super::spoiled::{SpoiledRows, always_spoils, warn_of};
use crate::error::Error;

/// Minibatches of held-out rows that are evaluated while the model trains.
const SAMPLE_BATCHES: usize = 4;

/// Number of evaluations that are remembered. Nodes of one process are at most a few heights apart.
const KNOWN_MAX: usize = 8;

/// The base model is kept only up to this size. A copy needs four bytes per parameter.
const KEPT_PARAMETERS_MAX: usize = 1 << 24;

/// The model of a program.
pub struct ProgramObjective {
    tensors: Vec<TensorSpec>,
    /// Commands that only read a run need no program.
    session: Option<Arc<Session>>,
    /// Maximum number of rows in a question.
    batch: usize,
    /// The last evaluations, by the hash of model and rows. All nodes of a process ask for the same ones.
    known: Mutex<VecDeque<(blake3::Hash, Reply)>>,
    spoiled: SpoiledRows,
    /// See [`ProgramObjective::keep_base`].
    base: OnceLock<State>,
    /// The row that has ended the training, by the user's number for it.
    fatal_row: OnceLock<u32>,
}

impl ProgramObjective {
    /// The model with these tensors. Without a session it computes nothing.
    pub fn new(
        tensors: Vec<TensorSpec>,
        session: Option<Arc<Session>>,
        run: &Manifest,
    ) -> ProgramObjective {
        ProgramObjective {
            tensors,
            session,
            batch: run.batch.max(1) as usize,
            known: Mutex::default(),
            spoiled: SpoiledRows::default(),
            base: OnceLock::new(),
            fatal_row: OnceLock::new(),
        }
    }

    /// Keeps the run's base model, which tells a row with NaN from a model that has diverged.
    pub(crate) fn keep_base(&self, base: &State) {
        if base.layout().dim() <= KEPT_PARAMETERS_MAX {
            self.base.get_or_init(|| base.clone());
        }
    }

    /// [`Objective::failure`] as an error.
    pub(super) fn works(&self) -> Result<()> {
        self.failure().map_or(Ok(()), |failure| Err(anyhow!(failure)))
    }

    fn ask(&self, question: Query<'_>, parameters: ModelPoint<'_>, out: &mut [f32]) -> Reply {
        self.session
            .as_ref()
            .map(|session| session.ask(question, parameters, out))
            .unwrap_or_default()
    }

    /// Ends the training if one row has spoiled this `batch`, and would spoil any other.
    fn search_spoiled(&self, state: &State, batch: &[u32]) {
        if self.failure().is_some() {
            return;
        }
        let ask = |state: &State, rows: &[u32]| {
            self.ask(Query::Loss { rows, seed: 0 }, ModelPoint { state, end: None }, &mut [])
        };
        let loss = |state: &State, rows: &[u32]| ask(state, rows).loss.unwrap_or(f64::NAN);
        let Some(row) = self.spoiled.search(batch, |rows| loss(state, rows)) else { return };
        let number = ask(state, &vec![row; batch.len()]).row.unwrap_or(row);
        if self.base.get().is_some_and(|base| always_spoils(row, batch, |rows| loss(base, rows))) {
            let _ = self.fatal_row.set(number);
        } else {
            warn_of(number);
        }
    }

    /// The means over any number of rows.
    fn mean(&self, parameters: ModelPoint<'_>, rows: &[u32]) -> Reply {
        let mut mean = Reply { loss: Some(0.0), score: Some(0.0), row: None };
        // The parts are equally long, because some layers refuse a single row.
        let parts = rows.len().div_ceil(self.batch);
        for part in 0..parts {
            let part = &rows[part * rows.len() / parts..(part + 1) * rows.len() / parts];
            let evaluate = || self.ask(Query::Evaluate { rows: part }, parameters, &mut []);
            // A loss that is not finite looks like divergence, so it must not be so only by chance.
            let Reply { loss, score, .. } = match evaluate() {
                Reply { loss: None, .. } => evaluate(),
                reply => reply,
            };
            let add = |sum: Option<f64>, value: Option<f64>| {
                Some(sum? + value? * part.len() as f64 / rows.len() as f64)
            };
            mean = Reply { loss: add(mean.loss, loss), score: add(mean.score, score), row: None };
        }
        mean
    }

    /// The mean loss and accuracy of some rows at a state. Other nodes wait for the result, and do not ask for it, too.
    pub(super) fn mean_at(&self, state: &State, rows: &[u32]) -> Reply {
        let key = blake3::keyed_hash(&state.hash(), bytemuck::cast_slice(rows));
        let mut known = self.known.lock();
        if let Some((_, answer)) = known.iter().find(|(other, _)| *other == key) {
            return *answer;
        }
        let answer = self.mean(ModelPoint { state, end: None }, rows);
        known.push_front((key, answer));
        known.truncate(KNOWN_MAX);
        answer
    }

    pub(super) fn rows(&self, split: Split) -> Vec<u32> {
        let Some(session) = &self.session else { return Vec::new() };
        let (rows, held_out) = (session.description.rows, session.description.held_out);
        let range = if split == Split::Train { 0..rows } else { rows..rows + held_out };
        range.step_by(split.stride(held_out as usize, SAMPLE_BATCHES * self.batch)).collect()
    }
}

/// The seed of the member, round and step that a thread measures.
struct StepSeed(u64);

/// The seed for dropout and other random numbers of a minibatch. An auditor repeats the same step, so it has the same seed.
fn seed(rows: &[u32], scratch: &mut Scratch) -> u32 {
    let step = scratch.room.get_mut::<StepSeed>().map(|StepSeed(seed)| seed.to_le_bytes());
    let bytes: Vec<u8> =
        rows.iter().flat_map(|row| row.to_le_bytes()).chain(step.into_iter().flatten()).collect();
    u32::from_le_bytes(blake3::hash(&bytes).as_bytes().as_chunks().0[0])
}

impl Objective for ProgramObjective {
    fn tensors(&self) -> Vec<TensorSpec> {
        self.tensors.clone()
    }

    /// The program's own parameters. They differ between members, so those of the run's creator are sent to all.
    fn base(&self, _: u64) -> Vec<f32> {
        self.session.as_ref().map(|session| session.first_parameters()).unwrap_or_default()
    }

    fn losses(
        &self,
        state: &State,
        ends: &[Option<End<'_>>],
        batch: &[u32],
        scratch: &mut Scratch,
    ) -> Vec<f64> {
        let question = Query::Loss { rows: batch, seed: seed(batch, scratch) };
        let loss = |&end| self.ask(question, ModelPoint { state, end }, &mut []).loss;
        let losses = Vec::from_iter(ends.iter().map(|end| loss(end).unwrap_or(f64::NAN)));
        if !losses.iter().any(|loss| loss.is_finite()) {
            self.search_spoiled(state, batch);
        }
        losses
    }

    fn grads(&self, state: &State, batch: &[u32], out: &mut [f32], scratch: &mut Scratch) -> f64 {
        let question = Query::Gradient { rows: batch, seed: seed(batch, scratch) };
        let loss = self.ask(question, ModelPoint { state, end: None }, out).loss;
        if loss.is_none() {
            self.search_spoiled(state, batch);
        }
        loss.unwrap_or(f64::NAN)
    }

    fn quality(&self, state: &State, split: Split, _: &mut Scratch) -> Evaluation {
        let rows = self.rows(split);
        let Reply { loss, score, .. } = self.mean_at(state, &rows);
        let (loss, count) = (loss.unwrap_or(f64::NAN), rows.len());
        // Without a score, the negative loss stands for it.
        Evaluation { loss, accuracy: score.unwrap_or(-loss), count, ..Evaluation::default() }
    }

    fn validation_loss(&self, state: &State, rows: &[u32], _: usize, _: &mut Scratch) -> f64 {
        self.mean_at(state, rows).loss.unwrap_or(f64::NAN)
    }

    fn minibatch(&self, _: &State, _: &[u32], seed: u64, scratch: &mut Scratch) -> Minibatch {
        scratch.room.put(Box::new(StepSeed(seed)));
        Minibatch::Drawn
    }

    fn held_out_rows(&self) -> Option<usize> {
        self.session.as_ref().map(|session| session.description.held_out as usize)
    }

    /// Nothing is known of its layers, so its steps need to suit any.
    fn needs_preconditioner(&self) -> bool {
        true
    }

    fn is_differentiable(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.description.gradients)
    }

    fn failure(&self) -> Option<String> {
        const ABSENT: &str = "this run trains the model of a program, which each member starts itself: ask the run's creator for it, \
     read it, and name it with --program 'COMMAND', or use rumormill.join in Python";
        let Some(session) = &self.session else { return Some(ABSENT.into()) };
        let of_row = |row: &u32| Error::RowNotFinite { row: *row as usize }.to_string();
        session.failure().or_else(|| self.fatal_row.get().map(of_row))
    }

    fn finish(&self, state: &State) -> Option<State> {
        self.ask(Query::Finish, ModelPoint { state, end: None }, &mut []);
        None
    }
}
