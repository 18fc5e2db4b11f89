//! Measures projected gradients: by forward passes along each direction, or by projecting the gradient of a backward pass.

use crate::model::objective::{Objective, Scratch};
use crate::model::params::State;
use crate::run::manifest::Width;
use crate::spsa::probe::{self, Directions};
use crate::subspace::projected_gradient::Gradient;
use crate::subspace::second_moment::SecondMoment;

/// Projected gradients of the mean loss over `rows` along slots of a round, in their order. See [`crate::subspace::projected_gradient`] for how.
///
/// Losses that are not finite give projected gradients that are not finite.
///
/// # Panics
/// As [`Objective::losses`] and, with [`Gradient::Backprop`], [`Objective::grads`].
pub fn projected_gradients(
    objective: &dyn Objective,
    state: &State,
    along: Directions<'_>,
    gradient: Gradient,
    rows: &[u32],
    scratch: &mut Scratch,
) -> Vec<f64> {
    if gradient == Gradient::Backprop {
        return by_gradient(objective, state, along, rows, None, scratch);
    }
    probe::one_by_one(objective, state, along, Width::USUAL, rows, scratch)
}

/// Projected gradients of a backward pass. The gradient is divided by the root of `second_moment`, if there is one.
pub fn by_gradient(
    objective: &dyn Objective,
    state: &State,
    along: Directions<'_>,
    rows: &[u32],
    second_moment: Option<&mut SecondMoment>,
    scratch: &mut Scratch,
) -> Vec<f64> {
    let (_, gradient) = scaled_gradient(objective, state, rows, second_moment, scratch);
    let grads = along.project(&gradient);
    scratch.gradient = gradient;
    grads
}

/// The loss, and the gradient in units of the tensors' scales, divided by `second_moment`. The caller gives the memory back to `scratch`.
pub(crate) fn scaled_gradient(
    objective: &dyn Objective,
    state: &State,
    rows: &[u32],
    second_moment: Option<&mut SecondMoment>,
    scratch: &mut Scratch,
) -> (f64, Vec<f32>) {
    // Taken out, because the objective borrows the rest.
    let mut gradient = std::mem::take(&mut scratch.gradient);
    gradient.resize(state.layout().dim(), 0.0);
    let loss = objective.grads(state, rows, &mut gradient, scratch);
    if let Some(second_moment) = second_moment {
        second_moment.divide(&mut gradient);
    }
    state.scale(&mut gradient);
    (loss, gradient)
}
