//! The linear algebra of a search. Every sum has a fixed order, and no product is fused with it, so
//! all systems get the same bits. Libraries choose their kernels by the CPU.

use std::ops::{Index, IndexMut};

use bincode::{Decode, Encode};

/// The most sweeps of Jacobi's method. It needs about eight.
const SWEEPS_MAX: usize = 40;

/// The inner product. Four partial sums let the compiler use vector instructions.
pub(super) fn dot(a: &[f64], b: &[f64]) -> f64 {
    let len = a.len().min(b.len());
    let (a_chunks, a_rest) = a[..len].as_chunks::<4>();
    let (b_chunks, b_rest) = b[..len].as_chunks::<4>();
    let mut sums = [0.0; 4];
    for (a, b) in a_chunks.iter().zip(b_chunks) {
        for lane in 0..4 {
            sums[lane] += a[lane] * b[lane];
        }
    }
    let rest = a_rest.iter().zip(b_rest).fold(0.0, |sum, (a, b)| sum + a * b);
    (sums[0] + sums[1]) + (sums[2] + sums[3]) + rest
}

pub(super) fn norm(vector: &[f64]) -> f64 {
    dot(vector, vector).sqrt()
}

/// Adds a multiple of a `vector` to a `sum`.
pub(super) fn add(sum: &mut [f64], factor: f64, vector: &[f64]) {
    for (sum, entry) in sum.iter_mut().zip(vector) {
        *sum += factor * entry;
    }
}

pub(super) fn scale(vector: &mut [f64], factor: f64) {
    for entry in vector {
        *entry *= factor;
    }
}

pub(super) fn difference(a: &[f64], b: &[f64]) -> Vec<f64> {
    a.iter().zip(b).map(|(a, b)| a - b).collect()
}

pub(super) fn is_finite(vector: &[f64], len: usize) -> bool {
    vector.len() == len && vector.iter().all(|entry| entry.is_finite())
}

/// A square matrix.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) struct Matrix {
    side: usize,
    /// Row by row.
    entries: Vec<f64>,
}

/// The eigenvalues of a symmetric matrix, and a row with the eigenvector of each.
pub(super) struct Eigen {
    pub values: Vec<f64>,
    pub vectors: Matrix,
}

impl Index<usize> for Matrix {
    type Output = [f64];

    fn index(&self, row: usize) -> &[f64] {
        &self.entries[row * self.side..][..self.side]
    }
}

impl IndexMut<usize> for Matrix {
    fn index_mut(&mut self, row: usize) -> &mut [f64] {
        &mut self.entries[row * self.side..][..self.side]
    }
}

impl Matrix {
    pub(super) fn from_fn(side: usize, entry: impl Fn(usize, usize) -> f64) -> Matrix {
        let entries = (0..side * side).map(|at| entry(at / side, at % side)).collect();
        Matrix { side, entries }
    }

    pub(super) fn identity(side: usize) -> Matrix {
        Matrix::from_fn(side, |row, column| f64::from(row == column))
    }

    pub(super) fn is_finite(&self, side: usize) -> bool {
        self.side == side && is_finite(&self.entries, side * side)
    }

    pub(super) fn scale(&mut self, factor: f64) {
        scale(&mut self.entries, factor);
    }

    /// Adds a multiple of the outer product of a `vector` with itself.
    pub(super) fn add_outer(&mut self, factor: f64, vector: &[f64]) {
        for (row, entry) in vector.iter().enumerate() {
            add(&mut self[row], factor * entry, vector);
        }
    }

    pub(super) fn times(&self, vector: &[f64]) -> Vec<f64> {
        (0..self.side).map(|row| dot(&self[row], vector)).collect()
    }

    pub(super) fn transposed(&self) -> Matrix {
        Matrix::from_fn(self.side, |row, column| self[column][row])
    }

    pub(super) fn product(&self, other: &Matrix) -> Matrix {
        let columns = other.transposed();
        Matrix::from_fn(self.side, |row, column| dot(&self[row], &columns[column]))
    }

    /// `self · inner · selfᵀ`.
    pub(super) fn around(&self, inner: &Matrix) -> Matrix {
        self.product(inner).product(&self.transposed())
    }

    /// The eigenvalues and eigenvectors of its symmetric part, by Jacobi's rotations.
    pub(super) fn eigen(&self) -> Eigen {
        let side = self.side;
        let mut matrix =
            Matrix::from_fn(side, |row, column| self[row][column] / 2.0 + self[column][row] / 2.0);
        let mut vectors = Matrix::identity(side);
        for _ in 0..SWEEPS_MAX {
            let mut is_diagonal = true;
            for (p, q) in (0..side).flat_map(|q| (0..q).map(move |p| (p, q))) {
                let first = matrix[p][p];
                let second = matrix[q][q];
                let between = matrix[p][q];
                if between.abs() <= f64::EPSILON * first.abs().sqrt() * second.abs().sqrt() {
                    continue;
                }
                is_diagonal = false;
                let theta = (second - first) / (2.0 * between);
                let tangent = theta.signum() / (theta.abs() + (theta * theta + 1.0).sqrt());
                let cosine = 1.0 / (tangent * tangent + 1.0).sqrt();
                vectors.rotate_rows(p, q, cosine, tangent * cosine);
                matrix.rotate_rows(p, q, cosine, tangent * cosine);
                for other in 0..side {
                    matrix[other][p] = matrix[p][other];
                    matrix[other][q] = matrix[q][other];
                }
                matrix[p][p] = first - tangent * between;
                matrix[q][q] = second + tangent * between;
                matrix[p][q] = 0.0;
                matrix[q][p] = 0.0;
            }
            if is_diagonal {
                break;
            }
        }
        Eigen { values: (0..side).map(|at| matrix[at][at]).collect(), vectors }
    }

    /// Rotates a row `p` and a later one `q`.
    fn rotate_rows(&mut self, p: usize, q: usize, cosine: f64, sine: f64) {
        let (before, after) = self.entries.split_at_mut(q * self.side);
        for (a, b) in before[p * self.side..][..self.side].iter_mut().zip(after) {
            (*a, *b) = (cosine * *a - sine * *b, sine * *a + cosine * *b);
        }
    }

    /// Solves `self · x = right` by Cholesky's method, from the lower triangle. The result is not
    /// finite unless the matrix is positive definite.
    pub(super) fn solve(mut self, mut right: Vec<f64>) -> Vec<f64> {
        for row in 0..self.side {
            for column in 0..=row {
                let rest = self[row][column] - dot(&self[row][..column], &self[column][..column]);
                self[row][column] =
                    if column == row { rest.sqrt() } else { rest / self[column][column] };
            }
            right[row] = (right[row] - dot(&self[row][..row], &right[..row])) / self[row][row];
        }
        for row in (0..self.side).rev() {
            right[row] /= self[row][row];
            let known = right[row];
            add(&mut right[..row], -known, &self[row][..row]);
        }
        right
    }
}

impl Eigen {
    /// The matrix with these eigenvectors, and a `function` of each eigenvalue.
    pub(super) fn map(&self, function: impl Fn(f64) -> f64) -> Matrix {
        let mut matrix = Matrix::from_fn(self.values.len(), |_, _| 0.0);
        for (row, value) in self.values.iter().enumerate() {
            matrix.add_outer(function(*value), &self.vectors[row]);
        }
        matrix
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The Hilbert matrix, whose condition is 1.5e7 with this side.
    fn hilbert() -> Matrix {
        Matrix::from_fn(6, |row, column| 1.0 / (row + column + 1) as f64)
    }

    #[test]
    fn the_eigenvalues_of_the_hilbert_matrix_are_the_known_ones() {
        let eigen = hilbert().eigen();
        let mut values = eigen.values.clone();
        values.sort_by(f64::total_cmp);
        assert!((values[0] / 1.082_799_48e-7 - 1.0).abs() < 1e-7, "{values:?}");
        assert!((values[5] / 1.618_899_858_9 - 1.0).abs() < 1e-9, "{values:?}");
        assert!(norm(&difference(&eigen.map(|it| it).entries, &hilbert().entries)) < 1e-14);
    }

    #[test]
    fn a_system_is_solved_only_if_it_is_positive_definite() {
        let solution = [1.0, -2.0, 3.0, 0.0, 5.0, -6.0];
        let found = hilbert().solve(hilbert().times(&solution));
        assert!(norm(&difference(&found, &solution)) < 1e-7, "{found:?}");
        let mut negative = hilbert();
        negative.scale(-1.0);
        assert!(!is_finite(&negative.solve(solution.to_vec()), 6));
    }
}
