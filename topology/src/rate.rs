//! The edge rates that need the fewest exchanges.
//!
//! DADAO (arXiv 2208.00779) needs a total rate of R = √(2 χ₁ χ₂). Here χ₁ and χ₂ belong to edge probabilities p that
//! sum to 1 (module [`spectrum`]). The paper's abstract finds the best p by semidefinite programming, but its program
//! is not public. The problem can be solved without relaxation, because λ₂ and each conductance 1/R_k are concave in p
//! and proportional to it. So this is a concave program:
//!
//! ```text
//! maximize  F(p) = ½ ln λ₂(p) + ½ ln min_k 1/R_k(p)   over  p ≥ 0, Σ p = 1;   R = exp(−F)
//! ```
//!
//! It is solved on a smooth lower bound. Power means with exponent −β replace both minima. With M = Λ(p)⁺ and
//! b_k = e_i − e_j:
//!
//! ```text
//! F_β = −(1/2β) ln Tr M^β − (1/2β) ln Σ_k R_k^β
//! g_e = ½ b_eᵀ M^(β+1) b_e / Tr M^β  +  ½ b_eᵀ N b_e,    N = M Λ(q) M,  q_k = R_k^(β−1) / Σ R^β
//! p_e ← p_e exp(η d_e) / Σ …
//! ```
//!
//! The simplest direction is d = g − 1 (exponentiated gradient; Σ p_e g_e = 1, since F is proportional). Near the
//! optimum it needs thousands of steps. So d also uses the curvature along the last steps (L-BFGS; Liu and Nocedal 1989,
//! algorithm 2.1), in the coordinates ln p. Backtracking sets η. β doubles when the steps gain little. No eigenvectors
//! are needed, because M^β is a few squarings.
//!
//! The same matrices bound the possible gain. With any density matrix S and weights s, `λ₂ ≤ Σ p_e α_e` and
//! `min 1/R ≤ Σ p_e γ_e` for **all** p. Hence `√(λ₂ min 1/R) ≤ ½ max_e (t α_e + γ_e / t)` for every t
//! ([`OptimalRates::gap`]).

use std::collections::VecDeque;
use std::ops::{AddAssign, SubAssign};

use nalgebra::{DMatrix, DVector};
use thiserror::Error;

use crate::graph::Topology;
use crate::spectrum::{self, Spectrum, SpectrumError, across, add_scaled, dot};

/// The source of the edge rates. The name in parentheses is its text form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display, strum::VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub enum RateScheme {
    /// The same rate for all edges (`uniform`).
    Uniform,
    /// The `rate` attributes of the file (`file`).
    File,
    /// The rates of [`optimal`] (`optimal`).
    Optimal,
}

/// Each edge's fraction of all exchanges. The fractions sum to 1.
///
/// # Errors
///
/// If the graph has no edges or is not connected, if an edge has no rate (`file`), or if there are more than
/// [`OPTIMAL_NODES_MAX`] nodes (`optimal`).
pub fn probabilities(topology: &Topology, scheme: RateScheme) -> Result<Vec<f64>, RateError> {
    topology.require_connected().map_err(SpectrumError::from)?;
    let edges = topology.edges();
    if edges.is_empty() {
        return Err(SpectrumError::NoEdge.into());
    }
    match scheme {
        RateScheme::Uniform => Ok(vec![1.0 / edges.len() as f64; edges.len()]),
        RateScheme::Optimal => Ok(optimal(topology)?.probabilities),
        RateScheme::File => {
            let rates: Result<Vec<f64>, _> = edges
                .iter()
                .map(|edge| {
                    edge.rate.ok_or_else(|| RateError::Missing {
                        a: topology.name(edge.a).to_owned(),
                        b: topology.name(edge.b).to_owned(),
                    })
                })
                .collect();
            let mut rates = rates?;
            // All rates are first divided by the largest one, because the sum of huge rates would be infinite.
            let largest = rates.iter().copied().fold(0.0, f64::max);
            rates.iter_mut().for_each(|rate| *rate /= largest);
            normalize(&mut rates);
            Ok(rates)
        }
    }
}

/// The number of exchanges that DADAO needs a node to begin for each of its gradients, if the edges have rates in these
/// proportions. It is zero for a graph without edges.
///
/// # Panics
///
/// If the number of proportions is not the number of edges.
pub fn exchanges_per_gradient(topology: &Topology, proportions: &[f64]) -> f64 {
    let mut probabilities = proportions.to_vec();
    normalize(&mut probabilities);
    let total =
        spectrum::weighted(topology, &probabilities).map_or(0.0, |spectrum| spectrum.rate_min());
    total / topology.node_count() as f64
}

/// The best edge probabilities that were found, and their quality.
#[derive(Debug, Clone, PartialEq)]
pub struct OptimalRates {
    /// One positive probability per edge. The sum is 1.
    pub probabilities: Vec<f64>,
    /// The spectral numbers with these weights. [`Spectrum::rate_min`] is R.
    pub spectrum: Spectrum,
    /// The spectral numbers with uniform probabilities. They are never better.
    pub uniform: Spectrum,
    /// R is proven to exceed the optimum by at most this fraction: 0.002 means 0.2 %. The search ends at
    /// [`GAP_WANTED`], when its steps gain almost nothing, or after the maximum number of steps. In the last two cases,
    /// R is usually much closer to the optimum than the gap says. On a random geometric graph of 64 nodes, the gap is
    /// 0.5 %, but R is within 0.001 % of the best value that a search of 20,000 steps found.
    pub gap: f64,
}

/// Finds the probabilities with the smallest R. They are never worse than uniform ones.
///
/// # Errors
///
/// If the graph has no edges, is not connected, or has more than [`OPTIMAL_NODES_MAX`] nodes.
///
/// ```
/// use rumormill_topology::family::{Family, Parameters, generate};
/// use rumormill_topology::rate;
///
/// let barbell = generate(Family::Barbell, 16, Parameters::default(), 0).unwrap();
/// let best = rate::optimal(&barbell).unwrap();
/// assert!(best.spectrum.rate_min() < 0.5 * best.uniform.rate_min());
/// ```
pub fn optimal(topology: &Topology) -> Result<OptimalRates, RateError> {
    let nodes = topology.node_count();
    if nodes > OPTIMAL_NODES_MAX {
        return Err(RateError::TooLarge { nodes });
    }
    let uniform = spectrum::uniform(topology)?;
    let edges = topology.edge_count();
    let even = vec![1.0 / edges as f64; edges];
    let mut search = Search::new(topology);
    search.run(even.clone());
    normalize(&mut search.best);
    let best = spectrum::weighted(topology, &search.best)?;
    let (probabilities, spectrum) =
        if best.rate_min() < uniform.rate_min() { (search.best, best) } else { (even, uniform) };
    let gap = (spectrum.rate_min() / search.rate_bound - 1.0).max(0.0);
    Ok(OptimalRates { probabilities, spectrum, uniform, gap })
}

/// The state of the ascent.
struct Search<'a> {
    topology: &'a Topology,
    /// log₂ β.
    squarings: u32,
    /// Number of evaluations that are still allowed.
    evaluations_left: usize,
    /// The best probabilities so far, and their R.
    best: Vec<f64>,
    best_rate: f64,
    /// A lower bound of R for all probabilities.
    rate_bound: f64,
}

impl<'a> Search<'a> {
    fn new(topology: &'a Topology) -> Self {
        Self {
            topology,
            squarings: SQUARINGS_FIRST,
            evaluations_left: evaluations_max(topology.node_count()),
            best: Vec::new(),
            best_rate: f64::INFINITY,
            rate_bound: 0.0,
        }
    }

    fn run(&mut self, mut probabilities: Vec<f64>) {
        self.best.clone_from(&probabilities);
        while self.squarings <= SQUARINGS_LAST && !self.is_done() {
            probabilities = self.ascend(probabilities);
            self.squarings += 1;
        }
    }

    fn is_done(&self) -> bool {
        self.evaluations_left == 0 || self.best_rate <= self.rate_bound * (1.0 + GAP_WANTED)
    }

    fn beta(&self) -> f64 {
        f64::from(1 << self.squarings)
    }

    /// Takes steps with the same β until they gain little.
    fn ascend(&mut self, mut probabilities: Vec<f64>) -> Vec<f64> {
        let mut here = self.visit(&probabilities);
        let mut curvature = Secants::default();
        let mut stalled = 0;
        while !self.is_done() {
            let gradient = here.gradient(&probabilities);
            let direction = curvature.direction(&gradient, &probabilities);
            let Some((size, next, there)) = self.step(&here, &gradient, &probabilities, &direction)
            else {
                if curvature.pairs.is_empty() {
                    break;
                }
                curvature = Secants::default();
                continue;
            };
            let gain = there.objective - here.objective;
            let moved = direction.iter().map(|d| size * d).collect();
            let change =
                gradient.iter().zip(there.gradient(&next)).map(|(old, new)| old - new).collect();
            curvature.remember(moved, change);
            (probabilities, here) = (next, there);
            stalled = if gain < GAIN_MIN { stalled + 1 } else { 0 };
            if stalled == STALLED_MAX {
                break;
            }
        }
        probabilities
    }

    /// Halves the step until it gains enough. Returns its size, and the new probabilities with their evaluation.
    fn step(
        &mut self,
        here: &SearchPoint,
        gradient: &[f64],
        probabilities: &[f64],
        direction: &[f64],
    ) -> Option<(f64, Vec<f64>, SearchPoint)> {
        let promised = dot(gradient, direction);
        if promised <= 0.0 {
            return None;
        }
        let largest = direction.iter().fold(0.0, |largest: f64, d| largest.max(d.abs()));
        // No edge may change by more than a factor of e in one step.
        let mut size = 1.0 / largest.max(1.0);
        for _ in 0..HALVINGS_MAX {
            if self.is_done() {
                break;
            }
            let moved = probabilities.iter().zip(direction);
            // No edge may vanish for good.
            let mut next: Vec<f64> =
                moved.map(|(p, d)| (p * (size * d).exp()).max(PROBABILITY_MIN)).collect();
            normalize(&mut next);
            let there = self.visit(&next);
            if there.objective >= here.objective + GAIN_SHARE_MIN * size * promised {
                return Some((size, next, there));
            }
            size *= 0.5;
        }
        None
    }

    /// Evaluates the probabilities and keeps them if they are the best so far.
    fn visit(&mut self, probabilities: &[f64]) -> SearchPoint {
        let here = self.evaluate(probabilities);
        self.evaluations_left = self.evaluations_left.saturating_sub(1);
        self.rate_bound = self.rate_bound.max(here.rate_bound);
        if here.rate < self.best_rate {
            self.best_rate = here.rate;
            self.best = probabilities.to_vec();
        }
        here
    }

    fn evaluate(&self, probabilities: &[f64]) -> SearchPoint {
        let edges = self.topology.edges();
        let inverse = pseudo_inverse(self.topology, probabilities);
        let power = Power::new(&inverse, self.squarings);
        let next_power = &power.matrix * &inverse;
        let trace_ratio = power.matrix.trace() / next_power.trace();
        let lambda_2 = power.lambda_2(&inverse);

        let resistances: Vec<f64> =
            edges.iter().map(|edge| across(&inverse, edge.a, edge.b)).collect();
        let largest = resistances.iter().copied().fold(0.0, f64::max);
        let powers = resistances.iter().map(|r| (r / largest).powf(self.beta()));
        let sum: f64 = powers.clone().sum();
        let weights: Vec<f64> =
            powers.zip(&resistances).map(|(power, resistance)| power / sum / resistance).collect();
        let mean_resistance: f64 =
            weights.iter().zip(&resistances).map(|(weight, r)| weight * r * r).sum();
        let response = laplacian_product(self.topology, &weights, &inverse) * &inverse;

        let objective =
            -0.5 * power.log_trace / self.beta() - 0.5 * (largest.ln() + sum.ln() / self.beta());
        let next_trace = next_power.trace();
        let alphas: Vec<f64> =
            edges.iter().map(|edge| across(&next_power, edge.a, edge.b) / next_trace).collect();
        let mut gammas: Vec<f64> =
            edges.iter().map(|edge| across(&response, edge.a, edge.b)).collect();
        let terms = alphas.iter().zip(&gammas);
        let gradient = terms.map(|(alpha, gamma)| 0.5 * (alpha / trace_ratio + gamma)).collect();
        gammas.iter_mut().for_each(|gamma| *gamma /= mean_resistance);
        let bound = least_bound(&alphas, &gammas, (lambda_2 * largest).sqrt().recip());
        let rate = (largest / lambda_2).sqrt();
        SearchPoint { objective, gradient, rate, rate_bound: bound.recip() }
    }
}

struct SearchPoint {
    /// F_β.
    objective: f64,
    /// The derivative of F_β with respect to each probability.
    gradient: Vec<f64>,
    /// R. Its error comes from λ₂, which is computed by a few power steps.
    rate: f64,
    /// A lower bound of R for all probabilities.
    rate_bound: f64,
}

impl SearchPoint {
    /// The derivative of F_β with respect to ln p, if p is scaled to the sum 1.
    fn gradient(&self, probabilities: &[f64]) -> Vec<f64> {
        probabilities.iter().zip(&self.gradient).map(|(p, g)| p * (g - 1.0)).collect()
    }
}

/// The last steps, which show how F_β is curved.
#[derive(Default)]
struct Secants {
    pairs: VecDeque<Secant>,
}

struct Secant {
    /// The step in ln p.
    moved: Vec<f64>,
    /// How much the gradient decreased.
    change: Vec<f64>,
    /// The product of both, which is positive.
    product: f64,
}

impl Secants {
    fn remember(&mut self, moved: Vec<f64>, change: Vec<f64>) {
        let product = dot(&moved, &change);
        if product > PRODUCT_MIN {
            self.pairs.push_back(Secant { moved, change, product });
        }
        if self.pairs.len() > PAIRS_MAX {
            self.pairs.pop_front();
        }
    }

    /// Newton's direction with the estimated curvature. Without a pair, it is g − 1.
    fn direction(&self, gradient: &[f64], probabilities: &[f64]) -> Vec<f64> {
        let mut direction = gradient.to_vec();
        let mut parts = Vec::with_capacity(self.pairs.len());
        for pair in self.pairs.iter().rev() {
            let part = dot(&pair.moved, &direction) / pair.product;
            add_scaled(&mut direction, -part, &pair.change);
            parts.push(part);
        }
        // The curvature that no pair shows is taken as proportional to p.
        let floored = || probabilities.iter().map(|p| p.max(CURVATURE_MIN));
        let scale = self.pairs.back().map_or(1.0, |pair| {
            let squares = pair.change.iter().zip(floored()).map(|(change, p)| change * change / p);
            pair.product / squares.sum::<f64>()
        });
        for (d, p) in direction.iter_mut().zip(floored()) {
            *d *= scale / p;
        }
        for (pair, part) in self.pairs.iter().zip(parts.into_iter().rev()) {
            let back = dot(&pair.change, &direction) / pair.product;
            add_scaled(&mut direction, part - back, &pair.moved);
        }
        direction
    }
}

/// M^β, scaled.
struct Power {
    matrix: DMatrix<f64>,
    /// ln Tr M^β.
    log_trace: f64,
}

impl Power {
    fn new(inverse: &DMatrix<f64>, squarings: u32) -> Self {
        let mut log_scale = inverse.trace().ln();
        let mut matrix = inverse / inverse.trace();
        for _ in 0..squarings {
            matrix = &matrix * &matrix;
            let trace = matrix.trace();
            matrix /= trace;
            log_scale = 2.0 * log_scale + trace.ln();
        }
        Self { matrix, log_trace: log_scale }
    }

    /// An upper bound of λ₂: the Rayleigh quotient of the strongest column of M^β.
    fn lambda_2(&self, inverse: &DMatrix<f64>) -> f64 {
        let strongest = self.matrix.diagonal().imax();
        let vector = &self.matrix * self.matrix.column(strongest);
        vector.norm_squared() / vector.dot(&(inverse * &vector))
    }
}

/// Λ(p)⁺.
fn pseudo_inverse(topology: &Topology, weights: &[f64]) -> DMatrix<f64> {
    let mut laplacian = spectrum::laplacian(topology, weights);
    let n = laplacian.nrows() as f64;
    let lift = laplacian.trace() / (n * n);
    laplacian.add_scalar_mut(lift);
    let lifted = laplacian.cholesky().expect("a lifted Laplacian of a connected graph is definite");
    // With the factor L, the inverse is L⁻ᵀL⁻¹. A product is faster than a second triangular solution.
    let mut half = DMatrix::identity(topology.node_count(), topology.node_count());
    lifted.l_dirty().solve_lower_triangular_mut(&mut half);
    let mut inverse = half.transpose() * half;
    inverse.add_scalar_mut(-1.0 / (lift * n * n));
    inverse
}

/// M Λ(q), computed edge by edge. On sparse graphs, this needs far fewer operations than a dense product.
fn laplacian_product(topology: &Topology, weights: &[f64], matrix: &DMatrix<f64>) -> DMatrix<f64> {
    let n = topology.node_count();
    let mut product = DMatrix::zeros(n, n);
    let mut flow = DVector::zeros(n);
    for (edge, &weight) in topology.edges().iter().zip(weights) {
        flow.copy_from(&matrix.column(edge.a));
        flow -= matrix.column(edge.b);
        flow *= weight;
        product.column_mut(edge.a).add_assign(&flow);
        product.column_mut(edge.b).sub_assign(&flow);
    }
    product
}

/// The smallest ½ max_e (t α_e + γ_e / t) near the given t. The maximum is convex in ln t.
fn least_bound(alphas: &[f64], gammas: &[f64], t: f64) -> f64 {
    let bound = |t: f64| {
        let terms = alphas.iter().zip(gammas).map(|(alpha, gamma)| 0.5 * (t * alpha + gamma / t));
        terms.fold(0.0, f64::max)
    };
    let (mut low, mut high) = (t / BOUND_RANGE, t * BOUND_RANGE);
    for _ in 0..BOUND_THIRDS {
        let third = (high / low).cbrt();
        match bound(low * third) < bound(high / third) {
            true => high /= third,
            false => low *= third,
        }
    }
    bound(t).min(bound((low * high).sqrt()))
}

/// At the optimum, the given t is the best. On the way, it is off by some percent.
const BOUND_RANGE: f64 = 1.5;
const BOUND_THIRDS: usize = 15;

fn normalize(probabilities: &mut [f64]) {
    let sum: f64 = probabilities.iter().sum();
    probabilities.iter_mut().for_each(|p| *p /= sum);
}

/// Maximum number of evaluations. The time of an evaluation is proportional to n³.
fn evaluations_max(nodes: usize) -> usize {
    (EVALUATIONS_WORK / (nodes * nodes * nodes)).clamp(EVALUATIONS_MIN, EVALUATIONS_MAX)
}

/// Limit for the number of evaluations times n³: about 20 s.
const EVALUATIONS_WORK: usize = 10_000_000_000;
const EVALUATIONS_MIN: usize = 100;
/// Ten times the number that any measured graph needed.
const EVALUATIONS_MAX: usize = 5000;

/// The search ends when R exceeds the optimum by at most this fraction.
pub const GAP_WANTED: f64 = 1e-4;

/// β runs from 64 to 1024. The error of the smooth minimum is at most ln(n |E|) / 2β.
const SQUARINGS_FIRST: u32 = 6;
const SQUARINGS_LAST: u32 = 10;
/// A step counts as stalled if it gains less than this in F, which is a relative change of R.
const GAIN_MIN: f64 = 1e-7;
/// β doubles after this number of stalled steps in a row.
const STALLED_MAX: u32 = 2;
/// A step must gain this share of what its gradient promises (Armijo's rule).
const GAIN_SHARE_MIN: f64 = 1e-4;
const HALVINGS_MAX: usize = 15;
/// Number of steps that are remembered.
const PAIRS_MAX: usize = 20;
/// Below this product, a pair holds only rounding errors.
const PRODUCT_MIN: f64 = 1e-14;
/// Edges with smaller probabilities do not take larger steps.
const CURVATURE_MIN: f64 = 1e-9;
/// The smallest probability of an edge. The edge still fires, but takes almost nothing from the others.
const PROBABILITY_MIN: f64 = 1e-12;

/// Maximum number of nodes for [`optimal`], which uses dense matrices.
pub const OPTIMAL_NODES_MAX: usize = 512;

crate::name::named!(RateScheme, "rate scheme");

/// Why rates cannot be computed.
#[derive(Debug, Clone, PartialEq, Error)]
pub enum RateError {
    /// The graph has no spectral numbers.
    #[error(transparent)]
    Spectrum(#[from] SpectrumError),
    /// An edge of the file has no rate.
    #[error("edge {a:?} – {b:?} has no rate; give every edge one, or use uniform or optimal rates")]
    Missing {
        /// One end.
        a: String,
        /// The other end.
        b: String,
    },
    /// The graph has more than [`OPTIMAL_NODES_MAX`] nodes.
    #[error(
        "optimal rates of {nodes} nodes would take too long; at most {OPTIMAL_NODES_MAX} are allowed, use \
         uniform rates"
    )]
    TooLarge {
        /// Number of nodes in the graph.
        nodes: usize,
    },
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::family::{Family, Parameters, generate};
    use crate::graph::{Attributes, TopologyBuilder};

    fn graph(family: Family, nodes: usize) -> Topology {
        generate(family, nodes, Parameters::default(), 2).unwrap()
    }

    #[test]
    fn optimum_of_grid_and_barbell_is_that_of_the_solver() {
        // The expected values come from a semidefinite solver (Clarabel) on the exact program.
        for (family, nodes, expected) in [
            (Family::Grid, 16, 24.8897),
            (Family::Barbell, 16, 32.9239),
            (Family::Line, 16, 76.5172),
        ] {
            let best = optimal(&graph(family, nodes)).unwrap();
            let rate = best.spectrum.rate_min();
            assert!((rate / expected - 1.0).abs() < 0.002, "{family}: {rate}, gap {}", best.gap);
            assert!(best.gap < 0.005, "{family}: gap {}", best.gap);
        }
    }

    #[test]
    fn optimum_is_never_worse_than_uniform() {
        for &family in Family::ALL {
            let best = optimal(&graph(family, 16)).unwrap();
            assert!(best.spectrum.rate_min() <= best.uniform.rate_min(), "{family}");
            assert!((best.probabilities.iter().sum::<f64>() - 1.0).abs() < 1e-12, "{family}");
            assert!(best.gap < 0.005, "{family}: gap {}", best.gap);
        }
    }

    /// An evaluation of 100 nodes takes about a millisecond.
    #[test]
    #[ignore = "sweeps: takes long"]
    fn a_hundred_nodes_need_a_few_hundred_evaluations() {
        for family in [Family::RandomGeometric, Family::ErdosRenyi, Family::SmallWorld] {
            let topology = graph(family, 100);
            let edges = topology.edge_count();
            let mut search = Search::new(&topology);
            search.run(vec![1.0 / edges as f64; edges]);
            let evaluations = evaluations_max(100) - search.evaluations_left;
            assert!(evaluations < 1000, "{family}: {evaluations}");
            assert!(search.best_rate < 1.01 * search.rate_bound, "{family}");
        }
    }

    #[test]
    fn gradient_is_the_difference_quotient() {
        let grid = graph(Family::Grid, 6);
        let weights: Vec<f64> = (0..7).map(|k| 0.1 + 0.01 * f64::from(k)).collect();
        let search = Search::new(&grid);
        let here = search.evaluate(&weights);
        for k in 0..7 {
            let mut moved = weights.clone();
            moved[k] += 1e-6;
            let quotient = (search.evaluate(&moved).objective - here.objective) / 1e-6;
            assert!((quotient - here.gradient[k]).abs() < 1e-4, "{k}");
        }
    }

    #[test]
    fn probabilities_sum_to_one() {
        let ring = graph(Family::Ring, 10);
        for scheme in [RateScheme::Uniform, RateScheme::Optimal] {
            let rates = probabilities(&ring, scheme).unwrap();
            assert!((rates.iter().sum::<f64>() - 1.0).abs() < 1e-9, "{scheme}");
        }
        assert_matches!(probabilities(&ring, RateScheme::File), Err(RateError::Missing { .. }));
    }

    #[test]
    fn rates_of_the_file_keep_their_proportions() {
        let mut builder = TopologyBuilder::numbered(3).unwrap();
        for (a, b, rate) in [(0, 1, 1e308), (1, 2, 3e307)] {
            let attributes = Attributes { rate: Some(rate), ..Attributes::default() };
            builder.add_edge(a, b, attributes).unwrap();
        }
        let (topology, _) = builder.finish().unwrap();
        let rates = probabilities(&topology, RateScheme::File).unwrap();
        assert!((rates[0] / rates[1] - 10.0 / 3.0).abs() < 1e-12);
        assert!((rates.iter().sum::<f64>() - 1.0).abs() < 1e-12);
    }

    #[test]
    fn large_graphs_are_sent_to_uniform_rates() {
        let error = optimal(&graph(Family::Ring, OPTIMAL_NODES_MAX + 1)).unwrap_err();
        assert!(error.to_string().contains("use uniform"));
    }
}
