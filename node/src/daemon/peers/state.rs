//! The node's links and neighbors, and what it does when they come and go.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::NodeId;
use rumormill::protocol::Protocol;
use rumormill::protocol::message::{Request, Response};
use tracing::{debug, error, warn};

use crate::daemon::peers::address_book::AddressBook;
use crate::daemon::peers::budget::{self, Budget};
use crate::daemon::peers::door::Door;
use crate::daemon::peers::friends;
use crate::daemon::peers::graph::{has_edge, is_kept};
use crate::daemon::peers::heard::Hosts;
use crate::daemon::peers::postponed::Postponed;
use crate::daemon::peers::revocations::Revocations;
use crate::daemon::sync::DiskResult;
use crate::net::{
    DownReason, NO_HOLE, Network, NetworkEvent, REMEDIES, RequestId, ResponseToken,
    reservation_hint,
};
use crate::storage::disk::Disk;
use crate::storage::identity::{name_of, node_of, peer_of};

/// How long a peer that broke the protocol is banned.
pub(super) const BAN: Duration = Duration::from_secs(60);

/// Maximum number of nodes of other runs that are remembered.
pub(crate) const OTHERS_MAX: usize = 1024;

/// If the pause before the next dial is at least this long, a peer that was found counts as gone.
const GONE: Duration = Duration::from_secs(10);

/// Time after which the node looks for lost peers at their last addresses again.
const SEEK_EVERY: Duration = Duration::from_secs(10);

/// Time between two such looks while an edge of the run's graph has no link.
const SEEK_EDGES_EVERY: Duration = Duration::from_secs(2);

/// Time after which the node looks for more peers, once a link has come or gone.
const SEEK_SOON: Duration = Duration::from_secs(1);

/// Time for which history that is on its way from one neighbor is not asked of another one.
const HISTORY_WAIT: Duration = Duration::from_secs(60);

/// Time between two warnings that no hole could be punched.
const NO_HOLE_PAUSE: Duration = Duration::from_secs(300);

/// A request of the protocol that is not answered yet.
pub(crate) struct Pending {
    pub(crate) to: NodeId,
    pub(crate) request: Request,
    pub(crate) since: Instant,
}

/// What the node knows of its peers.
pub(crate) struct Peers {
    pub(crate) neighbors: Peering,
    /// Requests of the protocol that are not answered yet.
    pub(crate) requests: BTreeMap<RequestId, Pending>,
    /// libp2p names of the connected neighbors.
    pub(crate) links: BTreeMap<NodeId, PeerId>,
    /// The nodes with a connection. With a graph, not all of them have a link.
    pub(crate) connected: BTreeSet<NodeId>,
    pub(crate) door: Door,
    pub(crate) revocations: Revocations,
    /// The last request for addresses to each neighbor, until it is answered.
    pub(super) asked_addresses: BTreeMap<NodeId, RequestId>,
    pub(crate) friends: friends::Friends,
    /// Whether the run's creator has gone on with another project.
    pub(crate) is_superseded: bool,
    /// Whether this node's script has its last model, so that other members may leave.
    pub(crate) are_needless: bool,
    /// The number of a later training, from 0, if a peer has shown the creator's run for that.
    pub(crate) later_training: Option<u32>,
    /// The nodes of whose refusal the user was told.
    pub(super) told_refused: BTreeSet<NodeId>,
    pub(super) offences: BTreeMap<NodeId, u32>,
    budget: Budget,
    /// Requests of peers that have used up their budget.
    postponed: Postponed<(Vec<u8>, ResponseToken)>,
    /// Nodes of other runs. This node does not look for them.
    pub(crate) other_runs: BTreeSet<NodeId>,
    /// Peers that exchange nothing with this node: relays, other versions and other programs.
    pub(super) foreign: BTreeSet<PeerId>,
    /// Nodes of other runs whose links are still open, and when these links are closed.
    pub(crate) refused: BTreeMap<NodeId, Instant>,
    /// Peers that were found and then dialed.
    sought: BTreeSet<PeerId>,
    /// The sought peers whose last dial has failed. Meanwhile, the node looks for others.
    pub(super) unanswering: BTreeSet<PeerId>,
    /// Last addresses of the run's nodes; `None` without a data directory.
    pub(crate) book: Option<AddressBook>,
    pub(super) hosts: Hosts,
    seek_at: Instant,
    /// Why peers cannot be reached, as the user was told since their last connection. A reason is told once.
    pub(super) unreachable: BTreeSet<(String, String)>,
    /// When the user was last told that no hole could be punched.
    told_no_hole: Option<Instant>,
}

/// Tells the user that a meeting through a public relay has led to nothing.
pub(crate) fn tell_no_hole() {
    say!("warning: a friend cannot connect: {NO_HOLE}. {REMEDIES}");
}

impl Peers {
    /// Whether a request is worth its answer. On a slow line, copies of an answer would hold each other up.
    pub(crate) fn may_ask(&self, to: NodeId, request: &Request) -> bool {
        let is_history = matches!(request, Request::History { .. });
        let mut same = self.requests.values().filter(|pending| pending.request == *request);
        !same.any(|pending| {
            pending.to == to || (is_history && pending.since.elapsed() < HISTORY_WAIT)
        })
    }

    pub(crate) fn new(neighbors: Peering, door: Door, directory: Option<&Path>) -> Peers {
        Peers {
            book: directory.map(AddressBook::read),
            hosts: Hosts::default(),
            seek_at: Instant::now(),
            unreachable: BTreeSet::new(),
            told_no_hole: None,
            foreign: BTreeSet::new(),
            neighbors,
            door,
            revocations: Revocations::default(),
            asked_addresses: BTreeMap::new(),
            friends: Default::default(),
            is_superseded: false,
            are_needless: false,
            later_training: None,
            told_refused: BTreeSet::new(),
            requests: BTreeMap::new(),
            links: BTreeMap::new(),
            connected: BTreeSet::new(),
            offences: BTreeMap::new(),
            budget: Budget::default(),
            postponed: Postponed::new(),
            other_runs: BTreeSet::new(),
            refused: BTreeMap::new(),
            sought: BTreeSet::new(),
            unanswering: BTreeSet::new(),
        }
    }
}

impl Peers {
    pub(crate) fn seek(&mut self, network: &mut Network) {
        match &self.neighbors {
            Peering::Only(neighbors) => {
                for (node, addresses) in neighbors {
                    if let Some(peer) = peer_of(*node) {
                        network.want(peer, addresses.clone());
                    }
                }
            }
            Peering::Found { addresses, .. } => {
                for address in addresses {
                    network.want_address(address.clone());
                }
            }
        }
    }

    /// Saves the addresses of other nodes.
    pub(crate) fn save_peers_if_due(&mut self, disk: &mut Disk<DiskResult>) {
        if let Some((path, text)) = self.book.as_mut().and_then(AddressBook::due) {
            disk.save(path, text);
        }
    }

    /// Notes that a link has come or gone. The node may need other peers now, or can ask for them.
    pub(crate) fn seek_soon(&mut self) {
        self.seek_at = self.seek_at.min(Instant::now() + SEEK_SOON);
    }

    /// The number of peers that were sought, and whose last dial has not failed.
    fn sought_len(&self) -> usize {
        self.sought.difference(&self.unanswering).count()
    }

    /// Whether this node would dial a peer, if it opens `target` connections besides its edges.
    fn has_place_for(&self, protocol: &Protocol, peer: PeerId, target: usize) -> bool {
        let Some(node) = node_of(peer) else { return self.sought_len() < target };
        let is_welcome = !self.is_settled() || is_kept(protocol, &node);
        has_edge(protocol, &node) || (is_welcome && self.sought_len() < target)
    }

    /// Looks for peers at their last addresses, while the node has too few.
    pub(crate) fn seek_again(&mut self, protocol: &Protocol, network: &mut Network) {
        let Peering::Found { target, .. } = self.neighbors else { return };
        if Instant::now() < self.seek_at {
            return;
        }
        self.release_hosts(protocol, network);
        let is_beginning = protocol.certified() == 0 && self.lacks_hosts(protocol);
        let is_urgent = is_beginning || self.lacks_edges(protocol);
        self.seek_at = Instant::now() + if is_urgent { SEEK_EDGES_EVERY } else { SEEK_EVERY };
        self.ask_addresses(protocol, network, target);
        let Some(book) = &self.book else { return };
        for (peer, addresses) in book.peers() {
            if !self.has_place_for(protocol, *peer, target) {
                continue;
            }
            let is_free = !network.is_banned(*peer) && !network.is_connected(*peer);
            if is_free && self.sought.insert(*peer) {
                network.want_again(*peer, addresses.clone());
            }
        }
    }

    /// Whether an edge of this node in the run's graph has no link.
    pub(super) fn lacks_edges(&self, protocol: &Protocol) -> bool {
        let Some(graph) = &protocol.manifest().graph else { return false };
        let is_linked = |place| self.links.keys().any(|node| graph.place_of(node) == place);
        !graph.neighbors(graph.place_of(&protocol.id())).all(|(place, _)| is_linked(place))
    }

    /// Tells the user about a failure, unless that was said before.
    fn warn_once(&mut self, about: String, reason: &str, hint: &str) {
        if self.unreachable.contains(&(about.clone(), reason.to_owned())) {
            debug!("{about}: {reason}");
            return;
        }
        warn!("{about}: {reason} ({hint})");
        if self.unreachable.len() < OTHERS_MAX {
            self.unreachable.insert((about, reason.to_owned()));
        }
    }

    /// Takes a network event that the protocol need not know.
    pub(crate) fn on_notice(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        age: Duration,
        event: NetworkEvent,
    ) {
        match event {
            // The user is told all addresses together.
            NetworkEvent::Listening(address) => debug!(%address, "listener"),
            NetworkEvent::ListenFailed { addresses, reason } => {
                error!(?addresses, reason, "a listener stopped");
            }
            NetworkEvent::BadPeer { peer, reason } => {
                warn!(%peer, ?reason, "a peer sent data that are no frame; connection closed");
                network.ban(peer, BAN);
            }
            NetworkEvent::Discovered { peer, addresses } => {
                self.on_discovered(protocol, network, peer, addresses)
            }
            NetworkEvent::Identified { peer, addresses, agent, exchanges } => {
                self.on_identified(protocol, network, peer, addresses, &agent, exchanges);
            }
            NetworkEvent::ReservationFailed { relay, reason } => {
                self.warn_once(
                    format!("no reservation at relay {relay}"),
                    &reason,
                    reservation_hint(&reason),
                );
            }
            NetworkEvent::NoHole { peer, retry_in } => {
                self.give_up(network, peer, retry_in);
                self.on_no_hole(protocol, peer);
            }
            NetworkEvent::DialFailed { peer: Some(peer), reason, retry_in, .. }
                if self.may_be_away(protocol, network, age, peer) =>
            {
                debug!(%peer, reason, "cannot reach a peer");
                self.give_up(network, peer, retry_in);
            }
            NetworkEvent::DialFailed { peer, address, reason, hint, retry_in } => {
                if let Some(peer) = peer {
                    self.give_up(network, peer, retry_in);
                }
                let about = match (address, peer) {
                    (Some(address), _) => address.to_string(),
                    (None, Some(peer)) => peer.to_string(),
                    (None, None) => "a peer".into(),
                };
                self.warn_once(format!("cannot reach {about}"), &reason, hint);
            }
            NetworkEvent::Connected { .. }
            | NetworkEvent::Disconnected { .. }
            | NetworkEvent::Frame { .. }
            | NetworkEvent::Request { .. }
            | NetworkEvent::Response { .. } => {}
        }
    }

    /// Tells the user that no direct connection is possible. Between two members that have other neighbors, it is not needed.
    fn on_no_hole(&mut self, protocol: &Protocol, peer: PeerId) {
        let is_member =
            node_of(peer).is_some_and(|node| protocol.state().roster().origin(&node).is_some());
        let is_told = self.told_no_hole.is_some_and(|told| told.elapsed() < NO_HOLE_PAUSE);
        if is_told || (is_member && !self.links.is_empty()) {
            return debug!(%peer, "{NO_HOLE}");
        }
        self.told_no_hole = Some(Instant::now());
        tell_no_hole();
    }

    /// Forgets a connection. Returns whether the peer had a link.
    pub(crate) fn on_disconnected(&mut self, peer: PeerId, reason: &DownReason) -> bool {
        if matches!(reason, DownReason::Finished) {
            self.sought.remove(&peer);
        }
        let Some(node) = node_of(peer) else { return false };
        self.connected.remove(&node);
        // The peer may have shown its ticket on the connection that replaces this one.
        if !matches!(reason, DownReason::Replaced) {
            self.door.forget(&node);
        }
        self.asked_addresses.remove(&node);
        self.offences.remove(&node);
        self.postponed.forget(peer);
        self.links.remove(&node).is_some()
    }

    /// Whether the user need not care that a peer cannot be reached. Members leave a finished run, and fixed neighbors start one
    /// after another. Peers that were found by themselves come and go, which matters only if the node is alone.
    fn may_be_away(
        &self,
        protocol: &Protocol,
        network: &Network,
        age: Duration,
        peer: PeerId,
    ) -> bool {
        let is_fixed = matches!(self.neighbors, Peering::Only(_));
        protocol.is_finished()
            || self.are_needless
            // The others begin the run of a later training when their scripts do.
            || ((is_fixed || protocol.manifest().earlier_trainings > 0) && age < GONE)
            || !(network.is_named(peer) || self.links.is_empty())
    }

    /// The node of this peer, if this node talks to it.
    pub(crate) fn neighbor(&self, peer: PeerId) -> Option<NodeId> {
        let node = node_of(peer)?;
        match &self.neighbors {
            Peering::Only(neighbors) => neighbors.contains_key(&node).then_some(node),
            Peering::Found { .. } => Some(node),
        }
    }

    pub(crate) fn on_discovered(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        peer: PeerId,
        addresses: Vec<Multiaddr>,
    ) {
        let Peering::Found { target, .. } = self.neighbors else { return };
        let is_other = node_of(peer).is_some_and(|node| self.other_runs.contains(&node));
        let is_other = is_other || self.foreign.contains(&peer);
        if is_other || network.is_banned(peer) || self.sought.contains(&peer) {
            return;
        }
        if self.has_place_for(protocol, peer, target) && self.sought.len() < OTHERS_MAX {
            debug!(%peer, "found a peer");
            self.sought.insert(peer);
            network.want(peer, addresses);
        }
    }

    fn on_identified(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        peer: PeerId,
        addresses: Vec<Multiaddr>,
        agent: &str,
        exchanges: bool,
    ) {
        let Some(node) = node_of(peer) else { return };
        if exchanges {
            let is_member = protocol.state().roster().origin(&node).is_some();
            if let Some(book) = &mut self.book
                && !self.other_runs.contains(&node)
            {
                book.note(peer, addresses, is_member);
            }
            return;
        }
        // Local networks have nodes of other programs, and relays take part in no run.
        self.forget_found(network, peer);
        let is_new = self.foreign.len() < OTHERS_MAX && self.foreign.insert(peer);
        if is_new && let Some(problem) = crate::net::other_release(agent) {
            warn!("{peer} {problem}");
        }
    }

    /// Closes the links to nodes of other runs, after these had time to learn the reason.
    pub(crate) fn close_refused(&mut self, network: &mut Network) {
        let now = Instant::now();
        let due: Vec<NodeId> =
            self.refused.iter().filter(|(_, due)| **due <= now).map(|(node, _)| *node).collect();
        for node in due {
            self.refused.remove(&node);
            let Some(peer) = peer_of(node) else { continue };
            network.disconnect(peer);
            self.forget_found(network, peer);
        }
    }

    /// Gives up a peer that was found, after it could not be reached several times. It is found again when it is back.
    fn give_up(&mut self, network: &mut Network, peer: PeerId, retry_in: Option<Duration>) {
        if self.sought.contains(&peer) && self.unanswering.insert(peer) {
            self.seek_soon();
        }
        if retry_in.is_some_and(|pause| pause >= GONE) {
            self.forget_found(network, peer);
            if let Some(book) = &mut self.book {
                book.put_last(peer);
            }
        }
    }

    /// Forgets a peer that was found, so that the node can look for another one.
    pub(super) fn forget_found(&mut self, network: &mut Network, peer: PeerId) {
        self.unanswering.remove(&peer);
        if self.sought.remove(&peer) {
            network.unwant(peer);
        }
    }

    /// Charges the peer's budget with these bytes. If a stranger has spent far too much, disconnects it and returns
    /// `false`.
    pub(crate) fn afford(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        to: NodeId,
        bytes: usize,
    ) -> bool {
        let (is_member, now) = (self.is_known(protocol, &to), Instant::now());
        self.budget.spend(to, is_member, bytes, now);
        let is_overdrawn = self.budget.is_overdrawn(&to, is_member, now);
        if is_overdrawn && !is_member {
            warn!("{} used more than the budget of a stranger; connection closed", name_of(&to));
            self.refuse(network, to);
        }
        !is_overdrawn || is_member
    }

    /// Whether a piece of a large record fits a peer's budget. Then it is charged, at a discount: a late node is a stranger until it
    /// has caught up with the run.
    pub(crate) fn affords_piece(&mut self, protocol: &Protocol, to: NodeId, bytes: usize) -> bool {
        let (is_member, now) = (self.is_known(protocol, &to), Instant::now());
        const PIECE_DISCOUNT: usize = 8;
        let fits = self.budget.wait(&to, is_member, now).is_zero();
        self.budget.spend(to, is_member, if fits { bytes / PIECE_DISCOUNT } else { 0 }, now);
        fits
    }

    /// Returns a request if it may be answered now. Otherwise keeps it until the peer's budget allows that.
    pub(crate) fn charge_request(
        &mut self,
        protocol: &Protocol,
        peer: PeerId,
        bytes: Vec<u8>,
        token: ResponseToken,
    ) -> Option<(Vec<u8>, ResponseToken)> {
        let now = Instant::now();
        if let Some(node) = node_of(peer) {
            let is_member = self.is_known(protocol, &node);
            self.budget.spend(node, is_member, budget::REQUEST, now);
        }
        let wait = node_of(peer).map_or(Duration::ZERO, |node| {
            self.budget.wait(&node, self.is_known(protocol, &node), now)
        });
        if wait.is_zero() {
            return Some((bytes, token));
        }
        self.postponed.push(peer, now + wait, (bytes, token));
        None
    }

    /// Takes a postponed request that may be answered by now.
    pub(crate) fn next_postponed(&mut self) -> Option<(PeerId, Vec<u8>, ResponseToken)> {
        let (peer, (bytes, token)) = self.postponed.pop_due(Instant::now())?;
        Some((peer, bytes, token))
    }

    /// Sends an answer, and returns its length.
    pub(crate) fn answer(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        peer: PeerId,
        token: ResponseToken,
        response: Response,
    ) -> usize {
        let answer = response.encode();
        let len = answer.len();
        if let Some(node) = node_of(peer) {
            let is_member = self.is_known(protocol, &node);
            self.budget.spend(node, is_member, len, Instant::now());
        }
        if let Err(error) = network.respond(token, answer) {
            debug!(%peer, %error, "an answer was not sent");
        }
        len
    }

    /// Whether this node would be a neighbor of any other that it could reach.
    pub(crate) fn seeks_more(&self) -> bool {
        matches!(self.neighbors, Peering::Found { target, .. } if self.links.len() < target)
    }
}

/// The neighbors of a node.
#[derive(Clone, Debug)]
pub enum Peering {
    /// Only the neighbors in a graph.
    Only(BTreeMap<NodeId, Vec<Multiaddr>>),
    /// Any peers that the node finds, up to a number of connections.
    Found {
        /// Number of connections that this node opens itself. It accepts more.
        target: usize,
        /// Addresses of the first peers to contact.
        addresses: Vec<Multiaddr>,
    },
}
