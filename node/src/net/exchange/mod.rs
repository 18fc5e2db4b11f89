//! The exchange protocol: one long-lived stream of frames in each direction of a link.
//!
//! A **link** is one connection to a peer. Its frames arrive in order and without gaps until the link ends. Both ends
//! see the end, whatever the cause. So state that is negotiated over a link (indices, deltas) lives exactly as long as
//! the link. For the same reason, a broken stream closes its connection.
//!
//! Two connections to one peer can exist if both ends dialed, or if a relayed connection became direct. One of them
//! becomes the link, and the other is closed. Both ends use the same rule:
//!
//! - A direct connection wins against a relayed one.
//! - If both ends dialed at about the same time, the connection that the smaller peer id dialed wins.
//! - Otherwise the newer connection wins, because the older one may belong to a process that no longer exists.
//!
//! AutoNAT calls a linked peer from a new port, to test one of its addresses. Such a call never becomes the link: frames
//! would be lost with the old one, and libp2p's client keeps a core busy for 5 s if a call ends before its test.
//!
//! The ends may disagree for a moment. Frames that arrive on a connection that is not the link are dropped. That
//! connection never becomes the link; it is closed instead.
//!
//! The protocol does not interpret the frames.

mod frame;
mod handler;
mod outbox;

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use libp2p::core::transport::PortUse;
use libp2p::core::{ConnectedPoint, Endpoint};
use libp2p::multiaddr::Protocol;
use libp2p::swarm::behaviour::{ConnectionClosed, ConnectionEstablished};
use libp2p::swarm::{
    CloseConnection, ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler,
    THandlerInEvent, THandlerOutEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, StreamProtocol};

use super::address::without_peer;
use super::{LinkStatus, NetworkEvent};
pub(super) use frame::FRAME_LEN_LIMIT;
pub use frame::FrameError;
pub use handler::Garbage;
use handler::{Handler, ToBehaviour};
use outbox::Outbox;

/// The protocol name that both ends negotiate. It changes whenever the framing changes.
pub(super) const PROTOCOL: StreamProtocol = StreamProtocol::new("/rumormill/exchange/2");

/// Two connections that both ends dialed within this time count as simultaneous. A guess: longer than two handshakes
/// over a slow path.
const SIMULTANEOUS: Duration = Duration::from_secs(5);

/// Connections per peer: the link, one that was replaced, and one that is still closing. Further ones are refused.
const CONNECTIONS_PER_PEER_MAX: usize = 3;

/// Limits per connection.
#[derive(Debug, Clone)]
pub(super) struct LinkLimits {
    pub(super) frame_len_max: usize,
    pub(super) queue_frames_max: usize,
    pub(super) queue_bytes_max: usize,
}

/// The exchange protocol of a swarm.
pub(super) struct Behaviour {
    local: PeerId,
    limits: LinkLimits,
    /// Whether this node tests the addresses of its peers. Its other dials to a linked peer then come from its listening port.
    calls_back: bool,
    /// Connections that are not established yet.
    starting: BTreeMap<ConnectionId, Starting>,
    peers: BTreeMap<PeerId, PeerState>,
    /// At most a few events per connection event: the swarm empties the queue before it handles the next one.
    events: VecDeque<ToSwarm<NetworkEvent, Infallible>>,
    waker: Option<Waker>,
    finishing: bool,
    /// Frames received on all links.
    pub(super) frames_in: u64,
}

/// Why a link ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DownReason {
    /// The peer closed its stream after its last frame: it stops, or no longer wants this link.
    #[error("the peer closed the link")]
    Finished,
    /// This node closed the connection.
    #[error("closed by this node")]
    Closed,
    /// The link moved to another connection. A `Connected` follows soon.
    #[error("replaced by another connection")]
    Replaced,
    /// The peer broke the protocol.
    #[error("protocol broken: {0}")]
    Garbage(Garbage),
    /// The connection or one of its streams broke.
    #[error("{0}")]
    Lost(String),
}

/// Why a frame was not queued. The link is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// There is no link to the peer.
    #[error("not connected")]
    NotConnected,
    /// The peer takes frames more slowly than they are sent.
    #[error("queue full: {frames} frames of {bytes} bytes wait")]
    QueueFull {
        /// Number of frames that wait.
        frames: usize,
        /// Number of bytes that wait.
        bytes: usize,
    },
    /// The peer would refuse the frame.
    #[error("frame of {len} bytes, allowed are 1 to {max}")]
    Length {
        /// The frame's length.
        len: usize,
        /// The limit.
        max: usize,
    },
}

#[derive(Default)]
struct PeerState {
    /// Connections in the order in which they were established. Their number is bounded by the connection limits.
    connections: Vec<Carrier>,
    /// The connection that is the link, after `Connected` was reported.
    link: Option<ConnectionId>,
    bytes_sent: u64,
    bytes_received: u64,
}

struct Starting {
    /// The queue of its handler.
    outbox: Arc<Outbox>,
    is_test: bool,
}

struct Carrier {
    id: ConnectionId,
    address: Multiaddr,
    outbox: Arc<Outbox>,
    ranking: Ranking,
    /// Whether this node has dialed it only to test the address.
    is_test: bool,
    /// Whether the peer has opened its stream on this connection.
    opened: bool,
    /// Why the connection is being closed, if it is. It is then ignored in the choice of a link.
    closing: Option<DownReason>,
    /// Whether a frame was dropped here. If so, the connection cannot become a link.
    tainted: bool,
    /// Whether the peer's stream has ended. `finished` is the same for this node's stream; see [`Behaviour::finish`].
    ended: bool,
    finished: bool,
}

/// The properties that decide between two connections.
#[derive(Debug, Clone, Copy)]
struct Ranking {
    relayed: bool,
    dialed_here: bool,
    established: Instant,
}

impl Behaviour {
    pub(super) fn new(local: PeerId, limits: LinkLimits, calls_back: bool) -> Self {
        Self {
            local,
            limits,
            calls_back,
            starting: BTreeMap::new(),
            peers: BTreeMap::new(),
            events: VecDeque::new(),
            waker: None,
            finishing: false,
            frames_in: 0,
        }
    }

    /// Queues a frame for the peer's link.
    pub(super) fn send(&mut self, peer: &PeerId, frame: Vec<u8>) -> Result<(), SendError> {
        let len = frame.len();
        let max = self.limits.frame_len_max;
        if len == 0 || len > max {
            return Err(SendError::Length { len, max });
        }
        self.link(peer).ok_or(SendError::NotConnected)?.outbox.push(frame)?;
        self.peers.entry(*peer).and_modify(|peer| peer.bytes_sent += len as u64);
        Ok(())
    }

    /// Closes all connections to the peer but its link.
    pub(super) fn close_others(&mut self, id: PeerId) {
        let Some(peer) = self.peers.get(&id) else { return };
        let others = peer.connections.iter().map(|connection| connection.id);
        let others: Vec<ConnectionId> =
            others.filter(|connection| peer.link != Some(*connection)).collect();
        for connection in others {
            self.close_connection(id, connection, DownReason::Replaced);
        }
        self.wake();
    }

    /// Closes the connection with which an address of the peer was tested.
    pub(super) fn end_test(&mut self, id: PeerId, address: &Multiaddr) {
        let address = without_peer(address.clone());
        let mut connections = self.peers.get(&id).into_iter().flat_map(|peer| &peer.connections);
        let test = connections.find(|it| it.is_test && without_peer(it.address.clone()) == address);
        if let Some(test) = test {
            self.events.push_back(close(id, CloseConnection::One(test.id)));
            self.wake();
        }
    }

    /// The peers that have a link.
    pub(super) fn linked(&self) -> Vec<PeerId> {
        self.peers.iter().filter(|(_, peer)| peer.link.is_some()).map(|(id, _)| *id).collect()
    }

    /// The link to a peer, without its round trip.
    pub(super) fn status(&self, peer: &PeerId) -> Option<LinkStatus> {
        let PeerState { bytes_sent, bytes_received, .. } = *self.peers.get(peer)?;
        let relayed = self.link(peer)?.ranking.relayed;
        Some(LinkStatus {
            node: peer.to_string(),
            relayed,
            round_trip_ms: None,
            bytes_sent,
            bytes_received,
        })
    }

    pub(super) fn is_linked(&self, peer: &PeerId) -> bool {
        self.link(peer).is_some()
    }

    /// Closes every stream after its last frame. The peers answer by closing the connections. So when no connection is
    /// left, every frame has arrived.
    pub(super) fn finish(&mut self) {
        self.finishing = true;
        for connection in self.peers.values().flat_map(|peer| &peer.connections) {
            connection.outbox.finish();
        }
    }

    /// Lets new connections carry frames again, after [`finish`](Self::finish).
    pub(super) fn resume(&mut self) {
        self.finishing = false;
        self.frames_in = 0;
    }

    fn link(&self, peer: &PeerId) -> Option<&Carrier> {
        let peer = self.peers.get(peer)?;
        let id = peer.link?;
        peer.connections.iter().find(|connection| connection.id == id)
    }

    /// Makes the handler of a new connection, unless the peer has too many connections.
    ///
    /// libp2p's own connection limits cannot check this, because they do not apply to wanted peers.
    fn handler(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        is_test: bool,
    ) -> Result<Handler, ConnectionDenied> {
        let limits = &self.limits;
        let max = CONNECTIONS_PER_PEER_MAX;
        if self.peers.get(&peer).is_some_and(|peer| peer.connections.len() >= max) {
            return Err(ConnectionDenied::new(format!("the peer already has {max} connections")));
        }
        let outbox = Arc::new(Outbox::new(limits.queue_frames_max, limits.queue_bytes_max));
        if self.finishing {
            outbox.finish();
        }
        self.starting.insert(id, Starting { outbox: outbox.clone(), is_test });
        Ok(if is_test {
            Handler::passive(outbox)
        } else {
            Handler::new(limits.frame_len_max, outbox)
        })
    }

    fn on_established(&mut self, event: ConnectionEstablished<'_>) {
        let Starting { outbox, is_test } = self
            .starting
            .remove(&event.connection_id)
            .expect("a handler was made for every connection that is established");
        let address = event.endpoint.get_remote_address().clone();
        let is_quic = address.iter().any(|part| part == Protocol::QuicV1);
        let ranking = Ranking {
            relayed: event.endpoint.is_relayed(),
            // In hole punching both ends dial. With TCP that is one connection, and one end was told to act as its listener.
            dialed_here: matches!(
                event.endpoint,
                ConnectedPoint::Dialer { role_override, .. } if role_override.is_dialer() || is_quic
            ),
            established: Instant::now(),
        };
        self.peers.entry(event.peer_id).or_default().connections.push(Carrier {
            id: event.connection_id,
            address,
            outbox,
            ranking,
            is_test,
            opened: false,
            closing: None,
            tainted: false,
            ended: false,
            finished: false,
        });
        self.settle(event.peer_id);
    }

    fn on_closed(&mut self, event: ConnectionClosed<'_>) {
        let Some(peer) = self.peers.get_mut(&event.peer_id) else { return };
        let Some(index) = peer.connections.iter().position(|c| c.id == event.connection_id) else {
            return;
        };
        let connection = peer.connections.remove(index);
        if peer.link == Some(connection.id) {
            peer.link = None;
            // While any connection is left, the peer is not dialed again.
            for test in peer.connections.iter().filter(|connection| connection.is_test) {
                self.events.push_back(close(event.peer_id, CloseConnection::One(test.id)));
            }
            let reason = connection.closing.unwrap_or_else(|| match event.cause {
                Some(error) => DownReason::Lost(error.to_string()),
                None => DownReason::Closed,
            });
            self.emit(NetworkEvent::Disconnected { peer: event.peer_id, reason });
        }
        self.settle(event.peer_id);
    }

    /// Makes the best connection to the peer its link, and closes redundant connections.
    ///
    /// Only those count on which the peer has spoken. Hole punching can leave one that the other end has dropped, and a relay's
    /// connections have other uses, such as a reservation.
    fn settle(&mut self, id: PeerId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if peer.connections.is_empty() {
            self.peers.remove(&id);
            return;
        }
        let local_is_smaller = self.local < id;
        let best = peer
            .connections
            .iter()
            .filter(|connection| connection.opened && connection.closing.is_none())
            .reduce(|best, next| {
                if next.ranking.replaces(&best.ranking, local_is_smaller) { next } else { best }
            })
            .map(|connection| (connection.id, connection.ranking));
        let Some((best, ranking)) = best else { return };
        let mut events = Vec::new();
        for connection in &mut peer.connections {
            let redundant = connection.opened
                && connection.id != best
                && connection.closing.is_none()
                && connection.ranking.may_be_closed_here(&ranking);
            if redundant || (connection.id == best && connection.tainted) {
                connection.closing.get_or_insert(DownReason::Replaced);
                events.push(close(id, CloseConnection::One(connection.id)));
            }
        }
        if peer.link.is_some_and(|link| link != best) {
            peer.link = None;
            let reason = DownReason::Replaced;
            events.push(ToSwarm::GenerateEvent(NetworkEvent::Disconnected { peer: id, reason }));
        }
        let connection = peer.connections.iter().find(|connection| connection.id == best);
        let connection = connection.expect("best was taken from these");
        if peer.link.is_none() && connection.closing.is_none() {
            peer.link = Some(best);
            let address = connection.address.clone();
            events.push(ToSwarm::GenerateEvent(NetworkEvent::Connected { peer: id, address }));
        }
        self.events.extend(events);
        self.wake();
    }

    /// Closes one connection. If it was the link, `Disconnected` reports `reason`.
    fn close_connection(&mut self, id: PeerId, connection: ConnectionId, reason: DownReason) {
        if let Some(connection) = self.connection_mut(&id, connection) {
            connection.closing.get_or_insert(reason);
        }
        self.events.push_back(close(id, CloseConnection::One(connection)));
    }

    fn on_frame(&mut self, id: PeerId, connection: ConnectionId, bytes: Vec<u8>) {
        let is_link = self.peers.get(&id).is_some_and(|peer| peer.link == Some(connection));
        let Some(from) = self.connection_mut(&id, connection) else { return };
        if is_link && from.closing.is_none() {
            self.frames_in += 1;
            self.peers.entry(id).and_modify(|peer| peer.bytes_received += bytes.len() as u64);
            self.emit(NetworkEvent::Frame { peer: id, bytes });
        } else {
            from.tainted = true;
        }
    }

    fn on_garbage(&mut self, id: PeerId, reason: Garbage) {
        if let Some(peer) = self.peers.get_mut(&id) {
            for connection in &mut peer.connections {
                connection.closing.get_or_insert(DownReason::Garbage(reason));
            }
        }
        self.emit(NetworkEvent::BadPeer { peer: id, reason });
        self.events.push_back(close(id, CloseConnection::All));
    }

    /// This node's own stream has ended, or the peer's. If both nodes are finishing, this one first sends its last frames.
    fn on_half_closed(&mut self, id: PeerId, connection: ConnectionId, is_own: bool) {
        let finishing = self.finishing;
        let Some(half) = self.connection_mut(&id, connection) else { return };
        half.finished |= is_own;
        half.ended |= !is_own;
        if half.ended && (half.finished || !finishing) {
            self.close_connection(id, connection, DownReason::Finished);
        }
    }

    fn connection_mut(&mut self, peer: &PeerId, id: ConnectionId) -> Option<&mut Carrier> {
        let connections = &mut self.peers.get_mut(peer)?.connections;
        connections.iter_mut().find(|connection| connection.id == id)
    }

    fn emit(&mut self, event: NetworkEvent) {
        self.events.push_back(ToSwarm::GenerateEvent(event));
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl Ranking {
    /// Whether a link moves from `old` to this connection, which was established after it.
    fn replaces(&self, old: &Ranking, local_is_smaller: bool) -> bool {
        if self.relayed != old.relayed {
            return old.relayed;
        }
        let simultaneous = self.established.duration_since(old.established) < SIMULTANEOUS;
        if self.dialed_here != old.dialed_here && simultaneous {
            return self.dialed_here == local_is_smaller;
        }
        true
    }

    /// Whether this end closes the connection in favor of `best`. If one end dialed both connections, only that end
    /// knows which one the peer saw last.
    fn may_be_closed_here(&self, best: &Ranking) -> bool {
        self.relayed != best.relayed || self.dialed_here != best.dialed_here || self.dialed_here
    }
}

fn close(peer_id: PeerId, connection: CloseConnection) -> ToSwarm<NetworkEvent, Infallible> {
    ToSwarm::CloseConnection { peer_id, connection }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = Handler;
    type ToSwarm = NetworkEvent;

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        _local: &Multiaddr,
        _remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.handler(id, peer, false)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        _remote: &Multiaddr,
        _role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        let has_direct_link = self.link(&peer).is_some_and(|link| !link.ranking.relayed);
        self.handler(id, peer, self.calls_back && port == PortUse::New && has_direct_link)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(event) => self.on_established(event),
            FromSwarm::ConnectionClosed(event) => self.on_closed(event),
            // Another behaviour may have refused a connection after this one made its handler.
            FromSwarm::ListenFailure(failure) => {
                self.starting.remove(&failure.connection_id);
            }
            FromSwarm::DialFailure(failure) => {
                self.starting.remove(&failure.connection_id);
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        connection: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        match event {
            ToBehaviour::Frame(bytes) => self.on_frame(peer, connection, bytes),
            ToBehaviour::Opened => {
                if let Some(opened) = self.connection_mut(&peer, connection) {
                    opened.opened = true;
                }
                self.settle(peer);
            }
            ToBehaviour::Garbage(reason) => self.on_garbage(peer, reason),
            ToBehaviour::Ended => self.on_half_closed(peer, connection, false),
            ToBehaviour::Finished => self.on_half_closed(peer, connection, true),
            ToBehaviour::Failed(reason) => {
                self.close_connection(peer, connection, DownReason::Lost(reason));
            }
            ToBehaviour::Unsupported => {
                tracing::debug!(%peer, "peer does not speak {PROTOCOL}");
            }
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<NetworkEvent, THandlerInEvent<Self>>> {
        match self.events.pop_front() {
            Some(event) => Poll::Ready(event),
            None => {
                self.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranking(relayed: bool, dialed_here: bool, established: Instant) -> Ranking {
        Ranking { relayed, dialed_here, established }
    }

    #[test]
    fn both_ends_choose_the_smaller_peers_dial() {
        let now = Instant::now();
        let (here, there) = (ranking(false, true, now), ranking(false, false, now));
        // The end with the smaller id keeps its own dial, whichever came first. The other end gives up its own.
        assert!(here.replaces(&there, true) && !there.replaces(&here, true));
        assert!(!here.replaces(&there, false) && there.replaces(&here, false));
    }

    #[test]
    fn a_much_later_connection_replaces_a_stale_one() {
        let old = ranking(false, true, Instant::now());
        let new = ranking(false, false, old.established + 2 * SIMULTANEOUS);
        assert!(new.replaces(&old, true) && new.replaces(&old, false));
    }

    #[test]
    fn direct_replaces_relayed() {
        let now = Instant::now();
        let (direct, relayed) = (ranking(false, false, now), ranking(true, true, now));
        assert!(direct.replaces(&relayed, true) && !relayed.replaces(&direct, true));
    }

    #[test]
    fn only_the_dialer_closes_one_of_its_two_dials() {
        let now = Instant::now();
        let (dialed, accepted) = (ranking(false, true, now), ranking(false, false, now));
        assert!(dialed.may_be_closed_here(&dialed));
        assert!(!accepted.may_be_closed_here(&accepted));
    }
}
