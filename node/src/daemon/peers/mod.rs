//! Peers: which ones the node talks to, what each may cost, and what the node answers.

pub(crate) mod address_book;
pub(crate) mod admission;
pub(super) mod budget;
pub(crate) mod other_runs;
pub(crate) mod presence;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::{Height, NodeId};
use rumormill::protocol::message::{Request, Response};
use rumormill::protocol::{CatchUp, Input, Offence};
use tracing::{debug, error, info, warn};

use crate::daemon::peers::address_book::AddressBook;
use crate::daemon::peers::budget::Budget;
use crate::daemon::report::status::name_of;
use crate::daemon::setup::{DaemonError, Peering};
use crate::daemon::sync::download;
use crate::daemon::{Daemon, DiskResult};
use crate::net::{DownReason, NetworkEvent, RequestId, ResponseToken, reservation_hint};
use crate::storage::file::write_atomically;
use crate::storage::identity::{node_of, peer_of};

/// Number of statements against the protocol that a peer may make before it loses its connection. An honest peer makes
/// none. A few are tolerated, so that a bug does not end a run.
const OFFENCES_MAX: u32 = 4;

/// How long a peer that broke the protocol is banned.
const BAN: Duration = Duration::from_secs(60);

/// Maximum number of nodes of other runs that are remembered.
pub(super) const OTHERS_MAX: usize = 1024;

/// If the pause before the next dial is at least this long, a peer that was found counts as gone.
const GONE: Duration = Duration::from_secs(10);

/// Time after which the node looks for lost peers at their last addresses again.
const SEEK_EVERY: Duration = Duration::from_secs(10);

/// Maximum number of bytes of history in one answer. It is well below the network's limit.
const HISTORY_BYTES: usize = 1 << 19;

/// Time for which history that is on its way from one neighbor is not asked of another one.
const HISTORY_WAIT: Duration = Duration::from_secs(60);

/// A request of the protocol that is not answered yet.
pub(super) struct Pending {
    pub(super) to: NodeId,
    pub(super) request: Request,
    pub(super) since: Instant,
}

/// What the node knows of its peers.
pub(super) struct Peers {
    pub(super) neighbors: Peering,
    /// Requests of the protocol that are not answered yet.
    pub(super) requests: BTreeMap<RequestId, Pending>,
    /// libp2p names of the connected neighbors.
    pub(super) links: BTreeMap<NodeId, PeerId>,
    offences: BTreeMap<NodeId, u32>,
    budget: Budget,
    /// Requests of peers that have used up their budget, and when they are answered. One per peer.
    postponed: BTreeMap<PeerId, (Instant, Vec<u8>, ResponseToken)>,
    /// Nodes of other runs. This node does not look for them.
    pub(super) other_runs: BTreeSet<NodeId>,
    /// Peers that exchange nothing with this node: relays, other versions and other programs.
    foreign: BTreeSet<PeerId>,
    /// Nodes of other runs whose links are still open, and when these links are closed.
    pub(super) refused: BTreeMap<NodeId, Instant>,
    /// Peers that were found and then dialed.
    sought: BTreeSet<PeerId>,
    /// Last addresses of the run's nodes; `None` without a data directory.
    pub(super) book: Option<AddressBook>,
    seek_at: Instant,
    /// Why peers cannot be reached, as the user was told since their last connection. A reason is told once.
    unreachable: BTreeSet<(String, String)>,
}

impl Peers {
    /// Whether a request is worth its answer. On a slow line, copies of an answer would hold each other up.
    pub(super) fn may_ask(&self, to: NodeId, request: &Request) -> bool {
        let is_history = matches!(request, Request::History { .. });
        let mut same = self.requests.values().filter(|pending| pending.request == *request);
        !same.any(|pending| {
            pending.to == to || (is_history && pending.since.elapsed() < HISTORY_WAIT)
        })
    }

    pub(super) fn new(neighbors: Peering, directory: Option<&Path>) -> Peers {
        Peers {
            book: directory.map(AddressBook::read),
            seek_at: Instant::now(),
            unreachable: BTreeSet::new(),
            foreign: BTreeSet::new(),
            neighbors,
            requests: BTreeMap::new(),
            links: BTreeMap::new(),
            offences: BTreeMap::new(),
            budget: Budget::default(),
            postponed: BTreeMap::new(),
            other_runs: BTreeSet::new(),
            refused: BTreeMap::new(),
            sought: BTreeSet::new(),
        }
    }
}

impl Daemon {
    /// Sets the node's neighbors, if their addresses became known only after its start.
    pub fn set_neighbors(&mut self, neighbors: Peering) {
        self.peers.neighbors = neighbors;
        self.seek();
        self.besiege();
    }

    pub(super) fn seek(&mut self) {
        match &self.peers.neighbors {
            Peering::Only(neighbors) => {
                for (node, addresses) in neighbors {
                    if let Some(peer) = peer_of(*node) {
                        self.network.want(peer, addresses.clone());
                    }
                }
            }
            Peering::Found { addresses, .. } => {
                for address in addresses {
                    self.network.want_address(address.clone());
                }
            }
        }
    }

    /// Saves a small file of the data directory without waiting for the disk. The node can do without it.
    pub(super) fn save(&mut self, path: PathBuf, text: String) {
        self.disk.run(move |_| {
            if let Err(error) = write_atomically(&path, text) {
                warn!("{error:#}; the node goes on without this file");
            }
            None
        });
    }

    /// Saves the addresses of other nodes.
    pub(super) fn save_peers_if_due(&mut self) {
        if let Some((path, text)) = self.peers.book.as_mut().and_then(AddressBook::due) {
            self.save(path, text);
        }
    }

    /// Looks for peers at their last addresses, while the node has too few.
    pub(super) fn seek_again(&mut self) {
        let Peering::Found { target, .. } = self.peers.neighbors else { return };
        if Instant::now() < self.peers.seek_at {
            return;
        }
        self.peers.seek_at = Instant::now() + SEEK_EVERY;
        self.ask_addresses(target);
        let Some(book) = &self.peers.book else { return };
        for (peer, addresses) in book.peers() {
            if self.peers.sought.len() >= target {
                break;
            }
            let is_free = !self.network.is_banned(*peer) && !self.network.is_connected(*peer);
            if is_free && self.peers.sought.insert(*peer) {
                self.network.want_again(*peer, addresses.clone());
            }
        }
    }

    /// Tells the user about a failure, unless that was said before.
    fn warn_once(&mut self, about: String, reason: &str, hint: &str) {
        if self.peers.unreachable.contains(&(about.clone(), reason.to_owned())) {
            debug!("{about}: {reason}");
            return;
        }
        warn!("{about}: {reason} ({hint})");
        if self.peers.unreachable.len() < OTHERS_MAX {
            self.peers.unreachable.insert((about, reason.to_owned()));
        }
    }

    pub(super) fn on_network(&mut self, event: NetworkEvent) -> Result<(), DaemonError> {
        match event {
            // The user is told all addresses together.
            NetworkEvent::Listening(address) => debug!(%address, "listener"),
            NetworkEvent::ListenFailed { addresses, reason } => {
                error!(?addresses, reason, "a listener stopped");
            }
            NetworkEvent::Connected { peer, address } => {
                debug!(%peer, %address, "connected");
                let name = peer.to_string();
                self.peers.unreachable.retain(|(about, _)| !about.ends_with(&name));
                if let Some(node) = self.neighbor(peer) {
                    self.on_connected(node, peer)?;
                }
            }
            NetworkEvent::Disconnected { peer, reason } => {
                debug!(%peer, %reason, "disconnected");
                if let Some(node) = node_of(peer) {
                    if self.peers.links.remove(&node).is_some() {
                        self.on_absent(node);
                    }
                    self.door.forget(&node);
                    self.peers.offences.remove(&node);
                    self.peers.postponed.remove(&peer);
                    self.feed(Input::Disconnected(node))?;
                }
                if matches!(reason, DownReason::Finished) {
                    self.peers.sought.remove(&peer);
                }
            }
            NetworkEvent::Frame { peer, bytes } => self.on_frame(peer, bytes)?,
            NetworkEvent::BadPeer { peer, reason } => {
                warn!(%peer, ?reason, "a peer sent data that are no frame; connection closed");
                self.network.ban(peer, BAN);
            }
            NetworkEvent::Discovered { peer, addresses } => self.on_discovered(peer, addresses),
            NetworkEvent::Identified { peer, addresses, agent, exchanges } => {
                self.on_identified(peer, addresses, &agent, exchanges);
            }
            NetworkEvent::ReservationFailed { relay, reason } => {
                self.warn_once(
                    format!("no reservation at relay {relay}"),
                    &reason,
                    reservation_hint(&reason),
                );
            }
            NetworkEvent::DialFailed { peer: Some(peer), reason, retry_in, .. }
                if self.may_be_away(peer) =>
            {
                debug!(%peer, reason, "cannot reach a peer");
                self.give_up(peer, retry_in);
            }
            NetworkEvent::DialFailed { peer, address, reason, hint, retry_in } => {
                if let Some(peer) = peer {
                    self.give_up(peer, retry_in);
                }
                let about = match (address, peer) {
                    (Some(address), _) => address.to_string(),
                    (None, Some(peer)) => peer.to_string(),
                    (None, None) => "a peer".into(),
                };
                self.warn_once(format!("cannot reach {about}"), &reason, hint);
            }
            NetworkEvent::Request { peer, bytes, token } => {
                self.serve_in_turn(peer, bytes, token);
            }
            NetworkEvent::Response { id, result, peer, .. } => {
                let answer = result.as_deref().ok();
                if self.on_twin(id, answer)? || self.on_addresses(peer, id, answer) {
                    return Ok(());
                }
                let Some(Pending { to: from, .. }) = self.peers.requests.remove(&id) else {
                    return self.on_chunk(id, result.ok());
                };
                let response = match result {
                    Ok(bytes) => match Response::decode(&bytes) {
                        Ok(response) => Some(response),
                        Err(error) => {
                            self.on_offence(from, &Offence::Undecodable(error.to_string()));
                            None
                        }
                    },
                    Err(error) => {
                        debug!(%error, "no answer");
                        None
                    }
                };
                if let Some(Response::HistoryFrom(first)) = response
                    && self.config.catch_up == CatchUp::History
                {
                    warn!(
                        "peer {peer} keeps the history from height {first} on only, but this node \
                         has {} heights; leave out --catch-up history, or connect to a peer with \
                         retain_heights = 0",
                        self.protocol.certified()
                    );
                }
                self.feed(Input::Response { from, response })?;
            }
        }
        Ok(())
    }

    /// Whether the user need not care that a peer cannot be reached. Members leave a finished run, and fixed neighbors start one
    /// after another. Peers that were found by themselves come and go, which matters only if the node is alone.
    fn may_be_away(&self, peer: PeerId) -> bool {
        let is_fixed = matches!(self.peers.neighbors, Peering::Only(_));
        self.protocol.is_finished()
            || (is_fixed && self.life.started.elapsed() < GONE)
            || !(self.network.is_named(peer) || self.peers.links.is_empty())
    }

    /// The node of this peer, if this node talks to it.
    fn neighbor(&self, peer: PeerId) -> Option<NodeId> {
        let node = node_of(peer)?;
        match &self.peers.neighbors {
            Peering::Only(neighbors) => neighbors.contains_key(&node).then_some(node),
            Peering::Found { .. } => Some(node),
        }
    }

    pub(super) fn on_discovered(&mut self, peer: PeerId, addresses: Vec<Multiaddr>) {
        let Peering::Found { target, .. } = self.peers.neighbors else { return };
        let is_other = node_of(peer).is_some_and(|node| self.peers.other_runs.contains(&node));
        let is_other = is_other || self.peers.foreign.contains(&peer);
        if is_other || self.network.is_banned(peer) || self.peers.sought.contains(&peer) {
            return;
        }
        if self.peers.sought.len() < target {
            info!(%peer, "found a peer");
            self.peers.sought.insert(peer);
            self.network.want(peer, addresses);
        }
    }

    fn on_identified(
        &mut self,
        peer: PeerId,
        addresses: Vec<Multiaddr>,
        agent: &str,
        exchanges: bool,
    ) {
        let Some(node) = node_of(peer) else { return };
        if exchanges {
            let is_member = self.protocol.state().roster().origin(&node).is_some();
            if let Some(book) = &mut self.peers.book
                && !self.peers.other_runs.contains(&node)
            {
                book.note(peer, addresses, is_member);
            }
            return;
        }
        // Local networks have nodes of other programs, and relays take part in no run.
        self.forget_found(peer);
        let is_new = self.peers.foreign.len() < OTHERS_MAX && self.peers.foreign.insert(peer);
        if is_new && agent.starts_with("rumormill/") {
            warn!(
                "{peer} runs {agent}, this is rumormill/{}: they cannot talk to each other; install the \
                 same version on both machines",
                env!("CARGO_PKG_VERSION")
            );
        }
    }

    pub(super) fn on_offence(&mut self, node: NodeId, offence: &Offence) {
        let Some(peer) = peer_of(node) else { return };
        let count = self.peers.offences.entry(node).or_insert(0);
        *count += 1;
        if *count == 1 {
            warn!(%peer, ?offence, "a peer broke the protocol");
            if matches!(offence, Offence::FalseHistory(_)) {
                warn!(
                    "this peer lies, or has another history of this run. {}",
                    super::TWO_HISTORIES
                );
            }
        }
        if *count > OFFENCES_MAX || matches!(offence, Offence::Undecodable(_)) {
            self.peers.offences.remove(&node);
            warn!(%peer, "connection closed, peer avoided for {} s", BAN.as_secs());
            self.refuse(node);
        }
    }

    /// Closes the links to nodes of other runs, after these had time to learn the reason.
    pub(super) fn close_refused(&mut self) {
        let now = Instant::now();
        let due: Vec<NodeId> = self
            .peers
            .refused
            .iter()
            .filter(|(_, due)| **due <= now)
            .map(|(node, _)| *node)
            .collect();
        for node in due {
            self.peers.refused.remove(&node);
            let Some(peer) = peer_of(node) else { continue };
            self.network.disconnect(peer);
            self.forget_found(peer);
        }
    }

    /// Gives up a peer that was found, after it could not be reached several times. It is found again when it is back.
    fn give_up(&mut self, peer: PeerId, retry_in: Option<Duration>) {
        if retry_in.is_some_and(|pause| pause >= GONE) {
            self.forget_found(peer);
            if let Some(book) = &mut self.peers.book {
                book.put_last(peer);
            }
        }
    }

    /// Forgets a peer that was found, so that the node can look for another one.
    fn forget_found(&mut self, peer: PeerId) {
        if self.peers.sought.remove(&peer) {
            self.network.unwant(peer);
        }
    }

    pub(super) fn refuse(&mut self, node: NodeId) {
        if let Some(peer) = peer_of(node) {
            self.network.ban(peer, BAN);
            self.forget_found(peer);
        }
    }

    /// Charges the peer's budget with these bytes. If a stranger has spent far too much, disconnects it and returns
    /// `false`.
    pub(super) fn afford(&mut self, to: NodeId, bytes: usize) -> bool {
        let (is_member, now) =
            (self.protocol.state().roster().origin(&to).is_some(), Instant::now());
        self.peers.budget.spend(to, is_member, bytes, now);
        let is_overdrawn = self.peers.budget.is_overdrawn(&to, is_member, now);
        if is_overdrawn && !is_member {
            warn!("{} used more than the budget of a stranger; connection closed", name_of(&to));
            self.refuse(to);
        }
        !is_overdrawn || is_member
    }

    /// Answers a request, now or when the peer's budget allows it.
    fn serve_in_turn(&mut self, peer: PeerId, bytes: Vec<u8>, token: ResponseToken) {
        let now = Instant::now();
        if let Some(node) = node_of(peer) {
            let is_member = self.protocol.state().roster().origin(&node).is_some();
            self.peers.budget.spend(node, is_member, budget::REQUEST, now);
        }
        let wait = node_of(peer).map_or(Duration::ZERO, |node| {
            self.peers.budget.wait(
                &node,
                self.protocol.state().roster().origin(&node).is_some(),
                now,
            )
        });
        if wait.is_zero() {
            return self.serve(peer, &bytes, token);
        }
        // If the peer asks again in the meantime, its first request gets no answer.
        self.peers.postponed.insert(peer, (now + wait, bytes, token));
    }

    pub(super) fn serve_postponed(&mut self) {
        let now = Instant::now();
        let due = self.peers.postponed.iter().filter(|(_, (due, ..))| *due <= now);
        let due: Vec<PeerId> = due.map(|(peer, _)| *peer).collect();
        for peer in due {
            if let Some((_, bytes, token)) = self.peers.postponed.remove(&peer) {
                self.serve(peer, &bytes, token);
            }
        }
    }

    fn serve(&mut self, peer: PeerId, bytes: &[u8], token: ResponseToken) {
        let Some(node) = node_of(peer) else { return };
        let response = match Request::decode(bytes) {
            Ok(Request::Pass(pass)) => self.on_pass(node, &pass),
            Ok(_) if !self.admits(&node) => Response::Private,
            Ok(Request::Addresses) => self.member_addresses(),
            Ok(Request::Manifest) => Response::Manifest(Box::new(self.protocol.manifest().clone())),
            Ok(Request::Founders) => Response::Founders(self.protocol.state().founding().cloned()),
            Ok(Request::Headers { from }) => {
                Response::Headers(self.protocol.deciding().headers(Height(from)))
            }
            Ok(Request::Here { process }) => self.meet_process(node, process),
            // History is read from the disk.
            Ok(Request::History { from }) => {
                return self.disk.run(move |store| {
                    let response = match store.first() {
                        first if from < first => Response::HistoryFrom(first),
                        _ => Response::History(store.history(from, HISTORY_BYTES)),
                    };
                    Some(DiskResult::Answer { peer, token, response })
                });
            }
            Ok(Request::Checkpoint { certified, part, offset }) => {
                self.models.downloads.note(
                    Height(certified),
                    self.protocol.certified(),
                    Instant::now(),
                );
                let directory = self
                    .models
                    .checkpoints
                    .as_ref()
                    .map(|checkpoints| checkpoints.directory.clone());
                return self.disk.run(move |_| {
                    let path = directory
                        .map(|directory| download::path_of(&directory, Height(certified), part));
                    let read = path.and_then(|path| download::chunk(&path, offset).ok());
                    let response = read.map_or(Response::Nothing, |(total, bytes)| {
                        Response::Checkpoint { total, bytes }
                    });
                    Some(DiskResult::Answer { peer, token, response })
                });
            }
            Err(error) => {
                self.on_offence(node, &Offence::Undecodable(error.to_string()));
                Response::Nothing
            }
        };
        self.answer(peer, token, response);
    }

    pub(super) fn answer(&mut self, peer: PeerId, token: ResponseToken, response: Response) {
        let response = match (&mut self.faults.saboteur, response) {
            (Some(saboteur), Response::History(heights)) => {
                Response::History(saboteur.history(heights))
            }
            (Some(saboteur), Response::Checkpoint { total, bytes }) => {
                Response::Checkpoint { total, bytes: saboteur.checkpoint(bytes) }
            }
            (_, response) => response,
        };
        let answer = response.encode();
        if let Some(node) = node_of(peer) {
            let is_member = self.protocol.state().roster().origin(&node).is_some();
            self.peers.budget.spend(node, is_member, answer.len(), Instant::now());
        }
        if let Err(error) = self.network.respond(token, answer) {
            debug!(%peer, %error, "an answer was not sent");
        }
    }
}
