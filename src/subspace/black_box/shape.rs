//! The shape of probes and steps: a matrix that turns a direction of signs into a change of the parameters.
//!
//! It plays the part of CMA-ES's covariance. It stretches along directions in which gradients keep their sign, and shrinks along
//! those in which they are large and alternate. So a narrow valley comes to look round.

use bincode::{Decode, Encode};

use super::dot;

/// Maximum number of free parameters with a shape. The pairs that are needed to learn one grow with the square of their number.
const SHAPED_MAX: usize = 64;

/// How fast it stretches and shrinks, fitted to COCO's functions.
const STRETCH: f64 = 0.20;
const SHRINK: f64 = 0.105;

/// A square matrix, row by row, whose rows have length 1 on average. An empty one is the identity.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) struct Shape(Vec<f64>);

impl Shape {
    pub(super) fn round(parameters: usize) -> Shape {
        let side = if parameters <= SHAPED_MAX { parameters } else { 0 };
        Shape((0..side * side).map(|at| f64::from(at % (side + 1) == 0)).collect())
    }

    pub(super) fn times(&self, vector: &[f64]) -> Vec<f64> {
        if self.0.is_empty() {
            return vector.to_vec();
        }
        self.0.chunks(vector.len()).map(|row| dot(row, vector)).collect()
    }

    /// Learns from a round's `update` and the `path` of earlier ones, at about this `speed`. Returns the factor by which the
    /// matrix would have grown, which the learning rate takes over.
    ///
    /// ```text
    /// A ← A · (1 + T − trace(T)/n)        T = (STRETCH · (u pᵀ + p uᵀ)/2 − SHRINK · u uᵀ) · speed / n
    /// ```
    pub(super) fn learn(&mut self, update: &[f64], path: &[f64], speed: f64) -> f64 {
        if self.0.is_empty() {
            return 1.0;
        }
        let side = update.len() as f64;
        let (stretch, shrink) = (STRETCH * speed / side, SHRINK * speed / side);
        let trace = (stretch * dot(update, path) - shrink * dot(update, update)) / side;
        for row in self.0.chunks_mut(update.len()) {
            let (along_update, along_path) = (dot(row, update), dot(row, path));
            for ((entry, update), path) in row.iter_mut().zip(update).zip(path) {
                *entry += stretch * (along_update * path + along_path * update) / 2.0
                    - shrink * along_update * update
                    - trace * *entry;
            }
        }
        let size = (dot(&self.0, &self.0) / side).sqrt();
        if !size.is_normal() {
            *self = Shape::round(update.len());
            return 1.0;
        }
        for entry in &mut self.0 {
            *entry /= size;
        }
        size
    }

    pub(super) fn is_plausible(&self, parameters: usize) -> bool {
        self.0.len() == Shape::round(parameters).0.len()
            && self.0.iter().all(|entry| entry.abs() <= SHAPED_MAX as f64)
    }
}
