//! What the output matrices of a model's layers read on some training rows.

use candle_core::{Result, Tensor};
use rumormill_model::objective::{Scratch, Split};
use rumormill_model::params::State;

use super::model::{CPU_EVALUATION_TOKENS, LanguageModel};
use super::passes::{Pass, Passes};
use crate::model::{self, Half};
use crate::view::Source;

/// The most rows of the sample.
const SAMPLE_ROWS: usize = 64;

/// Only the last tokens of each row are sampled, since they are nearest to the answer.
const LAST_TOKENS: usize = 8;

/// A sample of what half a layer reads.
pub(crate) struct HalfInputs {
    /// The inputs of its output matrix, a row per token.
    pub(crate) of_output: Vec<Vec<f32>>,
    /// The root mean square of the residual stream before it, at a usual token.
    pub(crate) stream_rms: f32,
}

impl LanguageModel {
    /// The inputs of these `halves`, which are in the order of a forward pass. All layers must run
    /// in each pass, as those of a [frozen](LanguageModel::frozen) decoder do.
    pub(crate) fn inputs_of(&self, state: &State, halves: &[Half]) -> Vec<HalfInputs> {
        let all = self.texts.train.sequences.len();
        let tokens: usize = self.texts.train.sequences.iter().map(|row| row.len()).sum();
        let count = (CPU_EVALUATION_TOKENS * all / tokens).clamp(1, SAMPLE_ROWS).min(all);
        let rows = Vec::from_iter((0..count).map(|index| (index * all / count) as u32));
        self.with_passes(Source::new(state), &mut Scratch::default(), |passes| {
            let mut entered = passes.enter(&passes.rows(Split::Train, &rows))?;
            let mut inputs = Vec::new();
            for half in model::halves(0..self.core.config.layers) {
                passes.view.write_half(&passes.source, half)?;
                if halves.contains(&half) {
                    inputs.push(passes.inputs(half, &entered)?);
                }
                entered = passes.through(half, entered)?;
            }
            Ok(inputs)
        })
    }
}

impl Passes<'_> {
    fn inputs(&self, half: Half, entered: &[Pass]) -> Result<HalfInputs> {
        let block = self.view.ends[0].model.block(half);
        let mut of_output = Vec::new();
        let mut stream = Vec::new();
        for pass in entered {
            let places = sampled_places(pass);
            let mixed = block.trace(&pass.x, &pass.batch)?.mixed;
            let indices = Tensor::from_slice(&places, places.len(), mixed.device())?;
            of_output.extend(mixed.index_select(&indices, 0)?.to_vec2::<f32>()?);
            stream.extend(pass.select(&places)?.sqr()?.mean(1)?.to_vec1::<f32>()?);
        }
        stream.sort_by(f32::total_cmp);
        Ok(HalfInputs { of_output, stream_rms: stream[stream.len() / 2].sqrt() })
    }
}

/// A row's first token has far larger states than the others, so it counts only if it is alone.
fn sampled_places(pass: &Pass) -> Vec<u32> {
    let of_row = |pair: &[usize]| {
        let count = (pair[1] - pair[0] - 1).clamp(1, LAST_TOKENS);
        (pair[1] - count) as u32..pair[1] as u32
    };
    pass.batch.offsets.windows(2).flat_map(of_row).collect()
}
