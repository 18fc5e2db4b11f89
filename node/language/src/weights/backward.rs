//! Backward passes of linear layers, and the values that all backward passes share.
//!
//! `dx` stands for the gradients of `x`.

use candle_core::{Result, Tensor};

use super::forward::{ADAPTER_SCALE, Linear, Weight};
use crate::kernel::{self, Activation};
use crate::op;
use crate::op::backward::bias_activation_and_grad;

/// The part of the gradient that comes from a backward pass over some texts.
///
/// Matrix products are kept as factors, so that all threads can share the products of all passes.
#[derive(Default)]
pub(crate) struct Parts {
    /// The gradients of trained matrices, as factors.
    pub(crate) products: Vec<Product>,
    /// The gradients of trained vectors, with the vectors' indices among the trained tensors.
    pub(crate) vectors: Vec<(usize, Vec<f32>)>,
}

/// The gradient of a matrix of outputs × inputs: `dyᵀ x`.
pub(crate) struct Product {
    /// Index of the matrix among the trained tensors.
    pub(crate) tensor: usize,
    /// `dy`: tokens × outputs.
    pub(crate) grads: Tensor,
    /// `x`: tokens × inputs.
    pub(crate) inputs: Tensor,
}

impl Parts {
    fn add_product(&mut self, weight: &Weight, grads: &Tensor, inputs: &Tensor) {
        self.products.extend(weight.trained.map(|tensor| Product {
            tensor,
            grads: grads.clone(),
            inputs: inputs.clone(),
        }));
    }

    /// Adds the gradient of a vector if the vector is trained.
    pub(crate) fn add_vector(&mut self, weight: &Weight, grads: Vec<f32>) {
        self.vectors.extend(weight.trained.map(|tensor| (tensor, grads)));
    }
}

impl Linear {
    /// Whether one of the layer's tensors is trained.
    pub(crate) fn is_trained(&self) -> bool {
        let adapter = self.adapter.iter().flat_map(|(down, up)| [down, up]);
        [&self.weight].into_iter().chain(&self.bias).chain(adapter).any(|w| w.trained.is_some())
    }

    /// Computes the gradient of the trained tensors, from the inputs `x` and the gradients `dy` of the outputs.
    ///
    /// `dW = dyᵀ x` and `db = Σ dy`. For an adapter that adds `s x Aᵀ Bᵀ`: `dB = dyᵀ (s x Aᵀ)` and `dA = (s dy B)ᵀ x`.
    pub(crate) fn give(&self, x: &Tensor, dy: &Tensor, parts: &mut Parts) -> Result<()> {
        parts.add_product(&self.weight, dy, x);
        if let Some(bias) = self.bias.as_ref().filter(|bias| bias.trained.is_some()) {
            let mut sum = vec![0.0; dy.dim(1)?];
            op::with(dy, |dy| kernel::add_columns(dy, &mut sum))?;
            parts.add_vector(bias, sum);
        }
        if let Some((down, up)) = &self.adapter {
            if up.trained.is_some() {
                parts.add_product(up, dy, &(x.matmul(down)? * ADAPTER_SCALE)?);
            }
            if down.trained.is_some() {
                parts.add_product(down, &self.low_grads(dy, up)?, x);
            }
        }
        Ok(())
    }

    /// `activation(x Wᵀ + b)`, and the derivative of the activation.
    pub(crate) fn apply_bent_with_grad(
        &self,
        x: &Tensor,
        activation: Activation,
    ) -> Result<[Tensor; 2]> {
        let bias = self.bias.as_ref().expect("an encoder's layers have biases");
        bias_activation_and_grad(self.product(x)?, bias, activation)
    }

    /// The gradients of the inputs: `dx = dy W`. An adapter adds `s dy B A`.
    pub(crate) fn grads(&self, dy: &Tensor) -> Result<Tensor> {
        let dx = dy.matmul(&self.weight.t()?)?;
        match &self.adapter {
            Some((down, up)) => op::add(dx, &self.low_grads(dy, up)?.matmul(&down.t()?)?),
            None => Ok(dx),
        }
    }

    /// The gradients of the values between an adapter's two matrices, times the adapter's scale.
    fn low_grads(&self, dy: &Tensor, up: &Weight) -> Result<Tensor> {
        dy.matmul(&up.t()?)? * ADAPTER_SCALE
    }
}

/// The backward pass of linear layers with the same inputs `x`. `grads` holds those of each layer's outputs. Adds the
/// gradient of the trained tensors to `parts`. Returns the gradients of `x` if something below is trained (`deeper`).
pub(crate) fn inputs_back(
    layers: &[Linear],
    x: &Tensor,
    grads: &[Tensor],
    deeper: bool,
    parts: &mut Parts,
) -> Result<Option<Tensor>> {
    for (linear, dy) in layers.iter().zip(grads) {
        linear.give(x, dy, parts)?;
    }
    if !deeper {
        return Ok(None);
    }
    let mut each = layers.iter().zip(grads).map(|(linear, dy)| linear.grads(dy));
    let first = each.next().transpose()?;
    first.map(|first| each.try_fold(first, |sum, dx| op::add(sum, &dx?))).transpose()
}
