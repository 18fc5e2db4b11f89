//! How the readers of data reach this machine's files.

use std::fs::File;
use std::path::Path;

use rumormill::data::file::Found;
use rumormill::data::folder::DELTA_LOG;
use rumormill::run::manifest::Manifest;

/// Opens what is at a path of this machine.
pub fn look(path: &Path) -> std::io::Result<Found> {
    match std::fs::metadata(path)?.is_dir() {
        true => Ok(Found::Folder(
            std::fs::read_dir(path)?.flatten().map(|entry| entry.path()).collect(),
        )),
        false => Ok(Found::File(Box::new(File::open(path)?))),
    }
}

/// Opens what is at a path, as releases up to 0.3.0 did. They knew no Delta tables, so their runs have all files of such a folder.
pub(crate) fn look_past_delta_log(path: &Path) -> std::io::Result<Found> {
    if path.ends_with(DELTA_LOG) { Err(std::io::ErrorKind::NotFound.into()) } else { look(path) }
}

/// How the data of a run are looked at.
pub(crate) fn look_for(run: &Manifest) -> fn(&Path) -> std::io::Result<Found> {
    if run.ruleset().delta_tables { look } else { look_past_delta_log }
}
