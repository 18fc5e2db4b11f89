//! What the node tells its script beyond the protocol's rounds: where it begins, and when it stops waiting.

use std::path::{Path, PathBuf};

use rumormill::learner::script::{Restart, ScriptEvent};
use rumormill::protocol::{Input, Protocol};
use rumormill::sparse::job::Delay;
use rumormill::sparse::progress::Progress;
use rumormill_supervisor::{ScriptOrder, ScriptPhase};
use serde::{Deserialize, Serialize};

use crate::daemon::Daemon;
use crate::daemon::error::DaemonError;
use crate::daemon::sync::DiskResult;
use crate::script::run_is_ahead;
use crate::storage::backups;
use crate::storage::disk::Disk;

/// The file of a data directory that has the script's last [`Statement`].
const FILE_NAME: &str = "script-step";

/// The log dates a statement well enough until the run has gone on by this number of steps without a new one.
const UNDATED_STEPS_MAX: u64 = 8;

/// How far the run has got the script's loop.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Statement {
    /// The script's loop, from 0, and its step there.
    phase: u8,
    done: u32,
    /// The run's step at that time.
    run_step: u64,
}

/// The script's last certified statement. The run has no date of it, and forgets it when the script exits.
pub(super) struct LastStatement {
    statement: Option<Statement>,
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
fn run_step(protocol: &Protocol) -> u64 {
    protocol.state().last_plan().map_or(0, |plan| plan.first_step + u64::from(plan.steps))
}

impl Daemon {
    /// Tells the script's learner what the log and the backups have. This comes before any round.
    pub(super) fn begin_script(&mut self) -> Result<(), DaemonError> {
        let Some(session) = self.compute.script.clone() else { return Ok(()) };
        self.stated.follow(&self.protocol, &mut self.disk);
        if session.is_absent() {
            self.compute.trainer.tell_script(ScriptEvent::Left);
            return self.feed(Input::Progress(Progress::EXITED));
        }
        let Some(prefix) = session.backups() else { return Ok(()) };
        // A restarted script cannot know in which later loop it was. In a later training, its loop may count the earlier ones.
        let stated =
            self.stated.statement.filter(|stated| stated.phase == 0 && session.training == 0);
        let step = run_step(&self.protocol);
        let backup = backups::newest(prefix, step, &self.sync.layout);
        let roster = self.protocol.state().roster();
        let next_number = roster.len().max(1) as u16;
        self.compute.trainer.tell_script(ScriptEvent::Restarts(Box::new(Restart {
            step: stated.map_or(step, |stated| stated.run_step),
            counted: stated.map(|stated| stated.done.into()),
            resumed_at: session.description.resumed_at,
            backup,
            member: roster.origin(&self.protocol.id()).map_or(next_number, |origin| origin.0),
        })));
        Ok(())
    }

    /// Whether a script that has had no round trains alone, because other members have gone on to a later training.
    pub(super) fn is_script_passed(&self) -> bool {
        let Some((session, training)) = self.compute.script.as_ref().zip(self.peers.later_training)
        else {
            return false;
        };
        session.is_member().is_none() && session.leave_alone(&run_is_ahead(training)).is_ok()
    }

    /// Passes on an order of the supervisor, if this node's script is still in the wait that it ends.
    pub(super) fn order_script(&mut self, order: ScriptOrder) {
        let Some(session) = &self.compute.script else { return };
        let event = match (order, session.phase()) {
            (ScriptOrder::StartAlone, ScriptPhase::Starting) => {
                ScriptEvent::StartsAlone(run_step(&self.protocol))
            }
            (ScriptOrder::GoOnAlone, ScriptPhase::AwaitsRound) => {
                ScriptEvent::Delayed(Delay::Endless, u16::MAX)
            }
            (ScriptOrder::KeepWeights, ScriptPhase::AwaitsEnd | ScriptPhase::Exiting) => {
                ScriptEvent::KeepsWeights
            }
            _ => return,
        };
        self.compute.trainer.tell_script(event);
    }
}
