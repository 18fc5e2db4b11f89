//! The subspace method for a black box, as in Evolution Strategies (Salimans et al. 2017) and ARS (Mania et al. 2018).
//!
//! A slot is a mirrored pair of calls with a common seed. Records, gossip, consensus and audits are those of any other run.
//!
//! ```text
//! v_k = (f(x + w·d_k, seed_k) − f(x − w·d_k, seed_k)) / 2w
//! x  ← x − η · Σ_k u_k · d_k          u = v, clipped, and scaled to length 1
//! ```
//!
//! Lengths are in units of each parameter's sigma. So a round moves a parameter by about `η · σ`, whatever the scale of `f`.
//!
//! In most runs, the rate `η`, the width `w` and the shape of the directions adapt: that is the [`Search`], with its `shape`, the
//! `noise` that stops it, and the `leanings` that guard it. In the others, `w` is 1, and the model is a vector of integers like any
//! other. These are runs with very many parameters or a fixed rate. The [`Domain`] knows both kinds of
//! model, and keeps each call within the `bounds`. The members' [`momenta`] show who lies.

mod bounds;
mod domain;
mod leanings;
pub mod momenta;
pub mod noise;
mod scale;
mod search;
mod shape;

pub use bounds::Axis;
pub use domain::{Domain, Probes, START_MAX, slope};
pub use search::{Findings, Pair, Search};

use super::learning_rate::Distance;
use crate::base::id::{Round, Slot};
use crate::run::manifest::{BlackBox, FIRST_RATE, Manifest};
use crate::spsa::lb8;

/// No difference counts for more than this many medians. So one lucky episode does not decide a round.
const CLIP: f64 = 2.0;

/// The learning rate falls as if this number of rounds had come before the first.
const EARLIER_ROUNDS: f64 = 4.0;

/// The learning rate per sigma that the run has come, before it falls. Fitted to `experiments/results/black-boxes`.
const GAIN: f64 = 3.0;

fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).fold(0.0, |sum, (a, b)| sum + a * b)
}

/// The byte of a difference. Only zero becomes zero, so a scale that is far too large shows, and falls.
pub fn byte(difference: f64, exponent: i32) -> u8 {
    match lb8::encode(difference, exponent) {
        0 if difference != 0.0 => lb8::encode(f64::from(lb8::level(1)).copysign(difference), 0),
        byte => byte,
    }
}

/// The median size of a round's differences. Draws do not lower it. `None` if all are draws.
pub(crate) fn median_size(differences: impl Iterator<Item = f64>) -> Option<f64> {
    let mut sizes: Vec<f64> = differences.map(f64::abs).filter(|size| *size > 0.0).collect();
    sizes.sort_by(f64::total_cmp);
    sizes.get(sizes.len() / 2).copied()
}

/// A difference in units of the `median` size, clipped.
pub(crate) fn in_medians(difference: f64, median: f64) -> f64 {
    (difference / median).clamp(-CLIP, CLIP)
}

/// Adds the directions of a round's slots, times their values, to a `vector`.
pub(crate) fn add_directions(
    manifest: &Manifest,
    round: Round,
    values: &[(Slot, f32)],
    vector: &mut [f32],
) {
    if !manifest.has_adaptive_probes() {
        return manifest.basis().add_directions(round, values, vector);
    }
    let signs = search::signs(&manifest.draws(), round, vector.len());
    for (slot, value) in values {
        for (sum, sign) in vector.iter_mut().zip(search::direction(&signs, *slot)) {
            *sum += value * sign as f32;
        }
    }
}

/// The differences of a round, clipped, and scaled to length 1. Empty if all are draws.
pub(super) fn normalized(differences: &[Option<f64>]) -> Vec<f64> {
    let used = differences.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
    let values = differences[..used].iter().map(|value| value.unwrap_or(0.0));
    let Some(median) = median_size(values.clone()) else { return Vec::new() };
    let clipped = values.map(|value| in_medians(value, median));
    let length = clipped.clone().map(|value| value * value).sum::<f64>().sqrt();
    clipped.map(|value| value / length).collect()
}

/// The learning rate before a run's first round, and the rounds over which it has fallen.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    rate: f64,
    rounds: f64,
}

impl Start {
    /// That of a run without a predecessor.
    const FIRST: Start = Start { rate: FIRST_RATE, rounds: EARLIER_ROUNDS };

    /// That of a run.
    pub fn of(manifest: &Manifest) -> Start {
        let Some(earlier) = manifest.earlier else { return Start::FIRST };
        let rounds = EARLIER_ROUNDS + earlier.rounds as f64;
        let least = FIRST_RATE * (EARLIER_ROUNDS / rounds).sqrt();
        Start { rate: manifest.first_learning_rate().max(least), rounds }
    }

    /// The learning rate after this number of rounds, whose squared lengths add up to `squares`.
    ///
    /// Updates of pure noise lead as far as the root of `squares`. What the model has come beyond
    /// that shows a slope, and lengthens the steps, as with CMA-ES's evolution path. Otherwise they
    /// fall with the root of the rounds, and so average the noise away.
    pub fn learning_rate(self, distance: Distance, squares: f64, rounds: u64) -> f64 {
        let by_chance = squares * (1.0 + (2.0 / distance.parameters as f64).sqrt());
        let beyond = (distance.rms.powi(2) - by_chance).max(0.0).sqrt();
        (GAIN * beyond).max(self.rate * self.rounds.sqrt()) / (rounds as f64 + self.rounds).sqrt()
    }
}

impl BlackBox {
    /// The most pairs of a member that count in a round, after members had these quotas. Where `faulty` members may lie, none
    /// counts for much more than the fastest honest one.
    pub fn counted_pairs(&self, quotas: &[u32], faulty: usize) -> usize {
        let mut quotas = quotas.to_vec();
        quotas.sort_unstable_by(|a, b| b.cmp(a));
        let honest = quotas.get(faulty).filter(|_| faulty > 0);
        let most = honest.map_or(u32::MAX, |quota| quota.saturating_add(quota.div_ceil(4)));
        most.clamp(self.pairs.into(), self.pairs_max.into()) as usize
    }

    /// The number of heights for which the evaluations still suffice, if `calls` were made, and a height takes `per_height`.
    pub fn heights_left(&self, calls: u64, per_height: u64) -> u64 {
        match self.evaluations {
            0 => u64::MAX,
            all => all.saturating_sub(self.reserved).saturating_sub(calls) / per_height.max(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_huge_difference_counts_for_two_medians_and_draws_for_nothing() {
        let draws = [Some(0.0); 5];
        let found = normalized(&[&draws[..], &[Some(1.0), Some(-1.0), Some(1e30), None]].concat());
        assert_eq!(found[4..], [0.0, 1.0, -1.0, 2.0].map(|value| value / 6f64.sqrt()));
        assert!(normalized(&draws).is_empty());
    }

    #[test]
    fn a_tiny_difference_keeps_its_sign() {
        assert_eq!([1e-30, -1e-30, 0.0, f64::NAN].map(|value| byte(value, 0)), [1, 0x81, 0, 0x80]);
    }

    #[test]
    fn steps_grow_on_a_slope_and_fall_in_noise() {
        let distance = |rms| Distance { rms, parameters: 32, shortened: 1.0, share: 1.0 };
        // Twelve updates of length 0.25, in a line and at right angles.
        let [line, noise] =
            [3.0, 0.75f64.sqrt()].map(|rms| Start::FIRST.learning_rate(distance(rms), 0.75, 12));
        assert!(line > 1.0 && noise == 0.125, "{line} {noise}");
    }

    #[test]
    fn a_liar_cannot_send_many_more_pairs_than_honest_members() {
        let settings = BlackBox::new(&[1.0], 100_000, 4);
        assert_eq!((settings.pairs, settings.pairs_max), (8, 64));
        assert_eq!(settings.counted_pairs(&[8, 64, 8, 8], 1), 10);
        assert_eq!(settings.counted_pairs(&[8, 64], 0), 64);
    }
}
