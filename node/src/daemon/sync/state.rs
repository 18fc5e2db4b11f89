//! The state of a node's checkpoints and downloads, and the results of their tasks.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use libp2p::PeerId;
use rumormill::base::id::{Height, NodeId};
use rumormill::consensus::blob::{Blob, BlobId};
use rumormill::consensus::block::{CertifiedBlock, ChainDigest, ModelDigest};
use rumormill::model::params::Layout;
use rumormill::protocol::message::Response;
use rumormill::run::manifest::Manifest;
use tokio::sync::mpsc;

use crate::daemon::sync::download::{self, Fetch, FetchError, VerifiedCheckpoint};
use crate::daemon::sync::serving::Serving;
use crate::net::ResponseToken;
use crate::project::Project;

/// How a node keeps checkpoints.
#[derive(Clone, Debug)]
pub struct Checkpoints {
    /// The file. Each checkpoint replaces the last one.
    pub path: PathBuf,
    /// Minimum time between two checkpoints; `None` writes only one, at the end.
    pub every: Option<Duration>,
    /// The folder of the models that other nodes may fetch.
    pub directory: PathBuf,
}

/// The run that a node follows.
#[derive(Clone, Debug)]
pub struct Next {
    /// Its manifest.
    pub manifest: Manifest,
    /// Its base model, as a checkpoint.
    pub base: Vec<u8>,
}

/// Results of the tasks on the log's thread.
pub(crate) enum DiskResult {
    /// The answer to a peer's request.
    Answer { peer: PeerId, token: ResponseToken, response: Response },
    /// The earlier heights that belong to a snapshot after `certified` heights.
    Past { certified: Height, heights: Vec<CertifiedBlock> },
    /// A model and its snapshot from a neighbor, or why they cannot be used.
    Fetched { from: NodeId, result: Result<VerifiedCheckpoint, FetchError> },
    /// A large record for a neighbor. `None` if it is not there.
    Loaded { id: BlobId, blob: Option<Blob> },
}

/// The digest of a model. Voters sign it.
pub(crate) enum Named {
    /// That of a checkpoint after certified heights.
    Checkpoint { certified: Height, chain: ChainDigest, digest: ModelDigest },
    /// That of the run's result.
    Result(ModelDigest),
}

/// Maximum number of digests that wait for the loop. If there are more, the newest one is dropped and not signed.
const MODELS_MAX: usize = 4;

/// The checkpoints that the node keeps, and its downloads.
pub(crate) struct StateSync {
    pub(crate) checkpoints: Option<Checkpoints>,
    /// When the last checkpoint was taken, and how many heights were certified then.
    pub(super) checkpoint_at: Instant,
    pub(super) certified_then: u64,
    /// The model's tensors.
    pub(crate) layout: Layout,
    /// The download of the model with which the node begins anew.
    pub(crate) fetch: Option<Fetch>,
    /// Number of downloads since the node's start.
    pub(super) fetches: u32,
    /// The slots that this node had filled when the last one began.
    pub(super) slots_at_fetch: u64,
    /// Whether it has closed connections to make way for the run's result. It does so only once.
    pub(crate) has_cleared_line: bool,
    /// The run that this node follows, and the download of its base model.
    pub(super) following: Option<(Manifest, Fetch)>,
    /// When that download has failed last.
    pub(super) following_failed_at: Option<Instant>,
    pub(crate) next: Option<Arc<Next>>,
    /// Digests of models after certified heights, from the trainer.
    pub(crate) digests: mpsc::Receiver<Named>,
    pub(super) named: mpsc::Sender<Named>,
    /// Certified heights of the last model that was due for a signature.
    pub(super) named_then: u64,
    /// Whether the run's result was due for a signature.
    pub(super) has_named_result: bool,
    pub(super) retain_heights: u64,
    /// See [`Emulation::history_readers`](crate::config::emulation::Emulation::history_readers).
    pub(crate) history_readers: Option<Vec<NodeId>>,
    /// Heights certified when the log was last checked for old entries.
    pub(super) compacted_then: u64,
    pub(super) downloads: download::Downloads,
    pub(crate) serving: Serving,
    /// The project that friends may fetch.
    pub(super) project: Option<Arc<Project>>,
}

impl StateSync {
    pub(crate) fn new(
        checkpoints: Option<Checkpoints>,
        layout: Layout,
        retain_heights: u64,
        certified: u64,
        project: Option<Arc<Project>>,
    ) -> StateSync {
        let (named, digests) = mpsc::channel(MODELS_MAX);
        StateSync {
            checkpoints,
            checkpoint_at: Instant::now(),
            certified_then: certified,
            layout,
            fetch: None,
            fetches: 0,
            slots_at_fetch: 0,
            has_cleared_line: false,
            following: None,
            following_failed_at: None,
            next: None,
            digests,
            named,
            named_then: 0,
            has_named_result: false,
            retain_heights,
            history_readers: None,
            compacted_then: 0,
            downloads: Default::default(),
            serving: Serving::default(),
            project,
        }
    }
}

/// A download from this peer has failed.
pub(crate) enum Failed {
    /// That of a signed checkpoint.
    Checkpoint(NodeId),
    /// That of the base model of the next run.
    Base(NodeId),
}
