//! `rumormill watch`: shows a running node in the terminal.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

use crate::cli::which_run::existing_directory;
use crate::daemon::report::api::{Answer, Request};
use crate::daemon::report::control::ask;
use crate::daemon::report::terminal::show;
use crate::daemon::report::view::RunView;

/// Show a running node in the terminal: loss, accuracy, members, and what it waits for. Press q to leave; the node goes on
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct WatchArgs {
    /// The node's data directory (default: of this folder's runs, or else of all, the one that ran last)
    #[arg(value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    data_dir: Option<PathBuf>,
}

/// Runs the command.
pub(crate) fn run(args: &WatchArgs) -> Result<u8> {
    let directory = existing_directory(args.data_dir.as_deref())?;
    let mut view = look(&directory)?;
    if std::io::stdout().is_terminal() {
        show("q leaves", || {
            // If there is no view any more, the node has ended.
            view = look(&directory).ok()?;
            Some(view.clone())
        })?;
    }
    let quality = view.quality().unwrap_or_else(|| "not measured yet".into());
    crate::terminal::print(&format!("{}, {quality}\n", view.progress()))?;
    Ok(0)
}

fn look(directory: &Path) -> Result<RunView> {
    match ask(directory, &Request::View)? {
        Answer::View(view) => Ok(*view),
        _ => bail!("the node sent no view; it may have another version"),
    }
}
