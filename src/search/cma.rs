//! The normal distribution of candidates, and how CMA-ES adapts it (Hansen 2016, with negative
//! weights).
//!
//! ```text
//! candidate = mean + step · stretch · √covariance · z,      z ~ N(0, I)
//! ```
//!
//! `stretch` has the size of each coordinate, and the covariance only their correlations. So whole
//! numbers can keep changing while the others converge, as with the margin of Hamano et al. (2022).
//! Candidates may come from an earlier distribution or from the model, so long steps are shortened
//! (Hansen 2011).

use bincode::{Decode, Encode};

use super::matrix::{Matrix, add, difference, dot, is_finite, norm, scale};
use super::space::{Space, gaussian};
use crate::base::sample::KeyedRng;

/// The covariance's eigenvalues are at most this far apart.
const CONDITION_MAX: f64 = 1e14;

/// A distribution is spent if its width is outside this range, in sigmas.
const WIDTHS: std::ops::Range<f64> = 1e-12..1e30;

/// A whole number is near its least deviation below this multiple of that.
const NEAR_LEAST: f64 = 1.4;

/// The curvatures of one bend count as at most this far apart.
const BEND_CONDITION_MAX: f64 = 1e4;

/// A normal distribution, as a map between candidates and standard normal vectors.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) struct Normal {
    mean: Vec<f64>,
    forward: Matrix,
    backward: Matrix,
}

impl Normal {
    pub(super) fn mean(&self) -> &[f64] {
        &self.mean
    }

    pub(super) fn candidate(&self, standard: &[f64]) -> Vec<f64> {
        let mut candidate = self.forward.times(standard);
        add(&mut candidate, 1.0, &self.mean);
        candidate
    }

    pub(super) fn standard(&self, candidate: &[f64]) -> Vec<f64> {
        self.backward.times(&difference(candidate, &self.mean))
    }

    pub(super) fn draw(&self, rng: &mut KeyedRng) -> Vec<f64> {
        self.candidate(&self.mean.iter().map(|_| gaussian(rng)).collect::<Vec<_>>())
    }

    /// A Hessian in the standard coordinates of an `other` distribution, in those of this one.
    pub(super) fn hessian_from(&self, other: &Normal, hessian: &Matrix) -> Matrix {
        other.backward.product(&self.forward).transposed().around(hessian)
    }

    pub(super) fn is_plausible(&self, len: usize) -> bool {
        is_finite(&self.mean, len) && self.forward.is_finite(len) && self.backward.is_finite(len)
    }
}

/// The weights and learning rates for a generation of some size.
struct Rates {
    /// From the best candidate on. The positive ones add up to 1.
    weights: Vec<f64>,
    /// The number of candidates that the positive weights are worth.
    selected: f64,
    rank_one: f64,
    rank_mu: f64,
    step_path: f64,
    shape_path: f64,
    damping: f64,
}

impl Rates {
    fn new(size: usize, n: f64) -> Rates {
        let middle = libm::log(f64::midpoint(size as f64, 1.0));
        let raw: Vec<f64> = (1..=size).map(|rank| middle - libm::log(rank as f64)).collect();
        let (good, bad) = raw.split_at(size / 2);
        let sum = |weights: &[f64]| weights.iter().sum::<f64>().abs();
        let worth = |weights: &[f64]| sum(weights) * sum(weights) / dot(weights, weights);
        let selected = worth(good);
        let rank_one = 2.0 / ((n + 1.3) * (n + 1.3) + selected);
        let rank_mu = 2.0 * (selected - 1.75 + 1.0 / selected) / ((n + 2.0) * (n + 2.0) + selected);
        let rank_mu = rank_mu.min(1.0 - rank_one);
        let negative = (1.0 + rank_one / rank_mu)
            .min(1.0 + 2.0 * worth(bad) / (selected + 2.0))
            .min((1.0 - rank_one - rank_mu) / (n * rank_mu));
        let good = good.iter().map(|weight| weight / sum(good));
        let step_path = (selected + 2.0) / (n + selected + 3.0);
        Rates {
            weights: good.chain(bad.iter().map(|weight| negative * weight / sum(bad))).collect(),
            selected,
            rank_one,
            rank_mu,
            step_path,
            shape_path: (4.0 + selected / n) / (n + 4.0 + 2.0 * selected / n),
            damping: 1.0 + step_path + 2.0 * (((selected - 1.0) / (n + 1.0)).sqrt() - 1.0).max(0.0),
        }
    }
}

/// The state of CMA-ES.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) struct Cma {
    normal: Normal,
    step: f64,
    stretch: Vec<f64>,
    covariance: Matrix,
    /// Its square root.
    root: Matrix,
    /// The evolution paths of the step size and of the covariance.
    step_path: Vec<f64>,
    shape_path: Vec<f64>,
    /// The variance that the step size's path has by chance. It grows to 1.
    path_variance: f64,
    is_spent: bool,
}

impl Cma {
    /// A round distribution about a `mean`, with this standard deviation.
    pub(super) fn new(space: &Space, mean: Vec<f64>, step: f64) -> Cma {
        let zeros = vec![0.0; space.len()];
        let identity = Matrix::identity(space.len());
        let normal = Normal { mean, forward: identity.clone(), backward: identity.clone() };
        let mut cma = Cma {
            normal,
            step,
            stretch: vec![1.0; space.len()],
            covariance: identity.clone(),
            root: identity,
            step_path: zeros.clone(),
            shape_path: zeros,
            path_variance: 0.0,
            is_spent: false,
        };
        cma.decompose(space);
        cma
    }

    pub(super) fn normal(&self) -> &Normal {
        &self.normal
    }

    /// The root mean square of its coordinates' standard deviations.
    pub(super) fn width(&self) -> f64 {
        let rows = (0..self.stretch.len()).map(|row| &self.normal.forward[row]);
        (rows.map(|row| dot(row, row)).sum::<f64>() / self.stretch.len() as f64).sqrt()
    }

    /// Whether it has become too narrow, too wide or too thin for floats.
    pub(super) fn is_spent(&self) -> bool {
        self.is_spent
    }

    /// Learns from a generation of four or more candidates, from the best on.
    pub(super) fn tell(&mut self, space: &Space, ranked: &[Vec<f64>]) {
        let n = space.len() as f64;
        let rates = Rates::new(ranked.len(), n);
        let longest = n.sqrt() + 2.0 * n / (n + 2.0);
        let shortened = |candidate: &Vec<f64>| {
            let mut standard = self.normal.standard(candidate);
            let length = norm(&standard);
            scale(&mut standard, (longest / length).min(1.0));
            standard
        };
        let steps: Vec<Vec<f64>> = ranked.iter().map(shortened).collect();
        let mut mean_step = vec![0.0; space.len()];
        for (weight, step) in rates.weights.iter().zip(&steps) {
            add(&mut mean_step, weight.max(0.0), step);
        }
        let mean = space.confined(&self.normal.candidate(&mean_step));
        // A push against a bound must not lengthen the steps.
        self.extend_paths(&rates, &self.normal.standard(&mean));
        self.normal.mean = mean;

        let all: f64 = rates.weights.iter().sum();
        self.covariance.scale(1.0 - rates.rank_one - rates.rank_mu * all);
        self.covariance.add_outer(rates.rank_one, &self.shape_path);
        for (&weight, step) in rates.weights.iter().zip(&steps) {
            // A bad candidate counts by its direction alone, so that the covariance stays positive.
            let weight = if weight > 0.0 { weight } else { weight * n / dot(step, step).max(1e-9) };
            self.covariance.add_outer(rates.rank_mu * weight, &self.root.times(step));
        }

        let by_chance = n.sqrt() * (1.0 - 1.0 / (4.0 * n) + 1.0 / (21.0 * n * n));
        let excess = norm(&self.step_path) / by_chance - 1.0;
        self.step *= libm::exp((rates.step_path / rates.damping * excess).min(1.0));
        self.decompose(space);
    }

    fn extend_paths(&mut self, rates: &Rates, mean_step: &[f64]) {
        let n = mean_step.len() as f64;
        let gain = |rate: f64| (rate * (2.0 - rate) * rates.selected).sqrt();
        let kept = 1.0 - rates.step_path;
        scale(&mut self.step_path, kept);
        add(&mut self.step_path, gain(rates.step_path), mean_step);
        self.path_variance = 1.0 - kept * kept * (1.0 - self.path_variance);
        scale(&mut self.shape_path, 1.0 - rates.shape_path);
        // While the step size grows quickly, the covariance must not grow as well.
        let square = dot(&self.step_path, &self.step_path) / self.path_variance;
        if square < n * (2.0 + 4.0 / (n + 1.0)) {
            add(&mut self.shape_path, gain(rates.shape_path), &self.root.times(mean_step));
        }
    }

    /// Gives its mean the choices of a `point`.
    pub(super) fn take_choices(&mut self, space: &Space, point: &[f64]) {
        self.normal.mean = space.with_choices(&self.normal.mean, point);
    }

    /// Widens it by a `factor`.
    pub(super) fn widen(&mut self, space: &Space, factor: f64) {
        self.step *= factor;
        self.decompose(space);
    }

    /// Takes the covariance this `part` of the way to the inverse of a `hessian`, and keeps its volume.
    /// The Hessian is in standard coordinates.
    pub(super) fn bend(&mut self, space: &Space, hessian: &Matrix, part: f64) {
        let eigen = hessian.eigen();
        let largest = eigen.values.iter().fold(0.0, |most, value| value.abs().max(most));
        // A bend would widen the other coordinates by what a whole number cannot give up.
        if self.has_narrow_whole(space) || !largest.is_normal() || !hessian.is_finite(space.len()) {
            return;
        }
        let log = |value: f64| libm::log((value.abs() / largest).max(1.0 / BEND_CONDITION_MAX));
        let mean = eigen.values.iter().copied().map(log).sum::<f64>() / space.len() as f64;
        self.covariance = self.root.around(&eigen.map(|it| libm::exp(part * (mean - log(it)))));
        self.decompose(space);
    }

    /// Whether a whole number is about as narrow as it may be.
    fn has_narrow_whole(&self, space: &Space) -> bool {
        let mut all = space.dimensions.iter().zip(&self.stretch);
        all.any(|(dimension, stretch)| self.step * stretch < NEAR_LEAST * dimension.deviation_min())
    }

    /// Moves the sizes of the coordinates from the covariance into the stretch, and limits them.
    fn normalize(&mut self, space: &Space) {
        let sizes: Vec<f64> = (0..space.len()).map(|at| self.covariance[at][at].sqrt()).collect();
        let correlation = |row: usize, it: usize| self.covariance[row][it] / sizes[row] / sizes[it];
        self.covariance = Matrix::from_fn(space.len(), correlation);
        for (at, dimension) in space.dimensions.iter().enumerate() {
            self.shape_path[at] /= sizes[at];
            self.stretch[at] =
                dimension.limited(self.step * self.stretch[at] * sizes[at]) / self.step;
        }
    }

    /// Makes the distribution that of the covariance and the step size.
    fn decompose(&mut self, space: &Space) {
        self.normalize(space);
        let eigen = self.covariance.eigen();
        let largest = eigen.values.iter().copied().fold(0.0, f64::max);
        let least = largest / CONDITION_MAX;
        self.root = eigen.map(|value| value.max(least).sqrt());
        let inverse = eigen.map(|value| 1.0 / value.max(least).sqrt());
        let width = |at: usize| self.step * self.stretch[at];
        let side = space.len();
        self.normal.forward = Matrix::from_fn(side, |row, it| width(row) * self.root[row][it]);
        self.normal.backward =
            Matrix::from_fn(side, |it, column| inverse[it][column] / width(column));
        self.is_spent = !WIDTHS.contains(&self.width())
            || eigen.values.iter().any(|value| *value < least)
            || !self.is_plausible(side);
    }

    pub(super) fn is_plausible(&self, len: usize) -> bool {
        let vectors = [&self.stretch, &self.step_path, &self.shape_path];
        self.normal.is_plausible(len)
            && vectors.into_iter().all(|vector| is_finite(vector, len))
            && self.covariance.is_finite(len)
            && self.root.is_finite(len)
            && is_finite(&[self.step, self.path_variance], 2)
    }
}
