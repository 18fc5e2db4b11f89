//! How the readers of data reach this machine's files.

use std::fs::File;
use std::path::Path;

use rumormill::data::file::Found;

/// Opens what is at a path of this machine.
pub fn look(path: &Path) -> std::io::Result<Found> {
    if std::fs::metadata(path)?.is_dir() {
        Ok(Found::Folder(std::fs::read_dir(path)?.flatten().map(|entry| entry.path()).collect()))
    } else {
        Ok(Found::File(Box::new(File::open(path)?)))
    }
}
