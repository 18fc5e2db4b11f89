//! The plan of a round: how many steps members take, which fragment they send, and how many parameters share a byte.
//!
//! Members report how long a step, a decision and a byte of their records take. For each group size `G`, the medians give the number of
//! steps `H` after which a parameter is sent again. Members that wait for exchanges should do so a sixth of the time. With overlap, a
//! round lasts as long as the exchange of one fragment, and its result comes `τ` steps late. Long rounds, delays and large groups all make
//! members drift apart. The plan weighs this *staleness* against the time that members wait:
//!
//! ```text
//! (H + τ) · (1 + (G/48)²)        groups of 32 cost as much as 1.4 times the steps
//! ```
//!
//! In runs of scripts, rounds are as long as their delay, so only `H` counts.
//!
//! `τ` is at most `H/2`. A result that comes a whole `H` late would make the members oscillate.

use bincode::{Decode, Encode};

use super::codec::GROUP_LOG2_MAX;
use super::fit::Fit;
use super::fragment::{Fragment, SLICES};
use super::progress::Outlook;
use super::settings::{ENDLESS_STEPS, Sparse, TINY_RECORD};

/// How long things take. Zero stands for a time that is not known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Encode, Decode)]
pub struct Timing {
    /// A step of the optimizer.
    pub step_s: f32,
    /// An exchange of tiny records, and the decision on them.
    pub latency_s: f32,
    /// What each byte of a record adds to that.
    pub byte_s: f32,
}

/// Times may rise this far at once. A member that was alone has measured nearly none.
const SMALL_LATENCY_S: f32 = 0.02;
const SMALL_BYTE_S: f32 = 1e-7;

/// The longest time that counts.
const TIME_MAX_S: f32 = 86_400.0;

impl Timing {
    /// Follows the members' reports, of which `faulty` may be false. The step is that of the fastest member that is surely honest.
    pub fn next(self, reports: &[Timing], faulty: usize) -> Timing {
        let follow = |field: fn(&Timing) -> f32, is_step: bool, small: f32| {
            let mut known: Vec<f32> = reports
                .iter()
                .map(field)
                .filter(|time| *time > 0.0 && *time <= TIME_MAX_S)
                .collect();
            known.sort_by(f32::total_cmp);
            let found = known
                .get(if is_step { faulty } else { known.len() / 2 })
                .filter(|_| known.len() > 2 * faulty);
            match (field(&self), found) {
                (before, None) => before,
                (0.0, Some(&found)) => found,
                // One round with a lost view or a lost link must not stretch the next ones much.
                (before, Some(&found)) => 0.5 * (before + found.min(small.max(3.0 * before))),
            }
        };
        Timing {
            step_s: follow(|timing| timing.step_s, true, 0.0),
            latency_s: follow(|timing| timing.latency_s, false, SMALL_LATENCY_S),
            byte_s: follow(|timing| timing.byte_s, false, SMALL_BYTE_S),
        }
    }

    /// How long an exchange of records of this size takes, in seconds.
    pub fn exchange_s(&self, record_len: usize) -> f32 {
        self.latency_s + self.byte_s * record_len as f32
    }

    fn is_plausible(&self) -> bool {
        [self.step_s, self.latency_s, self.byte_s]
            .iter()
            .all(|time| (0.0..=TIME_MAX_S).contains(time))
    }
}

/// What members do in a round.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct Plan {
    /// The steps of all earlier rounds.
    pub first_step: u64,
    /// The steps of this round: `H`, divided by the number of fragments. A slower member takes fewer. With overlap, members take more
    /// if the last exchange lasts longer.
    pub steps: u16,
    /// Binary logarithm of `G`.
    pub group_log2: u8,
    /// The steps over which the learning rate falls.
    pub decay: Decay,
    /// The times that it is made for.
    pub timing: Timing,
    /// Whether exchanges take so long that one machine alone would do as well.
    pub is_too_slow: bool,
    /// The part of the model that members send.
    pub fragment: Fragment,
    /// The most steps that members take while their records travel.
    pub ahead: u16,
}

/// The end of a learning rate's schedule, in steps of the run.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct Decay {
    /// The learning rate falls from this step on.
    pub from: u64,
    /// It is zero at this step.
    pub end: u64,
}

/// The settings of a run from which its plans follow.
#[derive(Clone, Copy, Debug)]
pub struct Planner<'a> {
    /// The settings of the method.
    pub sparse: &'a Sparse,
    /// The part of the run, in 1/1000, after which the learning rate falls.
    pub decay_from_permille: u32,
    /// The steps of the run's predecessors. They count for that share.
    pub earlier_steps: u64,
    /// The time after which the run ends.
    pub time_limit_s: Option<f64>,
    /// Whether each member brings a file of rows.
    pub has_own_files: bool,
    /// Whether members compute the agreed model's loss in each round. Then no round may be very short.
    pub has_loss_reports: bool,
    /// What scripts say about their lengths.
    pub outlook: Option<Outlook>,
    /// The steps that the fastest member takes during one of the slowest that a round needs.
    pub stretch: u16,
}

/// A plan, and how long it would take to learn with it.
struct Choice {
    cost: f64,
    plan: Plan,
}

/// In this number of rounds at the end of a run, members send the whole model. So no fragment lacks their last steps.
const WHOLE_ROUNDS: u64 = 2;

/// In a run of unknown length, members train ahead by at most one step for this number of past ones.
const PAST_PER_AHEAD: u64 = 8;

impl Planner<'_> {
    /// The plan of one of the first two rounds, for which no times are known.
    pub fn first(&self, round: u64, senders: usize) -> Plan {
        let sparse = self.sparse;
        let first_step = (round * u64::from(sparse.local_steps)).min(sparse.steps);
        let groups = sparse.group_log2s(senders);
        let plan = Plan {
            first_step,
            steps: (sparse.steps - first_step).min(sparse.local_steps.into()) as u16,
            group_log2: (sparse.fit.first_group_log2 + u8::from(senders > 8))
                .clamp(*groups.start(), *groups.end()),
            decay: self.decay(sparse.steps),
            timing: Timing::default(),
            is_too_slow: false,
            fragment: Fragment::WHOLE.without(sparse.frozen),
            ahead: 0,
        };
        let is_short = sparse.steps <= (2 + WHOLE_ROUNDS) * u64::from(sparse.local_steps);
        let fragment = (0..=round).fold(plan.fragment, |before, _| before.next(2));
        if self.has_fragments() && !is_short {
            self.untimed(Plan { fragment, ..plan })
        } else {
            plan
        }
    }

    /// The plan of the round after `before`, as if the run had no end. [`Planner::ending`] completes it.
    pub fn next(&self, before: &Plan, timing: Timing, senders: usize) -> Plan {
        let fit = &self.sparse.fit;
        let plan = self.cheapest(before, timing, senders, fit.period_min);
        // Dense records learn less in the shortest rounds.
        let is_dense = plan.group_log2 <= fit.dense_group_log2;
        if is_dense && fit.period_min > 0 {
            return self.cheapest(before, timing, senders, self.sparse.local_steps);
        }
        plan
    }

    /// The best plan with this [`Fit::period_min`].
    fn cheapest(&self, before: &Plan, timing: Timing, senders: usize, period_min: u16) -> Plan {
        let first_step = before.first_step + u64::from(before.steps);
        let counts = if self.has_fragments() { &[1, 2, 4, SLICES][..] } else { &[1] };
        let next =
            |count| Plan { first_step, timing, fragment: before.fragment.next(count), ..*before };
        if timing.step_s == 0.0 || timing.latency_s == 0.0 {
            return self.untimed(next(before.fragment.count()));
        }
        let is_worthwhile = |plan: &Plan| {
            let count = plan.fragment.count();
            let len =
                (self.sparse.parameters() - u64::from(plan.fragment.frozen)) >> plan.group_log2;
            count <= before.fragment.count().max(2) || len >= TINY_RECORD * u64::from(count)
        };
        let groups = self.sparse.group_log2s(senders);
        let plans = groups.flat_map(|group_log2| {
            counts.iter().map(move |count| Plan { group_log2, ..next(*count) })
        });
        let choices = |plan: Plan| {
            let waiting = (plan.fragment.count() == 1).then(|| self.waiting(plan, senders));
            waiting
                .into_iter()
                .chain(self.sparse.overlap.then(|| self.overlapped(plan, senders, period_min)))
        };
        let choices = plans.filter(is_worthwhile).flat_map(choices);
        choices.min_by(|a, b| a.cost.total_cmp(&b.cost)).map_or(next(1), |best| best.plan)
    }

    /// A user who fixes the steps of a round means those of the whole model.
    fn has_fragments(&self) -> bool {
        self.sparse.overlap && self.sparse.local_steps < self.sparse.local_steps_max
    }

    /// A plan for which no times are known.
    fn untimed(&self, plan: Plan) -> Plan {
        let (steps, count) = (self.sparse.local_steps.max(self.steps_min()), plan.fragment.count());
        let ahead = if count > 1 { self.most_steps(&plan) / f64::from(count) } else { 0.0 };
        Plan { steps, ahead: ahead.min(self.most_ahead(&plan)) as u16, ..plan }
    }

    /// The fewest steps of a round with which each script has one.
    fn steps_min(&self) -> u16 {
        let least = self.outlook.map_or(1, |outlook| outlook.round_steps_min);
        least.max(self.stretch).min(self.sparse.local_steps_max)
    }

    /// A run of unknown length may end soon. Its members must not take a large part of their steps without hearing of each other.
    fn most_ahead(&self, plan: &Plan) -> f64 {
        let so_far = (plan.first_step / PAST_PER_AHEAD).max(self.sparse.local_steps.into());
        if self.run_steps(plan) < ENDLESS_STEPS as f64 { f64::INFINITY } else { so_far as f64 }
    }

    /// The number of steps for which the run has time.
    fn run_steps(&self, plan: &Plan) -> f64 {
        let by_time = self.time_limit_s.map(|limit_s| limit_s / f64::from(plan.timing.step_s));
        let steps = self.outlook.map_or(self.sparse.steps, |outlook| outlook.length.into());
        by_time.unwrap_or(f64::INFINITY).min(steps as f64)
    }

    /// The largest `H`, with which the run still has enough rounds.
    fn most_steps(&self, plan: &Plan) -> f64 {
        let (sparse, fit) = (self.sparse, &self.sparse.fit);
        let rounds_min = if self.has_own_files { fit.own_files_rounds_min } else { fit.rounds_min };
        let most = (self.run_steps(plan) / f64::from(rounds_min)).floor();
        most.clamp(sparse.local_steps.into(), sparse.local_steps_max.into())
    }

    /// How long the exchange of an average fragment takes, in seconds.
    fn exchange_s(&self, plan: &Plan) -> f64 {
        let whole = self.sparse.fragment_len(plan.fragment.whole(), plan.group_log2);
        let len = whole / usize::from(plan.fragment.count());
        f64::from(plan.timing.latency_s) + f64::from(plan.timing.byte_s) * len as f64
    }

    /// The choice in which members wait for each exchange.
    fn waiting(&self, plan: Plan, senders: usize) -> Choice {
        let (exchange_s, step_s) = (self.exchange_s(&plan), f64::from(plan.timing.step_s));
        let least = f64::from(self.sparse.local_steps);
        let needed = (self.sparse.fit.work_per_wait * exchange_s / step_s).ceil().max(least);
        let steps = needed.min(self.most_steps(&plan)).max(self.steps_min().into());
        let staleness = self.staleness(&plan, needed);
        let is_too_slow = needed > least && self.is_too_stale(&plan, senders, staleness);
        Choice {
            cost: self.cost(staleness * steps / needed, 1.0 + exchange_s / (steps * step_s)),
            plan: Plan { steps: steps as u16, ahead: 0, is_too_slow, ..plan },
        }
    }

    /// The choice in which members train on.
    fn overlapped(&self, plan: Plan, senders: usize, period_min: u16) -> Choice {
        let (fit, count) = (&self.sparse.fit, f64::from(plan.fragment.count()));
        // A member notices a result only after the step that it is in.
        let delay = self.exchange_s(&plan) / f64::from(plan.timing.step_s) + 0.5;
        let fewest = |period: u16| {
            let period = f64::from(period);
            let steps = if self.has_loss_reports { period } else { (period / count).round() };
            steps.max(self.steps_min().into())
        };
        let usual = fewest(self.sparse.local_steps);
        let may_be_shorter = period_min > 0 && self.has_fragments();
        let least = if may_be_shorter { fewest(period_min).min(usual) } else { usual };
        // A round goes on until its result is there anyway, but one that is planned too long leaves
        // the links idle.
        let whole_steps = if may_be_shorter { delay.floor() } else { delay.round() };
        let needed = (whole_steps * if count > 1.0 { 1.0 } else { 2.0 }).max(least);
        let most = (self.most_steps(&plan) / count).floor().max(least);
        let steps = needed.min(most);
        let ahead = if count > 1.0 { (fit.ahead_rounds * steps).min(most) } else { steps / 2.0 };
        let ahead = ahead.min(self.most_ahead(&plan));
        let hidden = delay.min(ahead);
        let staleness = |steps: f64, delay: f64| {
            self.staleness(&plan, count * steps.max(delay) + fit.delay_staleness * delay)
        };
        let is_too_slow =
            needed > usual && self.is_too_stale(&plan, senders, staleness(needed, delay));
        Choice {
            cost: self.cost(staleness(steps, hidden), 1.0 + (delay - hidden) / steps),
            plan: Plan { steps: steps as u16, ahead: ahead as u16, is_too_slow, ..plan },
        }
    }

    fn staleness(&self, plan: &Plan, steps: f64) -> f64 {
        let (squared, doubling) = (1_u32 << (2 * plan.group_log2), self.sparse.fit.doubling_group);
        steps * (1.0 + f64::from(squared) / (doubling * doubling))
    }

    /// Members with own files join for the others' rows, so joining always pays for them.
    fn is_too_stale(&self, plan: &Plan, senders: usize, staleness: f64) -> bool {
        let paying = self.sparse.fit.paying_stalenesses * staleness;
        !self.has_own_files && senders > 1 && paying > self.run_steps(plan)
    }

    /// A power of the time that the run needs for some loss.
    fn cost(&self, staleness: f64, slowdown: f64) -> f64 {
        (0..self.sparse.fit.staleness_root).fold(staleness, |cost, _| cost * slowdown)
    }

    /// A plan in a run that has at most `rounds` more, with this one. If the loss `is_flat`, the learning rate falls from now on.
    pub fn ending(&self, plan: Plan, rounds: u64, is_flat: bool) -> Plan {
        let end = plan.first_step.saturating_add(rounds.saturating_mul(plan.steps.into()));
        let Decay { from, end } = self.decay(end.min(self.sparse.steps));
        // The outlook is two rounds older than this plan.
        let last_steps = (2 + WHOLE_ROUNDS) * u64::from(plan.steps);
        let is_last = rounds <= WHOLE_ROUNDS
            || self.outlook.is_some_and(|outlook| u64::from(outlook.left) <= last_steps);
        let from = if is_flat { from.min(plan.decay.from).min(plan.first_step) } else { from };
        Plan {
            steps: end.saturating_sub(plan.first_step).min(plan.steps.into()) as u16,
            decay: Decay { from, end },
            fragment: if is_last { plan.fragment.whole() } else { plan.fragment },
            ..plan
        }
    }

    fn decay(&self, end: u64) -> Decay {
        let from = (self.earlier_steps + end) * u64::from(self.decay_from_permille) / 1000;
        Decay { from: from.saturating_sub(self.earlier_steps), end }
    }
}

impl Plan {
    /// The size of a record, in bytes.
    pub fn record_len(&self, sparse: &Sparse) -> usize {
        sparse.fragment_len(self.fragment, self.group_log2)
    }

    /// `H`: the steps after which members send the same fragment again.
    pub fn period(&self) -> u64 {
        u64::from(self.steps) * u64::from(self.fragment.count())
    }

    /// The most steps that a member can claim in this round, with overlap.
    pub fn claim_max(&self, fit: &Fit) -> u16 {
        ((fit.ahead_rounds * f64::from(self.steps)) as u16).max(self.ahead).max(self.steps)
    }

    /// How long this round takes with these times, exchange included, in steps.
    pub fn duration(&self, sparse: &Sparse, timing: Timing) -> u16 {
        let exchange_s = timing.exchange_s(self.record_len(sparse));
        let exchange = if timing.step_s > 0.0 { (exchange_s / timing.step_s) as u16 } else { 0 };
        exchange.saturating_add(self.steps.saturating_sub(exchange.min(self.ahead)))
    }

    /// The exponent `p` of the outer step, in eighths: `log₂(H·G/16) / 5`, from 0 to ¾. With few bytes per step, a number has grown
    /// for long before a member sends it, and other members would send the same later. So it must not be divided by all members.
    pub fn power_8(&self, fit: &Fit) -> u8 {
        let steps_per_byte = self.period().max(1) << self.group_log2;
        // Four times the logarithm, in integers.
        let quarters = u128::from(steps_per_byte).pow(4).ilog2();
        let quarters = quarters.saturating_sub(4 * u32::from(fit.power_from_log2));
        let is_dense = self.group_log2 <= fit.dense_group_log2;
        let most = if is_dense { fit.dense_power_8_max } else { fit.power_8_max };
        ((2 * quarters + 2) / u32::from(fit.power_doublings)).min(most.into()) as u8
    }

    /// The part of the learning rate that applies after this part of the round.
    pub fn rate_factor(&self, fit: &Fit, part: f64) -> f64 {
        let step = self.first_step as f64 + part * f64::from(self.steps);
        let (from, end) = (self.decay.from as f64, self.decay.end as f64);
        let warmup = u64::from(fit.warmup_steps).min(self.decay.end / 10).max(1) as f64;
        ((step + 1.0) / warmup).min((end - step) / (end - from).max(1.0)).clamp(0.0, 1.0)
    }

    /// Whether these numbers are possible in the run.
    pub fn is_plausible(&self, sparse: &Sparse) -> bool {
        self.first_step.saturating_add(self.steps.into()) <= sparse.steps
            && self.steps <= sparse.local_steps_max
            && self.group_log2 <= GROUP_LOG2_MAX
            && sparse.group_log2s(1).contains(&self.group_log2)
            && self.timing.is_plausible()
            && self.fragment.is_plausible()
            && self.fragment.frozen <= sparse.frozen
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The planner of a run with scripts.
    pub(in crate::sparse) fn planner(sparse: &Sparse) -> Planner<'_> {
        Planner {
            sparse,
            decay_from_permille: 700,
            earlier_steps: 0,
            time_limit_s: None,
            has_own_files: false,
            has_loss_reports: false,
            outlook: None,
            stretch: 1,
        }
    }

    /// The plan for a million parameters and four members, with steps of 0.1 s.
    fn plan(latency_s: f32, mbit: f32, sparse: &Sparse) -> Plan {
        let planner = planner(sparse);
        let timing = Timing { step_s: 0.1, latency_s, byte_s: 3.0 * 8e-6 / mbit };
        planner.next(&planner.first(1, 4), timing, 4)
    }

    fn sparse() -> Sparse {
        Sparse { local_steps: 4, ..Sparse::new(vec![1_000_000], 2000, false) }
    }

    #[test]
    fn a_faster_link_gets_shorter_rounds_or_more_bytes_and_members_wait_a_sixth() {
        let plans = [0.3, 1.0, 10.0, 100.0, 1000.0].map(|mbit| plan(0.05, mbit, &sparse()));
        assert!(plans.is_sorted_by(
            |slow, fast| slow.steps >= fast.steps && slow.group_log2 >= fast.group_log2
        ));
        assert_eq!([plans[0].group_log2, plans[4].group_log2], [6, 3]);
        for Plan { steps, group_log2, timing, .. } in plans {
            let exchange_s = timing.latency_s + timing.byte_s * (1_000_000 >> group_log2) as f32;
            assert!(exchange_s / (exchange_s + 0.1 * f32::from(steps)) < 0.17);
        }
    }

    #[test]
    fn with_overlap_exchanges_fit_into_rounds_and_a_fragment_is_back_before_half_of_its_period() {
        let sparse = Sparse { overlap: true, ..sparse() };
        for mbit in [0.3, 1.0, 10.0, 1000.0] {
            let (plan, waiting) = (plan(0.05, mbit, &sparse), plan(0.05, mbit, &self::sparse()));
            let delay = plan.timing.exchange_s(plan.record_len(&sparse)) / 0.1;
            assert!(
                delay <= f32::from(plan.ahead) && 2.0 * delay <= plan.period() as f32,
                "{plan:?}"
            );
            assert!(plan.period() << plan.group_log2 <= waiting.period() << waiting.group_log2);
        }
    }

    #[test]
    fn scripts_send_each_parameter_as_often_as_their_links_allow() {
        let sparse = Sparse {
            overlap: true,
            fit: Fit::of_scripts(),
            ..Sparse::new(vec![115_000], 600, false)
        };
        let planner = planner(&sparse);
        let [free, fast, slow, crawling] = [3.6e6, 120e3, 36e3, 1e3].map(|bytes_per_s| {
            let byte_s = 3.0 / bytes_per_s;
            let timing = Timing { step_s: 0.12, latency_s: 640.0 * byte_s, byte_s };
            planner.next(&planner.first(1, 4), timing, 4)
        });
        assert_eq!((free.period(), free.group_log2), (4, 2));
        assert_eq!((fast.period(), fast.group_log2), (4, 3));
        assert_eq!((slow.period(), slow.group_log2), (4, 5));
        assert!(!slow.is_too_slow && crawling.is_too_slow);
    }

    #[test]
    fn members_wait_if_the_whole_run_is_shorter_than_a_few_exchanges() {
        let plan = plan(300.0, 1000.0, &Sparse { overlap: true, ..sparse() });
        assert_eq!((plan.fragment, plan.ahead), (Fragment::WHOLE, 0));
    }

    #[test]
    fn a_link_can_be_too_slow_to_pay() {
        assert!(plan(0.05, 0.05, &sparse()).is_too_slow);
        assert!(!plan(0.05, 1.0, &sparse()).is_too_slow);
    }

    #[test]
    fn flags_fix_the_steps_or_the_groups() {
        let fixed = Sparse { local_steps: 15, local_steps_max: 15, ..sparse() };
        assert_eq!(
            [0.5, 100.0]
                .map(|mbit| (plan(0.05, mbit, &fixed).steps, plan(0.05, mbit, &fixed).group_log2)),
            [(15, 7), (15, 3)]
        );
        assert_eq!(plan(0.05, 1.0, &Sparse { group: Some(1), ..sparse() }).group_log2, 0);
    }

    #[test]
    fn false_times_move_nothing_beyond_the_honest_ones() {
        let timing = |time| Timing { step_s: time, latency_s: time, byte_s: time };
        for lie in [1e-9, 1e4, f32::NAN, -1.0] {
            let found = Timing::default().next(&[1.0, 2.0, 3.0, lie].map(timing), 1);
            assert!(
                [found.step_s, found.latency_s].iter().all(|time| (1.0..=3.0).contains(time)),
                "{lie}"
            );
        }
    }

    #[test]
    fn a_slow_link_shows_within_some_rounds_after_a_member_was_alone() {
        let (alone, linked) = (
            Timing { step_s: 0.1, latency_s: 1e-12, byte_s: 1e-12 },
            Timing { step_s: 0.1, latency_s: 0.2, byte_s: 1e-6 },
        );
        let found = (0..7).fold(alone, |timing, _| timing.next(&[linked], 0));
        assert!(found.latency_s > 0.15 && found.byte_s > 7e-7, "{found:?}");
    }

    #[test]
    fn the_exponent_follows_the_steps_per_byte() {
        let power_8 = |steps, group_log2| {
            Plan { steps, group_log2, ..plan(0.05, 1.0, &sparse()) }.power_8(&Fit::default())
        };
        assert_eq!([power_8(15, 5), power_8(4, 4), power_8(15, 0), power_8(1024, 7)], [6, 3, 0, 6]);
    }

    #[test]
    fn the_learning_rate_rises_stays_and_falls_to_zero() {
        let plan = Plan {
            first_step: 0,
            steps: 1000,
            decay: Decay { from: 700, end: 1000 },
            ..plan(0.05, 1.0, &sparse())
        };
        assert_eq!(
            [0.0, 0.5, 0.85, 1.0].map(|part| plan.rate_factor(&Fit::default(), part)),
            [0.05, 1.0, 0.5, 0.0]
        );
    }
}
