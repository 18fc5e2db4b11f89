//! Where the weights of a name are.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

#[cfg(feature = "language")]
use super::download::fetch;
use super::name::Name;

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

/// What a build without language models says.
#[cfg(not(feature = "language"))]
pub(crate) const ABSENT: &str = "this program was built without language models; build one that has them: \
                                 cargo install --locked --path node --features language";

#[cfg(not(feature = "language"))]
fn fetch(_: &Name) -> Result<PathBuf> {
    bail!(ABSENT)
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
