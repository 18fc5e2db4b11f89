//! Aggregation rules on vectors, for comparison with nearest-neighbor averaging. Each rule takes the
//! vectors that one node holds, including its own, and writes one vector. Vectors that are not finite
//! are rejected. The order of sums is fixed.
//!
//! | rule | keeps or computes | source |
//! |---|---|---|
//! | [`VectorRule::Mean`] | everything | |
//! | [`VectorRule::Median`] | the middle of each coordinate | Yin et al. 2018 |
//! | [`VectorRule::TrimmedMean`] | each coordinate without its f largest and f smallest | Yin et al. 2018; BRIDGE-T |
//! | [`VectorRule::GeometricMedian`] | argmin Σ‖v − x_j‖, smoothed Weiszfeld | Pillutla et al. 2022 |
//! | [`VectorRule::Krum`] | the `keep` vectors with the smallest sum of squared distances to their m − f − 2 nearest | Blanchard et al. 2017 |
//! | [`VectorRule::CenteredClipping`] | v + mean of clip(x_j − v, τ), from the node's own vector | Karimireddy et al. 2021; SCC |
//! | [`VectorRule::Nna`] | mean of the m − f nearest to the node's own vector | MoNNA 2023, on a full list |
//! | [`VectorRule::Nnm`] | another rule after each vector became the mean of its m − f nearest | Allouah et al. 2023 |
//! | [`VectorRule::ClippedSum`] | own + Σ w clip(x_j − own, t), t with weight 2b above it (CS+) | Gaucher et al. 2024 |

use super::monna::{average, distance, is_finite, nearest};
use crate::aggregation::nearest::densest;
use crate::base::statistics::trimmed_mean;

/// A rule that combines the vectors of a node. `faulty` is the number of faulty vectors that it tolerates, f.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "each variant explains its fields")]
pub enum VectorRule<'a> {
    /// The plain mean.
    Mean,
    /// The median of each coordinate. With an even number of vectors, the mean of the middle two values.
    Median,
    /// The mean of each coordinate without its f largest and smallest values. It needs more than 2f vectors.
    TrimmedMean { faulty: usize },
    /// The point with the smallest sum of distances, by Weiszfeld iterations that start at the mean. No distance counts less than `smoothing`.
    /// The published MoNNA comparison has 3 and 0.1, but starts from the zero vector.
    GeometricMedian { iterations: usize, smoothing: f64 },
    /// Krum if `keep` is 1. Multi-Krum averages the `keep` best vectors. It needs f + 3 vectors.
    Krum { faulty: usize, keep: usize },
    /// Clipping to the radius τ around the node's own vector. Each iteration moves the center.
    CenteredClipping { radius: f64, iterations: usize },
    /// Nearest-neighbor averaging on a full list: the mean of all but the f farthest.
    Nna { faulty: usize },
    /// Nearest-neighbor mixing before another rule: each vector is first replaced by its own NNA mean.
    Nnm { faulty: usize, rule: &'a VectorRule<'a> },
    /// CS+ (clipped gossip) for sparse graphs, with one weight for all neighbors. If half of them may be faulty, the node's own vector
    /// does not change.
    ClippedSum { faulty: usize },
}

/// The vector with this index contains a NaN or an infinity.
#[derive(Clone, Copy, Debug, thiserror::Error, PartialEq)]
#[error("vector {0} is not finite")]
pub struct NotFinite(usize);

impl VectorRule<'_> {
    /// The name used in tables.
    pub fn name(self) -> String {
        String::from(match self {
            Self::Mean => "mean",
            Self::Median => "median",
            Self::TrimmedMean { .. } => "trimmed-mean",
            Self::GeometricMedian { .. } => "geometric-median",
            Self::Krum { keep: 1, .. } => "krum",
            Self::Krum { .. } => "multi-krum",
            Self::CenteredClipping { .. } => "centered-clipping",
            Self::Nna { .. } => "nna",
            Self::Nnm { rule, .. } => return format!("nnm+{}", rule.name()),
            Self::ClippedSum { .. } => "cs+",
        })
    }

    /// Whether the result depends on which vector is the node's own.
    pub fn is_centered(self) -> bool {
        matches!(self, Self::CenteredClipping { .. } | Self::Nna { .. } | Self::ClippedSum { .. })
            || matches!(self, Self::Nnm { rule, .. } if rule.is_centered())
    }

    /// Combines vectors of equal length into `out`. `own` is the index of the node's own vector.
    ///
    /// # Errors
    /// If a vector is not finite.
    ///
    /// # Panics
    /// If there are too few vectors for the rule.
    pub fn combine(self, own: usize, vectors: &[&[f64]], out: &mut [f64]) -> Result<(), NotFinite> {
        if let Some(index) = vectors.iter().position(|vector| !is_finite(vector)) {
            return Err(NotFinite(index));
        }
        let nna = |pivot: &[f64], faulty: usize, out: &mut [f64]| {
            let kept = nearest(pivot, vectors, vectors.len() - faulty);
            average(kept.iter().map(|neighbor| vectors[neighbor.index]), out);
        };
        match self {
            Self::Mean => average(vectors.iter().copied(), out),
            Self::Median => trimmed(vectors, (vectors.len() - 1) / 2, out),
            Self::TrimmedMean { faulty } => trimmed(vectors, faulty, out),
            Self::GeometricMedian { iterations, smoothing } => {
                average(vectors.iter().copied(), out);
                (0..iterations).for_each(|_| weiszfeld(vectors, smoothing, out));
            }
            Self::Krum { faulty, keep } => {
                let all: Vec<usize> = (0..vectors.len()).collect();
                let kept =
                    densest(&all, faulty, keep, |a, b| distance(vectors[a], vectors[b]).powi(2));
                average(kept.iter().map(|neighbor| vectors[neighbor.index]), out);
            }
            Self::CenteredClipping { radius, iterations } => {
                out.copy_from_slice(vectors[own]);
                (0..iterations).for_each(|_| add_clipped(vectors, radius, out));
            }
            Self::Nna { faulty } => nna(vectors[own], faulty, out),
            Self::Nnm { faulty, rule } => {
                let mut mixed = vec![out.to_vec(); vectors.len()];
                vectors.iter().zip(&mut mixed).for_each(|(pivot, mean)| nna(pivot, faulty, mean));
                rule.combine(own, &Vec::from_iter(mixed.iter().map(Vec::as_slice)), out)?;
            }
            Self::ClippedSum { faulty } => {
                let all = nearest(vectors[own], vectors, vectors.len());
                let radius = all.iter().nth_back(2 * faulty).map_or(0.0, |far| far.distance);
                out.copy_from_slice(vectors[own]);
                add_clipped(vectors, radius, out);
            }
        }
        Ok(())
    }
}

/// The mean of each coordinate after `cut` values were removed at each end.
fn trimmed(vectors: &[&[f64]], cut: usize, out: &mut [f64]) {
    let mut column = vec![0.0; vectors.len()];
    for (k, out) in out.iter_mut().enumerate() {
        for (value, vector) in column.iter_mut().zip(vectors) {
            *value = vector[k];
        }
        column.sort_unstable_by(f64::total_cmp);
        *out = trimmed_mean(&column, cut).expect("a node holds its own vector");
    }
}

/// One step from `out` toward the geometric median.
fn weiszfeld(vectors: &[&[f64]], smoothing: f64, out: &mut [f64]) {
    let weights = Vec::from_iter(vectors.iter().map(|x| 1.0 / distance(x, out).max(smoothing)));
    let total: f64 = weights.iter().sum();
    out.fill(0.0);
    for (weight, vector) in weights.iter().zip(vectors) {
        out.iter_mut().zip(*vector).for_each(|(sum, value)| *sum += weight / total * value);
    }
}

/// Adds the mean of `clip(vector − out, radius)` to `out`.
fn add_clipped(vectors: &[&[f64]], radius: f64, out: &mut [f64]) {
    let (center, weight) = (out.to_vec(), 1.0 / vectors.len() as f64);
    for vector in vectors {
        let length = distance(&center, vector);
        let scale = if length > radius { weight * radius / length } else { weight };
        for ((out, value), center) in out.iter_mut().zip(*vector).zip(&center) {
            *out += scale * (value - center);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::VectorRule::*;
    use super::*;

    fn apply(rule: &VectorRule, own: usize, vectors: &[[f64; 2]]) -> Result<[f64; 2], NotFinite> {
        let list: Vec<&[f64]> = vectors.iter().map(|v| &v[..]).collect();
        let mut out = [0.0; 2];
        rule.combine(own, &list, &mut out).map(|()| out)
    }

    const HONEST_AND_ONE: [[f64; 2]; 5] =
        [[0.0, 0.0], [1.0, 0.0], [0.0, 1.0], [1.0, 1.0], [1000.0, -1000.0]];

    #[test]
    fn simple_rules_by_hand() {
        let v = &HONEST_AND_ONE;
        assert_eq!(apply(&Mean, 0, v).unwrap(), [200.4, -199.6]);
        assert_eq!(apply(&Median, 0, v).unwrap(), [1.0, 0.0]);
        assert_eq!(apply(&Median, 0, &v[..4]).unwrap(), [0.5, 0.5]);
        let third = 2.0 / 3.0;
        assert_eq!(apply(&TrimmedMean { faulty: 1 }, 0, v).unwrap(), [third, 1.0 / 3.0]);
        assert_eq!(apply(&Nna { faulty: 1 }, 0, v).unwrap(), [0.5, 0.5]);
        // The score of every corner is 2, summed over the 2 nearest others. The first corner wins.
        assert_eq!(apply(&Krum { faulty: 1, keep: 1 }, 0, v).unwrap(), [0.0, 0.0]);
        assert_eq!(apply(&Krum { faulty: 1, keep: 4 }, 0, v).unwrap(), [0.5, 0.5]);
    }

    #[test]
    fn clipping_bounds_what_one_vector_can_move() {
        let own = [[0.0, 0.0], [0.0, 0.0], [300.0, 400.0]];
        let rule = CenteredClipping { radius: 3.0, iterations: 1 };
        let moved = apply(&rule, 0, &own).unwrap();
        assert!((moved[0] - 0.6).abs() < 1e-15 && (moved[1] - 0.8).abs() < 1e-15, "{moved:?}");
    }

    #[test]
    fn cs_plus_clips_at_the_distance_with_twice_the_faulty_weight_above() {
        // The distances from the node's own vector are 1, 2, 3, 4. f = 1 clips at the third largest, 2.
        let v = [[0.0, 0.0], [1.0, 0.0], [2.0, 0.0], [3.0, 0.0], [4.0, 0.0]];
        let out = apply(&ClippedSum { faulty: 1 }, 0, &v).unwrap();
        assert!((out[0] - 7.0 / 5.0).abs() < 1e-15, "{out:?}");
        assert_eq!(apply(&ClippedSum { faulty: 2 }, 0, &v).unwrap(), [0.0, 0.0]);
        let unclipped = apply(&ClippedSum { faulty: 0 }, 0, &v).unwrap();
        assert!((unclipped[0] - 2.0).abs() < 1e-15);
    }

    #[test]
    fn every_robust_rule_holds_one_far_vector_and_the_mean_does_not() {
        let rules: [&VectorRule; 10] = [
            &Median,
            &TrimmedMean { faulty: 1 },
            &GeometricMedian { iterations: 50, smoothing: 1e-6 },
            &Krum { faulty: 1, keep: 1 },
            &Krum { faulty: 1, keep: 4 },
            &CenteredClipping { radius: 1.0, iterations: 3 },
            &Nna { faulty: 1 },
            &Nnm { faulty: 1, rule: &TrimmedMean { faulty: 1 } },
            &Nnm { faulty: 1, rule: &Median },
            &ClippedSum { faulty: 1 },
        ];
        let far = |v: [f64; 2]| v.iter().any(|c| c.abs() > 2.0);
        for rule in rules {
            let out = apply(rule, 0, &HONEST_AND_ONE).unwrap();
            assert!(!far(out), "{}: {out:?}", rule.name());
        }
        assert!(far(apply(&Mean, 0, &HONEST_AND_ONE).unwrap()));
    }

    #[test]
    fn equal_vectors_are_left_alone_by_every_rule() {
        let same = [[0.25, -3.0]; 5];
        let rules: [&VectorRule; 7] = [
            &Mean,
            &Median,
            &GeometricMedian { iterations: 3, smoothing: 0.1 },
            &Krum { faulty: 1, keep: 1 },
            &CenteredClipping { radius: 1.0, iterations: 3 },
            &Nnm { faulty: 2, rule: &Nna { faulty: 2 } },
            &ClippedSum { faulty: 1 },
        ];
        for rule in rules {
            let out = apply(rule, 2, &same).unwrap();
            for (out, value) in out.iter().zip(same[0]) {
                assert!((out - value).abs() < 1e-15, "{}", rule.name());
            }
        }
    }

    #[test]
    fn the_geometric_median_of_a_line_is_its_middle() {
        let v = [[0.0, 0.0], [1.0, 0.0], [100.0, 0.0]];
        let rule = GeometricMedian { iterations: 4000, smoothing: 1e-9 };
        assert!((apply(&rule, 0, &v).unwrap()[0] - 1.0).abs() < 1e-3);
    }

    #[test]
    fn unusable_vectors_are_refused() {
        let mut v = HONEST_AND_ONE;
        v[3][1] = f64::NAN;
        assert_eq!(apply(&Mean, 0, &v), Err(NotFinite(3)));
    }
}
