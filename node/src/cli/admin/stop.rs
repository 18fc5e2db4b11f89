//! `rumormill stop`: stops a running node.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use crate::cli::admin::start::PAUSE;
use crate::cli::common::directory::home;
use crate::config::busy::busy;
use crate::console::usage;
use crate::daemon::report::api::{Answer, Request};
use crate::daemon::report::control::ask;
use crate::storage::file::newest;
use crate::storage::identity::DirectoryLock;
use crate::storage::running;

const STOP_WAIT: Duration = Duration::from_secs(300);

/// Stop a running node, as Ctrl-C does. It keeps its vote, and the same command goes on later
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StopArgs {
    /// The node's data directory (default: that of the only running node)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// Stop all running nodes that `rumormill list` shows
    #[arg(long)]
    all: bool,
}

/// Runs `rumormill stop`.
pub(crate) fn run(args: &StopArgs) -> Result<u8> {
    let directories = match args.data_dir.as_ref().filter(|_| !args.all) {
        Some(directory) => vec![directory.clone()],
        None => running::nodes(&home()?).into_iter().map(|(directory, _)| directory).collect(),
    };
    match directories.len() {
        0 => say!("no node runs"),
        count @ 2.. if !args.all => {
            return Err(usage(format!(
                "{count} nodes run (`rumormill list`); name one with --data-dir, or add --all"
            )));
        }
        _ => {}
    }
    for directory in directories {
        if let Answer::Refused { reason } =
            ask(&directory, &Request::Stop).or_else(|error| signal(&directory).ok_or(error))?
        {
            bail!(
                "the node of {} refuses ({reason}); stop it with Ctrl-C or `kill`",
                directory.display()
            );
        }
        let asked = Instant::now();
        busy("waiting for the node to write its model", || {
            while DirectoryLock::acquire(&newest(&directory)).is_err() {
                ensure!(
                    asked.elapsed() < STOP_WAIT,
                    "the node of {} does not stop; `kill -9` loses nothing",
                    directory.display()
                );
                std::thread::sleep(PAUSE);
            }
            Ok(())
        })?;
        say!("stopped the node of {}", directory.display());
    }
    Ok(0)
}

/// Ends a member whose node is not running, because its script is being started again. `None` if there is none.
fn signal(directory: &Path) -> Option<Answer> {
    let directory = dunce::canonicalize(newest(directory)).ok()?;
    let (_, process) =
        running::nodes(&home().ok()?).into_iter().find(|(own, _)| *own == directory)?;
    crate::system::end_process(process).then_some(Answer::Done)
}
