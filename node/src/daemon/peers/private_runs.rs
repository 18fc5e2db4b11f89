//! Who may learn anything about a run that is not open.
//!
//! A peer gets a link and answers only if it is a member, has invited this node, or shows a ticket that counts. All
//! others hear nothing but [`Response::Private`], and are disconnected. Kademlia would tell anybody who takes part. So such a run
//! has none, and its members ask each other for addresses.

use std::fmt::Display;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::{NodeId, RunId};
use rumormill::base::keys::Scheme;
use rumormill::consensus::ticket::Pass;
use rumormill::protocol::Protocol;
use rumormill::protocol::message::{Refusal, Request, Response};

use crate::daemon::peers::state::{OTHERS_MAX, Peers};
use crate::net::{Network, RequestId};
use crate::storage::identity::{node_of, peer_of};

/// Time in which a new peer must show its ticket.
const PASS_WAIT: Duration = Duration::from_secs(20);

/// Maximum number of members in an answer, and of addresses for each.
const MEMBERS_MAX: usize = 64;
const ADDRESSES_MAX: usize = 8;

/// Time between a peer's removal and the end of its link.
const LAST_WORDS: Duration = Duration::from_secs(2);

/// The seconds since 1970.
pub(crate) fn unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Why the pass of this `bearer` does not count, if its ticket was `used` so often.
pub(crate) fn refusal(
    pass: &Pass,
    run: &RunId,
    run_key: &NodeId,
    bearer: &NodeId,
    used: u16,
) -> Option<Refusal> {
    match pass.ticket.terms {
        _ if !pass.is_for(run, Scheme::Ed25519, run_key, bearer) => Some(Refusal::Foreign),
        terms if terms.has_expired(unix_s()) => Some(Refusal::Expired),
        terms => (used >= terms.uses).then_some(Refusal::UsedUp),
    }
}

/// Tells the user that a friend cannot take part, and why.
pub(crate) fn tell_refused(why: impl Display) {
    tracing::warn!("a friend cannot join: {why}");
}

impl Peers {
    /// Whether a peer may learn about the run.
    pub(crate) fn admits(&self, protocol: &Protocol, node: &NodeId) -> bool {
        let is_member = protocol.state().roster().origin(node).is_some();
        // A member is to hear of its removal, unless no decision can follow.
        if self.is_revoked(protocol, node) && (!is_member || protocol.is_finished()) {
            return false;
        }
        !protocol.manifest().is_private()
            || self.door.inviter == Some(*node)
            || self.is_known(protocol, node)
    }

    /// Whether a peer is a member, or has shown a ticket that counts.
    pub(crate) fn is_known(&self, protocol: &Protocol, node: &NodeId) -> bool {
        protocol.state().roster().origin(node).is_some()
            || self.door.admitted.get(node).is_some_and(|(ticket, terms)| {
                !self.is_revoked(protocol, ticket) && !terms.has_expired(unix_s())
            })
    }

    fn is_revoked(&self, protocol: &Protocol, key: &NodeId) -> bool {
        self.door.revoked.contains(key) || protocol.state().voters().is_revoked(key)
    }

    /// Ends the links of peers that were removed, or whose tickets no longer count. They have a moment to learn the reason.
    pub(crate) fn expel(&mut self, protocol: &Protocol) {
        let expelled =
            Vec::from_iter(self.links.keys().copied().filter(|node| !self.admits(protocol, node)));
        for node in expelled {
            self.refused.entry(node).or_insert_with(|| Instant::now() + LAST_WORDS);
        }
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
        self.connected.insert(node);
        // A refusal holds for one link. A node that was in another run may have moved on to this one.
        self.refused.remove(&node);
        self.show_ticket(protocol, network, peer);
        if self.admits(protocol, &node) {
            return true;
        }
        self.door.waiting.insert(node);
        self.refused.insert(node, Instant::now() + PASS_WAIT);
        false
    }

    fn show_ticket(&mut self, protocol: &Protocol, network: &mut Network, peer: PeerId) {
        if let Some(guest) = self.door.guest.as_ref().filter(|_| protocol.manifest().is_private()) {
            let request = network.request(peer, Request::Pass(guest.pass(&protocol.id())).encode());
            let is_inviter = self.door.inviter == node_of(peer);
            self.door.shown = is_inviter.then_some(request).or(self.door.shown);
        }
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

    /// Checks a peer's ticket, and tells the user if it does not count.
    pub(crate) fn on_pass(&mut self, protocol: &Protocol, node: NodeId, pass: &Pass) -> Response {
        let (rules, key) = (protocol.rules(), pass.ticket.key);
        let used = protocol.state().voters().tickets().get(&key).copied().unwrap_or(0);
        let refusal = match () {
            () if self.is_revoked(protocol, &node) && !self.admits(protocol, &node) => {
                Some(Refusal::Removed)
            }
            () if self.is_known(protocol, &node) => return Response::Nothing,
            () if self.is_revoked(protocol, &key) => Some(Refusal::Withdrawn),
            () => rules.manifest.key.map_or(Some(Refusal::Foreign), |run_key| {
                refusal(pass, &rules.ticket_id, &run_key, &node, used)
            }),
        };
        match refusal {
            None => _ = self.door.admitted.insert(node, (key, pass.ticket.terms)),
            Some(refusal) if !self.admits(protocol, &node) => self.tell_refused(&node, refusal),
            Some(_) => {}
        }
        refusal.map_or(Response::Nothing, Response::Refused)
    }

    /// Tells the user once that a node cannot take part, and why.
    pub(crate) fn tell_refused(&mut self, node: &NodeId, why: impl Display) {
        if self.told_refused.len() < OTHERS_MAX && self.told_refused.insert(*node) {
            tell_refused(why);
        }
    }

    /// Takes the inviter's answer to this node's ticket. Returns whether it is that one.
    pub(crate) fn on_shown(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        peer: PeerId,
        id: RequestId,
        answer: Option<&[u8]>,
    ) -> bool {
        let is_awaited = self.door.shown.take_if(|shown| *shown == id).is_some();
        // If both nodes have dialed, one connection is closed, maybe with this request. It is repeated once.
        let was_repeated = is_awaited && std::mem::take(&mut self.door.is_repeated);
        if is_awaited && answer.is_none() && !was_repeated && network.is_connected(peer) {
            self.door.is_repeated = true;
            self.show_ticket(protocol, network, peer);
        }
        if let Some(Ok(Response::Refused(refusal))) =
            answer.filter(|_| is_awaited).map(Response::decode)
        {
            self.door.refusal = Some(refusal);
        }
        is_awaited
    }

    /// The addresses of members, as far as this node knows them. With a graph, they are those of the `asker`'s neighbors.
    pub(crate) fn member_addresses(&self, protocol: &Protocol, asker: &NodeId) -> Response {
        let is_meant = |node: &NodeId| match &protocol.manifest().graph {
            Some(graph) => graph.share(asker, node).is_some() && self.admits(protocol, node),
            None => protocol.state().roster().origin(node).is_some(),
        };
        let known = self.book.iter().flat_map(|book| book.peers());
        let members = known.filter_map(|(peer, addresses)| {
            let node = node_of(*peer).filter(is_meant)?;
            Some((node, addresses.iter().take(ADDRESSES_MAX).map(Multiaddr::to_vec).collect()))
        });
        Response::Addresses(members.take(MEMBERS_MAX).collect())
    }

    /// Asks the neighbors where other members are, while this node has fewer than `target` links, or lacks one of its graph.
    pub(crate) fn ask_addresses(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        target: usize,
    ) {
        let others = protocol.state().roster().members().saturating_sub(1);
        let asked = match protocol.manifest().graph {
            Some(_) if self.lacks_edges(protocol) => Vec::from_iter(self.connected.iter().copied()),
            None if protocol.manifest().is_private() && self.links.len() < target.min(others) => {
                self.links.keys().copied().collect()
            }
            _ => Vec::new(),
        };
        for node in asked {
            let Some(peer) = peer_of(node) else { continue };
            self.door.asked.insert(node, network.request(peer, Request::Addresses.encode()));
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
                self.on_discovered(protocol, network, peer, addresses.collect());
            }
        }
        true
    }
}
