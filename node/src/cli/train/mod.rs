//! Commands that create a run or train in one.

pub(crate) mod r#continue;
pub(crate) mod example;
mod gain;
pub(crate) mod init;
pub(crate) mod invite;
pub(crate) mod join;
pub(crate) mod launch;
pub(crate) mod local;
pub(crate) mod node;
pub(crate) mod options;
pub(crate) mod progress;
pub(crate) mod restart;
pub(crate) mod running;
pub(crate) mod save;
pub(crate) mod scripts;
pub(crate) mod share;
pub(crate) mod train_on;
mod trainings;

use anyhow::Result;
use rumormill::run::manifest::Manifest;

use scripts::Scripts;

/// Does the work of a command with `count` scripts, or with none if `command` is empty. `run` is the run that they join, if it exists.
fn with_scripts(
    command: &[String],
    count: usize,
    is_json: bool,
    run: Option<&Manifest>,
    work: impl FnOnce(&mut Scripts<'_>) -> Result<u8>,
) -> Result<u8> {
    if command.is_empty() {
        return work(&mut Scripts::default());
    }
    restart::around(|| scripts::around(command, None, count, is_json, run, work))
}

/// Whether this node would start a script in the background, although its run has ended. The user is told.
fn is_over(plan: &launch::Launch) -> bool {
    plan.file.run.has_scripts() && restart::has_ended(&plan.directory)
}
