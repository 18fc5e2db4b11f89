//! Normalization of rows, forwards and backwards.

use candle_core::{Result, Tensor};

use super::op::backward::change;
use super::weights::backward::Parts;
use super::weights::{Weight, Weights};
use super::{kernel, op};

/// A layer normalization, or a division by the root mean square.
pub(super) struct Norm {
    weight: Weight,
    /// `None` for the root mean square. A layer normalization without a bias has zeros.
    bias: Option<Weight>,
    epsilon: f32,
}

impl Norm {
    pub(super) fn new(
        weights: &Weights<'_>,
        name: &str,
        epsilon: f32,
        is_rms: bool,
    ) -> Result<Norm> {
        let weight = weights.get(&format!("{name}.weight"));
        let bias = match weights.find(&format!("{name}.bias")) {
            None if !is_rms => Some(Weight::fixed(weight.zeros_like()?)),
            bias => bias,
        };
        Ok(Norm { weight, bias, epsilon })
    }

    /// The same values, in rows of this normalization's width.
    pub(super) fn rows(&self, x: &Tensor) -> Result<Tensor> {
        x.reshape(((), self.weight.elem_count()))
    }

    /// Normalizes every row. `x` may be overwritten.
    pub(super) fn apply(&self, x: Tensor) -> Result<Tensor> {
        match &self.bias {
            Some(bias) => op::layer_norm(x, &self.weight, bias, self.epsilon),
            None => op::rms_norm(&x, &self.weight, self.epsilon),
        }
    }

    /// The normalized rows of `x`, which stays as it is.
    pub(super) fn normalized(&self, x: &Tensor) -> Result<Tensor> {
        self.apply(if self.bias.is_some() { x.force_contiguous()? } else { x.clone() })
    }

    /// Whether the weight or the bias is trained.
    pub(super) fn is_trained(&self) -> bool {
        self.bias.iter().chain([&self.weight]).any(|weight| weight.trained.is_some())
    }

    /// `dx` for the inputs `x`, given `dy` for the outputs. `dy` may be overwritten.
    pub(super) fn back(&self, x: &Tensor, dy: Tensor, parts: &mut Parts) -> Result<Tensor> {
        if self.bias.is_some() {
            return self.back_in_place(x.force_contiguous()?, &dy, parts);
        }
        let mut weight_grad = vec![0.0; self.weight.elem_count()];
        change(&dy, [x, &self.weight], |dy, [x, weight]| {
            kernel::backward::rms_norm(x, dy, weight, self.epsilon, &mut weight_grad);
        })?;
        parts.add_vector(&self.weight, weight_grad);
        Ok(dy)
    }

    /// As [`Norm::back`], but `x` may be overwritten, and `dy` stays.
    pub(super) fn back_in_place(
        &self,
        x: Tensor,
        dy: &Tensor,
        parts: &mut Parts,
    ) -> Result<Tensor> {
        let Some(bias) = &self.bias else { return self.back(&x, dy.copy()?, parts) };
        let [mut weight_grad, mut bias_grad] =
            [(); 2].map(|()| vec![0.0; self.weight.elem_count()]);
        let grads = [&mut weight_grad[..], &mut bias_grad[..]];
        change(&x, [dy, &self.weight], |x, [dy, weight]| {
            kernel::backward::layer_norm(x, dy, weight, self.epsilon, grads);
        })?;
        parts.add_vector(&self.weight, weight_grad);
        parts.add_vector(bias, bias_grad);
        Ok(x)
    }
}
