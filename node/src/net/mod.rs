//! Sockets: a libp2p swarm that carries frames between neighbors.
//!
//! One task owns a [`Network`] and calls [`Network::next_event`] again and again, without long work in between. The
//! connections run in their own tasks. All queues between them and the owner are bounded.
//!
//! - Sending never waits. If a queue is full, `send` returns an error at once.
//! - Reading waits only for the owner. If the owner is slow, the peers' streams fill up, and the peers wait.
//! - An owner that does not call for half a minute answers no pings and loses its connections.
//!
//! ```no_run
//! # use rumormill_node::net::{Network, NetworkConfig, NetworkEvent};
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let keypair = libp2p::identity::Keypair::generate_ed25519();
//! let mut network = Network::new(keypair, NetworkConfig::loopback())?;
//! let mut clock = tokio::time::interval(std::time::Duration::from_secs(1));
//! let mut peers = std::collections::BTreeSet::new();
//! loop {
//!     tokio::select! {
//!         event = network.next_event() => match event {
//!             NetworkEvent::Connected { peer, .. } => { peers.insert(peer); }
//!             NetworkEvent::Disconnected { peer, .. } => { peers.remove(&peer); }
//!             NetworkEvent::Frame { peer, bytes } => println!("{peer}: {} bytes", bytes.len()),
//!             _ => {}
//!         },
//!         _ = clock.tick() => for peer in &peers {
//!             let _counted = network.send(*peer, b"hello".to_vec());
//!         },
//!         _ = tokio::signal::ctrl_c() => break,
//!     }
//! }
//! network.close(std::time::Duration::from_secs(5)).await;
//! # Ok(())
//! # }
//! ```
//!
//! Frames travel by the protocol in `exchange`, and requests by `fetch`. `redial` decides when to dial again, and
//! `relays` whether others reach this node through a relay. `public` borrows relays of IPFS, and
//! `router` has a port forwarded. `transport` holds the layers below. This module does not
//! interpret the bytes. If a peer sends valid frames with wrong contents, the caller must
//! [`Network::ban`] it.
//!
//! Every peer that connects, speaks the exchange protocol and is not refused becomes `Connected`, even if Kademlia dialed it or it connected by
//! itself. The caller decides which peers are neighbors. [`NetworkConfig::allow`] sets this in advance.

mod address;
mod behaviour;
mod config;
mod error;
mod event;
mod exchange;
mod failure;
mod fetch;
mod gate;
mod heartbeat;
mod limits;
mod names;
mod network;
mod public;
mod redial;
mod relay_server;
mod relays;
mod router;
mod throttle;
mod transport;
mod vpn;

#[cfg(test)]
mod tests;

pub use address::{
    Reach, has_public_relays, ip_of, is_same_network, peer_of, port_of, reach, usable_here,
    with_peer,
};
pub(crate) use behaviour::other_release;
pub use config::NetworkConfig;
pub use error::NetworkError;
pub use event::{
    Counters, LinkStatus, NetworkEvent, RequestError, RequestId, RespondError, ResponseToken,
};
pub use exchange::{DownReason, FrameError, Garbage, SendError};
pub use failure::{NO_HOLE, REMEDIES, reservation_hint};
pub use fetch::TooLong;
pub use libp2p::{Multiaddr, PeerId};
pub use limits::{allow_oversized, network_limits};
pub use network::{IdleNetwork, Network};
pub use public::{BOOTSTRAP, Starts};
pub use relay_server::{RelayEvent, RelayServer};
