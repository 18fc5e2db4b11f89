//! A call that other members repeat, and the verdict on it.
//!
//! One repetition that agrees ends a usual audit. A best value and a disputed one need more members
//! than may lie, and these must have the exact value.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::call::Call;
use super::plan::Estimate;
use crate::base::id::Origin;

/// Machines compute with different precision. So their values may differ by this part of the value,
/// and by this part of the usual differences between values. Both are guesses.
const VALUE_TOLERANCE: f64 = 0.002;
const SPREAD_TOLERANCE: f64 = 0.01;

/// Another member is asked once one has not answered for this number of heights.
const WAIT_HEIGHTS: u64 = 16;

/// Whether two machines' values differ by more than rounding, where values are usually a `spread`
/// apart. A call that gave no number proves nothing.
pub fn differ(a: f64, b: f64, spread: f64) -> bool {
    (a - b).abs() > VALUE_TOLERANCE * a.abs().min(b.abs()) + SPREAD_TOLERANCE * spread
}

/// A member that was asked to repeat a call.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
struct Witness {
    member: Origin,
    /// The height that has asked it.
    since: u64,
    answer: Answer,
}

#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
enum Answer {
    Awaited,
    Failed,
    Value(f64),
}

/// A call under audit.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Case {
    pub(super) call: Arc<Call>,
    /// Whether the call would be the run's result.
    pub(super) is_best: bool,
    /// How far the values of its time were apart.
    spread: f64,
    witnesses: Vec<Witness>,
}

/// Who can repeat calls in a height.
pub(super) struct Bench<'a> {
    pub height: u64,
    /// The members that work, in order.
    pub members: &'a [Origin],
    /// How many of them may lie.
    pub faulty: usize,
}

/// What has come of a case.
#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    /// So many further members are needed. Zero means that answers are awaited.
    Open(usize),
    /// The function has this value there.
    Value(f64),
    /// Nobody is left to ask.
    Unclear,
}

impl Case {
    pub(super) fn new(call: Arc<Call>, is_best: bool, spread: f64) -> Case {
        Case { call, is_best, spread, witnesses: Vec::new() }
    }

    /// The number by which a repetition names it.
    pub fn serial(&self) -> u64 {
        self.call.serial
    }

    /// Its point.
    pub fn point(&self) -> &[f64] {
        &self.call.point
    }

    /// The seed that the function gets.
    pub fn seed(&self) -> u32 {
        self.call.seed
    }

    /// Whether a member is to repeat it.
    pub fn awaits(&self, member: Origin) -> bool {
        self.witnesses.iter().any(|it| it.member == member && it.answer == Answer::Awaited)
    }

    /// Takes a member's value, if it was asked.
    pub(super) fn hear(&mut self, member: Origin, value: f64) {
        let is_awaited = |it: &&mut Witness| it.member == member && it.answer == Answer::Awaited;
        if let Some(witness) = self.witnesses.iter_mut().find(is_awaited) {
            witness.answer =
                Estimate::exact(value).map_or(Answer::Failed, |_| Answer::Value(value));
        }
    }

    pub(super) fn forget(&mut self, member: Origin) {
        self.witnesses.retain(|witness| witness.member != member);
    }

    /// The members that were not asked yet, in the order in which they will be. The caller is last.
    fn unasked(&self, bench: &Bench<'_>) -> Vec<Origin> {
        let mut members = bench.members.to_vec();
        members.rotate_left(bench.height as usize % bench.members.len().max(1));
        members.retain(|member| self.witnesses.iter().all(|it| it.member != *member));
        members.sort_by_key(|member| *member == self.call.member);
        members
    }

    /// Asks up to this `count` of further members, and returns how many.
    pub(super) fn ask(&mut self, bench: &Bench<'_>, count: usize) -> usize {
        let before = self.witnesses.len();
        let witness = |member| Witness { member, since: bench.height, answer: Answer::Awaited };
        self.witnesses.extend(self.unasked(bench).into_iter().take(count).map(witness));
        self.witnesses.len() - before
    }

    /// All that members have said of the value, the caller first.
    pub(super) fn testimonies(&self) -> impl Iterator<Item = (Origin, Estimate)> + Clone {
        let repeated = self.witnesses.iter().filter_map(|witness| match witness.answer {
            Answer::Value(value) => Some((witness.member, Estimate::exact(value)?)),
            Answer::Awaited | Answer::Failed => None,
        });
        self.call.estimate.map(|it| (self.call.member, it)).into_iter().chain(repeated)
    }

    /// Whether an estimate may be of this `value`.
    pub(super) fn agrees(&self, Estimate { value: said, error }: Estimate, value: f64) -> bool {
        !differ(value.max(said - error).min(said + error), value, self.spread)
    }

    /// The exact value of each member that has given one, from the lowest on.
    fn exact_values(&self) -> Vec<f64> {
        let mut exact: Vec<_> = self.testimonies().filter(|(_, it)| it.error == 0.0).collect();
        exact.sort_by_key(|(member, _)| *member);
        exact.dedup_by_key(|(member, _)| *member);
        let mut values: Vec<f64> = exact.into_iter().map(|(_, it)| it.value).collect();
        values.sort_by(f64::total_cmp);
        values
    }

    pub(super) fn verdict(&self, bench: &Bench<'_>) -> Verdict {
        let values = self.exact_values();
        let median = values.get(values.len() / 2).copied();
        let backers = |value| self.testimonies().filter(move |(_, it)| self.agrees(*it, value));
        let count = self.testimonies().count();
        let is_disputed = median.is_some_and(|value| backers(value).count() < count);
        if !is_disputed
            && !self.is_best
            && count > 1
            && let Some(value) = median
        {
            return Verdict::Value(value);
        }
        let needed = if is_disputed || self.is_best { bench.faulty + 1 } else { 1 };
        let needed = needed.max(if is_disputed { 2 } else { 1 });

        // Values that only agree could be a liar's, so they need a majority of all that were asked.
        let equal = values.chunk_by(|a, b| a == b).max_by_key(|run| run.len()).unwrap_or_default();
        if equal.len() >= needed && (is_disputed || self.is_best) {
            return Verdict::Value(equal[0]);
        }
        let is_awaited = |witness: &&Witness| {
            witness.answer == Answer::Awaited
                && bench.members.contains(&witness.member)
                && bench.height < witness.since + WAIT_HEIGHTS
        };
        let awaited = self.witnesses.iter().filter(is_awaited).count();
        let is_exhausted = awaited == 0 && self.unasked(bench).is_empty();
        let near =
            |value: f64| values.iter().filter(|it| !differ(**it, value, self.spread)).count();
        if let Some(value) = median.filter(|value| near(*value) >= needed.max(2))
            && (values.len() >= 2 * needed - 1 || is_exhausted)
        {
            return Verdict::Value(value);
        }
        if !is_exhausted {
            return Verdict::Open(
                needed.saturating_sub(equal.len()).max(1).saturating_sub(awaited),
            );
        }
        self.value_of_senior(bench).map_or(Verdict::Unclear, Verdict::Value)
    }

    /// Two members have no majority. If the caller gets its own value again, their functions differ,
    /// and that of the earlier member counts.
    fn value_of_senior(&self, bench: &Bench<'_>) -> Option<f64> {
        let (&[senior, _], 0) = (bench.members, bench.faulty) else { return None };
        let repeated = |member| self.testimonies().skip(1).find(|it| it.0 == member).map(|it| it.1);
        let again = repeated(self.call.member)?;
        self.agrees(self.call.estimate?, again.value).then_some(repeated(senior)?.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict on a call of member 1 with the value 5, and the number of repetitions. The others
    /// get the values of `functions`, where NaN is a failure.
    fn decided(functions: &[f64], is_best: bool, error: f64) -> (Verdict, usize) {
        let members: Vec<Origin> = (0..functions.len() as u16).map(Origin).collect();
        let bench = Bench { height: 0, members: &members, faulty: (members.len() - 1) / 3 };
        let call = Call {
            serial: 1,
            member: Origin(1),
            seed: 0,
            drawn: Vec::new(),
            point: Vec::new(),
            estimate: Some(Estimate { value: 5.0, error }),
            guess: None,
        };
        let mut case = Case::new(Arc::new(call), is_best, 1.0);
        while let Verdict::Open(count) = case.verdict(&bench) {
            assert!(case.ask(&bench, count) > 0);
            for (member, value) in members.iter().zip(functions) {
                case.hear(*member, *value);
            }
        }
        (case.verdict(&bench), case.witnesses.len())
    }

    #[test]
    fn one_repetition_clears_a_usual_call_and_a_best_one_needs_more_than_may_lie() {
        assert_eq!(decided(&[5.0; 7], false, 0.0), (Verdict::Value(5.0), 1));
        assert_eq!(decided(&[5.3; 7], false, 0.5), (Verdict::Value(5.3), 1));
        assert_eq!(decided(&[5.0; 7], true, 0.0), (Verdict::Value(5.0), 2));
        assert_eq!(decided(&[5.3; 7], true, 0.5), (Verdict::Value(5.3), 3));
    }

    #[test]
    fn liars_neither_confirm_a_false_value_nor_refute_a_true_one() {
        assert_eq!(decided(&[5.0, 5.0, 9.0, 9.0, 9.0, 9.0, 9.0], true, 0.0).0, Verdict::Value(9.0));
        assert_eq!(
            decided(&[9.0, 5.0, 9.0, 5.0, 5.0, 5.0, 5.0], false, 0.0).0,
            Verdict::Value(5.0)
        );
        assert_eq!(decided(&[5.001, 5.0, 5.0, 5.0], true, 0.0).0, Verdict::Value(5.0));
        let infinite = f64::INFINITY;
        assert_eq!(decided(&[infinite, 5.0, infinite], false, 0.0).0, Verdict::Value(infinite));
    }

    #[test]
    fn machines_that_round_otherwise_confirm_their_median() {
        assert_eq!(decided(&[5.001, 5.0, 5.002, 4.999], true, 0.0), (Verdict::Value(5.001), 2));
    }

    #[test]
    fn of_two_functions_the_first_members_counts_and_noise_or_failures_prove_nothing() {
        assert_eq!(decided(&[9.0, 5.0], false, 0.0), (Verdict::Value(9.0), 2));
        assert_eq!(decided(&[9.0, 7.0], false, 0.0).0, Verdict::Unclear);
        assert_eq!(decided(&[9.0, 7.0, 3.0, 1.0], false, 0.0).0, Verdict::Unclear);
        assert_eq!(decided(&[f64::NAN, 5.0, f64::NAN, f64::NAN], true, 0.0).0, Verdict::Unclear);
    }

    #[test]
    fn only_rounding_may_set_two_machines_apart() {
        for (own, theirs, spread, is_other) in [
            (75.0, 75.1, 1.0, false),
            (75.0, 76.0, 1.0, true),
            (1e-9, 0.0, 1.0, false),
            (1e-9, 2e-9, 1e-9, true),
            (f64::INFINITY, 75.0, 1.0, true),
            (f64::INFINITY, f64::INFINITY, 1.0, false),
            (f64::NAN, 75.0, 1.0, false),
        ] {
            assert_eq!(differ(own, theirs, spread), is_other, "{own} and {theirs}");
        }
    }
}
