//! A friend follows when the creator changes the project: it begins its command again, and is asked about the changes.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use rumormill::protocol::message::{Request, Response};
use rumormill::run::manifest::Manifest;

use super::Destination;
use crate::cli::admin::resume::repeated;
use crate::cli::common::signal::signal;
use crate::cli::runtime;

/// Time between two questions to the creator.
const PAUSE: Duration = Duration::from_secs(2);

/// Replaces this process with the same command, which joins the creator's newest run.
pub(super) fn begin_again() -> Result<u8> {
    say!("\nthe run's creator goes on in a new run, and this node follows");
    let mut command = Command::new(std::env::current_exe().context("cannot find this program")?);
    command.args(repeated(std::env::args().collect()));
    crate::system::replace_with(&mut command).context("cannot start again")
}

/// Waits until the creator shares another project than that of this run. Returns `false` if the user ends the wait.
pub(super) fn await_change(run: &Manifest, destination: &Destination) -> Result<bool> {
    runtime()?.block_on(async {
        let mut visit = destination.visit()?;
        visit.is_quiet = true;
        let changed = async {
            loop {
                if let Ok(Response::Manifest(theirs)) = visit.ask(&Request::Manifest).await
                    && theirs.revises(run)
                {
                    return;
                }
                visit.rest(PAUSE).await;
            }
        };
        let stopped = signal();
        say!("waiting for the run's creator to change the project; Ctrl-C ends this");
        Ok(tokio::select! {
            () = changed => true,
            () = stopped => false,
        })
    })
}
