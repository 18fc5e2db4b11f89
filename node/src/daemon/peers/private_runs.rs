//! Who may learn anything about a run that is not open, and who may found any run.
//!
//! A peer gets a link and answers only if it is a member, has invited this node, or shows a ticket that counts. All
//! others hear nothing but [`Response::Private`], and are disconnected.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use libp2p::PeerId;
use rumormill::base::id::{NodeId, RunId};
use rumormill::base::keys::Scheme;
use rumormill::consensus::roster::ROSTER_LEN_MAX;
use rumormill::consensus::ticket::Pass;
use rumormill::protocol::Protocol;
use rumormill::protocol::message::{Frame, Refusal, Request, Response};
use rumormill::run::manifest::Admission;

use crate::daemon::peers::state::{OTHERS_MAX, Peers};
use crate::net::{Network, RequestId};
use crate::storage::identity::peer_of;

/// Time in which a new peer must show its ticket.
const PASS_WAIT: Duration = Duration::from_secs(20);

/// How often a ticket is shown on one link. If both nodes have dialed, one connection is closed,
/// maybe with the request.
const SHOWN_MAX: u32 = 3;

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
        // A member is to hear of its removal, unless no decision can follow.
        let is_listed = || protocol.state().roster().origin(node).is_some();
        if self.is_revoked(protocol, node) && (!is_listed() || protocol.is_finished()) {
            return false;
        }
        !protocol.manifest().is_private()
            || self.door.inviter == Some(*node)
            || self.is_known(protocol, node)
    }

    /// Whether a peer is a member of this run or of the one before, or has shown a ticket that
    /// counts.
    pub(crate) fn is_known(&self, protocol: &Protocol, node: &NodeId) -> bool {
        is_member(protocol, node)
            || self.door.admitted.get(node).is_some_and(|(ticket, terms)| {
                !self.is_revoked(protocol, ticket) && !terms.has_expired(unix_s())
            })
    }

    pub(super) fn is_revoked(&self, protocol: &Protocol, key: &NodeId) -> bool {
        self.revocations.has(key) || protocol.state().voters().is_revoked(key)
    }

    /// A peer's frame, as far as it counts. Only invited peers say who is there to found a run, so
    /// a stranger gets neither a founder's vote nor a name in the graph.
    pub(crate) fn without_strangers(
        &self,
        protocol: &Protocol,
        from: &NodeId,
        bytes: Vec<u8>,
    ) -> Vec<u8> {
        let is_invited = || self.door.inviter == Some(*from) || self.is_known(protocol, from);
        if protocol.is_started() || (is_invited() && !self.is_revoked(protocol, from)) {
            return bytes;
        }
        match Frame::decode(&bytes) {
            Ok(Frame::Start { founding, .. }) => {
                Frame::Start { present: Vec::new(), founding }.encode()
            }
            _ => bytes,
        }
    }

    /// Why this node may not take part, if a peer that it believes has said so.
    pub(crate) fn refusal(&self, protocol: &Protocol) -> Option<Refusal> {
        // A peer that is behind may not know that this node has joined in time.
        let may_stay = is_member(protocol, &protocol.id()) || !protocol.manifest().is_private();
        if let Some(inviter) = &self.door.inviter {
            let told = *self.door.refusals.get(inviter)?;
            return (!may_stay || told == Refusal::Removed).then_some(told);
        }
        let mut told = self.door.refusals.iter().filter(|(node, _)| self.is_known(protocol, node));
        if may_stay { None } else { told.next().map(|(_, refusal)| *refusal) }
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
        self.unanswering.remove(&peer);
        // A refusal holds for one link. A node that was in another run may have moved on to this one.
        self.refused.remove(&node);
        self.door.shown.remove(&node);
        self.show_ticket(protocol, network, node);
        if self.admits(protocol, &node) {
            return true;
        }
        self.door.waiting.insert(node);
        self.refused.insert(node, Instant::now() + PASS_WAIT);
        false
    }

    fn show_ticket(&mut self, protocol: &Protocol, network: &mut Network, node: NodeId) {
        let times = self.door.shown.remove(&node).map_or(0, |(_, times)| times);
        if let Some((guest, peer)) = self.door.guest.as_ref().zip(peer_of(node))
            && times < SHOWN_MAX
        {
            let request = network.request(peer, Request::Pass(guest.pass(&protocol.id())).encode());
            self.door.shown.insert(node, (request, times + 1));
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
    pub(crate) fn on_pass(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        node: NodeId,
        pass: &Pass,
    ) -> Response {
        let Some(refusal) = self.check(protocol, &node, pass) else {
            if !self.is_known(protocol, &node) {
                self.door.admitted.insert(node, (pass.ticket.key, pass.ticket.terms));
            }
            return Response::Nothing;
        };
        // A visitor that is not a member shows its ticket next.
        if !self.admits(protocol, &node) && !pass.is_of_member() {
            match refusal {
                Refusal::Foreign => self.ask_which_run(network, node),
                _ => self.tell_refused(&node, refusal),
            }
        }
        Response::Refused(refusal)
    }

    /// Why a peer's pass is refused, or `None` if it admits the peer.
    fn check(&self, protocol: &Protocol, node: &NodeId, pass: &Pass) -> Option<Refusal> {
        let rules = protocol.rules();
        let key = pass.ticket.key;
        if self.is_revoked(protocol, node) && !self.admits(protocol, node) {
            return Some(Refusal::Removed);
        }
        if self.is_known(protocol, node) {
            return None;
        }
        if self.is_revoked(protocol, &key) {
            return Some(if pass.is_of_member() { Refusal::Removed } else { Refusal::Withdrawn });
        }
        if is_member(protocol, &key) && pass.is_signed_for(Scheme::Ed25519, node) {
            return None;
        }
        let Some(run_key) = rules.manifest.key else { return Some(Refusal::Foreign) };
        // No ticket has a use left in a run that names all its members.
        let used = match rules.manifest.admission {
            Admission::Closed => u16::MAX,
            _ => [protocol.state().voters().tickets(), &rules.manifest.earlier_tickets]
                .into_iter()
                .filter_map(|uses| uses.get(&key).copied())
                .fold(0, u16::saturating_add),
        };
        refusal(pass, &rules.ticket_id, &run_key, node, used)
    }

    /// Tells the user once that a node cannot take part, and why.
    pub(crate) fn tell_refused(&mut self, node: &NodeId, why: impl Display) {
        if self.told_refused.len() < OTHERS_MAX && self.told_refused.insert(*node) {
            tell_refused(why);
        }
    }

    /// Handles a peer's response to this node's ticket. Returns `false` for any other.
    pub(crate) fn on_shown(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        node: NodeId,
        id: RequestId,
        answer: Option<&[u8]>,
    ) -> bool {
        if self.door.shown.get(&node).is_none_or(|(shown, _)| *shown != id) {
            return false;
        }
        match answer.map(Response::decode) {
            None => self.show_ticket(protocol, network, node),
            Some(Ok(Response::Refused(refusal))) => {
                // That one only says that the peer takes part in another run.
                if refusal != Refusal::Foreign {
                    self.door.refusals.insert(node, refusal);
                }
            }
            Some(_) => _ = self.door.refusals.remove(&node),
        }
        true
    }
}

/// Whether a node is a member of the run, or of the one that this continues.
fn is_member(protocol: &Protocol, node: &NodeId) -> bool {
    protocol.state().roster().origin(node).is_some()
        || protocol.manifest().earlier_members.contains(node)
}

/// The members whom the next run admits by their keys: those that were invited to this run or to
/// an earlier one, and have not been removed.
pub(crate) fn invited_members(
    protocol: &Protocol,
    is_revoked: impl Fn(&NodeId) -> bool,
) -> Vec<NodeId> {
    let roster = protocol.state().roster();
    let voters = protocol.state().voters();
    let invited = roster.ids().filter(|(origin, _)| voters.is_candidate(*origin));
    let all: BTreeSet<&NodeId> =
        invited.map(|(_, id)| id).chain(&protocol.manifest().earlier_members).collect();
    let remaining = all.into_iter().filter(|id| !voters.is_revoked(id) && !is_revoked(id));
    remaining.take(ROSTER_LEN_MAX).copied().collect()
}
