//! The libp2p protocols that a node speaks.

#![expect(unreachable_code, reason = "libp2p's derive passes on events that cannot occur")]

use libp2p::allow_block_list::{self, AllowedPeers, BlockedPeers};
use libp2p::connection_limits::{self, ConnectionLimits};
use libp2p::identity::Keypair;
use libp2p::kad::store::MemoryStore;
use libp2p::request_response::{self, ProtocolSupport};
use libp2p::swarm::NetworkBehaviour;
use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::{PeerId, StreamProtocol, autonat, dcutr, identify, kad, mdns, ping, relay};

use super::config::NetworkConfig;
use super::error::NetworkError;
use super::fetch::{self, RawCodec};
use super::gate::{Gate, Gated};
use super::{exchange, relays};

/// The name of this node's protocol family, which other nodes see through identify.
const PROTOCOL_VERSION: &str = "/rumormill/1";
pub(super) const AGENT_VERSION: &str = concat!("rumormill/", env!("CARGO_PKG_VERSION"));

/// What the user is told after the name of a peer that exchanges no frames with this node, if its
/// `agent` is another release. Otherwise it is a relay, or another program.
pub(crate) fn other_release(agent: &str) -> Option<String> {
    agent.starts_with("rumormill/").then(|| {
        format!(
            "runs {agent}, this is {AGENT_VERSION}: they cannot talk to each other; install the same version on both machines"
        )
    })
}

/// What the name of every node and relay begins with, and what that of a visitor ends with.
pub(super) const AGENT: &str = "rumormill";
pub(super) const VISITOR: &str = " (visitor)";

/// Nodes behind routers for which a node of a run relays.
const RELAYED_MAX: usize = 128;

/// The behaviours that may refuse a connection come first. So the later ones have not yet created anything for it.
#[derive(NetworkBehaviour)]
#[behaviour(prelude = "libp2p::swarm::derive_prelude")]
pub(super) struct Behaviour {
    pub(super) limits: connection_limits::Behaviour,
    allow: Toggle<allow_block_list::Behaviour<AllowedPeers>>,
    pub(super) block: allow_block_list::Behaviour<BlockedPeers>,
    pub(super) exchange: Gated<exchange::Behaviour>,
    pub(super) fetch: Gated<request_response::Behaviour<RawCodec>>,
    pub(super) identify: Gated<identify::Behaviour>,
    ping: ping::Behaviour,
    pub(super) mdns: Toggle<mdns::tokio::Behaviour>,
    pub(super) mdns6: Toggle<mdns::tokio::Behaviour>,
    pub(super) kad: Toggle<kad::Behaviour<MemoryStore>>,
    relay_client: Toggle<relay::client::Behaviour>,
    pub(super) relay: Toggle<relay::Behaviour>,
    pub(super) dcutr: Toggle<dcutr::Behaviour>,
    autonat_client: Gated<Toggle<autonat::v2::client::Behaviour>>,
    autonat_server: Toggle<autonat::v2::server::Behaviour>,
}

/// Number of connections: one per peer, and room for second ones, which exist for a moment.
pub(super) fn limits(max_peers: u32, max_pending: u32) -> ConnectionLimits {
    ConnectionLimits::default()
        .with_max_pending_incoming(Some(max_pending))
        .with_max_pending_outgoing(Some(max_pending))
        .with_max_established(Some(max_peers.saturating_add(max_peers / 8 + 1)))
}

/// The behaviour that keeps these [`limits`].
pub(super) fn connection_limits(max_peers: u32, max_pending: u32) -> connection_limits::Behaviour {
    connection_limits::Behaviour::new(limits(max_peers, max_pending))
}

/// Tells peers the name of this program, its protocols and its addresses, and whether it `is_visitor`.
pub(super) fn identify(keypair: &Keypair, agent: &str, is_visitor: bool) -> identify::Behaviour {
    let config = identify::Config::new(PROTOCOL_VERSION.into(), keypair.public())
        .with_agent_version([agent, if is_visitor { VISITOR } else { "" }].concat())
        .with_push_listen_addr_updates(true)
        .with_cache_size(0);
    identify::Behaviour::new(config)
}

/// The distributed hash table in which the nodes of one run look for each other.
pub(super) fn kademlia(local: PeerId, run: &str) -> kad::Behaviour<MemoryStore> {
    let name = StreamProtocol::try_from_owned(format!("/rumormill/kad/1/{run}"));
    let mut config = kad::Config::new(name.expect("it begins with /"));
    // Kademlia is only used for routing. Records of other nodes are not stored.
    config.set_record_filtering(kad::StoreInserts::FilterBoth);
    let mut kad = kad::Behaviour::with_config(local, MemoryStore::new(local), config);
    // In client mode a node without a confirmed external address would not answer requests.
    kad.set_mode(Some(kad::Mode::Server));
    kad
}

impl Behaviour {
    pub(super) fn new(
        keypair: &Keypair,
        config: &NetworkConfig,
        relay_client: Option<relay::client::Behaviour>,
        gate: &Gate,
    ) -> Result<Self, NetworkError> {
        let local = keypair.public().to_peer_id();
        let exchange = exchange::LinkLimits {
            frame_len_max: config.frame_len_max,
            queue_frames_max: config.queue_len_max,
            queue_bytes_max: config.queue_bytes_max,
        };
        let codec = RawCodec {
            request_len_max: config.request_len_max,
            response_len_max: config.response_len_max,
            patience: config.request_timeout,
        };
        let fetch = request_response::Behaviour::with_codec(
            codec,
            [(fetch::PROTOCOL, ProtocolSupport::Full)],
            request_response::Config::default()
                .with_request_timeout(fetch::WHOLE_TIME_MAX)
                .with_max_concurrent_streams(2 * config.requests_max),
        );
        // One speaks IPv4, the other one IPv6.
        let mdns = |enable_ipv6: bool| {
            let mdns_config = mdns::Config { enable_ipv6, ..mdns::Config::default() };
            let mdns = config.mdns.then(|| mdns::tokio::Behaviour::new(mdns_config, local));
            mdns.transpose().map(Toggle::from).map_err(NetworkError::Mdns)
        };
        let kad = config.kad.as_ref().map(|run| kademlia(local, run));
        let nat = relay_client.is_some();
        Ok(Self {
            limits: connection_limits(config.max_peers, config.max_pending),
            allow: Toggle::from(config.allow.as_ref().map(|peers| {
                let mut allow = allow_block_list::Behaviour::<AllowedPeers>::default();
                for peer in peers {
                    allow.allow_peer(*peer);
                }
                allow
            })),
            block: allow_block_list::Behaviour::default(),
            exchange: Gated::unless_borrowed(exchange::Behaviour::new(local, exchange, nat), gate),
            fetch: Gated::unless_borrowed(fetch, gate),
            identify: Gated::everywhere(identify(keypair, AGENT_VERSION, config.is_visitor), gate),
            ping: ping::Behaviour::new(ping::Config::new().with_interval(config.ping_interval())),
            mdns: mdns(false)?,
            mdns6: mdns(true)?,
            kad: kad.into(),
            relay: nat
                .then(|| {
                    let mut relay = relay::Behaviour::new(local, relays::limits(RELAYED_MAX));
                    // Until it is known that others reach this node.
                    relay.set_status(Some(relay::Status::Disable));
                    relay
                })
                .into(),
            dcutr: nat.then(|| dcutr::Behaviour::new(local)).into(),
            autonat_client: Gated::unless_borrowed(
                nat.then(autonat::v2::client::Behaviour::default).into(),
                gate,
            ),
            autonat_server: nat.then(autonat::v2::server::Behaviour::default).into(),
            relay_client: relay_client.into(),
        })
    }
}
