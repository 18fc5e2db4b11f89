//! The log's own thread. Because of it, the node's loop never waits for the disk.
//!
//! Entries are appended in order. Everything that follows from them waits in the [`HeldFrames`] until they are written.
//! Tasks that read the log for peers, or shorten it, run on the same thread between two entries.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

use rumormill::base::id::NodeId;
use rumormill::protocol::Entry;
use rumormill::protocol::message::Request;
use tokio::sync::mpsc;
use tracing::warn;

use crate::storage::file::write_atomically;
use crate::storage::log::{Store, StoreError, open_height};

/// Maximum number of bytes of frames that wait for the disk. Further frames are dropped, and the protocol is told.
const WAITING_MAX: usize = 64 << 20;

type DiskTask<T> = Box<dyn FnOnce(&mut Store) -> Result<Option<T>, StoreError> + Send>;

enum DiskJob<T> {
    Append(Box<Entry>),
    Run(DiskTask<T>),
}

/// A message from the log's thread.
pub enum Done<T> {
    /// The number of entries that are written so far.
    Written(u64),
    /// The result of a task.
    Found(T),
    /// The system refused to write. Nothing is written after that, and the node must stop, because it could forget what it signs.
    Failed(StoreError),
}

/// A handle to the log. `T` is the type of the tasks' results.
pub struct Disk<T> {
    place: Runner<T>,
    appended: u64,
    written: u64,
    results: mpsc::UnboundedSender<Done<T>>,
    found: mpsc::UnboundedReceiver<Done<T>>,
}

enum Runner<T> {
    /// A log in memory needs no thread.
    Here(Box<Store>),
    /// The sender is dropped first, which ends the thread.
    There(Sender<DiskJob<T>>, LogThread),
}

/// Dropping it waits for the thread. So nothing writes to a data directory after its lock is released.
struct LogThread(Option<JoinHandle<()>>);

impl Drop for LogThread {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            let _ = thread.join();
        }
    }
}

impl<T: Send + 'static> Disk<T> {
    /// Takes over a log.
    pub fn new(store: Store) -> Disk<T> {
        let (results, found) = mpsc::unbounded_channel();
        let place = if store.is_in_memory() {
            Runner::Here(Box::new(store))
        } else {
            let (jobs, inbox) = channel();
            let results = results.clone();
            let thread = std::thread::Builder::new()
                .name("log".into())
                .spawn(move || work(store, &inbox, &results))
                .expect("the system can start a thread");
            Runner::There(jobs, LogThread(Some(thread)))
        };
        Disk { place, appended: 0, written: 0, results, found }
    }

    /// Appends an entry.
    pub fn append(&mut self, entry: Entry) {
        self.appended += 1;
        match &mut self.place {
            Runner::Here(store) => {
                // Own records and votes serve a restart, which a log in memory does not outlast.
                if open_height(&entry).is_none() {
                    store.append(&entry);
                }
                self.written = self.appended;
            }
            // If the thread has ended, it has already said why.
            Runner::There(jobs, _) => drop(jobs.send(DiskJob::Append(Box::new(entry)))),
        }
    }

    /// Runs a task after all entries that were appended so far.
    pub fn run(&mut self, task: impl FnOnce(&mut Store) -> Option<T> + Send + 'static) {
        self.write(|store| Ok(task(store)));
    }

    /// Runs a task on which later entries depend, such as storing a record that they name. If it fails, they are not written.
    pub fn write(
        &mut self,
        task: impl FnOnce(&mut Store) -> Result<Option<T>, StoreError> + Send + 'static,
    ) {
        match &mut self.place {
            Runner::Here(store) => {
                if let Some(result) = task(store).transpose() {
                    let _ = self.results.send(result.map_or_else(Done::Failed, Done::Found));
                }
            }
            Runner::There(jobs, _) => drop(jobs.send(DiskJob::Run(Box::new(task)))),
        }
    }

    /// Saves a small file of the data directory without waiting for the disk. The node can do without it.
    pub fn save(&mut self, path: PathBuf, text: String) {
        self.run(move |_| {
            if let Err(error) = write_atomically(&path, text) {
                warn!("{error:#}; the node goes on without this file");
            }
            None
        });
    }

    /// Waits for the thread's next message.
    pub async fn next(&mut self) -> Done<T> {
        self.found.recv().await.expect("a sender is kept here")
    }

    /// Notes the number of [`Done::Written`].
    pub fn note_written(&mut self, entries: u64) {
        self.written = entries;
    }

    /// Waits until everything is written.
    ///
    /// # Errors
    /// The system refused.
    pub async fn close(self) -> Result<(), StoreError> {
        let Disk { place, results, mut found, .. } = self;
        drop(results);
        if let Runner::There(jobs, thread) = place {
            drop(jobs);
            while let Some(done) = found.recv().await {
                if let Done::Failed(error) = done {
                    return Err(error);
                }
            }
            // The thread has closed its channel, so it has ended.
            drop(thread);
        }
        Ok(())
    }
}

/// The thread's loop. Entries that wait together are written together, and the disk confirms them together.
fn work<T>(
    mut store: Store,
    jobs: &Receiver<DiskJob<T>>,
    results: &mpsc::UnboundedSender<Done<T>>,
) {
    let (mut appended, mut next) = (0, None);
    while let Some(job) = next.take().or_else(|| jobs.recv().ok()) {
        let done = match job {
            DiskJob::Append(entry) => {
                store.append(&entry);
                appended += 1;
                while let Ok(job) = jobs.try_recv() {
                    let DiskJob::Append(entry) = job else {
                        next = Some(job);
                        break;
                    };
                    store.append(&entry);
                    appended += 1;
                }
                match store.flush() {
                    Ok(()) => Done::Written(appended),
                    Err(error) => Done::Failed(error),
                }
            }
            DiskJob::Run(task) => match task(&mut store) {
                Ok(Some(found)) => Done::Found(found),
                Ok(None) => continue,
                Err(error) => Done::Failed(error),
            },
        };
        let has_failed = matches!(done, Done::Failed(_));
        if results.send(done).is_err() || has_failed {
            return;
        }
    }
}

/// A message to a peer that waits until entries are written.
pub enum Parcel {
    /// A frame.
    Frame(Vec<u8>),
    /// A request.
    Request(Request),
}

/// Too many bytes wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full;

/// The messages that are to leave this node, in order.
#[derive(Default)]
pub struct HeldFrames {
    /// Each with the number of entries that must be written first.
    waiting: VecDeque<(u64, NodeId, Parcel)>,
    bytes: usize,
}

impl HeldFrames {
    /// Takes a message to a node. Returns it if it may leave at once.
    ///
    /// # Errors
    /// Too many bytes are waiting. The message is dropped.
    pub fn push<T>(
        &mut self,
        disk: &Disk<T>,
        to: NodeId,
        parcel: Parcel,
    ) -> Result<Option<Parcel>, Full> {
        if self.waiting.is_empty() && disk.written == disk.appended {
            return Ok(Some(parcel));
        }
        let len = parcel.len();
        if self.bytes + len > WAITING_MAX {
            return Err(Full);
        }
        self.bytes += len;
        self.waiting.push_back((disk.appended, to, parcel));
        Ok(None)
    }

    /// Whether nothing waits.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The next parcel that may leave.
    pub fn pop<T>(&mut self, disk: &Disk<T>) -> Option<(NodeId, Parcel)> {
        self.waiting.front().filter(|(after, ..)| *after <= disk.written)?;
        let (_, to, parcel) = self.waiting.pop_front()?;
        self.bytes -= parcel.len();
        Some((to, parcel))
    }
}

impl Parcel {
    fn len(&self) -> usize {
        match self {
            Parcel::Frame(bytes) => bytes.len(),
            Parcel::Request(_) => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::log::Sync;
    use crate::storage::records::RECORDS_NAME;
    use rumormill::base::id::RunId;
    use rumormill::base::keys::Signature;
    use rumormill::consensus::blob::Blob;
    use rumormill::consensus::simplex::{Ballot, VoteKind, VoteSignature};

    fn said(height: u64) -> Entry {
        let signature = VoteSignature { model: None, signature: Signature([1; 64]) };
        Entry::Broadcast { height, ballot: Ballot { view: 1, kind: VoteKind::Skip, signature } }
    }

    #[tokio::test]
    async fn nothing_leaves_before_what_it_follows_from_is_written() {
        let folder = tempfile::tempdir().unwrap();
        let run = RunId([3; 32]);
        let (store, _) = Store::open(folder.path(), run, Sync::Always).unwrap();
        let mut disk: Disk<u64> = Disk::new(store);
        let (mut outbox, to) = (HeldFrames::default(), NodeId([1; 32]));
        let frame = || Parcel::Frame(vec![1]);
        assert!(outbox.push(&disk, to, frame()).is_ok_and(|free| free.is_some()));
        for height in 0..3 {
            disk.append(said(height));
            assert!(outbox.push(&disk, to, frame()).is_ok_and(|free| free.is_none()));
        }
        assert!(outbox.pop(&disk).is_none());
        disk.run(|store| Some(store.first()));
        let mut left = 0;
        loop {
            match disk.next().await {
                Done::Written(entries) => {
                    disk.note_written(entries);
                    while outbox.pop(&disk).is_some() {
                        left += 1;
                    }
                    assert_eq!(left, entries);
                }
                Done::Found(first) => {
                    assert_eq!((first, left), (0, 3));
                    break;
                }
                Done::Failed(error) => panic!("{error}"),
            }
        }
        disk.append(said(9));
        disk.close().await.unwrap();
        let (_, entries) = Store::open(folder.path(), run, Sync::Always).unwrap();
        assert_eq!(entries.len(), 4);
    }

    #[tokio::test]
    async fn no_entry_follows_a_record_that_could_not_be_stored() {
        let (folder, run) = (tempfile::tempdir().unwrap(), RunId([3; 32]));
        let (store, _) = Store::open(folder.path(), run, Sync::Always).unwrap();
        // No folder can be made in the place of a file.
        std::fs::write(folder.path().join(RECORDS_NAME), "").unwrap();
        let mut disk: Disk<u64> = Disk::new(store);
        disk.append(said(0));
        disk.write(|store| store.put(Blob::new(1, vec![7])).map(|()| None));
        disk.append(said(1));
        assert!(disk.close().await.is_err());
        assert_eq!(Store::open(folder.path(), run, Sync::Always).unwrap().1.len(), 1);
    }

    #[tokio::test]
    async fn a_log_in_memory_is_written_at_once() {
        let mut disk: Disk<u64> = Disk::new(Store::memory());
        disk.append(said(0));
        let mut outbox = HeldFrames::default();
        let frame = Parcel::Frame(vec![1]);
        assert!(outbox.push(&disk, NodeId([1; 32]), frame).is_ok_and(|free| free.is_some()));
    }
}
