//! `hub:OWNER/NAME[@REVISION]` instead of a folder of weights.
//!
//! The model is downloaded once, into the cache that the Python libraries also use.

#[cfg(feature = "language")]
mod download;

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

#[cfg(feature = "language")]
use download::fetch;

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
        Some(match whole && revision.split('/').all(part) {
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
/// The name is malformed, the build has no language models, or the download fails.
pub fn located(weights: &Path) -> Result<PathBuf> {
    match Name::parse(weights) {
        None => Ok(weights.to_path_buf()),
        Some(Err(problem)) => bail!(problem),
        Some(Ok(name)) => fetch(&name),
    }
}

#[cfg(not(feature = "language"))]
fn fetch(_: &Name) -> Result<PathBuf> {
    bail!(crate::config::language::ABSENT)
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
}
