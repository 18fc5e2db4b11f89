//! Downloads of models, for nodes that are far behind.
//!
//! Such a node fetches the model that the voters have signed, and its snapshot, from a neighbor. The files that other
//! nodes fetch from this one are also handled here.

use std::collections::BTreeMap;
use std::io::Cursor;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rumormill::base::id::{Height, NodeId, RunId};
use rumormill::consensus::block::{MODEL_EVERY, ModelDigest, model_digest};
use rumormill::consensus::header::Header;
use rumormill::model::params::{Layout, State};
use rumormill::protocol::Snapshot;
use rumormill::protocol::message::{Part, Request};

use crate::config::amount::Bytes;
use crate::config::data_files::DATA_LEN_MAX;
use crate::net::RequestId;
use crate::storage::checkpoint;
use crate::storage::file::write_atomically;

/// Maximum number of bytes of a file in one answer.
pub const CHUNK: usize = 1 << 20;

/// Maximum length of a checkpoint without its values: names, shapes and metadata.
const HEADER_MAX: u64 = 1 << 20;

/// Number of models that are kept for others. A late node may still be fetching the last but one.
const SERVED: u64 = 2;

/// The download of a model and its snapshot.
#[derive(Debug)]
pub struct Fetch {
    /// The neighbor that sends them.
    pub from: NodeId,
    /// Certified heights before them.
    pub certified: Height,
    /// The digest that the voters have signed.
    model: ModelDigest,
    handovers: Vec<Header>,
    /// The request that is not answered yet.
    pub request: RequestId,
    /// Maximum length of each file.
    room: [u64; 2],
    snapshot: Vec<u8>,
    state: Vec<u8>,
    part: Part,
    total: Option<u64>,
}

/// A model and its snapshot, after the node has found that the voters signed them.
#[derive(Debug)]
pub struct VerifiedCheckpoint {
    /// The neighbor that sent them.
    pub from: NodeId,
    /// The snapshot, from which later heights follow.
    pub snapshot: Box<Snapshot>,
    /// The headers that lead to it.
    pub handovers: Vec<Header>,
    /// The model.
    pub state: State,
}

/// Why a node cannot begin with what it has fetched.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The voters have signed something else.
    #[error("sent a false checkpoint; another node is asked: {0:#}")]
    False(anyhow::Error),
    /// The system refused.
    #[error("its model cannot be saved: {0:#}")]
    Disk(anyhow::Error),
}

impl Fetch {
    /// Prepares a download. The last two arguments bound its size.
    pub fn new(
        from: NodeId,
        certified: Height,
        model: ModelDigest,
        handovers: Vec<Header>,
        snapshot_len_max: u64,
        parameters: u64,
    ) -> Fetch {
        Fetch {
            from,
            certified,
            model,
            handovers,
            request: RequestId::default(),
            room: [snapshot_len_max, 4 * parameters + HEADER_MAX],
            snapshot: Vec::new(),
            state: Vec::new(),
            part: Part::Snapshot,
            total: None,
        }
    }

    /// Prepares the download of the base model of a run that continues another one.
    pub fn of_base(from: NodeId, parameters: u64) -> Fetch {
        let fetch = Fetch::new(from, Height(0), [0; 32], Vec::new(), 0, parameters);
        Fetch { part: Part::Model, ..fetch }
    }

    /// Prepares the download of the training data.
    pub fn of_data() -> Fetch {
        let fetch = Fetch::of_base(NodeId([0; 32]), 0);
        Fetch { part: Part::Data, room: [0, DATA_LEN_MAX as u64], ..fetch }
    }

    /// The bytes of the file that was fetched last.
    pub fn into_file(self) -> Vec<u8> {
        self.state
    }

    /// How much of the present file is here, for people.
    pub fn progress(&self) -> String {
        let held = if self.part == Part::Snapshot { &self.snapshot } else { &self.state };
        self.total
            .map(|total| format!(" ({} of {})", Bytes(held.len() as f64), Bytes(total as f64)))
            .unwrap_or_default()
    }

    /// The next request.
    pub fn question(&self) -> Request {
        let held = match self.part {
            Part::Snapshot => &self.snapshot,
            Part::Model | Part::Data => &self.state,
        };
        Request::Checkpoint {
            certified: self.certified.0,
            part: self.part,
            offset: held.len() as u64,
        }
    }

    /// Adds a piece of a file. Returns whether everything is complete; `None` if the piece does not fit.
    pub fn take(&mut self, total: u64, bytes: &[u8]) -> Option<bool> {
        let (held, room) = match self.part {
            Part::Snapshot => (&mut self.snapshot, self.room[0]),
            Part::Model | Part::Data => (&mut self.state, self.room[1]),
        };
        let due = total.checked_sub(held.len() as u64)?.min(CHUNK as u64);
        // Pieces must have full length. So a neighbor cannot prolong the download with short ones.
        let fits = due > 0 && bytes.len() as u64 == due && total <= room;
        if !fits || *self.total.get_or_insert(total) != total {
            return None;
        }
        held.extend_from_slice(bytes);
        if (held.len() as u64) < total {
            return Some(false);
        }
        self.total = None;
        match std::mem::replace(&mut self.part, Part::Model) {
            Part::Snapshot => Some(false),
            Part::Model | Part::Data => Some(true),
        }
    }

    /// Compares the files with what the voters have signed, and saves them in the data directory.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub fn finish(
        self,
        directory: &Path,
        run: RunId,
        layout: &Layout,
    ) -> Result<VerifiedCheckpoint, FetchError> {
        let (snapshot, state) = self.check(run, layout).map_err(FetchError::False)?;
        let Fetch { from, certified, handovers, .. } = self;
        write_atomically(&path_of(directory, certified, Part::Snapshot), &self.snapshot)
            .and_then(|()| {
                write_atomically(&path_of(directory, certified, Part::Model), &self.state)
            })
            .and_then(|()| keep_as_base(directory, certified))
            .map_err(FetchError::Disk)?;
        Ok(VerifiedCheckpoint { from, snapshot, handovers, state })
    }

    fn check(&self, run: RunId, layout: &Layout) -> Result<(Box<Snapshot>, State)> {
        let checkpoint = checkpoint::decode(Cursor::new(&self.state), run, layout)?;
        let found = model_digest(&self.snapshot, &checkpoint.state.hash());
        ensure!(
            found == self.model,
            "the voters have signed model {}, but this is {}",
            hex::encode(self.model),
            hex::encode(found)
        );
        let snapshot = Box::new(Snapshot::decode(&self.snapshot)?);
        let is_same = snapshot.certified() == self.certified.0;
        ensure!(
            is_same && snapshot.chain() == checkpoint.id.chain,
            "the model and its snapshot are of different heights"
        );
        Ok((snapshot, checkpoint.state))
    }
}

/// The models that other nodes are fetching. On a slow line, that takes longer than a model is usually kept.
#[derive(Debug, Default)]
pub struct Downloads {
    /// When each was last asked for, by its number of certified heights.
    asked: BTreeMap<u64, Instant>,
}

/// Maximum number of models that are kept for downloads, and the time for which each is kept after a request.
const DOWNLOADS_MAX: usize = 4;
const DOWNLOAD_WAIT: Duration = Duration::from_secs(600);

/// A download that is this number of heights behind keeps nothing any more. Otherwise a peer could fill the disk.
pub(crate) const BEHIND_MAX: u64 = 16_384;

impl Downloads {
    /// Notes a request for a model, at a node with this number of certified heights.
    pub fn note(&mut self, model: Height, certified: u64, now: Instant) {
        let kept = self.models(certified, now);
        let is_recent = (certified.saturating_sub((SERVED + 1) * MODEL_EVERY).max(1)..=certified)
            .contains(&model.0);
        if kept.contains(&model.0) || (is_recent && kept.len() < DOWNLOADS_MAX) {
            self.asked.insert(model.0, now);
        }
    }

    /// The models that must stay, with the history after them.
    pub fn models(&mut self, certified: u64, now: Instant) -> Vec<u64> {
        self.asked
            .retain(|model, asked| now - *asked < DOWNLOAD_WAIT && certified < model + BEHIND_MAX);
        self.asked.keys().copied().collect()
    }
}

/// Path of a file that other nodes may fetch.
pub fn path_of(directory: &Path, certified: Height, part: Part) -> PathBuf {
    let suffix = match part {
        Part::Snapshot => "foundation",
        Part::Model => "safetensors",
        Part::Data => return directory.join("data.shared"),
    };
    directory.join(format!("model-{}.{suffix}", certified.0))
}

/// Keeps the model after `certified` heights, for a log that begins there.
///
/// # Errors
/// The system refused.
pub fn keep_as_base(directory: &Path, certified: Height) -> Result<()> {
    let (model, base) =
        (path_of(directory, certified, Part::Model), checkpoint::base_path(directory, certified.0));
    if base.exists() {
        return Ok(());
    }
    // One file with two names, if the file system supports that.
    std::fs::hard_link(&model, &base)
        .or_else(|_| std::fs::copy(&model, &base).map(|_| ()))
        .with_context(|| format!("cannot write {}", base.display()))
}

/// The height in a file's name.
fn height_in(name: &str, prefix: &str) -> Option<u64> {
    let (number, suffix) = name.strip_prefix(prefix)?.split_once('.')?;
    matches!(suffix, "safetensors" | "foundation").then_some(number.parse().ok()?)
}

fn remove(directory: &Path, prefix: &str, is_old: impl Fn(u64) -> bool) {
    let Ok(entries) = std::fs::read_dir(directory) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name();
        if name.to_str().and_then(|name| height_in(name, prefix)).is_some_and(&is_old) {
            // If this fails, the next call tries again.
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// Removes the models that are too old for other nodes to fetch, unless they are being `fetched`.
pub fn forget_served(directory: &Path, certified: Height, fetched: &[u64]) {
    let oldest = certified.0.saturating_sub((SERVED - 1) * MODEL_EVERY);
    // The base model of a continued run stays.
    remove(directory, "model-", |height| {
        0 < height && height < oldest && !fetched.contains(&height)
    });
}

/// Removes the models with which the log no longer begins.
pub fn forget_bases(directory: &Path, certified: Height) {
    remove(directory, "base-", |height| height != certified.0);
}

/// Reads a piece of a file. Also returns the file's length.
///
/// # Errors
/// There is no such file, or it ends before `offset`.
pub fn chunk(path: &Path, offset: u64) -> std::io::Result<(u64, Vec<u8>)> {
    use std::io::{Error, ErrorKind, Read, Seek, SeekFrom};
    let mut file = std::fs::File::open(path)?;
    let total = file.metadata()?.len();
    if offset >= total {
        return Err(Error::from(ErrorKind::UnexpectedEof));
    }
    file.seek(SeekFrom::Start(offset))?;
    let mut bytes = Vec::new();
    file.take(CHUNK as u64).read_to_end(&mut bytes)?;
    Ok((total, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fetch() -> Fetch {
        Fetch::new(NodeId([1; 32]), Height(16), [0; 32], Vec::new(), 3 << 20, 10)
    }

    #[test]
    fn both_files_come_in_whole_stretches() {
        let (first, rest) = (vec![1; CHUNK], [2, 3]);
        let total = CHUNK as u64 + 2;
        let mut whole = fetch();
        let offset = |fetch: &Fetch| match fetch.question() {
            Request::Checkpoint { part, offset, .. } => (part, offset),
            _ => unreachable!(),
        };
        assert_eq!(whole.take(total, &first), Some(false));
        assert_eq!(offset(&whole), (Part::Snapshot, CHUNK as u64));
        assert_eq!(whole.take(total, &rest), Some(false));
        assert_eq!(offset(&whole), (Part::Model, 0));
        assert_eq!(whole.take(3, &[4; 3]), Some(true));
        assert!(whole.snapshot == [&first[..], &rest].concat() && whole.state == [4; 3]);
    }

    #[test]
    fn stretches_are_bounded() {
        let mut longer = fetch();
        let total = CHUNK as u64 + 2;
        assert_eq!(longer.take(total, &vec![1; CHUNK]), Some(false));
        assert_eq!(longer.take(total + 1, &[2; 3]), None, "it has grown");
        for (total, len) in
            [(5, 0), (5, 4), (5, 6), (0, 0), ((3 << 20) + 1, CHUNK), (1 << 20, CHUNK + 1)]
        {
            assert_eq!(fetch().take(total, &vec![0; len]), None, "{total} {len}");
        }
    }

    #[test]
    fn the_last_two_models_are_served() {
        let folder = tempfile::tempdir().unwrap();
        let path = |height, part| path_of(folder.path(), Height(height), part);
        for height in [16, 32, 48] {
            for part in [Part::Snapshot, Part::Model] {
                std::fs::write(path(height, part), vec![height as u8; 10]).unwrap();
            }
            keep_as_base(folder.path(), Height(height)).unwrap();
        }
        std::fs::write(folder.path().join("model-x.safetensors"), [0]).unwrap();
        forget_served(folder.path(), Height(48), &[]);
        forget_bases(folder.path(), Height(32));
        for part in [Part::Snapshot, Part::Model] {
            assert_eq!([16, 32, 48].map(|height| path(height, part).exists()), [false, true, true]);
        }
        let base = |height| checkpoint::base_path(folder.path(), height).exists();
        assert_eq!([16, 32, 48].map(base), [false, true, false]);
        let last = path(48, Part::Model);
        assert_eq!(chunk(&last, 7).unwrap(), (10, vec![48; 3]));
        assert!(chunk(&last, 10).is_err() && chunk(&path(16, Part::Model), 0).is_err());
    }

    #[test]
    fn a_model_stays_while_it_is_asked_for() {
        let (mut downloads, now) = (Downloads::default(), Instant::now());
        downloads.note(Height(160), 170, now);
        downloads.note(Height(16), 170, now);
        downloads.note(Height(160), 900, now + DOWNLOAD_WAIT / 2);
        assert_eq!(downloads.models(1700, now + DOWNLOAD_WAIT), [160]);
        assert!(downloads.models(1700, now + 2 * DOWNLOAD_WAIT).is_empty());
    }
}
