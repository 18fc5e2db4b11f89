//! AdamW (Loshchilov and Hutter 2019), the inner optimizer of the built-in models.

use multiversion::multiversion;

use super::codec::ROUNDER;
use super::fit::Fit;
use crate::base::float::pow2_f64;
use crate::model::params::{Layout, State};

/// The decay of the gradient's mean square.
const BETA_2: f32 = 0.99;

/// The longest step of a parameter, in units of its state. [`ROUNDER`] works up to here.
const STEP_MAX: f32 = 4_000_000.0;

/// The default learning rate of a built-in model: a tenth of the size of its smallest first weights. The last extent of a tensor is
/// its outputs.
pub fn usual_rate(layout: &Layout) -> f64 {
    let inputs =
        layout.tensors().iter().filter_map(|tensor| tensor.len.checked_div(*tensor.shape.last()?));
    0.1 / (inputs.max().unwrap_or(1).max(1) as f64).sqrt()
}

/// A member's moments. They never leave its machine.
#[derive(Debug, Default)]
pub struct AdamW {
    means: Vec<f32>,
    squares: Vec<f32>,
    steps: i32,
}

impl AdamW {
    /// Takes a step. The gradient must be finite.
    pub fn step(&mut self, weights: &mut State, gradient: &[f32], rate: f64, fit: &Fit) {
        self.means.resize(gradient.len(), 0.0);
        self.squares.resize(gradient.len(), 0.0);
        self.steps = self.steps.saturating_add(1);
        let beta_1 = fit.adam_momentum as f32;
        let unbiased = [beta_1, BETA_2].map(|beta| 1.0 / (1.0 - beta.powi(self.steps)));
        let tensors = weights.layout().tensors().iter();
        let tensors: Vec<_> = tensors
            .map(|tensor| (tensor.offset..tensor.offset + tensor.len, tensor.lsb_log2))
            .collect();
        let values = weights.values_mut();
        for (range, lsb_log2) in tensors {
            let factors = [
                (rate * pow2_f64(-lsb_log2)) as f32 * unbiased[0],
                unbiased[1],
                rate as f32 * fit.weight_decay as f32,
                fit.adam_epsilon as f32,
                beta_1,
            ];
            let (means, squares) =
                (&mut self.means[range.clone()], &mut self.squares[range.clone()]);
            step(&mut values[range.clone()], &gradient[range], means, squares, factors);
        }
    }
}

#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
fn step(
    values: &mut [i32],
    gradient: &[f32],
    means: &mut [f32],
    squares: &mut [f32],
    factors: [f32; 5],
) {
    let [rate, unbiased, decay, epsilon, beta_1] = factors;
    // Moments of unused parameters would become subnormal numbers, which are slow.
    let flushed = |moment: f32| if moment.abs() < 1e-30 { 0.0 } else { moment };
    for (((value, grad), mean), square) in values.iter_mut().zip(gradient).zip(means).zip(squares) {
        *mean = flushed(beta_1 * *mean + (1.0 - beta_1) * grad);
        *square = flushed(BETA_2 * *square + (1.0 - BETA_2) * grad * grad);
        let step = rate * *mean / ((unbiased * *square).sqrt() + epsilon) + decay * *value as f32;
        let rounded =
            (step.clamp(-STEP_MAX, STEP_MAX) + ROUNDER).to_bits().wrapping_sub(ROUNDER.to_bits());
        *value = value.wrapping_sub(rounded as i32);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::params::TensorSpec;

    /// `torch.optim.AdamW([w], lr=0.1, betas=(0.9, 0.99))` on the loss `(w**3).sum() / 3`.
    #[test]
    fn three_steps_are_those_of_pytorch() {
        let mut weights =
            State::from_base(vec![TensorSpec::new("w", &[3])], vec![1.0, -0.5, 0.0]).unwrap();
        let mut adamw = AdamW::default();
        for _ in 0..3 {
            let gradient: Vec<f32> =
                weights.to_vec().iter().map(|weight| weight * weight).collect();
            adamw.step(&mut weights, &gradient, 0.1, &Fit::default());
        }
        for (found, expected) in weights.to_vec().into_iter().zip([0.701348, -0.796127, 0.0]) {
            assert!((found - expected).abs() < 1e-5, "{found} {expected}");
        }
    }
}
