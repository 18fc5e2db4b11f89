//! Settings of a node's network: its features and its limits.

use std::collections::BTreeSet;
use std::time::Duration;

use libp2p::{Multiaddr, PeerId};
use smart_default::SmartDefault;

use super::error::NetworkError;
use super::exchange::FRAME_LEN_LIMIT;
use super::public::Starts;

/// Settings of a [`Network`](super::Network). The defaults are for a node on its own machine;
/// [`NetworkConfig::loopback`] is for many nodes in one process.
#[derive(Debug, SmartDefault, Clone)]
pub struct NetworkConfig {
    /// Addresses to listen on. Port 0 takes a free port; `Listening` reports the real address.
    pub listen: Vec<Multiaddr>,
    /// Find peers on the local network by multicast. This does not work on loopback interfaces.
    #[default(true)]
    pub mdns: bool,
    /// Find peers beyond the local network through a distributed hash table, which has the name of the run. It needs
    /// one address to start from.
    #[default(Some(String::new()))]
    pub kad: Option<String>,
    /// Reach nodes behind routers, and be reached there: relays, hole punching and AutoNAT. This
    /// costs a few small messages per peer, and dials use the listening port.
    #[default(true)]
    pub nat: bool,
    /// Ask the router to forward the listening ports (UPnP), so that anybody on the internet can
    /// reach them.
    pub upnp: bool,
    /// Addresses at which others reach this node, if it cannot find them out: a forwarded port, or a cloud's address.
    pub announce: Vec<Multiaddr>,
    /// Relays to connect to at the start. The node has reservations at up to two relays, these or others.
    pub relays: Vec<Multiaddr>,
    /// The first servers of the public network, if the node borrows relays there. It needs `nat`.
    pub public: Option<Starts>,
    /// Whether the node only asks something, and is gone soon. It makes no reservation, and others do not note its addresses.
    pub is_visitor: bool,
    /// Resolve `/dns…` addresses. Turning this off saves a resolver per node.
    #[default(true)]
    pub dns: bool,
    /// The longest frame sent or accepted, in bytes. Longer frames need fewer writes, but hold more memory per
    /// neighbor. The default is a guess.
    #[default(256 * 1024)]
    pub frame_len_max: usize,
    /// Frames that may wait for one neighbor before `send` refuses more. The default is a guess.
    #[default(1024)]
    pub queue_len_max: usize,
    /// Bytes that may wait for one neighbor; at least one frame must fit. The default is a guess.
    #[default(1024 * 1024)]
    pub queue_bytes_max: usize,
    /// The longest request sent or accepted, in bytes.
    #[default(16 * 1024)]
    pub request_len_max: usize,
    /// The longest response sent or accepted, in bytes. Both ends hold a response in memory as a whole, so longer data
    /// are sent in pieces.
    #[default(1024 * 1024)]
    pub response_len_max: usize,
    /// Requests of one peer that are answered at the same time, and requests to one peer that may be under way.
    #[default(8)]
    pub requests_max: usize,
    /// How long a request or its response may make no progress.
    #[default(Duration::from_secs(45))]
    pub request_timeout: Duration,
    /// Peers connected at the same time. Wanted peers are accepted beyond this limit.
    #[default(128)]
    pub max_peers: u32,
    /// Connections in their handshake, in each direction. A stranger that connects and sends nothing holds a place for
    /// 10 s.
    #[default(64)]
    pub max_pending: u32,
    /// A connection closes after this time without an exchange link or any open stream.
    #[default(Duration::from_secs(30))]
    pub idle_timeout: Duration,
    /// A connection closes if nothing arrives for this time. Both ends ping each other more often, which costs about 100
    /// bytes per ping.
    #[default(Duration::from_secs(5))]
    pub silence_max: Duration,
    /// The longest pause between two attempts to reach a wanted peer.
    #[default(Duration::from_secs(30))]
    pub redial_max: Duration,
    /// What all connections may send together.
    pub up_limit_bytes_per_s: Option<f64>,
    /// If set, connections with all other peers are refused.
    pub allow: Option<BTreeSet<PeerId>>,
}

impl NetworkConfig {
    /// Settings for nodes on one machine: a free TCP port of the loopback interface, and no search for peers. Links there
    /// do not break silently, but a busy machine may let a node wait.
    pub fn loopback() -> Self {
        Self {
            listen: vec!["/ip4/127.0.0.1/tcp/0".parse().expect("a valid address")],
            mdns: false,
            kad: None,
            nat: false,
            dns: false,
            silence_max: Duration::from_secs(40),
            ..Self::default()
        }
    }

    /// Time between two pings: a peer may miss one without being taken for dead.
    pub(super) fn ping_interval(&self) -> Duration {
        self.silence_max.mul_f64(0.4)
    }

    pub(super) fn check(&self) -> Result<(), NetworkError> {
        let refuse = |what| Err(NetworkError::Config(what));
        if !(1..=FRAME_LEN_LIMIT).contains(&self.frame_len_max) {
            return refuse("frame_len_max must be from 1 to 268435455");
        }
        if self.queue_len_max == 0 || self.queue_bytes_max < self.frame_len_max {
            return refuse("a queue must hold at least one frame of frame_len_max");
        }
        if self.request_len_max > u32::MAX as usize || self.response_len_max > u32::MAX as usize {
            return refuse("request_len_max and response_len_max must be below 4 GiB");
        }
        if self.public.is_some() && !self.nat {
            return refuse("public relays need nat = true");
        }
        if self.requests_max == 0 || self.max_peers == 0 || self.max_pending == 0 {
            return refuse("requests_max, max_peers and max_pending must not be 0");
        }
        Ok(())
    }
}
