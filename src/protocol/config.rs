//! The settings that each node chooses for itself. The settings that all nodes share are in the manifest.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::id::NodeId;
use crate::base::keys::Keys;
use crate::base::time::Time;
use crate::consensus::genesis::Founding;
use crate::consensus::ticket::Guest;
use crate::spsa::clock::GradientClock;
use crate::subspace::projected_gradient::Gradient;
use smart_default::SmartDefault;

/// How often the two ends of an edge exchange, counted together.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum EdgeRate {
    /// Number of exchanges that a node begins in a round, with all its neighbors together. A slow node keeps the pace of the
    /// run. The rate on each edge is between [`EDGE_RATE_MIN`] and [`EDGE_RATE_MAX`].
    PerRound(f64),
    /// Exchanges per second on an average edge. News do not hurry them.
    PerSecond(f64),
}

/// Minimum automatic rate of an edge, in exchanges per second.
pub const EDGE_RATE_MIN: f64 = 0.2;

/// Maximum automatic rate of an edge, in exchanges per second. An exchange takes about 0.2 ms of CPU time, so
/// this is 8 % of a core per edge.
pub const EDGE_RATE_MAX: f64 = 400.0;

/// Where a node's log comes from. This says for whom a node that decides alone waits after its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogSource {
    /// The node has written it here. It waits for one other member.
    #[default]
    Own,
    /// It is a copy, such as a backup. Any member may have seen later heights, so the node waits for all.
    Copy,
    /// The node has given up its history. It waits for any node of the run, even if it knows no other member.
    Dropped,
}

/// A node's own settings.
#[derive(Clone, Debug, SmartDefault)]
pub struct Config {
    /// Seed of this node's clocks.
    pub clock_seed: [u8; 32],
    /// Seconds since 1970 at time zero.
    pub unix_s: u64,
    /// The run's key, if this node has it. Then this node names the founders.
    pub run_key: Option<Keys>,
    /// In a run that needs only one founder: the number for which the node with its key waits, and until when.
    pub awaited: Option<(usize, Time)>,
    /// The founders, if this node knows them from the start.
    pub founding: Option<Founding>,
    /// Whether this node judges each height of history again, instead of taking its certified verdict.
    pub rejudges: bool,
    /// Whether this node's log is known to be the newest one. Otherwise, a node that decides alone waits after a restart until
    /// another member has answered.
    pub is_alone: bool,
    /// Where the log comes from.
    pub log: LogSource,
    /// How long a restarted node signs nothing after a neighbor has answered. Meanwhile, neighbors can notice another node with
    /// the same key.
    pub quarantine: Time,
    /// The ticket with which this node joins, if it has one.
    pub guest: Option<Guest>,
    /// Where the model comes from when this node is far behind.
    #[default(CatchUp::Auto)]
    pub catch_up: CatchUp,
    /// How long a node that decides alone waits for [`Protocol::tell_model`](super::Protocol::tell_model). Its heights can take
    /// milliseconds, so it would otherwise sign no checkpoint for late nodes. A finished node waits as long for the
    /// signatures of the run's result.
    pub model_wait: Time,
    /// Number of parameters of the model. [`CatchUp::Auto`] needs it for its estimate.
    pub parameters: u64,
    /// The protocol compares the records of a round itself up to this number of bytes, which takes less than a millisecond. For more,
    /// it asks with [`Output::Compare`](super::Output::Compare).
    #[default(256 << 10)]
    pub compared_bytes_max: usize,
    /// How this node measures projected gradients.
    #[default(Gradient::Probe)]
    pub gradient: Gradient,
    /// Number of calls of a black box that this node makes at once.
    #[default(1)]
    pub workers: usize,
    /// Whether this node measures all its probes of a round at once. A user's attack needs them together.
    pub measures_whole_records: bool,
    /// When gradient events happen.
    #[default(GradientClock::Auto)]
    pub clock: GradientClock,
    /// What the caller lets this node send, if that is limited. Rounds are planned for it.
    pub up_limit_bytes_per_s: Option<f64>,
    /// How often edges exchange.
    #[default(EdgeRate::PerRound(4.0))]
    pub edge_rate: EdgeRate,
    /// Relative rates of the edges to neighbors. The default is 1.
    pub edge_shares: BTreeMap<NodeId, f64>,
    /// How long a round waits for records before it is closed without them. This is tentative: the decision on the
    /// height counts in the end.
    #[default(Time::from_millis(1_500))]
    pub patience: Time,
    /// Whether all members share this machine, and none withholds records. With the sparse method, each then takes all steps of a
    /// round, and a round waits for all for [`Config::patience`].
    pub is_lockstep: bool,
    /// How long a node that has certified the whole run waits for neighbors that have not. It waits equally long for
    /// members whose links were lost.
    #[default(Time::from_millis(10_000))]
    pub linger: Time,
    /// The shortest pause before a hello, or the list of who is present, is sent again. On a slow
    /// line, quick repetitions would queue up for seconds, and the first rounds would wait behind them.
    pub repeat_pause_min: Time,
    /// Minimum time after which an exchange without an answer counts as lost. A short time suits links that lose frames. On a
    /// slow line, it would send each long frame several times.
    #[default(Time::from_millis(500))]
    pub answer_wait_min: Time,
}

/// Where the model of a node that is far behind comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CatchUp {
    /// The way that takes less time by estimate.
    #[default]
    Auto,
    /// The whole history is fetched, checked and replayed.
    History,
    /// The newest model that voters name, if there is one.
    Checkpoint,
}

crate::base::named!(CatchUp, "way to catch up");
