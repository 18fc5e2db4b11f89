//! An affine layer on blocks of rows, forward and backward, and the cross entropy behind the last.
//!
//! ```text
//! Y = X·W + b,  ∂W = Xᵀ·∂Y,  ∂b = Σ rows of ∂Y,  ∂X = ∂Y·Wᵀ
//! ```
//!
//! A layer does not hold its parameters. It knows where they are in the flat vector. Weights have a row per input.

use ndarray::linalg::general_mat_mul;
use ndarray::{ArrayView2, ArrayViewMut2};

use crate::params::TensorSpec;

#[derive(Clone, Copy, Debug)]
pub(super) struct Layer {
    pub(super) inputs: usize,
    pub(super) outputs: usize,
    /// Where the weights begin in the flat parameters; the biases follow them.
    pub(super) offset: usize,
}

impl Layer {
    /// The number of parameters.
    pub(super) fn len(&self) -> usize {
        (self.inputs + 1) * self.outputs
    }

    /// Where the parameters end in the flat vector.
    pub(super) fn end(&self) -> usize {
        self.offset + self.len()
    }

    pub(super) fn weights<'a, T>(&self, params: &'a [T]) -> &'a [T] {
        &params[self.offset..self.offset + self.inputs * self.outputs]
    }

    /// The biases. The parameters of `logistic:L2:no-bias` end before its only one, which is zero then.
    pub(super) fn bias<'a>(&self, params: &'a [f32]) -> &'a [f32] {
        params.get(self.offset + self.inputs * self.outputs..self.end()).unwrap_or(&[0.0])
    }

    /// Writes the outputs of `rows` rows of inputs.
    pub(super) fn forward(
        &self,
        params: &[f32],
        inputs: &[f32],
        outputs: &mut Vec<f32>,
        rows: usize,
    ) {
        outputs.clear();
        (0..rows).for_each(|_| outputs.extend_from_slice(self.bias(params)));
        let inputs = matrix(rows, self.inputs, inputs);
        let weights = matrix(self.inputs, self.outputs, self.weights(params));
        let mut outputs = matrix_mut(rows, self.outputs, outputs);
        general_mat_mul(1.0, &inputs, &weights, 1.0, &mut outputs);
    }

    /// Adds the gradients with respect to the weights, given those by the outputs.
    pub(super) fn add_weight_grads(
        &self,
        inputs: &[f32],
        deltas: &[f32],
        grads: &mut [f32],
        rows: usize,
    ) {
        let inputs = matrix(rows, self.inputs, inputs);
        let deltas = matrix(rows, self.outputs, deltas);
        let mut grads = matrix_mut(self.inputs, self.outputs, grads);
        general_mat_mul(1.0, &inputs.t(), &deltas, 1.0, &mut grads);
    }

    /// Adds the gradients with respect to the biases, given those by the outputs.
    pub(super) fn add_bias_grads(&self, deltas: &[f32], grads: &mut [f32]) {
        for row in deltas.chunks_exact(self.outputs) {
            grads.iter_mut().zip(row).for_each(|(sum, delta)| *sum += delta);
        }
    }

    /// Writes the gradients with respect to the inputs, given those by the outputs.
    pub(super) fn backward(&self, params: &[f32], deltas: &[f32], out: &mut Vec<f32>, rows: usize) {
        out.resize(rows * self.inputs, 0.0);
        let deltas = matrix(rows, self.outputs, deltas);
        let weights = matrix(self.inputs, self.outputs, self.weights(params));
        let mut out = matrix_mut(rows, self.inputs, out);
        general_mat_mul(1.0, &deltas, &weights.t(), 0.0, &mut out);
    }
}

/// Layers between values of these widths. Their parameters follow each other from `offset` on.
pub(super) fn stack(mut offset: usize, widths: &[usize]) -> Vec<Layer> {
    let layer = |widths: &[usize]| {
        let layer = Layer { inputs: widths[0], outputs: widths[1], offset };
        offset = layer.end();
        layer
    };
    widths.windows(2).map(layer).collect()
}

/// The tensors of a layer whose weights have this shape.
pub(super) fn tensors(prefix: &str, shape: &[usize]) -> [TensorSpec; 2] {
    [("weight", shape), ("bias", &shape[shape.len() - 1..])]
        .map(|(name, shape)| TensorSpec::new(format!("{prefix}{name}"), shape))
}

fn matrix(rows: usize, columns: usize, values: &[f32]) -> ArrayView2<'_, f32> {
    ArrayView2::from_shape((rows, columns), values).expect("the length is rows times columns")
}

fn matrix_mut(rows: usize, columns: usize, values: &mut [f32]) -> ArrayViewMut2<'_, f32> {
    ArrayViewMut2::from_shape((rows, columns), values).expect("the length is rows times columns")
}

/// Sets negative values to zero. NaN stays NaN.
pub(super) fn rectify(values: &mut [f32]) {
    values.iter_mut().for_each(|h| *h = if *h <= 0.0 { 0.0 } else { *h });
}

/// Sets the gradients by rectified outputs to zero where the rectifier is flat.
pub(super) fn rectify_grads(deltas: &mut [f32], rectified: &[f32]) {
    for (delta, &output) in deltas.iter_mut().zip(rectified) {
        *delta = if output == 0.0 { 0.0 } else { *delta };
    }
}

/// `ln Σ exp(logits) − logits[class]`, shifted by the largest logit so that none overflows.
pub(super) fn cross_entropy(logits: &[f32], class: usize) -> f32 {
    let largest = logits.iter().fold(f32::NEG_INFINITY, |largest, &logit| largest.max(logit));
    let sum: f32 = logits.iter().map(|logit| libm::expf(logit - largest)).sum();
    libm::logf(sum) + (largest - logits[class])
}

/// Replaces logits by the gradients of the cross entropy: `exp(logit) / Σ exp(logits) − [class]`.
pub(super) fn softmax_grads(logits: &mut [f32], class: usize) {
    let largest = logits.iter().fold(f32::NEG_INFINITY, |largest, &logit| largest.max(logit));
    logits.iter_mut().for_each(|logit| *logit = libm::expf(*logit - largest));
    let sum: f32 = logits.iter().sum();
    logits.iter_mut().for_each(|share| *share /= sum);
    logits[class] -= 1.0;
}
