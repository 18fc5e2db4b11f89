//! The forward pass of the heads.

use candle_core::{Result, Tensor};

use crate::export::Classifier;
use crate::kernel::{self, dot};
use crate::load::Core;
use crate::model::Batch;
use crate::objective::model::{LanguageModel, Sum};
use crate::objective::passes::{Pass, Passes, Rows};
use crate::op;
use crate::spec::Head;
use crate::view::{self, Source};
use rumormill_data::Dataset;
use rumormill_model::objective::{Confusion, Scratch, Split};
use rumormill_model::params::State;

use super::logits::{LOGITS_MAX, Logits};

/// Maximum number of logits that are computed at a time: by all threads together, and on a device.
const CPU_LOGITS_MAX: usize = 1 << 22;
const DEVICE_LOGITS_MAX: usize = 1 << 26;

/// Factor for the cosine to a prototype.
pub(super) const PROTOTYPE_SCALE: f32 = 20.0;

impl LanguageModel {
    /// An encoder's head at a state. `None` for a decoder.
    pub fn classifier_at(&self, state: &State) -> Option<Classifier> {
        let Core { config, classes, labels, .. } = &*self.core;
        if config.is_decoder() {
            return None;
        }

        let [weight, bias] =
            self.with_passes(Source::new(state), &mut Scratch::default(), |passes| {
                let none = || [vec![0.0; classes * config.hidden], vec![0.0; *classes]];
                let [mut weight, bias] = passes.classifier(0)?.unwrap_or_else(none);
                let words = passes.with_prototypes(Rows::default());
                if !words.sequences.is_empty() {
                    let prototypes = passes.sentences(&words)?.swap_remove(0);
                    let scale = PROTOTYPE_SCALE / config.hidden as f32;
                    let values = prototypes.iter().flatten();
                    weight.iter_mut().zip(values).for_each(|(sum, value)| *sum += scale * value);
                }
                Ok([weight, bias])
            });
        Some(Classifier { weight, bias, labels: labels.clone(), answers: Vec::new() })
    }
}

impl<'a> Passes<'a> {
    /// Sums at each end of the source. A classifier's rows are added to `confusion`.
    pub(crate) fn measure(
        &self,
        split: Split,
        rows: &[u32],
        confusion: &mut Confusion,
    ) -> Result<Vec<Sum>> {
        if self.core.spec.task.predicts() {
            return self.predict(&self.rows(split, rows));
        }
        let labels = &self.texts.split(split).labels;
        let sum = |mut logits: Vec<f32>| {
            let mut sum = Sum::default();
            for (logits, &row) in logits.chunks_exact_mut(self.core.classes).zip(rows) {
                if split == Split::Train {
                    Dataset::offset_logits(&self.core.logit_offsets, logits);
                }
                confusion.add_outputs(labels[row as usize].into(), logits);
                sum.add(kernel::cross_entropy(logits, labels[row as usize].into()), 1.0);
            }
            sum
        };
        Ok(self.logits(self.rows(split, rows))?.into_iter().map(sum).collect())
    }

    /// The logits of all classes at each end, text by text. The model must be a classifier.
    pub(crate) fn logits(&self, rows: Rows<'a>) -> Result<Vec<Vec<f32>>> {
        match self.core.config.is_decoder() {
            true => self.answer(&rows),
            false => self.classify(rows),
        }
    }

    /// Appends the labels' words to the rows.
    pub(crate) fn with_prototypes(&self, mut rows: Rows<'a>) -> Rows<'a> {
        let core = &self.core;
        let first = self.texts.train.sequences.len() + self.texts.test.sequences.len();
        rows.sequences.extend(core.prototypes.iter().map(|sequence| &**sequence));
        let cached = core.depth > 0;
        rows.entries
            .extend((0..core.prototypes.len()).map(|index| cached.then_some(first + index)));
        rows
    }

    /// Weight matrix and bias of the head at one end, if the head has them.
    pub(crate) fn classifier(&self, end: usize) -> Result<Option<[Vec<f32>; 2]>> {
        match &self.view.ends[end].classifier {
            Some((weight, bias)) if self.core.spec.head != Head::Prototype => {
                Ok(Some([op::with(weight, <[f32]>::to_vec)?, op::with(bias, <[f32]>::to_vec)?]))
            }
            _ => Ok(None),
        }
    }

    /// Sentence vectors, by end. If only the head is trained, there is one list for all ends.
    pub(super) fn sentences(&self, rows: &Rows<'_>) -> Result<Vec<Vec<Box<[f32]>>>> {
        match self.core.keeps_vectors() {
            true => Ok(vec![
                self.remembered(rows, |rows| Ok(self.first_end().vectors(rows)?.swap_remove(0)))?,
            ]),
            false => self.vectors(rows),
        }
    }

    /// An encoder's logits, by end: one for each class, text by text.
    pub(crate) fn classify(&self, rows: Rows<'a>) -> Result<Vec<Vec<f32>>> {
        let (core, count) = (&self.core, rows.sequences.len());
        let vectors = self.sentences(&self.with_prototypes(rows))?;
        let logits = |end: usize| {
            let vectors = vectors.get(end).unwrap_or(&vectors[0]);
            let (texts, prototypes) = vectors.split_at(count);
            let classifier = self.classifier(end)?;
            let mut logits = vec![0.0; count * core.classes];
            for (vector, logits) in texts.iter().zip(logits.chunks_exact_mut(core.classes)) {
                write_logits(vector, classifier.as_ref(), prototypes, logits);
            }
            Ok(logits)
        };
        (0..self.source.ends.len()).map(logits).collect()
    }

    /// A decoder's logits in the same form: those of the labels' first tokens after the text.
    pub(crate) fn answer(&self, rows: &Rows<'_>) -> Result<Vec<Vec<f32>>> {
        let words = self.answer_words()?;
        self.gather(self.states(rows)?, |pass| {
            let x = self.view.ends[pass.end].model.finish(&pass.select(&pass.last_places())?)?;
            op::with(&x.matmul(&words[pass.end].t()?)?, <[f32]>::to_vec)
        })
    }

    /// The rows of the output matrix for the labels' first tokens, by end.
    pub(crate) fn answer_words(&self) -> Result<Vec<Tensor>> {
        let numbers = std::collections::BTreeSet::from_iter(self.core.answers.iter().copied());
        let rows = self.view.rows(&self.source, |model| model.output(), Vec::from_iter(numbers))?;
        rows.iter().map(|rows| rows.read(&self.core.answers)).collect()
    }

    /// Sums for a decoder's next tokens.
    pub(crate) fn predict(&self, rows: &Rows<'_>) -> Result<Vec<Sum>> {
        let vocabulary = self.core.config.vocabulary;
        if self.view.ends[0].model.output().whole().is_none() {
            return self.predict_packed(rows);
        }
        let logits = match view::by_half(&self.core.device) {
            true => CPU_LOGITS_MAX / rayon::current_num_threads(),
            false => DEVICE_LOGITS_MAX,
        };
        let chunk = (logits / vocabulary).max(1);
        let passes = self.states(rows)?;
        let losses = self.gather(passes, |pass @ Pass { end, batch, .. }| {
            let model = &self.view.ends[*end].model;
            let output = model.output().part(0..vocabulary)?.t()?;
            let targets = Targets::new(batch);
            let mut losses = Vec::with_capacity(targets.tokens.len());
            for (places, tokens) in targets.places.chunks(chunk).zip(targets.tokens.chunks(chunk)) {
                let logits = model.finish(&pass.select(places)?)?.matmul(&output)?;
                losses.extend(op::losses(&logits, tokens)?);
            }
            Ok(losses.into_iter().zip(targets.weights).collect())
        })?;
        let sum = |losses: Vec<((f64, bool), f32)>| {
            let mut sum = Sum::default();
            losses.into_iter().for_each(|(loss, weight)| sum.add(loss, weight.into()));
            Sum { weight: rows.divisor.unwrap_or(sum.weight), ..sum }
        };
        Ok(losses.into_iter().map(sum).collect())
    }

    /// Like [`Passes::predict`], for a packed output matrix. It is widened for a block of words at a time. The
    /// threads share the words, not the texts.
    fn predict_packed(&self, rows: &Rows<'_>) -> Result<Vec<Sum>> {
        let vocabulary = self.core.config.vocabulary;
        let chunk = (LOGITS_MAX / vocabulary).max(1);
        let mut sums = vec![Sum::default(); self.source.ends.len()];
        for ref pass @ Pass { end, ref batch, .. } in self.states(rows)? {
            let model = &self.view.ends[end].model;
            let Targets { places, tokens, weights } = Targets::new(batch);
            let pieces = places.chunks(chunk).zip(tokens.chunks(chunk)).zip(weights.chunks(chunk));
            for ((places, tokens), weights) in pieces {
                let x = model.finish(&pass.select(places)?)?;
                let logits = Logits::new(model.output(), vocabulary, &x, tokens)?;
                for (token, loss) in logits.losses() {
                    sums[end].add(loss, weights[token].into());
                }
            }
        }
        let divided = |sum: Sum| Sum { weight: rows.divisor.unwrap_or(sum.weight), ..sum };
        Ok(sums.into_iter().map(divided).collect())
    }
}

/// An encoder's logits: `W v + b`, plus the scaled cosines to the prototypes.
pub(super) fn write_logits(
    vector: &[f32],
    classifier: Option<&[Vec<f32>; 2]>,
    prototypes: &[Box<[f32]>],
    logits: &mut [f32],
) {
    let width = vector.len();
    logits.fill(0.0);
    if let Some([weight, bias]) = classifier {
        let rows = weight.chunks(width).zip(bias);
        for (logit, (row, bias)) in logits.iter_mut().zip(rows) {
            *logit = dot(row, vector) + bias;
        }
    }
    for (logit, prototype) in logits.iter_mut().zip(prototypes) {
        *logit += PROTOTYPE_SCALE / width as f32 * dot(prototype, vector);
    }
}

/// The predicted tokens of a batch that count.
pub(crate) struct Targets {
    /// The place of the token before each of them.
    pub(crate) places: Vec<u32>,
    /// The tokens.
    pub(crate) tokens: Vec<u32>,
    /// How much the loss of each counts.
    pub(super) weights: Vec<f32>,
}

impl Targets {
    /// All tokens whose weight is not zero, except the first of each sequence.
    pub(crate) fn new(batch: &Batch) -> Targets {
        let weight = |place: usize| batch.weights.get(place).copied().unwrap_or(1.0);
        let all = batch.offsets.windows(2).flat_map(|pair| pair[0] + 1..pair[1]);
        let places: Vec<usize> = all.filter(|&place| weight(place) != 0.0).collect();
        Targets {
            places: places.iter().map(|place| *place as u32 - 1).collect(),
            tokens: places.iter().map(|place| batch.ids[*place]).collect(),
            weights: places.iter().map(|place| weight(*place)).collect(),
        }
    }
}
