//! The runs of the local network.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use libp2p::{Multiaddr, PeerId};
use rumormill::protocol::message::{Request, Response};
use rumormill::run::manifest::Manifest;

use super::asking::visitor;
use crate::net::{NetworkConfig, NetworkEvent};
use crate::storage::identity::Identity;

/// How long nodes of the local network have to answer.
const SEARCH_TIME: Duration = Duration::from_secs(4);

/// Maximum number of runs in a list.
const RUNS_MAX: usize = 64;

/// Finds the runs of the local network, each with the address of one of its nodes.
///
/// # Errors
/// The search cannot be started.
pub(crate) async fn runs_nearby() -> Result<Vec<(Manifest, Multiaddr)>> {
    let mut network =
        visitor(&Identity::generate(), NetworkConfig { nat: false, ..NetworkConfig::default() })?;
    let deadline = Instant::now() + SEARCH_TIME;
    let mut peer_addresses: BTreeMap<PeerId, Multiaddr> = BTreeMap::new();
    let mut runs: Vec<(Manifest, Multiaddr)> = Vec::new();
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let Ok(event) = tokio::time::timeout(left, network.next_event()).await else {
            return Ok(runs);
        };
        match event {
            NetworkEvent::Discovered { peer, addresses } if peer_addresses.len() < RUNS_MAX => {
                network.dial_peer(peer, addresses);
            }
            NetworkEvent::Connected { peer, address } => {
                peer_addresses.insert(peer, address);
                network.request(peer, Request::Manifest.encode());
            }
            NetworkEvent::Response { result: Ok(bytes), peer, .. } => {
                if let (Ok(Response::Manifest(manifest)), Some(address)) =
                    (Response::decode(&bytes), peer_addresses.get(&peer))
                    && runs.iter().all(|(known, _)| known.run_id() != manifest.run_id())
                {
                    runs.push((*manifest, crate::net::with_peer(address.clone(), peer)));
                }
            }
            _ => {}
        }
    }
}
