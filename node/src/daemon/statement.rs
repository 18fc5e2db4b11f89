//! How far the run has got the loop of the node's script. The data directory keeps that.

use std::path::{Path, PathBuf};

use rumormill::protocol::Protocol;
use rumormill::sparse::progress::Progress;
use serde::{Deserialize, Serialize};

use crate::daemon::sync::DiskResult;
use crate::storage::disk::Disk;

/// The file of a data directory that has the script's last [`Statement`].
const FILE_NAME: &str = "script-step";

/// The log dates a statement well enough until the run has gone on by this number of steps without a new one.
const UNDATED_STEPS_MAX: u64 = 8;

/// How far the run has got the script's loop.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct Statement {
    /// The script's loop, from 0, and its step there.
    pub(super) phase: u8,
    pub(super) done: u32,
    /// The run's step at that time.
    pub(super) run_step: u64,
}

/// The script's last certified statement. The run has no date of it, and forgets it when the script exits.
pub(super) struct LastStatement {
    pub(super) statement: Option<Statement>,
    /// What the file has.
    saved: Option<Statement>,
    path: Option<PathBuf>,
}

impl LastStatement {
    pub(super) fn read(directory: Option<&Path>) -> LastStatement {
        let path = directory.map(|directory| directory.join(FILE_NAME));
        let bytes = path.as_ref().and_then(|path| std::fs::read(path).ok());
        let saved = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        LastStatement { statement: saved, saved, path }
    }

    /// Follows the run, and saves the statement once the log would give it a wrong date.
    pub(super) fn follow(&mut self, protocol: &Protocol, disk: &mut Disk<DiskResult>) {
        let state = protocol.state();
        let stated = state.roster().origin(&protocol.id()).and_then(|me| state.progress(me));
        let run_step = run_step(protocol);
        if let Some(Progress { phase, done: done @ 1.., has_exited: false, .. }) = stated
            && self.statement.is_none_or(|last| (last.phase, last.done) != (phase, done))
        {
            self.statement = Some(Statement { phase, done, run_step });
        }
        if self.statement.is_some_and(|last| run_step > last.run_step + UNDATED_STEPS_MAX) {
            self.save(disk);
        }
    }

    pub(super) fn save(&mut self, disk: &mut Disk<DiskResult>) {
        if let Some(path) = &self.path
            && self.saved != self.statement
        {
            self.saved = self.statement;
            disk.save(path.clone(), serde_json::to_string(&self.saved).unwrap_or_default());
        }
    }
}

/// The steps of all certified rounds.
pub(super) fn run_step(protocol: &Protocol) -> u64 {
    protocol.state().last_plan().map_or(0, |plan| plan.first_step + u64::from(plan.steps))
}
