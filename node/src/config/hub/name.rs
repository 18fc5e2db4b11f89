//! The name of a model on the hub.

use std::path::Path;

/// The prefix of a name on the hub.
const SCHEME: &str = "hub:";

/// A model on the hub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Name {
    pub(super) model: String,
    pub(super) revision: String,
}

impl Name {
    /// Reads a name on the hub; `None` for a path.
    pub(super) fn parse(weights: &Path) -> Option<Result<Name, String>> {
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
