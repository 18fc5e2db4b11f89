//! The bound: a member's momentum must stay near the average of its nearest neighbors.
//!
//! ```text
//! center_i = the mean of i's n − f − 1 nearest momenta, without the f very nearest
//! spread_i = |M_i − center_i|² / what noise alone would give
//! w_i      = the largest weight with which spread_i ≤ slack · the (n − f)-th smallest spread
//! ```
//!
//! That limits the sum of all that a member adds to the model beyond its neighbors, before any verdict.

use super::vector::{add, difference, dot};

/// Honest members' spreads differ by a few percent. With this allowance, they keep their whole weight.
const SLACK: f64 = 1.06;

/// A member's momentum before a height, and what its records would add to it. A part that all members
/// have in common does not matter.
pub(super) struct Step {
    pub(super) before: Vec<f32>,
    pub(super) added: Vec<f32>,
    /// The squared length that the momentum would have after this step, if its records were only noise.
    pub(super) noise: f64,
}

impl Step {
    /// The momentum after records with this weight.
    pub(super) fn taken(&self, weight: f64) -> Vec<f32> {
        let mut momentum = self.before.clone();
        add(&mut momentum, weight, &self.added);
        momentum
    }
}

/// The average of a member's neighbors.
struct Center {
    vector: Vec<f32>,
    /// The squared distance at which the member would be by noise alone.
    noise: f64,
}

/// The weight of each member's records, from 0 to 1. Fewer than half of the members are `faulty`, and at least one.
pub(super) fn weights(steps: &[Step], faulty: usize) -> Vec<f64> {
    let momenta = Vec::from_iter(steps.iter().map(|step| step.taken(1.0)));
    let distances = distances(&momenta);
    let center = |member: usize| {
        let neighbors = neighbors(&distances[member], member, faulty);
        let share = 1.0 / neighbors.len() as f64;
        let mut center =
            Center { vector: vec![0.0; momenta[member].len()], noise: steps[member].noise };
        for neighbor in neighbors {
            add(&mut center.vector, share, &momenta[neighbor]);
            center.noise += share * share * steps[neighbor].noise;
        }
        center
    };
    let centers = Vec::from_iter((0..steps.len()).map(center));
    let spread = |(momentum, center): (&Vec<f32>, &Center)| {
        let offset = difference(momentum, &center.vector);
        dot(&offset, &offset) / center.noise
    };
    let mut spreads = Vec::from_iter(momenta.iter().zip(&centers).map(spread));
    spreads.sort_by(f64::total_cmp);
    let allowed = SLACK * spreads[steps.len() - faulty - 1];
    let weight = |(step, center): (&Step, &Center)| {
        largest_weight(
            &difference(&step.before, &center.vector),
            &step.added,
            allowed * center.noise,
        )
    };
    steps.iter().zip(&centers).map(weight).collect()
}

/// The squared distances between all momenta.
fn distances(momenta: &[Vec<f32>]) -> Vec<Vec<f64>> {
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

/// The largest `w` up to 1 with `|offset + w · step|² ≤ limit`. If there is none, the one that comes nearest.
fn largest_weight(offset: &[f32], step: &[f32], limit: f64) -> f64 {
    let square = dot(step, step);
    if square == 0.0 {
        return 1.0;
    }
    let nearest = -dot(offset, step) / square;
    let room = (limit - dot(offset, offset)) / square + nearest * nearest;
    (nearest + room.max(0.0).sqrt()).clamp(0.0, 1.0)
}
