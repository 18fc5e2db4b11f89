//! The bound: a member's momentum must stay near the average of its nearest neighbors.
//!
//! ```text
//! center_i = the mean of i's n − f − 1 nearest momenta, without the f very nearest
//! spread_i = |M_i − center_i|² / what noise alone would give
//! ```
//!
//! A member loses weight as its spread grows beyond the `(n − f)`-th smallest. That limits the sum of all that
//! it adds to the model beyond its neighbors, before any verdict.

use std::ops::RangeInclusive;

use super::cut_at;
use super::vector::{add, dot};

/// The multiples of that spread at which a member begins to lose weight, and has none. Honest spreads differ by
/// up to a tenth, and in a tiny model by up to a half.
const SLACK: RangeInclusive<f64> = 1.1..=1.8;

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
    let spreads = Vec::from_iter(momenta.iter().enumerate().map(spread));
    let mut sorted = spreads.clone();
    sorted.sort_by(f64::total_cmp);
    let usual = sorted[momenta.len() - faulty - 1];
    spreads.iter().map(|spread| cut_at(spread / usual, SLACK)).collect()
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
