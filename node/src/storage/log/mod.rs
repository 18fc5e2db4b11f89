//! The log: everything that a node remembers.
//!
//! The log is one append-only file, `ledger.log`.
//!
//! The node hands entries to the operating system before it sends anything that follows from them. So `kill -9` loses
//! nothing. For its votes, the node also waits until the disk has confirmed them. So a voter never contradicts itself
//! after a power failure. With [`Sync::Always`] the node waits for its own records, too.
//!
//! A crash can cut the last entry short, and some file systems leave zeros at the end after a power failure. The node
//! has never acted on such an entry, so it is dropped. Damage anywhere else is an error that names the place.
//! [`cut_off`] then drops everything from there on. The node fetches the rest from peers, including its own signed
//! records.

mod error;
mod format;

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use rumormill::base::codec;
use rumormill::base::id::RunId;
use rumormill::consensus::blob::Blob;
use rumormill::consensus::block::CertifiedBlock;
use rumormill::consensus::header::Header;
use rumormill::protocol::{Entry, Snapshot, StoredHeight};
use smart_default::SmartDefault;

use super::file::count_written;
use super::records::Records;
pub use error::StoreError;
pub use format::Logged;
use format::{
    ENTRY_HEADER_LEN, HEADER_LEN, MAGIC, ParsedLog, RELEASED_MAGIC, damaged, entry_of, parse,
    push_entry, word,
};

/// Name of the log in a data directory.
pub const LOG_NAME: &str = "ledger.log";

/// Suffix of a rewritten log, before it replaces the present one.
const NEXT: &str = "log.next";

/// Number of bytes by which a log must exceed twice its last compacted length before it is rewritten.
const COMPACTED_MIN: u64 = 1 << 20;

/// A log is also rewritten once new points of a black box fill one of this number of its parts.
/// Only the last ones are needed, and each can be longer than its height.
const POINTS_PARTS: u64 = 10;

/// What the disk must confirm before the node sends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Sync {
    /// Everything that the node signs. A power failure loses nothing.
    Always,
    /// Only its votes. A power failure may lose its last records.
    Votes,
}

rumormill::base::named!(Sync, "kind of sync");

/// The log of a node, on disk or in memory.
#[derive(SmartDefault)]
pub struct Store {
    /// The large records that entries name.
    pub records: Records,
    #[default(Medium::Memory(Vec::new()))]
    place: Medium,
    /// Empty for a log in memory.
    path: PathBuf,
    /// Entries that were appended, but not yet handed to the system.
    buffer: Vec<u8>,
    /// Whether the disk must confirm the buffer before the node sends anything.
    urgent: bool,
    #[default(Sync::Votes)]
    sync: Sync,
    /// The first height in the log. Earlier ones were dropped.
    first: u64,
    /// Offset and length of each certified height, from `first` on.
    index: Vec<(u64, usize)>,
    /// Offset and length of the snapshot, if the log begins with one.
    snapshot: Option<(u64, usize)>,
    /// End of the part before all heights: the header, and everything up to the founders or the snapshot.
    prelude: u64,
    len: u64,
    /// The length after the last compaction. After opening, that of the entries that a compaction would keep in any case.
    compacted: u64,
    /// The bytes of the points that were added since then.
    points_len: u64,
}

enum Medium {
    Memory(Vec<u8>),
    Disk(File),
    /// The file is being replaced, or could not be opened again afterwards.
    Closed,
}

impl Store {
    /// A log in memory. It is lost when the process ends.
    pub fn memory() -> Store {
        Store::default()
    }

    /// Opens or creates the log of a run in a data directory, and reads its entries.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub fn open(
        directory: &Path,
        run: RunId,
        sync: Sync,
    ) -> Result<(Store, Vec<Logged>), StoreError> {
        let path = directory.join(LOG_NAME);
        let io = |action, source| StoreError::Io { action, path: path.clone(), source };
        // This file is left over if a process was killed while it rewrote the log.
        let _ = std::fs::remove_file(path.with_extension(NEXT));
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .map_err(|source| io("open", source))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).map_err(|source| io("read", source))?;
        let header = [&MAGIC[..], &run.0].concat();
        let (place, prelude) = (Medium::Disk(file), HEADER_LEN as u64);
        let mut store = Store {
            records: Records::of(directory),
            place,
            path,
            sync,
            prelude,
            ..Store::memory()
        };
        let is_cut = |magic: &[u8; 16]| [&magic[..], &run.0].concat().starts_with(&bytes);
        if bytes.len() < header.len() && [MAGIC, RELEASED_MAGIC].iter().any(is_cut) {
            store.truncate(0)?;
            store.buffer = header;
            store.urgent = true;
            store.flush()?;
            return Ok((store, Vec::new()));
        }
        let ParsedLog { entries, end } = parse(&store.path, &bytes, run)?;
        if end < bytes.len() {
            // A crash cut this entry short. The node has sent nothing that follows from it.
            tracing::warn!(bytes = bytes.len() - end, "dropped an unfinished entry of the log");
            store.truncate(end as u64)?;
        }
        for (Logged { offset, entry }, len) in &entries {
            store.note(entry, offset + ENTRY_HEADER_LEN as u64, *len);
        }
        store.len = end as u64;
        let heights = store.index.iter().map(|(_, len)| (ENTRY_HEADER_LEN + len) as u64);
        store.compacted = store.prelude + heights.sum::<u64>();
        Ok((store, entries.into_iter().map(|(logged, _)| logged).collect()))
    }

    fn truncate(&mut self, len: u64) -> Result<(), StoreError> {
        let Medium::Disk(file) = &mut self.place else { return Ok(()) };
        let shortened = file.set_len(len).and_then(|()| file.seek(SeekFrom::Start(len)));
        shortened.map(drop).map_err(|source| self.io("shorten", source))
    }

    fn note(&mut self, entry: &Entry, offset: u64, len: usize) {
        match entry {
            _ if entry
                .block()
                .is_some_and(|own| own.height == self.first + self.index.len() as u64) =>
            {
                self.index.push((offset, len));
            }
            Entry::Snapshot(snapshot, _) => {
                self.first = snapshot.certified();
                self.snapshot = Some((offset, len));
                self.prelude = offset + len as u64;
            }
            Entry::Point { .. } => self.points_len += len as u64,
            Entry::Founded(_) if self.index.is_empty() => {
                self.prelude = offset + len as u64;
            }
            _ => {}
        }
    }

    /// Adds an entry. [`Store::flush`] makes it permanent.
    pub fn append(&mut self, entry: &Entry) {
        let payload = codec::encode(entry);
        let offset = self.len + (self.buffer.len() + ENTRY_HEADER_LEN) as u64;
        self.note(entry, offset, payload.len());
        push_entry(&mut self.buffer, &payload);
        self.urgent |= match entry {
            Entry::Certified(_) | Entry::Judged(_) | Entry::Decided(..) | Entry::Point { .. } => {
                false
            }
            Entry::Own { .. } => self.sync == Sync::Always,
            _ => true,
        };
    }

    /// Stores a large record. It is permanent before any later entry.
    ///
    /// # Errors
    /// The system refused.
    pub fn put(&mut self, blob: Blob) -> Result<(), StoreError> {
        self.records.put(blob).map_err(|source| self.records_io(source))
    }

    fn records_io(&self, source: io::Error) -> StoreError {
        StoreError::Io {
            action: "write to",
            path: self.records.folder().unwrap_or(&self.path).into(),
            source,
        }
    }

    /// Hands all appended entries to the system. Waits for the disk if an entry needs that.
    ///
    /// # Errors
    /// The system refused, for instance because the disk is full. Then the node must not send anything that depends on
    /// the entries.
    pub fn flush(&mut self) -> Result<(), StoreError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        self.records.confirm().map_err(|source| self.records_io(source))?;
        match &mut self.place {
            Medium::Memory(bytes) => bytes.extend(&self.buffer),
            Medium::Closed => return Err(self.io("write to", io::ErrorKind::NotFound.into())),
            Medium::Disk(file) => {
                let written = file
                    .write_all(&self.buffer)
                    .and_then(|()| if self.urgent { file.sync_data() } else { Ok(()) });
                written.map_err(|source| self.io("write to", source))?;
                count_written(self.buffer.len() as u64);
            }
        }
        self.len += self.buffer.len() as u64;
        self.buffer.clear();
        self.urgent = false;
        Ok(())
    }

    /// Whether the log is only in memory.
    pub fn is_in_memory(&self) -> bool {
        matches!(self.place, Medium::Memory(_))
    }

    /// Reads these certified heights; `None` if the log lacks one of them.
    pub fn heights(&mut self, heights: std::ops::Range<u64>) -> Option<Vec<CertifiedBlock>> {
        let of_snapshot = match self.snapshot.filter(|_| heights.start < self.first) {
            Some((offset, len)) => match self.read_back(offset, len).ok()? {
                Entry::Snapshot(snapshot, _) => snapshot.heights().to_vec(),
                _ => return None,
            },
            None => Vec::new(),
        };
        let height = |height: u64| match height.checked_sub(self.first) {
            Some(index) => {
                let (offset, len) = self.index.get(index as usize).copied()?;
                Some(self.certified_at(offset, len).ok()?.block)
            }
            None => of_snapshot.iter().find(|certified| certified.height == height).cloned(),
        };
        heights.map(height).collect()
    }

    /// Starts the log anew with a snapshot. Everything else is dropped.
    ///
    /// # Errors
    /// The system refused. The log is unchanged.
    pub fn begin(&mut self, snapshot: &Entry) -> Result<(), StoreError> {
        self.flush()?;
        let header_len = self.header_len();
        let mut head = self.read(0, header_len).map_err(|source| self.io("read", source))?;
        let payload = codec::encode(snapshot);
        push_entry(&mut head, &payload);
        self.rewrite(&head, &[])?;
        self.index.clear();
        self.note(snapshot, (header_len + ENTRY_HEADER_LEN) as u64, payload.len());
        self.compacted = self.len;
        Ok(())
    }

    /// The first certified height that is kept.
    pub fn first(&self) -> u64 {
        self.first
    }

    /// Whether the log has grown enough to be worth rewriting.
    pub fn has_grown(&self) -> bool {
        self.len > 2 * self.compacted + COMPACTED_MIN || POINTS_PARTS * self.points_len > self.len
    }

    /// Drops entries that are no longer needed. The file is replaced as a whole.
    ///
    /// These are the node's own records, votes and points of heights before `settled`. With a snapshot, everything before it
    /// is dropped, too.
    ///
    /// # Errors
    /// The system refused. The log is unchanged.
    pub fn compact(
        &mut self,
        settled: u64,
        snapshot: Option<(Box<Snapshot>, Vec<Header>)>,
    ) -> Result<(), StoreError> {
        self.flush()?;
        let certified = self.first + self.index.len() as u64;
        if settled >= certified {
            return Ok(());
        }
        let from = snapshot.as_ref().map_or(self.first, |(snapshot, _)| snapshot.certified());
        let head_len = if snapshot.is_some() { self.header_len() } else { self.prelude as usize };
        let mut head = self.read(0, head_len).map_err(|source| self.io("read", source))?;
        let mut place_of_snapshot = self.snapshot;
        if let Some((snapshot, handovers)) = snapshot {
            let payload = codec::encode(&Entry::Snapshot(snapshot, handovers));
            place_of_snapshot = Some(((head.len() + ENTRY_HEADER_LEN) as u64, payload.len()));
            push_entry(&mut head, &payload);
        }
        // One entry at a time: a long history may not fit into the memory that the node has left.
        let skipped = from.saturating_sub(self.first) as usize;
        let mut kept: Vec<(u64, usize)> = self.index.iter().skip(skipped).copied().collect();
        let mut place = head.len() as u64;
        let heights = kept.iter().map(|&(_, len)| {
            let offset = place + ENTRY_HEADER_LEN as u64;
            place = offset + len as u64;
            (offset, len)
        });
        let index: Vec<(u64, usize)> = heights.collect();
        let mut start = self.header_len() as u64;
        while start < self.len {
            let (entry, len) = self.entry_at(start)?;
            let offset = start + ENTRY_HEADER_LEN as u64;
            if open_height(&entry) >= Some(settled) {
                kept.push((offset, len));
            }
            start = offset + len as u64;
        }
        self.rewrite(&head, &kept)?;
        (self.first, self.prelude, self.index) = (from, head.len() as u64, index);
        self.snapshot = place_of_snapshot;
        self.compacted = self.len;
        self.points_len = 0;
        Ok(())
    }

    /// Drops the heights before this one from a log in memory. A log on disk needs them for a restart.
    ///
    /// # Errors
    /// Those of [`Store::compact`].
    pub fn forget_before(&mut self, height: u64) -> Result<(), StoreError> {
        let dropped = height.saturating_sub(self.first) as usize;
        if !self.is_in_memory() || !(1..self.index.len()).contains(&dropped) {
            return Ok(());
        }
        self.index.drain(..dropped);
        self.first = height;
        self.compact(height, None)
    }

    /// Reads the entry that begins at byte `start`. Returns it with the length of its payload.
    fn entry_at(&mut self, start: u64) -> Result<(Entry, usize), StoreError> {
        let header =
            self.read(start, ENTRY_HEADER_LEN).map_err(|source| self.io("read", source))?;
        let len = word(&header, 0) as usize;
        let whole = ENTRY_HEADER_LEN as u64 + len as u64;
        if word(&header, 0) != !word(&header, 4) || self.len - start < whole {
            return Err(damaged(&self.path, start, "its length is not plausible".into()));
        }
        let payload = self.read(start + ENTRY_HEADER_LEN as u64, len);
        let entry = entry_of(&header, &payload.map_err(|source| self.io("read", source))?);
        Ok((entry.map_err(|problem| damaged(&self.path, start, problem))?, len))
    }

    fn header_len(&self) -> usize {
        if self.is_in_memory() { 0 } else { HEADER_LEN }
    }

    fn io(&self, action: &'static str, source: io::Error) -> StoreError {
        StoreError::Io { action, path: self.path.clone(), source }
    }

    /// Replaces the log by `head` and the entries of these payloads, as a whole or not at all.
    fn rewrite(&mut self, head: &[u8], kept: &[(u64, usize)]) -> Result<(), StoreError> {
        let entry = |store: &mut Store, &(offset, len): &(u64, usize)| {
            store.read(offset - ENTRY_HEADER_LEN as u64, ENTRY_HEADER_LEN + len)
        };
        let len = kept.iter().map(|&(_, len)| (ENTRY_HEADER_LEN + len) as u64).sum::<u64>();
        if self.is_in_memory() {
            let mut bytes = head.to_vec();
            for place in kept {
                bytes.extend(entry(self, place).map_err(|source| self.io("read", source))?);
            }
            self.place = Medium::Memory(bytes);
            self.len = head.len() as u64 + len;
            return Ok(());
        }
        let path = self.path.clone();
        let next = path.with_extension(NEXT);
        let mut written = || {
            let mut options = OpenOptions::new();
            let file = options.read(true).write(true).create(true).truncate(true).open(&next)?;
            let mut file = BufWriter::new(file);
            file.write_all(head)?;
            for place in kept {
                file.write_all(&entry(self, place)?)?;
            }
            let file = file.into_inner()?;
            file.sync_all()?;
            // Windows may refuse to replace a file that is open.
            self.place = Medium::Closed;
            crate::system::rename(&next, &path).map(|()| file).or_else(|refusal| {
                let mut old = OpenOptions::new().read(true).write(true).open(&path)?;
                old.seek(SeekFrom::End(0))?;
                self.place = Medium::Disk(old);
                Err(refusal)
            })
        };
        let written = written().inspect_err(|_: &io::Error| {
            // The unfinished file may occupy space that the log needs.
            let _ = std::fs::remove_file(&next);
        });
        let file = written.map_err(|source| self.io("rewrite", source))?;
        // The new name lasts once the folder is on disk. Until then the disk has the whole old log.
        if let Some(folder) = path.parent().and_then(|folder| File::open(folder).ok()) {
            let _ = folder.sync_all();
        }
        self.place = Medium::Disk(file);
        self.len = head.len() as u64 + len;
        count_written(self.len);
        Ok(())
    }

    /// Certified heights from `from` on, up to about `bytes_max` bytes. At least one, if there is one.
    pub fn history(&mut self, from: u64, bytes_max: usize) -> Vec<StoredHeight> {
        let mut heights = Vec::new();
        let mut used = 0;
        let skipped = from.saturating_sub(self.first) as usize;
        let wanted: Vec<(u64, usize)> = self.index.iter().skip(skipped).copied().collect();
        for (offset, len) in wanted {
            if used > 0 && used + len > bytes_max {
                break;
            }
            used += len;
            match self.certified_at(offset, len) {
                Ok(height) => heights.push(height),
                Err(problem) => {
                    tracing::error!(offset, problem, "cannot read history back from the log");
                    break;
                }
            }
        }
        heights
    }

    /// Reads a certified height from its place in the log.
    ///
    /// If the disk has changed the data, they are not served. Otherwise peers would take this node for a Byzantine member.
    fn certified_at(&mut self, offset: u64, len: usize) -> Result<StoredHeight, String> {
        self.read_back(offset, len)?.into_height().ok_or_else(|| "it is no certified height".into())
    }

    fn read_back(&mut self, offset: u64, len: usize) -> Result<Entry, String> {
        let start = offset - ENTRY_HEADER_LEN as u64;
        let bytes = self.read(start, ENTRY_HEADER_LEN + len).map_err(|error| error.to_string())?;
        let (header, payload) = bytes.split_at(ENTRY_HEADER_LEN);
        entry_of(header, payload)
    }

    fn read(&mut self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let start = offset as usize;
        if offset >= self.len {
            // Not handed to the system yet.
            let start = (offset - self.len) as usize;
            return Ok(self.buffer[start..start + len].to_vec());
        }
        match &mut self.place {
            Medium::Memory(bytes) => Ok(bytes[start..start + len].to_vec()),
            Medium::Closed => Err(io::ErrorKind::NotFound.into()),
            Medium::Disk(file) => {
                let mut bytes = vec![0; len];
                file.seek(SeekFrom::Start(offset))?;
                file.read_exact(&mut bytes)?;
                file.seek(SeekFrom::End(0))?;
                Ok(bytes)
            }
        }
    }
}

/// Reads the log of a run without changing it. A node may be writing to it at the same time.
///
/// Returns the entries, and the number of bytes of an unfinished entry after them.
///
/// # Errors
/// See [`StoreError`].
pub fn read(directory: &Path, run: RunId) -> Result<(Vec<Logged>, u64), StoreError> {
    let path = directory.join(LOG_NAME);
    let io = |source| StoreError::Io { action: "read", path: path.clone(), source };
    let bytes = std::fs::read(&path).map_err(io)?;
    let ParsedLog { entries, end } = parse(&path, &bytes, run)?;
    let entries = entries.into_iter().map(|(logged, _)| logged).collect();
    Ok((entries, (bytes.len() - end) as u64))
}

/// Cuts a damaged log off at `offset`. Keeps a copy of the whole log next to it, and returns the copy's path.
///
/// # Errors
/// The copy or the log cannot be written. The log is unchanged.
pub fn cut_off(path: &Path, offset: u64) -> Result<PathBuf, StoreError> {
    let io = |action, source| StoreError::Io { action, path: path.into(), source };
    let name = |number: u32| path.with_extension(format!("log.damaged-{number}"));
    let copy = (1..).map(name).find(|copy| !copy.exists()).expect("numbers do not end");
    std::fs::copy(path, &copy).map_err(|source| io("copy", source))?;
    let cut = || {
        OpenOptions::new().write(true).open(&copy)?.sync_all()?;
        let file = OpenOptions::new().write(true).open(path)?;
        file.set_len(offset)?;
        file.sync_all()
    };
    cut().map_err(|source| io("shorten", source))?;
    Ok(copy)
}

/// The height of an entry that was written while that height was open: a record, a vote, or a point.
pub(super) fn open_height(entry: &Entry) -> Option<u64> {
    match entry {
        Entry::Own { height, .. }
        | Entry::Backed { height, .. }
        | Entry::Broadcast { height, .. }
        | Entry::Heard { height, .. }
        | Entry::Point { height, .. } => Some(*height),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use rumormill::base::keys::Signature;
    use rumormill::consensus::genesis::Founding;
    use rumormill::consensus::ledger::Segment;
    use rumormill::subspace::projected_gradient::Gradient;
    use tempfile::TempDir;

    const RUN: RunId = RunId([5; 32]);

    fn certified(height: u64) -> Entry {
        Entry::Certified(CertifiedBlock {
            height,
            segments: Default::default(),
            equivocators: Vec::new(),
            controls: Vec::new(),
            clock: height + 100,
            voters: [0; 32],
            view: 1,
            finals: Vec::new(),
        })
    }

    fn own(height: u64) -> Entry {
        let segment = Segment {
            counts: vec![3],
            bytes: vec![1, 2, 3],
            closed: false,
            tag: Gradient::Probe.into(),
            signature: Signature([height as u8; 64]),
        };
        Entry::Own { height, segment }
    }

    /// An empty data directory, and the path of its log.
    fn directory() -> (TempDir, PathBuf) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(LOG_NAME);
        (directory, path)
    }

    fn open(directory: &TempDir) -> Result<(Store, Vec<Logged>), StoreError> {
        Store::open(directory.path(), RUN, Sync::Votes)
    }

    /// Appends entries to the log of a directory, and returns its bytes.
    fn write(directory: &TempDir, entries: &[Entry]) -> Vec<u8> {
        let (mut store, _) = open(directory).unwrap();
        entries.iter().for_each(|entry| store.append(entry));
        store.flush().unwrap();
        std::fs::read(store.path).unwrap()
    }

    fn heights(store: &mut Store) -> Vec<(u64, u64)> {
        store.history(0, 1 << 20).iter().map(|h| (h.block.height, h.block.clock)).collect()
    }

    #[test]
    fn a_compacted_log_has_all_heights_and_only_the_last_own_records() {
        let directory = tempfile::tempdir().unwrap();
        let (on_disk, _) = open(&directory).unwrap();
        for mut store in [on_disk, Store::memory()] {
            store.append(&Entry::Founded(Founding {
                founders: Vec::new(),
                signature: Signature([0; 64]),
            }));
            for height in 0..20 {
                store.append(&own(height));
                store.append(&certified(height));
            }
            store.append(&own(20));
            let before = heights(&mut store);
            let len = store.len + store.buffer.len() as u64;
            store.compact(4, None).unwrap();
            assert!(store.len < len);
            assert_eq!(heights(&mut store), before);
            assert_eq!(store.heights(3..6).map(|heights| heights.len()), Some(3));
            assert_eq!(store.heights(19..21), None);
            store.compact(30, None).unwrap();
            // The log still works.
            store.append(&certified(20));
            store.flush().unwrap();
            assert_eq!(heights(&mut store).len(), 21);
            store.compact(10, None).unwrap();
            assert_eq!(heights(&mut store).len(), 21);
        }
        let (mut store, entries) = open(&directory).unwrap();
        let count =
            |wanted: fn(&Entry) -> bool| entries.iter().filter(|l| wanted(&l.entry)).count();
        assert_eq!(count(|entry| matches!(entry, Entry::Founded(_))), 1);
        assert_eq!(count(|entry| matches!(entry, Entry::Certified(_))), 21);
        // The entries of heights 10 to 20, each once.
        assert_eq!(count(|entry| matches!(entry, Entry::Own { .. })), 11);
        assert_eq!(heights(&mut store).len(), 21);
        assert!(!directory.path().join("ledger.log.next").exists());
    }

    #[test]
    fn only_a_log_in_memory_forgets_heights_without_a_snapshot() {
        let directory = tempfile::tempdir().unwrap();
        for (mut store, first) in [(open(&directory).unwrap().0, 0), (Store::memory(), 15)] {
            for height in 0..20 {
                store.append(&certified(height));
            }
            store.flush().unwrap();
            let len = store.len;
            store.forget_before(15).unwrap();
            assert_eq!(store.first(), first);
            assert_eq!(store.len, len * (20 - first) / 20);
            assert_eq!(store.history(17, usize::MAX)[0].block.height, 17);
        }
    }

    #[test]
    fn a_reopened_log_is_only_rewritten_if_much_can_be_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let open = || open(&directory).unwrap().0;
        let mut store = open();
        while store.len < 2 * COMPACTED_MIN {
            store.append(&certified(store.index.len() as u64));
            store.flush().unwrap();
        }
        assert!(!open().has_grown());
        // Copies of a height can be dropped.
        while store.len < 6 * COMPACTED_MIN {
            store.append(&certified(0));
            store.flush().unwrap();
        }
        assert!(open().has_grown());
    }

    #[test]
    fn old_points_are_dropped_even_from_a_short_log() {
        let directory = tempfile::tempdir().unwrap();
        let mut store = open(&directory).unwrap().0;
        for height in 0..8 {
            store.append(&Entry::Point { height, coordinates: vec![0.5; 100] });
            store.append(&certified(height));
        }
        store.flush().unwrap();
        assert!(store.has_grown());
        store.compact(6, None).unwrap();
        assert!(!store.has_grown());
        drop(store);
        let entries = open(&directory).unwrap().1;
        let points: Vec<u64> =
            entries.iter().filter_map(|logged| open_height(&logged.entry)).collect();
        assert_eq!(points, [6, 7]);
    }

    #[test]
    fn entries_survive_and_a_height_is_never_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let (mut store, entries) = Store::open(directory.path(), RUN, Sync::Always).unwrap();
        assert!(entries.is_empty());
        for height in [0, 1, 2, 1] {
            store.append(&certified(height));
        }
        let expected = [(0, 100), (1, 101), (2, 102)];
        assert_eq!(heights(&mut store), expected);
        store.flush().unwrap();
        assert_eq!(heights(&mut store), expected);
        drop(store);
        let (mut store, entries) = Store::open(directory.path(), RUN, Sync::Always).unwrap();
        assert_eq!(entries.len(), 4);
        assert_eq!(heights(&mut store), expected);
    }

    #[test]
    fn an_unfinished_entry_is_dropped_and_a_damaged_one_is_named() {
        let (directory, path) = directory();
        let whole = write(&directory, &[certified(0), certified(1)]);
        std::fs::write(&path, &whole[..whole.len() - 3]).unwrap();
        assert_eq!(open(&directory).unwrap().1.len(), 1);
        assert_eq!(write(&directory, &[certified(1)]), whole);
        let mut flipped = whole.clone();
        flipped[48 + ENTRY_HEADER_LEN] ^= 1;
        std::fs::write(&path, &flipped).unwrap();
        let error = open(&directory).map(|_| ()).unwrap_err();
        assert!(error.to_string().contains("damaged at byte 48"), "{error}");
        assert_eq!(std::fs::read(&path).unwrap(), flipped);
    }

    /// A small log with entries of several kinds: its bytes and its entries.
    fn small_log(directory: &TempDir) -> (Vec<u8>, Vec<Logged>) {
        (write(directory, &[certified(0), own(1), certified(1)]), open(directory).unwrap().1)
    }

    #[test]
    fn a_flipped_bit_anywhere_is_an_error_that_says_where_and_changes_nothing() {
        let (directory, path) = directory();
        let (whole, _) = small_log(&directory);
        for index in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[index] ^= 1 << (index % 8);
            std::fs::write(&path, &flipped).unwrap();
            let error = open(&directory).map(|_| ()).unwrap_err();
            match (index, &error) {
                (0..14, StoreError::Format { .. })
                | (14..16, StoreError::Version { .. })
                | (16..48, StoreError::Run { .. }) => {}
                (48.., StoreError::Damaged { offset, .. }) => assert!(*offset <= index as u64),
                _ => panic!("byte {index}: {error}"),
            }
            assert!(error.to_string().contains(LOG_NAME), "{error}");
            assert_eq!(std::fs::read(&path).unwrap(), flipped);
        }
    }

    #[test]
    fn a_log_cut_anywhere_keeps_its_whole_entries() {
        let (directory, path) = directory();
        let (whole, entries) = small_log(&directory);
        for len in 0..whole.len() {
            for tail in [0, 1, 4096] {
                let zeros = vec![0; tail];
                std::fs::write(&path, [&whole[..len], &zeros].concat()).unwrap();
                let opened = open(&directory);
                if len < 48 && tail > 0 {
                    // A header with zeros names another run.
                    continue;
                }
                match opened {
                    Ok((_, kept)) => assert_eq!(kept, entries[..kept.len()], "cut at {len}"),
                    // Part of an entry, then zeros instead of the rest.
                    Err(error) => assert!(tail > 0, "cut at {len}: {error}"),
                }
            }
        }
        std::fs::write(&path, [&whole[..], &[0; 4096]].concat()).unwrap();
        let (_, kept) = open(&directory).unwrap();
        assert_eq!(kept, entries, "zeros behind a whole log are dropped");
        assert_eq!(std::fs::read(&path).unwrap(), whole);
    }

    #[test]
    fn history_that_the_disk_changed_is_not_served() {
        let (directory, path) = directory();
        let mut bytes = write(&directory, &[0, 1, 2].map(certified));
        let (mut store, _) = open(&directory).unwrap();
        let (second, len) = (store.index[1].0 as usize, store.index[1].1);
        bytes[second + len - 1] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        assert_eq!(heights(&mut store), [(0, 100)]);
    }

    #[test]
    fn a_damaged_log_is_cut_off_and_its_copy_kept() {
        let (directory, path) = directory();
        let (mut damaged, entries) = small_log(&directory);
        let index = damaged.len() - 1;
        damaged[index] ^= 1;
        for number in 1..3 {
            std::fs::write(&path, &damaged).unwrap();
            let offset = match open(&directory).map(|_| ()) {
                Err(StoreError::Damaged { offset, .. }) => offset,
                other => panic!("{other:?}"),
            };
            let copy = cut_off(&path, offset).unwrap();
            assert_eq!(copy, directory.path().join(format!("ledger.log.damaged-{number}")));
            assert_eq!(std::fs::read(copy).unwrap(), damaged);
            let (_, kept) = open(&directory).unwrap();
            assert_eq!(kept, entries[..2]);
        }
    }

    #[test]
    fn the_log_of_another_run_and_other_files_are_refused() {
        let (directory, path) = directory();
        drop(open(&directory).unwrap());
        let error = Store::open(directory.path(), RunId([6; 32]), Sync::Votes).map(|_| ());
        assert_matches!(error, Err(StoreError::Run { .. }));
        std::fs::write(path, b"something else, and longer than a header").unwrap();
        let error = open(&directory).map(|_| ());
        assert_matches!(error, Err(StoreError::Format { .. }));
    }
}
