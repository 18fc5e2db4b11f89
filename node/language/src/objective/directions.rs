//! Measures the fixed side of [adapters along the inputs](crate::input_adapters).

use rumormill_data::Dataset;
use rumormill_model::objective::device::Device;
use rumormill_model::objective::{InputAdapters, InputDirection};

use super::inputs::HalfInputs;
use super::model::LanguageModel;
use crate::folder::Folder;
use crate::input_adapters::adapted_halves;
use crate::kernel::dot;
use crate::load::LanguageError;
use crate::model::ADAPTER_SCALE;
use crate::spec::LanguageSpec;

/// Steps of the power iteration. The main direction dominates, so a few suffice.
const ITERATIONS: usize = 16;

impl LanguageModel {
    /// The adapters for a sample of the training rows.
    ///
    /// # Errors
    /// As for [`LanguageModel::on`], or if the model is an encoder, or its states are not finite.
    pub(super) fn input_adapters(
        folder: &Folder,
        spec: &LanguageSpec,
        dataset: &Dataset,
    ) -> Result<InputAdapters, LanguageError> {
        if !folder.config.is_decoder() {
            return Err(LanguageError::Setting {
                setting: "--stages",
                problem: "has adapters only for a decoder; leave it out, or use --lora".into(),
            });
        }
        let (model, state) = LanguageModel::frozen(Device::Cpu, folder, spec, dataset)?;
        let inputs = model.inputs_of(&state, &adapted_halves(&folder.config));
        let directions: Option<Vec<InputDirection>> = inputs.iter().map(fixed_side).collect();
        let directions = directions.ok_or_else(|| LanguageError::NotFinite(folder.path.clone()))?;
        Ok(InputAdapters { directions })
    }
}

/// The main direction of a matrix's inputs. Its length lets a step of `B` change the residual stream
/// by the same share in each layer.
fn fixed_side(inputs: &HalfInputs) -> Option<InputDirection> {
    let main = main_direction(&inputs.of_output);
    let squares: f32 = inputs.of_output.iter().map(|row| dot(row, &main).powi(2)).sum();
    let along = (squares / inputs.of_output.len() as f32).sqrt();
    // A matrix whose inputs are all zero has no gradient.
    let length = if along == 0.0 { 0.0 } else { inputs.stream_rms / along / ADAPTER_SCALE as f32 };
    InputDirection::nearest(&Vec::from_iter(main.iter().map(|value| value * length)))
}

/// The first right singular vector of some rows.
fn main_direction(rows: &[Vec<f32>]) -> Vec<f32> {
    let mut direction = rows[0].clone();
    for _ in 0..ITERATIONS {
        let mut next = vec![0.0; direction.len()];
        for row in rows {
            let weight = dot(row, &direction);
            for (sum, value) in next.iter_mut().zip(row) {
                *sum += weight * value;
            }
        }
        let length = next.iter().map(|value| f64::from(*value).powi(2)).sum::<f64>().sqrt();
        let length = (length as f32).max(f32::MIN_POSITIVE);
        direction = next.iter().map(|value| value / length).collect();
    }
    direction
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fixed_side_follows_the_inputs_and_gives_outputs_of_the_streams_size() {
        let of_output = vec![vec![3.0, 4.0, 0.5], vec![-3.0, -4.0, 0.5]];
        let side = fixed_side(&HalfInputs { of_output, stream_rms: 20.0 }).unwrap().numbers();
        for (found, expected) in side.iter().zip([1.2, 1.6, 0.0]) {
            assert!((found - expected).abs() < 0.02, "{side:?}");
        }
    }
}
