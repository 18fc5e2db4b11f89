//! `rumormill start`, `stop` and `list`: nodes that need no terminal.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use clap::Parser;

use crate::cli::Cli;
use crate::cli::common::directory::home;
use crate::cli::train::join::TICKET_VARIABLE;
use crate::config::busy::busy;
use crate::console::{print, usage};
use crate::daemon::report::api::{Answer, Request};
use crate::daemon::report::control::ask;
use crate::storage::file::create_private_folder;
use crate::storage::file::newest;
use crate::storage::identity::DirectoryLock;
use crate::storage::running;

/// Time between two looks at a node that starts or stops.
const PAUSE: Duration = Duration::from_millis(20);

/// Maximum time for the ticket of a running node, and for a node to judge and write its model when it stops.
const TICKET_WAIT: Duration = Duration::from_secs(30);
const STOP_WAIT: Duration = Duration::from_secs(300);

/// Run a node in the background. Its log is node.log in its data directory
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StartArgs {
    /// The command that runs the node
    #[arg(default_value = "node", value_parser = ["node", "join", "share"])]
    command: String,
    /// Its arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Runs `rumormill start`. If the node ends at once, its exit code is that of this command.
pub(crate) fn start(args: &StartArgs) -> Result<u8> {
    let home = home()?;
    // The data directory is known only when the node has read or fetched its run.
    let log = create_private_folder(&home).and_then(|()| {
        tempfile::Builder::new().prefix("node-").suffix(".log").append(true).tempfile_in(&home)
    });
    let log = log.with_context(|| format!("cannot write a log in {}", home.display()))?;
    let mut command = Command::new(std::env::current_exe().context("cannot find this program")?);
    let mut arguments = args.arguments.clone();
    let line = [OsString::from("rumormill"), args.command.clone().into()]
        .into_iter()
        .chain(arguments.clone());
    // If the line is wrong, the node says so, and ends at once.
    if let Ok(Cli { command: crate::cli::Command::Join(join), .. }) = Cli::try_parse_from(line) {
        command.envs(join.take_ticket(&mut arguments).map(|ticket| (TICKET_VARIABLE, ticket)));
    }
    command.arg(&args.command).args(arguments).stdin(Stdio::null());
    command.stdout(log.as_file().try_clone()?).stderr(log.as_file().try_clone()?);
    // The terminal's signals do not reach a group of its own.
    #[cfg(unix)]
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    let mut node = command.spawn().context("cannot start the node")?;
    let Some(directory) = follow(&mut node, log.reopen()?, &home, args.command == "share")? else {
        return Ok(node.wait()?.code().map_or(1, |code| code as u8));
    };
    let mut path = directory.join("node.log");
    let _ = std::fs::rename(&path, directory.join("node.log.1"));
    if let Err(elsewhere) = log.persist(&path) {
        // The data directory is on another disk.
        path = elsewhere.file.keep()?.1;
    }
    eprintln!(
        "the node runs in the background, and logs to {}; `rumormill stop` ends it",
        path.display()
    );
    Ok(0)
}

/// Shows a node's log until it runs. Returns its data directory, or `None` if it has ended.
fn follow(
    node: &mut Child,
    log: File,
    home: &Path,
    mut awaits_ticket: bool,
) -> Result<Option<PathBuf>> {
    let (mut log, mut line, mut running_since) = (BufReader::new(log), Vec::new(), None);
    loop {
        let found = running::nodes(home).into_iter().find(|(_, process)| *process == node.id());
        let is_ready = found.is_some()
            && (!awaits_ticket
                || running_since.get_or_insert_with(Instant::now).elapsed() > TICKET_WAIT);
        std::thread::sleep(PAUSE);
        let has_ended = node.try_wait()?.is_some();
        while log.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
            let text = String::from_utf8_lossy(&line);
            if text.starts_with("rumormill join ") {
                awaits_ticket = false;
                print(&text)?;
            } else {
                eprint!("{text}");
            }
            line.clear();
        }
        if has_ended || is_ready {
            return Ok(found.filter(|_| !has_ended).map(|(directory, _)| directory));
        }
    }
}

/// Stop a running node, as Ctrl-C does. It keeps its vote, and the same command goes on later
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StopArgs {
    /// The node's data directory (default: that of the only running node)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// Stop all nodes that `rumormill list` shows
    #[arg(long, conflicts_with = "data_dir")]
    all: bool,
}

/// Runs `rumormill stop`.
pub(crate) fn stop(args: &StopArgs) -> Result<u8> {
    let directories = match &args.data_dir {
        Some(directory) => vec![directory.clone()],
        None => running::nodes(&home()?).into_iter().map(|(directory, _)| directory).collect(),
    };
    match directories.len() {
        0 => eprintln!("no node runs"),
        count @ 2.. if !args.all => {
            return Err(usage(format!(
                "{count} nodes run (`rumormill list`); name one with --data-dir, or add --all"
            )));
        }
        _ => {}
    }
    for directory in directories {
        if let Answer::Refused { reason } = ask(&directory, &Request::Stop)? {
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
        eprintln!("stopped the node of {}", directory.display());
    }
    Ok(0)
}

/// Runs `rumormill list`.
pub(crate) fn list() -> Result<u8> {
    let nodes = running::nodes(&home()?);
    if nodes.is_empty() {
        eprintln!("no node runs; `rumormill start` runs one in the background");
    }
    for (directory, process) in nodes {
        let state = match ask(&directory, &Request::View) {
            Ok(Answer::View(view)) => {
                let state = match &view.waits {
                    _ if view.is_finished => "finished".into(),
                    _ if view.members.is_empty() => "waits for its founders".into(),
                    Some(reason) => format!("waits: {reason}"),
                    None => view.progress(),
                };
                format!("{} on {}, {state}", view.model, view.data.escape_debug())
            }
            _ => "does not answer".into(),
        };
        print(&format!("{}  process {process}  {state}\n", directory.display()))?;
    }
    Ok(0)
}
