//! Geometric median of masked momenta, by origin weights.
//!
//! This is the smoothed Weiszfeld algorithm: `z = Σ w_i x_i`, `w_i ∝ 1/max(|x_i − z|, ν)`. It starts at the origin with
//! the smallest sum of distances. From the mean, one huge value would need many iterations. The distances from `z`
//! follow from those between origins:
//!
//! ```text
//! |x_i − z|² = Σ_j w_j d_ij − ½ Σ_jk w_j w_k d_jk
//! ```
//!
//! This is exact if all origins share all slots. Otherwise, distances normalized by shared slots are used. A pair
//! without a common slot gets the median distance of all pairs. `ν` is a tenth of the median distance.

use super::sums::Window;
use super::{Aggregator, Choice, Momenta, trust, upper_median};

/// The geometric median.
pub(super) struct GeometricMedian;

/// Iterations; the published comparison uses three.
const ITERATIONS: usize = 8;

/// Smaller distances count as this part of the median distance.
const SMOOTHING: f64 = 0.1;

impl Aggregator for GeometricMedian {
    fn uses_window(&self) -> bool {
        true
    }

    fn choose(&self, momenta: &Momenta<'_>, _faulty: usize) -> Choice {
        let window = Window::new(momenta);
        let members = window.members();
        let distances = distances(&window, &members);
        let mut weights = vec![0.0; momenta.origins];
        for (&origin, weight) in members.iter().zip(weiszfeld(&distances)) {
            weights[origin] = weight;
        }
        Choice { weights, trust: trust::scores(&window, &members) }
    }
}

/// Squared distances between members, one row per member.
fn distances(window: &Window, members: &[usize]) -> Vec<Vec<f64>> {
    let row = |&a: &usize| members.iter().map(|&b| window.distance(a, b)).collect();
    let mut rows: Vec<Vec<f64>> = members.iter().map(row).collect();
    let pairs = members.iter().enumerate();
    let pairs = pairs.flat_map(|(index, &a)| members[..index].iter().map(move |&b| (a, b)));
    let known = pairs.map(|(a, b)| window.distance(a, b)).filter(|distance| distance.is_finite());
    let median = upper_median(known).unwrap_or(0.0);
    rows.iter_mut().flatten().filter(|d| d.is_infinite()).for_each(|d| *d = median);
    rows
}

/// The weights of points with the given squared distances; their mean is 1.
fn weiszfeld(distances: &[Vec<f64>]) -> Vec<f64> {
    let count = distances.len();
    let sum = |index: &usize| distances[*index].iter().map(|distance| distance.sqrt()).sum::<f64>();
    let start = (0..count).min_by(|a, b| sum(a).total_cmp(&sum(b)));
    let mut weights = vec![0.0; count];
    start.into_iter().for_each(|start| weights[start] = 1.0);
    for _ in 0..ITERATIONS {
        let dot = |row: &Vec<f64>| row.iter().zip(&weights).map(|(d, w)| d * w).sum::<f64>();
        let to_points: Vec<f64> = distances.iter().map(dot).collect();
        let half = dot(&to_points) / 2.0;
        let radii: Vec<f64> = to_points.iter().map(|d| (d - half).max(0.0).sqrt()).collect();
        let least = SMOOTHING * upper_median(radii.iter().copied()).unwrap_or(0.0);
        if least <= 0.0 {
            // Most points are in one place, so that place is the median.
            weights = radii.iter().map(|&radius| f64::from(u8::from(radius <= 0.0))).collect();
        } else {
            weights = radii.iter().map(|radius| 1.0 / radius.max(least)).collect();
        }
        let total: f64 = weights.iter().sum();
        weights.iter_mut().for_each(|weight| *weight /= total);
    }
    weights.iter_mut().for_each(|weight| *weight *= count as f64);
    weights
}

#[cfg(test)]
mod tests {
    use super::super::tests::{momenta, round};
    use super::*;

    #[test]
    fn the_weighted_mean_is_near_the_geometric_median() {
        // On a line it is the middle point, however far off the last one is.
        let round = round(&[&[-1.0, -0.5, 0.0, 0.5, 1000.0]]);
        let weights = GeometricMedian.choose(&momenta(&[&round], 5), 1).weights;
        let slot = &round.values().slots[0];
        let limits = super::super::tests::LIMITS;
        let median = GeometricMedian.combine(slot, &weights, limits).unwrap();
        assert!((-0.5..=0.5).contains(&median), "{median}");
        assert!(weights[4] < 0.01, "{weights:?}");
    }

    #[test]
    fn distances_from_the_mean_follow_from_those_between_points() {
        // Points 0, 3 and 6 have the mean 3. The middle one is at distance 0, which the smoothing raises.
        let square = |a: f64, b: f64| (a - b) * (a - b);
        let points = [0.0, 3.0, 6.0];
        let distances: Vec<Vec<f64>> =
            points.iter().map(|&a| points.iter().map(|&b| square(a, b)).collect()).collect();
        let weights = weiszfeld(&distances);
        // Radii are 3, 0 and 3, and the middle one is smoothed to .3. The weights are 1, 10 and 1 of 12, times three
        // points.
        let expected = [0.25, 2.5, 0.25];
        for (weight, expected) in weights.iter().zip(expected) {
            assert!((weight - expected).abs() < 1e-12, "{weights:?}");
        }
    }

    #[test]
    fn points_that_are_one_weigh_alike() {
        assert_eq!(weiszfeld(&vec![vec![0.0; 3]; 3]), [1.0; 3]);
        assert_eq!(weiszfeld(&[]), [0.0; 0]);
    }
}
