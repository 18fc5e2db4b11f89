//! A model that is only run: its head, and the last hidden states that a head reads.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use rumormill_data::Dataset;
use rumormill_model::objective::device::Device;
use rumormill_model::objective::{HEAD_TOKENS, Objective, Scratch, Split};
use rumormill_model::params::State;

use super::model::LanguageModel;
use super::passes::Rows;
use crate::export::Classifier;
use crate::folder::Folder;
use crate::load::{Answers, Core, LanguageError};
use crate::op;
use crate::spec::{Head, LanguageSpec};
use crate::view::Source;

impl LanguageModel {
    /// The model of a folder as it was read, and its state.
    pub(crate) fn frozen(
        device: Device,
        folder: &Folder,
        spec: &LanguageSpec,
        dataset: &Dataset,
    ) -> Result<(LanguageModel, State), LanguageError> {
        // Nothing is trained, but a model needs some trained tensors. These are small.
        let train = if folder.config.is_decoder() { ".*norm.*" } else { "classifier.*" };
        let spec = LanguageSpec {
            head: Head::Linear,
            train: Some(train.into()),
            lora: 0,
            budget: 0,
            ..spec.unmeasured()
        };
        let core = Core::new(folder, &spec, dataset, crate::device::open(device)?, Answers::Any)?;
        let model = LanguageModel::with_core(device, core, folder, dataset)?;
        let state = State::from_base(model.tensors(), model.base(0));
        Ok((model, state.map_err(|error| LanguageError::Task(error.to_string()))?))
    }

    /// The linear layer that turns last hidden states into classes.
    pub(crate) fn head_at(&self, state: &State) -> Classifier {
        self.classifier_at(state).unwrap_or_else(|| Classifier {
            weight: self.with_passes(Source::new(state), &mut Scratch::default(), |passes| {
                op::with(&passes.answer_words()?[0], <[f32]>::to_vec)
            }),
            bias: vec![0.0; self.core.classes],
            labels: self.core.labels.clone(),
            answers: self.core.answers.clone(),
        })
    }

    /// The number of training rows, and the width of a hidden state.
    pub(crate) fn shape(&self) -> (usize, usize) {
        (self.texts.train.sequences.len(), self.core.config.hidden)
    }

    /// The tokens that are predicted in the training rows. A classifier has none.
    fn targets(&self) -> impl Iterator<Item = u32> {
        let train = &self.texts.train;
        let rows = train.sequences.iter().enumerate().filter(|_| self.core.spec.task.predicts());
        rows.flat_map(|(row, tokens)| {
            let weights = train.weights.get(row);
            let counts = move |place: &usize| weights.is_none_or(|weights| weights[*place] != 0.0);
            (1..tokens.len()).filter(counts).map(|place| tokens[place])
        })
    }

    /// How many predictions a usual training row has.
    pub(crate) fn predictions_per_row(&self) -> usize {
        self.targets().count().div_ceil(self.shape().0.max(1)).max(1)
    }

    /// The tokens that are predicted most often, in increasing order.
    pub(crate) fn frequent_tokens(&self) -> Vec<u32> {
        let mut counts = BTreeMap::new();
        for token in self.targets() {
            *counts.entry(token).or_insert(0_usize) += 1;
        }
        let mut tokens = Vec::from_iter(counts.keys().copied());
        tokens.sort_by_key(|token| Reverse(counts[token]));
        tokens.truncate(HEAD_TOKENS);
        tokens.sort_unstable();
        tokens
    }

    /// For each of these rows, an encoder's sentence vector, a decoder's normalized state of the last
    /// token, or its predictions for a head of these `tokens`. They are kept, so `state` and `tokens`
    /// must be the same in all calls.
    pub(crate) fn results(
        &self,
        state: &State,
        tokens: &[u32],
        split: Split,
        rows: &[u32],
        scratch: &mut Scratch,
    ) -> Vec<Box<[f32]>> {
        let entries = rows.iter().map(|row| Some(self.texts.entry(split, *row))).collect();
        self.with_passes(Source::new(state), scratch, |passes| {
            passes.remembered(&Rows { entries, ..passes.rows(split, rows) }, |rows| {
                if !self.core.config.is_decoder() {
                    return Ok(passes.vectors(rows)?.swap_remove(0));
                }
                let mut by_end = passes.gather(passes.states(rows)?, |pass| {
                    if self.core.spec.task.predicts() {
                        return passes.predictions(pass, tokens);
                    }
                    let last =
                        passes.view.ends[0].model.finish(&pass.select(&pass.last_places())?)?;
                    let width = self.core.config.hidden;
                    op::with(&last, |values| values.chunks_exact(width).map(Box::from).collect())
                })?;
                Ok(by_end.swap_remove(0))
            })
        })
    }

    /// The [`LanguageModel::results`] of these rows, if all of them are kept.
    pub(crate) fn kept_results(&self, split: Split, rows: &[u32]) -> Option<Vec<Box<[f32]>>> {
        let kept = |row: &u32| self.texts.cache.get(self.texts.entry(split, *row)).map(Box::from);
        rows.iter().map(kept).collect()
    }
}
