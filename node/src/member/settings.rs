//! How a node behaves, whether flags or a Rust program have chosen it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::NodeId;
use rumormill::base::time::Time;
use rumormill::protocol::{Config, EdgeRate, GradientClock};
use rumormill::run::manifest::{Manifest, Rates};
use smart_default::SmartDefault;

use crate::config::emulation::Emulation;
use crate::config::node_settings::Participation;
use crate::cost::limits::Limits;
use crate::daemon::peers::Peering;
use crate::description::graph::EXCHANGES_PER_ROUND;
use crate::description::roles::Attack;
use crate::member::directory::{kept_public_relays, kept_relays, public_starts};
use crate::net::{
    NetworkConfig, Reach, allow_oversized, has_public_relays, network_limits, peer_of, port_of,
    reach, usable_here,
};
use crate::program::python::Interpreter;
use crate::storage::identity::{Identity, node_of};
use crate::storage::port;

/// How long a restarted node signs nothing after a neighbor has answered. Neighbors notice a second process with the same key
/// when the first one connects again, which takes about a second, and longer on a busy machine.
const QUARANTINE: Time = Time::from_millis(3_500);

/// How long an exchange may take. Links lose no frames, and a full one needs 20 s at 100 kbit/s.
const ANSWER_WAIT: Time = Time::from_millis(30_000);

/// How a node behaves.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    /// What a run file can have, too.
    pub(crate) part: Participation,
    pub(crate) discovery: Discovery,
    pub(crate) pacing: Pacing,
    pub(crate) recovery: Recovery,
    pub(crate) local: LocalRole,
    /// A new name by which the others see it.
    pub(crate) name: Option<String>,
    /// Its name in the run's graph.
    pub(crate) graph_name: Option<String>,
    /// How it misbehaves, instead of what the run file says.
    pub(crate) faulty: Option<Faulty>,
    /// Whether it serves late nodes after the run's end, until it is stopped.
    pub(crate) stay: bool,
    /// The folder in which it makes one for TensorBoard.
    pub(crate) tensorboard: Option<PathBuf>,
}

/// What a host makes its own node do wrong.
#[derive(Clone, Debug)]
pub(crate) struct Faulty {
    pub(crate) attack: Attack,
    /// What runs an attack that a user has written.
    pub(crate) python: Interpreter,
}

/// How a node finds others, and is found.
#[derive(Clone, Debug, Default)]
pub(crate) struct Discovery {
    /// The first peers to contact.
    pub(crate) peers: Vec<Multiaddr>,
    /// Whether it connects to no others.
    pub(crate) only_peers: bool,
    /// Relays through which others reach it. The data directory keeps them.
    pub(crate) relays: Vec<Multiaddr>,
    /// Whether it borrows public relays, if the user has chosen it at this start.
    pub(crate) borrows_relays: Option<bool>,
    /// Addresses at which others reach it, if it cannot find them out.
    pub(crate) announce: Vec<Multiaddr>,
}

/// How often a node measures and gossips, unless its rates are given.
#[derive(Clone, Debug, SmartDefault)]
pub(crate) struct Pacing {
    /// Exchanges with all neighbors together, in the time that it measures per round.
    #[default(EXCHANGES_PER_ROUND)]
    pub(crate) exchanges_per_round: f64,
    /// Maximum share of time that it measures, from 0 to 1.
    pub(crate) gradient_share: Option<f64>,
    /// The relative rate of the edge to each neighbor.
    pub(crate) edge_shares: BTreeMap<NodeId, f64>,
}

/// What a node may do with the history in its data directory.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Recovery {
    /// It goes on without waiting for another member.
    pub(crate) alone: bool,
    /// It cuts a damaged end off.
    pub(crate) repair: bool,
    /// It sets its history aside, and fetches that of the others.
    pub(crate) rejoin: bool,
}

/// The part of a node in `local --processes`.
#[derive(Clone, Debug, Default)]
pub(crate) struct LocalRole {
    /// Whether that command has started it.
    pub(crate) has_parent: bool,
    /// Other nodes that are told to misbehave.
    pub(crate) colluders: Vec<NodeId>,
    /// Its part in the graph.
    pub(crate) emulation: Emulation,
}

impl Settings {
    /// The protocol's settings.
    pub(crate) fn protocol_config(&self, identity: &Identity, run: &Manifest) -> Result<Config> {
        let Settings { part, pacing, .. } = self;
        let rate = |rate: f64, name: &str| -> Result<Option<f64>> {
            if !(rate >= 0.0 && rate.is_finite()) {
                bail!("{name} is {rate}, must be 0 or a positive number");
            }
            Ok((rate > 0.0).then_some(rate))
        };
        let edge_rate = rate(part.edge_rate_per_s, "edge rate")?;
        let gradient_rate = rate(part.gradient_rate_per_s, "gradient rate")?;
        let share = pacing.gradient_share.filter(|share| *share > 0.0 && *share < 1.0);
        let paced = share.map_or(GradientClock::of(run.method), GradientClock::Share);
        // These clocks need not be reproducible. They must only differ between nodes and between starts.
        let started = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let nanos = started.unwrap_or_default().as_nanos().to_le_bytes();
        let seed = [&identity.seed()[..], &nanos].concat();
        Ok(Config {
            clock_seed: blake3::derive_key("rumormill v1 node clock", &seed),
            clock: gradient_rate.map_or(paced, GradientClock::PerSecond),
            edge_rate: match (edge_rate, &run.graph) {
                (Some(rate), _) => EdgeRate::PerSecond(rate),
                (None, Some(graph)) if graph.rates == Rates::File => EdgeRate::PerSecond(1.0),
                (None, Some(graph)) => EdgeRate::PerRound(
                    pacing.exchanges_per_round.max(graph.exchanges_per_round.into()),
                ),
                (None, None) => EdgeRate::PerRound(pacing.exchanges_per_round),
            },
            edge_shares: pacing.edge_shares.clone(),
            is_alone: self.recovery.alone,
            quarantine: QUARANTINE,
            answer_wait_min: ANSWER_WAIT,
            ..Config::default()
        })
    }

    /// Whether the node asks its router for a port. By default, it does so only in an
    /// invitation-only run.
    pub(crate) fn maps_port(&self, is_private: bool) -> bool {
        self.part.upnp.unwrap_or(self.part.nat && is_private)
    }

    /// The network's settings. A `run` that is not made yet tells nobody about itself.
    pub(crate) fn network_config(
        &self,
        run: Option<&Manifest>,
        peers: &[Multiaddr],
        directory: &Path,
    ) -> Result<NetworkConfig> {
        let Settings { part, discovery, .. } = self;
        let listen = part.listen.clone();
        let mut relays = kept_relays(directory, &discovery.relays)?;
        relays.extend(part.relays.iter().cloned());
        let is_public = (kept_public_relays(directory, discovery.borrows_relays)?
            || has_public_relays(peers))
            && part.nat
            && !discovery.only_peers
            && run.is_none_or(Manifest::is_private);
        // Nobody else reaches a node that listens only on its own machine.
        let is_loopback_only = listen.iter().all(|address| reach(address) == Reach::Loopback)
            && relays.is_empty()
            && !is_public
            && peers.iter().all(|address| reach(address) != Reach::Relayed);
        let usual =
            if is_loopback_only { NetworkConfig::loopback() } else { NetworkConfig::default() };
        let ids = |address: &Multiaddr| -> Vec<PeerId> {
            let id = |part| match part {
                Protocol::P2p(peer) => Some(peer),
                _ => None,
            };
            address.iter().filter_map(id).collect()
        };
        // Relays, too: those of --relay, and those in the peers' addresses.
        let allow =
            discovery.only_peers.then(|| peers.iter().chain(&relays).flat_map(ids).collect());
        let mut config = network_limits(NetworkConfig {
            listen: with_port(usable_here(listen), directory)?,
            mdns: part.mdns && !discovery.only_peers,
            kad: run.and_then(|run| self.kad_name(run)),
            nat: part.nat && !is_loopback_only,
            upnp: self.maps_port(run.is_some_and(Manifest::is_private)),
            dns: true,
            up_limit_bytes_per_s: run.and_then(|run| Limits::new(part, run).sent_per_s),
            announce: discovery.announce.clone(),
            relays,
            public: is_public.then(public_starts).transpose()?,
            allow,
            ..usual
        });
        if run.is_some_and(|run| run.lab) {
            allow_oversized(&mut config);
        }
        Ok(config)
    }

    /// The name of the run's distributed hash table, if the node uses it.
    pub(crate) fn kad_name(&self, run: &Manifest) -> Option<String> {
        (self.part.kad && !self.discovery.only_peers && !run.is_private() && run.graph.is_none())
            .then(|| run.run_id().short())
    }

    /// The node's neighbors.
    pub(crate) fn neighbors(&self, addresses: Vec<Multiaddr>) -> Result<Peering> {
        if !self.discovery.only_peers {
            return Ok(Peering::Found { target: self.part.neighbors, addresses });
        }
        let mut neighbors: BTreeMap<NodeId, Vec<Multiaddr>> = BTreeMap::new();
        for address in addresses {
            let node = peer_of(&address).and_then(node_of);
            let node = node.with_context(|| {
                format!("--only-peers needs addresses with /p2p/PEER-ID, but got {address}")
            })?;
            neighbors.entry(node).or_default().push(address);
        }
        Ok(Peering::Only(neighbors))
    }
}

/// Replaces port 0 by the node's own port.
fn with_port(mut listen: Vec<Multiaddr>, directory: &Path) -> Result<Vec<Multiaddr>> {
    if listen.iter().all(|address| port_of(address) != Some(0)) {
        return Ok(listen);
    }
    let port = port::kept_port(directory)?;
    for address in &mut listen {
        let with = |part| match part {
            Protocol::Tcp(0) => Protocol::Tcp(port),
            Protocol::Udp(0) => Protocol::Udp(port),
            part => part,
        };
        *address = address.iter().map(with).collect();
    }
    Ok(listen)
}

#[cfg(test)]
mod tests {
    use rumormill::run::manifest::Admission;

    use super::*;

    #[test]
    fn only_a_run_by_invitation_maps_a_port_unasked() {
        let directory = tempfile::tempdir().unwrap();
        let maps = |admission, upnp, nat| {
            let part = Participation { upnp, nat, ..Participation::default() };
            let settings = Settings { part, ..Settings::default() };
            let run = Manifest { admission, ..Manifest::template() };
            settings.network_config(Some(&run), &[], directory.path()).unwrap().upnp
        };
        assert!(!maps(Admission::Open, None, true));
        assert!(maps(Admission::Open, Some(true), true));
        assert!(maps(Admission::Invited, None, true));
        assert!(!maps(Admission::Invited, Some(false), true));
        assert!(!maps(Admission::Invited, None, false));
    }
}
