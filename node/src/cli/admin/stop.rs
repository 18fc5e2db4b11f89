//! `rumormill stop`: stops a running node.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use crate::cli::admin::start::PAUSE;
use crate::config::busy::busy;
use crate::console::usage;
use crate::daemon::report::api::{Answer, Request};
use crate::daemon::report::control::ask;
use crate::driver::{WaitingCommand, waiting_commands};
use crate::member::directory::home;
use crate::storage::file::{newest, oldest};
use crate::storage::identity::DirectoryLock;
use crate::storage::running;

const STOP_WAIT: Duration = Duration::from_secs(300);

/// Stop a running node, as Ctrl-C does. It keeps its vote on which updates count. To resume it, repeat the command that started it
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
        None => processes(&home()?).into_iter().map(|(directory, _)| directory).collect(),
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
        let (answer, signalled) = match ask(&directory, &Request::Stop) {
            Ok(answer) => (answer, None),
            Err(error) => (Answer::Done, Some(signal(&directory).ok_or(error)?)),
        };
        if let Answer::Refused { reason } = answer {
            bail!(
                "the node of {} refuses ({reason}); stop it with Ctrl-C or `kill`",
                directory.display()
            );
        }
        let asked = Instant::now();
        busy("waiting for the node to write its model", || {
            while DirectoryLock::acquire(&newest(&directory)).is_err()
                || signalled.is_some_and(is_waiting)
            {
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

/// The data directories and processes of the running nodes, and of the commands that wait without a node.
fn processes(home: &Path) -> Vec<(PathBuf, u32)> {
    let mut all = running::nodes(home);
    for WaitingCommand { directory, process, .. } in waiting_commands(home) {
        if all.iter().all(|(_, listed)| *listed != process) {
            all.push((directory, process));
        }
    }
    all
}

/// Ends a command whose node is not running, as between two trainings. Returns its process, if there is one.
fn signal(directory: &Path) -> Option<u32> {
    let directory = dunce::canonicalize(oldest(directory)).ok()?;
    let mut all = processes(&home().ok()?).into_iter();
    let (_, process) = all.find(|(listed, _)| oldest(listed) == directory)?;
    crate::system::end_process(process).then_some(process)
}

fn is_waiting(process: u32) -> bool {
    let commands = home().map(|home| waiting_commands(&home)).unwrap_or_default();
    commands.iter().any(|command| command.process == process)
}
