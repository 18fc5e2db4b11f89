//! Loads a language model.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, bail};
use rumormill::data::Dataset;
use rumormill::model::objective::language::LanguageSpec;
use rumormill::model::objective::{ModelSpec, Objective};

#[cfg(not(feature = "language"))]
use crate::config::hub::ABSENT;
use crate::config::inputs::Inputs;
#[cfg(feature = "language")]
use {
    crate::config::look::look,
    crate::config::scorer::{Absent, RewardProgram},
    rumormill::data::{Features, conversation::Example},
    rumormill::model::objective::reward::Reward,
    rumormill_language::{LanguageModel, LinearProbe},
};

/// The bytes of the safetensors files in the folder of `--weights`. `None` if it is no folder.
pub fn folder_bytes(inputs: &Inputs) -> Option<u64> {
    let folder = crate::config::hub::located(Path::new(inputs.weights.as_ref()?)).ok()?;
    let files = std::fs::read_dir(folder).ok()?.flatten().map(|entry| entry.path());
    let weights = files.filter(|path| path.extension().is_some_and(|end| end == "safetensors"));
    Some(weights.filter_map(|path| Some(path.metadata().ok()?.len())).sum())
}

/// The objective of a language model.
///
/// # Errors
/// The weights are missing, or do not fit, or the scorer is not that of the run.
#[cfg(feature = "language")]
pub fn objective(
    inputs: &Inputs,
    spec: &LanguageSpec,
    dataset: &Dataset,
) -> Result<Arc<dyn Objective>> {
    let Some(path) = &inputs.weights else {
        bail!(rumormill::model::objective::BuildError::Weights)
    };
    let device = inputs.device.unwrap_or_default();
    rumormill_language::memory::huge_pages(true);
    let folder =
        rumormill_language::Folder::read(&crate::config::hub::located(Path::new(path))?, &look)?;
    if spec.linear_probe.is_some() {
        return Ok(Arc::new(LinearProbe::new(device, &folder, spec, dataset)?));
    }
    let Some(reward) = &spec.reward else {
        return Ok(Arc::new(LanguageModel::on(device, &folder, spec, dataset)?));
    };
    let program: Option<Arc<dyn rumormill_language::Scorer>> = match (reward, &inputs.reward) {
        // Commands that only look at a run need no scorer. A node has checked that it has one.
        (Reward::Command { .. }, None) => Some(Arc::new(Absent)),
        (Reward::Command { hash, text }, Some(command)) => {
            let program = RewardProgram::new(command, hash, text)?;
            if let Features::Text(rows) = &dataset.train.features
                && let Some(Ok(row)) = rows.first().map(|row| Example::from_row(row))
            {
                program.check(&row)?;
            }
            Some(Arc::new(program))
        }
        _ => None,
    };
    let scorer = rumormill_language::scorer(reward, program)?;
    Ok(Arc::new(rumormill_language::RewardedModel::new(device, &folder, spec, dataset, scorer)?))
}

/// Adds to a new run's model what its `objective` has measured for all members.
#[cfg(feature = "language")]
pub(super) fn complete(spec: &mut ModelSpec, objective: &dyn Objective) {
    let ModelSpec::Language(spec) = spec else { return };
    let objective = objective as &dyn std::any::Any;
    if let Some(probe) = objective.downcast_ref::<LinearProbe>() {
        spec.linear_probe = Some(probe.head().measured().clone());
    } else if let Some(model) = objective.downcast_ref::<LanguageModel>() {
        spec.input_adapters.clone_from(&model.spec().input_adapters);
    }
}

/// Whether `objective` is a linear head on a decoder that has none for these classes yet.
#[cfg(feature = "language")]
pub(crate) fn is_head_on_new_decoder(objective: &dyn Objective) -> bool {
    (objective as &dyn std::any::Any).downcast_ref().is_some_and(LinearProbe::is_on_new_decoder)
}

/// This build has no language models.
#[cfg(not(feature = "language"))]
pub(crate) fn is_head_on_new_decoder(_: &dyn Objective) -> bool {
    false
}

/// This build has no language models.
#[cfg(not(feature = "language"))]
pub(super) fn complete(_: &mut ModelSpec, _: &dyn Objective) {}

/// This build has no language models.
///
/// # Errors
/// Always.
#[cfg(not(feature = "language"))]
pub fn objective(_: &Inputs, _: &LanguageSpec, _: &Dataset) -> Result<Arc<dyn Objective>> {
    bail!(ABSENT)
}
