//! Models as the vector algorithms need them: on plain vectors of `f64`, instead of a [`State`].

use std::any::Any;

use crate::model::objective::{Evaluation, Objective, Scratch, Split, TableModel};
use crate::model::params::State;

/// Bounds of the eigenvalues of a loss's Hessian.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Curvature {
    /// The strong convexity μ.
    pub mu: f64,
    /// The smoothness L.
    pub smoothness: f64,
}

impl Curvature {
    /// The bounds of no loss at all.
    pub const NONE: Curvature = Curvature { mu: f64::INFINITY, smoothness: 0.0 };

    /// Bounds that hold for one more loss.
    #[must_use]
    pub fn including(self, mu: f64, smoothness: f64) -> Curvature {
        Curvature { mu: self.mu.min(mu), smoothness: self.smoothness.max(smoothness) }
    }
}

/// A model, with memory for its passes. A [`TableModel`] takes vectors as they are. Other models get a state that is made of them.
pub struct VectorModel<'a> {
    objective: &'a dyn Objective,
    table: Option<&'a TableModel>,
    scratch: Scratch,
}

impl<'a> VectorModel<'a> {
    /// The model of an objective.
    pub fn new(objective: &'a dyn Objective) -> VectorModel<'a> {
        let table = (objective as &dyn Any).downcast_ref();
        VectorModel { objective, table, scratch: Scratch::default() }
    }

    /// The mean loss over rows of the training table, and its gradient, written to `out`. Both are NaN if `x` has diverged.
    pub fn gradient(&mut self, x: &[f64], rows: &[u32], out: &mut [f64]) -> f64 {
        if let Some(table) = self.table {
            return table.gradient(x, rows, out, &mut self.scratch);
        }
        let (mut grads, state) = (vec![f32::NAN; x.len()], self.state(narrow(x)));
        let loss = state.map(|x| self.objective.grads(&x, rows, &mut grads, &mut self.scratch));
        out.iter_mut().zip(grads).for_each(|(out, grad)| *out = grad.into());
        loss.unwrap_or(f64::NAN)
    }

    /// Loss and accuracy on the held-out rows.
    pub fn evaluate(&mut self, x: &[f32]) -> Evaluation {
        if let Some(table) = self.table {
            return table.evaluate(x, Split::Test, &mut self.scratch);
        }
        match self.state(x.to_vec()) {
            Some(state) => self.objective.quality(&state, Split::Test, &mut self.scratch),
            None => Evaluation { loss: f64::NAN, ..Evaluation::default() },
        }
    }

    /// The lowest strong convexity μ and the highest smoothness L of the mean loss over any of these shards. `None` if the model is not
    /// convex.
    pub fn curvature(&self, shards: &[impl AsRef<Vec<u32>>]) -> Option<Curvature> {
        let mut distinct = shards.chunk_by(|a, b| a.as_ref() == b.as_ref());
        distinct.try_fold(Curvature::NONE, |all, equal| {
            let (mu, smoothness) =
                crate::baselines::curvature::curvature(self.table?, equal[0].as_ref())?;
            Some(all.including(mu, smoothness))
        })
    }

    fn state(&self, x: Vec<f32>) -> Option<State> {
        State::from_base(self.objective.tensors(), x).ok()
    }
}

/// The values in `f32`.
pub fn narrow(x: &[f64]) -> Vec<f32> {
    x.iter().map(|&value| value as f32).collect()
}
