//! Loads a language model, and writes its tuned weights as files.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, bail};
use rumormill::data::Dataset;
use rumormill::model::objective::language::LanguageSpec;
use rumormill::model::objective::{ModelSpec, Objective};
use rumormill::model::params::State;

#[cfg(not(feature = "language"))]
use crate::config::hub::ABSENT;
use crate::config::inputs::Inputs;
#[cfg(feature = "language")]
use {
    crate::config::look::look,
    crate::config::scorer::{Absent, RewardProgram},
    rumormill::data::{Features, conversation::Example},
    rumormill::model::objective::{language::LanguageTask, reward::Reward},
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

/// Writes the tuned weights of a language model into a new folder.
///
/// The folder also gets the configuration and the tokenizer files of the original folder. For a single file it gets new
/// ones. For an encoder, it gets a Python module that computes the classes.
///
/// Adapters are written to `adapter` in this folder. If they belong to a GGUF file, they are all that is written: merged
/// weights would need up to eight times the space of that file.
///
/// # Errors
/// The folder exists already, or cannot be written.
#[cfg(feature = "language")]
pub fn export(
    weights: Option<&str>,
    spec: &LanguageSpec,
    dataset: &Dataset,
    state: &State,
    out: &Path,
) -> Result<()> {
    use anyhow::Context;
    use rumormill_language::{
        Folder, NewHead, StandardizedHead, Trained, adapter_files, export, export_files,
        with_fixed_sides,
    };

    use crate::storage::file::{write_atomically, write_atomically_with};

    if out.exists() {
        bail!("{} exists; name a new folder for the tuned weights", out.display());
    }
    let Some(path) = weights.map(Path::new) else {
        bail!("only a language model (--weights) can be exported to a folder")
    };
    let base = crate::config::hub::base_name(path);
    let path = &crate::config::hub::located(path)?;
    let folder = Folder::read(path, &look)?;
    let whole = spec.input_adapters.as_ref().map(|it| with_fixed_sides(&folder, it, state));
    let whole = whole.transpose()?;
    let state = whole.as_ref().unwrap_or(state);
    let adapter = adapter_files(&folder, state, &base)?;
    let foreign = || format!("the trained model does not belong to {}", path.display());
    // The classifier follows from the labels and their words, not from the rows.
    let head = match (spec.task, spec.linear_probe.clone()) {
        (_, Some(measured)) => {
            let head = StandardizedHead::new(&folder, spec, dataset, measured)?;
            Some(head.exported(state).with_context(foreign)?)
        }
        (LanguageTask::Causal | LanguageTask::Chat, None) => None,
        _ if whole.is_some() => None,
        (LanguageTask::Classify, None) => {
            let model = LanguageModel::new(&folder, spec, &dataset.first_rows())?;
            anyhow::ensure!(model.has(state), foreign());
            model.classifier_at(state).map(NewHead::Classes)
        }
    };
    std::fs::create_dir_all(out).with_context(|| format!("cannot make {}", out.display()))?;
    let write = |name: &str, bytes: &[u8]| write_atomically(&out.join(name), bytes);
    if !adapter.is_empty() {
        std::fs::create_dir(out.join("adapter"))?;
        adapter.iter().try_for_each(|(name, bytes)| write(&format!("adapter/{name}"), bytes))?;
        // A linear head follows adapters along the inputs, and needs the whole model.
        if folder.is_gguf() && whole.is_none() {
            return Ok(());
        }
    }
    write_atomically_with(&out.join("model.safetensors"), |file| {
        Ok(export(&folder, head.as_ref(), state, file)?)
    })?;
    if path.is_dir() {
        let entries = std::fs::read_dir(path)?;
        for entry in entries.filter_map(Result::ok) {
            let name = entry.file_name().to_string_lossy().into_owned();
            // The configuration, the tokenizer, the chat template, and other files of sentence encoders.
            let wanted =
                [".json", ".jinja", ".txt", ".model"].iter().any(|end| name.ends_with(end));
            let replaced = ["model.safetensors.index.json", Trained::FILE].contains(&&*name);
            if entry.path().is_file() && wanted && !replaced {
                let bytes = std::fs::read(entry.path())?;
                write(&name, &if name == "config.json" { with_32_bits(bytes) } else { bytes })?;
            }
        }
    } else if folder.is_gguf() {
        folder.texts.iter().try_for_each(|(name, text)| write(name, text.as_bytes()))?;
    } else {
        for (name, text) in export_files(&folder) {
            write(name, text.as_bytes())?;
        }
    }
    if spec.task == LanguageTask::Chat
        && let Some(template) = rumormill_language::plain_template(&folder)?
    {
        // So others ask the model as it was trained.
        write("chat_template.jinja", template.as_bytes())?;
    }
    if spec.task == LanguageTask::Classify {
        let model = spec.unmeasured().to_string();
        let trained = Trained { model, labels: dataset.class_names.clone() };
        write(Trained::FILE, serde_json::to_string_pretty(&trained)?.as_bytes())?;
    }
    if let Some(head) = head {
        for (name, text) in head.files(&folder, &std::fs::read(out.join("config.json"))?)? {
            write(name, text.as_bytes())?;
        }
    }
    Ok(())
}

/// Sets the number type in `config.json` to 32 bits. Otherwise transformers would round the tuned weights.
#[cfg(feature = "language")]
fn with_32_bits(config: Vec<u8>) -> Vec<u8> {
    let Ok(mut json) = serde_json::from_slice::<serde_json::Map<_, _>>(&config) else {
        return config;
    };
    let mut is_changed = false;
    for key in ["dtype", "torch_dtype"] {
        if let Some(dtype) = json.get_mut(key).filter(|dtype| **dtype != "float32") {
            *dtype = "float32".into();
            is_changed = true;
        }
    }
    if is_changed {
        format!("{:#}\n", serde_json::Value::Object(json)).into_bytes()
    } else {
        config
    }
}

/// This build has no language models.
///
/// # Errors
/// Always.
#[cfg(not(feature = "language"))]
pub fn objective(_: &Inputs, _: &LanguageSpec, _: &Dataset) -> Result<Arc<dyn Objective>> {
    bail!(ABSENT)
}

/// This build has no language models.
///
/// # Errors
/// Always.
#[cfg(not(feature = "language"))]
pub fn export(_: Option<&str>, _: &LanguageSpec, _: &Dataset, _: &State, _: &Path) -> Result<()> {
    bail!(ABSENT)
}
