//! `rumormill list`: the user's runs, running or stopped.

use anyhow::Result;

use crate::cli::admin::resume::{Stopped, stopped};
use crate::console::model_name;
use crate::daemon::report::api::{Answer, Request};
use crate::daemon::report::control::ask;
use crate::driver::{WaitingCommand, waiting_commands};
use crate::member::directory::home;
use crate::storage::running;
use crate::terminal::print;

/// Runs `rumormill list`.
pub(crate) fn run() -> Result<u8> {
    let mut waiting = waiting_commands(&home()?);
    let nodes = running::nodes(&home()?);
    if nodes.is_empty() && waiting.is_empty() {
        say!("no node runs; `rumormill start` runs one in the background");
    }
    for (directory, process) in nodes {
        let state = match ask(&directory, &Request::View) {
            Ok(Answer::View(view)) => {
                let state = match &view.waits {
                    _ if view.is_finished => "finished".into(),
                    _ if view.members.is_empty() => "waits for its first members".into(),
                    Some(reason) => format!("waits: {reason}"),
                    None => view.progress(),
                };
                format!("{} on {}, {state}", model_name(&view.model), view.data.escape_debug())
            }
            Ok(Answer::Refused { reason }) => reason,
            _ if waiting.iter().any(|command| command.process == process) => continue,
            _ => "does not answer".into(),
        };
        // A command's note of its wait outlasts the start of its node for a moment.
        waiting.retain(|command| command.process != process);
        print(&format!("{}  process {process}  {state}\n", directory.display()))?;
    }
    for WaitingCommand { directory, process, wait } in waiting {
        print(&format!("{}  process {process}  {wait}\n", directory.display()))?;
    }
    let stopped = stopped(&home()?);
    for Stopped { directory, file, is_finished } in &stopped {
        let model = model_name(&file.run.model);
        let (model, data) = (model.escape_debug(), file.run.data.escape_debug());
        print(&format!(
            "{}  stopped  {model} on {data}{}\n",
            directory.display(),
            if *is_finished { ", finished" } else { "" }
        ))?;
    }
    if stopped.iter().any(|run| !run.is_finished) {
        say!(
            "`rumormill resume DIRECTORY` goes on with a stopped run, and `rumormill start resume DIRECTORY` does so in the background"
        );
    }
    Ok(0)
}
