//! Weighted sums of the [cosines](super::cosines). Some runs of protocols 24 and 25 have only these, and no long means.
//!
//! Members with unlike rows agree only early in a run, and later a liar looks like one of them. So
//! [the sum of its scores](Reputation::totals) is kept, each weighted by how much there was to
//! agree on. Scores far below the usual one count in any case. A member is also left out while
//! that sum is clearly negative.

use super::cosines::{self, Cosines, median_variance};
use super::{Aggregator, Choice, Combination, Momenta, Reputation, upper_median};

/// The lowest sum of weighted scores with which a member counts: four rounds against an agreement of 0.1.
const TOTAL_MIN: f64 = -0.04;

/// Sums stay within these limits, so that they soon follow a member that stops lying, or begins to.
const TOTAL_FLOOR: f64 = -0.3;
const TOTAL_CEILING: f64 = 0.5;

/// What remains of a negative sum after a round. A positive one does not fade, because it has to
/// outlast the noise of the rounds near the optimum.
const DECAY: f64 = 0.995;

/// Liars can keep the others from agreeing at all. So the part of a score that lies far below zero,
/// and below the usual score, always counts with this weight. Its margin allows for unlike rows, and
/// for the noise of a score among few members.
const PLAIN_MARGIN: f64 = 0.1;
const PLAIN_NOISE: f64 = 0.1;
const PLAIN_WEIGHT: f64 = 0.3;

/// [`Cosines`], with weighted sums of scores instead of their long means.
pub struct Opposition;

impl Opposition {
    /// Adds the scores of a certified round to the members' sums. Their weight is the best score that
    /// `faulty` liars cannot have chosen, plus a fixed one for a plain lie.
    pub fn remember(reputation: &mut Reputation, scores: &[f64], faulty: usize) {
        let mut sorted = scores.to_vec();
        sorted.sort_by(|a, b| b.total_cmp(a));
        let agreement = sorted.get(faulty).map_or(0.0, |score| score.max(0.0));
        // A score is exactly zero if its member is away.
        let present = || scores.iter().copied().filter(|score| *score != 0.0);
        let usual = upper_median(present()).unwrap_or(0.0);
        let margin = PLAIN_MARGIN + PLAIN_NOISE * median_variance(present().count()).sqrt();
        for (total, &score) in reputation.totals_mut(scores.len()).zip(scores) {
            let plain = (score - usual.min(0.0) + margin).min(0.0);
            let sum = total.max(DECAY * *total) + agreement * score + PLAIN_WEIGHT * plain;
            *total = sum.clamp(TOTAL_FLOOR, TOTAL_CEILING);
        }
    }
}

impl Aggregator for Opposition {
    fn uses_window(&self) -> bool {
        true
    }

    fn clip(&self) -> Option<f64> {
        Cosines::USUAL.clip()
    }

    fn combination(&self) -> Combination {
        Cosines::USUAL.combination()
    }

    fn choose(&self, momenta: &Momenta<'_>, faulty: usize) -> Choice {
        cosines::choose(momenta, faulty, |_| TOTAL_MIN, 0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{gradient, momenta, round};
    use super::*;

    /// The weights of five honest members and two that send a `lie` of the honest values, after ten rounds.
    fn weights(seed: u64, noise: f64, lie: fn(&[f64], f64) -> f64) -> Vec<f64> {
        let of_round = |number| {
            let mut values = gradient(7, noise, 10 * seed + number);
            for slot in &mut values {
                let (honest, liars) = slot.split_at_mut(5);
                for own in liars {
                    *own = lie(honest, *own);
                }
            }
            round(&Vec::from_iter(values.iter().map(Vec::as_slice)))
        };
        let rounds = Vec::from_iter((0..10).map(of_round));
        Opposition.choose(&momenta(&Vec::from_iter(&rounds), 7), 2).weights
    }

    #[test]
    fn members_that_flip_their_signs_get_no_weight() {
        for seed in 0..10 {
            assert_eq!(weights(seed, 1.5, |_, own| -own), [1.0, 1.0, 1.0, 1.0, 1.0, 0.0, 0.0]);
        }
    }

    /// The members that are left out after some periods, each with its scores and its rounds.
    fn remembered(periods: &[([f64; 4], usize)]) -> Vec<usize> {
        let mut reputation = Reputation::default();
        for (scores, rounds) in periods {
            for _ in 0..*rounds {
                Opposition::remember(&mut reputation, scores, 1);
            }
        }
        cosines::long_opposed(&[0, 1, 2, 3], &reputation.totals(), |_| TOTAL_MIN)
    }

    #[test]
    fn early_agreement_outlasts_late_noise() {
        let noise = ([0.1, 0.1, 0.0, -0.1], 20);
        assert_eq!(remembered(&[noise]), [3]);
        assert!(remembered(&[([0.2; 4], 20), ([0.0; 4], 1000), noise]).is_empty());
    }

    #[test]
    fn a_plain_lie_is_remembered_without_any_agreement_but_not_for_ever() {
        let lie = ([-0.05, -0.05, -0.05, -0.5], 10);
        assert_eq!(remembered(&[lie, ([0.0; 4], 100)]), [3]);
        assert!(remembered(&[lie, ([0.1; 4], 30)]).is_empty());
    }

    #[test]
    fn a_smaller_lie_is_plain_among_many_members() {
        let left_out = |members: usize| {
            let mut reputation = Reputation::default();
            let mut scores = vec![-0.05; members];
            scores[0] = -0.22;
            for _ in 0..20 {
                Opposition::remember(&mut reputation, &scores, members / 4);
            }
            cosines::long_opposed(&Vec::from_iter(0..members), &reputation.totals(), |_| TOTAL_MIN)
        };
        assert_eq!((left_out(10), left_out(40)), (vec![], vec![0]));
    }

    #[test]
    fn members_that_are_away_do_not_make_the_usual_score() {
        assert!(remembered(&[([-0.3, -0.3, 0.0, 0.0], 100)]).is_empty());
    }

    #[test]
    fn liars_that_copy_some_members_and_oppose_the_others_take_no_honest_weight() {
        let lies: [fn(&[f64], f64) -> f64; 3] = [
            |_, own| own,
            |honest, _| honest[..3].iter().sum::<f64>() - 2.7 * (honest[3] + honest[4]),
            |honest, _| honest[1..].iter().sum::<f64>() - 4.0 * honest[0],
        ];
        for (seed, lie) in (0..10).flat_map(|seed| lies.map(|lie| (seed, lie))) {
            assert_eq!(weights(seed, 4.0, lie)[..5], [1.0; 5], "seed {seed}");
        }
    }
}
