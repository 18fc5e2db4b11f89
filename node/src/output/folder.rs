//! Outputs that are folders. An export needs a new folder. A node needs one in which it replaces
//! none of the user's files.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use rumormill::data::listed;
use walkdir::WalkDir;

use super::copy_file;
use crate::storage::identity::{FILE_NAME, LOCK_FILE_NAME};
use crate::storage::log::LOG_NAME;
use crate::storage::models::is_of_model;

/// Names in a data directory that a node replaces or removes, and that other programs use, too.
const OF_A_NODE: [&str; 6] =
    ["metrics.jsonl", "members.json", "records", "data", "names", "control"];

/// The prefixes of the names of a node's `.safetensors` files.
const MODELS_OF_A_NODE: [&str; 4] = ["checkpoint.", "base", "model-", "fixed."];

/// Refuses a folder for a model that exists or cannot be made. `flag` is what names the folder.
pub(crate) fn check_new_folder(folder: Option<&Path>, flag: &str) -> Result<()> {
    let Some(folder) = folder else { return Ok(()) };
    if folder.symlink_metadata().is_ok() {
        bail!("{} exists; name a new folder with {flag}", folder.display());
    }
    let created = std::fs::create_dir_all(folder).and_then(|()| std::fs::remove_dir(folder));
    created.with_context(|| format!("{flag}: cannot make {}", folder.display()))
}

/// Refuses to turn a folder into a data directory if the node would replace files in it.
pub(crate) fn check_data_directory(folder: Option<&Path>) -> Result<()> {
    let Some(folder) = folder else { return Ok(()) };
    let entries = folder.read_dir().into_iter().flatten().flatten();
    let names: Vec<String> =
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    // `join` stores the run's data before its node has a key.
    let is_mark = |name: &String| {
        [FILE_NAME, LOG_NAME, LOCK_FILE_NAME].contains(&name.as_str()) || name.ends_with(".shared")
    };
    if names.iter().any(is_mark) {
        return Ok(());
    }
    let is_of_a_node = |name: &String| {
        let is_model = MODELS_OF_A_NODE.iter().any(|start| name.starts_with(start));
        OF_A_NODE.contains(&name.as_str())
            || (is_model && name.ends_with(".safetensors"))
            || (name == "port" && !has_port(&folder.join(name)))
    };
    let endangered = listed(names.into_iter().filter(is_of_a_node));
    ensure!(
        endangered.is_empty(),
        "{} is not a data directory yet, and a node would overwrite its {endangered}; name a new \
         folder with --data-dir",
        folder.display()
    );
    Ok(())
}

/// Whether a file holds a port number. A node listens there, and leaves the file as it is.
fn has_port(file: &Path) -> bool {
    std::fs::read_to_string(file).is_ok_and(|text| text.trim().parse::<u16>().is_ok())
}

/// Copies a kept model into a new folder, without the records of its run.
pub(crate) fn copy_model_folder(kept: &Path, folder: &Path) -> Result<()> {
    let entries = WalkDir::new(kept).into_iter();
    for entry in entries.filter_entry(|entry| entry.depth() != 1 || is_of_model(entry.path())) {
        let entry = entry?;
        let target = folder.join(entry.path().strip_prefix(kept)?);
        if entry.file_type().is_dir() {
            std::fs::create_dir(&target)
                .with_context(|| format!("cannot make {}", target.display()))?;
        } else {
            copy_file(entry.path(), &target)?;
        }
    }
    Ok(())
}
