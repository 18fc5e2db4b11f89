//! Which files of a folder are a Parquet dataset.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::Value as Json;

use super::file::{Found, Look, read_all};
use super::{excerpt, listed};

/// Maximum depth of the folders of a Parquet dataset.
const DEPTH_MAX: usize = 4;

/// The folder in which Delta Lake notes which files belong to its table.
pub const DELTA_LOG: &str = "_delta_log";

/// The Parquet files in a folder and in its partitions, such as `year=2025`, in the order of their paths.
pub(super) fn parquet_files(folder: &Path, look: Look<'_>) -> Vec<PathBuf> {
    walk(folder, look, |name| name.contains('='))
}

/// The Parquet files in a folder, and in the folders below it that it `enters`.
fn walk(folder: &Path, look: Look<'_>, enters: fn(&str) -> bool) -> Vec<PathBuf> {
    let (mut open, mut files) = (vec![(folder.to_owned(), 0)], Vec::new());
    while let Some((folder, depth)) = open.pop() {
        let Ok(Found::Folder(paths)) = look(&folder) else { continue };
        for path in paths {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if name.ends_with(".parquet") && !is_hidden(&name) {
                files.push(path);
            } else if enters(&name) && depth < DEPTH_MAX {
                open.push((path, depth + 1));
            }
        }
    }
    files.sort();
    files
}

fn is_hidden(name: &str) -> bool {
    name.starts_with(['.', '_'])
}

/// The table of a folder.
#[derive(Debug, Default)]
pub struct FolderTable {
    /// Its Parquet files.
    pub files: Vec<PathBuf>,
    /// The names of its columns in their order, if the folder states them.
    pub columns: Vec<String>,
    /// What people should know of the folder's other files.
    pub note: Option<String>,
}

/// The part of a dataset that a file's name stands for, as on the Hugging Face hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Split {
    Train,
    Validation,
    Test,
}

impl Split {
    /// The split of a file such as `train-00000-of-00002.parquet`, `testSet.parquet` or `split=test/0.parquet`. Of several such
    /// words in a name, as in `blood_test_train`, the last one counts.
    pub(super) fn of(path: &Path) -> Option<Split> {
        let name = path.file_stem()?.to_string_lossy().to_lowercase();
        let words = name.rsplit(|letter: char| !letter.is_alphabetic());
        let partitions = path.iter().filter_map(|folder| Some(folder.to_str()?.split_once('=')?.1));
        words.chain(partitions).find_map(|word| {
            match word.trim_end_matches("set").trim_end_matches("data") {
                "train" | "training" => Some(Split::Train),
                "validation" | "valid" | "val" | "dev" => Some(Split::Validation),
                "test" | "testing" | "eval" | "evaluation" => Some(Split::Test),
                _ => None,
            }
        })
    }
}

/// Finds the table of a folder.
///
/// # Errors
/// It is a Delta table that cannot be read.
pub fn table(folder: &Path, look: Look<'_>) -> Result<FolderTable, String> {
    let all = walk(folder, look, |name| !is_hidden(name));
    if let Ok(Found::Folder(log)) = look(&folder.join(DELTA_LOG)) {
        let remedy = "write its rows to a plain Parquet file";
        let (present, columns) =
            delta_files(log, look).map_err(|why| format!("is a Delta table {why}; {remedy}"))?;
        let present = Vec::from_iter(present.iter().map(|name| folder.join(name)));
        return match present.iter().find(|path| all.binary_search(path).is_err()) {
            Some(path) => {
                Err(format!("is a Delta table that lacks {}; copy all of it", path.display()))
            }
            None => Ok(FolderTable { files: present, columns, note: None }),
        };
    }
    let files = parquet_files(folder, look);
    let others = all.iter().filter(|path| files.binary_search(path).is_err());
    let others =
        BTreeSet::from_iter(others.filter_map(|path| path.parent()?.strip_prefix(folder).ok()));
    let names = listed(others.iter().map(|path| excerpt(&path.to_string_lossy())));
    let note = (!names.is_empty()).then(|| {
        format!("warning: the Parquet files in these folders are left out: {names}; move them up, or name a folder like year=2025")
    });
    Ok(FolderTable { files, columns: Vec::new(), note })
}

/// Replays the log of a Delta table. Files with deleted or overwritten rows stay in its folder, but do not count.
/// Returns the files that count, and the names of the columns.
fn delta_files(
    mut log: Vec<PathBuf>,
    look: Look<'_>,
) -> Result<(BTreeSet<PathBuf>, Vec<String>), &'static str> {
    let version =
        |path: &PathBuf| path.file_name()?.to_str()?.strip_suffix(".json")?.parse::<usize>().ok();
    log.retain(|path| version(path).is_some());
    log.sort_by_key(version);
    if log.last().and_then(version).map(|last| last.saturating_add(1)) != Some(log.len()) {
        return Err("whose log does not go back to its beginning");
    }
    let (mut present, mut columns, damaged) =
        (BTreeSet::new(), Vec::new(), "whose log cannot be read");
    for path in log {
        let Ok(Found::File(file)) = look(&path) else { return Err(damaged) };
        let bytes = read_all(file).map_err(|_| damaged)?;
        for action in serde_json::Deserializer::from_slice(&bytes).into_iter::<Json>() {
            let action = action.map_err(|_| damaged)?;
            let mapping = action["metaData"]["configuration"]["delta.columnMapping.mode"].as_str();
            if action["add"]["deletionVector"].is_object()
                || mapping.is_some_and(|mode| mode != "none")
            {
                return Err("with deletion vectors or mapped columns");
            }
            if let Some(schema) = action["metaData"]["schemaString"].as_str() {
                let schema: Json = schema.parse().map_err(|_| damaged)?;
                let fields = schema["fields"].as_array().into_iter().flatten();
                columns =
                    fields.filter_map(|field| field["name"].as_str()).map(str::to_owned).collect();
            }
            let named = |kind: &str| {
                action[kind]["path"].as_str().map(|path| PathBuf::from(unescaped(path)))
            };
            if let Some(removed) = named("remove") {
                present.remove(&removed);
            }
            present.extend(named("add"));
        }
    }
    Ok((present, columns))
}

/// A text in which `%20` stands for a blank, as in URLs.
pub(crate) fn unescaped(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_is_named_by_the_last_word_for_one_or_by_a_partition() {
        for (path, split) in [
            ("train-00000-of-00002.parquet", Some(Split::Train)),
            ("blood_test_train.parquet", Some(Split::Train)),
            ("training_data_test.parquet", Some(Split::Test)),
            ("ValSet.parquet", Some(Split::Validation)),
            ("set=test/part-0.parquet", Some(Split::Test)),
            ("latest/contest.parquet", None),
        ] {
            assert_eq!(Split::of(Path::new(path)), split, "{path}");
        }
    }
}
