//! The surrogate: a linear, diagonal or full quadratic model of the function, as the number of calls
//! allows. It is fitted by weighted least squares, as in lq-CMA-ES (Hansen 2019).

use bincode::{Decode, Encode};

use super::cma::Normal;
use super::matrix::{Matrix, add, dot, is_finite, norm, scale};
use super::space::Space;

/// A model needs this many times as many calls as it has terms.
const CALLS_PER_TERM: f64 = 1.1;

/// A model of one or two parameters still looks at this number of calls.
const CALLS_MAX_MIN: usize = 20;

/// This part of the calls is fitted, from the best on, unless the model needs more.
const FITTED_PART: f64 = 0.75;

/// The best call's error counts this many times as much as the last fitted one's.
const FIRST_WEIGHT: f64 = 50.0;

/// It is added to the diagonal of the normal equations, so that a term without data stays zero.
const RIDGE: f64 = 1e-9;

/// The halvings with which the minimum on a sphere is found.
const HALVINGS: usize = 40;

/// The terms of a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(super) enum Terms {
    Linear,
    Diagonal,
    Full,
}

impl Terms {
    /// Their number with `n` parameters.
    pub(super) fn count(self, n: usize) -> usize {
        match self {
            Terms::Linear => n + 1,
            Terms::Diagonal => 2 * n + 1,
            Terms::Full => (n + 1) * (n + 2) / 2,
        }
    }

    /// The number of the last calls from which those of a fit are chosen. Older ones are farther
    /// away, where the function is less like a quadratic.
    pub(super) fn calls_max(self, n: usize) -> usize {
        let per_term = if self == Terms::Full { 2 } else { 4 };
        (per_term * self.count(n)).max(CALLS_MAX_MIN)
    }

    fn calls_min(self, n: usize) -> usize {
        (CALLS_PER_TERM * self.count(n) as f64) as usize + 1
    }

    /// The coordinates in each term of the second degree.
    fn products(self, n: usize) -> impl Iterator<Item = (usize, usize)> {
        let first = move |row| if self == Terms::Full { 0 } else { row };
        let rows = if self == Terms::Linear { 0 } else { n };
        (0..rows).flat_map(move |row| (first(row)..=row).map(move |column| (row, column)))
    }

    fn at(self, z: &[f64]) -> Vec<f64> {
        let mut terms = Vec::with_capacity(self.count(z.len()));
        terms.push(1.0);
        terms.extend(z);
        terms.extend(self.products(z.len()).map(|(row, column)| z[row] * z[column]));
        terms
    }
}

/// A fitted model.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) struct Model {
    /// The terms have the standard coordinates of this distribution.
    frame: Normal,
    terms: Terms,
    coefficients: Vec<f64>,
    /// The least fitted value. It is added last, so that small differences keep their digits.
    base: f64,
}

impl Model {
    /// The model with the `most` terms or fewer that fits some `calls`, each a point and a finite
    /// value. `None` if they are too few, or too far apart for floats.
    pub(super) fn fit(
        space: &Space,
        frame: &Normal,
        most: Terms,
        mut calls: Vec<(&[f64], f64)>,
    ) -> Option<Model> {
        let n = frame.mean().len();
        calls.sort_by(|a, b| a.1.total_cmp(&b.1));
        calls.truncate(((FITTED_PART * calls.len() as f64) as usize).max(most.calls_min(n)));
        let has_calls = |terms: &Terms| *terms <= most && calls.len() >= terms.calls_min(n);
        let terms = [Terms::Full, Terms::Diagonal].into_iter().find(has_calls);
        let terms = terms.unwrap_or(Terms::Linear);
        let base = calls.get(2).map(|_| calls[0].1)?;

        let mut columns = vec![Vec::with_capacity(calls.len()); terms.count(n)];
        let mut values = Vec::with_capacity(calls.len());
        for (rank, (point, value)) in calls.iter().enumerate() {
            let weight = FIRST_WEIGHT - (FIRST_WEIGHT - 1.0) * rank as f64 / calls.len() as f64;
            for (column, term) in columns
                .iter_mut()
                .zip(terms.at(&frame.standard(&space.modelled(point, frame.mean()))))
            {
                column.push(weight * term);
            }
            values.push(weight * (value - base));
        }
        let coefficients = least_squares(columns, &values);
        let model = Model { frame: frame.clone(), terms, coefficients, base };
        model.is_plausible(n).then_some(model)
    }

    /// Its value at a point.
    pub(super) fn guess(&self, space: &Space, point: &[f64]) -> f64 {
        self.base + self.height(space, point)
    }

    /// That value, minus a constant.
    pub(super) fn height(&self, space: &Space, point: &[f64]) -> f64 {
        let standard = self.frame.standard(&space.modelled(point, self.frame.mean()));
        dot(&self.terms.at(&standard), &self.coefficients)
    }

    fn hessian(&self) -> Matrix {
        let n = self.frame.mean().len();
        let mut hessian = Matrix::from_fn(n, |_, _| 0.0);
        for ((row, column), coefficient) in self.terms.products(n).zip(&self.coefficients[n + 1..])
        {
            hessian[row][column] += coefficient;
            hessian[column][row] += coefficient;
        }
        hessian
    }

    /// Its Hessian in the standard coordinates of a distribution, if it has all terms.
    pub(super) fn full_hessian(&self, normal: &Normal) -> Option<Matrix> {
        (self.terms == Terms::Full).then(|| normal.hessian_from(&self.frame, &self.hessian()))
    }

    /// Its minimum within the usual distance of a candidate from its frame's mean.
    pub(super) fn minimum(&self) -> Option<Vec<f64>> {
        let n = self.frame.mean().len();
        let eigen = self.hessian().eigen();
        let gradient = eigen.vectors.times(&self.coefficients[1..=n]);
        // The step with a larger damping is shorter.
        let step = |damping: f64| -> Vec<f64> {
            let entries = gradient.iter().zip(&eigen.values);
            entries.map(|(slope, curvature)| -slope / (curvature + damping)).collect()
        };
        let convex = -eigen.values.iter().copied().fold(0.0, f64::min) + f64::MIN_POSITIVE;
        let radius = (n as f64).sqrt();
        let mut low = convex;
        let mut high = convex + norm(&gradient) / radius;
        for _ in 0..HALVINGS {
            let middle = f64::midpoint(low, high);
            if norm(&step(middle)) <= radius {
                high = middle;
            } else {
                low = middle;
            }
        }
        let mut standard = vec![0.0; n];
        for (row, length) in step(high).into_iter().enumerate() {
            add(&mut standard, length, &eigen.vectors[row]);
        }
        Some(self.frame.candidate(&standard)).filter(|point| is_finite(point, n))
    }

    pub(super) fn is_plausible(&self, n: usize) -> bool {
        self.frame.is_plausible(n)
            && is_finite(&self.coefficients, self.terms.count(n))
            && self.base.is_finite()
    }
}

/// The multiples of the `columns` whose sum is nearest to the `values`.
fn least_squares(mut columns: Vec<Vec<f64>>, values: &[f64]) -> Vec<f64> {
    let sizes: Vec<f64> = columns.iter().map(|column| norm(column).max(1e-150)).collect();
    for (column, size) in columns.iter_mut().zip(&sizes) {
        scale(column, 1.0 / size);
    }
    let gram = Matrix::from_fn(columns.len(), |row, column| match column.cmp(&row) {
        std::cmp::Ordering::Less => dot(&columns[row], &columns[column]),
        std::cmp::Ordering::Equal => 1.0 + RIDGE,
        std::cmp::Ordering::Greater => 0.0,
    });
    let solution = gram.solve(columns.iter().map(|column| dot(column, values)).collect());
    solution.iter().zip(sizes).map(|(multiple, size)| multiple / size).collect()
}
