//! Adapters along the inputs: `W + s·B·A` of rank one, where `A` is fixed and only `B` is trained.
//!
//! The gradient of a matrix lies in the span of its inputs. So an adapter whose `A` is their main
//! direction wastes fewer probes than a random one, as in ZO-Act and AGZO. Both output matrices of
//! each upper layer get one. The run's creator measures the directions, and they travel in its
//! [`LanguageSpec`].

use rumormill_data::Dataset;
use rumormill_model::objective::device::Device;
use rumormill_model::objective::{INPUT_NUMBERS_MAX, InputAdapters, InputDirection};
use rumormill_model::params::{State, TensorSpec};

use crate::config::Config;
use crate::folder::Folder;
use crate::kernel::dot;
use crate::load::LanguageError;
use crate::model::{self, ADAPTER_SCALE, Half};
use crate::objective::LanguageModel;
use crate::objective::inputs::HalfInputs;
use crate::recipe::Recipe;
use crate::spec::LanguageSpec;
use crate::weights::values_of;

/// Steps of the power iteration. The main direction dominates, so a few suffice.
const ITERATIONS: usize = 16;

/// A matrix with an adapter.
pub(crate) struct Adapted {
    /// Its name in the architecture, without `.weight`.
    pub(crate) name: String,
    /// The adapter's `A`.
    pub(crate) direction: Vec<f32>,
}

/// The matrices that have these `adapters`.
///
/// # Errors
/// If the adapters belong to a model of another shape.
pub(crate) fn adapted(
    folder: &Folder,
    adapters: &InputAdapters,
) -> Result<Vec<Adapted>, LanguageError> {
    let config = &folder.config;
    let directions = Vec::from_iter(adapters.directions.iter().map(InputDirection::numbers));
    let halves = adapted_halves(config);
    if !directions.iter().map(Vec::len).eq(halves.iter().map(|half| input_width(config, *half))) {
        return Err(LanguageError::Task(format!(
            "{} has other layers than the run; name the run's own --weights",
            folder.path.display()
        )));
    }
    let recipe = Recipe::new(config);
    let name = |half| match half {
        Half::Attention(layer) => recipe.name(layer, recipe.attention.output),
        Half::FeedForward(layer) => recipe.name(layer, recipe.feed_forward.output),
    };
    let matrix = |(half, direction)| Adapted { name: name(half), direction };
    Ok(halves.into_iter().zip(directions).map(matrix).collect())
}

/// The upper half of the layers, or as many as have room in a manifest. The others run once per row.
fn adapted_halves(config: &Config) -> Vec<Half> {
    let of_layer: usize = model::halves(0..1).map(|half| input_width(config, half)).sum();
    let layers = config.layers.div_ceil(2).min(INPUT_NUMBERS_MAX / of_layer).max(1);
    model::halves(config.layers.saturating_sub(layers)..config.layers).collect()
}

fn input_width(config: &Config, half: Half) -> usize {
    match half {
        Half::Attention(_) => config.heads * config.head,
        Half::FeedForward(_) => config.inner,
    }
}

/// The adapters for a sample of the training rows.
///
/// # Errors
/// As for [`LanguageModel::on`], or if the model is an encoder, or its states are not finite.
pub(crate) fn measure(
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

/// The `state` of a run together with the fixed sides of its `adapters`, as plain LoRA has them.
///
/// # Errors
/// If the state or the adapters belong to another model.
pub fn with_fixed_sides(
    folder: &Folder,
    adapters: &InputAdapters,
    state: &State,
) -> Result<State, LanguageError> {
    let path = folder.path.display();
    let foreign = || LanguageError::Task(format!("the trained model does not belong to {path}"));
    let mut tensors = Vec::new();
    let mut values = Vec::new();
    for Adapted { name, direction } in adapted(folder, adapters)? {
        let stored = folder.stored_name(&format!("{name}.weight")).ok_or_else(foreign)?;
        let part = |part: &str| format!("{}.{part}.weight", stored.trim_end_matches(".weight"));
        let trained = state.layout().tensors().iter().position(|it| it.name == part("lora_B"));
        let trained = values_of(state, trained.ok_or_else(foreign)?, None);
        tensors.push(TensorSpec::new(part("lora_A"), &[1, direction.len()]));
        tensors.push(TensorSpec::new(part("lora_B"), &[trained.len(), 1]));
        values.extend(direction.into_iter().chain(trained));
    }
    State::from_base(tensors, values).map_err(|error| LanguageError::Task(error.to_string()))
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
