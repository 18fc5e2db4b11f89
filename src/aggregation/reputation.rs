//! Reputation: how much an origin has agreed with the others, in all certified rounds.
//!
//! ```text
//! standing_i = Σ_t λ^(T−t) ρ_t trust_i,t / Σ_t λ^(T−t) ρ_t²        ρ_t = median trust of round t, at least 0
//! ```
//!
//! Where shards differ (Dirichlet), honest origins agree early, when all gradients point the same way, and hardly
//! later. Then a window of rounds cannot tell Byzantine members from honest origins. So all rounds count, each weighted by how much
//! the origins agreed in it, `ρ_t`. This is the matched filter for a signal of strength `ρ_t` in equal noise.
//!
//! The reputation is 1 for an origin that agrees as much as the median one, 0 for random values, and −1 for opposite
//! values. Old rounds fade by the factor λ, so that changes show. A good reputation does not protect an origin from other
//! tests.

use bincode::{Decode, Encode};

use super::upper_median;

/// λ, the factor per round: 1/e in a hundred rounds.
const DECAY: f64 = 0.99;

/// Minimum share of all agreement that an origin must have been present for, to have a reputation.
const KNOWN: f64 = 0.25;

/// Sums over certified rounds.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Reputation {
    /// Σ λ^(T−t) ρ_t trust_i,t and Σ λ^(T−t) ρ_t² over the rounds in which an origin met others, by roster position.
    /// SPSA has [`Reputation::totals`] in the first place, and one more than a long mean in the second.
    sums: Vec<(f64, f64)>,
}

impl Reputation {
    /// Adds the trust of a round. Only origins that `counts` accepts decide how much there was to agree on.
    pub fn add(&mut self, trust: &[f64], counts: impl Fn(usize) -> bool) {
        let counted = (0..trust.len()).filter(|&origin| counts(origin) && trust[origin] != 0.0);
        let usual = upper_median(counted.map(|origin| trust[origin])).unwrap_or(0.0).max(0.0);
        if self.sums.len() < trust.len() {
            self.sums.resize(trust.len(), (0.0, 0.0));
        }
        for ((agreed, all), &trust) in self.sums.iter_mut().zip(trust) {
            (*agreed, *all) = (DECAY * *agreed, DECAY * *all);
            // Trust is exactly zero if an origin shared no slot with others.
            if trust != 0.0 {
                *agreed += usual * trust;
                *all += usual * usual;
            }
        }
    }

    /// Forgets the member at a roster position.
    pub(crate) fn forget(&mut self, position: usize) {
        if let Some(sums) = self.sums.get_mut(position) {
            *sums = (0.0, 0.0);
        }
    }

    /// The reputation of every origin, by roster position. It is `None` for origins that were absent from most of the
    /// agreement.
    pub fn values(&self) -> Vec<Option<f64>> {
        let most = self.sums.iter().map(|(_, all)| *all).fold(0.0, f64::max);
        let value =
            |&(agreed, all): &(f64, f64)| (all > 0.0 && all >= KNOWN * most).then(|| agreed / all);
        self.sums.iter().map(value).collect()
    }

    /// Each origin's weighted sum of trust, by roster position. Unlike a mean, it stays near zero if
    /// there was little to agree on.
    pub fn totals(&self) -> Vec<Option<f64>> {
        self.sums.iter().map(|&(agreed, _)| Some(agreed)).collect()
    }

    /// The totals of at least this number of origins, for a rule that adds them up in its own way.
    pub(super) fn totals_mut(&mut self, origins: usize) -> impl Iterator<Item = &mut f64> {
        self.sums.resize(origins.max(self.sums.len()), (0.0, 0.0));
        self.sums.iter_mut().map(|(agreed, _)| agreed)
    }

    /// The long mean of each origin's [cosines](super::Cosines). `None` for one that has had no score yet.
    pub(super) fn long_means(&self) -> Vec<Option<f64>> {
        self.sums.iter().map(|&(_, raised)| (raised > 0.0).then_some(raised - 1.0)).collect()
    }

    /// Forgets the positive long means of the origins that `rests` accepts. Members agree less and less during a run, so an
    /// old one would make the present ones look low.
    pub(crate) fn forget_agreement(&mut self, rests: impl Fn(usize) -> bool) {
        for (position, (_, raised)) in self.sums.iter_mut().enumerate() {
            if *raised > 1.0 && rests(position) {
                *raised = 0.0;
            }
        }
    }

    /// Sets the long mean of an origin that has a total. It is from −1 to 1.
    pub(super) fn set_long_mean(&mut self, position: usize, mean: f64) {
        self.sums[position].1 = (mean + 1.0).max(f64::MIN_POSITIVE);
    }

    /// Whether this can be the reputation of up to `roster_len` members. All sums must be finite.
    pub(crate) fn is_plausible(&self, roster_len: usize) -> bool {
        let is_sum =
            |(agreed, all): &(f64, f64)| agreed.is_finite() && all.is_finite() && *all >= 0.0;
        self.sums.len() <= roster_len && self.sums.iter().all(is_sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_count_by_how_much_there_was_to_agree_on() {
        let mut reputation = Reputation::default();
        assert_eq!(reputation.values(), []);
        // The middle one of three is at .4; the last opposes.
        reputation.add(&[0.5, 0.4, -0.4], |_| true);
        let near = |values: Vec<Option<f64>>, expected: [f64; 3]| {
            let near = |(value, expected): (&Option<f64>, f64)| {
                value.is_some_and(|value| (value - expected).abs() < 1e-12)
            };
            values.iter().zip(expected).all(near)
        };
        assert!(near(reputation.values(), [1.25, 1.0, -1.0]));
        // Without agreement, nothing changes, whatever the noise.
        reputation.add(&[-0.1, -0.01, 0.1], |_| true);
        assert!(near(reputation.values(), [1.25, 1.0, -1.0]));
        // Late agreement is weak, and weighs little: λ² .16 and .02².
        reputation.add(&[-0.02, 0.02, 0.02], |_| true);
        let all = 0.99 * 0.99 * 0.16 + 0.0004;
        let agreed = [0.5, 0.4, -0.4].map(|trust| 0.99 * 0.99 * 0.4 * trust);
        let expected = [agreed[0] - 0.0004, agreed[1] + 0.0004, agreed[2] + 0.0004];
        assert!(near(reputation.values(), expected.map(|sum| sum / all)));
    }

    #[test]
    fn who_came_late_has_no_standing_instead_of_a_bad_one() {
        let mut reputation = Reputation::default();
        reputation.add(&[0.5, 0.4, 0.4], |_| true);
        reputation.add(&[0.05, 0.05, 0.05, 0.05], |_| true);
        let values = reputation.values();
        assert!(values[..3].iter().all(|value| value.is_some_and(|value| value > 0.9)));
        assert_eq!(values[3], None);
        for _ in 0..3 {
            reputation.add(&[0.3, 0.3, 0.0, 0.3], |_| true);
        }
        assert!(
            reputation.values()[3].is_some_and(|value| value > 0.9),
            "{:?}",
            reputation.values()
        );
    }

    #[test]
    fn who_does_not_count_is_no_measure() {
        let mut reputation = Reputation::default();
        reputation.add(&[0.5, 0.4, -0.9, -0.9, -0.9], |origin| origin < 2);
        assert_eq!(reputation.values()[0], Some(1.0));
    }
}
