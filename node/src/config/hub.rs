//! `hub:OWNER/NAME[@REVISION]` instead of a folder of weights.
//!
//! The model is downloaded once, into the cache that the Python libraries also use.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

/// The prefix of a name on the hub.
const SCHEME: &str = "hub:";

/// A model on the hub.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Name {
    model: String,
    revision: String,
}

impl Name {
    /// Reads a name on the hub; `None` for a path.
    fn parse(weights: &Path) -> Option<Result<Name, String>> {
        let name = weights.to_str()?.strip_prefix(SCHEME)?;
        let (model, revision) = name.split_once('@').unwrap_or((name, "main"));
        let part = |part: &str| {
            !part.is_empty()
                && !part.starts_with('.')
                && part.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        };
        let whole = model.split_once('/').is_some_and(|(owner, name)| part(owner) && part(name));
        Some(match whole && part(revision) {
            true => Ok(Name { model: model.into(), revision: revision.into() }),
            false => Err(format!(
                "'{}' is not hub:OWNER/NAME or hub:OWNER/NAME@REVISION",
                weights.display()
            )),
        })
    }
}

/// Whether this names a model on the hub, not a path.
pub fn is_named(weights: &Path) -> bool {
    Name::parse(weights).is_some()
}

/// The name under which others know the weights: that on the hub, or else that of the folder or file.
pub fn base_name(weights: &Path) -> String {
    match Name::parse(weights) {
        Some(Ok(name)) => name.model,
        _ => {
            let is_file = weights.extension().is_some_and(|end| end == "gguf" || end == "bin");
            let name = if is_file { weights.file_stem() } else { weights.file_name() };
            name.unwrap_or(weights.as_os_str()).to_string_lossy().into_owned()
        }
    }
}

/// The folder or file of the weights. Downloads them first if they are on the hub.
///
/// # Errors
/// The name is malformed, the build has no hub client, or the download fails.
pub fn located(weights: &Path) -> Result<PathBuf> {
    match Name::parse(weights) {
        None => Ok(weights.to_path_buf()),
        Some(Err(problem)) => bail!(problem),
        Some(Ok(name)) => fetch(&name),
    }
}

#[cfg(not(feature = "hub"))]
fn fetch(name: &Name) -> Result<PathBuf> {
    bail!(
        "this program was built without the hub client: build it with `--features hub`, or download {} and \
         name its folder",
        name.model
    )
}

#[cfg(feature = "hub")]
fn fetch(name: &Name) -> Result<PathBuf> {
    use anyhow::Context;
    use hf_hub::api::sync::ApiBuilder;
    use hf_hub::{Repo, RepoType};

    let Name { model, revision } = name;
    // `huggingface_hub` reads these two, and the token comes before the stored one.
    let given = |name| std::env::var(name).ok().filter(|value: &String| !value.is_empty());
    let mut api = ApiBuilder::from_env().with_progress(false);
    if let Some(token) = given("HF_TOKEN") {
        api = api.with_token(Some(token));
    }
    if let Some(folder) = given("HF_HUB_CACHE") {
        api = api.with_cache_dir(folder.into());
    }
    let api = api.build()?;
    let repo = Repo::with_revision(model.clone(), RepoType::Model, revision.clone());
    let repo = api.repo(repo);
    let get = |file: &str| {
        repo.get(file).with_context(|| {
            format!(
                "cannot download {file} of {model} at {revision} from the hub; check the \
                 connection and the name, or name a local folder"
            )
        })
    };
    tracing::info!("loading {model} at {revision} from the cache, or else from the hub");
    let config = get("config.json")?;
    get("tokenizer.json")?;
    // Models that talk have a template and marks for the end of an answer. Others lack these files.
    for file in [
        "tokenizer_config.json",
        "chat_template.jinja",
        "special_tokens_map.json",
        "generation_config.json",
    ] {
        if let Err(error) = repo.get(file) {
            tracing::debug!("{model} has no {file}: {error}");
        }
    }
    if let Err(whole) = get("model.safetensors") {
        // A large model is split into shards. The index names them.
        let Ok(index) = get("model.safetensors.index.json") else { return Err(whole) };
        for shard in shards(&std::fs::read(&index)?)? {
            get(&shard)?;
        }
    }
    let folder = config.parent().context("a file of the cache is in a folder")?;
    Ok(folder.to_path_buf())
}

/// The files that an index of shards names, each once.
///
/// # Errors
/// It is no index, or a name leads out of its folder.
#[cfg_attr(not(feature = "hub"), cfg(test))]
fn shards(index: &[u8]) -> Result<std::collections::BTreeSet<String>> {
    let index: serde_json::Value = serde_json::from_slice(index)?;
    let Some(map) = index["weight_map"].as_object() else {
        bail!("model.safetensors.index.json has no weight_map");
    };
    let names = map.values().map(|name| match name.as_str() {
        Some(name) if name.ends_with(".safetensors") && !name.contains(['/', '\\']) => {
            Ok(name.to_owned())
        }
        _ => bail!("model.safetensors.index.json names {name}, which is not a file in its folder"),
    });
    names.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Option<Result<Name, String>> {
        Name::parse(Path::new(text))
    }

    #[test]
    fn names_and_paths_are_told_apart() {
        let named = |model: &str, revision: &str| {
            Some(Ok(Name { model: model.into(), revision: revision.into() }))
        };
        assert_eq!(name("hub:owner/model-1.5"), named("owner/model-1.5", "main"));
        assert_eq!(name("hub:owner/model@v2"), named("owner/model", "v2"));
        assert_eq!(name("models/hub"), None);
        for wrong in ["hub:", "hub:model", "hub:a/b/c", "hub:../x", "hub:a/b@", "hub:a/b c"] {
            let said = name(wrong).unwrap().unwrap_err();
            assert!(said.contains("hub:OWNER/NAME"), "{wrong}: {said}");
        }
    }

    #[test]
    fn shards_are_files_beside_their_index() {
        let index = |file: &str| format!(r#"{{"weight_map":{{"a":"{file}","b":"{file}"}}}}"#);
        let names = shards(index("model-1.safetensors").as_bytes()).unwrap();
        assert_eq!(names.into_iter().collect::<Vec<_>>(), ["model-1.safetensors"]);
        for wrong in ["../x.safetensors", "x.bin", ""] {
            assert!(shards(index(wrong).as_bytes()).is_err(), "{wrong}");
        }
        assert!(shards(b"{}").is_err() && shards(b"[").is_err());
    }
}
