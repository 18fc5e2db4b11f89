//! Data directories that were restored from a backup, and histories that a node gives up.
//!
//! A copy of a file has another time of its last status change, whatever `tar` and `cp -a` preserve. The key's
//! file never changes. So a note of this time tells whether the directory is a copy.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::storage::identity::FILE_NAME;
use crate::storage::log::LOG_NAME;
use crate::storage::records::RECORDS_NAME;

/// The file of the note.
const NOTE: &str = "instance";

/// A note that is to be written as soon as the node knows that its log is not older than what others hold.
#[derive(Debug)]
pub struct Note {
    /// Its file.
    pub path: PathBuf,
    /// Its content.
    pub text: String,
    /// Whether the directory has the note of another key file, so that it is a copy.
    pub is_copy: bool,
}

/// The note of a data directory, unless it is up to date.
pub fn note(directory: &Path) -> Option<Note> {
    let key = directory.join(FILE_NAME).metadata().ok()?;
    let (path, text) = (directory.join(NOTE), crate::system::instance(&key)?);
    let known = std::fs::read_to_string(&path).ok();
    (known.as_ref() != Some(&text)).then(|| Note { path, text, is_copy: known.is_some() })
}

/// Moves the log and the models that follow from it into a new folder, and returns that. Key, ticket and data stay.
///
/// # Errors
/// The system refused.
pub fn set_history_aside(directory: &Path) -> Result<PathBuf> {
    let mut names = (1..).map(|number| directory.join(format!("old-history-{number}")));
    let aside = names.find(|path| !path.exists()).expect("some number is free");
    let is_history = |name: &str| {
        let is_model = name.starts_with("model-") && !name.starts_with("model-0.");
        is_model
            || name.starts_with("base-")
            || ["checkpoint.safetensors", "metrics.jsonl", LOG_NAME, RECORDS_NAME].contains(&name)
    };
    let moved = || -> std::io::Result<()> {
        std::fs::create_dir(&aside)?;
        for entry in std::fs::read_dir(directory)?.collect::<std::io::Result<Vec<_>>>()? {
            if entry.file_name().to_str().is_some_and(is_history) {
                std::fs::rename(entry.path(), aside.join(entry.file_name()))?;
            }
        }
        Ok(())
    };
    moved().with_context(|| format!("--rejoin: cannot move the history to {}", aside.display()))?;
    Ok(aside)
}
