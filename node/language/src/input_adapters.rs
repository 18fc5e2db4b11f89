//! Adapters along the inputs: `W + s·B·A` of rank one, where `A` is fixed and only `B` is trained.
//!
//! The gradient of a matrix lies in the span of its inputs. So an adapter whose `A` is their main
//! direction wastes fewer probes than a random one, as in ZO-Act and AGZO. Both output matrices of
//! each upper layer get one. The run's creator measures the directions, and they travel in its
//! [`LanguageSpec`](crate::spec::LanguageSpec).

use rumormill_model::objective::{INPUT_NUMBERS_MAX, InputAdapters, InputDirection};
use rumormill_model::params::{State, TensorSpec};

use crate::config::Config;
use crate::folder::Folder;
use crate::load::LanguageError;
use crate::model::{self, Half};
use crate::recipe::Recipe;
use crate::weights::values_of;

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
pub(crate) fn adapted_halves(config: &Config) -> Vec<Half> {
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
