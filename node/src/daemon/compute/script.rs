//! The rounds of a member whose script takes the steps.
//!
//! The trainer's thread never waits for the script. It hands out the weights, and goes on when the script has answered. So an
//! evaluation of any length holds up neither updates nor checkpoints.

use std::io::{self, Read, Write};
use std::sync::Arc;

use rumormill::learner::{Learner, OpenRound, Unfit};
use rumormill::sparse::job::{Job, LoopReport, Trained};
use tracing::warn;

use crate::script::Session;
use crate::script::message::{Order, Said, Steps};

/// A script is behind if it has taken less than this part of the run's steps.
const BEHIND: f64 = 0.9;

/// What happens to a member with a script.
pub(crate) enum ScriptEvent {
    /// The script has said something.
    Said(Said),
    /// It has ended, or left the run.
    Left,
    /// The run has ended after this number of steps.
    RunEnded(u64),
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Training,
    /// The script has taken its last steps, and waits for the model that they are in.
    Leaving,
    Gone,
}

pub(super) struct ScriptMember {
    session: Arc<Session>,
    phase: Phase,
    open: Option<OpenRound>,
    /// A job that has come before the end of the open round. That happens when the node skips ahead.
    next: Option<Job>,
    /// The steps that the script has taken.
    steps: u64,
    /// The number of its rounds that could not be sent.
    unfit: u64,
}

impl ScriptMember {
    pub(super) fn new(session: Arc<Session>) -> ScriptMember {
        ScriptMember { session, phase: Phase::Training, open: None, next: None, steps: 0, unfit: 0 }
    }

    /// Begins a round. Returns its result if it has no steps.
    pub(super) fn train(&mut self, learner: &mut Learner, job: Job) -> Option<Trained> {
        if self.open.is_some() {
            self.next = Some(job);
            return None;
        }
        let (steps, step, member) = (job.steps, job.plan.first_step, job.member);
        let open = learner.open_round(job);
        match self.phase {
            Phase::Training => {
                self.hand_out(learner, Some(&open), 0, Order::Train { steps, step, member });
                self.open = Some(open);
                return None;
            }
            Phase::Leaving => self.finish(learner, step),
            Phase::Gone => {}
        }
        Some(open.skipped())
    }

    /// Returns the round that this event ends, and its result.
    pub(super) fn handle(
        &mut self,
        learner: &mut Learner,
        event: ScriptEvent,
    ) -> Option<(Job, Trained)> {
        let steps = match event {
            ScriptEvent::Left => {
                self.phase = Phase::Gone;
                None
            }
            _ if self.phase == Phase::Gone => return None,
            ScriptEvent::RunEnded(step) => {
                self.finish(learner, step);
                None
            }
            ScriptEvent::Said(Said::Agreed) => {
                let offset = learner.state().layout().dim();
                self.hand_out(learner, None, offset, Order::Read { offset });
                return None;
            }
            ScriptEvent::Said(Said::Trained(steps)) if self.open.is_some() => Some(steps),
            ScriptEvent::Said(_) => {
                self.session
                    .fail("your script sends a line that is not due; see program-protocols.md in the manual".into());
                return None;
            }
        };
        let open = self.open.take()?;
        if steps.is_some_and(|steps| steps.last && steps.steps == 0) {
            // Without steps, there is no round to wait for.
            self.finish(learner, open.job.plan.first_step);
        }
        let trained = steps.and_then(|steps| self.close(learner, &open, steps));
        let trained = trained.unwrap_or_else(|| open.skipped());
        Some((open.job, trained))
    }

    /// The job that has waited for the end of the last round.
    pub(super) fn take_next(&mut self) -> Option<Job> {
        self.next.take_if(|_| self.open.is_none())
    }

    /// Makes the record of a round. `None` if the script takes no part in it.
    fn close(&mut self, learner: &mut Learner, open: &OpenRound, taken: Steps) -> Option<Trained> {
        taken.loss.into_iter().for_each(|loss| self.session.set_loss(loss));
        let steps = taken.steps.min(open.job.steps);
        if steps == 0 {
            // A round in which no member reports a step would not end.
            return (!taken.last).then(|| Trained { steps: 1, ..open.skipped() });
        }
        if taken.last {
            self.phase = Phase::Leaving;
        }
        self.steps += u64::from(steps);
        let is_behind =
            (self.steps as f64) < BEHIND * (open.job.plan.first_step + u64::from(steps)) as f64;
        let closed = self.session.file_at(0).and_then(|mut file| {
            learner.close_round(open, steps, is_behind, |piece| {
                file.read_exact(bytemuck::cast_slice_mut(piece))
            })
        });
        let own_loop = Some(LoopReport {
            seconds: taken.seconds.unwrap_or(f64::INFINITY),
            minibatch: taken.minibatch,
        });
        match closed.inspect_err(|error| self.fail(error)).ok()? {
            Ok(trained) => Some(Trained { own_loop, ..trained }),
            Err(unfit) => {
                self.unfit += 1;
                if self.unfit.is_power_of_two() {
                    warn_of(&unfit, self.unfit);
                }
                Some(Trained { steps, own_loop, ..open.skipped() })
            }
        }
    }

    /// Gives the script its last model. In an open round, the script may write to the first half of the file at any time.
    fn finish(&mut self, learner: &Learner, step: u64) {
        let offset = if self.open.is_some() { learner.state().layout().dim() } else { 0 };
        self.hand_out(learner, None, offset, Order::Finish { offset, step });
        self.phase = Phase::Gone;
    }

    /// Writes weights to the file, and tells the script.
    fn hand_out(
        &self,
        learner: &Learner,
        open: Option<&OpenRound>,
        offset: usize,
        order: Order<'_>,
    ) {
        let written = self.session.file_at(offset).and_then(|mut file| {
            learner.write_weights(open, |piece| file.write_all(bytemuck::cast_slice(piece)))
        });
        written.map_or_else(|error| self.fail(&error), |()| self.session.send(order));
    }

    fn fail(&self, error: &io::Error) {
        self.session.fail(format!(
            "cannot exchange weights with your script through a temporary file: {error}"
        ));
    }
}

fn warn_of(Unfit { tensor, limit }: &Unfit, rounds: u64) {
    let (problem, remedy) = match limit {
        None => (
            "is not finite".into(),
            "if the optimizer's state is not finite either, start the script again",
        ),
        Some(limit) => (
            format!("has grown beyond ±{limit}"),
            "lower the learning rate, or scale inputs and targets",
        ),
    };
    warn!(
        "{tensor:?} of your script {problem}, so its round is not sent ({rounds} so far), and it gets the agreed model back; {remedy}"
    );
}
