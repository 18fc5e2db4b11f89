//! The kept model that `--from` or `--model` names.

use std::path::{Path, PathBuf};

use crate::description::RunDescription;
use crate::member::directory::home;
use crate::storage::models::{MODEL, kept};

/// The path of a model: a path, or the name of a kept one.
pub(crate) fn named(model: &Path) -> PathBuf {
    let kept = home().map(|home| kept(&home)).unwrap_or_default();
    // A data folder may have the same name.
    let is_model =
        model.is_file() || [MODEL, "config.json"].iter().any(|name| model.join(name).is_file());
    let found = kept.into_iter().find(|entry| !is_model && Path::new(&entry.name()) == model);
    found.map_or(model.to_owned(), |entry| entry.path)
}

/// The same flags with the path of `--from`. An earlier language model becomes their `--weights`.
pub(crate) fn with_earlier_model(args: &RunDescription) -> RunDescription {
    let mut args = RunDescription { from: args.from.as_deref().map(named), ..args.clone() };
    if let Some(folder) = args.from.take_if(|path| path.join("config.json").is_file()) {
        args.inputs.weights = Some(folder.to_string_lossy().into_owned());
    }
    args
}
