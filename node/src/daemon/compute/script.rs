//! The learner whose script takes the steps. The node holds only the agreed model and the residual.
//!
//! The trainer's thread never waits for the script. It hands out the weights, and goes on when the script has answered. So an
//! evaluation of any length holds up neither updates nor checkpoints.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rumormill::learner::{Change, Replica};
use rumormill::model::direction::Basis;
use rumormill::model::objective::Evaluation;
use rumormill::model::params::State;
use rumormill::protocol::Pause;
use rumormill::run::manifest::Manifest;
use rumormill::sparse::job::{Job, LoopReport, Trained};
use rumormill::sparse::member::{Member, OpenRound};
use rumormill::sparse::own_loop::{self, Orders, OwnLoop, Unfit};
use rumormill::sparse::progress::Progress;
use rumormill::sparse::settings::ENDLESS_STEPS;
use tracing::{info, warn};

use super::recovery::Recovery;
use crate::script::Session;
use crate::script::message::{Order, Said, Steps, Stream};

/// What happens to a member with a script.
pub(crate) enum ScriptEvent {
    /// The script has said something.
    Said(Said),
    /// It has ended, or left the run.
    Left,
    /// The run stands still, and the script may take this number of steps after its last cut.
    Standstill(u16),
    /// The run has ended after this number of steps.
    RunEnded(u64),
    /// The run pauses, because the scripts have ended their loops.
    Paused(Pause),
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Training,
    /// The script has taken its last steps, and waits for the model that they are in. This number of fragments still lacks them.
    Leaving(u8),
    /// The script has ended its loop, and waits for the run's pause. It has sent its residual in this number of further rounds.
    Arrived(u8),
    /// It has the agreed model, and may go on or exit.
    Released,
    /// It exits, and waits until the run knows that.
    Exiting,
    Gone,
}

/// A script that has ended its loop waits for others for at most this number of rounds.
const ARRIVED_ROUNDS_MAX: u8 = 16;

/// After this number of steps, a script that does not know its length is told so.
const LENGTH_KNOWN_AFTER: u64 = 200;

pub(super) struct ScriptLearner {
    agreed: State,
    basis: Basis,
    threads: usize,
    pub(super) own: OwnLoop,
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
    /// The time that the node has spent on the last update and on the open round.
    busy: Duration,
    /// Whether the script trains on while the run stands still.
    is_on_its_own: bool,
    /// The number of parameters that the run does not train yet.
    frozen: u32,
    /// The run's step, while it pauses.
    paused_at: Option<u64>,
    /// Whether the script has begun another loop, and has had no round since.
    is_going_on: bool,
    /// Whether the run can pause.
    has_progress: bool,
    /// Whether the user is still to be told if the script's length is not known.
    needs_length: bool,
    recovery: Recovery,
}

impl Replica for ScriptLearner {
    fn state(&self) -> &State {
        &self.agreed
    }

    fn apply(&mut self, changes: &[Change]) {
        let began = Instant::now();
        for change in changes {
            if let Change::Sparse { update, .. } = change {
                self.own.keep_starts(&self.agreed, Some(update.fragment));
                self.frozen = self.frozen.min(update.fragment.frozen);
            }
        }
        Change::apply_records(changes, &self.basis, &mut self.agreed, self.threads);
        self.busy = began.elapsed();
    }

    fn add(&mut self, beyond: &State) {
        self.own.keep_starts(&self.agreed, None);
        self.agreed.add(beyond);
    }

    fn replace(&mut self, state: State) {
        self.own.keep_starts(&self.agreed, None);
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
            own: OwnLoop::new(
                Member::new(sparse, manifest.draws()),
                !session.description.can_overlap(),
            ),
            session,
            loss: f64::NAN,
            phase: Phase::Training,
            open: None,
            next: None,
            steps: 0,
            unfit: 0,
            busy: Duration::ZERO,
            is_on_its_own: false,
            frozen: sparse.frozen,
            paused_at: None,
            is_going_on: false,
            has_progress: manifest.has_progress(),
            needs_length: manifest.has_progress() && sparse.steps == ENDLESS_STEPS,
            recovery: Recovery::new(manifest),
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
        if std::mem::take(&mut self.is_on_its_own) {
            info!("the run goes on, and your script takes part again");
        }
        (self.paused_at, self.frozen) = (None, self.frozen.min(job.plan.fragment.frozen));
        let fragments = job.plan.fragment.count();
        if let Phase::Arrived(rounds) = self.phase
            && rounds >= if job.is_pause_near { ARRIVED_ROUNDS_MAX } else { fragments - 1 }
        {
            self.release(job.plan.first_step, false);
        }
        match self.phase {
            // Protocol 2 has no round without steps.
            Phase::Training if job.steps == 0 && !self.session.description.can_overlap() => {}
            Phase::Training | Phase::Released => {
                self.hand_out(&job).unwrap_or_else(|error| self.fail(&error));
                return None;
            }
            Phase::Leaving(0) | Phase::Exiting => self.finish(job.plan.first_step),
            Phase::Leaving(unsent) => {
                self.phase = Phase::Leaving(unsent.min(fragments) - 1);
                return self.flush(&job);
            }
            Phase::Arrived(rounds) => {
                self.phase = Phase::Arrived(rounds + 1);
                return self.flush(&Job { steps: 0, ..job });
            }
            Phase::Gone => {}
        }
        Some(self.own.member.open(&job).skipped())
    }

    /// Makes a record of the residual alone.
    fn flush(&mut self, job: &Job) -> Option<Trained> {
        let is_behind = own_loop::is_behind(self.steps, job, 0);
        let flushed = self.own.flush(&self.agreed, job, is_behind, &mut &*self.session);
        flushed.inspect_err(|error| self.fail(error)).ok()
    }

    /// Gives the agreed model to a script that has ended its loop.
    fn release(&mut self, step: u64, is_common: bool) {
        self.phase = Phase::Released;
        // The next round may use the first half before the script has read the model.
        let (offset, frozen) = (self.agreed.layout().dim(), self.frozen);
        match self.own.release(&self.agreed, &mut &*self.session) {
            Ok(()) => self.offer(offset, Order::Release { offset, step, is_common, frozen }),
            Err(error) => self.fail(&error),
        }
    }

    /// Goes on after a round of a pause.
    fn pause(&mut self, Pause { step, is_over, knows_exit }: Pause) {
        self.paused_at = Some(step);
        match self.phase {
            Phase::Arrived(_) => self.release(step, true),
            Phase::Leaving(_) => self.finish(step),
            Phase::Exiting if knows_exit => self.finish(step),
            // A new script goes on with the run instead.
            Phase::Training if is_over && self.steps > 0 && !self.is_going_on => self.finish(step),
            _ => {}
        }
    }

    /// Opens a round: writes what the script merges, and tells it.
    fn hand_out(&mut self, job: &Job) -> io::Result<()> {
        let began = Instant::now();
        let (open, Orders { merge, adds, cut }) =
            self.own.open(&self.agreed, job, &mut &*self.session)?;
        let (rate, reset) = self.recovery.order(job);
        let stream = self.session.description.can_overlap().then_some(Stream {
            merge: [merge.start, merge.end],
            add: adds,
            cut: [cut.start, cut.end],
            ahead: job.ahead,
            left: job.steps_left.min(u32::MAX.into()),
            frozen: self.frozen,
            releases: self.has_progress,
            rate,
            reset,
        });
        let (steps, step, member) = (job.steps, job.plan.first_step, job.member);
        self.session.send(Order::Train { steps, step, member, stream });
        self.is_going_on = false;
        (self.open, self.busy) = (Some(open), self.busy + began.elapsed());
        Ok(())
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
            ScriptEvent::Paused(pause) => {
                self.pause(pause);
                if self.phase != Phase::Gone {
                    return None;
                }
                None
            }
            ScriptEvent::Said(Said::Progress(_)) if self.phase == Phase::Released => {
                (self.phase, self.is_going_on) = (Phase::Training, true);
                return None;
            }
            ScriptEvent::Said(Said::Exits) if self.phase == Phase::Released => {
                self.phase = Phase::Exiting;
                let step = self.open.as_ref()?.job.plan.first_step;
                self.finish(step);
                None
            }
            ScriptEvent::Said(Said::Agreed) => {
                let offset = self.agreed.layout().dim();
                self.offer(offset, Order::Read { offset });
                return None;
            }
            ScriptEvent::Standstill(steps) => {
                if self.phase == Phase::Training && self.session.description.can_overlap() {
                    let why = match self.paused_at {
                        Some(_) => "a faster member has ended its training loop",
                        None => "members or voters are away or pause",
                    };
                    info!("the run stands still, because {why}; your script trains on meanwhile");
                    self.session.send(Order::Ahead { steps });
                    self.is_on_its_own = true;
                }
                return None;
            }
            ScriptEvent::Said(Said::Trained(steps)) if self.open.is_some() => Some(steps),
            ScriptEvent::Said(_) => {
                self.session
                    .fail("your script sends a line that is not due; see program-protocols.md in the manual".into());
                return None;
            }
        };
        let mut open = self.open.take()?;
        // Other fragments may lack the steps before the last cut.
        let least = u16::from(open.job.plan.fragment.count() > 1 && self.steps > 0);
        let steps =
            steps.map(|own| Steps { steps: own.steps.max(least * u16::from(own.last)), ..own });
        if steps.as_ref().is_some_and(|steps| steps.last && steps.steps == 0) {
            // Without steps, there is no round to wait for.
            self.finish(open.job.plan.first_step);
        }
        let trained = steps.and_then(|steps| self.close(&mut open, steps));
        let trained = trained.unwrap_or_else(|| open.skipped());
        // A script can end a round that the run has left behind.
        match (self.phase, self.paused_at) {
            (Phase::Arrived(_), Some(step)) => self.release(step, true),
            (Phase::Leaving(_), Some(step)) => self.finish(step),
            _ => {}
        }
        Some((open.job, trained))
    }

    /// The job that has waited for the end of the last round.
    pub(super) fn take_next(&mut self) -> Option<Job> {
        self.next.take_if(|_| self.open.is_none())
    }

    /// Makes the record of a round. `None` if the script takes no part in it.
    fn close(&mut self, open: &mut OpenRound, taken: Steps) -> Option<Trained> {
        self.loss = taken.loss.unwrap_or(self.loss);
        let can_overlap = self.session.description.can_overlap();
        let steps = if can_overlap { taken.steps } else { taken.steps.min(open.job.steps) };
        if steps == 0 && !taken.arrives && (taken.last || open.job.steps > 0) {
            // A round in which no member reports a step would not end.
            return (!taken.last).then(|| Trained { steps: 1, ..open.skipped() });
        }
        if taken.last || taken.arrives {
            let unsent = open.job.plan.fragment.count() - 1;
            self.phase = if taken.last { Phase::Leaving(unsent) } else { Phase::Arrived(0) };
            open.job.cut = open.job.cut.whole();
        }
        self.steps += u64::from(steps);
        let progress = taken.progress.map(Progress::from);
        let is_unknown = progress.is_some_and(|own| own.left.is_none()) && !open.job.is_alone;
        if is_unknown && self.steps >= LENGTH_KNOWN_AFTER && std::mem::take(&mut self.needs_length)
        {
            warn!(
                "the length of your script's loop cannot be read, so members may end at different times, and the model may forget the \
                 data of the first to end; make the run with --max-steps N, where N is the steps of the longest script"
            );
        }
        let (is_behind, began) =
            (own_loop::is_behind(self.steps, &open.job, steps), Instant::now());
        let closed = self.own.close(&self.agreed, open, steps, is_behind, &mut &*self.session);
        let own_loop = Some(LoopReport {
            seconds: taken.seconds.unwrap_or(f64::INFINITY),
            node_s: (std::mem::take(&mut self.busy) + began.elapsed()).as_secs_f64(),
            copying_s: taken.copying,
            minibatch: taken.minibatch,
            progress,
            verdict: self.recovery.verdict(&taken),
        });
        match closed.inspect_err(|error| self.fail(error)).ok()? {
            Ok(trained) => Some(Trained { own_loop, ..trained }),
            Err(unfit) => {
                self.unfit += 1;
                self.recovery.is_spoilt = true;
                self.phase = if taken.last { Phase::Leaving(0) } else { self.phase };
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
        self.offer(offset, Order::Finish { offset, step, frozen: self.frozen });
        self.phase = Phase::Gone;
    }

    /// Writes the agreed model to the file, and tells the script.
    fn offer(&self, offset: usize, order: Order<'_>) {
        let written = own_loop::write_agreed(&self.agreed, offset, &mut &*self.session);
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
            "lower the learning rate, and look for inputs that are not finite",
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
