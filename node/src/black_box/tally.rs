//! Counts the pairs of a black box, and says when too many are dropped or draws. In a search, each
//! single call counts as a pair does.

use std::collections::VecDeque;

use tracing::warn;

use super::pool::Dropped;

/// Shares of pairs are judged from this number on.
const JUDGED_FROM: u64 = 100;

/// This number of dropped pairs in a row ends a run. One that has waited for the whole timeout counts for half of them.
const STREAK_MAX: u64 = 32;

/// The number of pairs of which the mean value is shown.
const RECENT: usize = 64;

/// What has come of the pairs of this process.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pairs: u64,
    pub(super) dropped: u64,
    draws: u64,
    streak: u64,
    recent: VecDeque<f64>,
    /// Whether calls come one by one.
    are_single: bool,
    /// The best value of a search.
    best: Option<f64>,
    /// Why the function is not called any more.
    pub(super) failure: Option<String>,
}

impl Tally {
    /// Counts a pair, or a single call.
    pub(super) fn note(&mut self, pair: &[Result<f64, Dropped>]) {
        self.pairs += 1;
        self.are_single = pair.len() == 1;
        match pair.iter().cloned().collect::<Result<Vec<f64>, Dropped>>() {
            Ok(values) => {
                self.streak = 0;
                self.draws += u64::from(matches!(values[..], [plus, minus] if plus == minus));
                let mean = values.iter().sum::<f64>() / values.len() as f64;
                if mean.is_finite() {
                    self.recent.push_front(mean);
                }
                self.recent.truncate(RECENT);
            }
            Err(dropped) => self.note_dropped(&dropped),
        }
        if self.pairs == JUDGED_FROM {
            self.warn_of_draws();
        }
    }

    pub(super) fn note_best(&mut self, value: f64) {
        self.best = Some(value);
    }

    /// What it counts, in words.
    fn counted(&self) -> &'static str {
        if self.are_single { "calls" } else { "pairs of calls" }
    }

    fn note_dropped(&mut self, Dropped { why, is_stuck, is_ambiguous }: &Dropped) {
        self.dropped += 1;
        self.streak += if *is_stuck { STREAK_MAX / 2 } else { 1 };
        let Tally { pairs, dropped, .. } = *self;
        if *is_ambiguous {
            self.failure.get_or_insert(format!("your function {why}"));
        } else if self.streak >= STREAK_MAX || (pairs >= JUDGED_FROM && 2 * dropped > pairs) {
            let which = if 2 * dropped > pairs { "most" } else { "all of the last" };
            let counted = self.counted();
            self.failure.get_or_insert(format!(
                "your function {why}, and {which} {counted} were dropped ({dropped} of {pairs}); let it return inf \
                 for parameters that it cannot take, or give them bounds"
            ));
        } else if dropped == 10_u64.pow(dropped.ilog10()) {
            let fate =
                if self.are_single { "call counts as bad" } else { "pair of calls is dropped" };
            warn!("your function {why}, so this {fate} ({dropped} of {pairs} so far)");
        }
    }

    fn warn_of_draws(&self) {
        let (draws, whole) = (self.draws, self.pairs - self.dropped);
        if whole > 0 && 20 * draws >= 19 * whole {
            warn!(
                "in {draws} of {whole} pairs, your function has returned the same number at both ends, so the run learns almost \
                 nothing; take a larger sigma"
            );
        }
    }

    /// Says what the user should know at the end.
    pub(super) fn conclude(&self) {
        if self.pairs < JUDGED_FROM {
            self.warn_of_draws();
        }
        if self.dropped > 0 && self.failure.is_none() {
            let Tally { dropped, pairs, .. } = *self;
            warn!("{dropped} of {pairs} {} were dropped on this machine", self.counted());
        }
    }

    /// The best value of a search. Until one is confirmed, the least of this node's last calls
    /// stands in for it.
    ///
    /// With pairs, it is the mean of the last ones. That costs no calls, but these were a probe's
    /// width away from the model.
    pub(super) fn recent(&self) -> f64 {
        let recent = self.recent.iter().copied();
        match self.best {
            Some(best) => best,
            None if self.are_single => recent.reduce(f64::min).unwrap_or(f64::NAN),
            None => recent.sum::<f64>() / self.recent.len() as f64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of pairs after which the run fails.
    fn failing(is_dropped: impl Fn(u64) -> bool, is_stuck: bool) -> Option<u64> {
        let (mut tally, dropped) =
            (Tally::default(), Dropped { why: "fails".into(), is_stuck, is_ambiguous: false });
        (1..=1000).find(|pair| {
            tally.note(&[Ok(1.0), if is_dropped(*pair) { Err(dropped.clone()) } else { Ok(2.0) }]);
            tally.failure.is_some()
        })
    }

    #[test]
    fn a_search_shows_its_least_call_until_one_is_confirmed() {
        let mut tally = Tally::default();
        for value in [5.0, 1.0, 9.0] {
            tally.note(&[Ok(value)]);
        }
        assert_eq!(tally.recent(), 1.0);
        tally.note_best(2.0);
        assert_eq!(tally.recent(), 2.0);
    }

    #[test]
    fn a_run_fails_only_if_most_pairs_or_all_new_ones_are_dropped() {
        assert_eq!(failing(|pair| pair % 5 < 2, false), None);
        assert_eq!(failing(|pair| pair % 5 < 3, false), Some(100));
        assert_eq!(failing(|pair| pair > 500, false), Some(532));
        assert_eq!(failing(|pair| pair > 500, true), Some(502));
    }
}
