//! Who may learn anything about a run that is not open.
//!
//! A peer gets a link and answers only if it is a member, has invited this node, or shows a ticket that is not used up. All
//! others hear nothing but [`Response::Private`], and are disconnected. Kademlia would tell anybody who takes part. So such a run
//! has none, and its members ask each other for addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::NodeId;
use rumormill::base::keys::Scheme;
use rumormill::consensus::ticket::{Guest, Pass};
use rumormill::protocol::Protocol;
use rumormill::protocol::message::{Request, Response};

use crate::daemon::peers::Peers;
use crate::net::{Network, RequestId};
use crate::storage::identity::{node_of, peer_of};

/// Time in which a new peer must show its ticket.
const PASS_WAIT: Duration = Duration::from_secs(20);

/// Maximum number of members in an answer, and of addresses for each.
const MEMBERS_MAX: usize = 64;
const ADDRESSES_MAX: usize = 8;

/// The connected peers that are no members, as far as this node knows.
#[derive(Default)]
pub(crate) struct Door {
    /// The node whose ticket this node has.
    pub(crate) inviter: Option<NodeId>,
    /// This node's own ticket.
    guest: Option<Guest>,
    /// Peers that have shown a ticket.
    admitted: BTreeSet<NodeId>,
    /// Peers that have not yet.
    waiting: BTreeSet<NodeId>,
    /// The last request for addresses to each neighbor, until it is answered.
    asked: BTreeMap<NodeId, RequestId>,
}

impl Door {
    pub(crate) fn new(inviter: Option<NodeId>, guest: Option<Guest>) -> Door {
        Door { inviter, guest, ..Door::default() }
    }

    /// Forgets a peer whose connection has ended.
    pub(crate) fn forget(&mut self, node: &NodeId) {
        self.admitted.remove(node);
        self.waiting.remove(node);
        self.asked.remove(node);
    }
}

impl Peers {
    /// Whether a peer may learn about the run.
    pub(crate) fn admits(&self, protocol: &Protocol, node: &NodeId) -> bool {
        !protocol.manifest().is_private()
            || protocol.state().roster().origin(node).is_some()
            || self.door.inviter == Some(*node)
            || self.door.admitted.contains(node)
    }

    /// Takes a new connection with a neighbor. This node shows its own ticket, because the neighbor may not know it as a member.
    /// Returns whether the neighbor gets a link at once.
    pub(crate) fn on_connected(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        peer: PeerId,
    ) -> bool {
        let name = peer.to_string();
        self.unreachable.retain(|(about, _)| !about.ends_with(&name));
        let Some(node) = self.neighbor(peer) else { return false };
        if let Some(guest) = self.door.guest.as_ref().filter(|_| protocol.manifest().is_private()) {
            network.request(peer, Request::Pass(guest.pass(&protocol.id())).encode());
        }
        if self.admits(protocol, &node) {
            return true;
        }
        self.door.waiting.insert(node);
        self.refused.insert(node, Instant::now() + PASS_WAIT);
        false
    }

    /// Takes the waiting peers that may learn about the run by now.
    pub(crate) fn admit_waiting(&mut self, protocol: &Protocol) -> Vec<NodeId> {
        let admitted: Vec<NodeId> =
            self.door.waiting.iter().copied().filter(|node| self.admits(protocol, node)).collect();
        for node in &admitted {
            self.door.waiting.remove(node);
            self.refused.remove(node);
        }
        admitted
    }

    /// Checks a peer's ticket.
    pub(crate) fn on_pass(&mut self, protocol: &Protocol, node: NodeId, pass: &Pass) -> Response {
        let (rules, ticket) = (protocol.rules(), pass.ticket);
        let used = protocol.state().voters().tickets().get(&ticket.key).copied().unwrap_or(0);
        let is_signed = |key: NodeId| pass.is_for(&rules.id, Scheme::Ed25519, &key, &node);
        if !self.admits(protocol, &node)
            && used < ticket.uses
            && rules.manifest.key.is_some_and(is_signed)
        {
            self.door.admitted.insert(node);
        }
        if self.admits(protocol, &node) { Response::Nothing } else { Response::Private }
    }

    /// The addresses of members, as far as this node knows them.
    pub(crate) fn member_addresses(&self, protocol: &Protocol) -> Response {
        let known = self.book.iter().flat_map(|book| book.peers());
        let members = known.filter_map(|(peer, addresses)| {
            let node =
                node_of(*peer).filter(|node| protocol.state().roster().origin(node).is_some())?;
            Some((node, addresses.iter().take(ADDRESSES_MAX).map(Multiaddr::to_vec).collect()))
        });
        Response::Addresses(members.take(MEMBERS_MAX).collect())
    }

    /// Asks the neighbors where other members are, while this node has fewer than `target` links.
    pub(crate) fn ask_addresses(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        target: usize,
    ) {
        let others = protocol.state().roster().members().saturating_sub(1);
        if protocol.manifest().is_private() && self.links.len() < target.min(others) {
            for (node, peer) in &self.links {
                self.door.asked.insert(*node, network.request(*peer, Request::Addresses.encode()));
            }
        }
    }

    /// Takes an answer to [`Peers::ask_addresses`]. Returns whether it is one.
    pub(crate) fn on_addresses(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        from: PeerId,
        id: RequestId,
        answer: Option<&[u8]>,
    ) -> bool {
        let Some(from) = node_of(from).filter(|node| self.door.asked.get(node) == Some(&id)) else {
            return false;
        };
        self.door.asked.remove(&from);
        let Some(Ok(Response::Addresses(members))) = answer.map(Response::decode) else {
            return true;
        };
        for (node, addresses) in members.into_iter().take(MEMBERS_MAX) {
            let is_wanted = node != protocol.id()
                && self.admits(protocol, &node)
                && !self.links.contains_key(&node);
            let addresses = addresses
                .into_iter()
                .take(ADDRESSES_MAX)
                .filter_map(|bytes| Multiaddr::try_from(bytes).ok());
            if let Some(peer) = peer_of(node).filter(|_| is_wanted) {
                self.on_discovered(network, peer, addresses.collect());
            }
        }
        true
    }
}
