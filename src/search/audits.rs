//! Which calls others repeat, and what follows from that for the members and for the result.
//!
//! A member's first calls are repeated at once, and so are those of one that is in doubt. The other
//! audits share a small part of all calls, and take turns: the best value that is not confirmed yet,
//! the greatest surprise, and the member that has waited longest.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::call::Call;
use super::case::{Bench, Case, Verdict};
use super::descent::Descent;
use super::member::Member;
use super::plan::Estimate;
use crate::base::id::Origin;

/// An audit chooses among this number of the last calls for each member.
const RECENT_EACH: usize = 8;

/// No more repetitions than these are saved up, or owed.
const CREDIT_MAX: f64 = 32.0;

/// The call that is the result of a search.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Best {
    call: Arc<Call>,
    /// Its value.
    pub value: f64,
    /// The restarts before it was confirmed.
    pub(super) restarts: u32,
}

impl Best {
    /// Its point.
    pub fn point(&self) -> &[f64] {
        &self.call.point
    }
}

/// A member that has just been excluded, and the last value that has shown why.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct Conviction {
    /// The member.
    pub member: Origin,
    /// What it has sent.
    pub sent: f64,
    /// What the others have found.
    pub found: f64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
enum Turn {
    #[default]
    Surprise,
    Best,
    Longest,
}

/// The audits of a search.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(super) struct Audits {
    pub cases: Vec<Case>,
    /// The best call that more members have confirmed than may lie.
    confirmed: Option<Best>,
    /// A better one, from a time in which nobody could lie.
    trusted: Option<Best>,
    /// The repetitions that the calls so far have earned, minus those that were asked for.
    credit: f64,
    turn: Turn,
}

/// What audits look at and change.
pub(super) struct Subjects<'a> {
    pub members: &'a mut [Member],
    pub descent: &'a mut Descent,
    /// How far the last values are apart.
    pub spread: f64,
}

impl Audits {
    pub(super) fn best(&self) -> Option<&Best> {
        self.trusted.as_ref().or(self.confirmed.as_ref())
    }

    pub(super) fn best_value(&self) -> f64 {
        self.best().map_or(f64::INFINITY, |best| best.value)
    }

    fn confirmed_value(&self) -> f64 {
        self.confirmed.as_ref().map_or(f64::INFINITY, |best| best.value)
    }

    /// Adds the repetitions that some calls have earned.
    pub(super) fn earn(&mut self, repetitions: f64) {
        self.credit = (self.credit + repetitions).clamp(-CREDIT_MAX, CREDIT_MAX);
    }

    /// The lowest call that would be better than the confirmed one, and has not had its audit.
    pub(super) fn claim(&self, members: &[Member]) -> Option<Arc<Call>> {
        let claims = members.iter().filter(|member| !member.is_lowest_audited);
        let lowest = claims.min_by(|a, b| a.lowest_value().total_cmp(&b.lowest_value()))?;
        lowest.lowest.clone().filter(|call| call.value() < self.confirmed_value())
    }

    /// Takes the lowest claim as it is, in a run in which nobody may lie.
    pub(super) fn trust_claim(&mut self, subjects: &mut Subjects<'_>) {
        // After an exclusion, a rounded value can be the lowest one, and nobody would correct it.
        for member in subjects.members.iter_mut() {
            member.lowest.take_if(|call| call.estimate.is_none_or(|it| it.error > 0.0));
        }
        let claim = self.claim(subjects.members);
        if self.trusted.as_ref().map(|best| &best.call) != claim.as_ref() {
            let restarts = subjects.descent.restarts();
            self.trusted = claim.map(|call| Best { value: call.value(), call, restarts });
        }
    }

    /// Closes the cases that are decided, and returns the members that this excludes.
    pub(super) fn close(
        &mut self,
        bench: &Bench<'_>,
        subjects: &mut Subjects<'_>,
    ) -> Vec<Conviction> {
        let mut convictions = Vec::new();
        for case in std::mem::take(&mut self.cases) {
            match case.verdict(bench) {
                Verdict::Open(_) => self.cases.push(case),
                Verdict::Value(value) => {
                    convictions.extend(Audits::judge_witnesses(&case, value, subjects));
                    self.settle(&case, value, subjects);
                }
                Verdict::Unclear => {
                    let caller = &mut subjects.members[case.call.member.index()];
                    let is_lowest =
                        caller.lowest.as_ref().is_some_and(|it| it.serial == case.serial());
                    if case.is_best && is_lowest {
                        caller.lowest = None;
                        self.trusted = None;
                    }
                }
            }
        }
        for conviction in &convictions {
            self.forget(conviction.member, subjects);
        }
        convictions
    }

    fn judge_witnesses(case: &Case, found: f64, subjects: &mut Subjects<'_>) -> Vec<Conviction> {
        let mut convictions = Vec::new();
        let mut judged = Vec::new();
        for (origin, estimate) in case.testimonies() {
            // A caller that repeats its own call is judged by its first value.
            if judged.contains(&origin) {
                continue;
            }
            judged.push(origin);
            let member = &mut subjects.members[origin.index()];
            member.note_audit(case.agrees(estimate, found));
            if member.is_guilty() {
                member.is_convicted = true;
                convictions.push(Conviction { member: origin, sent: estimate.value, found });
            }
        }
        convictions
    }

    /// Gives the call of a case its true `value`.
    fn settle(&mut self, case: &Case, value: f64, subjects: &mut Subjects<'_>) {
        let exact = Estimate { value, error: 0.0 };
        let is_true = case.call.estimate.is_some_and(|estimate| case.agrees(estimate, value));
        if !is_true {
            subjects.descent.correct(case.serial(), exact);
        }
        self.trusted
            .take_if(|best| case.is_best || (!is_true && best.call.serial == case.serial()));
        let caller = &mut subjects.members[case.call.member.index()];
        if let Some(lowest) = caller.lowest.as_mut().filter(|it| it.serial == case.serial())
            && (case.is_best || !is_true)
        {
            Arc::make_mut(lowest).estimate = Some(exact);
            caller.is_lowest_audited = case.is_best;
        }
        if case.is_best && value < self.confirmed_value() {
            let restarts = subjects.descent.restarts();
            self.confirmed = Some(Best { call: Arc::clone(&case.call), value, restarts });
        }
    }

    /// Drops all that a member has said.
    fn forget(&mut self, member: Origin, subjects: &mut Subjects<'_>) {
        subjects.descent.forget(member);
        subjects.members[member.index()].lowest = None;
        self.trusted.take_if(|best| best.call.member == member);
        self.forget_cases_of(member);
    }

    pub(super) fn forget_cases_of(&mut self, member: Origin) {
        self.cases.retain(|case| case.call.member != member);
        for case in &mut self.cases {
            case.forget(member);
        }
    }

    /// Opens the cases that are due, and asks the members that each case needs. At the run's end,
    /// only the result and the members in doubt matter.
    pub(super) fn open(&mut self, bench: &Bench<'_>, subjects: &mut Subjects<'_>, is_ending: bool) {
        for origin in (0..subjects.members.len() as u16).map(Origin) {
            let member = &subjects.members[origin.index()];
            if if is_ending { member.is_doubted() } else { member.is_watched() } {
                self.audit(self.most_surprising(subjects, Some(origin)), false, subjects);
            }
        }
        if is_ending {
            self.cases.retain(|case| {
                case.is_best
                    || case.testimonies().count() > 1
                    || subjects.members[case.call.member.index()].is_doubted()
            });
        } else if self.credit >= 1.0 {
            self.take_turn(bench, subjects);
        }
        let claim = self.claim(subjects.members);
        let is_due = claim.as_ref().is_some_and(|claim| self.is_far_behind(claim));
        if bench.faulty > 0 && (is_ending || is_due || self.trusted.is_some()) {
            self.audit(claim, true, subjects);
        }
        for case in &mut self.cases {
            if let Verdict::Open(count) = case.verdict(bench) {
                self.credit -= case.ask(bench, count) as f64;
            }
        }
    }

    /// Whether a `claim` has come after a quarter more calls than the result. It does not wait for its
    /// turn then, so a run that is stopped has a recent result.
    fn is_far_behind(&self, claim: &Call) -> bool {
        let confirmed = self.confirmed.as_ref().map_or(0, |best| best.call.serial);
        claim.serial > confirmed + confirmed / 4
    }

    fn take_turn(&mut self, bench: &Bench<'_>, subjects: &mut Subjects<'_>) {
        let turn = self.turn;
        self.turn = match turn {
            Turn::Surprise => Turn::Best,
            Turn::Best => Turn::Longest,
            Turn::Longest => Turn::Surprise,
        };
        let waited = |origin: &&Origin| subjects.members[origin.index()].audited;
        let call = match turn {
            Turn::Surprise => self.most_surprising(subjects, None),
            Turn::Best => self.claim(subjects.members),
            Turn::Longest => {
                self.most_surprising(subjects, bench.members.iter().min_by_key(waited).copied())
            }
        };
        self.audit(call, turn == Turn::Best && bench.faulty > 0, subjects);
    }

    /// The most surprising of the last calls that are newer than their member's last audit, of `one`
    /// member or of any. A member has only one such case at a time.
    fn most_surprising(&self, subjects: &Subjects<'_>, one: Option<Origin>) -> Option<Arc<Call>> {
        let is_open = |call: &&Arc<Call>| {
            one.is_none_or(|member| member == call.member)
                && call.estimate.is_some()
                && call.serial > subjects.members[call.member.index()].audited
                && self.cases.iter().all(|case| case.call.member != call.member)
        };
        let recent = if one.is_some() { usize::MAX } else { RECENT_EACH * subjects.members.len() };
        let open = subjects.descent.calls().take(recent).filter(is_open);
        let surprise = |call: &Call| call.surprise().unwrap_or(0.0);
        let count = if one.is_some() { RECENT_EACH } else { recent };
        open.take(count).max_by(|a, b| surprise(a).total_cmp(&surprise(b))).cloned()
    }

    fn audit(&mut self, call: Option<Arc<Call>>, is_best: bool, subjects: &mut Subjects<'_>) {
        let Some(call) = call else { return };
        if is_best && self.cases.iter().any(|case| case.is_best) {
            return;
        }
        if let Some(case) = self.cases.iter_mut().find(|case| case.serial() == call.serial) {
            case.is_best |= is_best;
            return;
        }
        let member = &mut subjects.members[call.member.index()];
        member.audited = member.audited.max(call.serial);
        self.cases.push(Case::new(call, is_best, subjects.spread));
    }

    /// Its calls, and the members that its cases name.
    pub(super) fn is_plausible(&self, is_possible: impl Fn(&Call) -> bool, members: usize) -> bool {
        self.confirmed.iter().chain(&self.trusted).all(|best| is_possible(&best.call))
            && self.cases.iter().all(|case| {
                is_possible(&case.call) && case.testimonies().all(|it| it.0.index() < members)
            })
    }
}
