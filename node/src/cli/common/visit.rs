//! Asks nodes about their runs, before this machine takes part in one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::NodeId;
use rumormill::consensus::ticket::Guest;
use rumormill::data::source::DIGITS;
use rumormill::protocol::message::{Request, Response};
use rumormill::run::manifest::Manifest;

use crate::config::amount::Bytes;
use crate::config::data_files::SETTINGS_LEN_MAX;
use crate::console::Unreachable;
use crate::daemon::sync::download::Fetch;
use crate::net::{Network, NetworkConfig, NetworkEvent, network_limits};
use crate::storage::identity::Identity;

/// Maximum time for reaching a node. The network limits the time of its answers.
const ANSWER_WAIT: Duration = Duration::from_secs(20);

/// Maximum number of times that a piece is asked for.
const ATTEMPTS_MAX: u32 = 4;

/// Time between two lines about a download.
const NEWS: Duration = Duration::from_secs(5);

/// How long nodes of the local network have to answer.
const SEARCH_TIME: Duration = Duration::from_secs(4);

/// Maximum number of parameters of a base model that is fetched before anything is known about it.
const BASE_PARAMETERS_MAX: u64 = 1 << 32;

/// Maximum number of runs in a list.
const RUNS_MAX: usize = 64;

/// What a node tells about its run.
pub(crate) struct Joined {
    pub(crate) manifest: Manifest,
    /// The file of the base model, if the run continues another one.
    pub(crate) base: Option<Vec<u8>>,
    /// How the node reads the training data, and the data themselves if they are needed and the node shares them.
    pub(crate) data: Option<Vec<u8>>,
}

fn visitor(identity: &Identity, config: NetworkConfig) -> Result<Network> {
    let config = network_limits(NetworkConfig { listen: Vec::new(), kad: None, ..config });
    Ok(Network::new(identity.to_keypair(), config)?)
}

/// The files that are still to be fetched.
enum Download {
    Base(Fetch),
    Data(Fetch),
}

/// Fetches the manifest of a node's run, and what this machine lacks to take part: the base model if the run continues
/// another one, and the data if they are not built in.
///
/// # Errors
/// The node cannot be reached in time, or does not send what is necessary.
pub(crate) async fn visit(
    addresses: &[Multiaddr],
    guest: Option<&Guest>,
    needs_data: bool,
) -> Result<Joined> {
    let identity = Identity::generate();
    // The request that shows the ticket. Nodes of older programs do not know it, so it is sent only where it is needed.
    let mut shown = None;
    let mut network =
        visitor(&identity, NetworkConfig { mdns: false, ..NetworkConfig::default() })?;
    addresses.iter().for_each(|address| network.want_address(address.clone()));
    let mut deadline = Instant::now() + ANSWER_WAIT;
    let mut problem = String::new();
    let mut joined: Option<Joined> = None;
    let mut wanted: Vec<Download> = Vec::new();
    let (mut asked, mut attempts, mut news_at) = (None, 0, Instant::now() + NEWS);
    loop {
        let due = if asked.is_some() { news_at } else { deadline };
        let Ok(event) = tokio::time::timeout_at(due.into(), network.next_event()).await else {
            if asked.is_some() {
                let whole =
                    wanted.last_mut().map(|file| file.fetch().progress()).unwrap_or_default();
                eprintln!(
                    "fetching the files of the run{whole}; {} have arrived",
                    Bytes(network.counters().transport_bytes_in as f64)
                );
                news_at = Instant::now() + NEWS;
                continue;
            }
            let names: Vec<String> = addresses.iter().map(Multiaddr::to_string).collect();
            let problem = if problem.is_empty() { "no answer" } else { &problem };
            let text = format!("cannot fetch the run from {}: {problem}", names.join(" or "));
            return Err(Unreachable(text).into());
        };
        if let NetworkEvent::Response { id, .. } = &event {
            // After a new connection, the question was asked again.
            if asked.take_if(|asked| asked == id).is_none() {
                continue;
            }
            attempts += 1;
            if attempts < ATTEMPTS_MAX {
                deadline = Instant::now() + ANSWER_WAIT;
            }
        }
        let (answer, peer) = match event {
            NetworkEvent::Connected { peer, .. } if attempts < ATTEMPTS_MAX => {
                asked = Some(network.request(peer, question(&wanted)));
                continue;
            }
            NetworkEvent::Response { id, result: Ok(bytes), peer, .. } => {
                match (Response::decode(&bytes), guest, shown == Some(id)) {
                    (Ok(Response::Private), None, _) => bail!(
                        "this run is for invited members: ask the run's creator for a ticket, and use `rumormill join TICKET`"
                    ),
                    (Ok(Response::Private), _, true) => {
                        bail!(
                            "this ticket is used up, or is for another run: ask the run's creator for a new one"
                        )
                    }
                    (Ok(Response::Private), Some(guest), false) => {
                        let pass = Request::Pass(guest.pass(&identity.node_id()));
                        shown = Some(network.request(peer, pass.encode()));
                        asked = shown;
                        continue;
                    }
                    (_, _, true) => {
                        asked = Some(network.request(peer, question(&wanted)));
                        continue;
                    }
                    (answer, ..) => (answer, peer),
                }
            }
            NetworkEvent::Response { result: Err(error), peer, .. } => {
                if attempts < ATTEMPTS_MAX && network.is_connected(peer) {
                    asked = Some(network.request(peer, question(&wanted)));
                }
                problem = error.to_string();
                continue;
            }
            NetworkEvent::DialFailed { reason, hint, .. } => {
                let first = problem.is_empty();
                problem = format!("{reason} ({hint})");
                if first {
                    let left = deadline.saturating_duration_since(Instant::now()).as_secs();
                    eprintln!("no answer yet: {problem}; trying for {left} s more");
                }
                continue;
            }
            _ => continue,
        };
        match (answer, wanted.pop()) {
            (Ok(Response::Manifest(manifest)), None) if joined.is_none() => {
                manifest.check()?;
                if manifest.data != DIGITS {
                    wanted.push(Download::Data(Fetch::of_data()));
                }
                if manifest.continues.is_some() {
                    let fetch = Fetch::of_base(NodeId([0; 32]), BASE_PARAMETERS_MAX);
                    wanted.push(Download::Base(fetch));
                }
                joined = Some(Joined { manifest: *manifest, base: None, data: None });
            }
            // This machine has the files already.
            (Ok(Response::Checkpoint { total, .. }), Some(Download::Data(_)))
                if !needs_data && total > SETTINGS_LEN_MAX => {}
            (Ok(Response::Checkpoint { total, bytes }), Some(mut download)) => {
                match download.fetch().take(total, &bytes) {
                    None => bail!("the node does not send the files of its run"),
                    Some(false) => wanted.push(download),
                    Some(true) => match (&mut joined, download) {
                        (Some(joined), Download::Base(file)) => {
                            joined.base = Some(file.into_file())
                        }
                        (Some(joined), Download::Data(file)) => {
                            joined.data = Some(file.into_file())
                        }
                        (None, _) => {}
                    },
                }
            }
            // The node does not share its data.
            (Ok(_), Some(Download::Data(_))) => {}
            (Ok(_), Some(download @ Download::Base(_))) => {
                problem = "the node does not have the base model of its run".into();
                wanted.push(download);
                continue;
            }
            (Ok(_), None) => {}
            (Err(error), download) => {
                problem = error.to_string();
                wanted.extend(download);
                continue;
            }
        }
        match wanted.last() {
            Some(next) => {
                (asked, attempts) = (Some(network.request(peer, next.question().encode())), 0);
            }
            None => {
                if let Some(joined) = joined {
                    network.close(Duration::from_secs(1)).await;
                    return Ok(joined);
                }
            }
        }
    }
}

/// The next request of a visit.
fn question(wanted: &[Download]) -> Vec<u8> {
    wanted.last().map_or(Request::Manifest, Download::question).encode()
}

impl Download {
    fn fetch(&mut self) -> &mut Fetch {
        match self {
            Download::Base(fetch) | Download::Data(fetch) => fetch,
        }
    }

    fn question(&self) -> Request {
        match self {
            Download::Base(fetch) | Download::Data(fetch) => fetch.question(),
        }
    }
}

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
