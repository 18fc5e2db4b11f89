//! `rumormill list`: the user's running nodes.

use anyhow::Result;

use crate::cli::common::directory::home;
use crate::console::print;
use crate::daemon::report::api::{Answer, Request};
use crate::daemon::report::control::ask;
use crate::storage::running;

/// Runs `rumormill list`.
pub(crate) fn run() -> Result<u8> {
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
