//! `rumormill fault`: makes a running node misbehave.

use anyhow::Result;
use rumormill::fault::{Fault, FaultKind};

use crate::cli::admin::status::ask;
use crate::cli::which_run::existing_directory;
use crate::console::usage;
use crate::daemon::report::api::Request;

/// Change how a running node behaves, in a run created with `init --lab` or `share --lab`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct FaultArgs {
    #[command(subcommand)]
    command: FaultCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum FaultCommand {
    /// Start to misbehave
    Set {
        /// Kind of fault: sign-flip, alie, silent, equivocation, …
        #[arg(value_parser = kind)]
        kind: FaultKind,
        /// Strength of the fault
        #[arg(long)]
        factor: Option<f64>,
        /// The node's data directory (default: of this folder's runs, or else of all, the one that ran last)
        #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
        data_dir: Option<std::path::PathBuf>,
    },
    /// Stop misbehaving
    Clear {
        /// The node's data directory (default: of this folder's runs, or else of all, the one that ran last)
        #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
        data_dir: Option<std::path::PathBuf>,
    },
}

fn kind(text: &str) -> Result<FaultKind, String> {
    if text.ends_with(".py") {
        return Err(format!(
            "a running node cannot load an attack; start it with `rumormill node --faulty {text}`"
        ));
    }
    text.parse().map_err(|error| format!("{error}"))
}

/// Runs `rumormill fault`.
pub(crate) fn run(args: &FaultArgs) -> Result<u8> {
    let (request, directory) = match &args.command {
        FaultCommand::Set { kind, factor, data_dir } => {
            let fault = Fault::new(*kind, *factor).map_err(|error| usage(error.to_string()))?;
            (Request::FaultSet { fault }, data_dir)
        }
        FaultCommand::Clear { data_dir } => (Request::FaultClear, data_dir),
    };
    let directory = existing_directory(directory.as_deref())?;
    ask(&directory, &request)?;
    match request {
        Request::FaultSet { fault } => say!(
            "the node of {} has the fault {fault} now; `rumormill peers` at another node shows its weight",
            directory.display()
        ),
        _ => {
            let members = super::peers::members_of(&directory).unwrap_or_default();
            let cause =
                members.iter().find(|member| member.is_here).and_then(|member| member.cause);
            let but = cause.map(|cause| {
                format!(
                    ", but {}. Stop it, and start a node with a new data directory",
                    cause.reason()
                )
            });
            say!("the node of {} is honest again{}", directory.display(), but.unwrap_or_default());
        }
    }
    Ok(0)
}
