//! MoNNA for SPSA: all members count, except those whose momenta most others oppose.
//!
//! A probe is mostly noise, and liars that copy the noise of some honest members become their nearest
//! neighbors. So nearness alone earns nothing here, and nobody is left out only because others are
//! nearer. A member is judged by its median neighbor, which liars cannot choose:
//!
//! ```text
//! cos_ij  = cosine of the momenta of i and j, over the slots that they share
//! score_i = the median of cos_ij; more than half of the others, and more than f, are no nearer
//! i is left out if  score_i < −chance  and  score_i < the usual score − margin
//! ```
//!
//! This acts within a few rounds on plain lies. [Ratings](crate::spsa::rating) find the others.
//!
//! Members with unlike rows agree only early in a run, and later a liar looks like one of them. So
//! [the sum of its scores](Reputation::totals) is kept, each weighted by how much there was to
//! agree on. Scores far below the usual one count in any case. A member is also left out while
//! that sum is clearly negative.

use super::sums::Window;
use super::trust::AVERAGING_CLIP;
use super::{Aggregator, Choice, Limits, Mean, Momenta, Reputation, upper_median};
use crate::base::id::Origin;

/// The standard deviation of the cosine of two unrelated minibatches' gradients. More slots do not lower it.
const MINIBATCH_DEVIATION: f64 = 0.3;

/// The median of many cosines is surer than one of them. Beyond this number of other members, its
/// variance counts as falling with their number.
const FEW_OTHERS: f64 = 9.0;

/// Members with unlike rows oppose each other a little. A liar does so by this much more than is usual.
const MARGIN: f64 = 0.15;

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

/// Momentum, and averaging with the neighbors that most members accept.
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
        Some(AVERAGING_CLIP)
    }

    /// A slot that has lost members is noisier than the others. Dividing by the root of their number
    /// gives all slots the same noise, and the update is normalized anyway.
    #[inline]
    fn combine(&self, values: &[(Origin, f64)], weights: &[f64], limits: Limits) -> Option<f64> {
        let members: f64 = values.iter().map(|(origin, _)| weights[origin.index()]).sum();
        Some(Mean.combine(values, weights, limits)? * members.sqrt())
    }

    fn choose(&self, momenta: &Momenta<'_>, faulty: usize) -> Choice {
        let window = Window::new(momenta);
        let members = window.members();
        let mut trust = vec![0.0; window.origins];
        let mut opposed = Vec::new();
        for &member in &members {
            let Some(neighbor) = median_neighbor(&window, member, &members, faulty) else {
                continue;
            };
            trust[member] = window.correlation(member, neighbor);
            let rounds = momenta.rounds_of(member).min(momenta.rounds_of(neighbor));
            let slots = window.slots[member * window.origins + neighbor];
            let of_pair = MINIBATCH_DEVIATION * MINIBATCH_DEVIATION / rounds + 1.0 / slots;
            let chance = (of_pair * median_variance(members.len())).sqrt();
            if trust[member] < -chance {
                opposed.push(member);
            }
        }
        let usual = upper_median(members.iter().map(|&member| trust[member])).unwrap_or(0.0);
        opposed.retain(|&member| trust[member] < usual - MARGIN);
        opposed.sort_by(|&a, &b| trust[a].total_cmp(&trust[b]));
        let known = long_opposed(&members, momenta.reputation);
        opposed.retain(|member| !known.contains(member));
        opposed.splice(..0, known);
        // Members that are away cannot outvote anybody.
        opposed.truncate(faulty.min(members.len().saturating_sub(1) / 2));
        let mut weights = vec![0.0; window.origins];
        for member in members {
            weights[member] = if opposed.contains(&member) { 0.0 } else { 1.0 };
        }
        Choice { weights, trust }
    }
}

/// The variance of a score in a run with this number of `members`, as a share of one cosine's.
fn median_variance(members: usize) -> f64 {
    (FEW_OTHERS / members.saturating_sub(1) as f64).min(1.0)
}

/// The members whose `totals` are too low, from the lowest on.
fn long_opposed(members: &[usize], totals: &[Option<f64>]) -> Vec<usize> {
    let total = |member: usize| totals.get(member).copied().flatten().unwrap_or(0.0);
    let mut opposed = members.to_vec();
    opposed.retain(|&member| total(member) < TOTAL_MIN);
    opposed.sort_by(|&a, &b| total(a).total_cmp(&total(b)));
    opposed
}

/// The member that is nearer than half of the others, and than `faulty` of them. `None` if the member
/// shares slots with too few.
fn median_neighbor(
    window: &Window,
    member: usize,
    members: &[usize],
    faulty: usize,
) -> Option<usize> {
    let shares = |other: &usize| window.slots[member * window.origins + other] > 0.0;
    let met = members.iter().copied().filter(|other| *other != member && shares(other));
    let mut met = Vec::from_iter(met.map(|other| (window.correlation(member, other), other)));
    met.sort_by(|a, b| a.0.total_cmp(&b.0));
    // In a large run, a member meets only some of the others. They stand for all.
    let liars = faulty * met.len() / (members.len() - 1).max(1);
    Some(met.get(liars.max(met.len() / 2))?.1)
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
        long_opposed(&[0, 1, 2, 3], &reputation.totals())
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
            long_opposed(&Vec::from_iter(0..members), &reputation.totals())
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
