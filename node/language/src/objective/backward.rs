//! The gradient of the mean loss, with a backward pass of every operation.
//!
//! The forward pass keeps the inputs of each half of a layer, from the lowest trained half on. The backward pass goes
//! from the last half down. For each half, it writes the weights again, over those of the half above. It also needs
//! other values of the forward pass (traces). They are kept for as many of the last halves as [`TRACES_MAX`] allows,
//! and computed again for the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use candle_core::{Result, Tensor};
use rumormill_model::objective::Split;
use rumormill_model::params::TensorSpec;

use super::heads::logits::LOGITS_MAX;
use super::model::LanguageModel;
use super::passes::{PASS_TOKENS, Pass, Passes, Rows};
use crate::block::Trace;
use crate::config::Config;
use crate::gradient::TensorGradients;
use crate::load::Core;
use crate::model::{self, Batch, Half};
use crate::op;
use crate::spec::LanguageTask;
use crate::view::frozen;
use crate::weights::backward::Parts;

/// Maximum number of trace values that are kept for the backward pass: 512 MB.
const TRACES_MAX: usize = 1 << 27;

#[cfg(test)]
thread_local! {
    /// Maximum number of trace values for gradients that are computed in this thread.
    pub(crate) static TRACES: std::cell::Cell<usize> = const { std::cell::Cell::new(TRACES_MAX) };
}

fn traces_max() -> usize {
    #[cfg(test)]
    return TRACES.get();
    #[cfg(not(test))]
    TRACES_MAX
}

/// The lowest part of a model that is trained.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lowest {
    Embedding,
    /// Half a layer, with its index in a forward pass.
    Half(usize),
    /// The parts after the layers.
    Head,
}

/// A forward pass with the values that its backward pass needs.
pub(super) struct TracedPasses {
    /// The passes after the last layer.
    pub(super) passes: Vec<Pass>,
    /// The halves from the lowest trained one on, with the values that were kept of each pass.
    halves: Vec<(Half, Vec<Kept>)>,
}

/// The values of a pass through half a layer that are kept for the backward pass.
struct Kept {
    /// The inputs.
    x: Tensor,
    /// The trace. If it was not kept, it is computed again.
    trace: Option<Trace>,
}

impl LanguageModel {
    /// An upper estimate of the memory that a backward pass needs for rows of these lengths, in bytes.
    pub(crate) fn bytes_to_differentiate(&self, lengths: Vec<usize>) -> usize {
        let Core { config, spec, prototypes, tensors, trained, .. } = &*self.core;
        let &Config { layers, hidden, inner, heads, head, vocabulary, .. } = config;
        let longest = lengths.iter().copied().max().unwrap_or(0);
        let mut tokens = lengths.iter().sum::<usize>();
        if spec.budget > 0 {
            tokens = tokens.min((spec.budget as usize).max(longest));
        }
        tokens += prototypes.iter().map(|sequence| sequence.len()).sum::<usize>();
        // The inputs of the halves with their traces, and the gradients on their way down.
        let lowest = match lowest(&self.core) {
            Lowest::Embedding => 0,
            Lowest::Half(place) => place,
            Lowest::Head => 2 * layers,
        };
        let traces = tokens * traces_from(config, lowest);
        let kept = tokens * hidden * (2 * layers - lowest + 4) + traces.min(TRACES_MAX);
        // The values of half a layer in the passes that run at the same time.
        let under_way = tokens.min(rayon::current_num_threads() * (2 * PASS_TOKENS + longest));
        let half = under_way * (5 * inner + 5 * hidden).max(7 * hidden + 8 * heads * head);
        let logits = match spec.task {
            LanguageTask::Causal | LanguageTask::Chat => (tokens * vocabulary).min(LOGITS_MAX),
            LanguageTask::Classify => 0,
        };
        // A view has room for the trained weights of the longest half, and for the tensors outside the layers that are
        // read whole. It has this room at both ends of a probe.
        let mut parts: BTreeMap<Option<Half>, usize> = BTreeMap::new();
        for (name, tensor) in trained.iter().zip(tensors) {
            if model::is_read_whole(config, name, spec.task.predicts()) {
                *parts.entry(model::half_of(config, name)).or_default() += tensor.len();
            }
        }
        let beside = parts.remove(&None).unwrap_or(0);
        let packed = frozen::values_of_half(&self.core);
        let weights = 2 * (beside + parts.into_values().max().unwrap_or(0)) + packed;
        let gradient: usize = tensors.iter().map(TensorSpec::len).sum();
        size_of::<f32>() * (gradient + weights + kept + half + logits)
    }
}

impl Passes<'_> {
    /// Writes the gradient of the mean loss over some training rows to `out`, and returns the loss. The source has one end.
    pub(super) fn differentiate(&self, batch: &[u32], out: &mut [f32]) -> Result<f64> {
        let mut gradient = TensorGradients::new(&self.core.tensors, out);
        let labels = batch.iter().map(|row| self.texts.train.labels[*row as usize].into());
        let labels: Vec<usize> = labels.collect();
        let rows = self.rows(Split::Train, batch);
        let loss = match self.core.spec.task.predicts() {
            true => self.predict_back(&rows, &mut gradient),
            false if self.core.config.is_decoder() => {
                self.answer_back(&rows, &labels, &mut gradient)
            }
            false => self.classify_back(rows, &labels, &mut gradient),
        }?;
        gradient.finish();
        Ok(loss)
    }

    /// A forward pass through all layers.
    pub(super) fn run(&self, rows: &Rows<'_>) -> Result<TracedPasses> {
        let config = &self.core.config;
        let mut passes = self.enter(rows)?;
        let first = if rows.are_kept() { self.core.depth } else { 0 };
        let (lowest, tokens) = (lowest(self.core), rows.tokens());
        let mut halves = Vec::new();
        for half in model::halves(first..config.layers) {
            self.view.write_half(&self.source, half)?;
            if Lowest::Half(half.place()) < lowest {
                passes = self.through(half, passes)?;
                continue;
            }
            let is_traced = tokens * traces_from(config, half.place()) <= traces_max();
            let given = self.spread(passes, |Pass { end, batch, x }| {
                let model = &self.view.ends[end].model;
                let (y, trace) = match is_traced {
                    true => {
                        let trace = model.block(half).trace(&x, &batch)?;
                        (model.block(half).end(&x, &trace)?, Some(trace))
                    }
                    false => (model.block(half).forward(&x, &batch, None)?, None),
                };
                Ok((Pass { end, batch, x: y }, Kept { x, trace }))
            })?;
            let kept;
            (passes, kept) = given.into_iter().unzip();
            halves.push((half, kept));
        }
        Ok(TracedPasses { passes, halves })
    }

    /// The backward pass through all trained layers. `grads` holds the gradients of the last layer's outputs, one tensor
    /// per pass.
    pub(super) fn back(
        &self,
        rows: &Rows<'_>,
        run: TracedPasses,
        mut grads: Vec<Tensor>,
        gradient: &mut TensorGradients<'_>,
    ) -> Result<()> {
        let batches: Vec<_> = run.passes.into_iter().map(|pass| pass.batch).collect();
        let lowest = lowest(self.core);
        let model = &self.view.ends[0].model;
        for (half, kept) in run.halves.into_iter().rev() {
            self.view.write_half(&self.source, half)?;
            let deeper = Lowest::Half(half.place()) > lowest;
            let mut below = Vec::with_capacity(grads.len());
            let mut waiting: Vec<_> = kept.into_iter().zip(grads).zip(&batches).collect();
            // Only as many passes at a time as there are threads, because their parts of the gradient are large.
            while !waiting.is_empty() {
                let rest = waiting.split_off(rayon::current_num_threads().min(waiting.len()));
                let some = std::mem::replace(&mut waiting, rest);
                let given = self.spread(some, |((Kept { x, trace }, dy), batch)| {
                    let trace = trace.map_or_else(|| model.block(half).trace(&x, batch), Ok)?;
                    let mut parts = Parts::default();
                    let dx = model.block(half).back(&x, trace, &dy, batch, deeper, &mut parts)?;
                    Ok((dx, parts))
                })?;
                let (grads, parts): (Vec<_>, Vec<_>) = given.into_iter().unzip();
                gradient.add(&parts)?;
                below.extend(grads.into_iter().flatten());
            }
            grads = below;
        }
        match lowest {
            Lowest::Embedding => self.embed_back(rows, batches.iter().zip(grads), gradient),
            _ => Ok(()),
        }
    }

    /// The backward pass of the embedding. Each pass comes with the gradients of the first layer's inputs.
    fn embed_back<'b>(
        &self,
        rows: &Rows<'_>,
        passes: impl Iterator<Item = (&'b Arc<Batch>, Tensor)>,
        gradient: &mut TensorGradients<'_>,
    ) -> Result<()> {
        let model = &self.view.ends[0].model;
        let tables = match self.core.config.is_decoder() {
            false => self.write_rows(rows)?.swap_remove(0),
            true => Vec::new(),
        };
        let given = self.spread(passes.collect(), |(batch, dy)| {
            let mut parts = Parts::default();
            Ok((batch, model.embed_back(batch, &tables, dy, &mut parts)?, parts))
        })?;
        let mut all = Vec::with_capacity(given.len());
        for (batch, grads, parts) in given {
            all.push(parts);
            let embedding = model.embedding();
            for (table, numbers) in embedding.tables().into_iter().zip(embedding.rows_read(batch)) {
                if let Some(tensor) = table.trained() {
                    op::with(&grads, |rows| gradient.add_rows(tensor, &numbers, rows))?;
                }
            }
        }
        gradient.add(&all)
    }
}

/// Number of trace values per token, from the half with this index to the last.
fn traces_from(config: &Config, place: usize) -> usize {
    let above = model::halves(0..config.layers).skip(place);
    above.map(|half| Trace::width(config, half)).sum()
}

/// The lowest part that the backward pass must reach.
fn lowest(core: &Core) -> Lowest {
    let config = &core.config;
    let place = |name: &String| match model::half_of(config, name) {
        Some(half) => Lowest::Half(half.place()),
        None if model::layer_of(config, name) == 0 => Lowest::Embedding,
        None => Lowest::Head,
    };
    core.trained.iter().map(place).min().expect("something is trained")
}
