//! Attacks of omniscient colluding nodes on a round of vectors, and the search for their factor.
//!
//! μ is the mean of the honest vectors, and σ their coordinate-wise unbiased standard deviation. All faulty nodes send
//! the same vector to all nodes:
//!
//! - ALIE ("little"): `μ + zσ`;
//! - FOE ("empire"): `(1 − z)μ`;
//! - sign flip: `−μ`;
//! - scaled sign flip: `−μ (n − f)/f`.

use multiversion::multiversion;

use rumormill::aggregation::nearest::{Neighbor, nearest};
use rumormill::baselines::monna::average;

/// The direction in which an attack moves away from the mean of the honest vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attack {
    /// A little is enough: moves along the standard deviation.
    Alie,
    /// Fall of empires: moves against the mean.
    Foe,
}

/// The mean of some vectors.
pub fn mean(vectors: &[&[f64]]) -> Vec<f64> {
    let mut out = vec![0.0; vectors[0].len()];
    average(vectors.iter().copied(), &mut out);
    out
}

/// The coordinate-wise unbiased standard deviation of at least two vectors.
pub fn deviation(vectors: &[&[f64]], mean: &[f64]) -> Vec<f64> {
    let mut sums = vec![0.0; mean.len()];
    for vector in vectors {
        for ((sum, value), mean) in sums.iter_mut().zip(*vector).zip(mean) {
            *sum += (value - mean) * (value - mean);
        }
    }
    let divisor = (vectors.len() - 1) as f64;
    sums.iter_mut().for_each(|sum| *sum = (*sum / divisor).sqrt());
    sums
}

/// The center plus `factor` directions.
pub fn moved(center: &[f64], direction: &[f64], factor: f64) -> Vec<f64> {
    center.iter().zip(direction).map(|(c, d)| c + factor * d).collect()
}

impl Attack {
    /// The vector per unit of factor that is added to the mean of the honest vectors.
    pub fn direction(self, honest: &[&[f64]], mean: &[f64]) -> Vec<f64> {
        match self {
            Attack::Alie => deviation(honest, mean),
            Attack::Foe => mean.iter().map(|value| -value).collect(),
        }
    }

    /// The attack vector for a factor.
    pub fn vector(self, honest: &[&[f64]], factor: f64) -> Vec<f64> {
        let mean = mean(honest);
        moved(&mean, &self.direction(honest, &mean), factor)
    }

    /// The factor that moves nearest-neighbor averaging farthest from the honest mean.
    pub fn search(self, honest: &[&[f64]], faulty: usize, evaluations: usize) -> f64 {
        let mean = mean(honest);
        let gram = Gram::new(honest, &self.direction(honest, &mean), &mean);
        search(evaluations, |factor| gram.score(factor, faulty)).0
    }
}

/// The published line search from factor 0 with step 1.
///
/// The step doubles while the score rises. After the first failure the search probes back and forth around the best
/// factor, with steps shrunk by 0.8. Returns the best factor and everything that was probed.
pub fn search(evaluations: usize, mut score: impl FnMut(f64) -> f64) -> (f64, Vec<f64>) {
    let (mut best, mut step) = (0.0, 1.0);
    let mut best_score = score(best);
    let mut probed = vec![best];
    let mut x = best;
    while probed.len() < evaluations {
        x = best + step;
        probed.push(x);
        let value = score(x);
        if value > best_score {
            (best, best_score) = (x, value);
            step *= 2.0;
        } else {
            step *= 0.8;
            break;
        }
    }
    while probed.len() < evaluations {
        if x < best {
            x += step
        } else {
            x -= step
        }
        probed.push(x);
        let value = score(x);
        if value > best_score {
            (best, best_score) = (x, value);
        }
        step *= 0.8;
    }
    (best, probed)
}

/// Inner products of a round's honest vectors and the attack's direction.
///
/// With them neither a probe of the factor search nor a rule that uses distances needs a pass over the vectors.
pub struct Gram {
    /// Products of the honest vectors minus the center, then those of the direction.
    products: Vec<Vec<f64>>,
}

impl Gram {
    /// Makes one pass over all pairs. Centering on the honest mean keeps distances unchanged and avoids cancellation in
    /// the small differences that matter.
    pub fn new(honest: &[&[f64]], direction: &[f64], center: &[f64]) -> Gram {
        let count = honest.len() + 1;
        let mut products = vec![vec![0.0; count]; count];
        let mut block = vec![[0.0; BLOCK]; count];
        for from in (0..center.len()).step_by(BLOCK) {
            let to = (from + BLOCK).min(center.len());
            let width = to - from;
            for (centered, vector) in block.iter_mut().zip(honest) {
                let pairs = vector[from..to].iter().zip(&center[from..to]);
                centered.iter_mut().zip(pairs).for_each(|(out, (v, c))| *out = v - c);
            }
            block[count - 1][..width].copy_from_slice(&direction[from..to]);
            add_products(&block, width, &mut products);
        }
        for i in 0..count {
            let (above, below) = products.split_at_mut(i);
            above.iter_mut().zip(&below[0]).for_each(|(row, value)| row[i] = *value);
        }
        Gram { products }
    }

    /// The number of honest vectors.
    pub fn honest(&self) -> usize {
        self.products.len() - 1
    }

    /// The squared distance between an honest vector and the center plus `factor` directions.
    fn to_faulty(&self, i: usize, factor: f64) -> f64 {
        let (n, g) = (self.honest(), &self.products);
        g[i][i] - 2.0 * factor * g[i][n] + factor * factor * g[n][n]
    }

    /// The squared distance between two honest vectors.
    fn between(&self, i: usize, j: usize) -> f64 {
        let g = &self.products;
        g[i][i] - 2.0 * g[i][j] + g[j][j]
    }

    /// The `keep` vectors that are nearest to an honest `pivot`, among those that it has `heard` and
    /// the copies of the `faulty` nodes. These have the index after the last honest one.
    pub fn nearest(
        &self,
        pivot: usize,
        heard: impl Iterator<Item = usize>,
        faulty: usize,
        factor: f64,
        keep: usize,
    ) -> Vec<Neighbor> {
        let copy = self.honest();
        nearest(heard.chain(std::iter::repeat_n(copy, faulty)), keep, |other| {
            if other == copy { self.to_faulty(pivot, factor) } else { self.between(pivot, other) }
        })
    }

    /// How far an attack with this factor moves nearest-neighbor averaging.
    ///
    /// Each honest pivot applies the rule to all honest vectors and `faulty` copies of the attack vector, and drops
    /// `faulty` vectors. The score is the squared distance between the honest mean and the average of these results.
    pub fn score(&self, factor: f64, faulty: usize) -> f64 {
        let (n, g) = (self.honest(), &self.products);
        // Coefficients of the average over pivots, for the honest vectors and the direction.
        let mut sum = vec![0.0; n + 1];
        for pivot in 0..n {
            for Neighbor { index, .. } in self.nearest(pivot, 0..n, faulty, factor, n) {
                sum[index] += if index == n { factor } else { 1.0 };
            }
        }
        let scale = (n * n) as f64;
        let quadratic = |i: usize| (0..=n).map(|j| sum[i] * sum[j] * g[i][j]).sum::<f64>();
        (0..=n).map(quadratic).sum::<f64>() / (scale * scale)
    }
}

/// Coordinates per block. Blocks of about 25 vectors fit into the second-level cache together.
const BLOCK: usize = 512;

/// Adds the inner products of the first `width` coordinates to the lower triangle.
#[multiversion(targets("x86_64+avx2", "aarch64+neon"))]
fn add_products(block: &[[f64; BLOCK]], width: usize, products: &mut [Vec<f64>]) {
    for (i, row) in products.iter_mut().enumerate() {
        for (j, sum) in row[..=i].iter_mut().enumerate() {
            *sum += dot(&block[i][..width], &block[j][..width]);
        }
    }
}

/// The inner product, summed in sixteen fixed lanes.
#[inline(always)]
fn dot(a: &[f64], b: &[f64]) -> f64 {
    let mut lanes = [0.0f64; 16];
    let (a_blocks, a_rest) = a.as_chunks::<16>();
    let (b_blocks, b_rest) = b.as_chunks::<16>();
    for (a, b) in a_blocks.iter().zip(b_blocks) {
        for lane in 0..16 {
            lanes[lane] += a[lane] * b[lane];
        }
    }
    let rest: f64 = a_rest.iter().zip(b_rest).map(|(a, b)| a * b).sum();
    lanes.iter().sum::<f64>() + rest
}

/// Weighted sums of the same vectors, computed in blocks of coordinates. Each sum has a list of (index, weight).
pub fn combine(vectors: &[&[f64]], weights: &[Vec<(usize, f64)>], out: &mut [Vec<f64>]) {
    let dim = vectors[0].len();
    for from in (0..dim).step_by(BLOCK) {
        let to = (from + BLOCK).min(dim);
        for (weights, out) in weights.iter().zip(&mut *out) {
            let out = &mut out[from..to];
            out.fill(0.0);
            for &(index, weight) in weights {
                add_scaled(&vectors[index][from..to], weight, out);
            }
        }
    }
}

#[multiversion(targets("x86_64+avx2", "aarch64+neon"))]
fn add_scaled(vector: &[f64], weight: f64, out: &mut [f64]) {
    for (out, value) in out.iter_mut().zip(vector) {
        *out += weight * value;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attack_scores_until_its_copy_is_the_farthest_vector() {
        let honest: [&[f64]; 2] = [&[-1.0], &[1.0]];
        let gram = Gram::new(&honest, &[1.0], &[0.0]);
        // At 2, the pivot 1 averages with the copy, and the pivot −1 with the other honest vector.
        assert_eq!(gram.score(2.0, 1), 0.75 * 0.75);
        assert_eq!(gram.score(4.0, 1), 0.0);
    }
}
