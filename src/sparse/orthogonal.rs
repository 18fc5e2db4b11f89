//! Every few steps, a built-in model replaces the sum of a matrix's steps by its orthogonalized form, as Muon does with a gradient
//! (Jordan et al. 2024). A few directions dominate that sum, and evening them out learns faster.
//!
//! Scripts do the same in `node/python/src/rumormill/_orthogonal.py`. No other member repeats it, so it need not be exact.

use std::ops::Range;

use ndarray::{Array2, ArrayView2, Zip};

use crate::model::params::{Layout, State};

/// A sum has this number of steps, or more if that would cost too much.
pub const STEPS: u64 = 6;

/// With more steps, it gains too little.
const STEPS_MAX: u64 = 32;

/// The steps take at least this many times as many multiplications.
const WORK_PER_COST: u64 = 20;

/// The Newton-Schulz iteration.
const COEFFICIENTS: [f32; 3] = [3.4445, -4.775, 2.0315];
const ITERATIONS: u64 = 3;

/// The new sum has at most this multiple of the old one's norm.
const GROWTH_MAX: f32 = 2.0;

/// Narrower matrices gain nothing.
const SIDE_MIN: usize = 32;

/// Which matrices a member orthogonalizes, and the sums of their last steps.
#[derive(Debug)]
pub struct Orthogonalizer {
    matrices: Vec<Matrix>,
    /// The number of steps in a sum.
    period: u64,
    steps: u64,
}

#[derive(Debug)]
struct Matrix {
    range: Range<usize>,
    /// Its inputs and outputs.
    shape: (usize, usize),
    /// In units of the state. It is empty before the first step.
    sum: Vec<i32>,
}

impl Orthogonalizer {
    /// Takes the matrices of all layers but the last one. `None` if there are none, or if they cost too much for a step with this
    /// number of `multiplications`.
    pub fn new(layout: &Layout, multiplications: u64) -> Option<Orthogonalizer> {
        let mut matrices = Vec::from_iter(layout.tensors().iter().filter_map(|tensor| {
            let outputs = *tensor.shape.get(1..)?.last()?;
            let range = tensor.offset..tensor.offset + tensor.len;
            let shape = (tensor.len.checked_div(outputs)?, outputs);
            Some(Matrix { range, shape, sum: Vec::new() })
        }));
        matrices.pop();
        matrices.retain(|matrix| matrix.side() >= SIDE_MIN);
        let cost: u64 = matrices.iter().map(Matrix::multiplications).sum();
        let period = (WORK_PER_COST * cost).div_ceil(multiplications.max(1)).max(STEPS);
        (cost > 0 && period <= STEPS_MAX).then_some(Orthogonalizer { matrices, period, steps: 0 })
    }

    /// Lets an optimizer take a `step` along this gradient. Whatever else changes the weights is no part of a sum.
    pub fn step(&mut self, weights: &mut State, gradient: &[f32], step: impl FnOnce(&mut State)) {
        self.matrices.iter_mut().for_each(|matrix| matrix.note(weights, i32::wrapping_sub));
        step(weights);
        self.steps += 1;
        for (turn, matrix) in (0..).zip(&mut self.matrices) {
            matrix.note(weights, i32::wrapping_add);
            if (self.steps + turn).is_multiple_of(self.period) {
                matrix.correct(weights, gradient);
            }
        }
    }

    /// Drops the sums, because the weights no longer have these steps.
    pub fn forget(&mut self) {
        self.matrices.iter_mut().for_each(|matrix| matrix.sum.clear());
    }
}

impl Matrix {
    fn side(&self) -> usize {
        self.shape.0.min(self.shape.1)
    }

    fn multiplications(&self) -> u64 {
        let (len, side) = (self.range.len() as u64, self.side() as u64);
        ITERATIONS * side * (2 * len + side * side)
    }

    fn note(&mut self, weights: &State, combine: impl Fn(i32, i32) -> i32) {
        self.sum.resize(self.range.len(), 0);
        for (sum, weight) in self.sum.iter_mut().zip(&weights.values()[self.range.clone()]) {
            *sum = combine(*sum, *weight);
        }
    }

    fn correct(&mut self, weights: &mut State, gradient: &[f32]) {
        let sum = Vec::from_iter(self.sum.drain(..).map(|sum| sum as f32));
        let change = correction(self.shape, &sum, &gradient[self.range.clone()]);
        for (weight, change) in weights.values_mut()[self.range.clone()].iter_mut().zip(&change) {
            *weight = weight.wrapping_add(*change as i32);
        }
    }
}

/// What to add to a matrix, to replace the `sum` of its steps. Weights without a gradient take no part: only weight decay has moved them.
///
/// # Panics
/// If the sum or the gradient does not have this shape.
pub fn correction(shape: (usize, usize), sum: &[f32], gradient: &[f32]) -> Array2<f32> {
    let [sum, gradient] = [sum, gradient]
        .map(|own| ArrayView2::from_shape(shape, own).expect("as many numbers as the shape"));
    let moving = |value: &f32, grad: &f32| if *grad == 0.0 { 0.0 } else { *value };
    let old = Zip::from(sum).and(gradient).map_collect(moving);
    let new = Zip::from(&orthogonalized(old.view())).and(gradient).map_collect(moving);
    // It goes as far along the old sum as that did. With the same norm, a low learning rate would learn less.
    let size = norm(old.view()) + 1e-30;
    let along = ((&new * &old).sum() / size).max(norm(new.view()) / GROWTH_MAX);
    new * (size / (along + 1e-30)) - old
}

fn norm(matrix: ArrayView2<'_, f32>) -> f32 {
    matrix.fold(0.0, |sum, value| sum + value * value).sqrt()
}

/// About the nearest matrix with equal singular values, which are about 1.
fn orthogonalized(matrix: ArrayView2<'_, f32>) -> Array2<f32> {
    if matrix.nrows() > matrix.ncols() {
        return orthogonalized(matrix.t()).reversed_axes();
    }
    let ([a, b, c], mut x) = (COEFFICIENTS, &matrix / (norm(matrix) + 1e-30));
    for iteration in 0..ITERATIONS {
        let mut gram = x.dot(&x.t());
        if iteration == 0 {
            // This bounds the singular values more tightly than the matrix's own norm, which saves an iteration.
            let bound = norm(gram.view()) + 1e-30;
            (x, gram) = (x / bound.sqrt(), gram / bound);
        }
        let mut factor = gram.dot(&gram) * c + gram * b;
        factor.diag_mut().mapv_inplace(|value| value + a);
        x = factor.dot(&x);
    }
    x
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::params::TensorSpec;

    fn mlp(inputs: usize, hidden: usize) -> Vec<TensorSpec> {
        let shapes: [&[usize]; 4] = [&[inputs, hidden], &[hidden], &[hidden, 40], &[40]];
        Vec::from_iter((0..).zip(shapes).map(|(at, shape)| TensorSpec::new(format!("{at}"), shape)))
    }

    #[test]
    fn the_period_follows_from_the_cost() {
        let period = |hidden: usize, batch: u64| {
            let layout = Layout::new(mlp(784, hidden));
            Orthogonalizer::new(&layout, 3 * batch * layout.dim() as u64).map(|own| own.period)
        };
        let periods = [(128, 4096), (128, 256), (128, 64), (16, 4096)].map(|(h, b)| period(h, b));
        assert_eq!(periods, [Some(6), Some(21), None, None]);
    }

    #[test]
    fn the_sum_of_the_steps_gets_even_singular_values_and_nothing_else_changes() {
        let specs = mlp(48, 32);
        let len = specs.iter().map(TensorSpec::len).sum();
        let mut weights = State::from_base(specs, vec![0.0; len]).unwrap();
        let mut own = Orthogonalizer::new(weights.layout(), u64::MAX).unwrap();
        // Each step moves a diagonal, and the last layer. The last entry of the diagonal has no gradient.
        let (mut gradient, lengths) = (vec![1.0; len], [8000, 2000, 1000, 500]);
        gradient[33 * 3] = 0.0;
        for _ in 0..6 {
            weights.values_mut()[1] += 70_000;
            own.step(&mut weights, &gradient, |weights| {
                (0..4).for_each(|at| weights.values_mut()[33 * at] += lengths[at]);
                (0..2).for_each(|at| weights.values_mut()[49 * 32 + 41 * at] += lengths[at]);
            });
        }
        let values = weights.values();
        let even = [0, 1, 2].map(|at| f64::from(values[33 * at]));
        let length = even.iter().map(|value| value * value).sum::<f64>().sqrt();
        let along = 8.0 * even[0] + 2.0 * even[1] + even[2];
        assert!((along / (6000.0 * 69.0) - 1.0).abs() < 1e-3, "{along}");
        assert!(even.iter().all(|value| (0.4..0.75).contains(&(value / length))), "{even:?}");
        let others = [1, 33 * 3, 49 * 32, 49 * 32 + 41].map(|at| values[at]);
        assert_eq!(others, [420_000, 3000, 48_000, 12_000]);
    }
}
