//! `rumormill invite`: prints the line with which others join a run.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use libp2p::Multiaddr;
use rumormill::run::manifest::Admission;

use crate::config::run_file::RunFile;
use crate::member::directory::directory_or_default;
use crate::member::tickets::{command, lifetime, secret, terms};
use crate::storage::file::newest;
use crate::storage::identity::Identity;
use crate::storage::run_key;

/// Print a `rumormill join` command for new members. Start your node first. With the run's key, new members get a
/// vote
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
    /// Time after which nobody can join with the ticket, such as 30m, 12h or 7d [default: never]
    #[arg(long, value_name = "TIME", value_parser = lifetime)]
    pub expires: Option<Duration>,
}

/// Runs `rumormill invite`.
pub(crate) fn run(args: &InviteArgs) -> Result<u8> {
    // A node that has joined has the run file only in its data directory.
    let kept = args.data_dir.as_ref().map(|directory| newest(directory).join("run.toml"));
    let path = kept.filter(|_| !args.run.exists()).unwrap_or_else(|| args.run.clone());
    let file = RunFile::read(&path)?;
    let run = file.run.ticket_id();
    let keys = run_key::find(&path, &file.run)?;
    let key_path = run_key::path_of(&path);
    if keys.is_none() && file.run.admission != Admission::Open {
        bail!(
            "{} is missing, or it is the key of another run: only the run's creator can invite",
            key_path.display()
        );
    }
    let directory = newest(&directory_or_default(args.data_dir.as_deref(), &run.short())?);
    let addresses = addresses_in(&directory)?;
    if keys.is_none() {
        say!("without {}, new members get no vote", key_path.display());
    }
    let terms = terms(args.uses, args.expires);
    let secret = keys.map(|keys| secret(&run, &keys, terms, &directory)).transpose()?;
    crate::terminal::print(&command(&run, &addresses, secret)?)?;
    Ok(0)
}

/// The last addresses of a node.
fn addresses_in(directory: &Path) -> Result<Vec<Multiaddr>> {
    let path = directory.join("addresses");
    let text = std::fs::read_to_string(&path).unwrap_or_default();
    let addresses: Vec<Multiaddr> = text.lines().filter_map(|line| line.parse().ok()).collect();
    if addresses.is_empty() && Identity::exists(directory) {
        bail!(
            "the node of {} has no address yet; if it is still loading its model and data, invite when it listens, and otherwise start it",
            directory.display()
        );
    }
    if addresses.is_empty() {
        bail!(
            "{} is missing: start your node first, so that the ticket can say where it is; then invite",
            path.display()
        );
    }
    Ok(addresses)
}
