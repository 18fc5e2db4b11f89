//! The learner whose script takes the steps. The node holds only the agreed model and the residual.
//!
//! It never waits for the script. It hands out the weights, and goes on when the script has answered. So an evaluation of any length
//! holds up neither updates nor checkpoints. The daemon connects it to a process, and the simulator to a model of one.

mod conflict;
mod growth;
mod last_cut;
mod life;
mod message;
mod recovery;
mod restart;

pub use message::{Order, Stated, Steps, Stream};
pub use restart::{Backup, Restart};

use super::{Change, Replica};
use crate::model::direction::Basis;
use crate::model::objective::Evaluation;
use crate::model::params::State;
use crate::run::manifest::Manifest;
use crate::sparse::job::{Delay, Job, LastRecord, LoopReport, Trained};
use crate::sparse::member::{Member, OpenRound};
use crate::sparse::own_loop::{self, BEHIND, Orders, OwnLoop, Unfit, WeightFile};
use crate::sparse::progress::{Pause, Progress};
use crate::sparse::settings::ENDLESS_STEPS;
use conflict::Conflict;
use growth::Growth;
use last_cut::LastCut;
use life::{Act, Cue, Life, Round};
use recovery::Recovery;
use restart::Newest;

/// The connection to a script. Its file has room for the model twice.
pub trait ScriptLink: WeightFile {
    /// Whether the script can train while records travel.
    fn can_overlap(&self) -> bool;

    /// Whether the script can leave the run in the middle of a training, and go on alone.
    fn can_go_on_alone(&self) -> bool {
        false
    }

    /// Sends an order.
    fn send(&mut self, order: Order);

    /// Tells the script's user something.
    fn tell(&mut self, news: News<Self::Error>);
}

/// What the user of a script is told.
pub enum News<E> {
    /// The run stands still, and the script trains on. It is paused if a faster script has ended its loop.
    StandsStill {
        /// Whether the run pauses.
        is_paused: bool,
    },
    /// The script begins without a round.
    StartsAlone,
    /// It begins with weights that are ahead of the run.
    StartsAhead {
        /// The number of their steps that the run lacks.
        steps: u64,
        /// Whether they are from a backup. Otherwise the script has loaded them itself.
        is_backup: bool,
    },
    /// The run goes on after a standstill.
    GoesOn,
    /// The script has ended, and waits until the run has this number of its steps.
    SendsRest(u64),
    /// The script does not know its length.
    LacksLength,
    /// Its loss is as high with the model to which the run has returned, so it has not diverged.
    NoDivergence,
    /// The agreed model keeps its loss far above that of its own steps.
    Conflict,
    /// This number of its rounds could not be sent, the last one for this reason.
    Unfit(Unfit, u64),
    /// A weight needs more than its range, so the script goes on alone.
    Outgrown(Unfit),
    /// It has said something that was not due. It cannot go on.
    NotDue,
    /// The file cannot be reached. It cannot go on.
    Failed(E),
}

/// What happens to a member with a script.
pub enum ScriptEvent {
    /// Its node has started, and knows this of earlier starts. The script must know [`Order::Start`].
    Restarts(Box<Restart>),
    /// It is to begin without a round, while the run is at this step. It must know that order, too.
    StartsAlone(u64),
    /// It is to leave the run with the weights that it has.
    KeepsWeights,
    /// The script has cut.
    Trained(Steps),
    /// It wants to see the agreed model.
    Looks,
    /// It begins another loop.
    GoesOn(Progress),
    /// It exits, and waits for [`Order::Finish`].
    Exits,
    /// It has said something else.
    NotDue,
    /// It has ended, or left the run.
    Left,
    /// Its next job is late, and it may take this number of steps after its last cut.
    Delayed(Delay, u16),
    /// The run has ended after this number of steps.
    RunEnded(u64),
    /// The run pauses, because the scripts have ended their loops.
    Paused(Pause),
}

impl ScriptEvent {
    /// What the protocol must know of it.
    pub fn progress(&self) -> Option<Progress> {
        match self {
            ScriptEvent::GoesOn(progress) => Some(*progress),
            ScriptEvent::Exits | ScriptEvent::Left => Some(Progress::EXITED),
            _ => None,
        }
    }
}

/// A script is near its end with one step left for this number of past ones.
const NEAR_END: u32 = 50;

/// After this number of steps, a script that does not know its length is told so.
const LENGTH_KNOWN_AFTER: u64 = 200;

/// The node's side of a member with a script.
pub struct ScriptLearner<L> {
    agreed: State,
    basis: Basis,
    threads: usize,
    own: OwnLoop,
    /// The connection to its script.
    pub link: L,
    /// The last training loss that the script has told, or NaN.
    loss: f64,
    life: Life,
    open: Option<OpenRound>,
    /// A job that has come before the end of the open round. That happens when the node skips ahead.
    next: Option<Job>,
    /// The steps that the script has taken, and those of its schedule that the run had before it started.
    steps: u64,
    earlier_steps: u64,
    /// What decides the script's first weights, until it has got them.
    restart: Option<Restart>,
    /// The steps of the whole run, and whether it can take those of a script that is ahead.
    run_steps: u64,
    has_overlap: bool,
    /// The number of its rounds that could not be sent.
    unfit: u64,
    /// What the script was last told about the delay of its next round: whether the run stands still, and whether it waits for it.
    stands_still: bool,
    waits: bool,
    /// Whether it has ended its loop with its own weights.
    holds_own: bool,
    /// The run's step at its last job, and its steps that the run had yet to get.
    step: u64,
    backlog: u64,
    /// The steps by which its claims were ahead of the run at its last job.
    lead: u64,
    /// Its last statement.
    progress: Option<Progress>,
    /// The number of parameters that the run does not train yet.
    frozen: u32,
    /// The run's step, while it pauses.
    paused_at: Option<u64>,
    /// Whether the run can pause.
    has_progress: bool,
    /// Whether the user is still to be told if the script's length is not known.
    needs_length: bool,
    recovery: Recovery,
    conflict: Conflict,
    growth: Growth,
    last_cut: LastCut,
}

impl<L: ScriptLink> Replica for ScriptLearner<L> {
    fn state(&self) -> &State {
        &self.agreed
    }

    fn apply(&mut self, changes: &[Change]) {
        for change in changes {
            if let Change::Sparse { update, .. } = change {
                self.own.keep_starts(&self.agreed, Some(update.fragment));
                self.frozen = self.frozen.min(update.fragment.frozen);
                self.last_cut.note_update(&update.records);
            }
        }
        Change::apply_records(changes, &self.basis, &mut self.agreed, self.threads);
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

impl<L: ScriptLink> ScriptLearner<L> {
    /// A member at the base model, whose script waits for its first order.
    ///
    /// # Panics
    /// If the run has no sparse method.
    pub fn new(link: L, base: State, threads: usize, manifest: &Manifest) -> ScriptLearner<L> {
        let sparse = manifest.sparse.as_ref().expect("a manifest with scripts is checked for it");
        ScriptLearner {
            agreed: base,
            basis: manifest.basis(),
            threads,
            own: OwnLoop::new(Member::new(sparse, manifest.draws()), !link.can_overlap()),
            link,
            loss: f64::NAN,
            life: Life::Training { has_gone_on: false },
            open: None,
            next: None,
            steps: 0,
            earlier_steps: 0,
            restart: None,
            run_steps: sparse.steps,
            has_overlap: sparse.overlap,
            unfit: 0,
            stands_still: false,
            waits: true,
            holds_own: false,
            step: 0,
            backlog: 0,
            lead: 0,
            progress: None,
            frozen: sparse.frozen,
            paused_at: None,
            has_progress: manifest.has_progress(),
            needs_length: manifest.has_progress() && sparse.steps == ENDLESS_STEPS,
            recovery: Recovery::new(manifest),
            conflict: Conflict::default(),
            growth: Growth::default(),
            last_cut: LastCut::default(),
        }
    }

    /// Its residual and records.
    pub fn member(&self) -> &Member {
        &self.own.member
    }

    /// What reports know of the model: the script's training loss. Released reports and metrics have its negative as the score.
    pub fn evaluation(&self) -> Evaluation {
        Evaluation { loss: self.loss, accuracy: -self.loss, ..Evaluation::default() }
    }

    /// Begins a round. Returns its result if it has no steps.
    pub fn train(&mut self, job: Job) -> Option<Trained> {
        if self.open.is_some() {
            self.next = Some(job);
            return None;
        }
        (self.paused_at, self.frozen) = (None, self.frozen.min(job.plan.fragment.frozen));
        (self.step, self.backlog) = (job.plan.first_step, job.backlog.steps);
        self.lead = job.backlog.lead;
        let cue = Cue::Round(Round {
            fragments: job.plan.fragment.count(),
            resends: job.resends,
            is_empty: job.steps == 0 && !self.link.can_overlap(),
            has_backlog: job.backlog.steps > 0,
            holds_own: self.holds_own,
            is_pause_near: job.is_pause_near,
        });
        match self.follow(cue, self.step) {
            Act::Release { .. } => self.train(job),
            Act::HandOut => {
                self.hand_out(&job).unwrap_or_else(|error| self.fail(error));
                None
            }
            Act::Flush { has_steps: true } => self.flush(&job),
            Act::Flush { has_steps: false } => self.flush(&Job { steps: 0, ..job }),
            Act::SendRest => {
                let progress = self.progress.map(|own| Progress { left: Some(1), ..own });
                let own_loop = Some(LoopReport { progress, ..LoopReport::default() });
                self.flush(&Job { steps: 0, ..job }).map(|own| Trained { own_loop, ..own })
            }
            _ => Some(self.own.member.open(&job).skipped()),
        }
    }

    /// Moves the script's life on, with the run at this step. Does what needs no job, and returns the act.
    fn follow(&mut self, cue: Cue, step: u64) -> Act {
        let (life, act) = self.life.next(cue);
        let before = std::mem::replace(&mut self.life, life);
        match act {
            Act::Release { is_common } => self.release(step, is_common),
            Act::Finish => self.finish(step, matches!(before, Life::Leaving(_))),
            Act::Refuse => self.link.tell(News::NotDue),
            _ => {}
        }
        act
    }

    /// Makes a record of the residual alone.
    fn flush(&mut self, job: &Job) -> Option<Trained> {
        let is_behind = own_loop::is_behind(self.earlier_steps + self.steps, job, 0);
        let flushed = self.own.flush(&self.agreed, job, is_behind, &mut self.link);
        let trained = flushed.map_err(|error| self.fail(error)).ok()?;
        self.last_cut.note_sent(trained.record.as_ref());
        Some(trained)
    }

    /// Gives the agreed model to a script that has ended its loop. If that lacks steps of the script, it keeps its own weights.
    fn release(&mut self, step: u64, is_common: bool) {
        self.holds_own = !is_common && self.own.is_ahead();
        // The next round may use the first half before the script has read the model.
        let (offset, frozen, is_own) = (self.agreed.layout().dim(), self.frozen, self.holds_own);
        match if is_own { Ok(()) } else { self.own.release(&self.agreed, &mut self.link) } {
            Ok(()) => self.offer(
                offset,
                is_own,
                Order::Release {
                    offset,
                    step,
                    is_common,
                    is_own,
                    frozen,
                    backlog: self.unsent(),
                    evenness: self.last_cut.evenness(),
                },
            ),
            Err(error) => self.fail(error),
        }
    }

    /// Lets the script go on without its next job.
    fn train_on(&mut self, delay: Delay, steps: u16) {
        let stands_still = matches!(delay, Delay::Standstill | Delay::Endless);
        if stands_still && !std::mem::replace(&mut self.stands_still, true) {
            self.link.tell(News::StandsStill { is_paused: self.paused_at.is_some() });
        }
        self.waits &= !matches!(delay, Delay::TooLong | Delay::Endless);
        let limit =
            (steps == u16::MAX).then(|| self.run_steps.saturating_sub(self.step + self.backlog));
        self.link.send(Order::Ahead {
            steps,
            stands_still: self.stands_still,
            waits: self.waits,
            limit,
        });
    }

    /// The steps of the script's cuts that the run lacks, beyond those that are always on their way.
    fn unsent(&self) -> u64 {
        if self.own.is_ahead() { self.backlog + self.lead } else { 0 }
    }

    /// Gives the script its first weights, unless it has them. The agreed model is at this step.
    ///
    /// A script that `is_alone` needs that model now. Otherwise its next order has it.
    fn start(&mut self, step: u64, is_alone: bool) -> Result<(), L::Error> {
        let Some(restart) = self.restart.take() else { return Ok(()) };
        let (counted, member) = (restart.counted.unwrap_or(0), restart.member);
        self.earlier_steps = restart.resumed_at.min(counted);
        // The first round may use the first half before the script has read these weights.
        let half = self.agreed.layout().dim();
        let (reached, offset) = match restart.newest(step) {
            Newest::Own(reached) => (reached, None),
            Newest::Backup(backup) => {
                self.link.write(half, &backup.values)?;
                (backup.step, Some(half))
            }
            Newest::Agreed if is_alone => {
                own_loop::write_agreed(&self.agreed, half, &mut self.link)?;
                (step, Some(half))
            }
            Newest::Agreed => (step, None),
        };
        let backlog = reached - step;
        if backlog > 0 && (is_alone || self.has_overlap) {
            self.link.tell(News::StartsAhead { steps: backlog, is_backup: offset.is_some() });
        }
        let (may_lead, frozen) = (self.has_overlap, self.frozen);
        self.link.send(Order::Start {
            offset,
            step: reached,
            backlog,
            counted,
            may_lead,
            member,
            frozen,
        });
        if is_alone {
            (self.step, self.backlog) = (step, backlog);
            self.link.tell(News::StartsAlone);
            self.stands_still = true;
            self.train_on(Delay::Endless, u16::MAX);
        }
        Ok(())
    }

    /// Ends the run for the script, without a model. One that `goes_on` trains alone from now on.
    fn let_go(&mut self, goes_on: bool) {
        self.life = Life::Gone;
        self.link.send(Order::Finish {
            offset: self.agreed.layout().dim(),
            step: self.step,
            is_own: true,
            frozen: self.frozen,
            backlog: self.unsent(),
            evenness: self.last_cut.evenness(),
            keeps: true,
            goes_on,
        });
    }

    /// Opens a round: writes what the script merges, and tells it.
    fn hand_out(&mut self, job: &Job) -> Result<(), L::Error> {
        self.start(job.plan.first_step, false)?;
        if std::mem::take(&mut self.stands_still) {
            self.link.tell(News::GoesOn);
        }
        let (open, Orders { merge, adds, cut }) =
            self.own.open(&self.agreed, job, &mut self.link)?;
        let (rate, reset) = self.recovery.order(job);
        let stream = self.link.can_overlap().then_some(Stream {
            merge: [merge.start, merge.end],
            add: adds,
            cut: [cut.start, cut.end],
            ahead: job.ahead,
            left: job.steps_left.min(u32::MAX.into()),
            frozen: self.frozen,
            releases: self.has_progress,
            rate,
            reset,
            backlog: self.unsent(),
            drops: job.last == LastRecord::Refused,
            evenness: std::mem::take(&mut self.last_cut).evenness(),
            orthogonalize: self.own.member.orthogonalizes && !job.are_most_behind,
        });
        let (steps, step, member) = (job.steps, job.plan.first_step, job.member);
        self.link.send(Order::Train { steps, step, member, stream });
        self.open = Some(open);
        Ok(())
    }

    /// Returns the round that this event ends, and its result.
    pub fn handle(&mut self, event: ScriptEvent) -> Option<(Job, Trained)> {
        let open_step = self.open.as_ref().map(|open| open.job.plan.first_step);
        match event {
            _ if self.life == Life::Gone => {}
            ScriptEvent::Restarts(restart) => self.restart = Some(*restart),
            ScriptEvent::StartsAlone(step) => {
                self.start(step, true).unwrap_or_else(|error| self.fail(error))
            }
            ScriptEvent::KeepsWeights => self.let_go(false),
            ScriptEvent::Trained(steps) => return self.end_round(steps),
            ScriptEvent::Looks => {
                let offset = self.agreed.layout().dim();
                let is_stale = self.own.is_ahead()
                    && (self.step as f64) < BEHIND * (self.earlier_steps + self.steps) as f64;
                self.offer(offset, false, Order::Read { offset, is_stale });
            }
            ScriptEvent::NotDue => self.link.tell(News::NotDue),
            ScriptEvent::Left => _ = self.follow(Cue::Left, self.step),
            ScriptEvent::RunEnded(step) => _ = self.follow(Cue::RunEnded, step),
            ScriptEvent::Paused(pause) => {
                self.paused_at = Some(pause.step);
                // A new script goes on with the run instead.
                let is_over = pause.is_over && self.steps > 0;
                self.follow(Cue::Paused(Pause { is_over, ..pause }), pause.step);
            }
            ScriptEvent::GoesOn(_) => {
                self.holds_own &= self.follow(Cue::GoesOn, self.step) == Act::Refuse;
            }
            ScriptEvent::Exits => {
                if self.life == Life::Released && self.holds_own && self.backlog > 0 {
                    self.link.tell(News::SendsRest(self.backlog));
                }
                let cue = Cue::Exits { is_in_round: open_step.is_some() };
                self.follow(cue, open_step.unwrap_or(self.step));
            }
            ScriptEvent::Delayed(delay, steps) => {
                let act = self.follow(Cue::Delayed(delay), self.step);
                if act == Act::TrainOn && self.link.can_overlap() {
                    self.train_on(delay, steps);
                }
            }
        }
        let open = self.open.take_if(|_| self.life == Life::Gone)?;
        let skipped = open.skipped();
        Some((open.job, skipped))
    }

    /// Ends the open round with the script's cut.
    fn end_round(&mut self, taken: Steps) -> Option<(Job, Trained)> {
        let Some(mut open) = self.open.take() else {
            self.link.tell(News::NotDue);
            return None;
        };
        // Other fragments may lack the steps before the last cut.
        let least = taken.last && open.job.plan.fragment.count() > 1 && self.steps > 0;
        let taken = Steps { steps: taken.steps.max(least.into()), ..taken };
        if taken.last && taken.steps == 0 {
            self.follow(Cue::Last(None), open.job.plan.first_step);
        }
        let trained = self.close(&mut open, taken).unwrap_or_else(|| open.skipped());
        self.last_cut.note_sent(trained.record.as_ref());
        // A script can end a round that the run has left behind.
        if let Some(step) = self.paused_at {
            self.follow(Cue::Paused(Pause { step, is_over: false, knows_exit: false }), step);
        }
        Some((open.job, trained))
    }

    /// The job that has waited for the end of the last round.
    pub fn take_next(&mut self) -> Option<Job> {
        self.next.take_if(|_| self.open.is_none())
    }

    /// Makes the record of a round. `None` if the script takes no part in it.
    fn close(&mut self, open: &mut OpenRound, taken: Steps) -> Option<Trained> {
        self.loss = taken.loss.unwrap_or(self.loss);
        let can_overlap = self.link.can_overlap();
        let steps = if can_overlap { taken.steps } else { taken.steps.min(open.job.steps) };
        if steps == 0 && !taken.arrives && (taken.last || open.job.steps > 0) {
            // A round in which no member reports a step would not end.
            return (!taken.last).then(|| Trained { steps: 1, ..open.skipped() });
        }
        if taken.last || taken.arrives {
            let unsent = Some(open.job.plan.fragment.count() - 1);
            self.follow(if taken.last { Cue::Last(unsent) } else { Cue::Arrives }, self.step);
            open.job.cut = open.job.cut.whole();
        }
        self.steps += u64::from(steps);
        let progress = taken.progress.map(Progress::from);
        (self.progress, self.own.steps_left) = (progress, progress.and_then(|own| own.left));
        let is_unknown = progress.is_some_and(|own| own.left.is_none()) && !open.job.is_alone;
        if is_unknown && self.steps >= LENGTH_KNOWN_AFTER && std::mem::take(&mut self.needs_length)
        {
            self.link.tell(News::LacksLength);
        }
        open.is_near_end =
            progress.is_some_and(|own| own.left.is_some_and(|left| left <= own.done / NEAR_END));
        let is_behind = own_loop::is_behind(self.earlier_steps + self.steps, &open.job, steps);
        let closed = self.own.close(&self.agreed, open, steps, is_behind, &mut self.link);
        let has_waited = std::mem::replace(&mut self.waits, true);
        self.holds_own = taken.last && !has_waited && self.own.is_ahead();
        self.backlog += u64::from(steps);
        if self.holds_own {
            self.link.tell(News::SendsRest(self.backlog));
        }
        if self.recovery.is_needless(&taken) {
            self.link.tell(News::NoDivergence);
        }
        self.growth.note(&taken);
        if self.conflict.is_news(&taken) {
            self.link.tell(News::Conflict);
        }
        let own_loop = Some(LoopReport {
            seconds: taken.seconds.unwrap_or(f64::INFINITY),
            node_s: 0.0,
            copying_s: taken.copying,
            minibatch: taken.minibatch,
            seeds: taken.seeds,
            progress,
            verdict: self.recovery.verdict(&taken),
            gain: self.recovery.gain(),
        });
        match closed.map_err(|error| self.fail(error)).ok()? {
            Ok(trained) => Some(Trained { own_loop, ..trained }),
            Err(unfit) if self.growth.is_lasting(&unfit) && self.link.can_go_on_alone() => {
                self.link.tell(News::Outgrown(unfit));
                self.let_go(true);
                Some(Trained { steps, own_loop, ..open.skipped() })
            }
            Err(unfit) => {
                self.unfit += 1;
                self.recovery.is_spoilt = true;
                if taken.last {
                    self.follow(Cue::Last(Some(0)), self.step);
                }
                if self.unfit.is_power_of_two() {
                    self.link.tell(News::Unfit(unfit, self.unfit));
                }
                Some(Trained { steps, own_loop, ..open.skipped() })
            }
        }
    }

    /// Gives the script its last model. In an open round, the script may write to the first half of the file at any time.
    fn finish(&mut self, step: u64, was_leaving: bool) {
        self.start(step, false).unwrap_or_else(|error| self.fail(error));
        let has_cut_all = was_leaving && self.paused_at.is_none();
        let is_own = self.holds_own || (has_cut_all && self.own.is_ahead());
        let offset = if self.open.is_some() || is_own { self.agreed.layout().dim() } else { 0 };
        let order = Order::Finish {
            offset,
            step,
            is_own,
            frozen: self.frozen,
            backlog: self.unsent(),
            evenness: self.last_cut.evenness(),
            keeps: false,
            goes_on: false,
        };
        match self.open.is_some() && is_own {
            // The second half has its weights since its release.
            true => self.link.send(order),
            false => self.offer(offset, is_own, order),
        }
    }

    /// Writes the agreed model to the file, or the script's own one, and tells the script.
    fn offer(&mut self, offset: usize, is_own: bool, order: Order) {
        let written = match is_own {
            true => self.own.write_own(&self.agreed, offset, &mut self.link),
            false => own_loop::write_agreed(&self.agreed, offset, &mut self.link),
        };
        match written {
            Ok(()) => self.link.send(order),
            Err(error) => self.fail(error),
        }
    }

    fn fail(&mut self, error: L::Error) {
        self.link.tell(News::Failed(error));
    }
}
