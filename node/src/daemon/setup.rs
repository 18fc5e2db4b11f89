//! What a node starts with, and how it can end.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use libp2p::Multiaddr;
use rumormill::base::id::NodeId;
use rumormill::data::Dataset;
use rumormill::data::shard::Shards;
use rumormill::model::objective::Evaluation;
use rumormill::model::params::State;
use rumormill::protocol::Config;
use rumormill::run::failure::Failure;
use rumormill::run::manifest::{Manifest, ManifestError};
use rumormill::subspace::learner::Task;

use crate::config::cost::Limits;
use crate::config::fault::Lab;
use crate::config::prepared::Prepared;
use crate::daemon::report::history::HistoryFiles;
use crate::daemon::report::status_report::StatusReport;
use crate::net::{NetworkConfig, NetworkError};
use crate::storage::checkpoint::CheckpointDelta;
use crate::storage::identity::Identity;
use crate::storage::log::{Logged, Store, StoreError};
use crate::storage::restored::Note;
use crate::storage::resume::ResumeError;

/// The neighbors of a node.
#[derive(Clone, Debug)]
pub enum Peering {
    /// Only the neighbors in a graph.
    Only(BTreeMap<NodeId, Vec<Multiaddr>>),
    /// Any peers that the node finds, up to a number of connections.
    Found {
        /// Number of connections that this node opens itself. It accepts more.
        target: usize,
        /// Addresses of the first peers to contact.
        addresses: Vec<Multiaddr>,
    },
}

/// The model that counts at the end of a node's training.
pub struct FinalModel<'a> {
    /// Its parameters.
    pub state: &'a State,
    /// Its quality on the held-out rows.
    pub test: &'a Evaluation,
    /// Number of rounds in it.
    pub round: u64,
    /// Whether all rounds of the run are certified.
    pub is_finished: bool,
    /// How training has failed, if the run is finished and it has.
    pub failure: Option<Failure>,
}

/// Gets the final model, in the trainer's thread.
pub type OnModel = Box<dyn FnOnce(FinalModel<'_>) + Send>;

/// How long a run is, as far as it is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct RunLength {
    /// Its rounds.
    pub rounds: u64,
    /// Whether it ends because the validation loss no longer fell.
    pub stopped_early: bool,
    /// Rounds in the model that counts, if later ones were taken back.
    pub best_round: Option<u64>,
}

impl RunLength {
    /// A line for people, if the validation loss has decided something.
    pub(crate) fn note(&self) -> Option<String> {
        match self.best_round {
            Some(round) => Some(format!(
                "the validation loss was lowest after round {round} of {}, so that model counts",
                self.rounds
            )),
            None => self.stopped_early.then(|| {
                format!(
                    "the validation loss no longer fell, so the run ends after round {}",
                    self.rounds
                )
            }),
        }
    }
}

/// Everything a node starts with.
pub struct Setup {
    /// The run.
    pub manifest: Manifest,
    /// This node's key.
    pub identity: Identity,
    /// The protocol's settings.
    pub config: Config,
    /// The network's settings.
    pub network: NetworkConfig,
    /// The node's neighbors.
    pub neighbors: Peering,
    /// What to train on.
    pub task: Task,
    /// The dataset, for the names of its classes and the unit of its targets.
    pub dataset: Arc<Dataset>,
    /// What gets the model as soon as the run is finished, or when the node ends before.
    pub on_model: Option<OnModel>,
    /// How the training rows are distributed. Private shards go by roster position.
    pub shards: Shards,
    /// Labels of the training rows, for the shards.
    pub labels: Arc<Vec<u16>>,
    /// The log.
    pub store: Store,
    /// The entries that the log had when it was opened.
    pub entries: Vec<Logged>,
    /// Checkpoints to continue from. The node uses the first one that fits its log.
    pub going_on_from: Vec<CheckpointDelta>,
    /// Where checkpoints are written, and how often.
    pub checkpoints: Option<Checkpoints>,
    /// Interval, in certified heights, at which the node drops old history; 0 keeps all.
    pub retain_heights: u64,
    /// Whether the key is older than the log. Then the log may lack things that the key has signed.
    pub distrust_log: bool,
    /// What marks the data directory as the node's own, and not as a copy.
    pub instance: Option<Note>,
    /// The node whose ticket this node has.
    pub inviter: Option<NodeId>,
    /// Time after which the node stops, even if the run is not certified.
    pub timeout: Option<Duration>,
    /// Whether the node serves history after the run is certified, until it is told to stop.
    pub stay: bool,
    /// What the node needs to misbehave, in runs whose manifest allows it.
    pub lab: Option<Lab>,
    /// Whether the node measures the model while it trains.
    pub follows_history: bool,
    /// Files for these measurements.
    pub history_files: HistoryFiles,
    /// About how long the run takes per gradient of a member, if that is known.
    pub gradient_s: Option<f64>,
    /// What the node may send and write.
    pub limits: Limits,
    /// The data directory, where the node keeps its own addresses and those of others.
    pub directory: Option<PathBuf>,
    /// File for the list of founders, if this node has the run's key.
    pub start_file: Option<PathBuf>,
}

impl Setup {
    /// A node of a prepared run that keeps nothing on disk, ends with the run, and behaves.
    pub fn new(
        prepared: Prepared,
        identity: Identity,
        config: Config,
        network: NetworkConfig,
        neighbors: Peering,
    ) -> Setup {
        let labels = Arc::new(prepared.labels());
        Setup {
            manifest: prepared.manifest,
            identity,
            config,
            network,
            neighbors,
            task: prepared.task,
            dataset: prepared.dataset,
            on_model: None,
            shards: prepared.shards,
            labels,
            store: Store::memory(),
            entries: Vec::new(),
            going_on_from: Vec::new(),
            checkpoints: None,
            retain_heights: 0,
            distrust_log: false,
            instance: None,
            inviter: None,
            timeout: None,
            stay: false,
            lab: None,
            follows_history: false,
            history_files: HistoryFiles::default(),
            gradient_s: None,
            limits: Limits::default(),
            directory: None,
            start_file: None,
        }
    }
}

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

/// Why a node could not start or go on.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// A value of the manifest is out of range.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// A socket cannot be opened.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The log cannot be written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The node cannot be restored from its log.
    #[error("{0}; restore the file, or move the data directory away and start as another node")]
    Log(#[from] ResumeError),
    /// The training rows cannot be cut into private shards.
    #[error("cannot cut the training rows into shards: {0}")]
    Shards(String),
    /// The trainer's thread has ended. For example, a GPU has run out of memory or has failed.
    #[error(
        "the model can no longer be evaluated: {0}; start the node again, and it continues from \
         the last certified height (with --device cpu, if the GPU has too little memory)"
    )]
    Compute(String),
    /// Another machine works with this node's key.
    #[error(
        "another machine works with a copy of this node's key and folder; keep one of them, and give the other \
         an empty folder with --data-dir"
    )]
    Twin,
    /// The fault cannot be injected. The node behaves.
    #[error("cannot inject the fault: {0}")]
    Fault(String),
}

/// How a node ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The last height is certified here.
    Certified,
    /// The node was asked to stop.
    Stopped,
    /// Time ran out.
    TimedOut,
    /// The node continues in another run.
    Followed,
}

/// The result of a node.
#[derive(Clone, Debug)]
pub struct NodeEnd {
    /// How it ended.
    pub ending: Ending,
    /// The run at the end. Its last line is complete.
    pub status_report: StatusReport,
    /// Whether any frame has come from a peer.
    pub has_met_peers: bool,
    /// The run in which the node continues, if it follows one.
    pub next: Option<Arc<Next>>,
}

/// The run that a node follows.
#[derive(Clone, Debug)]
pub struct Next {
    /// Its manifest.
    pub manifest: Manifest,
    /// Its base model, as a checkpoint.
    pub base: Vec<u8>,
}
