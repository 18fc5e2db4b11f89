//! Datasets from disk.

use std::path::Path;
use std::{fs, io};

use anyhow::{Result, anyhow};
use rumormill::data::Dataset;
use rumormill::data::cells::Columns;
use rumormill::data::file::Found;
use rumormill::data::source::{Content, DataFormat, DataSource};

/// Loads `digits`, a folder of idx files or a file with its test rows.
///
/// # Errors
/// When a file cannot be read or holds something else.
pub fn load(
    data: &str,
    test: Option<&Path>,
    format: Option<DataFormat>,
    content: Content,
) -> Result<Dataset> {
    let source = DataSource {
        data: data.into(),
        test: test.map(Path::to_owned),
        format,
        content,
        columns: Columns::default(),
    };
    // The error itself names the file and the cause.
    source.load(&look).map_err(|error| anyhow!("{error}"))
}

/// What is at a path of this machine.
///
/// # Errors
/// The system's error if the path cannot be read.
pub fn look(path: &Path) -> io::Result<Found> {
    match fs::metadata(path)?.is_dir() {
        true => Ok(Found::Folder(
            std::fs::read_dir(path)?.flatten().map(|entry| entry.path()).collect(),
        )),
        false => Ok(Found::File(Box::new(fs::File::open(path)?))),
    }
}
