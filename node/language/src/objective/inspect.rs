//! What tests see of a model's inside.

use rumormill_model::objective::{Scratch, Split};
use rumormill_model::params::State;

use super::model::LanguageModel;
use crate::op;
use crate::view::Source;

/// The transformer's output for a held-out text: an encoder's last hidden states, or a decoder's logits after the last
/// token.
pub(crate) fn outputs_of(model: &LanguageModel, state: &State, row: u32) -> Vec<f32> {
    model.with_passes(Source::new(state), &mut Scratch::default(), |passes| {
        let view = passes.view;
        let mut values = Vec::new();
        for pass in passes.states(&passes.rows(Split::Test, &[row]))? {
            let transformer = &view.ends[pass.end].model;
            values.extend(match model.core.config.is_decoder() {
                false => op::with(&transformer.finish(&pass.x)?, <[f32]>::to_vec)?,
                true => {
                    let last = pass.x.narrow(0, pass.batch.ids.len() - 1, 1)?;
                    let words: Vec<u32> = (0..model.core.config.vocabulary as u32).collect();
                    let rows = view.rows(&passes.source, |model| model.output(), words.clone())?;
                    let output = rows[0].read(&words)?;
                    op::with(&transformer.finish(&last)?.matmul(&output.t()?)?, <[f32]>::to_vec)?
                }
            });
        }
        Ok(values)
    })
}

/// Rows of the word embeddings as they are written, by end.
pub(crate) fn words_of(
    model: &LanguageModel,
    source: &Source<'_>,
    numbers: &[u32],
) -> Vec<Vec<f32>> {
    model.with_passes(*source, &mut Scratch::default(), |passes| {
        let rows =
            passes.view.rows(source, |model| model.embedding().tables()[0], numbers.to_vec())?;
        rows.iter().map(|rows| op::with(&rows.read(numbers)?, <[f32]>::to_vec)).collect()
    })
}

/// How much the loss of each token of a held-out text counts.
pub(crate) fn weights_of(model: &LanguageModel, row: usize) -> Vec<f32> {
    model.texts.test.weights[row].to_vec()
}

/// The tokens of a held-out text.
pub(crate) fn tokens_of(model: &LanguageModel, row: usize) -> Vec<u32> {
    model.texts.test.sequences[row].to_vec()
}
