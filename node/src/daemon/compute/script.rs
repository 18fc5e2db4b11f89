//! The learner whose script takes the steps. The node holds only the agreed model and the residual.
//!
//! The trainer's thread never waits for the script. It hands out the weights, and goes on when the script has answered. So an
//! evaluation of any length holds up neither updates nor checkpoints.

use std::io::{self, Read, Write};
use std::sync::Arc;

use rumormill::learner::{Change, Replica};
use rumormill::model::direction::Basis;
use rumormill::model::objective::Evaluation;
use rumormill::model::params::State;
use rumormill::run::manifest::Manifest;
use rumormill::sparse::job::{Job, LoopReport, Trained};
use rumormill::sparse::member::{Member, OpenRound};
use rumormill::sparse::own_loop::{self, Unfit};
use tracing::warn;

use crate::script::Session;
use crate::script::message::{Order, Said, Steps};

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

pub(super) struct ScriptLearner {
    agreed: State,
    basis: Basis,
    threads: usize,
    pub(super) member: Member,
    session: Arc<Session>,
    /// The last training loss that the script has told, or NaN.
    loss: f64,
    phase: Phase,
    open: Option<OpenRound>,
    /// A job that has come before the end of the open round. That happens when the node skips ahead.
    next: Option<Job>,
    /// The steps that the script has taken.
    steps: u64,
    /// The number of its rounds that could not be sent.
    unfit: u64,
}

impl Replica for ScriptLearner {
    fn state(&self) -> &State {
        &self.agreed
    }

    fn apply(&mut self, changes: &[Change]) {
        Change::apply_records(changes, &self.basis, &mut self.agreed, self.threads);
    }

    fn add(&mut self, beyond: &State) {
        self.agreed.add(beyond);
    }

    fn replace(&mut self, state: State) {
        self.agreed = state;
    }
}

impl ScriptLearner {
    pub(super) fn new(
        session: Arc<Session>,
        base: State,
        threads: usize,
        manifest: &Manifest,
    ) -> ScriptLearner {
        let sparse = manifest.sparse.as_ref().expect("a manifest with scripts is checked for it");
        ScriptLearner {
            agreed: base,
            basis: manifest.basis(),
            threads,
            member: Member::new(sparse, manifest.draws()),
            session,
            loss: f64::NAN,
            phase: Phase::Training,
            open: None,
            next: None,
            steps: 0,
            unfit: 0,
        }
    }

    /// What reports know of the model: the script's training loss. Released reports and metrics have its negative as the score.
    pub(super) fn evaluation(&self) -> Evaluation {
        Evaluation { loss: self.loss, accuracy: -self.loss, ..Evaluation::default() }
    }

    /// Begins a round. Returns its result if it has no steps.
    pub(super) fn train(&mut self, job: Job) -> Option<Trained> {
        if self.open.is_some() {
            self.next = Some(job);
            return None;
        }
        let (steps, step, member) = (job.steps, job.plan.first_step, job.member);
        let open = self.member.open(&job);
        match self.phase {
            Phase::Training => {
                self.hand_out(Some(&open), 0, Order::Train { steps, step, member });
                self.open = Some(open);
                return None;
            }
            Phase::Leaving => self.finish(step),
            Phase::Gone => {}
        }
        Some(open.skipped())
    }

    /// Returns the round that this event ends, and its result.
    pub(super) fn handle(&mut self, event: ScriptEvent) -> Option<(Job, Trained)> {
        let steps = match event {
            ScriptEvent::Left => {
                self.phase = Phase::Gone;
                None
            }
            _ if self.phase == Phase::Gone => return None,
            ScriptEvent::RunEnded(step) => {
                self.finish(step);
                None
            }
            ScriptEvent::Said(Said::Agreed) => {
                let offset = self.agreed.layout().dim();
                self.hand_out(None, offset, Order::Read { offset });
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
            self.finish(open.job.plan.first_step);
        }
        let trained = steps.and_then(|steps| self.close(&open, steps));
        let trained = trained.unwrap_or_else(|| open.skipped());
        Some((open.job, trained))
    }

    /// The job that has waited for the end of the last round.
    pub(super) fn take_next(&mut self) -> Option<Job> {
        self.next.take_if(|_| self.open.is_none())
    }

    /// Makes the record of a round. `None` if the script takes no part in it.
    fn close(&mut self, open: &OpenRound, taken: Steps) -> Option<Trained> {
        self.loss = taken.loss.unwrap_or(self.loss);
        let steps = taken.steps.min(open.job.steps);
        if steps == 0 {
            // A round in which no member reports a step would not end.
            return (!taken.last).then(|| Trained { steps: 1, ..open.skipped() });
        }
        if taken.last {
            self.phase = Phase::Leaving;
        }
        self.steps += u64::from(steps);
        let is_behind = own_loop::is_behind(self.steps, &open.job, steps);
        let closed = self.session.file_at(0).and_then(|mut file| {
            self.member.read_round(&self.agreed, open, steps, is_behind, |piece| {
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
    fn finish(&mut self, step: u64) {
        let offset = if self.open.is_some() { self.agreed.layout().dim() } else { 0 };
        self.hand_out(None, offset, Order::Finish { offset, step });
        self.phase = Phase::Gone;
    }

    /// Writes weights to the file, and tells the script.
    fn hand_out(&self, open: Option<&OpenRound>, offset: usize, order: Order<'_>) {
        let written = self.session.file_at(offset).and_then(|mut file| {
            self.member.write_weights(&self.agreed, open, |piece| {
                file.write_all(bytemuck::cast_slice(piece))
            })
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
