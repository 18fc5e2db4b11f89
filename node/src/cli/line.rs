//! The command line of a node that `start` or `service` runs, and the words for a mistake in any line.

use std::ffi::OsString;

use clap::Parser;

use super::log::LogArgs;
use crate::cli::admin::relay::RelayArgs;
use crate::cli::train::node::NodeArgs;
use crate::console::one_line;
use crate::jobs::join::args::JoinArgs;
use crate::jobs::share::args::ShareArgs;

#[derive(Parser)]
#[command(name = "rumormill")]
struct NodeLine {
    #[command(subcommand)]
    command: NodeCommand,
    #[command(flatten)]
    log: LogArgs,
}

/// The commands that can run without a terminal.
#[derive(clap::Subcommand)]
pub(super) enum NodeCommand {
    Node(Box<NodeArgs>),
    Join(Box<JoinArgs>),
    Share(Box<ShareArgs>),
    Relay(Box<RelayArgs>),
}

impl NodeCommand {
    /// Reads the words after the program's name.
    pub(super) fn parse(words: impl Iterator<Item = OsString>) -> clap::error::Result<NodeCommand> {
        let line = std::iter::once("rumormill".into()).chain(words);
        Ok(NodeLine::try_parse_from(line)?.command)
    }
}

/// The parser's message about a mistake, in one line. The usage is left out, because `--help` shows it.
pub(crate) fn mistake(rendered: &str) -> String {
    for (flag, hint) in [
        ("--epochs", "--rounds or --seconds set the length of a run"),
        (
            "--resume",
            "--from MODEL goes on from a model; `rumormill resume` goes on with a stopped run",
        ),
    ] {
        if rendered.contains(&format!("unexpected argument '{flag}'")) {
            return format!("error: there is no {flag}; {hint} (see --help)");
        }
    }
    if rendered.contains("'--with-data' cannot be used with '[SCRIPT]") {
        return "error: --with-data is for tables; --with-code sends a script, and --include PATH its data".into();
    }
    if rendered.contains("unexpected argument 'python") {
        return "error: put -- before the script's command, as in `rumormill local -- python train.py`".into();
    }
    let message = rendered.split("\nUsage:").next().unwrap_or(rendered);
    let message = message.split("\nFor more information").next().unwrap_or(message);
    one_line(message) + " (see --help)"
}
