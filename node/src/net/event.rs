//! Events and counters of a network.

use std::time::Duration;

use libp2p::request_response::ResponseChannel;
use libp2p::{Multiaddr, PeerId};

use super::exchange::{DownReason, Garbage};
use super::fetch::TooLong;

/// An event on the network, as [`Network::next_event`](super::Network::next_event) returns it.
#[derive(Debug)]
pub enum NetworkEvent {
    /// The node listens at this address.
    Listening(Multiaddr),
    /// A listener stopped, so its addresses are gone.
    ListenFailed {
        /// The listener's addresses; may be empty.
        addresses: Vec<Multiaddr>,
        /// The system's error.
        reason: String,
    },
    /// Frames can be exchanged with the peer. This comes once, until `Disconnected`.
    Connected {
        /// The peer.
        peer: PeerId,
        /// The peer's address.
        address: Multiaddr,
    },
    /// No more frames come from the peer, and frames queued for it may be lost. After [`DownReason::Replaced`] a
    /// `Connected` follows. Then begin anew, as with a new peer.
    Disconnected {
        /// The peer.
        peer: PeerId,
        /// Why the link ended.
        reason: DownReason,
    },
    /// A frame. Frames arrive in order and without gaps since `Connected`.
    Frame {
        /// The sender.
        peer: PeerId,
        /// The frame's bytes, at least one.
        bytes: Vec<u8>,
    },
    /// The peer broke the frame protocol. Its connection is being closed; `Disconnected` follows if it was connected.
    BadPeer {
        /// The peer.
        peer: PeerId,
        /// How the peer broke the protocol.
        reason: Garbage,
    },
    /// A peer was found by mDNS or Kademlia. Only the caller may decide to dial it.
    Discovered {
        /// The peer.
        peer: PeerId,
        /// Addresses where it may be reached.
        addresses: Vec<Multiaddr>,
    },
    /// A peer has sent its identify message.
    Identified {
        /// The peer.
        peer: PeerId,
        /// Addresses where it may be reached, the one that worked first.
        addresses: Vec<Multiaddr>,
        /// Name and version of its program.
        agent: String,
        /// Whether it exchanges frames. A relay does not.
        exchanges: bool,
    },
    /// A relay refused a reservation, or ended it. It is asked again.
    ReservationFailed {
        /// The relay.
        relay: PeerId,
        /// The cause.
        reason: String,
    },
    /// This node has met another one through a public relay, but no direct connection has followed.
    NoHole {
        /// The other node.
        peer: PeerId,
        /// Time until the next attempt; `None` if the peer is not wanted.
        retry_in: Option<Duration>,
    },
    /// An attempt to reach a peer failed.
    DialFailed {
        /// The peer, if its id was known.
        peer: Option<PeerId>,
        /// The address, if there was one.
        address: Option<Multiaddr>,
        /// The cause.
        reason: String,
        /// What the user can do about it.
        hint: &'static str,
        /// Time until the next attempt; `None` if the peer is not wanted.
        retry_in: Option<Duration>,
    },
    /// A request of a peer. Answer it with [`Network::respond`](super::Network::respond), or drop the token.
    Request {
        /// The peer that asks.
        peer: PeerId,
        /// The request's bytes.
        bytes: Vec<u8>,
        /// The token that [`Network::respond`](super::Network::respond) needs.
        token: ResponseToken,
    },
    /// A request of this node has ended. This comes once per request.
    Response {
        /// The id of the request.
        id: RequestId,
        /// The peer that was asked.
        peer: PeerId,
        /// The answer, or the reason why there is none.
        result: Result<Vec<u8>, RequestError>,
    },
}

/// The id of a request that this node made.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub(crate) u64);

/// The right to answer one request. Dropping it tells the peer that there is no answer.
#[derive(Debug)]
pub struct ResponseToken(pub(super) ResponseChannel<Vec<u8>>);

/// Why a request has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// There is no connection to the peer.
    #[error("not connected")]
    NotConnected,
    /// The allowed number of requests to the peer is already under way.
    #[error("{0} requests are already under way")]
    Busy(usize),
    /// The request is longer than peers accept.
    #[error("request of {len} bytes, at most {max} are allowed")]
    RequestTooLong {
        /// The length of the request.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// The answer is longer than this node accepts. It was not read.
    #[error("response refused: {0}")]
    ResponseTooLong(TooLong),
    /// No answer came in time.
    #[error("timed out")]
    TimedOut,
    /// The connection closed, or the peer had no answer.
    #[error("no answer: {0}")]
    NoAnswer(String),
    /// The peer does not answer requests of this kind.
    #[error("the peer does not answer requests")]
    Unsupported,
}

/// Why an answer was not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RespondError {
    /// The answer is longer than peers accept. The token is used up, and the peer is told that there is no answer.
    #[error("response of {len} bytes, at most {max} are allowed")]
    TooLong {
        /// The length of the answer.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// The peer no longer waits for the answer.
    #[error("the peer waits no longer")]
    Gone,
}

/// The link to a neighbor.
#[derive(Debug, Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct LinkStatus {
    /// The neighbor's libp2p name.
    pub node: String,
    /// Whether a relay carries the link.
    pub relayed: bool,
    /// The last round trip, as measured by a ping.
    pub round_trip_ms: Option<f64>,
    /// Bytes of frames sent since the neighbor connected.
    pub bytes_sent: u64,
    /// Bytes of frames received since the neighbor connected.
    pub bytes_received: u64,
}

/// What a network has sent, received and refused since its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Bytes read. TCP is counted at the socket, QUIC inside its streams, which is less than at the socket.
    pub transport_bytes_in: u64,
    /// Bytes written, counted in the same way.
    pub transport_bytes_out: u64,
    /// Frames returned as [`NetworkEvent::Frame`].
    pub frames_in: u64,
    /// Incoming connections that failed in their handshake: scanners, other protocols, refused peers.
    pub handshakes_failed: u64,
}
