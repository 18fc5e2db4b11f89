//! Folds the logs in `tests/fixtures/logs`, which pin how runs of protocols 15 to 25 are read.
//!
//! Any change of a plan, a weight, a verdict or an encoding gives another digest. The digests
//! are in the files `simulated.txt`, beside the logs and among the released fixtures.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rumormill::base::codec;
use rumormill::base::id::Height;
use rumormill::base::keys::Keys;
use rumormill::consensus::blob::{Blob, BlobId};
use rumormill::learner::{Learner, Replica, Task};
use rumormill::model::objective::Objective;
use rumormill::model::params::State;
use rumormill::protocol::{Config, Entry, Output, Protocol};
use rumormill::run::manifest::{Manifest, MethodKind};

use crate::bowl::Bowl;

/// The longest fixture, in bytes.
const FILE_LEN_MAX: usize = 1 << 28;

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures")
}

/// What the first node of a simulated run has stored.
struct Log {
    name: String,
    manifest: Manifest,
    /// The sizes of the [`Bowl`]'s tensors.
    tensors: [usize; 2],
    /// The certified heights.
    entries: Vec<Entry>,
    blobs: BTreeMap<BlobId, Blob>,
}

impl Log {
    fn read(name: &str) -> Log {
        type Stored = (String, [usize; 2], Vec<Entry>, Vec<(u64, Vec<u8>)>);
        let bytes = std::fs::read(fixtures().join(format!("logs/{name}.log"))).unwrap();
        let (manifest, tensors, entries, blobs) =
            codec::decode::<Stored, FILE_LEN_MAX>(&bytes).unwrap();
        let blobs = blobs.into_iter().map(|(height, bytes)| Blob::new(height, bytes));
        Log {
            name: name.into(),
            manifest: serde_json::from_str(&manifest).unwrap(),
            tensors,
            entries,
            blobs: blobs.map(|blob| (blob.id(), blob)).collect(),
        }
    }

    fn base_model(&self) -> Learner {
        let objective = Arc::new(Bowl::new(self.tensors));
        let base = State::from_base(objective.tensors(), objective.base(0)).unwrap();
        let base = if self.manifest.method == MethodKind::Sparse { base.widened() } else { base };
        let task = Task { objective, rows: None, population: Bowl::ROWS, base, threads: 1 };
        Learner::new(task, &self.manifest)
    }

    /// Restores `entries` in a new node, and applies their changes to `model`.
    fn fold(&self, entries: &[Entry], rejudges: bool, model: &mut Learner) -> Protocol {
        let config = Config { rejudges, ..Config::default() };
        let mut node = Protocol::new(self.manifest.clone(), Keys::simulated(0), config).unwrap();
        let load = |id: &BlobId| self.blobs.get(id).cloned();
        for (at, entry) in entries.iter().enumerate() {
            let following = entries.get(at + 1).and_then(Entry::block);
            let mut outputs = Vec::new();
            let restored = node.restore(entry.clone(), following, &load, &mut outputs);
            assert!(restored.is_ok(), "{}, entry {at}: {restored:?}", self.name);
            for output in outputs {
                if let Output::Apply(changes) = output {
                    model.apply(&changes);
                }
            }
        }
        node
    }

    /// The number of heights, and the beginnings of the chain digest, of the model's hash and of
    /// the last snapshot's hash.
    fn digests(&self, node: &Protocol, model: &Learner) -> String {
        let heights = node.certified();
        let first = heights.saturating_sub(node.rules().looked_back()) as usize;
        let last = self.entries[first..].iter().filter_map(Entry::block).cloned().collect();
        let snapshot = node.deciding().chain.snapshot(node.rules(), Height(heights), last).unwrap();
        let digests = [
            node.digest().0,
            model.state().hash(),
            blake3::hash(&snapshot.released_bytes()).into(),
        ];
        format!("{heights} {}", digests.map(|digest| hex::encode(&digest[..8])).join(" "))
    }
}

/// The digests that the nodes of a run have computed while they trained.
fn pinned(name: &str) -> String {
    let releases = std::fs::read_dir(fixtures().join("released")).unwrap();
    let folders = releases.map(|entry| entry.unwrap().path()).chain([fixtures().join("logs")]);
    let lines: String = folders
        .filter_map(|folder| std::fs::read_to_string(folder.join("simulated.txt")).ok())
        .collect();
    let mut pins = lines.lines().filter_map(|line| line.split_once(' '));
    pins.find(|(case, _)| *case == name).expect(name).1.into()
}

/// Folds a log with and without its stored verdicts, and from its snapshot if it has one.
fn check(name: &str) {
    let log = Log::read(name);
    for rejudges in [true, false] {
        if !rejudges && !log.manifest.stores_verdicts() {
            continue;
        }
        let mut model = log.base_model();
        let node = log.fold(&log.entries, rejudges, &mut model);
        assert_eq!(log.digests(&node, &model), pinned(name), "{name}, rejudges: {rejudges}");
    }
    let Ok(bytes) = std::fs::read(fixtures().join(format!("logs/{name}.snapshot"))) else { return };
    let first = codec::decode::<Entry, FILE_LEN_MAX>(&bytes).unwrap();
    let Entry::Snapshot(snapshot, _) = &first else { panic!("{name} has no snapshot") };
    let (dropped, kept) = log.entries.split_at(snapshot.certified() as usize);
    let mut model = log.base_model();
    log.fold(dropped, true, &mut model);
    let node = log.fold(&[&[first], kept].concat(), true, &mut model);
    assert_eq!(log.digests(&node, &model), pinned(name), "{name}, from the snapshot");
}

#[test]
fn each_log_folds_to_the_digests_of_its_run() {
    let files = std::fs::read_dir(fixtures().join("logs")).unwrap();
    let files = files.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let names: Vec<String> =
        files.filter_map(|file| Some(file.strip_suffix(".log")?.into())).collect();
    assert_eq!(names.len(), 31);
    for name in names {
        check(&name);
    }
}
