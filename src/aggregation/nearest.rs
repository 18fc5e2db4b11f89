//! Nearest neighbors by any distance: among members' bytes, and among the whole vectors of the baselines.
//! Votes for them are the last part of `stack`.
//!
//! The distance between two origins is the mean squared difference of their values over the slots that both measured,
//! weighted by `β^(2·age)`. Every origin votes for its nearest origins, and its votes add up to 1. It votes for itself, too, at
//! distance 0. Ties are broken by roster position. An origin's weight is the sum of the votes for it.

use super::sums::Window;
use super::{Choice, Momenta, trust};

/// One of several candidates, and its distance from a pivot.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Neighbor {
    /// The candidate.
    pub index: usize,
    /// Its distance.
    pub distance: f64,
}

/// Up to `keep` of the `candidates`, from the nearest on. Equal distances keep their order.
pub fn nearest(
    candidates: impl IntoIterator<Item = usize>,
    keep: usize,
    distance: impl Fn(usize) -> f64,
) -> Vec<Neighbor> {
    let neighbor = |index| Neighbor { index, distance: distance(index) };
    let mut neighbors: Vec<Neighbor> = candidates.into_iter().map(neighbor).collect();
    neighbors.sort_by(|a, b| a.distance.total_cmp(&b.distance));
    neighbors.truncate(keep);
    neighbors
}

/// Krum's choice: the `keep` of the `members` with the least sum of `squared` distances to their
/// `m − f − 2` nearest others, if `faulty` of them may lie.
pub(crate) fn densest(
    members: &[usize],
    faulty: usize,
    keep: usize,
    squared: impl Fn(usize, usize) -> f64,
) -> Vec<Neighbor> {
    let close = members.len().saturating_sub(faulty + 2).max(1);
    nearest(members.iter().copied(), keep, |member| {
        let others = members.iter().copied().filter(|other| *other != member);
        let neighbors = nearest(others, close, |other| squared(member, other));
        neighbors.iter().map(|neighbor| neighbor.distance).sum()
    })
}

/// The weights if every origin votes for all but the `dropped` farthest.
pub(crate) fn choose(momenta: &Momenta<'_>, dropped: usize) -> Choice {
    let window = Window::new(momenta);
    let members = window.members();
    let kept = members.len().saturating_sub(dropped).max(1);
    let weights = votes(&members, kept, window.origins, |a, b| window.distance(a, b));
    Choice { weights, trust: trust::scores(&window, &members) }
}

/// The votes for each of `origins`. Every member votes for the `kept` nearest of `members`, and its votes add up to 1.
/// The members are sorted, and there are at least `kept`.
pub(super) fn votes(
    members: &[usize],
    kept: usize,
    origins: usize,
    distance: impl Fn(usize, usize) -> f64,
) -> Vec<f64> {
    let mut weights = vec![0.0; origins];
    for &pivot in members {
        for chosen in nearest(members.iter().copied(), kept, |other| distance(pivot, other)) {
            weights[chosen.index] += 1.0 / kept as f64;
        }
    }
    weights
}

#[cfg(test)]
mod tests {
    use super::super::tests::{momenta, round};
    use super::*;

    #[test]
    fn nearest_neighbors_never_choose_far_outliers() {
        let round = round(&[
            &[1.0, 1.1, 0.9, 1.05, 0.95, 9.0, -9.0],
            &[2.0, 2.1, 1.9, 2.05, 1.95, -9.0, 9.0],
        ]);
        for dropped_per_faulty in [1, 2] {
            let weights = choose(&momenta(&[&round], 7), 2 * dropped_per_faulty).weights;
            let outliers = weights[5] + weights[6];
            let total: f64 = weights.iter().sum();
            // The outliers choose themselves; no other origin chooses them.
            assert!((total - 7.0).abs() < 1e-12);
            assert!(outliers <= 2.0 / (7 - 2 * dropped_per_faulty) as f64 + 1e-12, "{weights:?}");
        }
    }

    #[test]
    fn without_faulty_ones_every_weight_is_equal() {
        let round = round(&[&[1.0, 5.0, -3.0]]);
        let weights = choose(&momenta(&[&round], 3), 0).weights;
        assert!(weights.iter().all(|weight| (weight - 1.0).abs() < 1e-15), "{weights:?}");
    }

    #[test]
    fn ties_are_broken_by_origin() {
        // Origins 0 and 2 are equally near to 1.
        let distance = |a: usize, b: usize| (a as f64 - b as f64) * (a as f64 - b as f64);
        assert_eq!(votes(&[0, 1, 2], 2, 3, distance), [1.0, 1.5, 0.5]);
    }
}
