//! Downloads of models, for nodes that are far behind.
//!
//! Such a node fetches the model that the voters have signed, and its snapshot, from a neighbor. Other neighbors
//! help with the pieces of a large model. The files that other nodes fetch from this one are also handled here.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use libp2p::PeerId;
use rumormill::base::id::{Height, NodeId, RunId};
use rumormill::consensus::block::{MODEL_EVERY, ModelDigest, model_digest};
use rumormill::consensus::header::Header;
use rumormill::model::params::{Layout, State};
use rumormill::protocol::Snapshot;
use rumormill::protocol::message::{Part, Request, Response};

use crate::config::amount::Bytes;
use crate::daemon::sync::pieces::{CHUNK, HELPERS_MAX, Pieces, Taken, hashes_of};
use crate::net::RequestId;
use crate::storage::checkpoint;
use crate::storage::file::write_atomically;
use crate::storage::identity::peer_of;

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
    /// Maximum size of the model.
    model_len_max: u64,
    /// The file that is on its way. The snapshot comes first, then the hashes of the model's pieces if there are helpers.
    part: Part,
    pieces: Pieces,
    helpers: Vec<PeerId>,
    snapshot: Vec<u8>,
    state: Vec<u8>,
}

/// How a download goes on after an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fetching {
    /// More is to be asked for.
    Open,
    /// Everything is here.
    Complete,
    /// The neighbor does not send it.
    Failed,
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
    /// Prepares a download. The last two arguments bound its size. `None` if `from` is no key.
    pub fn new(
        from: NodeId,
        certified: Height,
        model: ModelDigest,
        handovers: Vec<Header>,
        snapshot_len_max: u64,
        parameters: u64,
    ) -> Option<Fetch> {
        Some(Fetch {
            from,
            certified,
            model,
            handovers,
            model_len_max: 4 * parameters + HEADER_MAX,
            part: Part::Snapshot,
            pieces: Pieces::new(peer_of(from)?, snapshot_len_max),
            helpers: Vec::new(),
            snapshot: Vec::new(),
            state: Vec::new(),
        })
    }

    /// Prepares the download of the base model of a run that continues another one.
    pub fn of_base(from: NodeId, parameters: u64) -> Option<Fetch> {
        let len_max = 4 * parameters + HEADER_MAX;
        let fetch = Fetch::new(from, Height(0), [0; 32], Vec::new(), len_max, parameters)?;
        Some(Fetch { part: Part::Model, ..fetch })
    }

    /// Lets these other neighbors send pieces of the model, if it has several.
    pub fn helped_by(self, neighbors: impl Iterator<Item = NodeId>) -> Fetch {
        let is_large = self.model_len_max > HEADER_MAX + CHUNK as u64;
        let others = neighbors.filter(|neighbor| is_large && *neighbor != self.from);
        Fetch { helpers: others.filter_map(peer_of).take(HELPERS_MAX).collect(), ..self }
    }

    /// Sends the requests that are due.
    pub fn ask(&mut self, mut request: impl FnMut(PeerId, Request) -> RequestId) {
        let (certified, part) = (self.certified.0, self.part);
        self.pieces
            .ask(|peer, offset| request(peer, Request::Checkpoint { certified, part, offset }));
    }

    /// Takes the answer to a request, or its absence. `None` if the request is not of this download.
    pub fn take(&mut self, id: RequestId, answer: Option<&Response>) -> Option<Fetching> {
        if self.pieces.take(id, answer)? == Taken::Refused {
            return Some(Fetching::Failed);
        }
        let Some(file) = self.pieces.take_file() else { return Some(Fetching::Open) };
        let (host, len_max) = (peer_of(self.from)?, self.model_len_max);
        match self.part {
            Part::Snapshot if !self.helpers.is_empty() => {
                let hashes = blake3::OUT_LEN as u64 * len_max.div_ceil(CHUNK as u64);
                (self.snapshot, self.part, self.pieces) =
                    (file, Part::Pieces, Pieces::new(host, hashes));
            }
            Part::Snapshot => {
                (self.snapshot, self.part, self.pieces) =
                    (file, Part::Model, Pieces::new(host, len_max));
            }
            Part::Pieces | Part::DataPieces => {
                (self.part, self.pieces) = (Part::Model, Pieces::new(host, len_max));
                self.pieces.hashes = file;
                self.helpers.iter().for_each(|helper| self.pieces.add_helper(*helper));
            }
            Part::Model | Part::Data => {
                self.state = file;
                return Some(Fetching::Complete);
            }
        }
        Some(Fetching::Open)
    }

    /// The bytes of the model's file.
    pub fn into_file(self) -> Vec<u8> {
        self.state
    }

    /// How much of the present file is here, for people.
    pub fn progress(&self) -> String {
        let text = |(held, total)| format!(" ({} of {})", Bytes(held as f64), Bytes(total as f64));
        self.pieces.progress().map(text).unwrap_or_default()
    }

    /// The number of bytes that have arrived of the present file.
    pub(crate) fn arrived(&self) -> u64 {
        self.pieces.progress().map_or(0, |(held, _)| held as u64)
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
    if hashes.exists() { Ok(()) } else { write_atomically(&hashes, hashes_of(File::open(file)?)?) }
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
    let hashes = hashes_of(data)?;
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

    #[test]
    fn the_snapshot_comes_first_and_helpers_send_most_of_the_model() {
        let (folder, height) = (tempfile::tempdir().unwrap(), Height(16));
        let model = Vec::from_iter((0..40 * CHUNK + 5).map(|index| (index / 999) as u8));
        std::fs::write(path_of(folder.path(), height, Part::Snapshot), [1]).unwrap();
        std::fs::write(path_of(folder.path(), height, Part::Model), &model).unwrap();
        hash_pieces(folder.path(), height, Part::Pieces).unwrap();
        let nodes = [(); 5].map(|()| crate::storage::identity::Identity::generate().node_id());
        let fetch = Fetch::new(nodes[0], height, [0; 32], Vec::new(), 9, 11 << 20).unwrap();
        let (mut fetch, mut asked) = (fetch.helped_by(nodes.into_iter()), Vec::new());
        for id in 0.. {
            fetch.ask(|peer, request| {
                asked.push((peer, request));
                RequestId(asked.len() as u64 - 1)
            });
            let Request::Checkpoint { part, offset, .. } = asked[id].1 else { unreachable!() };
            let (total, bytes) = chunk(&path_of(folder.path(), height, part), offset).unwrap();
            let answer = Response::Checkpoint { total, bytes };
            if fetch.take(RequestId(id as u64), Some(&answer)) == Some(Fetching::Complete) {
                break;
            }
        }
        let from_host = asked.iter().filter(|(peer, _)| Some(*peer) == peer_of(nodes[0])).count();
        assert!(fetch.snapshot == [1] && fetch.state == model && from_host < 20, "{from_host}");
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
