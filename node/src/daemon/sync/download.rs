//! Downloads of models, for nodes that are far behind.
//!
//! Such a node fetches the model that the voters have signed, and its snapshot, from a neighbor. Other neighbors
//! help with the pieces of a large model. The files that other nodes fetch from this one are also handled here.

use std::collections::BTreeMap;
use std::fs::File;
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
use crate::daemon::sync::helpers::{HASH_LEN, Helpers, hashes_of};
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
    /// The model or the data. Helpers may have filled places beyond the bytes that are here in a row.
    state: Vec<u8>,
    in_a_row: usize,
    part: Part,
    total: Option<u64>,
    helpers: Helpers,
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
            in_a_row: 0,
            part: Part::Snapshot,
            total: None,
            helpers: Helpers::default(),
        }
    }

    /// Lets these other neighbors send pieces of the model, if it has several.
    pub fn helped_by(self, neighbors: impl Iterator<Item = NodeId>) -> Fetch {
        let is_large = self.room[1] > HEADER_MAX + CHUNK as u64;
        let helpers = Helpers::new(neighbors.filter(|neighbor| is_large && *neighbor != self.from));
        Fetch { helpers, ..self }
    }

    /// The bytes of the present file that are here in a row, and the most that it may have.
    fn held(&self) -> (usize, u64) {
        match self.part {
            Part::Snapshot => (self.snapshot.len(), self.room[0]),
            Part::Pieces | Part::DataPieces => {
                (self.helpers.hashes.len(), HASH_LEN as u64 * self.room[1].div_ceil(CHUNK as u64))
            }
            Part::Model | Part::Data => (self.in_a_row, self.room[1]),
        }
    }

    /// Asks the helpers that have nothing to do.
    pub fn ask_helpers(&mut self, mut request: impl FnMut(NodeId, Request) -> Option<RequestId>) {
        let (certified, part) = (self.certified.0, self.part);
        if part == Part::Model {
            self.helpers.ask(self.in_a_row / CHUNK, |helper, piece| {
                request(
                    helper,
                    Request::Checkpoint { certified, part, offset: (piece * CHUNK) as u64 },
                )
            });
        }
    }

    /// Takes the answer of a helper. Returns `false` if no helper was asked so.
    pub fn take_help(&mut self, id: RequestId, bytes: &[u8]) -> bool {
        let is_awaited = self.helpers.awaits(id);
        if let Some(offset) = self.helpers.check(id, bytes).map(|piece| piece * CHUNK) {
            put(&mut self.state, offset, bytes);
        }
        is_awaited
    }

    /// Prepares the download of the base model of a run that continues another one.
    pub fn of_base(from: NodeId, parameters: u64) -> Fetch {
        let fetch = Fetch::new(from, Height(0), [0; 32], Vec::new(), 0, parameters);
        Fetch { part: Part::Model, ..fetch }
    }

    /// The bytes of the file that was fetched last.
    pub fn into_file(self) -> Vec<u8> {
        self.state
    }

    /// How much of the present file is here, for people.
    pub fn progress(&self) -> String {
        let held = self.held().0 + self.helpers.bytes();
        self.total
            .map(|total| format!(" ({} of {})", Bytes(held as f64), Bytes(total as f64)))
            .unwrap_or_default()
    }

    /// The next request.
    pub fn question(&self) -> Request {
        Request::Checkpoint {
            certified: self.certified.0,
            part: self.part,
            offset: self.held().0 as u64,
        }
    }

    /// Adds the next piece of a file, and those of helpers that follow it. Returns whether everything is complete; `None` if a
    /// piece does not fit.
    pub fn take(&mut self, total: u64, bytes: &[u8]) -> Option<bool> {
        let (held, room) = self.held();
        // Pieces must have full length. So a neighbor cannot prolong the download with short ones.
        let is_whole = |held: usize, len: usize| {
            len > 0 && len as u64 == total.saturating_sub(held as u64).min(CHUNK as u64)
        };
        if !is_whole(held, bytes.len()) || total > room || *self.total.get_or_insert(total) != total
        {
            return None;
        }
        let (file, next) = match self.part {
            Part::Snapshot if !self.helpers.is_empty() => (&mut self.snapshot, Some(Part::Pieces)),
            Part::Snapshot => (&mut self.snapshot, Some(Part::Model)),
            Part::Pieces | Part::DataPieces => (&mut self.helpers.hashes, Some(Part::Model)),
            Part::Model | Part::Data => (&mut self.state, None),
        };
        put(file, held, bytes);
        if next.is_none() {
            self.in_a_row += bytes.len();
            while let Some(len) = self
                .helpers
                .remove(self.in_a_row.div_ceil(CHUNK))
                .filter(|len| is_whole(self.in_a_row, *len))
            {
                self.in_a_row += len;
            }
        }
        if (self.held().0 as u64) < total {
            return Some(false);
        }
        self.state.truncate(self.in_a_row);
        (self.total, self.part) = (None, next.unwrap_or(self.part));
        Some(next.is_none())
    }

    /// Compares the files with what the voters have signed, and saves them in the data directory.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub fn finish(
        mut self,
        directory: &Path,
        run: RunId,
        layout: &Layout,
    ) -> Result<VerifiedCheckpoint, FetchError> {
        // The model is read from the disk, so that memory need not hold it twice.
        let unchecked = directory.join("fetched.safetensors");
        write_atomically(&unchecked, std::mem::take(&mut self.state)).map_err(FetchError::Disk)?;
        let file = File::open(&unchecked).map_err(|error| FetchError::Disk(error.into()))?;
        let checked =
            self.check(file, run, layout).inspect_err(|_| _ = std::fs::remove_file(&unchecked));
        let (snapshot, state) = checked.map_err(FetchError::False)?;
        let Fetch { from, certified, handovers, .. } = self;
        write_atomically(&path_of(directory, certified, Part::Snapshot), &self.snapshot)
            .and_then(|()| {
                Ok(std::fs::rename(unchecked, path_of(directory, certified, Part::Model))?)
            })
            .and_then(|()| keep_as_base(directory, certified))
            .map_err(FetchError::Disk)?;
        Ok(VerifiedCheckpoint { from, snapshot, handovers, state })
    }

    fn check(&self, file: File, run: RunId, layout: &Layout) -> Result<(Box<Snapshot>, State)> {
        let checkpoint = checkpoint::decode(file, run, layout)?;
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

/// Writes bytes into a file in memory, which grows as needed.
fn put(file: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    file.resize(file.len().max(offset + bytes.len()), 0);
    file[offset..][..bytes.len()].copy_from_slice(bytes);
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
        Part::Pieces => "pieces",
        Part::Data if certified.0 == 0 => return directory.join("data.shared"),
        Part::Data => return directory.join(format!("data-{:x}.shared", certified.0)),
        Part::DataPieces => return directory.join("data.pieces"),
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
    matches!(suffix, "safetensors" | "foundation" | "pieces").then_some(number.parse().ok()?)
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

/// Writes the hashes of a file's pieces, if `part` names such hashes and they are not there.
///
/// # Errors
/// There is no such file, or the system refused.
pub fn hash_pieces(directory: &Path, certified: Height, part: Part) -> Result<()> {
    let file = match part {
        Part::Pieces => path_of(directory, certified, Part::Model),
        Part::DataPieces => path_of(directory, Height(0), Part::Data),
        Part::Snapshot | Part::Model | Part::Data => return Ok(()),
    };
    let hashes = path_of(directory, certified, part);
    if hashes.exists() { Ok(()) } else { write_atomically(&hashes, hashes_of(&file)?) }
}

/// Files up to this length come from one node, in bytes.
pub const SHORT_LEN_MAX: usize = 2 * CHUNK;

/// The key of shared data whose pieces have these hashes. Only a node that shares the data tells the hashes. So members that
/// have a copy serve only nodes that have learned the key while the data were shared.
pub fn data_key(hashes: &[u8]) -> u64 {
    u64::from_le_bytes(*blake3::hash(hashes).as_bytes().first_chunk().expect("32 bytes")).max(1)
}

/// Keeps shared data that this node has fetched, so that later friends can get pieces from it.
///
/// # Errors
/// The system refused.
pub fn keep_data(directory: &Path, data: &[u8]) -> Result<()> {
    if data.len() <= SHORT_LEN_MAX {
        return Ok(());
    }
    let hashes =
        Vec::from_iter(data.chunks(CHUNK).flat_map(|piece| *blake3::hash(piece).as_bytes()));
    write_atomically(&path_of(directory, Height(data_key(&hashes)), Part::Data), data)
}

/// Reads a piece of a file. Also returns the file's length.
///
/// # Errors
/// There is no such file, or it ends before `offset`.
pub fn chunk(path: &Path, offset: u64) -> std::io::Result<(u64, Vec<u8>)> {
    use std::io::{Error, ErrorKind, Read, Seek, SeekFrom};
    let mut file = File::open(path)?;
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
    fn helpers_send_most_of_a_model_although_one_lies_and_one_never_answers() {
        let (folder, height) = (tempfile::tempdir().unwrap(), Height(16));
        let model = Vec::from_iter((0..20 * CHUNK + 5).map(|index| (index / 999) as u8));
        std::fs::write(path_of(folder.path(), height, Part::Snapshot), [1]).unwrap();
        std::fs::write(path_of(folder.path(), height, Part::Model), &model).unwrap();
        hash_pieces(folder.path(), height, Part::Pieces).unwrap();
        let answer = |request| match request {
            Request::Checkpoint { part, offset, .. } => {
                chunk(&path_of(folder.path(), height, part), offset).unwrap()
            }
            _ => unreachable!(),
        };
        let [source, liar, silent, ..] = [1, 2, 3].map(|number| NodeId([number; 32]));
        let fetch = Fetch::new(source, height, [0; 32], Vec::new(), 9, 6 << 20);
        let mut fetch = fetch.helped_by((1..7).map(|number| NodeId([number; 32])));
        let (mut asked, mut from_source) = (Vec::new(), 0);
        loop {
            let ((total, bytes), first) = (answer(fetch.question()), asked.len());
            from_source += 1;
            if fetch.take(total, &bytes).unwrap() {
                break;
            }
            fetch.ask_helpers(|helper, request| {
                asked.push((helper, request));
                Some(RequestId(asked.len() as u64 - 1))
            });
            for (id, (helper, request)) in
                asked.iter().enumerate().skip(first).filter(|(_, asked)| asked.0 != silent)
            {
                let mut bytes = answer(request.clone()).1;
                bytes[0] ^= u8::from(*helper == liar);
                assert!(fetch.take_help(RequestId(id as u64), &bytes));
            }
        }
        assert!(fetch.state == model && from_source <= 2 + 7, "{from_source}");
        assert_eq!(
            asked.iter().filter(|(helper, _)| [source, liar, silent].contains(helper)).count(),
            2
        );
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
