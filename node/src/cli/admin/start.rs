//! `rumormill start`: runs a node in the background.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::cli::line::NodeCommand;
use crate::launch::command_line::{CRASHES, TICKET_VARIABLE, take_ticket};
use crate::member::directory::home;
use crate::storage::running;
use crate::system::create_private_folder;
use crate::terminal::print;

/// Time between two looks at a node that starts or stops.
pub(super) const PAUSE: Duration = Duration::from_millis(20);

/// Maximum time for the ticket of a running node, and for a node to evaluate and write its model when it stops.
const TICKET_WAIT: Duration = Duration::from_secs(30);

/// Run a node in the background. Its log is node.log in its data directory
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StartArgs {
    /// The command that runs the node
    #[arg(default_value = "node", value_parser = ["node", "join", "share", "resume"])]
    command: String,
    /// Its arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Runs `rumormill start`. If the node ends at once, its exit code is that of this command.
pub(crate) fn run(args: &StartArgs) -> Result<u8> {
    let home = home()?;
    // The data directory is known only when the node has read or fetched its run.
    let log = create_private_folder(&home).and_then(|()| {
        tempfile::Builder::new().prefix("node-").suffix(".log").append(true).tempfile_in(&home)
    });
    let log = log.with_context(|| format!("cannot write a log in {}", home.display()))?;
    let mut command = Command::new(std::env::current_exe().context("cannot find this program")?);
    let mut arguments = args.arguments.clone();
    // The parser has taken a `--` that comes first. `node` and `share` have no other argument that is no flag.
    if ["node", "share"].contains(&args.command.as_str())
        && arguments.first().is_some_and(|first| !first.as_encoded_bytes().starts_with(b"-"))
    {
        arguments.insert(0, "--".into());
    }
    let words = std::iter::once(args.command.clone().into()).chain(arguments.clone());
    // If the line is wrong, the node says so, and ends at once.
    if let Ok(NodeCommand::Join(join)) = NodeCommand::parse(words) {
        let ticket = take_ticket(&join.ticket, &mut arguments);
        command.envs(ticket.map(|ticket| (TICKET_VARIABLE, ticket)));
    }
    command.arg(&args.command).args(arguments).stdin(Stdio::null());
    command.stdout(log.as_file().try_clone()?).stderr(log.as_file().try_clone()?);
    command.env(CRASHES, "");
    let mut node = crate::system::spawn_detached(&mut command).context("cannot start the node")?;
    let Some(directory) = follow(&mut node, log.reopen()?, &home, args.command == "share")? else {
        return Ok(node.wait()?.code().map_or(1, |code| code as u8));
    };
    let mut path = directory.join("node.log");
    let _ = std::fs::rename(&path, directory.join("node.log.1"));
    if let Err(elsewhere) = log.persist(&path) {
        // The data directory is on another disk.
        path = elsewhere.file.keep()?.1;
    }
    say!(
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
                crate::console::tell(&format!("{text}"));
            }
            line.clear();
        }
        if has_ended || is_ready {
            return Ok(found.filter(|_| !has_ended).map(|(directory, _)| directory));
        }
    }
}
