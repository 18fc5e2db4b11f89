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
use smart_default::SmartDefault;
use tokio::sync::watch;

use crate::config::emulation::Emulation;
use crate::cost::limits::Limits;
use crate::daemon::compute::OnModel;
use crate::daemon::compute::backup::OnBackup;
use crate::daemon::peers::Peering;
use crate::daemon::report::history::HistoryFiles;
use crate::daemon::report::status_report::StatusReport;
use crate::daemon::report::wait::ShownWait;
use crate::daemon::sync::{Checkpoints, Next};
use crate::net::{IdleNetwork, Network, NetworkConfig};
use crate::prepare::lab::Lab;
use crate::prepare::prepared::Prepared;
use crate::prepare::task::TrainingTask;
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
    /// This node's key.
    pub identity: Identity,
    /// The protocol's settings.
    pub config: Config,
    /// What it trains.
    pub training: Training,
    /// Whom it talks to.
    pub connections: Connections,
    /// What it keeps on disk.
    pub storage: Storage,
    /// When it ends.
    pub lifetime: Lifetime,
    /// What it tells its command.
    pub reporting: Reporting,
    /// What it may send and write.
    pub limits: Limits,
    /// What it needs to misbehave, in runs whose manifest allows it.
    pub lab: Option<Lab>,
    /// Its part in the graph of `local`.
    pub emulation: Emulation,
}

/// What a node trains.
pub struct Training {
    /// The run.
    pub manifest: Manifest,
    /// The base model, and what takes its steps.
    pub task: TrainingTask,
    /// The dataset, for the names of its classes and the unit of its targets.
    pub dataset: Arc<Dataset>,
    /// What the final model is compared with.
    pub baseline: Option<Baseline>,
    /// How the training rows are distributed. Private shards go by roster position.
    pub shards: Shards,
    /// Labels of the training rows, for the shards.
    pub labels: Arc<Vec<u16>>,
}

impl From<Prepared> for Training {
    fn from(prepared: Prepared) -> Training {
        Training {
            labels: Arc::new(prepared.labels()),
            baseline: prepared.manifest.baseline.or(prepared.own_baseline),
            manifest: prepared.manifest,
            task: prepared.task,
            dataset: prepared.dataset,
            shards: prepared.shards,
        }
    }
}

/// Whom a node talks to.
pub struct Connections {
    /// Its network.
    pub network: NetworkSource,
    /// Its neighbors.
    pub neighbors: Peering,
    /// The node whose ticket it has.
    pub inviter: Option<NodeId>,
    /// A new name by which the others see it.
    pub name: Option<String>,
}

/// What a node keeps on disk. By default, that is nothing.
#[derive(SmartDefault)]
pub struct Storage {
    /// The data directory, where the node keeps its own addresses and those of others.
    pub directory: Option<PathBuf>,
    /// The log.
    #[default(Store::memory())]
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
    /// File for the list of founders, if this node has the run's key.
    pub start_file: Option<PathBuf>,
    /// The project that friends may fetch from it.
    pub project: Option<Arc<Project>>,
}

/// When a node ends. By default, it ends with its run.
#[derive(Default)]
pub struct Lifetime {
    /// Time after which the node stops, even if the run is not certified.
    pub timeout: Option<Duration>,
    /// Whether the node serves history after the run is certified, until it is told to stop.
    pub stay: bool,
    /// Whether the node leaves the run when its script does. Otherwise it goes on voting and relaying.
    pub leaves_with_script: bool,
    /// Whether the node has come to a creator that was there. Then it does not wait for founders while that is away.
    pub is_guest: bool,
}

/// What a node tells its command.
#[derive(Default)]
pub struct Reporting {
    /// The files for measurements of the model while it trains. With `None`, the node measures nothing.
    pub history: Option<HistoryFiles>,
    /// About how long the run takes per gradient of a member, if that is known.
    pub gradient_s: Option<f64>,
    /// What its command waits for, for `status` and the page.
    pub wait: Option<watch::Receiver<Option<ShownWait>>>,
    /// What gets the model as soon as the run is finished, or when the node ends before.
    pub on_model: Option<OnModel>,
    /// What gets the model now and then before that.
    pub on_backup: Option<OnBackup>,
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
    /// The members that the next run admits by their keys.
    pub invited_members: Vec<NodeId>,
    /// Whether any frame has come from a peer.
    pub has_met_peers: bool,
    /// Why the node may not take part, if that has stopped it.
    pub refusal: Option<Refusal>,
    /// The run in which the node continues, if it follows one.
    pub next: Option<Arc<Next>>,
    /// Its network, if it has a script. That may begin another training.
    pub network: Option<IdleNetwork>,
}
