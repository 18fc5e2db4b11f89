//! `rumormill status`: how far a node is, and whether it is healthy.

use std::path::Path;

use anyhow::{Result, anyhow};

use crate::cli::which_run::existing_directory;
use crate::config::run_file::RunFile;
use crate::daemon::report::api::{Answer, Request};
use crate::daemon::report::control;
use crate::daemon::report::measure::Measure;
use crate::daemon::report::members;
use crate::daemon::report::point::Point;
use crate::daemon::report::wait::WaitLine;
use crate::driver::waiting_commands;
use crate::launch::save::has_ended;
use crate::member::directory::home;
use crate::storage::file::{command_for, newest, oldest};
use crate::terminal::report;

/// Show the status of a running node.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StatusArgs {
    /// The node's data directory (default: of this folder's runs, or else of all, the one that ran last)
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

/// Sends a request to the node of a data directory. A refusal is an error.
pub(super) fn ask(directory: &Path, request: &Request) -> Result<Answer> {
    control::ask(directory, request)?.accepted()
}

/// Runs `rumormill status`.
pub(crate) fn run(args: &StatusArgs) -> Result<u8> {
    let directory = existing_directory(args.data_dir.as_deref())?;
    if args.check {
        return check(&directory);
    }
    match control::ask(&directory, &Request::Status) {
        Ok(Answer::Status(status)) => report(args.json, &status, &status.to_text()),
        Ok(Answer::Refused { reason }) => anyhow::bail!("{reason}"),
        Ok(_) => anyhow::bail!("the node sent no status; it may have another version"),
        Err(error) if error.is::<control::Unanswered>() => Err(error),
        Err(error) => {
            let wait = wait_of_command(&directory);
            last_status(&directory, wait.as_ref(), args.json).map_err(|cause| match wait {
                Some(wait) => {
                    anyhow!("no node runs with {}; its command is {wait}", directory.display())
                }
                None => cause.context(format!("{error:#}")),
            })
        }
    }
}

/// What the command of a data directory waits for, if it runs without a node.
fn wait_of_command(directory: &Path) -> Option<WaitLine> {
    let directory = dunce::canonicalize(oldest(directory)).ok()?;
    let mut commands = waiting_commands(&home().ok()?).into_iter();
    commands.find(|command| command.directory == directory).map(|command| command.wait)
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
                crate::daemon::error::TWO_HISTORIES
            ),
        ),
        _ if status.excluded.contains(&status.node) => {
            (1, format!("this node is excluded; `{}` says why", command_for("peers", directory)))
        }
        _ if view.is_finished => (0, "ok: finished".into()),
        _ if status.members == 0 => (4, "waits for the first members of the run".into()),
        Some(reason) => (4, format!("waits: {reason}")),
        None => {
            let follows =
                status.follows_until.as_ref().map(|day| format!("; only follows until {day}"));
            (0, format!("ok: {}{}", view.progress(), follows.unwrap_or_default()))
        }
    };
    crate::terminal::print(&(text + "\n"))?;
    Ok(code)
}

/// Prints how far a node came that is not running, and the `wait` of its command if that still runs.
fn last_status(directory: &Path, wait: Option<&WaitLine>, json: bool) -> Result<u8> {
    let directory = newest(directory);
    let file = RunFile::read(&directory.join("run.toml"))?;
    let history = std::fs::read_to_string(directory.join("metrics.jsonl"))?;
    let last: Point = serde_json::from_str(history.lines().last().unwrap_or_default())?;
    let rounds = if last.finished { last.step } else { file.run.expected_rounds() };
    let of_rounds =
        if file.run.time_limit_ms > 0 { String::new() } else { format!(" of {rounds}") };

    let object = serde_json::json!({
        "running": false, "round": last.step, "rounds": rounds,
        "accuracy": last.accuracy, "loss": last.loss, "wait": wait,
    });
    let members = members::kept(&directory).unwrap_or_default().into_iter();
    let steps = members.filter_map(|line| line.own.steps).max().filter(|_| file.run.has_scripts());
    let progress =
        steps.map_or(format!("round {}{of_rounds}", last.step), |steps| format!("{steps} steps"));
    let text = format!(
        "{}: {progress}, {}\nno node runs with {}{}\n",
        if last.finished || has_ended(&directory) || (last.step >= rounds && steps.is_none()) {
            "finished"
        } else {
            "stopped"
        },
        Measure::new(&file.run.model).estimate(last.accuracy, last.loss, last.sample),
        directory.display(),
        wait.map(|wait| format!("; its command is {wait}")).unwrap_or_default()
    );
    report(json, &object, &text)
}
