//! What a node starts with, and how it can end.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rumormill::base::id::NodeId;
use rumormill::data::Dataset;
use rumormill::data::shard::Shards;
use rumormill::protocol::Config;
use rumormill::protocol::message::Refusal;
use rumormill::run::failure::Baseline;
use rumormill::run::manifest::Manifest;
use tokio::sync::watch;

use crate::config::cost::Limits;
use crate::config::emulation::Emulation;
use crate::config::fault::Lab;
use crate::config::prepared::Prepared;
use crate::config::task::TrainingTask;
use crate::daemon::compute::OnModel;
use crate::daemon::peers::Peering;
use crate::daemon::report::history::HistoryFiles;
use crate::daemon::report::status_report::StatusReport;
use crate::daemon::report::waiting::ShownWait;
use crate::daemon::sync::{Checkpoints, Next};
use crate::net::{IdleNetwork, Network, NetworkConfig};
use crate::project::Project;
use crate::storage::checkpoint::CheckpointDelta;
use crate::storage::identity::Identity;
use crate::storage::log::{Logged, Store};
use crate::storage::restored::Note;

/// Where a node's network comes from.
pub enum NetworkSource {
    /// The node opens one with these settings.
    New(Box<NetworkConfig>),
    /// It is that of the node of the script's last training.
    Kept(Box<Network>),
}

/// Everything a node starts with.
pub struct Setup {
    /// The run.
    pub manifest: Manifest,
    /// This node's key.
    pub identity: Identity,
    /// The protocol's settings.
    pub config: Config,
    /// Its network.
    pub network: NetworkSource,
    /// The node's neighbors.
    pub neighbors: Peering,
    /// What to train on.
    pub task: TrainingTask,
    /// Whether the node leaves the run when its script does. Otherwise it goes on voting and relaying.
    pub leaves_with_script: bool,
    /// Whether the node has come to a creator that was there. Then it does not wait for founders while that is away.
    pub is_guest: bool,
    /// What its command waits for, for `status` and the page.
    pub wait: Option<watch::Receiver<Option<ShownWait>>>,
    /// The dataset, for the names of its classes and the unit of its targets.
    pub dataset: Arc<Dataset>,
    /// What gets the model as soon as the run is finished, or when the node ends before.
    pub on_model: Option<OnModel>,
    /// What the final model is compared with.
    pub baseline: Option<Baseline>,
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
    /// Its part in the graph of `local`.
    pub emulation: Emulation,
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
    /// A new name for this node.
    pub name: Option<String>,
    /// The project that friends may fetch from it.
    pub project: Option<Arc<Project>>,
}

impl Setup {
    /// A node of a prepared run that keeps nothing on disk, ends with the run, and behaves.
    pub fn new(
        prepared: Prepared,
        identity: Identity,
        config: Config,
        network: NetworkSource,
        neighbors: Peering,
    ) -> Setup {
        let labels = Arc::new(prepared.labels());
        Setup {
            baseline: prepared.manifest.baseline.or(prepared.own_baseline),
            manifest: prepared.manifest,
            identity,
            config,
            network,
            neighbors,
            task: prepared.task,
            leaves_with_script: false,
            is_guest: false,
            wait: None,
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
            emulation: Emulation::default(),
            follows_history: false,
            history_files: HistoryFiles::default(),
            gradient_s: None,
            limits: Limits::default(),
            directory: None,
            start_file: None,
            name: None,
            project: None,
        }
    }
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
pub struct NodeEnd {
    /// How it ended.
    pub ending: Ending,
    /// The run at the end. Its last line is complete.
    pub status_report: StatusReport,
    /// Whether the scripts have ended their loops, and this node's has exited. That ends a run without a number of steps.
    pub have_scripts_ended: bool,
    /// The members that were away at the end of a run of scripts.
    pub lacking: Vec<String>,
    /// Whether any frame has come from a peer.
    pub has_met_peers: bool,
    /// Why the node may not take part, if that has stopped it.
    pub refusal: Option<Refusal>,
    /// The run in which the node continues, if it follows one.
    pub next: Option<Arc<Next>>,
    /// Its network, if it has a script. That may begin another training.
    pub network: Option<IdleNetwork>,
}
