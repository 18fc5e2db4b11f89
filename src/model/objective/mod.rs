//! Objectives: what a probe measures.
//!
//! An [`Objective`] holds the data and computes a loss from parameters. The protocol never calls it. The protocol asks
//! for projected gradients and gets numbers. These need not agree between machines to the last bit, because they depend on the
//! platform's `exp` and matrix product. The base model must agree. So [`Objective::base`] uses no mathematical function
//! except `sqrt`.
//!
//! A node that only runs the model forward takes differences of [`Objective::losses`]. A node that also runs it
//! backward takes [`Objective::grads`].
//!
//! A loss that is not finite is returned like any other value.

use std::any::Any;
use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::params::{End, Mark, State, Update};

pub use crate::params::TensorSpec;

mod batched;
mod confusion;
pub mod device;
mod input_adapters;
pub mod language;
mod linear_head;
pub mod reward;
mod spec;
mod standardization;
mod table_model;

pub use batched::{BatchedProbes, PageProbes};
pub use confusion::Confusion;
pub use input_adapters::{INPUT_NUMBERS_MAX, InputAdapters, InputDirection};
pub use linear_head::{HEAD_TOKENS, LinearHead};
pub use spec::{BLACK_BOX, CLIP, DEPTH_MAX, HIDDEN_MAX, ModelSpec, ModelSpecError, SCRIPT};
pub use standardization::Standardization;
pub use table_model::{BuildError, Sparse, TableModel, clipped};

/// Maximum number of parameters: 1 GiB as `f32`.
pub const PARAMETERS_MAX: usize = 1 << 28;

/// A model on a dataset: the losses of a minibatch, and the quality over a whole table.
pub trait Objective: Any + Send + Sync {
    /// The tensors of the model, in the order of the flat parameters.
    fn tensors(&self) -> Vec<TensorSpec>;

    /// The initial parameters: the same for the same seed on every platform.
    fn base(&self, seed: u64) -> Vec<f32>;

    /// The mean losses over rows of the training table, at a state (`None`) and at ends of probes around it.
    ///
    /// # Panics
    /// If the state has other tensors, the batch is empty or a row too large.
    fn losses(
        &self,
        state: &State,
        ends: &[Option<End<'_>>],
        batch: &[u32],
        scratch: &mut Scratch,
    ) -> Vec<f64>;

    /// A faster way to the [`Objective::losses`] of many probes, if the model has one.
    fn batched_probes(&self) -> Option<&dyn BatchedProbes> {
        None
    }

    /// The mean loss over rows of the training table at a state, and its gradient. The gradient by all trained
    /// parameters is written to `out`, in the order of the flat parameters.
    ///
    /// # Panics
    /// As [`Objective::losses`].
    fn grads(&self, state: &State, batch: &[u32], out: &mut [f32], scratch: &mut Scratch) -> f64;

    /// Loss and accuracy over all rows of a table.
    fn quality(&self, state: &State, split: Split, scratch: &mut Scratch) -> Evaluation;

    /// About the number of multiplications in the gradient of a minibatch of `batch` rows. It is zero if that is not known.
    fn step_multiplications(&self, batch: u32) -> u64 {
        let _ = batch;
        0
    }

    /// An upper estimate of the bytes that [`Objective::grads`] needs in addition to the state, for a minibatch of
    /// `batch` rows. It includes the gradient itself. It is zero if the amount does not matter.
    fn grads_memory(&self, batch: usize) -> usize {
        let _ = batch;
        0
    }

    /// The most bytes that it keeps of its rows' results. All nodes of a process share them.
    fn cache_memory(&self) -> usize {
        0
    }

    /// About the bytes of its largest forward passes. The nodes of a process take turns with them.
    fn pass_memory(&self) -> usize {
        0
    }

    /// Tells the objective that updates were applied to a state with the mark `before`, which is now `state`. If the
    /// objective keeps a copy of the state elsewhere, it can update the copy. Without this call, it makes the copy
    /// anew.
    fn applied(&self, before: &Mark, updates: &[Update], state: &State, scratch: &mut Scratch) {
        let _ = (before, updates, state, scratch);
    }

    /// The mean loss over many rows of the training table, without what only training adds, such as a penalty. At most
    /// `batch` rows are computed at a time.
    fn validation_loss(
        &self,
        state: &State,
        rows: &[u32],
        batch: usize,
        scratch: &mut Scratch,
    ) -> f64 {
        mean_in_parts(rows, batch, |rows| self.losses(state, &[None], rows, scratch)[0])
    }

    /// A hash of everything that the losses depend on, except parameters and data: weights that are not trained, and a
    /// tokenizer. `None` if there is nothing else.
    fn fixed_hash(&self) -> Option<[u8; 32]> {
        None
    }

    /// The same model with class `c` called `C − 1 − c` in training. A node that flips labels learns from it. `None` if
    /// the model can be built from data with flipped labels instead.
    fn with_flipped_labels(&self) -> Option<Arc<dyn Objective>> {
        None
    }

    /// What the training rows should give, if the objective can have [balanced draws](rumormill_data::balance).
    fn goals(&self) -> Option<Goals<'_>> {
        None
    }

    /// The same model for balanced draws, if it has [`Objective::goals`]. In training, the classes' logits
    /// have these offsets instead of its dataset's, and the draws have this [gain](rumormill_data::balance::Balance::gain).
    fn balanced(&self, logit_offsets: Vec<f32>, gain: f64) -> Option<Arc<dyn Objective>> {
        let _ = (logit_offsets, gain);
        None
    }

    /// The mean time that a row has taken when its result was not in the cache yet, if there is a cache.
    fn uncached_row_time(&self) -> Option<Duration> {
        None
    }

    /// Number of rows of the training table, if the objective cuts the data into rows of its own. Running text becomes
    /// blocks of tokens. `None`: the rows are those of the dataset.
    fn training_rows(&self) -> Option<usize> {
        None
    }

    /// Number of held-out rows, if a [`Split::Sample`] has only some of them.
    fn held_out_rows(&self) -> Option<usize> {
        None
    }

    /// The minibatch of a member in a round, which has drawn these rows. Models that learn from rewards write it
    /// themselves, with random numbers from `seed`.
    fn minibatch(
        &self,
        state: &State,
        rows: &[u32],
        seed: u64,
        scratch: &mut Scratch,
    ) -> Minibatch {
        let _ = (state, rows, seed, scratch);
        Minibatch::Drawn
    }

    /// Whether the gradients of its parameters differ by orders of magnitude. Local steps are divided by their sizes then.
    fn needs_preconditioner(&self) -> bool {
        false
    }

    /// The part of the usual step that suits these rows, from 0 to 1. It is below 1 if they say little about the best
    /// direction.
    fn step_share(&self) -> f64 {
        1.0
    }

    /// Whether [`Objective::grads`] exists.
    fn is_differentiable(&self) -> bool {
        true
    }

    /// Why the objective can compute nothing any more, if that is so. Its losses are NaN then.
    fn failure(&self) -> Option<String> {
        None
    }

    /// The values of a black box at these points, each with its seed. Other objectives have none.
    fn values(&self, points: &[Vec<f64>], seeds: &[u32]) -> Vec<f64> {
        let _ = seeds;
        vec![f64::NAN; points.len()]
    }

    /// Tells a black box the best point and value that its search has found before a round.
    fn note_best(&self, round: u64, point: &[f64], value: f64) {
        let _ = (round, point, value);
    }

    /// Tells a black box the point around which this node measures in a round.
    fn note_round(&self, round: u64, point: &[f64]) {
        let _ = (round, point);
    }

    /// Tells the objective the model with which the run has ended. Returns a model that the user should get instead.
    fn finish(&self, state: &State) -> Option<State> {
        let _ = state;
        None
    }

    /// Notes for the user about the data as the model sees them, one per line.
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }
}

/// What the rows of a training table should give.
#[derive(Clone, Copy, Debug)]
pub enum Goals<'a> {
    /// The class of each row, whose loss is a cross entropy.
    Classes(&'a [u16]),
    /// The standardized target of each row.
    Targets(&'a [f32]),
}

/// The mean over many rows, from the means over at most `batch` of them.
fn mean_in_parts(rows: &[u32], batch: usize, mut mean: impl FnMut(&[u32]) -> f64) -> f64 {
    rows.chunks(batch).map(|rows| mean(rows) * rows.len() as f64).sum::<f64>() / rows.len() as f64
}

/// What a member measures on in a round.
#[derive(Clone)]
pub enum Minibatch {
    /// The rows that it has drawn.
    Drawn,
    /// All training rows of this objective. It has the same tensors.
    Made(Arc<dyn Objective>),
    /// Nothing. The member abstains.
    Missing,
}

impl Minibatch {
    /// The objective and the rows on which gradients are measured: the given ones, if they were drawn. `None` if there is
    /// nothing to measure.
    pub fn or<'a>(
        &'a self,
        objective: &'a dyn Objective,
        drawn: &'a [u32],
    ) -> Option<(&'a dyn Objective, Cow<'a, [u32]>)> {
        match self {
            Minibatch::Drawn => Some((objective, Cow::Borrowed(drawn))),
            Minibatch::Made(objective) => {
                let rows = objective.training_rows().unwrap_or(0) as u32;
                Some((&**objective, (0..rows).collect()))
            }
            Minibatch::Missing => None,
        }
    }
}

/// Which table of the dataset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Split {
    /// The training rows.
    Train,
    /// The held-out rows.
    Test,
    /// A look at the model while it trains: the held-out rows, or some of them if all would take long. They are the same
    /// each time.
    Sample,
}

impl Split {
    /// Of this many rows, one in how many is evaluated, if a [`Split::Sample`] may have `most` rows.
    pub fn stride(self, rows: usize, most: usize) -> usize {
        if self == Split::Sample { rows.div_ceil(most).max(1) } else { 1 }
    }
}

/// The quality of a model over a table.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Evaluation {
    /// The mean loss, in nats. It includes the penalty of `logistic` and `linear`.
    pub loss: f64,
    /// Accuracy, from 0 to 1: the fraction of rows that are classified correctly. A regression has the coefficient of
    /// determination R² instead, which is at most 1.
    pub accuracy: f64,
    /// The number of rows.
    pub count: usize,
    /// Which classes are taken for which.
    pub confusion: Confusion,
}

/// A place for what an objective of another package keeps between probes. It is empty at first.
#[derive(Debug, Default)]
pub struct Workspace(Option<Box<dyn Any + Send>>);

impl Workspace {
    /// Takes out what is kept, if it is of this type.
    pub fn take<T: Any>(&mut self) -> Option<Box<T>> {
        self.0.take()?.downcast().ok()
    }

    /// Keeps something instead of what was there.
    pub fn put<T: Any + Send>(&mut self, kept: Box<T>) {
        self.0 = Some(kept);
    }

    /// What is kept, if it is of this type.
    pub fn get_mut<T: Any>(&mut self) -> Option<&mut T> {
        self.0.as_mut()?.downcast_mut()
    }
}

/// Buffers that measurements reuse; one per thread.
#[derive(Debug, Default)]
pub struct Scratch {
    /// The gradient of an assignment.
    pub gradient: Vec<f32>,
    /// What an objective of another package keeps between probes.
    pub room: Workspace,
    /// How long objectives waited for other nodes of the process.
    pub waited: Duration,
    /// If there is one, [`Objective::quality`] may leave out the remaining rows as soon as it is set.
    pub hurry: Option<Arc<AtomicBool>>,
    /// If there is one, [`Objective::quality`] may take only one in this number of rows.
    pub stride: Option<usize>,
    table: table_model::Buffers,
}

/// The numbers of the parts of an evaluation, with reports of the progress. If it can be hurried, the parts are spread over the
/// whole table from the beginning. The first one always comes.
pub fn parts(count: usize, hurry: Option<Arc<AtomicBool>>) -> impl Iterator<Item = usize> {
    let mut order = Vec::from_iter(0..count);
    if hurry.is_some() {
        order.sort_by_key(|part| part.reverse_bits());
    }
    let is_hurried = move || hurry.as_ref().is_some_and(|hurry| hurry.load(Ordering::Relaxed));
    rumormill_base::progress::through("the rows", order.into_iter())
        .take_while(move |part| *part == 0 || !is_hurried())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hurried_evaluation_has_parts_from_the_whole_table() {
        assert!(parts(5, None).eq(0..5));
        let hurry = Arc::new(AtomicBool::new(false));
        let hurried = parts(100, Some(Arc::clone(&hurry)))
            .inspect(|part| hurry.store(*part == 96, Ordering::Relaxed));
        assert_eq!(Vec::from_iter(hurried), [0, 64, 32, 96]);
        assert!(parts(100, Some(hurry)).eq([0]));
    }
}
