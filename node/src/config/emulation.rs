//! What a node of `local` knows about the graph that it is a part of.

use std::time::Duration;

use rumormill::base::id::NodeId;
use rumormill::base::time::Time;
use rumormill::protocol::Config;
use rumormill_topology::Edge;
use serde::{Deserialize, Serialize};

/// The longest one-way delay that is emulated, in milliseconds.
pub(crate) const LATENCY_MS_MAX: f64 = 60_000.0;

/// The delay and the loss of an edge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Impairment {
    /// The one-way delay.
    pub latency: Duration,
    /// The probability that a message is lost.
    pub loss: f64,
}

impl Impairment {
    /// Returns `None` if the edge has neither delay nor loss.
    pub(crate) fn of(edge: &Edge) -> Option<Impairment> {
        let latency_ms = edge.latency_ms.unwrap_or(0.0).min(LATENCY_MS_MAX);
        let impairment = Impairment {
            latency: Duration::from_secs_f64(latency_ms / 1000.0),
            loss: edge.loss.unwrap_or(0.0),
        };
        (impairment != Impairment::default()).then_some(impairment)
    }
}

/// A node's part in an emulated network. Nodes on real networks have the default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Emulation {
    /// The names of all nodes in the graph.
    pub names: Vec<(NodeId, String)>,
    /// The neighbors whose messages are delayed or lost.
    pub links: Vec<(NodeId, Impairment)>,
    /// The only nodes that may need this node's history: its neighbors that follow the protocol.
    pub history_readers: Option<Vec<NodeId>>,
    /// The time without progress after which the node gives up, if the run can stall.
    pub standstill: Option<Duration>,
    /// Whether the node sends no gradients. It still votes, and passes messages on.
    pub abstains: bool,
    /// Whether the node measures its model after each height.
    pub is_traced: bool,
    /// A sentence for the page, about the faults that the graph tolerates.
    pub tolerance: Option<String>,
}

impl Emulation {
    /// These settings, for a node whose links may lose messages. It must repeat a lost exchange
    /// soon, and stay until its neighbors have heard of the end.
    pub(crate) fn adapt(&self, config: Config) -> Config {
        let Some(limit) = self.standstill else { return config };
        if self.links.is_empty() {
            return config;
        }
        Config {
            answer_wait_min: Config::default().answer_wait_min,
            linger: Time::from_secs_f64(limit.as_secs_f64()),
            ..config
        }
    }
}
