//! The files that a command reads, and whether a path leads to one of them.

use std::path::{Path, PathBuf};

use same_file::Handle;
use walkdir::WalkDir;

use crate::config::inputs::Inputs;
use crate::config::run_file::RunFile;
use crate::description::RunDescription;
use crate::storage::file::{newest, oldest};
use crate::storage::identity;

/// The files and folders that these settings name, also within their commands.
fn files_of(inputs: &Inputs) -> Vec<PathBuf> {
    let named = [&inputs.test, &inputs.weights, &inputs.base, &inputs.minimize, &inputs.maximize];
    let named = named.into_iter().flatten().chain([&inputs.data]);
    let mut files: Vec<PathBuf> = named.map(PathBuf::from).collect();

    let program = inputs.program.as_ref().map(|program| program.command());
    let commands = program.into_iter().chain(inputs.reward.as_deref());
    let words = commands.filter_map(crate::system::split).flatten();
    for word in words.chain(inputs.script.iter().cloned()) {
        let value = Path::new(word.rsplit('=').next().unwrap_or_default());
        // A folder among a command's words might instead be the place for its results.
        if value.is_file() {
            files.push(value.into());
        }
    }
    files
}

/// The files and folders from which a new run is made.
pub(crate) fn files_of_run(run: &RunDescription) -> Vec<PathBuf> {
    let mut files = files_of(&run.inputs);
    files.extend(run.inputs.all("data").into_iter().map(PathBuf::from));
    files.extend(run.from.clone());
    files
}

/// A data directory, and the files from which its node learns.
pub(crate) fn files_of_node(directory: &Path) -> Vec<PathBuf> {
    let mut files = vec![oldest(directory).to_owned()];
    if let Ok(file) = RunFile::read(&newest(directory).join("run.toml")) {
        files.extend(files_of(&file.node.inputs));
    }
    files
}

/// Files that stay as they are while a data directory has its run and its node.
pub(crate) fn originals_of_node(directory: &Path) -> Vec<PathBuf> {
    let files = ["run.toml", identity::FILE_NAME].map(|name| newest(directory).join(name));
    // A copy of a data directory may lack the key.
    files.into_iter().filter(|file| file.exists()).collect()
}

/// Whether a path leads to the same file as one of the `inputs`, or as standard input.
pub(super) fn is_among(path: &Path, inputs: &[PathBuf]) -> bool {
    let Some(file) = open(path) else { return false };
    Handle::stdin().is_ok_and(|stdin| stdin == file)
        || inputs.iter().filter_map(|input| open(input)).any(|input| input == file)
}

/// The folder among the `inputs` that contains a file, or a link to it.
pub(super) fn folder_with<'a>(path: &Path, inputs: &'a [PathBuf]) -> Option<&'a PathBuf> {
    let file = open(path)?;
    inputs.iter().filter(|input| input.is_dir()).find(|folder| {
        let entries = WalkDir::new(folder).follow_links(true).into_iter().flatten();
        entries.filter_map(|entry| open(entry.path())).any(|inner| inner == file)
    })
}

/// Opens only regular files, because opening a pipe can block or end it.
fn open(path: &Path) -> Option<Handle> {
    if path.is_file() { Handle::from_path(path).ok() } else { None }
}
