//! `rumormill doctor`: checks what a node needs from its machine and its network.

mod comparison;
mod finding;
mod sandbox;
mod script;
mod survey;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use libp2p::{Multiaddr, PeerId};

use crate::cli::which_run::existing_directory;
use crate::config::address;
use crate::config::run_file::RunFile;
use crate::console::{refuse_if, usage};
use crate::daemon::report::api::{Answer, Request};
use crate::daemon::report::control::ask;
use crate::daemon::runtime;
use crate::member::directory::{directory_or_default, home};
use crate::member::visit::{Nearby, runs_nearby};
use crate::net::{
    Network, NetworkConfig, NetworkEvent, Reach, ip_of, reach, reservation_hint, usable_here,
};
use crate::storage::file::write_atomically;
use crate::storage::identity::{DirectoryLock, Identity};
use crate::storage::port::{free_port, kept_port};
use finding::Finding;
use survey::Findings;

/// The first of December 2026, in Unix time. A clock that shows an earlier time is wrong.
const RELEASED: u64 = 1_796_083_200;

/// How long each search on the network takes.
const SEARCH_TIME: Duration = Duration::from_secs(5);

/// Maximum number of machines that a code names as heard.
const SURVEYED_MAX: usize = 32;

/// Free space that a node should have.
const SPACE_MIN: u64 = 1 << 30;

const WSL_NAT: &str = "WSL is behind a router of its own, so other machines neither find nor reach this one: put \
    `networkingMode=mirrored` under `[wsl2]` in %UserProfile%\\.wslconfig and run `wsl --shutdown`, or use rumormill for Windows";

/// Check this machine and its network, and say what to do: sockets, clock, local network, reachability, data, disk. With a script, try that
/// on this machine's device instead
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DoctorArgs {
    /// Run file. Its data are checked
    #[arg(long, default_value = "run.toml", value_name = "FILE", env = "RUMORMILL_RUN")]
    pub run: PathBuf,
    /// Data directory of the node
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// Address of a relay to try
    #[arg(long, value_name = "ADDRESS", env = "RUMORMILL_RELAY", value_delimiter = ',', value_parser = address::parse)]
    pub relay: Vec<Multiaddr>,
    /// Address of a node to try
    #[arg(long, value_name = "ADDRESS", value_parser = address::parse)]
    pub peer: Vec<Multiaddr>,
    /// With a script: run it alone, as one member and as two, and compare their held-out losses.
    /// With a code from the last line of `rumormill doctor` on another machine: compare with that
    /// machine
    #[arg(long, value_name = "CODE", value_parser = Findings::from_code, num_args = 0..=1)]
    compare: Option<Option<Findings>>,
    /// A training script to try for a few rounds, such as -- python train.py
    #[arg(last = true, value_name = "SCRIPT", conflicts_with = "peer")]
    script: Vec<String>,
}

/// Runs the command.
pub(crate) fn run(args: &DoctorArgs) -> Result<u8> {
    if !args.script.is_empty() {
        return match args.compare {
            None => script::try_out(&args.script)?.print(),
            Some(None) => comparison::compare(&args.script),
            Some(Some(_)) => Err(usage("--compare takes a code or a script, not both")),
        };
    }
    refuse_if(
        matches!(args.compare, Some(None)),
        "--compare needs a script, as in `--compare -- python train.py`, or the code of another machine",
    )?;
    let mut problems = 0;
    let mut tell = |about: &str, finding: Finding| {
        problems |= u8::from(finding.is_err());
        finding::print(about, &finding)
    };
    let file = args.run.exists().then(|| RunFile::read(&args.run));
    let directory = match (&args.data_dir, &file) {
        (Some(directory), _) => directory.clone(),
        (None, Some(Ok(file))) => directory_or_default(None, &file.run.ticket_id().short())?,
        (None, _) => existing_directory(None).or_else(|_| home())?,
    };
    tell("disk", disk(&directory))?;
    let (port, sockets) = sockets(&directory);
    tell("sockets", sockets)?;
    tell("clock", clock())?;
    if crate::system::is_behind_wsl_nat() {
        tell("WSL", Err(WSL_NAT.into()))?;
    }
    let kept = RunFile::read(&crate::storage::file::newest(&directory).join("run.toml")).ok();
    let run = kept
        .as_ref()
        .or(file.as_ref().and_then(|file| file.as_ref().ok()))
        .map(|file| file.run.run_id().short());
    let mut survey = Findings {
        protocol: rumormill::run::manifest::PROTOCOL_VERSION,
        unix_s: unix_s(),
        run,
        running: port.is_none(),
        ..Findings::default()
    };
    tell("data", data(file))?;
    runtime()?.block_on(async {
        tell("local network", local_network(&mut survey.heard).await)?;
        tell(
            "reachability",
            reachability(&directory, port, &args.relay, &mut survey.addresses).await,
        )?;
        for address in &args.peer {
            tell("node", node(address).await)?;
        }
        let Some(Some(other)) = &args.compare else { return anyhow::Ok(()) };
        survey.compare(other).into_iter().try_for_each(|(about, finding)| tell(about, finding))?;
        if other.running {
            tell("other node", any_node(&other.addresses).await)?;
        }
        Ok(())
    })?;
    survey.addresses.truncate(SURVEYED_MAX / 4);
    say!(
        "\nIf this machine and another one do not meet, run this there:\nrumormill doctor --compare {}",
        survey.to_code()
    );
    Ok(problems)
}

fn disk(directory: &Path) -> Finding {
    let probe = directory.join(format!(".doctor-{}", std::process::id()));
    let started = Instant::now();
    let written = crate::system::create_private_folder(directory)
        .map_err(Into::into)
        .and_then(|()| write_atomically(&probe, vec![0; 1 << 16]));
    let took = started.elapsed();
    // It was only a test.
    let _ = std::fs::remove_file(&probe);
    let place = directory.display();
    if let Err(error) = written {
        return Err(format!("{error:#}: name another folder with --data-dir"));
    }
    match crate::storage::file::free_bytes(directory) {
        Some(free) if free < SPACE_MIN => Err(format!(
            "{place} has only {} MB left: make room, or name another folder with --data-dir",
            free >> 20
        )),
        free => Ok(format!(
            "{place}: a write takes {} ms{}",
            took.as_millis(),
            free.map(|free| format!(", {} GB are free", free >> 30)).unwrap_or_default()
        )),
    }
}

/// A port for the node; `None` if a node is running and uses it.
fn sockets(directory: &Path) -> (Option<u16>, Finding) {
    let is_new = !Identity::exists(directory);
    let lock = (!is_new).then(|| DirectoryLock::acquire(directory)).transpose();
    let Ok(_lock) = lock else {
        return (None, Ok(format!("a node is running in {}", directory.display())));
    };
    match if is_new { free_port() } else { kept_port(directory) } {
        Ok(port) => {
            let ipv6 = "/ip6/::/tcp/1".parse().expect("a valid address");
            let ipv6 =
                if usable_here(vec![ipv6]).is_empty() { "no IPv6 here" } else { "IPv6 works" };
            (Some(port), Ok(format!("port {port} is free for TCP and QUIC (UDP); {ipv6}")))
        }
        Err(error) => (None, Err(format!("{error:#}"))),
    }
}

fn unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn clock() -> Finding {
    match unix_s() {
        ..RELEASED => Err("the clock is wrong: it shows a time before this program was made; \
                           set it, for instance with `timedatectl set-ntp true`"
            .into()),
        _ => Ok("plausible".into()),
    }
}

fn data(file: Option<Result<RunFile>>) -> Finding {
    let prepared = match file {
        None => return Ok("no run file here; the built-in digits need none".into()),
        Some(file) => file.and_then(|file| file.prepare().map(|_| file.run.data)),
    };
    match prepared {
        Ok(data) => Ok(format!("'{data}' and the base model are those of the run")),
        Err(error) => Err(format!("{error:#}")),
    }
}

fn network(config: NetworkConfig) -> Result<Network, String> {
    let network = Network::new(Identity::generate().to_keypair(), config);
    network.map_err(|error| error.to_string())
}

/// Listens for nodes of the local network, and notes their addresses. Returns whether any was heard.
async fn hears_nodes(heard: &mut BTreeSet<IpAddr>) -> Result<bool, String> {
    let mut searcher =
        network(NetworkConfig { kad: None, nat: false, ..NetworkConfig::default() })?;
    let listening = async {
        loop {
            if let NetworkEvent::Discovered { addresses, .. } = searcher.next_event().await
                && heard.len() < SURVEYED_MAX
            {
                heard.extend(addresses.iter().filter_map(ip_of));
            }
        }
    };
    let _ = tokio::time::timeout(SEARCH_TIME, listening).await;
    Ok(!heard.is_empty())
}

/// Whether two programs on this machine find each other by multicast.
async fn hears_itself() -> Result<bool, String> {
    let listen: Vec<Multiaddr> = vec!["/ip4/0.0.0.0/tcp/0".parse().expect("a valid address")];
    let mut announcer =
        network(NetworkConfig { listen, kad: None, nat: false, ..NetworkConfig::default() })?;
    let mut own = BTreeSet::new();
    tokio::select! {
        found = hears_nodes(&mut own) => found,
        never = async { loop { announcer.next_event().await; } } => never,
    }
}

/// Whether multicast works, and which runs are on this network. Nodes would take an announcement for a peer, so one is made only
/// if there are none.
async fn local_network(heard: &mut BTreeSet<IpAddr>) -> Finding {
    if !hears_nodes(heard).await? && !hears_itself().await? {
        return Err("multicast is blocked, so nodes of this network do not find each other by \
                    themselves: allow UDP port 5353 (mDNS) in this machine's firewall and turn off \
                    'client isolation' in the router, or join by address or ticket"
            .into());
    }
    let mut found = Nearby::default();
    if !heard.is_empty() {
        found = runs_nearby().await.map_err(|error| format!("{error:#}"))?;
    }
    Ok(match (found.open.len(), found.private.len()) {
        (0, 0) => "multicast works; no run was found here".into(),
        (0, nodes) => format!("multicast works; nodes of invitation-only runs: {nodes}"),
        (runs, _) => {
            format!("multicast works; open runs found: {runs} (`rumormill join` lists them)")
        }
    })
}

/// Whether machines elsewhere reach this one.
async fn reachability(
    directory: &Path,
    port: Option<u16>,
    relays: &[Multiaddr],
    addresses: &mut Vec<Multiaddr>,
) -> Finding {
    let Some(port) = port else {
        // The running node knows best.
        return match ask(directory, &Request::Status) {
            Ok(Answer::Status(status)) => {
                addresses
                    .extend(status.addresses.iter().filter_map(|address| address.parse().ok()));
                judge(addresses)
            }
            _ => Err("the running node does not answer; stop it, and try again".into()),
        };
    };
    let listen = usable_here(
        ["/ip4/0.0.0.0", "/ip6/::"]
            .map(|ip| format!("{ip}/tcp/{port}").parse().expect("a valid address"))
            .to_vec(),
    );
    let config =
        NetworkConfig { listen, kad: None, mdns: false, upnp: true, ..NetworkConfig::default() };
    let mut network = network(NetworkConfig { relays: relays.to_vec(), ..config })?;
    let mut problems: BTreeSet<String> = BTreeSet::new();
    let searching = async {
        loop {
            match network.next_event().await {
                NetworkEvent::Listening(address) if reach(&address) == Reach::Relayed => return,
                NetworkEvent::ReservationFailed { relay, reason } => {
                    problems.insert(format!(
                        "no reservation at relay {relay}: {reason} ({})",
                        reservation_hint(&reason)
                    ));
                }
                NetworkEvent::DialFailed { address, reason, hint, .. } => {
                    let address = address.map(|address| address.to_string()).unwrap_or_default();
                    problems.insert(format!("{address}: {reason} ({hint})"));
                }
                _ => {}
            }
        }
    };
    let _ = tokio::time::timeout(SEARCH_TIME, searching).await;
    *addresses = network.addresses();
    if !problems.is_empty() {
        return Err(problems.into_iter().collect::<Vec<String>>().join("; "));
    }
    judge(addresses)
}

/// What a node's addresses say about its reachability.
fn judge(addresses: &[Multiaddr]) -> Finding {
    let best =
        addresses.first().context("no address").map_err(|_| "no network at all".to_owned())?;
    match reach(best) {
        // Without the peer id, which was made for this check.
        Reach::Public => {
            let place: Multiaddr = best.iter().take(1).collect();
            Ok(format!("this machine has the public address {place}"))
        }
        Reach::Vpn => Ok("friends in this machine's VPN reach it".into()),
        Reach::Relayed => Ok("others reach this machine through the relay".into()),
        Reach::PublicRelays => Err(
            "no public relay has taken this node yet: check that this machine reaches the internet, and that names resolve; RUMORMILL_BOOTSTRAP names other bootstrap nodes".into(),
        ),
        Reach::Private | Reach::Loopback => Err(
            "this machine is behind a router that opens no port by itself (UPnP): friends elsewhere need \
             `share --public-relays`, a VPN such as Tailscale, or `rumormill relay` on a server and --relay ADDRESS here"
                .into(),
        ),
    }
}

/// Whether a node answers at one of its addresses. Otherwise, the problem is that of the best one.
async fn any_node(addresses: &[Multiaddr]) -> Finding {
    let findings =
        libp2p::futures::future::join_all(addresses.iter().take(SURVEYED_MAX).map(node)).await;
    findings
        .into_iter()
        .min_by_key(Result::is_err)
        .unwrap_or(Err("it has no network address".into()))
}

/// Whether a node answers at an address.
async fn node(address: &Multiaddr) -> Finding {
    let config = NetworkConfig { mdns: false, kad: None, ..NetworkConfig::default() };
    let mut network = network(config)?;
    network.want_address(address.clone());
    let answer = async {
        loop {
            match network.next_event().await {
                NetworkEvent::Identified { peer, agent, .. } => return Ok((peer, agent)),
                NetworkEvent::DialFailed { reason, hint, .. } => {
                    return Err(format!("{address}: {reason} ({hint})"));
                }
                _ => {}
            }
        }
    };
    let answer: Result<(PeerId, String), String> = tokio::time::timeout(SEARCH_TIME, answer)
        .await
        .unwrap_or_else(|_| Err(format!("{address}: no answer; is the node running there?")));
    answer.map(|(peer, agent)| format!("{address}: {peer} answers ({agent})"))
}
