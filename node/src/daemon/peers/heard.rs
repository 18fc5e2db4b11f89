//! What a graph's host has heard of the others.

use std::collections::BTreeMap;
use std::time::Instant;

use libp2p::Multiaddr;
use rumormill::base::id::NodeId;
use rumormill::run::manifest::Graph;

#[derive(Default)]
pub(super) struct Hosts {
    /// The newest addresses that others have told, by place.
    pub(super) heard: BTreeMap<usize, (NodeId, Vec<Multiaddr>)>,
    /// Since when the run has started, and each place has had an address.
    pub(super) settled: Option<Instant>,
}

impl Hosts {
    pub(super) fn hear(&mut self, graph: &Graph, node: NodeId, addresses: Vec<Multiaddr>) {
        self.heard.insert(graph.place_of(&node), (node, addresses));
    }
}
