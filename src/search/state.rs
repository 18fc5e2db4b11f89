//! The state of a search between two heights. It is the same at every node.

use std::collections::VecDeque;
use std::sync::Arc;

use bincode::{Decode, Encode};

use super::audits::{Audits, Best, Conviction, Subjects};
use super::call::{Call, Reported};
use super::case::{Bench, Case};
use super::descent::{Descent, Fit, Occasion};
use super::member::Member;
use super::model::Terms;
use super::plan::{Estimate, Plan};
use super::record::{Record, Status};
use super::space::Space;
use crate::base::id::Origin;
use crate::base::sample::KeyedRng;
use crate::run::manifest::{FIRST_RATE, Manifest, Surrogate};

/// A call counts while its plan is among this number of the last ones.
const PLANS: usize = 32;

/// A member is asked to repeat calls until it has been away for this number of heights.
const ASKED_HEIGHTS: u32 = 3;

/// It counts for the number of possible liars much longer, since a leader can leave out records.
const COUNTED_HEIGHTS: u32 = 32;

/// At its end, a run waits this number of heights for calls that are under way.
const LAST_CALLS_HEIGHTS: u32 = 16;

/// A run with a limit on its rounds keeps up to this number of them for confirming its result.
const CONFIRMING_HEIGHTS: u64 = 4;

/// What a search needs to know of its run.
pub struct Problem {
    /// Its parameters.
    pub space: Space,
    manifest: Manifest,
    terms: Terms,
    /// The calls that the search may make, if that is limited.
    calls_max: Option<u64>,
}

impl Problem {
    /// `None` unless the run has a search.
    pub fn new(manifest: &Manifest) -> Option<Problem> {
        let settings = manifest.black_box.as_ref()?;
        let terms = match manifest.surrogate()? {
            Surrogate::Diagonal => Terms::Diagonal,
            Surrogate::Full => Terms::Full,
        };
        let calls_max = settings.evaluations.saturating_sub(settings.reserved);
        let calls_max = (settings.evaluations > 0).then_some(calls_max);
        Some(Problem { space: Space::new(settings), manifest: manifest.clone(), terms, calls_max })
    }

    fn rng(&self, plan: u64) -> KeyedRng {
        KeyedRng::new("rumormill v26 search", &self.manifest.draws(), &[&plan.to_le_bytes()])
    }

    /// Whether the run has a budget of calls.
    pub fn limits_calls(&self) -> bool {
        self.calls_max.is_some()
    }

    fn has_audits(&self) -> bool {
        self.manifest.subspace.audit_permille > 0
    }
}

/// What a height has brought.
#[derive(Debug, Default)]
pub struct News {
    /// Its calls and repetitions.
    pub calls: Vec<Reported>,
    /// The members that it has excluded.
    pub convictions: Vec<Conviction>,
}

/// A search.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Search {
    descent: Descent,
    /// From the newest back.
    plans: VecDeque<Arc<Plan>>,
    /// By origin.
    members: Vec<Member>,
    audits: Audits,
    /// The serial number of the last call.
    serial: u64,
    /// The calls of members whose places others have taken.
    former_calls: u64,
    /// The number of heights in which no new calls were to begin.
    ending: u32,
    is_over: bool,
}

impl Search {
    /// The search before the first height. Its first call is the start.
    pub fn first(problem: &Problem) -> Search {
        // A run that continues another one begins as narrow as that has ended.
        let width = (problem.manifest.first_learning_rate() / FIRST_RATE).min(1.0);
        let descent = Descent::first(&problem.space, width);
        let seed = problem.rng(0).next_u64();
        let occasion = Occasion { number: 0, seed, holder: None, record: f64::INFINITY };
        let first = Some((Origin(0), vec![0.0; problem.space.len()]));
        Search {
            plans: [Arc::new(Plan { first, ..descent.plan(Fit::default(), &occasion) })].into(),
            descent,
            members: Vec::new(),
            audits: Audits::default(),
            serial: 0,
            former_calls: 0,
            ending: 0,
            is_over: false,
        }
    }

    /// The plan of the calls that begin now.
    pub fn plan(&self) -> &Arc<Plan> {
        &self.plans[0]
    }

    /// The plan whose number has these low bits, if its calls still count.
    pub fn plan_of(&self, low_bits: u8) -> Option<&Arc<Plan>> {
        self.plans.iter().find(|plan| plan.number as u8 == low_bits)
    }

    /// The calls that members are asked to repeat.
    pub fn cases(&self) -> &[Case] {
        &self.audits.cases
    }

    /// The result so far. `None` stands for the start.
    pub fn best(&self) -> Option<&Best> {
        self.audits.best()
    }

    /// What it knows of each origin.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The members that work, in order.
    pub fn working(&self) -> Vec<Origin> {
        let all = (0..).map(Origin).zip(&self.members);
        all.filter(|(_, member)| member.works(ASKED_HEIGHTS)).map(|(origin, _)| origin).collect()
    }

    /// How many members may lie. So many must confirm a best value besides its caller.
    pub fn faulty(&self, problem: &Problem) -> usize {
        let counted = self.members.iter().filter(|member| member.works(COUNTED_HEIGHTS)).count();
        if problem.has_audits() { problem.manifest.faulty_of(counted) } else { 0 }
    }

    /// The number of times that it has begun anew.
    pub fn restarts(&self) -> u32 {
        self.descent.restarts()
    }

    /// The width with which a successor should begin at its result, in sigmas.
    pub fn width(&self) -> f64 {
        let is_near = self.best().is_some_and(|best| best.restarts == self.restarts());
        if is_near { self.descent.width().min(1.0) } else { 1.0 }
    }

    /// The calls after which it can learn again.
    pub fn batch(&self, problem: &Problem) -> usize {
        self.descent.batch(&problem.space)
    }

    /// The calls that have counted. Those of excluded members are made up for.
    pub fn calls(&self) -> u64 {
        let counted = self.members.iter().filter(|member| !member.is_convicted);
        counted.fold(self.former_calls, |sum, member| sum.saturating_add(member.calls))
    }

    /// The number of new calls that may still begin.
    pub fn calls_left(&self, problem: &Problem) -> u64 {
        if self.ending > 0 { 0 } else { self.budget(problem) }
    }

    /// The calls that are left, without those that may be under way and those for the result.
    fn budget(&self, problem: &Problem) -> u64 {
        let reserved = self.working().len().saturating_sub(1) + self.faulty(problem);
        let spent = self.calls().saturating_add(reserved as u64);
        problem.calls_max.map_or(u64::MAX, |most| most.saturating_sub(spent))
    }

    /// Whether it has ended, and its result is confirmed.
    pub fn is_over(&self) -> bool {
        self.is_over
    }

    /// Takes the `records` of a height, which has this number of origins.
    pub fn advance(
        &mut self,
        problem: &Problem,
        height: u64,
        roster_len: usize,
        records: &[(Origin, Record)],
    ) -> News {
        self.members.resize_with(roster_len.max(self.members.len()), Member::new);
        for member in &mut self.members {
            member.absent = member.absent.saturating_add(1);
        }
        let first = self.serial;
        let mut callers = Vec::new();
        let mut calls = Vec::new();
        let mut is_busy = false;
        for (origin, record) in records {
            if !self.members[origin.index()].is_convicted {
                let before = self.serial;
                self.take(problem, *origin, record, &mut calls);
                callers.extend((self.serial > before).then_some(*origin));
                is_busy |= record.is_busy;
            }
        }
        let share = f64::from(problem.manifest.subspace.audit_permille) / 1000.0;
        self.audits.earn(share * (self.serial - first) as f64);
        let convictions = self.audit(problem, height);
        callers.retain(|origin| !self.members[origin.index()].is_convicted);
        if self.serial > first || !convictions.is_empty() {
            self.learn(problem, &callers);
        }
        let has_all_calls = self.ending > if is_busy { LAST_CALLS_HEIGHTS } else { 0 };
        self.is_over |= has_all_calls
            && self.audits.cases.is_empty()
            && (self.faulty(problem) == 0 || self.audits.claim(&self.members).is_none());
        News { calls, convictions }
    }

    fn take(
        &mut self,
        problem: &Problem,
        origin: Origin,
        record: &Record,
        taken: &mut Vec<Reported>,
    ) {
        let oldest_plan = self.plan_of(record.oldest_plan).map_or(0, |plan| plan.number);
        let member = &mut self.members[origin.index()];
        member.oldest_plan = oldest_plan;
        member.status = record.status;
        member.absent = 0;
        for &(serial, value) in &record.repeats {
            let is_asked = |case: &&mut Case| case.serial() == serial && case.awaits(origin);
            if let Some(case) = self.audits.cases.iter_mut().find(is_asked) {
                case.hear(origin, value);
                member.count(value.is_nan());
                let call = Arc::clone(&case.call);
                let estimate = Estimate::exact(value);
                taken.push(Reported { call, member: origin, estimate, is_repetition: true });
            }
        }
        // With further calls to audit, a member could keep a run from ending.
        if self.ending > LAST_CALLS_HEIGHTS {
            return;
        }
        for (place, coded) in record.calls() {
            let Some(plan) = self.plan_of(place.plan).cloned() else { continue };
            let candidate = plan.candidate(&problem.space, origin, place.index);
            let estimate = plan.decode(&candidate, coded);
            let member = &mut self.members[origin.index()];
            if !member.count(estimate.is_none()) {
                continue;
            }
            self.serial += 1;
            let call = Arc::new(Call {
                serial: self.serial,
                member: origin,
                seed: candidate.seed,
                drawn: candidate.drawn,
                point: candidate.point,
                estimate,
                guess: candidate.guess,
            });
            let sent = Arc::clone(&call);
            taken.push(Reported { call: sent, member: origin, estimate, is_repetition: false });
            // A byte says that its value is not below the record of its time.
            let is_claim = coded.exact.is_some() || call.value() > plan.record;
            if is_claim && call.value() < member.lowest_value() {
                member.lowest = Some(Arc::clone(&call));
                member.is_lowest_audited = false;
            }
            if plan.restarts == self.descent.restarts() {
                self.descent.add(call);
            }
        }
    }

    /// Whether no new calls are to begin after a height.
    fn is_ending(&self, problem: &Problem, height: u64) -> bool {
        let working = self.working();
        let is_late = |origin: &&Origin| self.members[origin.index()].status == Status::OutOfTime;
        let heights = problem.manifest.heights();
        let confirms = self.faulty(problem) > 0;
        let kept = if confirms { CONFIRMING_HEIGHTS.min(heights / 2) } else { 0 };
        self.budget(problem) == 0
            || 2 * working.iter().filter(is_late).count() > working.len()
            || height + 1 + kept >= heights
    }

    fn audit(&mut self, problem: &Problem, height: u64) -> Vec<Conviction> {
        let spread = self.descent.spread();
        let working = self.working();
        let bench = Bench { height, members: &working, faulty: self.faulty(problem) };
        let mut subjects =
            Subjects { members: &mut self.members, descent: &mut self.descent, spread };
        let convictions = self.audits.close(&bench, &mut subjects);

        let is_ending = self.is_ending(problem, height);
        self.ending = if is_ending { self.ending.saturating_add(1) } else { 0 };
        let working = self.working();
        let bench = Bench { height, members: &working, faulty: self.faulty(problem) };
        let mut subjects =
            Subjects { members: &mut self.members, descent: &mut self.descent, spread };
        if bench.faulty == 0 {
            self.audits.trust_claim(&mut subjects);
        }
        if problem.has_audits() && (working.len() > 1 || bench.faulty > 0) {
            self.audits.open(&bench, &mut subjects, is_ending);
        } else {
            self.audits.cases.clear();
        }
        convictions
    }

    /// Makes the next plan. One of the `callers` of the last height gets the model's minimum, since
    /// a slow member may begin no call in this plan.
    fn learn(&mut self, problem: &Problem, callers: &[Origin]) {
        let number = self.plan().number.saturating_add(1);
        let mut rng = problem.rng(number);
        let seed = rng.next_u64();
        let best = self.audits.best_value();
        let fit = self.descent.learn(&problem.space, problem.terms, best, &mut rng);
        let holder = callers.get(number as usize % callers.len().max(1)).copied();
        let record = self.members.iter().map(Member::lowest_value).fold(best, f64::min);
        let mut plan = self.descent.plan(fit, &Occasion { number, seed, holder, record });
        if problem.has_audits()
            && self.working().len() > 1
            && self.members.iter().any(Member::is_watched)
        {
            // A byte's rounding would hide a small difference.
            plan.expectation = None;
        }
        self.plans.push_front(Arc::new(plan));
        // Plans are most of a checkpoint, so those that no member needs are dropped.
        let recent =
            self.members.iter().filter(|it| it.absent < COUNTED_HEIGHTS && !it.is_convicted);
        let oldest = recent.map(|member| member.oldest_plan).fold(number, u64::min);
        self.plans.retain(|plan| plan.number >= oldest);
        self.plans.truncate(PLANS);
    }

    /// Forgets a member, because a new one takes its `place`.
    pub fn forget(&mut self, place: Origin) {
        let Some(member) = self.members.get_mut(place.index()) else { return };
        let member = std::mem::replace(member, Member::new());
        if !member.is_convicted {
            self.former_calls = self.former_calls.saturating_add(member.calls);
        }
        self.descent.forget(place);
        self.audits.forget_cases_of(place);
    }

    /// Whether these numbers are possible in a run with this number of members.
    pub fn is_plausible(&self, problem: &Problem, roster_len: usize) -> bool {
        let n = problem.space.len();
        let members = self.members.len();
        let is_possible = |call: &Call| call.is_plausible(n) && call.member.index() < members;
        members <= roster_len
            && self.serial < 1 << 60
            && (1..=PLANS).contains(&self.plans.len())
            && self.plans.iter().all(|plan| plan.is_plausible(n))
            && self.descent.is_plausible(n)
            && self.descent.calls().all(|call| is_possible(call))
            && self.members.iter().flat_map(|member| &member.lowest).all(|call| is_possible(call))
            && self.audits.is_plausible(is_possible, members)
    }
}

#[cfg(test)]
mod tests;
