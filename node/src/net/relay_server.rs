//! A relay on its own, so that nodes behind routers can connect to each other. It takes part in no run.

#![expect(unreachable_code, reason = "libp2p's derive passes on events that cannot occur")]

use libp2p::futures::StreamExt;
use libp2p::identity::Keypair;
use libp2p::swarm::{NetworkBehaviour, SwarmEvent};
use libp2p::{Multiaddr, PeerId, Swarm, autonat, connection_limits, identify, ping, relay};

use super::NetworkConfig;
use super::address::{
    advertised, is_link_local, is_loopback, is_relayed, reach, with_peer, without_peer,
};
use super::behaviour::{connection_limits, identify};
use super::error::{self, NetworkError};
use super::relays;
use super::transport;

const AGENT_VERSION: &str = concat!("rumormill-relay/", env!("CARGO_PKG_VERSION"));

/// Maximum number of addresses. A node names those of two relays and its own in one identify message of 4,096 bytes.
const ADDRESSES_MAX: usize = 8;

#[derive(NetworkBehaviour)]
#[behaviour(prelude = "libp2p::swarm::derive_prelude")]
struct RelayBehaviour {
    limits: connection_limits::Behaviour,
    relay: relay::Behaviour,
    identify: identify::Behaviour,
    ping: ping::Behaviour,
    autonat: autonat::v2::server::Behaviour,
}

/// A relay. One task owns it and calls [`next_event`](Self::next_event).
pub struct RelayServer {
    swarm: Swarm<RelayBehaviour>,
    is_loopback_only: bool,
}

/// An event of a relay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RelayEvent {
    /// The relay listens at this address.
    Listening(Multiaddr),
    /// A node has a reservation. So others can reach it through this relay.
    ReservationAccepted(PeerId),
    /// A node's reservation has ended.
    ReservationClosed(PeerId),
    /// A connection between two nodes leads through this relay now.
    CircuitOpened(PeerId, PeerId),
    /// A connection through this relay has ended.
    CircuitClosed(PeerId, PeerId),
}

impl RelayServer {
    /// Starts a relay with this maximum number of reservations. Call it inside a tokio runtime.
    ///
    /// `announce` are addresses at which others reach it, if it cannot know them.
    ///
    /// # Errors
    /// It cannot listen on an address.
    pub fn new(
        keypair: Keypair,
        listen: Vec<Multiaddr>,
        announce: Vec<Multiaddr>,
        reservations: usize,
        up_limit_bytes_per_s: Option<f64>,
    ) -> Result<Self, NetworkError> {
        let config = NetworkConfig::default();
        let local = keypair.public().to_peer_id();
        let bytes = std::sync::Arc::new(transport::ByteCounts::new(up_limit_bytes_per_s));
        let transport = transport::build(&keypair, &bytes, config.silence_max, false, None)?;
        // A relayed connection needs one connection from each of its two nodes.
        let peers = u32::try_from(4 * reservations).unwrap_or(u32::MAX);
        let mut relay = relay::Behaviour::new(local, relays::limits(reservations));
        relay.set_status(Some(relay::Status::Enable));
        let behaviour = RelayBehaviour {
            limits: connection_limits(peers, 4 * config.max_pending),
            relay,
            identify: identify(&keypair, AGENT_VERSION, false),
            ping: ping::Behaviour::new(ping::Config::new().with_interval(config.ping_interval())),
            autonat: autonat::v2::server::Behaviour::default(),
        };
        let swarm_config = libp2p::swarm::Config::with_tokio_executor()
            .with_idle_connection_timeout(config.idle_timeout);
        let mut swarm = Swarm::new(transport, behaviour, local, swarm_config);
        let is_loopback_only = listen.iter().all(is_loopback);
        error::listen(&mut swarm, &listen)?;
        for address in announce {
            swarm.add_external_address(without_peer(address));
        }
        Ok(RelayServer { swarm, is_loopback_only })
    }

    /// The relay's peer id.
    pub fn peer_id(&self) -> PeerId {
        *self.swarm.local_peer_id()
    }

    /// The addresses at which others reach the relay, with its peer id; the best ones come first.
    pub fn addresses(&self) -> Vec<Multiaddr> {
        let addresses = self.swarm.external_addresses().cloned().collect();
        advertised(addresses, Vec::new())
            .into_iter()
            .map(|address| with_peer(address, self.peer_id()))
            .collect()
    }

    /// Adds an address to those that nodes pass on, and drops the least useful one if there are too many.
    fn announce(&mut self, address: Multiaddr) {
        self.swarm.add_external_address(address);
        let addresses = || self.swarm.external_addresses();
        // The newest one comes first.
        let worst = addresses().min_by_key(|address| std::cmp::Reverse(reach(address))).cloned();
        if let Some(worst) = worst.filter(|_| addresses().count() > ADDRESSES_MAX) {
            self.swarm.remove_external_address(&worst);
        }
    }

    /// Waits for the next event. Dropping the future loses no event.
    pub async fn next_event(&mut self) -> RelayEvent {
        loop {
            match self.swarm.select_next_some().await {
                SwarmEvent::NewListenAddr { address, .. } if !is_relayed(&address) => {
                    // libp2p refuses reservations while the relay has no external address.
                    if !is_link_local(&address) && (self.is_loopback_only || !is_loopback(&address))
                    {
                        self.announce(address.clone());
                    }
                    return RelayEvent::Listening(address);
                }
                SwarmEvent::Behaviour(RelayBehaviourEvent::Relay(event)) => match event {
                    relay::Event::ReservationReqAccepted { src_peer_id, renewed: false } => {
                        return RelayEvent::ReservationAccepted(src_peer_id);
                    }
                    relay::Event::ReservationClosed { src_peer_id }
                    | relay::Event::ReservationTimedOut { src_peer_id } => {
                        return RelayEvent::ReservationClosed(src_peer_id);
                    }
                    relay::Event::CircuitReqAccepted { src_peer_id, dst_peer_id } => {
                        return RelayEvent::CircuitOpened(src_peer_id, dst_peer_id);
                    }
                    relay::Event::CircuitClosed { src_peer_id, dst_peer_id, .. } => {
                        return RelayEvent::CircuitClosed(src_peer_id, dst_peer_id);
                    }
                    event => tracing::debug!(?event, "relay"),
                },
                event => tracing::trace!(?event, "swarm"),
            }
        }
    }
}
