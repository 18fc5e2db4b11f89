//! The runs of the local network.

use std::collections::{BTreeMap, BTreeSet};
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

/// What a search of the local network has found.
#[derive(Default)]
pub(crate) struct Nearby {
    /// The open runs, each with the address of one of its nodes.
    pub(crate) open: Vec<(Manifest, Multiaddr)>,
    /// The nodes of invitation-only runs. They reveal nothing about their runs.
    pub(crate) private: BTreeSet<PeerId>,
}

/// Finds the runs of the local network.
///
/// # Errors
/// The search cannot be started.
pub(crate) async fn runs_nearby() -> Result<Nearby> {
    let mut network =
        visitor(&Identity::generate(), NetworkConfig { nat: false, ..NetworkConfig::default() })?;
    let deadline = Instant::now() + SEARCH_TIME;
    let mut peer_addresses: BTreeMap<PeerId, Multiaddr> = BTreeMap::new();
    let mut found = Nearby::default();
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let Ok(event) = tokio::time::timeout(left, network.next_event()).await else {
            return Ok(found);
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
                match (Response::decode(&bytes), peer_addresses.get(&peer)) {
                    (Ok(Response::Private), _) => _ = found.private.insert(peer),
                    (Ok(Response::Manifest(run)), Some(address))
                        if found.open.iter().all(|(known, _)| known.run_id() != run.run_id()) =>
                    {
                        found.open.push((*run, crate::net::with_peer(address.clone(), peer)));
                    }
                    _ => {}
                }
            }
            _ => {}
        }
    }
}
