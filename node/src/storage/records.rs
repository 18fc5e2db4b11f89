//! The large records of the sparse method. The log names them by their hashes, and each is a file in the folder `records`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rumormill::consensus::blob::{Blob, BlobId};

use super::file::count_written;

/// Name of the folder in a data directory.
pub const RECORDS_NAME: &str = "records";

/// Without a data directory, records stay for this number of heights, and longer while they have fewer bytes than this.
const HELD_HEIGHTS: u64 = 16;
const HELD_BYTES: usize = 32 << 20;

/// The records that a node has stored.
#[derive(Default)]
pub struct Records {
    /// `None` if they are only in memory.
    folder: Option<PathBuf>,
    /// Files that the disk has not confirmed yet.
    unconfirmed: Vec<File>,
    held: BTreeMap<BlobId, Blob>,
    held_bytes: usize,
}

impl Records {
    /// Those of a data directory. Nothing is created before the first record.
    pub fn of(directory: &Path) -> Records {
        Records { folder: Some(directory.join(RECORDS_NAME)), ..Records::default() }
    }

    /// Their folder, if they have one.
    pub(super) fn folder(&self) -> Option<&Path> {
        self.folder.as_deref()
    }

    /// Stores a record. [`Records::confirm`] makes it permanent.
    pub(super) fn put(&mut self, blob: Blob) -> io::Result<()> {
        let Some(folder) = &self.folder else {
            self.hold(blob);
            return Ok(());
        };
        // A record that the log names already must outlast a crash in the middle of this.
        if self.get(&blob.id()).is_some() {
            return Ok(());
        }
        std::fs::create_dir_all(folder)?;
        let mut file = File::create(folder.join(name(&blob.id())))?;
        file.write_all(blob.bytes())?;
        count_written(blob.bytes().len() as u64);
        self.unconfirmed.push(file);
        Ok(())
    }

    fn hold(&mut self, blob: Blob) {
        let id = blob.id();
        self.held_bytes += self.held.insert(id, blob).map_or(id.len as usize, |_| 0);
        while let Some(oldest) = self.held.first_entry().filter(|_| self.held_bytes > HELD_BYTES)
            && oldest.key().height + HELD_HEIGHTS < id.height
        {
            self.held_bytes -= oldest.remove().bytes().len();
        }
    }

    /// Waits until the disk has all records.
    pub(super) fn confirm(&mut self) -> io::Result<()> {
        let Some(folder) = self.folder.as_ref().filter(|_| !self.unconfirmed.is_empty()) else {
            return Ok(());
        };
        crate::system::confirm(&std::mem::take(&mut self.unconfirmed), folder)
    }

    /// Reads a record. `None` if it is missing or damaged.
    pub fn get(&self, id: &BlobId) -> Option<Blob> {
        let Some(folder) = &self.folder else { return self.held.get(id).cloned() };
        let path = folder.join(name(id));
        path.metadata().ok().filter(|metadata| metadata.len() == u64::from(id.len))?;
        let bytes = std::fs::read(path).ok().filter(|bytes| bytes.len() == id.len as usize)?;
        Some(Blob::new(id.height, bytes)).filter(|blob| blob.id() == *id)
    }

    /// Deletes the records of all heights before this one. One that cannot be deleted is tried again the next time.
    pub fn forget(&self, height: u64) {
        let files = self
            .folder
            .iter()
            .filter(|_| height > 0)
            .flat_map(std::fs::read_dir)
            .flatten()
            .flatten();
        let height_of = |name: &str| name.split_once('-')?.0.parse::<u64>().ok();
        for file in files.filter(|file| {
            file.file_name().to_str().and_then(height_of).is_some_and(|of| of < height)
        }) {
            let _ = std::fs::remove_file(file.path());
        }
    }
}

fn name(id: &BlobId) -> String {
    format!("{}-{}", id.height, hex::encode(&id.root[..16]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_record_is_missing_until_it_is_stored_again_and_old_ones_go() {
        let directory = tempfile::tempdir().unwrap();
        let (mut records, blobs) =
            (Records::of(directory.path()), [9, 10].map(|height| Blob::new(height, vec![7; 100])));
        blobs.iter().for_each(|blob| records.put(blob.clone()).unwrap());
        std::fs::write(directory.path().join(RECORDS_NAME).join(name(&blobs[1].id())), [8; 100])
            .unwrap();
        assert_eq!(
            blobs.each_ref().map(|blob| records.get(&blob.id())),
            [Some(blobs[0].clone()), None]
        );
        records.put(blobs[1].clone()).unwrap();
        records.forget(10);
        assert_eq!(
            blobs.each_ref().map(|blob| records.get(&blob.id())),
            [None, Some(blobs[1].clone())]
        );
    }

    #[test]
    fn memory_holds_a_bounded_number_of_records() {
        let mut records = Records::default();
        (0..40).for_each(|height| records.put(Blob::new(height, vec![1; 1 << 20])).unwrap());
        assert_eq!(
            records.held.keys().map(|id| id.height).collect::<Vec<_>>(),
            Vec::from_iter(8..40)
        );
    }
}
