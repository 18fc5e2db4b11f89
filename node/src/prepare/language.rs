//! Loads a language model.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use rumormill::data::Dataset;
use rumormill::model::objective::language::{CHAT_TOKENS, LanguageSpec};
use rumormill::model::objective::{ModelSpec, Objective};

use crate::config::gradient::GradientChoice;
#[cfg(not(feature = "language"))]
use crate::config::hub::ABSENT;
use crate::config::inputs::Inputs;
#[cfg(feature = "language")]
use {
    crate::config::busy::busy,
    crate::config::look::look,
    crate::config::scorer::{Absent, RewardProgram},
    rumormill::data::{Features, conversation::Example},
    rumormill::model::objective::language::LanguageTask,
    rumormill::model::objective::reward::Reward,
    rumormill_language::{Conversations, Folder, LanguageModel, LinearProbe},
};

/// Without `--tokens`, conversations are read in full up to this length. The time of attention
/// grows with its square, so the user decides on longer ones.
#[cfg(feature = "language")]
const FITTED_TOKENS_MAX: usize = 2048;

/// A new run is refused if a larger share of its texts' tokens is unknown.
#[cfg(feature = "language")]
const UNKNOWN_SHARE_MAX: f64 = 0.5;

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
    let folder = Folder::read(&crate::config::hub::located(Path::new(path))?, &look)?;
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

/// Lets a new run read its conversations in full, unless the user has chosen `--tokens`.
///
/// # Errors
/// The model cannot read them or their calls of tools, or they are too long for a default.
#[cfg(feature = "language")]
pub(super) fn fit_tokens(spec: &mut ModelSpec, inputs: &Inputs, dataset: &Dataset) -> Result<()> {
    let (ModelSpec::Language(spec), Some(path), Features::Text(rows)) =
        (spec, &inputs.weights, &dataset.train.features)
    else {
        return Ok(());
    };
    if spec.task != LanguageTask::Chat || spec.reward.is_some() {
        return Ok(());
    }
    let folder = Folder::read(&crate::config::hub::located(Path::new(path))?, &look)?;
    if !folder.config.is_decoder() {
        return Ok(());
    }
    let positions = folder.config.positions;
    let conversations = Conversations::load(&folder, positions)?;
    conversations.check_calls(rows)?;
    if let hidden @ 1.. = conversations.hidden_thoughts(rows) {
        say!(
            "warning: the model's chat template leaves out the thoughts in {hidden} of {} conversations, so only their \
             answers are learned",
            rows.len()
        );
    }
    if spec.tokens.is_some() || positions <= CHAT_TOKENS as usize {
        return Ok(());
    }
    let lengths = busy("counting tokens", || conversations.lengths(rows))?;
    let longest = lengths.iter().copied().max().unwrap_or(0);
    ensure!(
        longest <= FITTED_TOKENS_MAX,
        "{} of {} conversations have more than {FITTED_TOKENS_MAX} tokens, and cutting them loses answers; read them with \
         --tokens {longest}, which needs more memory and time, or cut them with a smaller --tokens",
        lengths.iter().filter(|length| **length > FITTED_TOKENS_MAX).count(),
        lengths.len()
    );
    if longest > CHAT_TOKENS as usize {
        say!("the model reads up to {longest} tokens of a conversation (--tokens)");
        spec.tokens = Some(longest as u32);
    }
    Ok(())
}

/// Refuses the length that [`fit_tokens`] has chosen, if this number of `nodes` would lack the
/// memory for backward passes. They would fall back to probes, and learn far less.
pub(super) fn check_fitted_tokens(
    spec: &ModelSpec,
    objective: &dyn Objective,
    batch: u32,
    nodes: usize,
) -> Result<()> {
    let ModelSpec::Language(LanguageSpec { tokens: Some(tokens), .. }) = spec else {
        return Ok(());
    };
    let fits = GradientChoice::Backprop.decide(objective, batch as usize, nodes).is_ok();
    ensure!(
        fits || !objective.is_differentiable(),
        "conversations have up to {tokens} tokens, and backward passes on them need more memory than is free; use a \
         --batch below {batch}, or cut them with --tokens {CHAT_TOKENS}, which loses answers"
    );
    Ok(())
}

/// Refuses a new run whose tokenizer cannot read most of its texts.
#[cfg(feature = "language")]
pub(super) fn check_tokenizer(objective: &dyn Objective) -> Result<()> {
    let objective = objective as &dyn std::any::Any;
    let of_probe = objective.downcast_ref().map(LinearProbe::unknown_share);
    let of_model = objective.downcast_ref().map(LanguageModel::unknown_share);
    let share = of_probe.or(of_model).unwrap_or(0.0);
    ensure!(
        share <= UNKNOWN_SHARE_MAX,
        "{:.0} % of the training rows' tokens are unknown to this model's tokenizer, so it cannot read them; name a model \
         for their language with --weights, such as a multilingual one, or another --text-column",
        100.0 * share
    );
    Ok(())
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
#[cfg(not(feature = "language"))]
pub(super) fn fit_tokens(_: &mut ModelSpec, _: &Inputs, _: &Dataset) -> Result<()> {
    Ok(())
}

/// This build has no language models.
#[cfg(not(feature = "language"))]
pub(super) fn check_tokenizer(_: &dyn Objective) -> Result<()> {
    Ok(())
}

/// This build has no language models.
///
/// # Errors
/// Always.
#[cfg(not(feature = "language"))]
pub fn objective(_: &Inputs, _: &LanguageSpec, _: &Dataset) -> Result<Arc<dyn Objective>> {
    bail!(ABSENT)
}
