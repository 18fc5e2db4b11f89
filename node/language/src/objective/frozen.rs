//! A model that is only run: its head, and the last hidden states that a head reads.

use rumormill_data::Dataset;
use rumormill_model::objective::device::Device;
use rumormill_model::objective::{Objective, Scratch, Split};
use rumormill_model::params::State;

use super::{LanguageModel, Rows};
use crate::export::Classifier;
use crate::folder::Folder;
use crate::load::LanguageError;
use crate::op;
use crate::spec::{Head, LanguageSpec, LanguageTask};
use crate::view::Source;

impl LanguageModel {
    /// The classifier of a folder as it was read, and its state.
    pub(crate) fn frozen(
        device: Device,
        folder: &Folder,
        spec: &LanguageSpec,
        dataset: &Dataset,
    ) -> Result<(LanguageModel, State), LanguageError> {
        // Nothing is trained, but a model needs some trained tensors. These are small.
        let train = if folder.config.is_decoder() { ".*norm.*" } else { "classifier.*" };
        let spec = LanguageSpec {
            task: LanguageTask::Classify,
            head: Head::Linear,
            train: Some(train.into()),
            lora: 0,
            budget: 0,
            linear_probe: None,
            ..spec.clone()
        };
        let model = LanguageModel::on(device, folder, &spec, dataset)?;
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

    /// For each of these rows, an encoder's sentence vector, or a decoder's normalized state of the
    /// last token. They are kept, so the `state` must be the same in all calls.
    pub(crate) fn last_states(
        &self,
        state: &State,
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
                    let last =
                        passes.view.ends[0].model.finish(&pass.select(&pass.last_places())?)?;
                    let width = self.core.config.hidden;
                    op::with(&last, |values| values.chunks_exact(width).map(Box::from).collect())
                })?;
                Ok(by_end.swap_remove(0))
            })
        })
    }

    /// The [`LanguageModel::last_states`] of these rows, if all of them are kept.
    pub(crate) fn kept_states(&self, split: Split, rows: &[u32]) -> Option<Vec<Box<[f32]>>> {
        let kept = |row: &u32| self.texts.cache.get(self.texts.entry(split, *row)).map(Box::from);
        rows.iter().map(kept).collect()
    }
}
