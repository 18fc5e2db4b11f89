//! Notices a scratch file: one that each call of a function writes anew, so that calls at the same time would disturb each other.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Maximum number of a folder's entries that are watched.
const ENTRIES_MAX: usize = 10_000;

/// File systems give two writes within this time the same time stamp.
const TICK: Duration = Duration::from_millis(20);

/// The files in a folder, each with the time of its last write and its length.
pub(super) struct Listing {
    folder: PathBuf,
    files: BTreeMap<OsString, (SystemTime, u64)>,
}

impl Listing {
    /// Looks at a folder after a first call.
    pub(super) fn of(folder: &Path) -> Listing {
        let entries = folder.read_dir().into_iter().flatten().flatten().take(ENTRIES_MAX);
        let files = entries.filter_map(|entry| {
            let about = entry.metadata().ok().filter(std::fs::Metadata::is_file)?;
            Some((entry.file_name(), (about.modified().ok()?, about.len())))
        });
        let listing = Listing { folder: folder.to_owned(), files: files.collect() };
        std::thread::sleep(TICK);
        listing
    }

    /// A file that a second call with the same parameters has written again. A log would have grown.
    pub(super) fn rewritten(&self) -> Option<OsString> {
        let mut now = Listing::of(&self.folder).files.into_iter();
        let found = now.find(|(name, (written, len))| {
            self.files
                .get(name)
                .is_some_and(|(before, before_len)| written > before && len <= before_len)
        });
        found.map(|(name, _)| name)
    }
}
