//! Attacks that open their own sockets: one host pretends to be many nodes.
//!
//! Both attacks are meant for runs with an allow-list, which refuses strangers after the handshake. An open run has no
//! defense against them; see `node/docs/reference/threats.md`.

use std::time::Duration;

use libp2p::Multiaddr;
use rumormill::fault::FaultKind;
use rumormill::protocol::message::Frame;
use rumormill::run::manifest::Manifest;
use tokio::task::JoinSet;

use crate::net::{Network, NetworkConfig, NetworkEvent, network_limits};
use crate::storage::identity::Identity;

/// Number of identities of a sybil. This is a guess: more than a small run has members.
const SYBILS: usize = 16;

/// How long each stranger of a flood stays. So every target sees ten strangers per second.
const VISIT: Duration = Duration::from_millis(100);

/// An attack in progress. It ends when this value is dropped.
pub(crate) struct SocketAttack {
    _attackers: JoinSet<()>,
}

impl SocketAttack {
    /// Starts an attack on these addresses. Returns `None` if this kind of fault is no attack on sockets.
    pub(crate) fn start(
        kind: FaultKind,
        manifest: &Manifest,
        targets: &[Multiaddr],
    ) -> Option<SocketAttack> {
        let mut attackers = JoinSet::new();
        match kind {
            FaultKind::ConnectionFlood => {
                attackers.spawn(flood(targets.to_vec()));
            }
            FaultKind::Sybil => {
                let manifest = Box::new(manifest.clone());
                let hello = Frame::Hello { manifest, start: None, answer: true }.encode();
                for _ in 0..SYBILS {
                    attackers.spawn(stranger(targets.to_vec(), hello.clone()));
                }
            }
            _ => return None,
        }
        Some(SocketAttack { _attackers: attackers })
    }
}

fn network() -> Option<Network> {
    let config = NetworkConfig { listen: Vec::new(), ..NetworkConfig::loopback() };
    let network = Network::new(Identity::generate().to_keypair(), network_limits(config));
    network
        .inspect_err(
            |error| tracing::warn!(%error, "cannot open the sockets of an injected attack"),
        )
        .ok()
}

/// Connects again and again, each time with a new identity.
async fn flood(targets: Vec<Multiaddr>) {
    loop {
        let Some(mut network) = network() else { return };
        targets.iter().for_each(|target| network.dial(target.clone()));
        let visit = async {
            loop {
                network.next_event().await;
            }
        };
        // It never ends by itself.
        let _ = tokio::time::timeout(VISIT, visit).await;
    }
}

/// Connects as a stranger that wants to take part in the run.
async fn stranger(targets: Vec<Multiaddr>, hello: Vec<u8>) {
    let Some(mut network) = network() else { return };
    targets.into_iter().for_each(|target| network.want_address(target));
    loop {
        if let NetworkEvent::Connected { peer, .. } = network.next_event().await {
            // The link may be gone already.
            let _ = network.send(peer, hello.clone());
        }
    }
}
