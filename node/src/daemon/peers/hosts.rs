//! Where the hosts of a graph are, and which connections a host lets go.
//!
//! A host may know only one other address, and that need not be a neighbor's. So hosts pass on all
//! addresses that they hear, and ask until they know one for each place. Only then do they close the
//! connections over which these have come.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use libp2p::Multiaddr;
use rumormill::base::id::NodeId;
use rumormill::protocol::Protocol;
use rumormill::run::manifest::Graph;

use crate::daemon::peers::graph::{has_edge, is_kept};
use crate::daemon::peers::state::Peers;
use crate::net::Network;
use crate::storage::identity::{node_of, peer_of};

/// The time for which a needless connection stays, so that the other end can ask for addresses, or
/// learn of a later run.
const GRACE: Duration = Duration::from_secs(10);

impl Peers {
    /// The other hosts with their addresses, by place. What a host has said itself counts first.
    pub(super) fn hosts(
        &self,
        protocol: &Protocol,
        graph: &Graph,
    ) -> BTreeMap<usize, (NodeId, Vec<Multiaddr>)> {
        let is_member = |node: &NodeId| protocol.state().roster().origin(node).is_some();
        let mut hosts = self.hosts.heard.clone();
        for (peer, addresses) in self.book.iter().flat_map(|book| book.peers()) {
            if let Some(node) = node_of(*peer).filter(|node| self.is_known(protocol, node)) {
                let place = graph.place_of(&node);
                if is_member(&node) || !protocol.is_started() {
                    hosts.insert(place, (node, addresses.clone()));
                }
            }
        }
        hosts.retain(|_, (node, _)| !protocol.is_started() || is_member(node));
        hosts.remove(&graph.place_of(&protocol.id()));
        hosts
    }

    /// Whether this node lacks the address of some host of its run's graph.
    pub(super) fn lacks_hosts(&self, protocol: &Protocol) -> bool {
        let graph = protocol.manifest().graph.as_ref();
        graph.is_some_and(|graph| self.hosts(protocol, graph).len() + 1 < graph.names.len())
    }

    /// Whether this host would have a connection with another one, if that ran.
    pub(crate) fn expects(&self, protocol: &Protocol, node: &NodeId) -> bool {
        let mut met = self.book.iter().flat_map(|book| book.peers());
        has_edge(protocol, node)
            || (is_kept(protocol, node) && met.any(|(peer, _)| node_of(*peer) == Some(*node)))
    }

    /// Whether this host looks only for those with whom it keeps a connection.
    pub(super) fn is_settled(&self) -> bool {
        self.hosts.settled.is_some() && !self.links.is_empty()
    }

    /// Closes the connections that the run's graph does not need. A host that has lost all its links
    /// returns to the addresses that its user has given.
    pub(super) fn release_hosts(&mut self, protocol: &Protocol, network: &mut Network) {
        if protocol.manifest().graph.is_none() || !protocol.is_started() {
            return;
        }
        if self.links.is_empty() || self.lacks_hosts(protocol) {
            if self.hosts.settled.take().is_some() {
                self.seek(network);
            }
            return;
        }
        if self.hosts.settled.get_or_insert_with(Instant::now).elapsed() < GRACE {
            return;
        }
        for (_, node) in protocol.state().roster().ids() {
            // A member that is in an earlier or a later run has a time of its own.
            if !is_kept(protocol, node)
                && !self.refused.contains_key(node)
                && let Some(peer) = peer_of(*node)
            {
                self.forget_found(network, peer);
                network.release(peer, GRACE);
            }
        }
    }
}
