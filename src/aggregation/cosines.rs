//! The test of SPSA within rounds: all members count, except those that most others oppose.
//!
//! A probe is mostly noise, and liars that copy the noise of some honest members become their nearest
//! neighbors. So nearness alone earns nothing here. A member is judged by its median neighbor, which
//! liars cannot choose:
//!
//! ```text
//! cos_ij  = cosine of the last records of i and j, over the slots that they share
//! score_i = the median of cos_ij; more than half of the others, and more than f, are no nearer
//! i is left out if  score_i < −chance  and  score_i < the usual score − margin
//! ```
//!
//! This finds a plain lie in its first round. A member is also left out while the long mean of its scores
//! is far below the usual one. That finds liars that stay just above zero. Near the optimum, honest members
//! hardly agree, and a plain liar would return. So [the weighted sum of its scores](super::opposition) must not
//! be too low either.

use super::opposition::Opposition;
use super::sums::Window;
use super::trust::AVERAGING_CLIP;
use super::{Aggregator, Choice, Combination, Momenta, Reputation, upper_median};
use crate::base::id::Origin;

/// The standard deviation of the cosine of two unrelated minibatches' gradients. More slots do not lower it.
const MINIBATCH_DEVIATION: f64 = 0.3;

/// The median of many cosines is surer than one of them. Beyond this number of other members, its
/// variance counts as falling with their number.
const FEW_OTHERS: f64 = 9.0;

/// Members with unlike rows oppose each other a little. A liar does so by this much more than is usual.
const MARGIN: f64 = 0.15;

/// What remains of a long mean after a round. It finds a member that turns within about 20 rounds.
const DECAY: f64 = 0.97;

/// A long mean has less noise than a score, so half of the margin is enough.
const LONG_MARGIN: f64 = MARGIN / 2.0;

/// A member needs this part of the usual long mean. A distant member has about half.
const AGREEMENT_MIN: f64 = 0.3;

/// The lowest weighted sum with which a member counts. It only has to keep plain liars out, so it is lower than
/// [`Opposition`]'s own, which honest members with tiny shards sometimes fall below.
const TOTAL_MIN: f64 = -0.1;

/// A sum that falls below that drops by this much more. Otherwise a liar would return by chance, once there is little to agree on.
const TOTAL_DROP: f64 = 0.06;

/// Leaves out the members that most others oppose, and averages the rest.
pub struct Cosines {
    /// The cosine of a pair with fewer common slots than this shrinks in proportion.
    pair_slots: f64,
}

impl Cosines {
    /// Many members share only a slot or two, whose cosine is near ±1 by chance.
    pub const USUAL: Cosines = Cosines { pair_slots: 8.0 };

    /// With few probes on few rows, honest members agree by less than the margins, and liars could
    /// frame one. So a cosine counts fully only once its noise is a third of the margin.
    pub const OF_SHORT_RECORDS: Cosines = Cosines { pair_slots: 9.0 / (MARGIN * MARGIN) };

    /// Whether a member's long mean has begun to fall behind, so that it has time to mend its records.
    pub fn doubts(means: &[Option<f64>], member: Origin) -> bool {
        let usual = upper_median(means.iter().flatten().copied()).unwrap_or(0.0);
        let mean = means.get(member.index()).copied().flatten();
        mean.is_some_and(|mean| mean < usual - LONG_MARGIN / 2.0)
    }

    /// Adds the scores of a certified round to the members' weighted sums and long means. The mean of a member
    /// that comes late begins at the usual one.
    pub fn remember(reputation: &mut Reputation, scores: &[f64], faulty: usize) {
        let before = Vec::from_iter(reputation.totals_mut(scores.len()).map(|total| *total));
        Opposition::remember(reputation, scores, faulty);
        for (total, before) in reputation.totals_mut(scores.len()).zip(before) {
            if *total < TOTAL_MIN && before >= TOTAL_MIN {
                *total -= TOTAL_DROP;
            }
        }
        let means = reputation.long_means();
        let usual = upper_median(means.iter().flatten().copied()).unwrap_or(0.0);
        // A score is exactly zero if its member is away.
        for (member, score) in scores.iter().enumerate().filter(|(_, score)| **score != 0.0) {
            let before = means[member].unwrap_or(usual);
            reputation.set_long_mean(member, DECAY * before + (1.0 - DECAY) * score);
        }
    }

    /// The long means by which members are weighed. One whose weighted sum is too low gets the lowest possible.
    pub fn means(reputation: &Reputation) -> Vec<Option<f64>> {
        let both = reputation.long_means().into_iter().zip(reputation.totals());
        both.map(|(mean, total)| if total < Some(TOTAL_MIN) { Some(-1.0) } else { mean }).collect()
    }
}

impl Aggregator for Cosines {
    fn uses_window(&self) -> bool {
        true
    }

    fn clip(&self) -> Option<f64> {
        Some(AVERAGING_CLIP)
    }

    fn combination(&self) -> Combination {
        Combination::EvenNoise
    }

    fn choose(&self, momenta: &Momenta<'_>, faulty: usize) -> Choice {
        choose(momenta, faulty, least_long_mean, self.pair_slots)
    }
}

/// The lowest long mean with which a member counts. If the `usual` member agrees with nobody, as on
/// tiny shards near the optimum, honest members oppose each other, and need the whole margin.
fn least_long_mean(usual: f64) -> f64 {
    let margin = if usual > LONG_MARGIN / 2.0 { LONG_MARGIN } else { MARGIN };
    (usual - margin).min(AGREEMENT_MIN * usual)
}

/// Weighs the members. `least_reputation` is the lowest one with which a member counts, given the usual one.
/// The cosines of pairs with fewer than `pair_slots` shared slots shrink.
pub(super) fn choose(
    momenta: &Momenta<'_>,
    faulty: usize,
    least_reputation: fn(f64) -> f64,
    pair_slots: f64,
) -> Choice {
    let window = Window::new(momenta);
    let cosine = |a, b| match window.shared(a, b) {
        slots if slots < pair_slots => window.correlation(a, b) * slots / pair_slots,
        _ => window.correlation(a, b),
    };
    let members = window.members();
    let mut trust = vec![0.0; window.origins];
    let mut opposed = Vec::new();
    for &member in &members {
        let Some(neighbor) = median_neighbor(&window, cosine, member, &members, faulty) else {
            continue;
        };
        trust[member] = cosine(member, neighbor);
        let rounds = momenta.rounds_of(member).min(momenta.rounds_of(neighbor));
        let slots = window.shared(member, neighbor);
        let of_pair = MINIBATCH_DEVIATION * MINIBATCH_DEVIATION / rounds + 1.0 / slots;
        let chance = (of_pair * median_variance(members.len())).sqrt();
        if trust[member] < -chance {
            opposed.push(member);
        }
    }
    let usual = upper_median(members.iter().map(|&member| trust[member])).unwrap_or(0.0);
    opposed.retain(|&member| trust[member] < usual - MARGIN);
    opposed.sort_by(|&a, &b| trust[a].total_cmp(&trust[b]));
    let known = long_opposed(&members, momenta.reputation, least_reputation);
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

/// The variance of a score in a run with this number of `members`, as a share of one cosine's.
pub(super) fn median_variance(members: usize) -> f64 {
    (FEW_OTHERS / members.saturating_sub(1) as f64).min(1.0)
}

/// The members whose `totals` are too low, from the lowest on.
pub(super) fn long_opposed(
    members: &[usize],
    totals: &[Option<f64>],
    least: fn(f64) -> f64,
) -> Vec<usize> {
    let total = |member: &usize| Some((totals.get(*member).copied()??, *member));
    let mut opposed = Vec::from_iter(members.iter().filter_map(total));
    let least = least(upper_median(opposed.iter().map(|(total, _)| *total)).unwrap_or(0.0));
    opposed.retain(|(total, _)| *total < least);
    opposed.sort_by(|a, b| a.0.total_cmp(&b.0));
    opposed.into_iter().map(|(_, member)| member).collect()
}

/// The member that is nearer than half of the others, and than `faulty` of them. `None` if the member
/// shares slots with too few.
fn median_neighbor(
    window: &Window,
    cosine: impl Fn(usize, usize) -> f64,
    member: usize,
    members: &[usize],
    faulty: usize,
) -> Option<usize> {
    let shares = |other: &usize| window.shared(member, *other) > 0.0;
    let met = members.iter().copied().filter(|other| *other != member && shares(other));
    let mut met = Vec::from_iter(met.map(|other| (cosine(member, other), other)));
    met.sort_by(|a, b| a.0.total_cmp(&b.0));
    // In a large run, a member meets only some of the others. They stand for all.
    let liars = faulty * met.len() / (members.len() - 1).max(1);
    Some(met.get(liars.max(met.len() / 2))?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_comes_late_is_neither_doubted_nor_left_out_for_that() {
        let mut reputation = Reputation::default();
        let is_out = |reputation: &Reputation| {
            let means = Cosines::means(reputation);
            let opposed = long_opposed(&[0, 1, 2, 3], &means, least_long_mean);
            Cosines::doubts(&means, Origin(3)) || opposed == [3]
        };
        for scores in [[0.4, 0.4, 0.4, 0.0], [0.4; 4]] {
            for _ in 0..50 {
                Cosines::remember(&mut reputation, &scores, 1);
                assert!(!is_out(&reputation), "{reputation:?}");
            }
        }
        for _ in 0..20 {
            Cosines::remember(&mut reputation, &[0.4, 0.4, 0.4, -0.1], 1);
        }
        assert!(is_out(&reputation));
    }

    #[test]
    fn a_plain_liar_stays_out_when_the_others_no_longer_agree() {
        let mut reputation = Reputation::default();
        for (rounds, agreement) in [(4, 0.5), (150, 0.01)] {
            for _ in 0..rounds {
                Cosines::remember(
                    &mut reputation,
                    &[agreement, agreement, agreement, -agreement],
                    1,
                );
            }
        }
        assert_eq!(long_opposed(&[0, 1, 2, 3], &Cosines::means(&reputation), least_long_mean), [3]);
    }
}
