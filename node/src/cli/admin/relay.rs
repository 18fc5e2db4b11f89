//! `rumormill relay`: lets nodes behind routers connect to each other.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use libp2p::{Multiaddr, PeerId};

use crate::config::address;
use crate::config::amount::Rate;
use crate::daemon::runtime;
use crate::member::directory::home;
use crate::net::{Reach, RelayEvent, RelayServer, reach, usable_here};
use crate::storage::identity::{DirectoryLock, Identity};

/// Addresses on which a relay listens by default. The port is fixed, so that a firewall can let it through.
const LISTEN: &str =
    "/ip4/0.0.0.0/tcp/7117,/ip4/0.0.0.0/udp/7117/quic-v1,/ip6/::/tcp/7117,/ip6/::/udp/7117/quic-v1";

/// Run a relay on a public server, so that nodes behind routers can connect to each other. It carries their traffic if
/// they cannot connect directly. It takes part in no run, and needs neither data nor a model
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RelayArgs {
    /// Address to listen on; may be given several times [default: port 7117 of all addresses, with TCP and QUIC]
    #[arg(long, value_name = "ADDRESS", default_value = LISTEN, hide_default_value = true, value_delimiter = ',', value_parser = address::parse_listen)]
    pub listen: Vec<Multiaddr>,
    /// Public address of the relay, if the server is behind NAT, as in many clouds
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', value_parser = address::parse)]
    pub announce: Vec<Multiaddr>,
    /// Maximum number of nodes that others can reach through the relay
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=65536))]
    pub reservations: u32,
    /// What the relay may send per second, such as 20Mbit/s. Any libp2p node can use a relay
    #[arg(long, value_name = "RATE")]
    pub up_limit: Option<Rate>,
    /// Directory of the relay's key (default: a folder below $XDG_DATA_HOME/rumormill)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
}

/// Runs the command.
pub(crate) fn run(args: &RelayArgs) -> Result<u8> {
    let directory = match &args.data_dir {
        Some(directory) => directory.clone(),
        None => home()?.join("relay"),
    };
    let _lock = DirectoryLock::acquire(&directory)?;
    let identity = Identity::load_or_create(&directory)?;
    let up_limit = args.up_limit.map(|rate| rate.0).filter(|rate| rate.is_finite());
    runtime()?.block_on(async {
        let (listen, announce) = (usable_here(args.listen.clone()), args.announce.clone());
        let relay = RelayServer::new(
            identity.to_keypair(),
            listen,
            announce,
            args.reservations as usize,
            up_limit,
        )?;
        tokio::select! {
            served = serve(relay) => served,
            () = crate::cli::signal::signal() => Ok(()),
        }
    })?;
    Ok(0)
}

/// Time in which the system reports all addresses.
const ADDRESSES_TIME: Duration = Duration::from_millis(300);

/// What a relay does at the moment. Its limits bound both sets.
#[derive(Default)]
struct Load {
    reservations: BTreeSet<PeerId>,
    circuits: BTreeSet<(PeerId, PeerId)>,
}

impl Load {
    fn note(&mut self, event: RelayEvent) {
        tracing::debug!(?event, "relay");
        let is_news = match event {
            RelayEvent::Listening(_) => false,
            RelayEvent::ReservationAccepted(peer) => self.reservations.insert(peer),
            RelayEvent::ReservationClosed(peer) => self.reservations.remove(&peer),
            RelayEvent::CircuitOpened(from, to) => self.circuits.insert((from, to)),
            RelayEvent::CircuitClosed(from, to) => self.circuits.remove(&(from, to)),
        };
        if is_news {
            let (nodes, connections) = (self.reservations.len(), self.circuits.len());
            tracing::info!(
                "nodes that can be reached here: {nodes}; relayed connections: {connections}"
            );
        }
    }
}

async fn serve(mut relay: RelayServer) -> Result<()> {
    let mut load = Load::default();
    while let Ok(event) = tokio::time::timeout(ADDRESSES_TIME, relay.next_event()).await {
        load.note(event);
    }
    tell(relay.addresses().first().context("this machine has no network address")?)?;
    loop {
        load.note(relay.next_event().await);
    }
}

/// Prints the relay's address.
fn tell(address: &Multiaddr) -> Result<()> {
    crate::terminal::print(&format!("{address}\n"))?;
    say!("nodes use this relay with --relay {address}, or with the variable RUMORMILL_RELAY");
    if matches!(reach(address), Reach::Private | Reach::Loopback) {
        say!(
            "this is a private address: if the server has a public one, start with --announce PUBLIC-ADDRESS:PORT"
        );
    }
    Ok(())
}
