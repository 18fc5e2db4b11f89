//! A client of IPFS's DHT, which finds the relays that are nearest to a peer's key.
//!
//! It stores nothing there. It has an identity of its own and asks for a hash, so the DHT's servers learn no peer id of a run.

#![expect(unreachable_code, reason = "libp2p's derive passes on events that cannot occur")]

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use libp2p::futures::StreamExt;
use libp2p::identity::Keypair;
use libp2p::kad::store::MemoryStore;
use libp2p::kad::{KBucketKey, QueryId};
use libp2p::multiaddr::Protocol;
use libp2p::swarm::{ConnectionId, NetworkBehaviour, SwarmEvent};
use libp2p::{Multiaddr, PeerId, Swarm, connection_limits, identify, kad, relay};

use crate::net::address::{Reach, peer_of, reach, without_peer};
use crate::net::behaviour::{AGENT_VERSION, connection_limits, identify};
use crate::net::error::NetworkError;
use crate::net::transport::{self, ByteCounts};

/// A lookup ends after this time with what it has found.
const LOOKUP_TIME: Duration = Duration::from_secs(12);

/// It ends sooner if it has asked all near servers, and none has answered for this time. Some of them are always gone.
const QUIET_TIME: Duration = Duration::from_millis(1500);

/// Servers that are asked at once, as in kubo.
const PARALLELISM: NonZeroUsize = NonZeroUsize::new(10).expect("it is not 0");

/// The longest answer, in bytes. Twenty servers with all their addresses exceed libp2p's default.
const ANSWER_LEN_MAX: usize = 512 * 1024;

/// No connection is idle for this time during a lookup. That matters, since the relays among them are its result.
const IDLE_TIME: Duration = Duration::from_secs(20);

/// Maximum number of connections, and of dials.
const CONNECTIONS_MAX: u32 = 192;

#[derive(NetworkBehaviour)]
#[behaviour(prelude = "libp2p::swarm::derive_prelude")]
struct Client {
    limits: connection_limits::Behaviour,
    kad: kad::Behaviour<MemoryStore>,
    identify: identify::Behaviour,
}

/// A relay's peer id and its address.
pub(super) type Relay = (PeerId, Multiaddr);

/// A connection to a server.
struct Server {
    dialed: Multiaddr,
    /// Once it is known that it relays.
    relay: Option<Relay>,
}

/// A lookup that is under way.
struct Lookup {
    query: QueryId,
    peer: PeerId,
    /// The number of answers so far, and when it has last changed.
    answers: (u32, Instant),
}

/// The client. It connects to nobody before the first lookup.
pub(super) struct Search {
    swarm: Swarm<Client>,
    servers: BTreeMap<ConnectionId, Server>,
    lookups: Vec<Lookup>,
    /// Whether the last lookup has ended without any answer.
    pub(super) is_unanswered: bool,
}

/// The place of a peer's relays in the DHT. Servers expect a multihash of SHA-256's length.
fn key_of(peer: PeerId) -> Vec<u8> {
    let hash = blake3::derive_key("rumormill v1 place of public relays", &peer.to_bytes());
    [&[0x12, 0x20], &hash[..]].concat()
}

/// The address at which to use a relay, if `dialed` has worked. A hole is punched with the kind of address at which the relay sees a
/// node, and only IPv4 is in every home.
fn best_address(dialed: &Multiaddr, named: Vec<Multiaddr>) -> Multiaddr {
    let is_quic = dialed.iter().any(|part| part == Protocol::QuicV1);
    let is_alike = |address: &Multiaddr| match Vec::from_iter(address)[..] {
        [Protocol::Ip4(_), Protocol::Udp(_), Protocol::QuicV1] => is_quic,
        [Protocol::Ip4(_), Protocol::Tcp(_)] => !is_quic,
        _ => false,
    };
    let mut all = [dialed.clone()].into_iter().chain(named).map(without_peer);
    all.find(|address| is_alike(address) && reach(address) == Reach::Public)
        .unwrap_or_else(|| without_peer(dialed.clone()))
}

impl Search {
    pub(super) fn new(bytes: &Arc<ByteCounts>) -> Result<Search, NetworkError> {
        let keypair = Keypair::generate_ed25519();
        let local = keypair.public().to_peer_id();
        let mut config = kad::Config::new(kad::PROTOCOL_NAME);
        config
            .set_query_timeout(LOOKUP_TIME)
            .set_parallelism(PARALLELISM)
            .set_max_packet_size(ANSWER_LEN_MAX)
            .set_periodic_bootstrap_interval(None);
        let mut kad = kad::Behaviour::with_config(local, MemoryStore::new(local), config);
        kad.set_mode(Some(kad::Mode::Client));
        let client = Client {
            limits: connection_limits(CONNECTIONS_MAX, CONNECTIONS_MAX),
            kad,
            identify: identify(&keypair, AGENT_VERSION, true),
        };
        let transport = transport::to_public_hosts(&keypair, bytes, 2 * IDLE_TIME)?;
        let config =
            libp2p::swarm::Config::with_tokio_executor().with_idle_connection_timeout(IDLE_TIME);
        let swarm = Swarm::new(transport, client, local, config);
        Ok(Search { swarm, servers: BTreeMap::new(), lookups: Vec::new(), is_unanswered: false })
    }

    /// Begins to look for the relays near a peer. `starts` are the addresses of the first servers, with their peer ids.
    pub(super) fn look_up<'a>(
        &mut self,
        peer: PeerId,
        starts: impl Iterator<Item = &'a Multiaddr>,
    ) {
        let kad = &mut self.swarm.behaviour_mut().kad;
        for address in starts {
            if let Some(server) = peer_of(address) {
                kad.add_address(&server, address.clone());
            }
        }
        let query = kad.get_closest_peers(key_of(peer));
        self.lookups.push(Lookup { query, peer, answers: (0, Instant::now()) });
    }

    /// Ends the queries that are not worth their time. Returns whether to look again soon: an answer causes no event.
    fn prune(&mut self, now: Instant) -> bool {
        for mut query in self.swarm.behaviour_mut().kad.iter_queries_mut() {
            // Kademlia would fill its whole table, which takes hundreds of connections.
            let Some(lookup) = self.lookups.iter_mut().find(|own| own.query == query.id()) else {
                query.finish();
                continue;
            };
            let (answers, pending) = (query.stats().num_successes(), query.stats().num_pending());
            if answers != lookup.answers.0 {
                lookup.answers = (answers, now);
            }
            let due = lookup.answers.1 + QUIET_TIME;
            if due <= now && answers > 0 && (pending as usize) < PARALLELISM.get() {
                query.finish();
            }
        }
        !self.lookups.is_empty()
    }

    /// Waits for the end of a lookup. Returns its peer and the relays, the nearest one first. Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> (PeerId, Vec<Relay>) {
        loop {
            let wait = if self.prune(Instant::now()) { QUIET_TIME / 6 } else { Duration::MAX };
            let Ok(event) = tokio::time::timeout(wait, self.swarm.select_next_some()).await else {
                continue;
            };
            if let Some(peer) = self.on_event(event) {
                let key = KBucketKey::new(key_of(peer));
                let mut relays =
                    Vec::from_iter(self.servers.values().filter_map(|own| own.relay.clone()));
                relays.sort_by_cached_key(|(relay, _)| key.distance(&KBucketKey::from(*relay)));
                relays.dedup_by_key(|(relay, _)| *relay);
                return (peer, relays);
            }
        }
    }

    /// Returns the peer of a lookup that has ended.
    fn on_event(&mut self, event: SwarmEvent<ClientEvent>) -> Option<PeerId> {
        match event {
            SwarmEvent::ConnectionEstablished { connection_id, endpoint, .. } => {
                let dialed = endpoint.get_remote_address().clone();
                self.servers.insert(connection_id, Server { dialed, relay: None });
            }
            SwarmEvent::ConnectionClosed { connection_id, .. } => {
                self.servers.remove(&connection_id);
            }
            SwarmEvent::Behaviour(ClientEvent::Identify(identify::Event::Received {
                connection_id,
                peer_id,
                info,
            })) => {
                let server = self.servers.get_mut(&connection_id)?;
                let relays = info.protocols.contains(&relay::HOP_PROTOCOL_NAME);
                server.relay =
                    relays.then(|| (peer_id, best_address(&server.dialed, info.listen_addrs)));
            }
            SwarmEvent::Behaviour(ClientEvent::Kad(kad::Event::OutboundQueryProgressed {
                id,
                stats,
                ..
            })) => {
                let lookup = self.lookups.extract_if(.., |own| own.query == id).next()?;
                self.is_unanswered = stats.num_successes() == 0;
                // This machine may have a new address. Otherwise connections stay, since kubo allows only one new one in five seconds.
                for id in self.servers.keys().filter(|_| self.is_unanswered) {
                    self.swarm.close_connection(*id);
                }
                return Some(lookup.peer);
            }
            event => tracing::trace!(?event, "public DHT"),
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relay_is_used_at_a_public_ipv4_address_of_the_kind_that_has_worked() {
        let named = [
            "/ip4/10.0.0.1/udp/4001/quic-v1",
            "/ip4/198.51.100.7/udp/4001/quic-v1/webtransport",
            "/ip4/198.51.100.7/tcp/4001",
            "/ip4/198.51.100.7/udp/4001/quic-v1",
        ];
        for (dialed, count, best) in [
            ("/ip6/2001:db8::1/udp/4001/quic-v1", 4, named[3]),
            ("/dnsaddr/relay.example.org", 4, named[2]),
            ("/ip4/198.51.100.8/tcp/1", 4, "/ip4/198.51.100.8/tcp/1"),
            ("/dnsaddr/relay.example.org", 2, "/dnsaddr/relay.example.org"),
        ] {
            let named = named[..count].iter().map(|own| own.parse().unwrap()).collect();
            assert_eq!(best_address(&dialed.parse().unwrap(), named).to_string(), best);
        }
    }
}
