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
use rumormill::consensus::ticket::Pass;
use rumormill::protocol::Input;
use rumormill::protocol::message::{Request, Response};

use crate::daemon::Daemon;
use crate::daemon::setup::DaemonError;
use crate::net::RequestId;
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
    /// Peers that have shown a ticket.
    admitted: BTreeSet<NodeId>,
    /// Peers that have not yet.
    waiting: BTreeSet<NodeId>,
    /// The last request for addresses to each neighbor, until it is answered.
    asked: BTreeMap<NodeId, RequestId>,
}

impl Door {
    pub(crate) fn new(inviter: Option<NodeId>) -> Door {
        Door { inviter, ..Door::default() }
    }

    /// Forgets a peer whose connection has ended.
    pub(crate) fn forget(&mut self, node: &NodeId) {
        self.admitted.remove(node);
        self.waiting.remove(node);
        self.asked.remove(node);
    }
}

impl Daemon {
    /// Whether a peer may learn about the run.
    pub(crate) fn admits(&self, node: &NodeId) -> bool {
        !self.protocol.manifest().is_private()
            || self.protocol.state().roster().origin(node).is_some()
            || self.door.inviter == Some(*node)
            || self.door.admitted.contains(node)
    }

    /// Takes a new connection with a neighbor. This node shows its own ticket, because the neighbor may not know it as a member.
    pub(crate) fn on_connected(&mut self, node: NodeId, peer: PeerId) -> Result<(), DaemonError> {
        if let Some(guest) =
            self.config.guest.as_ref().filter(|_| self.protocol.manifest().is_private())
        {
            self.network.request(peer, Request::Pass(guest.pass(&self.protocol.id())).encode());
        }
        if self.admits(&node) {
            return self.link(node, peer);
        }
        self.door.waiting.insert(node);
        self.peers.refused.insert(node, Instant::now() + PASS_WAIT);
        Ok(())
    }

    fn link(&mut self, node: NodeId, peer: PeerId) -> Result<(), DaemonError> {
        self.peers.links.insert(node, peer);
        self.feed(Input::Connected(node))?;
        self.on_present(node);
        Ok(())
    }

    /// Links the peers that may learn about the run by now.
    pub(crate) fn admit_waiting(&mut self) -> Result<(), DaemonError> {
        let admitted: Vec<NodeId> =
            self.door.waiting.iter().copied().filter(|node| self.admits(node)).collect();
        for node in admitted {
            self.door.waiting.remove(&node);
            self.peers.refused.remove(&node);
            peer_of(node).map_or(Ok(()), |peer| self.link(node, peer))?;
        }
        Ok(())
    }

    /// Checks a peer's ticket.
    pub(crate) fn on_pass(&mut self, node: NodeId, pass: &Pass) -> Response {
        let (rules, ticket) = (self.protocol.rules(), pass.ticket);
        let used = self.protocol.state().voters().tickets().get(&ticket.key).copied().unwrap_or(0);
        let is_signed = |key: NodeId| pass.is_for(&rules.id, Scheme::Ed25519, &key, &node);
        if !self.admits(&node) && used < ticket.uses && rules.manifest.key.is_some_and(is_signed) {
            self.door.admitted.insert(node);
        }
        if self.admits(&node) { Response::Nothing } else { Response::Private }
    }

    /// The addresses of members, as far as this node knows them.
    pub(crate) fn member_addresses(&self) -> Response {
        let known = self.peers.book.iter().flat_map(|book| book.peers());
        let members = known.filter_map(|(peer, addresses)| {
            let node = node_of(*peer)
                .filter(|node| self.protocol.state().roster().origin(node).is_some())?;
            Some((node, addresses.iter().take(ADDRESSES_MAX).map(Multiaddr::to_vec).collect()))
        });
        Response::Addresses(members.take(MEMBERS_MAX).collect())
    }

    /// Asks the neighbors where other members are, while this node has fewer than `target` links.
    pub(crate) fn ask_addresses(&mut self, target: usize) {
        let others = self.protocol.state().roster().members().saturating_sub(1);
        if self.protocol.manifest().is_private() && self.peers.links.len() < target.min(others) {
            for (node, peer) in &self.peers.links {
                self.door
                    .asked
                    .insert(*node, self.network.request(*peer, Request::Addresses.encode()));
            }
        }
    }

    /// Takes an answer to [`Daemon::ask_addresses`]. Returns whether it is one.
    pub(crate) fn on_addresses(
        &mut self,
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
            let is_wanted = node != self.protocol.id()
                && self.admits(&node)
                && !self.peers.links.contains_key(&node);
            let addresses = addresses
                .into_iter()
                .take(ADDRESSES_MAX)
                .filter_map(|bytes| Multiaddr::try_from(bytes).ok());
            if let Some(peer) = peer_of(node).filter(|_| is_wanted) {
                self.on_discovered(peer, addresses.collect());
            }
        }
        true
    }
}
