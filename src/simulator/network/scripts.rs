//! Passes orders to simulated scripts, and their answers to the protocol, as the daemon does.

use rumormill::base::time::Time;
use rumormill::learner::script::ScriptEvent;
use rumormill::protocol::{Input, Protocol};
use rumormill::sparse::job::Job;
use rumormill_supervisor::DEADLINES;

use super::{Action, Happening, STEP_PASSES, Simulation, Trainer};

/// What happens to a node's script.
pub enum ScriptCall {
    /// The protocol has a job for it.
    Train(Box<Job>),
    /// The protocol has news for it.
    Event(ScriptEvent),
    /// It does nothing for this time.
    Pause(Time),
    /// Its process ends at once.
    Kill,
    /// Its [`ScriptAnswer::due`] has come.
    Wake,
}

/// What a script has done.
#[derive(Default)]
pub struct ScriptAnswer {
    /// For the protocol.
    pub inputs: Vec<Input>,
    /// When it goes on by itself.
    pub due: Option<Time>,
    /// Whether its process has ended now.
    pub has_left: bool,
}

impl<T: Trainer> Simulation<T> {
    /// Tells a node's script something now.
    pub(crate) fn call_script(&mut self, node: usize, call: ScriptCall) {
        let host = &mut self.nodes[node];
        if host.protocol.is_none() && !matches!(call, ScriptCall::Pause(_)) {
            return;
        }
        let answer =
            self.trainer.run_script(node, call, Time(STEP_PASSES * host.pass_time.0), self.now);
        if let Some(due) = answer.due.filter(|due| host.script_due.replace(*due) != Some(*due)) {
            self.agenda.push(due, Happening::WakeScript(node));
        }
        // After the run's end, a node stays for its neighbors.
        let leaves = answer.has_left && !host.protocol.as_ref().is_some_and(Protocol::is_finished);
        for result in answer.inputs.into_iter().chain(leaves.then_some(Input::Withdraw)) {
            self.agenda.push(self.now, Happening::Measured { node, life: host.life, result });
        }
        if leaves {
            let gone = host.gone.take();
            self.plan(
                self.now,
                Action::Go { node, gone, at_latest: self.now + DEADLINES.handover },
            );
        }
    }
}
