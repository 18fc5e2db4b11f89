//! Measuring: which assignment comes next, and what becomes of its projected gradients.
//!
//! In each round, a node measures the slots of its assignment in order, and then goes to the newest round. It may
//! run `S` rounds ahead of those it has closed. Between two pieces of that work, it makes its audits and its report.

use super::agreed::{lengths_after, with_update};
use super::freshness::Wait;
use super::{ProjectedTraining, drawing, subspace, weighing};
use crate::base::clock::PoissonClock;
use crate::base::id::Round;
use crate::base::time::Time;
use crate::learner::Change;
use crate::protocol::agreed::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::method::Context;
use crate::protocol::run::Run;
use crate::protocol::{Event, Output};
use crate::spsa::costly::{self, Progress};
use crate::spsa::keeping_up::KeepingUp;
use crate::spsa::lb8;
use crate::spsa::rating::job::RatingJob;
use crate::spsa::update::{PageChange, damping};
use crate::spsa::worker::Prober;
use crate::subspace::job::Assignment;
use crate::subspace::learning_rate::{self, Distance, Path};
use crate::subspace::outer_momentum::CARRIED;
use crate::subspace::projected_gradient::Gradient;
use crate::subspace::{black_box, pace};

/// A piece of work that was asked for.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Job {
    Measure(Assignment),
    Repeat(Assignment),
    Rate(RatingJob),
    Distance,
    Validate(Vec<PageChange>),
}

/// What this node measures.
pub(super) struct Worker {
    /// The round in which it measures next, and its position in the assignment.
    pub(super) round: u64,
    pub(super) position: usize,
    /// What is under way, since when, and the height that it belongs to.
    pub(super) task: Option<Job>,
    pub(super) since: Time,
    pub(super) height: u64,
    /// Mean time of a task, in seconds.
    pub(super) task_s: Option<f64>,
    /// Mean time of a local step, and from the end of a path to the end of its round, in seconds.
    step_s: Option<f64>,
    exchange_s: Option<f64>,
    /// The round in which this node has ended its path, and when.
    ended: Option<(u64, Time)>,
    clock: PoissonClock,
    /// With SPSA, this replaces the clock and the times above.
    pub(super) prober: Option<Prober>,
    pub(super) keeping_up: KeepingUp,
    /// When the gradient clock fires next.
    pub(super) due: Option<Time>,
    /// Its last wait for the others' records.
    pub(super) wait: Option<Wait>,
    /// Whether it measures at all.
    pub(super) is_on: bool,
    /// Whether it was outside the committee in the last height that it has looked at.
    pub(super) rests: bool,
    /// What it waits for.
    pub(super) stalled: Option<String>,
}

impl Worker {
    pub(super) fn new(run: &Run) -> Worker {
        let clock = |stream| PoissonClock::new(&run.config.clock_seed, stream);
        // The clocks of the edges have the streams from 0 on.
        let prober = |settings| Prober::new(settings, run.config.clock, clock(u64::MAX));
        Worker {
            round: 0,
            position: 0,
            task: None,
            since: Time::ZERO,
            height: 0,
            task_s: None,
            step_s: None,
            exchange_s: None,
            ended: None,
            clock: clock(0),
            prober: run.rules.manifest.spsa.map(prober),
            keeping_up: KeepingUp::default(),
            due: None,
            wait: None,
            is_on: true,
            rests: false,
            stalled: None,
        }
    }

    /// What this node reports of its pace.
    pub(super) fn times(&self) -> [u8; pace::REPORT_LEN] {
        [self.step_s, self.exchange_s].map(pace::encode)
    }

    /// Notes the end of a round, for which this node may have waited.
    pub(super) fn round_ended(&mut self, round: u64, now: Time) {
        if let Some((_, ended)) = self.ended.take_if(|(ended_round, _)| *ended_round == round) {
            follow(&mut self.exchange_s, now.since(ended).as_secs_f64());
        }
    }

    /// Whether this node will make more probes in a round of single steps, after the `made` ones. Runs of released protocols do not
    /// ask, and keep their pace.
    pub(super) fn has_probes_left(
        &self,
        run: &Run,
        settings: &HeightSettings,
        round: u64,
        made: usize,
    ) -> bool {
        let manifest = &run.rules.manifest;
        let probes = self.is_on && !run.follows && run.config.gradient == Gradient::Probe;
        let asks = manifest.ruleset().subspace.awaited_probes && manifest.subspace.staleness > 1;
        let usual = match settings.subspace().spsa {
            Some(plan) => plan.table.probes(),
            None => subspace::usual_probes(run, settings),
        };
        probes && asks && self.round == round && made < usual
    }

    /// Whether a piece of this node's own record is under way.
    pub(super) fn is_probing(&self) -> bool {
        matches!(self.task, Some(Job::Measure(_)))
    }

    /// Goes to the beginning of a round.
    pub(super) fn enter(&mut self, round: u64) {
        (self.round, self.position) = (round, 0);
    }
}

/// The byte of a projected gradient.
pub(super) fn byte_of(run: &Run, grad: f64, exponent: i32) -> u8 {
    let encode = if run.rules.manifest.is_black_box() { black_box::byte } else { lb8::encode };
    encode(grad, exponent)
}

/// Moves a mean towards a new value. It follows within a few rounds.
fn follow(mean: &mut Option<f64>, value: f64) {
    *mean = Some(mean.map_or(value, |mean| mean + (value - mean) / 4.0));
}

impl ProjectedTraining {
    /// Asks for the next piece of work, if none is under way. Gradients wait for the gradient clock, and reports do not.
    /// Returns whether the node has abstained instead.
    pub(super) fn work(
        &mut self,
        node @ Context { run, deciding, .. }: Context<'_>,
        now: Time,
        out: &mut Vec<Output>,
    ) -> bool {
        // The clock can fire during a report. A deadline in the past would wake the node without pause.
        self.worker.due.take_if(|due| *due <= now);
        if let Some(wait) = &mut self.worker.wait {
            wait.until.take_if(|until| *until <= now);
        }
        if self.worker.task.is_some() {
            return false;
        }
        match self.next_task(node, now, out) {
            Ok(Job::Measure(assignment)) if run.follows => {
                self.abstain(run, deciding, &assignment);
                (self.worker.due, self.worker.stalled) = (Some(now), None);
                return true;
            }
            Ok(Job::Measure(assignment)) if self.is_overdue(run) => {
                self.add_grads(run, deciding, &assignment, &vec![f64::NAN; assignment.slots.len()]);
                self.worker.due = Some(now);
                return true;
            }
            Ok(task) => {
                self.worker.since = now;
                self.worker.height = run.rules.height_of(self.worker.round);
                out.push(match &task {
                    Job::Measure(assignment) => Output::Measure(assignment.clone()),
                    Job::Repeat(assignment) => Output::Repeat(assignment.clone()),
                    Job::Rate(rating) => Output::Rate(rating.clone()),
                    Job::Distance => Output::Distance,
                    Job::Validate(changes) => Output::Validate(Change::all(changes.clone())),
                });
                let ends_wait = !matches!(task, Job::Rate(_));
                self.worker.task = Some(task);
                if ends_wait && self.worker.stalled.take().is_some() {
                    out.push(Output::Event(Event::Resumed));
                }
            }
            Err(reason) => {
                if self.worker.stalled != reason {
                    if let Some(reason) = &reason {
                        out.push(Output::Event(Event::Stalled { reason: reason.clone() }));
                    }
                    self.worker.stalled = reason;
                }
            }
        }
        false
    }

    /// Abstains from as many slots as the others still wait for. At least one byte shows that this member is there, so its
    /// vote does not lapse.
    fn abstain(&mut self, run: &Run, deciding: &Deciding, assignment: &Assignment) {
        let settings = deciding.settings(run.rules.height_of(assignment.round.0));
        let quota = settings
            .and_then(|settings| settings.subspace().quotas.get(deciding.origin(&run.me)?.index()));
        let count = quota.map_or(1, |quota| (*quota as usize).max(1));
        self.add_grads(run, deciding, assignment, &vec![f64::NAN; count]);
        if self.worker.position >= count {
            self.worker.enter(assignment.round.0 + 1);
        }
    }

    /// The next piece of work. The error is what this node waits for, or `None` if it has nothing more to measure.
    fn next_task(
        &mut self,
        Context { run, deciding, neighbors, .. }: Context<'_>,
        now: Time,
        out: &mut Vec<Output>,
    ) -> Result<Job, Option<String>> {
        let rules = &run.rules;
        loop {
            if !self.worker.is_on || self.worker.round >= deciding.state().rounds(&rules.manifest) {
                return Err(None);
            }
            let height = rules.height_of(self.worker.round);
            let gradient = run.config.gradient;
            // Before a restart, the node measured in another way and signed this. So it goes on in the next height.
            let own = self.own.get(&height).map(|own| &own.records);
            let differs = own.is_some_and(|own| !own.bytes.is_empty() && own.gradient != gradient);
            if height < deciding.certified() || self.is_frozen(deciding, height) || differs {
                self.worker.enter(rules.first_round(height + 1));
                continue;
            }
            let has_time = !self.is_overdue(run) && !run.follows;
            let is_between_records = has_time && self.worker.position == 0;
            let Some(settings) = deciding.settings(height) else {
                if self.worker.rests {
                    return Err(None);
                }
                // A node that waits for a certificate has time for ratings.
                if is_between_records && let Some(rating) = self.next_rating(run, deciding, now) {
                    return Ok(Job::Rate(rating));
                }
                let (certified, missing) =
                    (deciding.certified(), deciding.missing(self.rounds.closed));
                return Err(Some(format!("height {certified} is not certified: {missing}")));
            };
            let Some(origin) = deciding.chain.origin_at(&run.me, settings) else {
                let waits = "this node is no member yet: its request to join is not certified";
                return Err(Some(waits.into()));
            };
            let is_in_vain = || {
                self.worker.keeping_up.sits_out(height)
                    || neighbors.have_certified(run, deciding, height)
            };
            self.worker.rests = drawing::rests(settings, origin);
            if self.worker.rests || (self.awaiting.is_some() && is_in_vain()) {
                self.worker.enter(rules.first_round(height + 1));
                continue;
            }
            if !run.follows && self.claim_distance(run, deciding, height) {
                return Ok(Job::Distance);
            }
            if has_time && let Some(changes) = self.claim_validation(run, height) {
                return Ok(Job::Validate(changes));
            }
            if is_between_records && let Some(rating) = self.next_rating(run, deciding, now) {
                return Ok(Job::Rate(rating));
            }
            if self.worker.due.is_some() {
                return Err(None);
            }
            let staleness = weighing::staleness_of(&rules.manifest, settings, origin);
            let waits = self.worker.round >= self.rounds.closed + staleness;
            let may_audit = has_time && (waits || !self.skips_most_rounds());
            if may_audit && let Some(audit) = self.next_audit(run, deciding, height, waits) {
                if audit.probes.is_some() {
                    return Ok(Job::Repeat(audit));
                }
                // Without a model there is nothing to measure, and the bytes stay abstentions.
                let Ok(trail) = self.trail(run, &audit) else { continue };
                out.extend(trail.map(Output::Trail));
                return Ok(Job::Repeat(audit));
            }
            // Abstentions close rounds. So they would take these rounds from a member that comes back.
            if self.worker.round > self.rounds.closed && self.follows_in_vain(run, deciding) {
                return Err(Some("this node only follows, and no other member measures".into()));
            }
            if waits {
                return Err(Some(format!("round {} lacks records of others", self.rounds.closed)));
            }
            let most = match settings.subspace().spsa {
                Some(plan) => plan.table.probes(),
                None => self.slots_to_fill(run, settings, origin, now),
            };
            // A closed round has changed the model. Auditors could not repeat what was measured after that.
            if self.worker.position >= most || self.worker.round < self.rounds.closed {
                self.worker.enter((self.worker.round + 1).max(self.rounds.closed));
                continue;
            }
            let may_wait = self.rounds.searches.is_some() && self.worker.position == 0 && has_time;
            if may_wait && self.awaits_last_round(run, deciding, neighbors.round_trip_s(), now) {
                return Err(None);
            }
            let assignment = match settings.subspace().spsa {
                Some(plan) => self.next_probes(run, settings, plan, origin, now).ok_or(None)?,
                None => self.next_slots(run, deciding, settings, origin, most, out),
            };
            return Ok(Job::Measure(assignment));
        }
    }

    /// Whether this node is so slow that the audits of a height would leave it no time for a record.
    fn skips_most_rounds(&self) -> bool {
        let record_s = self.worker.prober.as_ref().and_then(Prober::mean_record_s);
        let times = record_s.zip(self.closing.pace_s);
        self.awaiting.is_some() && times.is_some_and(|(record_s, pace_s)| record_s > 2.0 * pace_s)
    }

    /// Whether the distance that sets the learning rate is still to be measured in a height. Then it counts as measured.
    fn claim_distance(&mut self, run: &Run, deciding: &Deciding, height: u64) -> bool {
        let manifest = &run.rules.manifest;
        let changes = (manifest.subspace.step_auto && !manifest.has_adaptive_probes())
            || manifest.has_local_steps();
        let Some(last) = self.rounds.closed.checked_sub(1).filter(|_| changes) else {
            return false;
        };
        // The learning rate is not corrected while the schedule lets it fall.
        let schedule = deciding.state().stopping(manifest).schedule(manifest);
        if schedule.factor(Round(last)) < 1.0 || !self.rounds.applied.contains_key(&last) {
            return false;
        }
        !std::mem::replace(&mut self.own.entry(height).or_default().survey.surveyed, true)
    }

    /// Ends the piece of work under way. The clock says when the next one may begin.
    fn task_done(&mut self, run: &Run, now: Time) {
        let task = self.worker.task.take();
        if let Some(prober) = &mut self.worker.prober {
            if let Some(Job::Measure(Assignment { slots, spsa_rows: Some(rows), .. })) = task {
                prober.note_piece(slots.len(), rows, now.since(self.worker.since));
            }
            return;
        }
        let took = now.since(self.worker.since).as_secs_f64();
        self.worker.task_s =
            Some(self.worker.task_s.map_or(took, |mean| mean + (took - mean) / 16.0));
        if let Some(rate) = run.config.clock.rate(took) {
            self.worker.due = Some(now + self.worker.clock.wait(rate));
        }
    }

    /// Adds the bytes of measured projected gradients to this node's own records, or to its own audits. Returns whether
    /// the others wait for them: after a path of local steps, or with narrow probes.
    pub(super) fn on_gradients(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        assignment: Assignment,
        grads: &[f64],
        now: Time,
        out: &mut Vec<Output>,
    ) -> bool {
        let repeats = match &self.worker.task {
            Some(Job::Measure(asked)) if *asked == assignment => false,
            Some(Job::Repeat(asked)) if *asked == assignment => true,
            // This piece of work is no longer needed.
            _ => return false,
        };
        self.task_done(run, now);
        let [forward, backward] = assignment.passes(&run.rules.manifest);
        self.stats.forward += forward;
        self.stats.backward += backward;
        if repeats {
            self.stats.audit_passes += forward + backward;
            self.on_repetition(run, deciding, &assignment, grads);
            return false;
        }
        let round = assignment.round.0;
        if let Some(path) = assignment.path {
            let took = now.since(self.worker.since).as_secs_f64();
            follow(&mut self.worker.step_s, took / f64::from(path.steps));
            self.worker.ended = Some((round, now));
        }
        self.stats.slots += grads.len().min(assignment.slots.len()) as u64;
        self.stats.failed += grads.iter().filter(|grad| !grad.is_finite()).count() as u64;
        if run.rules.height_of(round) < deciding.certified() {
            self.stats.dropped += grads.len().min(assignment.slots.len()) as u64;
            self.note_lost(run, deciding, out);
        } else {
            self.add_grads(run, deciding, &assignment, grads);
        }
        assignment.path.is_some() || self.has_narrow_probes(run, deciding)
    }

    fn add_grads(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        assignment: &Assignment,
        grads: &[f64],
    ) {
        let round = assignment.round.0;
        let height = run.rules.height_of(round);
        let within = (round - run.rules.first_round(height)) as usize;
        let Some(settings) = deciding.settings(height) else { return };
        let grads = &grads[..grads.len().min(assignment.slots.len())];
        let is_frozen = self.is_frozen(deciding, height);
        let own = &mut self.own.entry(height).or_default().records;
        if is_frozen || own.counts.len() > settings.limits.rounds {
            self.stats.dropped += grads.len() as u64;
            return;
        }
        if own.bytes.is_empty() {
            own.gradient = assignment.gradient;
        }
        own.bytes
            .extend(grads.iter().map(|grad| byte_of(run, *grad, settings.subspace().exponent)));
        if own.counts.len() <= within {
            own.counts.resize(within + 1, 0);
        }
        own.counts[within] += grads.len() as u16;
        self.note_changed(round);
    }

    /// Takes the measured distance from the base model.
    pub(super) fn on_distance(&mut self, run: &Run, deciding: &Deciding, distance: Distance) {
        if !matches!(self.worker.task, Some(Job::Distance)) {
            return;
        }
        self.worker.task = None;
        let (rules, height) = (&run.rules, self.worker.height);
        let manifest = &rules.manifest;
        let Some(last) = self.rounds.closed.checked_sub(1) else { return };
        let Some(update) = self.rounds.applied.get(&last) else { return };
        let (slots, length) = update.length(manifest.basis().pages);
        let state = deciding.state();
        let step_of = |round: u64| state.learning_rate(manifest, rules.height_of(round));
        let schedule = state.stopping(manifest).schedule(manifest);
        let scheduled = |round: u64| step_of(round) * schedule.factor(Round(round));
        let open = self.rounds.applied.range(rules.first_round(deciding.certified())..);
        let lengths = open
            .fold(lengths_after(state, state.certified()), |sum, (&round, update)| {
                with_update(sum, rules, scheduled(round), update)
            });
        let path = match manifest.has_local_steps() {
            true => Path {
                squares: lengths.squares * CARRIED * CARRIED,
                rescaled: lengths.unscaled * scheduled(last).powi(2),
                share: learning_rate::LOCAL_STEPS_SHARE,
                slots,
            },
            // All updates have nearly the same length for one learning rate.
            false => Path {
                squares: lengths.squares,
                rescaled: length * self.rounds.closed as f64,
                share: learning_rate::SINGLE_STEP_SHARE
                    * if manifest.has_cheap_probes() { damping(manifest, slots) } else { 1.0 },
                slots,
            },
        };
        let multiple = match manifest.subspace.step_auto {
            true if manifest.is_black_box() => {
                let start = black_box::Start::of(manifest);
                let rate = start.learning_rate(distance, lengths.squares, self.rounds.closed);
                Some(rate / step_of(last))
            }
            true if manifest.costly().is_some() => {
                // A run with a time limit learns its length from the first reports.
                let is_known =
                    manifest.time_limit_ms == 0 || state.stopping(manifest).elapsed_s() > 0.0;
                let plan = deciding.settings(height).and_then(|it| it.subspace().spsa);
                let progress = Progress {
                    closed: self.rounds.closed,
                    rounds: is_known.then_some(schedule.rounds),
                    directions: plan.map_or(slots, |plan| plan.table.directions()),
                    squares: lengths.squares,
                    distance: distance.rms,
                    parameters: distance.parameters,
                };
                costly::learning_rate(manifest, progress).map(|rate| rate / step_of(last))
            }
            true => path.multiple(distance).map(|multiple| {
                learning_rate::with_earlier(manifest, multiple, step_of(last), self.rounds.closed)
            }),
            false => Some(1.0),
        };
        let multiple = match distance.shortened < 1.0 {
            true => Some(multiple.unwrap_or(1.0).min(distance.shortened)),
            false => multiple,
        };
        let relative = step_of(last) / state.learning_rate(manifest, height);
        let own = self.own.entry(height).or_default();
        own.survey.outer_step =
            Some(learning_rate::encode(multiple.map(|multiple| multiple * relative)));
    }

    /// Seconds that this node needs for its part of a round.
    pub(super) fn own_round_s(&self, run: &Run) -> Option<f64> {
        match &self.worker.prober {
            Some(prober) => prober.record_s(),
            None => Some(self.worker.task_s? * subspace::pieces(run) as f64),
        }
    }

    /// Seconds that a probing node waits for its gradient clock within a round, on average.
    pub(super) fn clock_wait_s(&self, run: &Run) -> f64 {
        let (work_s, waits) = match &self.worker.prober {
            Some(prober) => (prober.record_s(), 1),
            None => (self.worker.task_s, subspace::pieces(run) - 1),
        };
        let rate = work_s.and_then(|work_s| run.config.clock.rate(work_s));
        rate.map_or(0.0, |rate| waits as f64 / rate)
    }

    /// Whether this node is measuring something for a height before round `end`: records, or a part of its report.
    pub(super) fn is_measuring_before(&self, run: &Run, end: u64) -> bool {
        self.worker.task.is_some() && run.rules.first_round(self.worker.height) < end
    }
}
