//! What an exported model says about its training, so that `--from` can go on with it.

use std::path::Path;

use anyhow::{Context, Result};
use rumormill::run::manifest::{Manifest, PROTOCOL_VERSION};
use rumormill::run::successor::Past;
use serde::{Deserialize, Serialize};

use super::models::MODEL;
use super::weights;

/// The key of a model's metadata that has its [`Training`], as JSON.
pub(super) const KEY: &str = "rumormill_training";

/// The training that a model has had.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Training {
    /// The [`Manifest::data_hash`] of its rows.
    pub data_hash: String,
    /// Its length and its learning rate.
    #[serde(flatten)]
    pub past: Past,
}

impl Training {
    /// That of a run's model. `None` if `--from` would not use it, or if an earlier release made
    /// the run, whose exports stay the same.
    pub(crate) fn of(run: &Manifest, past: Past) -> Option<Training> {
        let is_used = run.version == PROTOCOL_VERSION && !run.has_scripts() && !run.is_black_box();
        is_used.then(|| Training { data_hash: run.data_hash.clone(), past })
    }

    /// Reads it from a model's file, or from the folder of that file. `None` if the model has none.
    pub(crate) fn read(path: &Path) -> Result<Option<Training>> {
        let path = if path.is_dir() { path.join(MODEL) } else { path.to_owned() };
        let file = weights::open(&path)?;
        let Some(text) = file.about(KEY) else { return Ok(None) };
        let training = serde_json::from_str(text).ok().filter(Training::is_plausible);
        let damaged = || format!("the entry {KEY} in {} is damaged", path.display());
        training.with_context(damaged).map(Some)
    }

    fn is_plausible(&self) -> bool {
        let Past { learning_rate, walk, .. } = self.past;
        learning_rate > 0.0 && learning_rate <= 256.0 && walk.is_none_or(|walk| walk > 0.0)
    }
}
