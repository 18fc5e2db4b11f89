//! The upgrade of a command's node, before its script starts.

use anyhow::Result;
use rumormill_supervisor::Step;
use tokio::sync::watch;

use super::options::Options;
use crate::daemon::runtime;
use crate::driver::Remote;
use crate::member::plan::Launch;
use crate::storage::identity::DirectoryLock;
use crate::upgrade::{Begun, begin};

/// Moves the node of `plan` into the successor of its run, if that is an unfinished one of an
/// earlier release. The supervisor shows the wait, and ends it at a signal or at `--timeout`.
pub(crate) fn upgrade(plan: &mut Launch, options: &Options, remote: &Remote) -> Result<()> {
    if !plan.file.run.is_of_earlier_release() {
        return Ok(());
    }
    let _lock = DirectoryLock::acquire(&plan.directory)?;
    remote.note_directory(&plan.directory);
    let settings = options.settings(plan.file.node.part.clone());
    let runtime = runtime()?;
    let _within = runtime.enter();
    *plan = match begin(plan.clone(), &settings)? {
        Begun::Ready(plan) => *plan,
        Begun::Waiting(waiting) => {
            remote.reach(Step::Upgrading);
            let plan = runtime.block_on(waiting.run(&watch::Sender::default()))?;
            remote.reach(Step::Reading);
            plan
        }
    };
    remote.note_directory(&plan.directory);
    Ok(())
}
