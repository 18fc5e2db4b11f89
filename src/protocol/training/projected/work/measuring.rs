//! Measuring: which assignment comes next, and what becomes of its projected gradients.
//!
//! In each round, a node measures the slots of its assignment in order, and then goes to the newest round. It may
//! run `S` rounds ahead of those it has closed. Between two pieces of that work, it makes its audits and its report.

use super::state::{Job, ProjectedTraining, Worker};
use crate::base::id::{Origin, Round};
use crate::base::time::Time;
use crate::learner::Change;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::method::Context;
use crate::protocol::output::{Event, Output};
use crate::protocol::run::Run;
use crate::protocol::training::projected::estimator::pacer::Turn;
use crate::protocol::training::projected::records::Held;
use crate::spsa::monna::job::JudgingJob;
use crate::spsa::monna::opinion::Opinions;
use crate::subspace::job::Assignment;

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
        self.pacer.expire(now);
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
                    Job::Judge(judging) => Output::Judge(judging.clone()),
                    Job::Distance => Output::Distance,
                    Job::Validate(changes) => Output::Validate(Change::all(changes.clone())),
                });
                let ends_wait = !matches!(task, Job::Judge(_));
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
        let quota = settings.and_then(|settings| {
            settings.projected().quotas.get(deciding.origin(&run.me)?.index())
        });
        let count = quota.map_or(1, |quota| (*quota as usize).max(1));
        self.add_grads(run, deciding, assignment, &vec![f64::NAN; count]);
        if self.worker.position >= count {
            self.worker.enter(assignment.round.0 + 1);
        }
    }

    /// The next piece of work. The error is what this node waits for, or `None` if it has nothing more to measure.
    fn next_task(
        &mut self,
        node @ Context { run, deciding, .. }: Context<'_>,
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
                // A node that waits for a certificate has time to judge.
                if is_between_records && let Some(judging) = self.next_judging(run, deciding, now) {
                    return Ok(Job::Judge(judging));
                }
                let (certified, missing) =
                    (deciding.certified(), deciding.missing(self.rounds.closed()));
                return Err(Some(format!("height {certified} is not certified: {missing}")));
            };
            let Some(origin) = deciding.chain.origin_at(&run.me, settings) else {
                let waits = "this node is no member yet: its request to join is not certified";
                return Err(Some(waits.into()));
            };
            self.worker.rests = settings.rests(origin);
            if self.worker.rests || self.pacer.sits_out(node, height) {
                self.worker.enter(rules.first_round(height + 1));
                continue;
            }
            if !run.follows && self.claim_distance(run, deciding, height) {
                return Ok(Job::Distance);
            }
            if has_time && let Some(changes) = self.claim_validation(run, height) {
                return Ok(Job::Validate(changes));
            }
            if is_between_records && let Some(judging) = self.next_judging(run, deciding, now) {
                return Ok(Job::Judge(judging));
            }
            if self.worker.due.is_some() {
                return Err(None);
            }
            let staleness = self.rules.defense.staleness(&rules.manifest, settings, origin);
            let waits = self.worker.round >= self.rounds.closed() + staleness;
            let may_audit = has_time && (waits || !self.pacer.skips_most_rounds(self.place()));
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
            if self.worker.round > self.rounds.closed() && self.follows_in_vain(run, deciding) {
                return Err(Some("this node only follows, and no other member measures".into()));
            }
            if waits {
                return Err(Some(format!(
                    "round {} lacks records of others",
                    self.rounds.closed()
                )));
            }
            let held = Held { run, deciding, own: &self.own };
            let turn = Turn { held, settings, me: origin, place: self.place(), now };
            let most = self.pacer.slots_to_fill(turn);
            // A closed round has changed the model. Auditors could not repeat what was measured after that.
            if self.worker.position >= most || self.worker.round < self.rounds.closed() {
                self.worker.enter((self.worker.round + 1).max(self.rounds.closed()));
                continue;
            }
            let is_narrow = || self.rounds.is_narrow(held);
            if is_between_records && self.pacer.awaits_others(turn, node.neighbors, &is_narrow) {
                return Err(None);
            }
            let left = most - self.worker.position;
            let piece = self.pacer.next_piece(turn, left, !has_time);
            self.worker.due = piece.err();
            let Ok(piece) = piece else { return Err(None) };
            let len = if run.config.measures_whole_records { left } else { piece };
            return self
                .next_assignment(node, settings, origin, len, out)
                .map(Job::Measure)
                .ok_or(None);
        }
    }

    /// The next `len` slots of this node's record.
    fn next_assignment(
        &mut self,
        Context { run, deciding, .. }: Context<'_>,
        settings: &HeightSettings,
        me: Origin,
        len: usize,
        out: &mut Vec<Output>,
    ) -> Option<Assignment> {
        let held = Held { run, deciding, own: &self.own };
        let Worker { round, position, .. } = self.worker;
        let slots = self.rounds.updater.slots(run, settings, round, me, position..position + len);
        self.worker.position += len;
        if self.rounds.updater.search().is_some() {
            // Narrow probes must be where auditors will look for them, so late records count now.
            self.rounds.settle(held, out);
        }
        let assignment = Assignment::new(Round(round), slots.into(), run.me, run.config.gradient);
        let closed = self.rounds.closed();
        self.rounds.updater.complete(held, me, closed, assignment)
    }

    /// The defense's next job, if one is due.
    fn next_judging(&mut self, run: &Run, deciding: &Deciding, now: Time) -> Option<JudgingJob> {
        let held = Held { run, deciding, own: &self.own };
        self.examiner.as_mut()?.next_job(held, &self.rounds.changes(held), now)
    }

    /// Takes the results of that job.
    pub(super) fn on_judged(&mut self, run: &Run, opinions: Opinions, now: Time) {
        let task = self.worker.task.take_if(|task| matches!(task, Job::Judge(_)));
        let (Some(Job::Judge(job)), Some(examiner)) = (task, &mut self.examiner) else { return };
        let took = now.since(self.worker.since);
        examiner.note(&job, opinions, took);
        if job.judge == run.me {
            self.stats.judging = self.stats.judging + took;
        } else {
            self.stats.audit_passes += job.losses() as u64;
        }
        self.stats.forward += job.losses() as u64;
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
        self.worker.task = None;
        if let Some(due) = self.pacer.note_piece(run, &assignment, !repeats, self.worker.since, now)
        {
            self.worker.due = Some(due);
        }
        let [forward, backward] = assignment.passes(&run.rules.manifest);
        self.stats.forward += forward;
        self.stats.backward += backward;
        if repeats {
            self.stats.audit_passes += forward + backward;
            self.on_repetition(run, deciding, &assignment, grads);
            return false;
        }
        let round = assignment.round.0;
        self.stats.slots += grads.len().min(assignment.slots.len()) as u64;
        self.stats.failed += grads.iter().filter(|grad| !grad.is_finite()).count() as u64;
        if run.rules.height_of(round) < deciding.certified() {
            self.stats.dropped += grads.len().min(assignment.slots.len()) as u64;
            self.note_lost(run, deciding, out);
        } else {
            self.add_grads(run, deciding, &assignment, grads);
        }
        assignment.path.is_some() || self.rounds.is_narrow(self.held(run, deciding))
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
        own.bytes.extend(
            grads
                .iter()
                .map(|grad| self.rules.estimator.byte(*grad, settings.projected().exponent)),
        );
        if own.counts.len() <= within {
            own.counts.resize(within + 1, 0);
        }
        own.counts[within] += grads.len() as u16;
        self.rounds.note_changed(round);
    }
}
