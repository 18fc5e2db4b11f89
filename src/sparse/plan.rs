//! The plan of a round: how many steps members take, and how many parameters share a byte.
//!
//! Members report how long a step, a decision and a byte of their records take. For each group size `G`, the medians give the
//! number of steps `H` with which members wait a sixth of the time. Both long rounds and large groups make members drift apart. The
//! plan weighs this *staleness* against the time that members wait:
//!
//! ```text
//! H · (1 + (G/48)²)        with the usual fit: groups of 32 cost as much as 1.4 times the steps, groups of 128 as 8 times
//! ```

use bincode::{Decode, Encode};

use super::codec::GROUP_LOG2_MAX;
use super::fit::Fit;
use super::settings::Sparse;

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
    /// `H`. A slower member takes fewer steps.
    pub steps: u16,
    /// Binary logarithm of `G`.
    pub group_log2: u8,
    /// The steps over which the learning rate falls.
    pub decay: Decay,
    /// The times that it is made for.
    pub timing: Timing,
    /// Whether exchanges take so long that one machine alone would do as well.
    pub is_too_slow: bool,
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
    /// The time after which the run ends.
    pub time_limit_s: Option<f64>,
    /// Whether each member brings a file of rows.
    pub has_own_files: bool,
}

impl Planner<'_> {
    /// The plan of one of the first two rounds, for which no times are known.
    pub fn first(&self, round: u64, senders: usize) -> Plan {
        let sparse = self.sparse;
        let first_step = (round * u64::from(sparse.local_steps)).min(sparse.steps);
        let groups = sparse.group_log2s(senders);
        Plan {
            first_step,
            steps: (sparse.steps - first_step).min(sparse.local_steps.into()) as u16,
            group_log2: (sparse.fit.first_group_log2 + u8::from(senders > 8))
                .clamp(*groups.start(), *groups.end()),
            decay: self.decay(sparse.steps),
            timing: Timing::default(),
            is_too_slow: false,
        }
    }

    /// The plan of the round after `before`, as if the run had no end. [`Planner::ending`] completes it.
    pub fn next(&self, before: &Plan, timing: Timing, senders: usize) -> Plan {
        let Planner { sparse, has_own_files, .. } = *self;
        let fit = &sparse.fit;
        let [step_s, latency_s, byte_s] =
            [timing.step_s, timing.latency_s, timing.byte_s].map(f64::from);
        let first_step = before.first_step + u64::from(before.steps);
        let next = Plan { first_step, timing, ..*before };
        if step_s == 0.0 || latency_s == 0.0 {
            return Plan { steps: sparse.local_steps, ..next };
        }
        let run_steps = self
            .time_limit_s
            .map_or(f64::INFINITY, |limit_s| limit_s / step_s)
            .min(sparse.steps as f64);
        let least = f64::from(sparse.local_steps);
        let rounds_min = if has_own_files { fit.own_files_rounds_min } else { fit.rounds_min };
        let most =
            (run_steps / f64::from(rounds_min)).floor().clamp(least, sparse.local_steps_max.into());
        let choice = |group_log2: u8| {
            let exchange_s = latency_s + byte_s * sparse.record_len(group_log2) as f64;
            let needed = (fit.work_per_wait * exchange_s / step_s).ceil().max(least);
            let squared = f64::from(1_u32 << (2 * group_log2));
            let staleness = needed * (1.0 + squared / (fit.doubling_group * fit.doubling_group));
            // Members with own files join for the others' rows.
            let is_too_slow = !has_own_files
                && senders > 1
                && needed > least
                && fit.paying_stalenesses * staleness > run_steps;
            let steps = needed.min(most);
            let slowdown = 1.0 + exchange_s / (steps * step_s);
            let cost =
                (0..fit.staleness_root).fold(staleness * steps / needed, |cost, _| cost * slowdown);
            (cost, Plan { steps: steps as u16, group_log2, is_too_slow, ..next })
        };
        sparse
            .group_log2s(senders)
            .map(choice)
            .min_by(|a, b| a.0.total_cmp(&b.0))
            .map_or(next, |(_, plan)| plan)
    }

    /// A plan in a run that has at most `rounds` more, with this one. If the loss `is_flat`, the learning rate falls from now on.
    pub fn ending(&self, plan: Plan, rounds: u64, is_flat: bool) -> Plan {
        let end = plan.first_step.saturating_add(rounds.saturating_mul(plan.steps.into()));
        let Decay { from, end } = self.decay(end.min(self.sparse.steps));
        let from = if is_flat { from.min(plan.decay.from).min(plan.first_step) } else { from };
        Plan {
            steps: end.saturating_sub(plan.first_step).min(plan.steps.into()) as u16,
            decay: Decay { from, end },
            ..plan
        }
    }

    fn decay(&self, end: u64) -> Decay {
        Decay { from: end * u64::from(self.decay_from_permille) / 1000, end }
    }
}

impl Plan {
    /// How long this round takes with these times, exchange included, in steps.
    pub fn duration(&self, sparse: &Sparse, timing: Timing) -> u16 {
        let exchange_s = timing.exchange_s(sparse.record_len(self.group_log2));
        self.steps.saturating_add(if timing.step_s > 0.0 {
            (exchange_s / timing.step_s) as u16
        } else {
            0
        })
    }

    /// The exponent `p` of the outer step, in eighths: usually `log₂(H·G/16) / 5`, from 0 to ¾. With few bytes per step, a number has grown
    /// for long before a member sends it, and other members would send the same later. So it must not be divided by all members.
    pub fn power_8(&self, fit: &Fit) -> u8 {
        let steps_per_byte = u64::from(self.steps.max(1)) << self.group_log2;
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
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The plan for a million parameters and four members, with steps of 0.1 s.
    fn plan(latency_s: f32, mbit: f32, sparse: &Sparse) -> Plan {
        let planner =
            Planner { sparse, decay_from_permille: 700, time_limit_s: None, has_own_files: false };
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
