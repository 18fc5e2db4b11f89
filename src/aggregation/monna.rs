//! MoNNA for one common model: the mean of all members whose momenta have near neighbors.
//!
//! In MoNNA (Farhadkhani et al. 2023), each honest node averages the momenta that are nearest to its own. Here all nodes must
//! find the same mean, and no node knows which members are honest. So each member is judged by how near its neighbors are:
//!
//! ```text
//! cos_ij  = cosine of the momenta of i and j, over the slots that they share
//! score_i = mean of the n − 2f largest cos_ij, after the f − 1 largest are left out
//! ```
//!
//! Cosines make the distance independent of a momentum's length. Otherwise, zeros would be nearer to every honest member than
//! these are to each other. The `f − 1` nearest neighbors may be accomplices, and the `f` farthest may be Byzantine members. So MoNNA's count
//! (`nna`) and that of nearest-neighbor mixing (`nnm`) are the same here.
//!
//! Up to `f` members with less than half of the median score get no weight. All others have the same. So without Byzantine members, the rule
//! is nearly the mean. Late in training, honest gradients are mostly noise, and a window of rounds tells little. So the
//! [`Reputation`](super::Reputation) from all earlier scores is asked first.

use super::sums::Window;
use super::trust::{AVERAGING_CLIP, put_out};
use super::{Aggregator, Choice, Combination, Momenta};

/// A member needs this part of the median score, in the long run.
const REPUTATION_MIN: f64 = 0.5;

/// Momentum and nearest-neighbor averaging.
pub struct Monna;

impl Aggregator for Monna {
    fn uses_window(&self) -> bool {
        true
    }

    fn clip(&self) -> Option<f64> {
        Some(AVERAGING_CLIP)
    }

    fn combination(&self) -> Combination {
        Combination::ScaledMean
    }

    fn choose(&self, momenta: &Momenta<'_>, faulty: usize) -> Choice {
        let window = Window::new(momenta);
        let mut kept = window.members();
        // Members that are away cannot outvote anybody.
        let faulty = faulty.min(kept.len().saturating_sub(1) / 2);
        let mut scores = vec![None; window.origins];
        for &member in &kept {
            scores[member] = score(&window, member, &kept, faulty);
        }
        let fewest = kept.len() - faulty;
        // A reputation is relative to the median score already.
        let reputation = |member: usize| Some((momenta.reputation.get(member).copied()??, member));
        let mut known: Vec<(f64, usize)> = kept.iter().copied().filter_map(reputation).collect();
        known.sort_by(|a, b| a.0.total_cmp(&b.0));
        known.truncate(faulty);
        kept.retain(|member| {
            !known.iter().any(|(value, low)| low == member && *value < REPUTATION_MIN)
        });
        let left = kept.len() - fewest;
        put_out(&mut kept, left, |member| scores[member]);
        let mut weights = vec![0.0; window.origins];
        kept.into_iter().for_each(|member| weights[member] = 1.0);
        Choice { weights, trust: scores.into_iter().map(|score| score.unwrap_or(0.0)).collect() }
    }
}

/// The mean cosine of a member with its nearest neighbors. `None` if it shares no slot with another member.
fn score(window: &Window, member: usize, members: &[usize], faulty: usize) -> Option<f64> {
    let shares = |other: &&usize| window.shared(member, **other) > 0.0;
    let met = members.iter().filter(|other| **other != member).filter(shares);
    let mut cosines: Vec<f64> = met.map(|&other| window.correlation(member, other)).collect();
    cosines.sort_by(|a, b| b.total_cmp(a));
    // In a large run, a member meets only some of the others. They stand for all.
    let part = |count: usize| count * cosines.len() / (members.len() - 1).max(1);
    let accomplices = part(faulty.saturating_sub(1));
    let nearest = part(members.len() - 2 * faulty).max(1);
    let nearest = &cosines[accomplices..cosines.len().min(accomplices + nearest)];
    let score =
        (!nearest.is_empty()).then(|| nearest.iter().sum::<f64>() / nearest.len() as f64)?;
    // Zeros have no cosine. A score of exactly zero would say that the member has met nobody.
    Some(if score == 0.0 { -f64::MIN_POSITIVE } else { score })
}

#[cfg(test)]
mod tests {
    use super::super::tests::{gradient, momenta, round};
    use super::*;

    /// The weights of five honest members and two that send `lie` of the honest mean and of their own value.
    fn weights(seed: u64, lie: fn(f64, f64) -> f64) -> Vec<f64> {
        let mut values = gradient(7, 1.0, seed);
        for slot in &mut values {
            let mean = slot[..5].iter().sum::<f64>() / 5.0;
            slot[5..].iter_mut().for_each(|own| *own = lie(mean, *own));
        }
        let round = round(&values.iter().map(Vec::as_slice).collect::<Vec<_>>());
        Monna.choose(&momenta(&[&round], 7), 2).weights
    }

    #[test]
    fn without_liars_all_members_count_alike() {
        (0..10).for_each(|seed| assert_eq!(weights(seed, |_, own| own), [1.0; 7]));
    }

    #[test]
    fn liars_get_no_weight_even_if_they_agree_with_each_other_or_send_zeros() {
        let lies: [fn(f64, f64) -> f64; 4] =
            [|_, own| -own, |mean, _| -0.5 * mean, |_, _| 0.0, |mean, _| (1e4 * mean).sin()];
        for (seed, lie) in (0..10).flat_map(|seed| lies.map(|lie| (seed, lie))) {
            assert_eq!(weights(seed, lie), [1.0, 1.0, 1.0, 1.0, 1.0, 0.0, 0.0], "seed {seed}");
        }
    }

    #[test]
    fn two_members_that_are_left_of_many_both_count() {
        let round = round(&[&[1.0, -1.0], &[-2.0, 2.0]]);
        let choice = Monna.choose(&momenta(&[&round], 10), 3);
        assert_eq!(choice.weights[..3], [1.0, 1.0, 0.0]);
    }
}
