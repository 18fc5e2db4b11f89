//! Where projects are kept, and how people see them.

use std::path::{Path, PathBuf};

use anyhow::Result;
use rumormill::run::manifest::Manifest;

use super::directory::home;
use crate::config::amount::Bytes;
use crate::project::Project;
use crate::project::listing::Entry;
use crate::storage::file::oldest;

/// Number of files that are shown.
const SHOWN: usize = 30;

/// Number of digits of a project's hash that people see, and that `--trust` needs.
pub(crate) const HASH_DIGITS: usize = 32;

/// The folder of the projects that this user has shared.
pub(crate) fn projects() -> Result<PathBuf> {
    Ok(home()?.join("projects"))
}

/// The folder for the project that the node of a data directory fetches. Runs that go on from each other have the same.
pub(crate) fn folder_in(directory: &Path) -> PathBuf {
    oldest(directory).join("project")
}

/// The project of a run, if this machine has all of it.
pub(crate) fn held(run: &Manifest, directory: &Path) -> Option<Project> {
    let hash = run.code.as_ref()?;
    let folders = [folder_in(directory)].into_iter().chain(projects().map(|all| all.join(hash)));
    folders.filter_map(|folder| Project::open(&folder, hash)).find(Project::is_whole)
}

/// Some files for people: their number and size, and a line for each. Of many, whole folders get a line.
pub(crate) fn shown<'a>(files: impl Iterator<Item = &'a Entry> + Clone) -> String {
    let lines = |depth: usize| {
        let mut lines = std::collections::BTreeMap::<&str, (usize, u64)>::new();
        for Entry { path, len, .. } in files.clone() {
            let end = path.match_indices('/').nth(depth).map_or(path.len(), |(end, _)| end + 1);
            let (count, sum) = lines.entry(&path[..end]).or_default();
            (*count, *sum) = (*count + 1, *sum + len);
        }
        lines
    };
    let lines = [usize::MAX, 2, 1]
        .into_iter()
        .map(lines)
        .find(|lines| lines.len() <= SHOWN)
        .unwrap_or_else(|| lines(0));
    let (count, total) = (files.clone().count(), files.clone().map(|file| file.len).sum::<u64>());
    let mut text = format!("files ({count}, with {}):", Bytes(total as f64));
    for (path, (count, len)) in lines.iter().take(SHOWN) {
        let inner = if path.ends_with('/') { format!("  (files: {count})") } else { String::new() };
        text += &format!("\n  {:>9}  {path}{inner}", Bytes(*len as f64).to_string());
    }
    text.extend((lines.len() > SHOWN).then(|| format!("\n  and {} more", lines.len() - SHOWN)));
    text
}
