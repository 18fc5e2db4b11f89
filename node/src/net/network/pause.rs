//! A network between two runs of one command. It keeps its ports, its relays and what it has looked up.
//!
//! Those take long to get in the public network. Links belong to a run, so they end. To its peers, the node is away.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use libp2p::core::Endpoint;
use libp2p::futures::StreamExt;
use libp2p::swarm::{ConnectionId, NetworkBehaviour};
use libp2p::{Multiaddr, PeerId};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::Network;
use crate::net::address::{peer_of, with_peer};
use crate::net::behaviour::{kademlia, limits};
use crate::net::event::Counters;
use crate::net::redial::DialTarget;

/// How many of a peer's nearest public relays are told. It has reservations at the first two that have agreed.
const RELAYS_TOLD: usize = 8;

/// A paused network. A task keeps its reservations alive, until this value is woken or dropped.
pub struct IdleNetwork {
    wake: oneshot::Sender<()>,
    task: JoinHandle<Network>,
    /// The ways to peers that lookups have found.
    ways: BTreeMap<PeerId, Vec<Multiaddr>>,
}

impl IdleNetwork {
    /// Takes a network after [`Network::pause`]. Call it inside the runtime that the network was made in.
    pub fn new(mut network: Network) -> IdleNetwork {
        let ways = network.public.as_ref().map(|public| public.places.known_ways());
        let (wake, mut woken) = oneshot::channel();
        let task = tokio::spawn(async move {
            loop {
                tokio::select! {
                    _ = &mut woken => return network,
                    _ = network.next_event() => {}
                }
            }
        });
        IdleNetwork { wake, task, ways: ways.unwrap_or_default() }
    }

    /// The addresses of a peer at the public relays near it, so that a visit needs no lookup of its own.
    pub fn ways_to(&self, peer: PeerId) -> Vec<Multiaddr> {
        let ways = self.ways.get(&peer).into_iter().flatten().take(RELAYS_TOLD);
        ways.map(|way| with_peer(way.clone(), peer)).collect()
    }

    /// Returns the network, ready for the run with this [`kad`](crate::net::NetworkConfig::kad) name.
    ///
    /// # Panics
    /// If the network's task has panicked.
    pub async fn wake(self, kad: Option<String>) -> Network {
        drop(self.wake);
        let mut network = self.task.await.expect("the task lasts as long as its runtime");
        network.resume(kad);
        network
    }
}

impl Network {
    /// Ends all links within `deadline`. It refuses new connections, dials only its relays, and lets every peer read its
    /// whole queue. Frames that still arrive are dropped.
    ///
    /// Returns whether every peer received all frames, and the counts of this run.
    pub async fn pause(&mut self, deadline: Duration) -> (bool, Counters) {
        self.set_pending_incoming(0);
        let unwanted = self.redial.retain(|target| match target {
            DialTarget::Peer(peer) => {
                let is_given = self.config.relays.iter().any(|relay| peer_of(relay) == Some(*peer));
                is_given || self.relays.is_named(peer)
            }
            DialTarget::Address(address) => self.config.relays.contains(address),
        });
        for peer in unwanted {
            self.swarm.behaviour_mut().limits.remove_peer_id(&peer);
        }
        self.swarm.behaviour_mut().exchange.finish();
        let draining = async {
            while !self.swarm.behaviour().exchange.linked().is_empty() {
                let event = self.swarm.select_next_some().await;
                self.on_swarm_event(event);
                self.events.clear();
            }
        };
        let is_drained = tokio::time::timeout(deadline, draining).await.is_ok();
        for peer in self.swarm.behaviour().exchange.linked() {
            self.disconnect(peer);
        }
        (is_drained, self.counters())
    }

    fn set_pending_incoming(&mut self, count: u32) {
        let usual = limits(self.config.max_peers, self.config.max_pending);
        *self.swarm.behaviour_mut().limits.limits_mut() =
            usual.with_max_pending_incoming(Some(count));
    }

    /// Begins the next run, with counts from zero.
    fn resume(&mut self, kad: Option<String>) {
        self.set_pending_incoming(self.config.max_pending);
        self.events.clear();
        self.requests.clear();
        self.handshakes_failed = 0;
        self.bytes.incoming.store(0, Ordering::Relaxed);
        self.bytes.outgoing.store(0, Ordering::Relaxed);
        self.allow_relaying(true);
        self.swarm.behaviour_mut().exchange.resume();
        if kad != self.config.kad {
            let local = self.local_peer_id();
            self.swarm.behaviour_mut().kad = kad.as_ref().map(|run| kademlia(local, run)).into();
            self.config.kad = kad;
        }
        for (peer, addresses) in self.peers_nearby() {
            self.discover(peer, addresses);
        }
    }

    /// The peers that mDNS knows. It reports each one only once.
    fn peers_nearby(&mut self) -> BTreeMap<PeerId, Vec<Multiaddr>> {
        let behaviour = self.swarm.behaviour_mut();
        let mut nearby = BTreeMap::<PeerId, Vec<Multiaddr>>::new();
        for mdns in [behaviour.mdns.as_mut(), behaviour.mdns6.as_mut()].into_iter().flatten() {
            let peers = BTreeSet::from_iter(mdns.discovered_nodes().copied());
            for peer in peers {
                // It tells a peer's addresses only for a dial.
                let no_dial = ConnectionId::new_unchecked(0);
                let addresses = mdns.handle_pending_outbound_connection(
                    no_dial,
                    Some(peer),
                    &[],
                    Endpoint::Dialer,
                );
                nearby.entry(peer).or_default().extend(addresses.unwrap_or_default());
            }
        }
        nearby
    }
}
