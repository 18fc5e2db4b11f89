//! How the nodes of a run find each other without Kademlia, which would tell anybody who takes
//! part. They ask their neighbors for addresses.

use libp2p::Multiaddr;
use rumormill::base::id::NodeId;
use rumormill::protocol::Protocol;
use rumormill::protocol::message::{Request, Response};

use crate::daemon::peers::graph::has_edge;
use crate::daemon::peers::state::Peers;
use crate::net::{Network, RequestId};
use crate::storage::identity::{node_of, peer_of, random_bytes};

/// Maximum number of nodes in an answer, and of addresses for each.
const NODES_MAX: usize = 64;
const ADDRESSES_MAX: usize = 8;

/// The number of peers that a host of a graph asks at a time.
const ASKED_HOSTS: usize = 3;

impl Peers {
    /// The addresses of the run's nodes, as far as this node knows them.
    ///
    /// Each asker gets a different order. Otherwise all would have the same few neighbors, and lose
    /// them together.
    pub(crate) fn member_addresses(&self, protocol: &Protocol, asker: &NodeId) -> Response {
        let encoded = |addresses: &[Multiaddr]| -> Vec<Vec<u8>> {
            addresses.iter().take(ADDRESSES_MAX).map(Multiaddr::to_vec).collect()
        };
        if let Some(graph) = &protocol.manifest().graph {
            let hosts = self.hosts(protocol, graph).into_values();
            return Response::Addresses(hosts.map(|(node, all)| (node, encoded(&all))).collect());
        }
        let is_meant = |node: &NodeId| {
            if protocol.is_started() {
                protocol.state().roster().origin(node).is_some()
            } else {
                self.is_known(protocol, node)
            }
        };
        let mut nodes = Vec::new();
        for (peer, addresses) in self.book.iter().flat_map(|book| book.peers()) {
            if let Some(node) = node_of(*peer).filter(is_meant) {
                nodes.push((node, encoded(addresses)));
            }
        }
        nodes.sort_by_cached_key(|(node, _)| *blake3::keyed_hash(&asker.0, &node.0).as_bytes());
        nodes.truncate(NODES_MAX);
        Response::Addresses(nodes)
    }

    /// Asks the neighbors where other members are, while this node has fewer than `target` links,
    /// or lacks a link or an address of its graph.
    pub(super) fn ask_addresses(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        target: usize,
    ) {
        let run = protocol.manifest();
        let members = if protocol.is_started() {
            protocol.state().roster().members()
        } else {
            run.founders.count()
        };
        let lacks_links = self.links.len() < target.min(members.saturating_sub(1));
        let asked: Vec<NodeId> = match run.graph {
            Some(_) if self.lacks_edges(protocol) || self.lacks_hosts(protocol) => {
                // Each answer has all hosts, so a few suffice.
                let mut connected: Vec<NodeId> = self.connected.iter().copied().collect();
                connected.sort_by_cached_key(|_| random_bytes());
                connected.truncate(ASKED_HOSTS);
                connected
            }
            None if run.is_private() && lacks_links => self.links.keys().copied().collect(),
            _ => Vec::new(),
        };
        for node in asked {
            let Some(peer) = peer_of(node) else { continue };
            self.asked_addresses.insert(node, network.request(peer, Request::Addresses.encode()));
        }
    }

    /// Handles a response to [`Peers::ask_addresses`]. Returns `false` for any other.
    pub(crate) fn on_addresses(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        from: NodeId,
        id: RequestId,
        answer: Option<&[u8]>,
    ) -> bool {
        if self.asked_addresses.get(&from) != Some(&id) {
            return false;
        }
        self.asked_addresses.remove(&from);
        let Some(Ok(Response::Addresses(nodes))) = answer.map(Response::decode) else {
            return true;
        };
        if !self.admits(protocol, &from) {
            return true;
        }
        let graph = protocol.manifest().graph.as_ref();
        let most = graph.map_or(NODES_MAX, |graph| graph.names.len());
        for (node, addresses) in nodes.into_iter().take(most) {
            if node == protocol.id() || self.is_revoked(protocol, &node) {
                continue;
            }
            let addresses = addresses.into_iter().take(ADDRESSES_MAX);
            let addresses: Vec<Multiaddr> =
                addresses.filter_map(|bytes| Multiaddr::try_from(bytes).ok()).collect();
            if let Some(graph) = graph
                && self.is_known(protocol, &from)
            {
                self.hosts.hear(graph, node, addresses.clone());
            }
            let is_wanted = graph.is_none() || has_edge(protocol, &node);
            if is_wanted
                && !self.links.contains_key(&node)
                && let Some(peer) = peer_of(node)
            {
                self.on_discovered(protocol, network, peer, addresses);
            }
        }
        true
    }
}
