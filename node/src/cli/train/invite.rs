//! `rumormill invite`: prints the line with which others join a run.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use libp2p::Multiaddr;
use rumormill::base::id::RunId;
use rumormill::base::keys::Keys;
use rumormill::run::manifest::Admission;

use crate::cli::common::directory::directory_or_default;
use crate::config::run_file::RunFile;
use crate::config::ticket::{TicketLine, TicketSecret};
use crate::net::peer_of;
use crate::storage::file::newest;
use crate::storage::identity::random_bytes;
use crate::storage::run_key;

/// Print a `rumormill join` command for new members. Start your node first. With the run's key, new members vote after an
/// hour of work
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InviteArgs {
    /// Run file. If the run's key is next to it, new members get a vote
    #[arg(long, default_value = "run.toml", value_name = "FILE", env = "RUMORMILL_RUN")]
    pub run: PathBuf,
    /// Data directory of your node
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// Number of members that may join with the ticket
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    pub uses: u16,
}

/// Runs `rumormill invite`.
pub(crate) fn run(args: &InviteArgs) -> Result<u8> {
    // A node that has joined has the run file only in its data directory.
    let kept = args.data_dir.as_ref().map(|directory| newest(directory).join("run.toml"));
    let path = kept.filter(|_| !args.run.exists()).unwrap_or_else(|| args.run.clone());
    let file = RunFile::read(&path)?;
    let run = file.run.run_id();
    let keys = run_key::find(&path, &file.run)?;
    let key_path = run_key::path_of(&path);
    if keys.is_none() && file.run.admission != Admission::Open {
        bail!(
            "{} is missing, or it is the key of another run: only the run's creator can invite",
            key_path.display()
        );
    }
    let addresses = addresses_in(&directory_or_default(args.data_dir.as_deref(), &run.short())?)?;
    if keys.is_none() {
        eprintln!("without {}, new members get no vote", key_path.display());
    }
    let secret = keys.map(|keys| secret(&run, &keys, args.uses));
    crate::console::print(&command(&run, &addresses, secret)?)?;
    Ok(0)
}

/// The secret of a new ticket.
pub(crate) fn secret(run: &RunId, run_key: &Keys, uses: u16) -> TicketSecret {
    let random = random_bytes();
    let seed = std::array::from_fn(|index| random[index]);
    TicketSecret::new(run, run_key, seed, uses)
}

/// The line with which others join.
pub(crate) fn command(
    run: &RunId,
    addresses: &[Multiaddr],
    secret: Option<TicketSecret>,
) -> Result<String> {
    let inviter = addresses.first().and_then(peer_of).context("this node has no address yet")?;
    let ticket = TicketLine::new(run, inviter, addresses, secret);
    Ok(format!("rumormill join {}\n", ticket.to_text()))
}

/// The last addresses of a node.
fn addresses_in(directory: &Path) -> Result<Vec<Multiaddr>> {
    let path = directory.join("addresses");
    let text = std::fs::read_to_string(&path).unwrap_or_default();
    let addresses: Vec<Multiaddr> = text.lines().filter_map(|line| line.parse().ok()).collect();
    if addresses.is_empty() {
        bail!(
            "{} is missing: start your node first, so that the ticket can say where it is; then invite",
            path.display()
        );
    }
    Ok(addresses)
}
