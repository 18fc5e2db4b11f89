//! Commands that create a run or train in one.

pub(crate) mod r#continue;
mod gain;
pub(crate) mod init;
pub(crate) mod invite;
pub(crate) mod join;
pub(crate) mod launch;
pub(crate) mod local;
pub(crate) mod node;
pub(crate) mod options;
pub(crate) mod progress;
pub(crate) mod running;
pub(crate) mod save;
#[cfg(unix)]
mod scripts;
pub(crate) mod share;

use std::sync::Arc;

use anyhow::Result;
use rumormill::run::manifest::Manifest;

use crate::config::inputs::Inputs;
use crate::script::Session;

/// Does the work of a command with the sessions of `count` scripts, or with none if the command line names no script. `run` is the run
/// that they join, if it exists.
fn with_scripts(
    inputs: &Inputs,
    count: usize,
    is_json: bool,
    run: Option<&Manifest>,
    work: impl FnOnce(&[Arc<Session>]) -> Result<u8>,
) -> Result<u8> {
    if inputs.script.is_empty() {
        return work(&[]);
    }
    #[cfg(unix)]
    return scripts::around(
        &inputs.script,
        count,
        is_json,
        run.is_some_and(Manifest::has_tensors_of_protocol_20),
        work,
    );
    #[cfg(not(unix))]
    anyhow::bail!("scripts need Unix sockets; on Windows, use WSL")
}
