//! What the node tells its script beyond the protocol's rounds: where it begins, and when it stops waiting.

use rumormill::learner::script::{Restart, ScriptEvent};
use rumormill::protocol::Input;
use rumormill::sparse::job::Delay;
use rumormill::sparse::progress::Progress;
use rumormill_supervisor::{ScriptOrder, ScriptPhase};

use crate::daemon::error::DaemonError;
use crate::daemon::state::Daemon;
use crate::daemon::statement::run_step;
use crate::script::run_is_ahead;
use crate::storage::backups;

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
