//! The flags of a node, for all commands that start one.

use std::io::IsTerminal;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, Result};
use libp2p::Multiaddr;
use rumormill::base::id::NodeId;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::config::address;
use crate::config::emulation::Emulation;
use crate::config::node_settings::Participation;
use crate::config::settings::Given;
use crate::console::refuse_if;
use crate::daemon::peers::names;
use crate::daemon::report::api::Handle;
use crate::daemon::report::page;
use crate::daemon::report::terminal;
use crate::description::roles::Attack;
use crate::member::settings::{Discovery, Faulty, LocalRole, Pacing, Recovery, Settings};
use crate::output::{check_data_directory, check_new_folder};
use crate::program::python::Interpreter;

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
    /// This node's name in the graph of `init --topology`. The data directory keeps it
    #[arg(long = "as", value_name = "NAME", env = "RUMORMILL_AS", conflicts_with_all = ["member_name", "only_peers"])]
    pub graph_name: Option<String>,
    /// Make this node misbehave, in a run that was made with --lab: a KIND[:FACTOR] such as sign-flip, alie or silent, or a
    /// Python file with your own attack
    #[arg(long, value_name = "KIND|FILE.py")]
    pub faulty: Option<Attack>,
    #[command(flatten)]
    pub python: Interpreter,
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
    #[arg(long, default_value_t = Pacing::default().exchanges_per_round)]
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

impl Options {
    /// Refuses folders in which the node would replace the user's files.
    pub(crate) fn check_outputs(&self) -> Result<()> {
        check_new_folder(self.export.as_deref(), "--export")?;
        check_data_directory(self.data_dir.as_deref())
    }

    /// The settings of a node whose run file has `part`.
    pub(crate) fn settings(&self, mut part: Participation) -> Settings {
        self.part.put_into(&mut part);
        part.mdns &= !self.no_mdns;
        Settings {
            part,
            discovery: Discovery {
                peers: self.peer.clone(),
                only_peers: self.only_peers,
                relays: self.relay.clone(),
                borrows_relays: self.borrows_relays,
                announce: self.announce.clone(),
            },
            pacing: Pacing {
                exchanges_per_round: self.exchanges_per_round,
                gradient_share: self.gradient_share,
                edge_shares: self.edge_share.iter().copied().collect(),
            },
            recovery: Recovery { alone: self.alone, repair: self.repair, rejoin: self.rejoin },
            local: LocalRole {
                has_parent: self.with_parent,
                colluders: self.colluder.clone(),
                emulation: self.emulation.clone().unwrap_or_default(),
            },
            name: self.member_name.clone(),
            graph_name: self.graph_name.clone(),
            faulty: self
                .faulty
                .clone()
                .map(|attack| Faulty { attack, python: self.python.clone() }),
            stay: self.stay,
            tensorboard: self.show.tensorboard.clone(),
        }
    }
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
