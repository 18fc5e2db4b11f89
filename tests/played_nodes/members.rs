//! Real scripts as the trainer of a simulated network.

use std::sync::Arc;

use rumormill::base::time::Time;
use rumormill::learner::script::{ScriptEvent, ScriptLearner};
use rumormill::learner::{Change, Replica};
use rumormill::model::params::State;
use rumormill::protocol::Input;
use rumormill::sparse::job::{Job, Trained};
use rumormill::subspace::job::Assignment;
use rumormill::subspace::learning_rate::Distance;
use rumormill_node::daemon::compute::script::{Link, event_of};
use rumormill_node::prepare::prepared::Prepared;
use rumormill_node::script::Session;
use rumormill_node::script::message::Said;
use rumormill_simulator::network::{ScriptAnswer, ScriptCall, Trainer};
use tokio::sync::mpsc::Receiver;

use crate::clock::Clock;

/// The script of each node, in one run.
pub(crate) struct Members<'a>(Vec<Member<'a>>);

struct Member<'a> {
    learner: ScriptLearner<Link>,
    lines: Receiver<Said>,
    clock: &'a mut Clock,
    sleeps_until: Time,
    has_left: bool,
}

impl<'a> Members<'a> {
    pub(crate) fn new(run: &Prepared, sessions: &[Arc<Session>], clocks: &'a mut [Clock]) -> Self {
        let members = sessions.iter().zip(clocks).map(|(session, clock)| {
            let link = Link(Arc::clone(session));
            Member {
                learner: ScriptLearner::new(link, run.task.base.clone(), 1, &run.manifest),
                lines: session.take_lines().expect("a session has one run"),
                clock,
                sleeps_until: Time::ZERO,
                has_left: false,
            }
        });
        Members(members.collect())
    }

    pub(crate) fn have_left(&self) -> bool {
        self.0.iter().all(|member| member.has_left)
    }

    /// The first node's agreed model.
    pub(crate) fn agreed(&self) -> &State {
        self.0[0].learner.state()
    }
}

impl Member<'_> {
    /// Gives the script turns until it sleeps, leaves, or waits for an order that is not due yet.
    fn run(&mut self, now: Time, inputs: &mut Vec<Input>) {
        while !self.has_left && self.sleeps_until <= now {
            let Some(turn) = self.clock.run(now) else {
                while let Some(said) = self.lines.blocking_recv() {
                    self.handle(event_of(said), inputs);
                }
                self.has_left = true;
                return self.handle(ScriptEvent::Left, inputs);
            };
            for _ in 0..turn.lines {
                let said = self.lines.blocking_recv().expect("the script has sent a valid line");
                self.handle(event_of(said), inputs);
            }
            match turn.sleeps {
                Some(seconds) => self.sleeps_until = now + Time::from_secs_f64(seconds),
                None if turn.lines == 0 => return,
                None => {}
            }
        }
    }

    fn handle(&mut self, event: ScriptEvent, inputs: &mut Vec<Input>) {
        inputs.extend(event.progress().map(Input::Progress));
        if let Some((_, trained)) = self.learner.handle(event) {
            inputs.push(Input::Trained(trained));
            if let Some(job) = self.learner.take_next() {
                inputs.extend(self.learner.train(job).map(Input::Trained));
            }
        }
    }
}

impl Trainer for Members<'_> {
    fn apply(&mut self, node: usize, changes: &[Change]) {
        self.0[node].learner.apply(changes);
    }

    fn run_script(&mut self, node: usize, call: ScriptCall, _: Time, now: Time) -> ScriptAnswer {
        let member = &mut self.0[node];
        let mut inputs = Vec::new();
        match call {
            ScriptCall::Train(job) => inputs.extend(member.learner.train(*job).map(Input::Trained)),
            ScriptCall::Event(event) => member.handle(event, &mut inputs),
            ScriptCall::Wake => {}
            ScriptCall::Pause(_) | ScriptCall::Kill => unreachable!("no accident is planned"),
        }
        member.run(now, &mut inputs);
        let due = (member.sleeps_until > now).then_some(member.sleeps_until);
        // The nodes of `local` stay in the run when their scripts leave.
        ScriptAnswer { inputs, due, has_left: false }
    }

    fn reset(&mut self, _: usize) {}

    fn validate(&mut self, _: usize, _: &[Change]) -> Option<f64> {
        None
    }

    fn train(&mut self, _: usize, _: &Job) -> Trained {
        unreachable!("scripts take their own steps")
    }

    fn measure(&mut self, _: usize, _: &Assignment) -> Vec<f64> {
        unreachable!("scripts have the sparse method")
    }

    fn distance(&mut self, _: usize) -> Distance {
        unreachable!("scripts have the sparse method")
    }
}
