//! `rumormill status`, `peers` and `fault`: requests to a running node.

use std::path::Path;

use anyhow::{Context, Result};
use rumormill::fault::{Fault, FaultKind};

use crate::cli::common::directory::existing_directory;
use crate::config::run_file::RunFile;
use crate::console::{report, usage};
use crate::daemon::report::api::{Answer, MemberLine, Request};
use crate::daemon::report::control;
use crate::daemon::report::history::Point;
use crate::daemon::report::view::Measure;
use crate::storage::file::newest;

/// Change how a running node of a lab run behaves.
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
        kind: FaultKind,
        /// Strength of the fault
        #[arg(long)]
        factor: Option<f64>,
        /// The node's data directory (default: that of run.toml here, or the one that was used last)
        #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
        data_dir: Option<std::path::PathBuf>,
    },
    /// Stop misbehaving
    Clear {
        /// The node's data directory (default: that of run.toml here, or the one that was used last)
        #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
        data_dir: Option<std::path::PathBuf>,
    },
}

/// Show the status of a running node.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StatusArgs {
    /// The node's data directory (default: that of run.toml here, or the one that was used last)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<std::path::PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
    /// For monitoring: print one line, and exit with 0 if the node trains or has finished. Otherwise exit with 1 if it does not run
    /// or is excluded, 3 if members have another history, and 4 if it waits for others
    #[arg(long, conflicts_with = "json")]
    pub check: bool,
}

/// Give up a running node's vote for good, and stop the node. Use it to move to another machine: join the run there first.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LeaveArgs {
    /// Member that gets the vote: its name as `rumormill peers` shows it, or the end of it (default: with one or two voters, the
    /// member that has worked longest; otherwise, the others decide without it)
    #[arg(long, value_name = "MEMBER")]
    pub to: Option<String>,
    /// The node's data directory (default: that of run.toml here, or the one that was used last)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<std::path::PathBuf>,
}

/// Sends a request to the node of a data directory. A refusal is an error.
fn ask(directory: &Path, request: &Request) -> Result<Answer> {
    control::ask(directory, request)?.accepted()
}

/// Runs `rumormill leave`.
pub(crate) fn leave(args: &LeaveArgs) -> Result<u8> {
    let directory = existing_directory(args.data_dir.as_deref())?;
    control::ask(&directory, &Request::Leave { to: args.to.clone() })
        .context("only a running node can give up its vote")?
        .accepted()?;
    eprintln!("the node gives up its vote, and stops as soon as another member knows this");
    Ok(0)
}

/// Show how a running node rates the members of the run: weight, trust, audit score, exclusion.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PeersArgs {
    /// The node's data directory (default: that of run.toml here, or the one that was used last)
    #[arg(long, value_name = "DIR", env = "RUMORMILL_DATA_DIR")]
    pub data_dir: Option<std::path::PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// Runs `rumormill peers`.
pub(crate) fn peers(args: &PeersArgs) -> Result<u8> {
    let directory = existing_directory(args.data_dir.as_deref())?;
    let Answer::Peers { members } = ask(&directory, &Request::Peers)? else {
        anyhow::bail!("the node sent no list of members; it may have another version");
    };
    report(args.json, &serde_json::json!({ "members": members }), &members_to_text(&members))
}

fn members_to_text(members: &[MemberLine]) -> String {
    let number = |value: Option<f64>| value.map_or("-".into(), |value| format!("{value:.2}"));
    let mut text = format!(
        "{:<54} {:<9} {:>6} {:>6} {:>6}  {}\n",
        "node", "neighbor", "weight", "trust", "audits", "excluded"
    );
    for line in members {
        let excluded = match (line.excluded_from_round, line.cause) {
            (Some(round), Some(cause)) => format!("from round {round} on, by {cause}"),
            _ if line.suspected => "suspected: no weight for now".into(),
            _ => "no".into(),
        };
        text += &format!(
            "{:<54} {:<9} {:>6} {:>6} {:>6}  {excluded}\n",
            line.node,
            if line.connected { "yes" } else { "no" },
            number(line.weight),
            number(line.trust),
            number(line.audit_score),
        );
    }
    text
}

/// Runs `rumormill fault`.
pub(crate) fn fault(args: &FaultArgs) -> Result<u8> {
    let (request, directory) = match &args.command {
        FaultCommand::Set { kind, factor, data_dir } => {
            let fault = Fault::new(*kind, *factor).map_err(|error| usage(error.to_string()))?;
            (Request::FaultSet { fault }, data_dir)
        }
        FaultCommand::Clear { data_dir } => (Request::FaultClear, data_dir),
    };
    ask(&existing_directory(directory.as_deref())?, &request).map(|_| 0)
}

/// Runs `rumormill status`.
pub(crate) fn status(args: &StatusArgs) -> Result<u8> {
    let directory = existing_directory(args.data_dir.as_deref())?;
    if args.check {
        return check(&directory);
    }
    match control::ask(&directory, &Request::Status) {
        Ok(Answer::Status(status)) => report(args.json, &status, &status.to_text()),
        Ok(Answer::Refused { reason }) => anyhow::bail!("{reason}"),
        Ok(_) => anyhow::bail!("the node sent no status; it may have another version"),
        Err(error) => last_status(&directory, args.json).with_context(|| format!("{error:#}")),
    }
}

/// Runs `rumormill status --check`.
fn check(directory: &Path) -> Result<u8> {
    let (Answer::Status(status), Answer::View(view)) =
        (ask(directory, &Request::Status)?, ask(directory, &Request::View)?)
    else {
        anyhow::bail!("the node sent no status; it may be ending");
    };
    let (code, text) = match &view.waits {
        _ if !status.differing.is_empty() => (
            3,
            format!(
                "members have another history: {}. {}",
                status.differing.join(", "),
                crate::daemon::TWO_HISTORIES
            ),
        ),
        _ if status.excluded.contains(&status.node) => {
            (1, "this node is excluded; `rumormill peers` says why".into())
        }
        _ if view.is_finished => (0, "ok: finished".into()),
        _ if status.members == 0 => (4, "waits for the founders of the run".into()),
        Some(reason) => (4, format!("waits: {reason}")),
        None => {
            let follows =
                status.follows_until.as_ref().map(|day| format!("; only follows until {day}"));
            (0, format!("ok: {}{}", view.progress(), follows.unwrap_or_default()))
        }
    };
    crate::console::print(&(text + "\n"))?;
    Ok(code)
}

/// Prints how far a node came that is not running.
fn last_status(directory: &Path, json: bool) -> Result<u8> {
    let directory = newest(directory);
    let file = RunFile::read(&directory.join("run.toml"))?;
    let course = std::fs::read_to_string(directory.join("metrics.jsonl"))?;
    let last: Point = serde_json::from_str(course.lines().last().unwrap_or_default())?;
    let rounds = if last.finished { last.step } else { file.run.rounds_total() };
    let of_rounds =
        if file.run.time_limit_ms > 0 { String::new() } else { format!(" of {rounds}") };

    let object = serde_json::json!({
        "running": false, "round": last.step, "rounds": rounds,
        "accuracy": last.accuracy, "loss": last.loss,
    });
    let text = format!(
        "{}: round {}{of_rounds}, {}\nno node runs with {}\n",
        if last.step >= rounds { "finished" } else { "stopped" },
        last.step,
        Measure::new(&file.run.model).quality(last.accuracy, last.loss),
        directory.display()
    );
    report(json, &object, &text)
}
