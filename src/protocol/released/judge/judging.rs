//! Protocol 21: whether a decided round counts, what is found about each member, and how far the run moves on.

use super::bounds::{self, Entry, Weighing};
use super::monna::Sender;
use crate::aggregation::quorum::{Duty, References};
use crate::base::id::Origin;
use crate::protocol::released::habit::{Cosines, Direction, Habit, SliceHabit};
use crate::protocol::training::sparse::conclusion::Tally;
use crate::protocol::training::sparse::decided::Decided;
use crate::run::attendance::{Attendance, MemberAttendance};
use crate::sparse::finding::Finding;
use crate::sparse::fit::Fit;
use crate::sparse::fragment::Fragment;
use crate::sparse::gram::Products;
use crate::sparse::judge::nth_largest;
use crate::sparse::judge::{COMPARED_MIN, has_output_bias};
use crate::sparse::outcome::SparseOutcome;
use crate::sparse::plan::Plan;
use crate::sparse::progress::Progress;
use crate::sparse::update::SENDERS_MAX;

/// A round that is being judged.
struct Judging<'a> {
    round: &'a Decided<'a>,
    /// Those of all its records.
    products: &'a Products,
    duty: Duty,
    attendance: Attendance,
    outcome: SparseOutcome,
    habits: Vec<Habit>,
}

/// The part of the model in which a record of this fragment earns or loses trust.
fn trusted(fit: &Fit, fragment: Fragment) -> Fragment {
    if fit.fragment_trust > 0 { fragment } else { Fragment::WHOLE }
}

impl Decided<'_> {
    /// Weighs the records by the round's references. Without any, the round is void.
    pub(super) fn weigh_by_references(&self, products: &Products) -> Tally {
        let (agreed, planned) = (self.agreed, self.settings.sparse().plan);
        let (attendance, duty) =
            agreed.on_duty(self.settings, |origin| Some(self.commitment(origin)?.steps));
        let outcome = self.unchanged(Plan { steps: 0, first_step: agreed.steps_done(), ..planned });
        let mut habits = agreed.state.last().map(|last| last.habits.clone()).unwrap_or_default();
        habits.resize(outcome.trust.len(), Habit::default());
        let mut judging = Judging { round: self, products, duty, attendance, outcome, habits };
        judging.recall();
        let has_steps = agreed.has_steps(self.settings);
        let references = has_steps.then(|| judging.references()).flatten();
        if has_steps {
            judging.spend_steps();
        }
        let (heard, faulty) = match &references {
            Some(references) => {
                judging.weigh(references);
                judging.count_steps(references);
                judging.heard(references)
            }
            None if has_steps => {
                judging.explain_void();
                judging.heard_in_void()
            }
            None => (judging.duty.members.clone(), judging.duty.faulty()),
        };
        let is_ending = agreed.is_ending(&judging.attendance, &judging.duty);
        let Judging { mut attendance, mut outcome, mut habits, .. } = judging;
        for (origin, habit) in (0..).map(Origin).zip(&mut habits) {
            if agreed.manifest.has_progress() {
                habit.progress =
                    self.commitment(origin).and_then(|own| own.progress).or(habit.progress);
                if agreed.plan(self.settings.height + 1).fragment.frozen != planned.fragment.frozen
                {
                    habit.forget_norms();
                }
            }
        }
        outcome.members = habits.iter().map(Habit::state).collect();
        let is_void = has_steps && references.is_none();
        attendance.has_only_voters = references.is_none_or(|references| references.has_only_voters);
        let known_members = (0..).map(Origin).zip(&attendance.members);
        let left_out =
            known_members.filter(|(_, own)| own.is_left_out()).map(|(origin, _)| origin).collect();
        Tally {
            habits,
            taken: self.claims(),
            needed_step_s: 0.0,
            outcome,
            left_out,
            heard,
            faulty,
            attendance: Some(attendance),
            is_void,
            is_ending,
        }
    }
}

impl Judging<'_> {
    /// Takes the ratings of the last round's records, and looks up the members' trust in this round's fragment.
    fn recall(&mut self) {
        let Judging { round, habits, outcome: SparseOutcome { plan, trust, .. }, .. } = self;
        let rated = round.agreed.state.last_plan().map(|last| last.fragment).unwrap_or_default();
        for origin in round.rated() {
            if let Some(rating) = round.rating(*origin, self.duty.faulty()) {
                habits[origin.index()]
                    .rate(trusted(&round.agreed.sparse.fit, rated), rating as f32);
            }
        }
        *trust = habits.iter().map(|habit| habit.of(plan.fragment).trust).collect();
    }

    fn attendance_of(&self, origin: Origin) -> MemberAttendance {
        self.attendance.members[origin.index()]
    }

    fn note(&mut self, origin: Origin, finding: Option<Finding>) {
        self.attendance.members[origin.index()].note(finding);
    }

    /// The steps that a member claims, as far as a round can have them.
    fn claimed(&self, origin: Origin) -> u16 {
        let most = self.round.settings.sparse().plan.claim_max(&self.round.agreed.sparse.fit);
        self.round.commitment(origin).map_or(0, |own| own.steps.min(most))
    }

    /// The steps that a member claims, as far as the plan has them. More do not add to its weight.
    fn steps(&self, origin: Origin) -> u16 {
        self.claimed(origin).min(self.round.settings.sparse().plan.steps)
    }

    fn norm(&self, origin: Origin) -> Option<f64> {
        Some(self.products.norm(self.round.place(origin)?))
    }

    fn is_drawn(&self, origin: Origin) -> bool {
        self.round.settings.sparse().senders.contains(&origin)
    }

    /// Whether a member has taken steps, and was not asked for a record.
    fn stands_by(&self, origin: Origin) -> bool {
        self.steps(origin) > 0 && !self.is_drawn(origin)
    }

    /// The members whose records set the bounds. Empty records do so only if they could be the liars', or if all are empty.
    /// They also do if no member of a built-in model is missing: no later round would be better, and the run would never end.
    fn references(&self) -> Option<References> {
        let fit = &self.round.agreed.sparse.fit;
        let agree = |a: Origin, b: Origin| {
            let path = |origin| self.round.place(origin).map(|place| (place, self.steps(origin)));
            [a, b].iter().all(|origin| !self.attendance_of(*origin).is_left_out())
                && !self.are_opposed(a, b)
                && path(a)
                    .zip(path(b))
                    .is_some_and(|(a, b)| bounds::agree(fit, self.products, a, b))
        };
        let norms =
            Vec::from_iter(self.duty.members.iter().filter_map(|origin| self.norm(*origin)));
        let empty = norms.iter().filter(|norm| **norm == 0.0).count();
        let find = |takes_empty: bool, takes_others: bool| {
            let has_record =
                |origin| self.norm(origin).is_some_and(|norm| takes_empty || norm > 0.0);
            let has_sent = |origin| has_record(origin) || (takes_others && self.stands_by(origin));
            let mut found = self.duty.references(has_sent, agree)?;
            // In a large run, the records are a sample of those who have trained.
            found.origins.retain(|origin| has_record(*origin));
            found.faulty = found.faulty.min(self.round.agreed.manifest.faulty_of(SENDERS_MAX));
            (found.origins.len() > 2 * found.faulty).then_some(found)
        };
        let is_complete = !self.round.agreed.manifest.has_scripts()
            && self.duty.faulty() > 0
            && self.duty.members.iter().all(|origin| self.steps(*origin) > 0);
        let takes_empty = empty <= self.duty.faulty() || empty == norms.len() || is_complete;
        find(false, true).or_else(|| find(false, false)).or_else(|| find(takes_empty, true))
    }

    /// Whether the members' directions are judged without MoNNA.
    fn watches(&self) -> bool {
        self.duty.members.len() < COMPARED_MIN && has_output_bias(&self.round.agreed.sparse.tensors)
    }

    /// The cosine between the last residuals of two members, as one has rated it.
    fn rating(&self, of: Origin, by: Origin) -> Option<f64> {
        let round = self.round;
        round.commitment(by)?.ratings.relative(round.rated_place(of)?, round.rated_place(by)?)
    }

    /// Whether two members undo each other's work, and one of them is not accepted yet.
    fn are_opposed(&self, a: Origin, b: Origin) -> bool {
        let is_open = |origin: Origin| self.habits[origin.index()].direction != Direction::Accepted;
        let is_opposed = |cosine: f64| cosine < self.round.agreed.sparse.fit.opposed_cosine;
        self.watches() && (is_open(a) || is_open(b)) && self.rating(a, b).is_some_and(is_opposed)
    }

    /// Notes why records that have come are no references, so that the next round waits for others.
    fn explain_void(&mut self) {
        let (full, empty): (Vec<Origin>, Vec<Origin>) =
            self.asked().partition(|origin| self.norm(*origin).is_some_and(|norm| norm > 0.0));
        empty.into_iter().for_each(|origin| self.note(origin, Some(Finding::Empty)));
        if let [a, b] = full[..]
            && self.duty.faulty() == 0
            && [a, b].iter().all(|origin| self.attendance_of(*origin).ongoing().is_none())
        {
            full.into_iter().for_each(|origin| self.note(origin, Some(Finding::Disagrees)));
        }
    }

    /// The members that have taken steps, and were asked for a record.
    fn asked(&self) -> impl Iterator<Item = Origin> + '_ {
        self.duty
            .members
            .iter()
            .copied()
            .filter(|origin| self.steps(*origin) > 0 && self.is_drawn(*origin))
    }

    /// Weighs the records, and notes what is found.
    fn weigh(&mut self, references: &References) {
        let (round, faulty) = (self.round, self.duty.faulty());
        let (mut senders, failed): (Vec<Origin>, Vec<Origin>) =
            self.asked().partition(|origin| self.norm(*origin).is_some());
        senders.sort_by_key(|origin| !references.origins.contains(origin));
        let places = Vec::from_iter(senders.iter().filter_map(|origin| round.place(*origin)));
        let products = self.products.select(&places);
        let (watches, fragment) = (self.watches(), self.outcome.plan.fragment);
        for (index, origin) in senders.iter().enumerate().filter(|_| watches && senders.len() > 1) {
            if fragment.is_last() {
                self.habits[origin.index()].bias_cosine = products.bias_cosine(index) as f32;
            }
            self.watch(*origin);
        }
        let entry = |&origin: &Origin| {
            let (habit, is_reference) =
                (self.habits[origin.index()], references.origins.contains(&origin));
            let SliceHabit { peak, trust, rating } = habit.of(fragment);
            Entry {
                sender: Sender { steps: self.steps(origin), trust, rating: rating.map(f64::from) },
                is_reference,
                before: self.attendance_of(origin).ongoing(),
                streak: self.attendance_of(origin).streak,
                is_opposed: watches
                    && matches!(habit.direction, Direction::Opposed(_))
                    && references.origins != [origin],
                peak,
            }
        };
        let absent = self
            .duty
            .members
            .iter()
            .filter(|origin| self.is_drawn(**origin) && !senders.contains(origin));
        let weighing = Weighing {
            fit: &round.agreed.sparse.fit,
            products: &products,
            entries: &Vec::from_iter(senders.iter().map(entry)),
            absent: &Vec::from_iter(absent.map(|origin| self.outcome.trust[origin.index()])),
            faulty,
            faulty_references: references.faulty,
            has_only_voters: references.has_only_voters,
            has_buffers: fragment.is_last(),
        };
        let bounded = weighing.weigh();
        let weights = Vec::from_iter(bounded.records.iter().map(|own| own.weight));
        round.count(&mut self.outcome, &places, &weights, self.products);
        self.outcome.references =
            weights[..references.origins.len()].iter().flatten().count() as u8;
        self.outcome.gain *= bounded.gain;
        self.outcome.is_robust = faulty > 0;
        // A member with few rows of its own takes few steps on purpose.
        let has_own_files = round.agreed.planner.has_own_files;
        self.outcome.plan.steps =
            if has_own_files { round.settings.sparse().plan.steps } else { bounded.steps };
        for (index, (origin, judged)) in senders.into_iter().zip(bounded.records).enumerate() {
            let norm = (judged.finding != Some(Finding::Long)).then(|| products.norm(index) as f32);
            let habit = &mut self.habits[origin.index()];
            habit.note_trust(trusted(&round.agreed.sparse.fit, fragment), judged.trust);
            habit.note_norm(fragment, norm.unwrap_or(0.0));
            self.note(origin, judged.finding);
            self.outcome.trust[origin.index()] = judged.trust;
            if self.duty.members.len() >= COMPARED_MIN {
                // MoNNA's verdict holds on if members leave.
                self.habits[origin.index()].direction = match judged.finding {
                    Some(Finding::Distrusted) => Direction::Opposed(Cosines::default()),
                    _ => Direction::Accepted,
                };
            }
        }
        failed.into_iter().for_each(|origin| self.note(origin, Some(Finding::Empty)));
    }

    /// Notes the steps that members have spent. One that was in the last round, and is missing now, has been too late with them.
    fn spend_steps(&mut self) {
        let round = self.round;
        for origin in self.duty.members.clone() {
            let is_late =
                round.commitment(origin).is_none() && round.agreed.state.was_present(origin);
            let steps =
                if is_late { round.settings.sparse().plan.steps } else { self.steps(origin) };
            let spent = &mut self.attendance.members[origin.index()].steps;
            *spent = spent.saturating_add(steps.into());
        }
    }

    /// Moves the run on. A script has a schedule of its own, so the run must not end while all scripts that count are far from theirs. If
    /// only slow ones are left, they first make up for their lag.
    ///
    /// With overlap, members take steps as time passes. So all that they claim count, and scripts can be ahead of the run.
    fn count_steps(&mut self, references: &References) {
        let (agreed, whole) = (self.round.agreed, self.outcome.plan.steps);
        let (overlaps, has_scripts) = (agreed.sparse.overlap, agreed.manifest.has_scripts());
        let steps = |origin| if overlaps { self.claimed(origin) } else { self.steps(origin) };
        let lag = |origin: Origin| self.habits[origin.index()].lag;
        let gained = |origin: &Origin| f64::from(steps(*origin)) - f64::from(lag(*origin));
        let mut most =
            if overlaps { agreed.sparse.steps - agreed.steps_done() } else { whole.into() };
        let leaders = self.leaders(references);
        if self.duty.faulty() == 0 {
            // The lead of a friend that was left out has not reached the model.
            most = leaders
                .iter()
                .map(|origin| steps(*origin).into())
                .max()
                .map_or(most, |own| most.min(own));
        }
        let counted = match (has_scripts || overlaps) && !leaders.is_empty() {
            true => nth_largest(leaders.iter().map(gained), references.faulty) as u16,
            false => whole,
        };
        let counted = most.min(counted.into()) * u64::from(!self.only_sends(&leaders));
        let lags = self.duty.members.iter().filter(|_| has_scripts).filter_map(|&origin| {
            let lag = lag(origin).saturating_add(counted as i32 - i32::from(steps(origin)));
            (overlaps || steps(origin) > 0)
                .then_some((origin, if overlaps { lag } else { lag.max(0) }))
        });
        for (origin, lag) in Vec::from_iter(lags) {
            self.habits[origin.index()].lag = lag;
        }
        let (plan, done) = (&mut self.outcome.plan, agreed.steps_done() + counted);
        plan.first_step = done.saturating_sub(whole.into());
    }

    /// Whether all these members' scripts had ended their loops before this round. Their records have only residuals.
    fn only_sends(&self, members: &[Origin]) -> bool {
        let has_arrived = |own: Option<Progress>| own.is_some_and(|own| own.has_arrived());
        let sends = |origin: &Origin| {
            has_arrived(self.habits[origin.index()].progress)
                && has_arrived(self.round.commitment(*origin).and_then(|own| own.progress))
        };
        !members.is_empty() && members.iter().all(sends)
    }

    /// The members whose steps move the run on. A script that has ended during a standstill still sends its residual, and reports no time
    /// for a step. The run must not end with that, while others are in the middle of their schedules.
    fn leaders(&self, references: &References) -> Vec<Origin> {
        let all = match self.duty.faulty() {
            0 => self
                .asked()
                .filter(|origin| self.attendance_of(*origin).ongoing().is_none())
                .collect(),
            _ => references.origins.clone(),
        };
        let trains = |origin: &Origin| {
            self.round.commitment(*origin).is_some_and(|own| own.timing.step_s > 0.0)
        };
        let training = Vec::from_iter(all.iter().copied().filter(trains));
        if self.round.agreed.sparse.overlap && training.len() > references.faulty {
            training
        } else {
            all
        }
    }

    /// Follows the direction of one of two or three members. It must fit the first member, or one of two others.
    fn watch(&mut self, origin: Origin) {
        let round = self.round;
        let rating = |by: &Origin| Some((*by, self.rating(origin, *by)?));
        let is_rater = |by: &&Origin| {
            **by != origin && self.attendance_of(**by).ongoing() != Some(Finding::Empty)
        };
        let ratings = Vec::from_iter(self.duty.members.iter().filter(is_rater).filter_map(rating));
        let is_enough =
            ratings.len() > 1 || ratings.iter().any(|(by, _)| *by == self.duty.members[0]);
        let best = ratings.into_iter().max_by(|a, b| a.1.total_cmp(&b.1));
        let Some((by, all)) = best.filter(|_| is_enough) else { return };
        let habits = &mut self.habits;
        let cosines = Cosines { all: all as f32, bias: habits[origin.index()].bias_cosine };
        let direction = habits[origin.index()].direction.next(&round.agreed.sparse.fit, cosines);
        habits[origin.index()].direction = direction;
        if direction == Direction::Accepted && self.duty.members.len() == 2 {
            habits[by.index()].direction = direction;
        }
    }

    /// The members whose losses count in a void round, and how many of them may lie. Scripts that have diverged have no records to
    /// send, and need a rollback all the more.
    fn heard_in_void(&self) -> (Vec<Origin>, usize) {
        let trained = self.duty.references(|origin| self.steps(origin) > 0, |_, _| false);
        let trained = trained.filter(|_| self.round.agreed.manifest.has_scripts());
        trained.map(|trained| self.heard(&trained)).unwrap_or_default()
    }

    /// The members whose times and losses count, and how many of them may lie.
    fn heard(&self, references: &References) -> (Vec<Origin>, usize) {
        let faulty =
            if references.has_only_voters { references.faulty } else { self.duty.faulty() };
        let is_heard = |origin: &Origin| match references.has_only_voters {
            true => references.origins.contains(origin),
            false => self.steps(*origin) > 0,
        };
        let all = Vec::from_iter(self.duty.members.iter().copied().filter(is_heard));
        let kept = Vec::from_iter(
            all.iter().copied().filter(|origin| self.attendance_of(*origin).ongoing().is_none()),
        );
        (if kept.len() > 2 * faulty { kept } else { all }, faulty)
    }
}
