//! The curvature of a loss, which tells how far noise may move its weights.
//!
//! A random direction `d` raises the loss by `ε² · tr(H) / 2` in the mean, where `H` is the Hessian. It also
//! changes one row's loss by about `ε · |g|`, up or down, where `g` is that row's gradient. The *radius*
//!
//! ```text
//! radius = 2 · |g| / tr(H)
//! ```
//!
//! is the width at which both are equal. It grows with the weights' natural size, and depends on neither the scale nor
//! the offset of the loss. A hundred calls of the loss find it, where a range test of learning rates needs a thousand.

use super::width::Trials;
use crate::base::id::{NodeId, Round, Slot};
use crate::base::sample::minibatch;
use crate::model::objective::Scratch;
use crate::model::params::End;
use crate::run::manifest::Width;

/// The rise is measured where it is about this part of the change by the gradient. A narrower probe shows mostly
/// rounding, and a wider one leaves the region in which the loss is quadratic.
const RISE_WANTED: f64 = 0.25;

/// The numbers of directions with which a width is tried, and with which the last one is measured.
const TRYING: u64 = 3;
const MEASURING: u64 = 32;

/// The first width that is tried, and the most octaves between two of them.
const FIRST: Width = Width(-4);
const OCTAVES_MAX: f64 = 4.0;

/// The most widths that are tried.
const TRIES_MAX: usize = 10;

/// A width is near enough if its rise is within this number of octaves of the wanted one.
const OCTAVES_NEAR: f64 = 2.5;

impl Trials<'_> {
    /// The radius at the base model. `None` if the loss shows no curvature, as an error rate at chance does.
    pub fn radius(&self) -> Option<f64> {
        let mut scratch = Scratch::default();
        let mut width = FIRST;
        let mut directions = TRYING;
        for _ in 0..TRIES_MAX {
            let rise = self.rise(width, directions, &mut scratch);
            let octaves = rise.map_or(-OCTAVES_MAX, |rise| (RISE_WANTED / rise.abs()).log2());
            let is_near = octaves.abs() <= OCTAVES_NEAR;
            if is_near && directions == MEASURING {
                return rise.filter(|rise| *rise > 0.0).map(|rise| width.epsilon() / rise);
            }
            // Few directions can mislead, so the search may go on after a measurement.
            directions = if is_near { MEASURING } else { TRYING };
            let change = octaves.clamp(-OCTAVES_MAX, OCTAVES_MAX).round() as i8;
            width = Width(width.0 + change).clamp(Width::MIN, Width::MAX);
        }
        None
    }

    /// The mean rise of the loss along this number of `directions`, divided by what the gradient of one row changes.
    /// Each direction has rows of its own. `None` if most losses are not finite.
    fn rise(&self, width: Width, directions: u64, scratch: &mut Scratch) -> Option<f64> {
        let mut rows = vec![0; self.rows as usize];
        let mut rises = Vec::new();
        let mut squares = 0.0;
        for round in (0..directions).map(Round) {
            minibatch(&self.basis.draws, &NodeId([0; 32]), round, self.population, &mut rows);
            let direction = &self.basis.direction(round, Slot(0));
            let end = |plus| Some(End { direction, epsilon_log2: width.0.into(), plus });
            let losses =
                self.objective.losses(self.state, &[None, end(true), end(false)], &rows, scratch);
            if losses.iter().all(|loss| loss.is_finite()) {
                rises.push(losses[1].midpoint(losses[2]) - losses[0]);
                squares += ((losses[1] - losses[2]) / 2.0).powi(2);
            }
        }
        let count = rises.len() as f64;
        if 2.0 * count <= directions as f64 {
            return None;
        }
        // The gradients of different rows mostly cancel.
        let different_rows = rows.len().min(self.population) as f64;
        let of_row = (different_rows * squares / count).sqrt();
        Some(rises.iter().sum::<f64>() / count / of_row.max(f64::MIN_POSITIVE))
    }
}
