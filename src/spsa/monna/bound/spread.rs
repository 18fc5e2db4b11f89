//! The bound: a member's momentum must stay near the average of its nearest neighbors.
//!
//! ```text
//! center_i = the mean of i's n − f − 1 nearest momenta, without the f very nearest
//! spread_i = |M_i − center_i|² / what noise alone would give
//! ```
//!
//! A member loses weight as its spread grows beyond the `(n − f)`-th smallest. That limits the sum of all that
//! it adds to the model beyond its neighbors, before any verdict. Many liars can add up small pushes, so the
//! same test applies to its spread plus its alignment with `f − 1` others.

use std::ops::RangeInclusive;

use super::cut_at;
use crate::spsa::monna::vector::{add, dot};

/// The multiples of that spread at which a member begins to lose weight, and has none. Honest spreads differ by
/// up to a tenth.
const SLACK: RangeInclusive<f64> = 1.1..=1.8;

/// With few parameters, honest spreads differ far more by chance. So no member loses all its weight within this
/// number of standard deviations. That matters below about a hundred parameters.
const DEVIATIONS_MIN: f64 = 6.0;

/// A member's momentum. A part that all members have in common does not matter.
pub(super) struct Momentum {
    pub(super) vector: Vec<f32>,
    /// The squared length that it would have if its records were only noise.
    pub(super) noise: f64,
}

/// The part of each member's next records that does not count. Fewer than half of the members are `faulty`,
/// and at least one.
pub(super) fn cuts(momenta: &[Momentum], faulty: usize) -> Vec<f32> {
    let distances = distances(momenta);
    let spread = |(member, momentum): (usize, &Momentum)| {
        let neighbors = neighbors(&distances[member], member, faulty);
        let share = 1.0 / neighbors.len() as f64;
        let mut offset = momentum.vector.clone();
        let mut noise = momentum.noise;
        for neighbor in neighbors {
            add(&mut offset, -share, &momenta[neighbor].vector);
            noise += share * share * momenta[neighbor].noise;
        }
        dot(&offset, &offset) / noise
    };
    let alone = Vec::from_iter(momenta.iter().enumerate().map(spread));
    let alignments = alignments(momenta, &distances, faulty - 1);
    let together = Vec::from_iter(alone.iter().zip(alignments).map(|(spread, more)| spread + more));
    let deviation = (2.0 / momenta[0].vector.len() as f64).sqrt();
    let slack = *SLACK.start()..=SLACK.end().max(1.0 + DEVIATIONS_MIN * deviation);
    let both = cuts_by(&alone, faulty, &slack).into_iter().zip(cuts_by(&together, faulty, &slack));
    both.map(|(alone, together)| alone.max(together)).collect()
}

/// The cuts of the `faulty` members with the largest `spreads`.
fn cuts_by(spreads: &[f64], faulty: usize, slack: &RangeInclusive<f64>) -> Vec<f32> {
    let mut sorted = spreads.to_vec();
    sorted.sort_by(f64::total_cmp);
    let usual = sorted[spreads.len() - faulty - 1];
    spreads.iter().map(|spread| cut_at(spread / usual, slack.clone())).collect()
}

/// How far each momentum leaves the mean of all in the same direction as its likeliest `accomplices`, in units of noise.
fn alignments(momenta: &[Momentum], distances: &[Vec<f64>], accomplices: usize) -> Vec<f64> {
    let count = momenta.len() as f64;
    let means = Vec::from_iter(distances.iter().map(|row| row.iter().sum::<f64>() / count));
    let mean = means.iter().sum::<f64>() / count;
    let noise_of_mean = momenta.iter().map(|momentum| momentum.noise).sum::<f64>() / count / count;
    let noise = |member: usize| momenta[member].noise + noise_of_mean;
    let alignment = |member: usize| {
        // The product of two differences from the mean follows from the distances.
        let product = |other: usize| {
            let product = (means[member] + means[other] - mean - distances[member][other]) / 2.0;
            product / (noise(member) * noise(other)).sqrt()
        };
        let others = (0..momenta.len()).filter(|other| *other != member);
        let mut products = Vec::from_iter(others.map(product));
        products.sort_by(|a, b| b.total_cmp(a));
        products[..accomplices].iter().sum::<f64>().max(0.0)
    };
    (0..momenta.len()).map(alignment).collect()
}

/// The squared distances between all momenta.
fn distances(momenta: &[Momentum]) -> Vec<Vec<f64>> {
    let momenta = Vec::from_iter(momenta.iter().map(|momentum| &momentum.vector));
    let squares = Vec::from_iter(momenta.iter().map(|momentum| dot(momentum, momentum)));
    let mut distances = vec![vec![0.0; momenta.len()]; momenta.len()];
    for (i, first) in momenta.iter().enumerate() {
        for (j, second) in momenta[..i].iter().enumerate() {
            distances[i][j] = squares[i] + squares[j] - 2.0 * dot(first, second);
            distances[j][i] = distances[i][j];
        }
    }
    distances
}

/// The members that a member is compared with, at least one. The farthest ones may be liars. The very
/// nearest ones may be its accomplices, or liars that copy it so that the others seem far away.
fn neighbors(distances: &[f64], member: usize, faulty: usize) -> Vec<usize> {
    let mut others = Vec::from_iter((0..distances.len()).filter(|other| *other != member));
    others.sort_by(|&a, &b| distances[a].total_cmp(&distances[b]));
    others.truncate(others.len() - faulty);
    others.split_off(faulty.min(others.len() - 1))
}
