//! `rumormill leave`: a running node gives up its vote and stops.

use anyhow::{Context, Result};

use crate::cli::which_run::existing_directory;
use crate::daemon::report::api::Request;
use crate::daemon::report::control;

/// Stop a running node, and permanently give up its vote on which updates count. Use it to move to another machine: join the run there first.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LeaveArgs {
    /// Member that gets the vote: its name as `rumormill peers` shows it, or the end of it (default: with one or two voters, the
    /// member that has worked longest; otherwise, the others decide without it)
    #[arg(long, value_name = "MEMBER")]
    pub to: Option<String>,
    /// The node's data directory (default: of this folder's runs, or else of all, the one that ran last)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<std::path::PathBuf>,
}

/// Runs `rumormill leave`.
pub(crate) fn run(args: &LeaveArgs) -> Result<u8> {
    let directory = existing_directory(args.data_dir.as_deref())?;
    control::ask(&directory, &Request::Leave { to: args.to.clone() })
        .context("only a running node can give up its vote")?
        .accepted()?;
    say!("the node gives up its vote, and stops as soon as another member knows this");
    Ok(0)
}
