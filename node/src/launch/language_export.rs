//! Writes a tuned language model as a folder that other programs load.

use std::path::Path;

use anyhow::{Context, Result, bail};
use rumormill::data::Dataset;
use rumormill::model::objective::language::{LanguageSpec, LanguageTask};
use rumormill::model::params::State;
use rumormill_language::{
    Folder, LanguageModel, NewHead, StandardizedHead, Trained, adapter_files, export_files,
    with_fixed_sides,
};
use serde_json::{Map, Value};

use crate::config::look::look;
use crate::storage::file::{write_atomically, write_atomically_with};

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
pub(super) fn export(
    weights: Option<&str>,
    spec: &LanguageSpec,
    dataset: &Dataset,
    state: &State,
    out: &Path,
) -> Result<()> {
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
        Ok(rumormill_language::export(&folder, head.as_ref(), state, file)?)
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
                match &*name {
                    "config.json" => write(&name, &changed(bytes, use_32_bits))?,
                    "tokenizer_config.json" if folder.config.is_decoder() => {
                        write(&name, &changed(bytes, use_tokenizer_file))?
                    }
                    "modules.json" if !copy_modules(&bytes, path, out)? => {}
                    _ => write(&name, &bytes)?,
                }
            }
        }
        let tool_use = Path::new(rumormill_language::TOOL_TEMPLATE_FILE);
        if path.join(tool_use).is_file() {
            std::fs::create_dir_all(out.join(tool_use.with_file_name("")))?;
            write_atomically(&out.join(tool_use), std::fs::read(path.join(tool_use))?)?;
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
        let trained = Trained {
            model,
            labels: dataset.class_names.clone(),
            text_columns: dataset.head.texts.clone(),
            answer_tokens: match &head {
                Some(NewHead::Classes(classifier)) => classifier.answers.clone(),
                _ => Vec::new(),
            },
        };
        write(Trained::FILE, serde_json::to_string_pretty(&trained)?.as_bytes())?;
    }
    if let Some(head) = head {
        for (name, text) in head.files(&folder, &std::fs::read(out.join("config.json"))?)? {
            write(name, text.as_bytes())?;
        }
    }
    Ok(())
}

/// A JSON object after a `change`. It keeps its bytes if nothing changes.
fn changed(bytes: Vec<u8>, change: fn(&mut Map<String, Value>)) -> Vec<u8> {
    let Ok(before) = serde_json::from_slice::<Map<_, _>>(&bytes) else { return bytes };
    let mut after = before.clone();
    change(&mut after);
    if after == before { bytes } else { format!("{:#}\n", Value::Object(after)).into_bytes() }
}

/// Otherwise transformers would round the tuned weights.
fn use_32_bits(config: &mut Map<String, Value>) {
    for key in ["dtype", "torch_dtype"] {
        config.entry(key).and_modify(|dtype| *dtype = "float32".into());
    }
}

/// Names the class that reads `tokenizer.json` as it is. That of a family builds its own rules for
/// splitting. The generic one has no default marks, so the file must name them.
fn use_tokenizer_file(config: &mut Map<String, Value>) {
    if config.contains_key("eos_token") {
        config.insert("tokenizer_class".into(), "PreTrainedTokenizerFast".into());
    }
}

/// Copies the folders that a sentence encoder's `modules.json` names. Returns `false` if one that it needs is missing.
fn copy_modules(list: &[u8], from: &Path, out: &Path) -> Result<bool> {
    let modules: Vec<Value> = serde_json::from_slice(list).unwrap_or_default();
    let has_files =
        |module: &&Value| !module["type"].as_str().is_some_and(|kind| kind.ends_with("Normalize"));
    let names = modules.iter().filter(has_files).filter_map(|module| module["path"].as_str());
    let names = Vec::from_iter(names.filter(|name| !name.is_empty()));
    let is_there = |name: &&str| {
        Path::new(name).file_name() == Some(name.as_ref()) && from.join(name).is_dir()
    };
    if !names.iter().all(is_there) {
        return Ok(false);
    }
    for name in names {
        std::fs::create_dir_all(out.join(name))?;
        for file in
            std::fs::read_dir(from.join(name))?.flatten().filter(|entry| entry.path().is_file())
        {
            write_atomically(&out.join(name).join(file.file_name()), std::fs::read(file.path())?)?;
        }
    }
    Ok(true)
}
