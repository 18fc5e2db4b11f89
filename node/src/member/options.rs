//! Flags and settings of a node, for all commands that start one.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::NodeId;
use rumormill::base::time::Time;
use rumormill::protocol::{Config, EdgeRate, GradientClock};
use rumormill::run::manifest::{Manifest, MethodKind};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::config::address;
use crate::config::cost::Limits;
use crate::config::emulation::Emulation;
use crate::config::given::Given;
use crate::config::node_settings::Participation;
use crate::console::refuse_if;
use crate::daemon::peers::{Peering, names};
use crate::daemon::report::api::Handle;
use crate::daemon::report::page;
use crate::daemon::report::terminal;
use crate::member::directory::{kept_public_relays, kept_relays, public_starts};
use crate::net::{
    NetworkConfig, Reach, allow_oversized, has_public_relays, network_limits, peer_of, port_of,
    reach, usable_here,
};
use crate::storage::identity::{Identity, node_of};
use crate::storage::port;

/// Where people see a run while it trains.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ShowArgs {
    /// Address of the page about this run, which also has metrics for Prometheus at /metrics [default: 127.0.0.1:7118]
    #[arg(long, value_name = "ADDRESS", env = "RUMORMILL_PAGE")]
    pub page: Option<SocketAddr>,
    /// Serve no page, even if one is named
    #[arg(long)]
    no_page: bool,
    /// Show the run in the terminal: curves, members, and what it waits for
    #[arg(long, conflicts_with = "json")]
    pub ui: bool,
    /// Write loss and accuracy for TensorBoard into a new folder in this one
    #[arg(long, value_name = "FOLDER")]
    pub tensorboard: Option<PathBuf>,
}

impl ShowArgs {
    /// Opens the page's address, unless the user wants no page.
    pub(crate) async fn listen(&self) -> Result<Option<TcpListener>> {
        match self.no_page {
            true => Ok(None),
            false => page::listen(self.page).await.context("--page").map(Some),
        }
    }

    /// The folder for the curves of a run, which TensorBoard shows under this name.
    pub(crate) fn curves(&self, name: &str) -> Option<PathBuf> {
        self.tensorboard.as_ref().map(|folder| folder.join(name))
    }

    /// Shows these nodes in the terminal, if the user wants it.
    pub(crate) fn screen(&self, nodes: Vec<Handle>) -> Result<Option<JoinHandle<Result<()>>>> {
        if !self.ui {
            return Ok(None);
        }
        refuse_if(!std::io::stdout().is_terminal(), "--ui needs a terminal")?;
        let runtime = tokio::runtime::Handle::current();
        let show = move || terminal::show_nodes(&runtime, &nodes);
        Ok(Some(tokio::task::spawn_blocking(show)))
    }
}

/// How a node behaves.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// Data directory, for the node's identity and its ledger (default: a folder of the run below
    /// $XDG_DATA_HOME/rumormill)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// Name by which the others see this member. The data directory keeps it
    #[arg(long, value_name = "NAME", env = "RUMORMILL_MEMBER_NAME", value_parser = names::parse)]
    pub member_name: Option<String>,
    /// Address of a first peer to contact, HOST:PORT or as a node prints it; may be given several times
    #[arg(long, value_name = "ADDRESS", value_parser = address::parse)]
    pub peer: Vec<Multiaddr>,
    /// Connect only to the peers of --peer
    #[arg(long)]
    pub only_peers: bool,
    /// Address of a relay (`rumormill relay`), through which others reach this node; may be given several times
    #[arg(long, value_name = "ADDRESS", env = "RUMORMILL_RELAY", value_delimiter = ',', value_parser = address::parse)]
    pub relay: Vec<Multiaddr>,
    /// Whether the node borrows public relays, if the user has chosen it at this start.
    #[arg(skip)]
    pub borrows_relays: Option<bool>,
    /// The words of the command's ticket, if that has a secret.
    #[arg(skip)]
    pub secret_ticket: Vec<String>,
    /// Address at which others reach this node, if it cannot find it out: a forwarded port, or a cloud's address
    #[arg(long, value_name = "ADDRESS", env = "RUMORMILL_ANNOUNCE", value_delimiter = ',', value_parser = address::parse)]
    pub announce: Vec<Multiaddr>,
    /// Do not look for peers on the local network
    #[arg(long)]
    pub no_mdns: bool,
    /// Write the model to a new folder when the run is certified, for PyTorch or transformers
    #[arg(long, value_name = "FOLDER")]
    pub export: Option<PathBuf>,
    /// Exchanges that the node begins with all its neighbors together, in the time that it measures per round; ignored
    /// if a rate is given
    #[arg(long, default_value_t = 2.0)]
    pub exchanges_per_round: f64,
    /// Maximum share of time that this node measures, from 0 to 1
    #[arg(long, hide = true)]
    pub gradient_share: Option<f64>,
    /// Go on without waiting for another member after a restart. Use it if this node decides alone, and this folder is no old
    /// copy of its own
    #[arg(long)]
    pub alone: bool,
    /// Cut the ledger off where it is damaged or its records are missing, and fetch the rest from peers
    #[arg(long)]
    pub repair: bool,
    /// Set this node's history aside, and fetch that of the other members. Use it once, if they report another history
    #[arg(long, conflicts_with = "alone")]
    pub rejoin: bool,
    /// Give up after this number of seconds
    #[arg(long)]
    pub timeout: Option<f64>,
    #[command(flatten)]
    pub show: ShowArgs,
    /// What replaces the settings in the run file.
    #[command(flatten)]
    pub part: Given<Participation>,
    /// Stay after the run is certified and serve its history to late nodes, until Ctrl-C
    #[arg(long)]
    pub stay: bool,
    /// Print one JSON object on stdout at the end
    #[arg(long)]
    pub json: bool,
    /// Relative rate of the edge to a neighbor, as NODE=SHARE
    #[arg(long, hide = true, value_parser = edge_share)]
    pub edge_share: Vec<(NodeId, f64)>,
    /// Another node that is told to misbehave, by `local --processes`
    #[arg(long, hide = true)]
    pub colluder: Vec<NodeId>,
    /// A file with this node's part in the graph of `local --processes`
    #[arg(long, hide = true, value_parser = emulation)]
    pub emulation: Option<Emulation>,
    /// Stop when stdin ends, which `local --processes` keeps open as long as it lives
    #[arg(long, hide = true)]
    pub with_parent: bool,
    /// Position in the table of `local --processes`
    #[arg(long, hide = true, default_value_t = 0)]
    pub index: usize,
}

fn emulation(path: &str) -> Result<Emulation> {
    Ok(serde_json::from_slice(&std::fs::read(path)?)?)
}

fn edge_share(text: &str) -> Result<(NodeId, f64), String> {
    let (node, share) = text.split_once('=').ok_or("expected NODE=SHARE")?;
    let node = node.parse().map_err(|error| format!("{error}"))?;
    let share = share.parse().map_err(|_| "the share is no number")?;
    Ok((node, share))
}

/// How long a restarted node signs nothing after a neighbor has answered. Neighbors notice a second process with the same key
/// when the first one connects again, which takes about a second, and longer on a busy machine.
const QUARANTINE: Time = Time::from_millis(3_500);

/// How long an exchange may take. Links lose no frames, and a full one needs 20 s at 100 kbit/s.
const ANSWER_WAIT: Time = Time::from_millis(30_000);

/// The protocol's settings.
pub(crate) fn protocol_config(
    args: &Options,
    part: &Participation,
    identity: &Identity,
    method: MethodKind,
) -> Result<Config> {
    let rate = |rate: f64, name: &str| -> Result<Option<f64>> {
        if !(rate >= 0.0 && rate.is_finite()) {
            bail!("{name} is {rate}, must be 0 or a positive number");
        }
        Ok((rate > 0.0).then_some(rate))
    };
    let edge_rate = rate(part.edge_rate_per_s, "edge rate")?;
    let gradient_rate = rate(part.gradient_rate_per_s, "gradient rate")?;
    let share = args.gradient_share.filter(|share| *share > 0.0 && *share < 1.0);
    let paced = share.map_or(GradientClock::of(method), GradientClock::Share);
    // These clocks need not be reproducible. They must only differ between nodes and between starts.
    let started = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let nanos = started.unwrap_or_default().as_nanos().to_le_bytes();
    let seed = [&identity.seed()[..], &nanos].concat();
    Ok(Config {
        clock_seed: blake3::derive_key("rumormill v1 node clock", &seed),
        clock: gradient_rate.map_or(paced, GradientClock::PerSecond),
        edge_rate: edge_rate
            .map_or(EdgeRate::PerRound(args.exchanges_per_round), EdgeRate::PerSecond),
        edge_shares: args.edge_share.iter().copied().collect(),
        is_alone: args.alone,
        quarantine: QUARANTINE,
        answer_wait_min: ANSWER_WAIT,
        ..Config::default()
    })
}

/// The network's settings. A `run` that is not made yet tells nobody about itself.
pub(crate) fn network_config(
    args: &Options,
    run: Option<&Manifest>,
    part: &Participation,
    peers: &[Multiaddr],
    directory: &Path,
) -> Result<NetworkConfig> {
    let listen = part.listen.clone();
    let mut relays = kept_relays(directory, &args.relay)?;
    relays.extend(part.relays.iter().cloned());
    let is_public = (kept_public_relays(directory, args.borrows_relays)?
        || has_public_relays(peers))
        && part.nat
        && !args.only_peers
        && run.is_none_or(Manifest::is_private);
    // Nobody else reaches a node that listens only on its own machine.
    let is_loopback_only = listen.iter().all(|address| reach(address) == Reach::Loopback)
        && relays.is_empty()
        && !is_public
        && peers.iter().all(|address| reach(address) != Reach::Relayed);
    let usual = if is_loopback_only { NetworkConfig::loopback() } else { NetworkConfig::default() };
    let ids = |address: &Multiaddr| -> Vec<PeerId> {
        let id = |part| match part {
            Protocol::P2p(peer) => Some(peer),
            _ => None,
        };
        address.iter().filter_map(id).collect()
    };
    // Relays, too: those of --relay, and those in the peers' addresses.
    let allow = args.only_peers.then(|| peers.iter().chain(&relays).flat_map(ids).collect());
    let mut config = network_limits(NetworkConfig {
        listen: with_port(usable_here(listen), directory)?,
        mdns: part.mdns && !args.no_mdns && !args.only_peers,
        kad: run.and_then(|run| kad_name(args, run, part)),
        nat: part.nat && !is_loopback_only,
        dns: true,
        up_limit_bytes_per_s: run.and_then(|run| Limits::new(part, run).sent_per_s),
        announce: args.announce.clone(),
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
pub(crate) fn kad_name(args: &Options, run: &Manifest, part: &Participation) -> Option<String> {
    (part.kad && !args.only_peers && !run.is_private()).then(|| run.run_id().short())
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

/// The node's neighbors.
pub(crate) fn neighbors(
    args: &Options,
    part: &Participation,
    addresses: Vec<Multiaddr>,
) -> Result<Peering> {
    if !args.only_peers {
        return Ok(Peering::Found { target: part.neighbors, addresses });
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
