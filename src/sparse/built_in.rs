//! The steps of a built-in model: AdamW in all parameters.

use super::adamw::AdamW;
use super::job::{Fate, Job, Trained};
use super::member::Member;
use crate::base::float::pow2_f64;
use crate::model::params::State;

/// A step with a larger gradient is skipped, because its square would not be finite.
const GRADIENT_MAX: f32 = 1e18;

/// A member that takes its steps itself. Its weights and moments are lost in a restart, which costs a round or two.
pub struct BuiltIn {
    /// Its residual and records.
    pub member: Member,
    /// Its own weights, from the first round on.
    weights: Option<State>,
    optimizer: AdamW,
    gradient: Vec<f32>,
}

impl BuiltIn {
    /// A member that has not trained yet.
    pub fn new(member: Member) -> BuiltIn {
        BuiltIn { member, weights: None, optimizer: AdamW::default(), gradient: Vec::new() }
    }

    /// Trains a round of `steps` steps from the `agreed` model. `backward` writes the gradient of a step at some weights, and returns
    /// the loss. A step without a finite loss is skipped.
    pub fn train(
        &mut self,
        job: &Job,
        steps: u16,
        agreed: &State,
        mut backward: impl FnMut(usize, &State, &mut [f32]) -> f64,
    ) -> Trained {
        let BuiltIn { member, weights, optimizer, gradient } = self;
        let (open, fit) = (member.open(job), member.fit);
        let weights = weights.get_or_insert_with(|| agreed.clone());
        if job.last == Fate::Void {
            *optimizer = AdamW::default();
        }
        begin(agreed, member.residual(), fit.own_part as f32, weights);
        gradient.resize(agreed.layout().dim(), 0.0);
        for step in 0..usize::from(steps) {
            if backward(step, weights, gradient).is_finite()
                && gradient.iter().fold(true, |all, grad| all & (grad.abs() < GRADIENT_MAX))
            {
                let factor = job.plan.rate_factor(&fit, step as f64 / f64::from(steps));
                optimizer.step(weights, gradient, job.learning_rate * factor);
            }
        }
        // The round began at `agreed + own_part · residual`. So its pseudo-gradient follows without a copy of those weights.
        subtract(weights, agreed, gradient);
        member.accumulate(0, fit.residual_decay as f32 - fit.own_part as f32, gradient);
        member.close(&open, steps, Vec::new(), None)
    }
}

/// Sets the weights to the agreed ones, plus a part of the residual.
fn begin(agreed: &State, residual: &[f32], part: f32, weights: &mut State) {
    let weights = weights.values_mut();
    for tensor in agreed.layout().tensors() {
        let range = tensor.offset..tensor.offset + tensor.len;
        let scale = part * pow2_f64(-tensor.lsb_log2) as f32;
        let from = agreed.values()[range.clone()].iter().zip(&residual[range.clone()]);
        for (weight, (agreed, residual)) in weights[range].iter_mut().zip(from) {
            *weight = agreed.wrapping_add((scale * residual) as i32);
        }
    }
}

/// Writes the difference of two models.
fn subtract(weights: &State, agreed: &State, out: &mut [f32]) {
    for tensor in agreed.layout().tensors() {
        let range = tensor.offset..tensor.offset + tensor.len;
        let lsb = pow2_f64(tensor.lsb_log2) as f32;
        let pairs = weights.values()[range.clone()].iter().zip(&agreed.values()[range.clone()]);
        for (out, (weight, agreed)) in out[range].iter_mut().zip(pairs) {
            *out = lsb * weight.wrapping_sub(*agreed) as f32;
        }
    }
}
