//! Passes of rows through a [`TableModel`], forwards and backwards.
//!
//! A probe's losses are computed row by row with the sparse kernel. The evaluation uses blocks of rows and ndarray's
//! matrix product. Each checks the other in the tests. The gradient uses blocks as well, except in the first layer of
//! byte features. There, skipping the zeros saves more than a fast product. Blocks are computed in `f32`, and added up in `f64`.

use super::convolution::Images;
use super::goal::Goal;
use super::layer::{self, Layer};
use super::{Sparse, TableModel, kernel};
use crate::objective::{Confusion, Evaluation, Scratch, Split, parts};
use rumormill_data::{Dataset, Features, Table};

/// Rows that pass through the layers together: without convolutions, and with them.
const BLOCK_ROWS: usize = 256;
const CONVOLVED_BLOCK_ROWS: usize = 64;

/// Memory that passes reuse.
#[derive(Clone, Debug, Default)]
pub(crate) struct Buffers {
    /// The parameters at both ends of a probe.
    pub(super) ends: [Vec<f32>; 2],
    /// The non-zero inputs of a layer, for one row.
    inputs: Sparse,
    /// The first layer's biases at both ends, including what the features' offset adds to them.
    biases: [Vec<f32>; 2],
    /// A layer's outputs for one row, at both ends.
    outputs: [Vec<f32>; 2],
    /// The non-zero features of the rows of a block.
    sparse_rows: Vec<Sparse>,
    /// The inputs of every layer for a block, and the outputs of the last one.
    values: Vec<Vec<f32>>,
    /// The gradients of a block's loss by a layer's outputs, and by its inputs.
    deltas: [Vec<f32>; 2],
    /// The gradients of a block's loss by a layer's parameters.
    grads: Vec<f32>,
    images: Images,
}

/// A model at some parameters, on a table.
struct Pass<'a> {
    model: &'a TableModel,
    params: &'a [f32],
    table: &'a Table,
    logit_offsets: &'a [f32],
    /// Whether the first layer skips zeros.
    is_sparse: bool,
    buffers: &'a mut Buffers,
}

/// Maximum number of rows of a [`Split::Sample`] at a model with convolutions.
const SAMPLE_ROWS: usize = 500;

impl TableModel {
    /// The mean losses over rows of the training table, at one parameter vector or at two.
    pub(super) fn losses_at<const N: usize>(
        &self,
        ends: [&[f32]; N],
        batch: &[u32],
        scratch: &mut Scratch,
    ) -> [f64; N] {
        assert!(!batch.is_empty(), "a mean needs rows");
        if self.convolutions.is_some() {
            return ends.map(|params| self.loss_in_blocks(params, batch, scratch));
        }
        let (table, first) = (&self.dataset.train, &self.layers[0]);
        let Buffers { inputs, biases, outputs, .. } = &mut scratch.table;
        let [biases, outputs] =
            [biases, outputs].map(|both| both.first_chunk_mut::<N>().expect("at most two ends"));
        let weights = ends.map(|params| first.weights(params));
        for (end, bias) in biases.iter_mut().enumerate() {
            assert_eq!(ends[end].len(), self.dim(), "the parameters of all tensors together");
            kernel::offset_bias(first.bias(ends[end]), weights[end], table.features.offset(), bias);
        }
        let mut sums = [0.0; N];
        for &row in batch {
            inputs.take_row(&table.features, row as usize);
            outputs.clone_from(biases);
            kernel::add_rows(inputs, weights, &mut outputs.each_mut().map(Vec::as_mut_slice));
            for (end, outputs) in outputs.iter_mut().enumerate() {
                self.layers[1..]
                    .iter()
                    .for_each(|layer| forward(layer, ends[end], inputs, outputs));
                Dataset::offset_logits(self.logit_offsets(), outputs);
                Dataset::offset_logits(self.row_offsets(row), outputs);
                sums[end] += self.goal(table, row).loss(outputs);
            }
        }
        std::array::from_fn(|end| sums[end] / batch.len() as f64 + self.penalty(ends[end]))
    }

    /// The mean loss over rows of the training table, without the penalty.
    pub(super) fn loss_in_blocks(
        &self,
        params: &[f32],
        rows: &[u32],
        scratch: &mut Scratch,
    ) -> f64 {
        self.pass(params, scratch).sum(rows, |goal, outputs| goal.loss(outputs)) / rows.len() as f64
    }

    /// The mean squared error over rows of the training table. For classes it is that of their probabilities, the Brier score.
    ///
    /// On unseen rows, it is a better measure than the cross entropy, which rises with a few confident mistakes while the accuracy still
    /// grows.
    pub fn squared_error(&self, params: &[f32], rows: &[u32], scratch: &mut Scratch) -> f64 {
        self.pass(params, scratch).sum(rows, Goal::squared_error) / rows.len() as f64
    }

    /// Loss and accuracy over all rows of a table.
    pub fn evaluate(&self, params: &[f32], split: Split, scratch: &mut Scratch) -> Evaluation {
        let table = if split == Split::Train { &self.dataset.train } else { &self.dataset.test };
        // Only convolutions take long.
        let is_slow = self.convolutions.is_some();
        let stride = if is_slow { split.stride(table.rows(), SAMPLE_ROWS) } else { 1 };
        let rows = Vec::from_iter((0..table.rows() as u32).step_by(stride));
        let blocks = Vec::from_iter(rows.chunks(self.block_rows()));
        let order = parts(blocks.len(), scratch.hurry.clone().filter(|_| is_slow));
        let mut pass = Pass {
            table,
            logit_offsets: &[],
            is_sparse: self.is_exact(),
            ..self.pass(params, scratch)
        };
        let (mut sum, mut count, mut confusion) = (0.0, 0, Confusion::default());
        for block in order.map(|block| blocks[block]) {
            count += block.len();
            pass.forward(block, |goal, outputs| {
                goal.count(outputs, &mut confusion);
                sum += goal.loss(outputs);
            });
        }
        let accuracy = match &*table.targets {
            [] => confusion.accuracy(count),
            targets => {
                let mean = targets.iter().copied().map(f64::from).sum::<f64>() / count as f64;
                let squares = targets.iter().map(|&target| (f64::from(target) - mean).powi(2));
                1.0 - sum / squares.sum::<f64>().max(f64::MIN_POSITIVE)
            }
        };
        let penalty = if self.is_exact() { self.penalty(params) } else { 0.0 };
        Evaluation { loss: sum / count as f64 + penalty, accuracy, count, confusion }
    }

    /// The mean loss over rows of the training table with the penalty, and its gradient, written to `out`. Where a rectifier has no
    /// derivative, that of its flat side is taken.
    ///
    /// # Panics
    /// If `params` or `out` is not as long as the tensors together, the batch is empty or a row too large.
    pub fn gradient(
        &self,
        params: &[f64],
        batch: &[u32],
        out: &mut [f64],
        scratch: &mut Scratch,
    ) -> f64 {
        assert!(!batch.is_empty(), "a mean needs rows");
        assert_eq!([params.len(), out.len()], [self.dim(); 2], "a gradient per parameter");
        out.fill(0.0);
        if self.is_exact() {
            return self.exact_gradient(params, batch, out, &mut scratch.table.inputs);
        }
        // Taken out, because the pass borrows the rest.
        let mut narrow = std::mem::take(&mut scratch.table.ends[0]);
        narrow.clear();
        narrow.extend(params.iter().map(|&param| param as f32));
        let (mut pass, mut loss, count) = (self.pass(&narrow, scratch), 0.0, batch.len() as f64);
        for rows in batch.chunks(self.block_rows()) {
            pass.forward(rows, |goal, outputs| {
                loss += goal.loss(outputs);
                goal.grads(outputs);
            });
            pass.backward(rows.len(), 1.0 / count, out);
        }
        for layer in self.layers.iter().filter(|_| self.l2 > 0.0) {
            let grads = out[layer.offset..].iter_mut().zip(layer.weights(&narrow));
            grads.for_each(|(grad, &weight)| *grad += self.l2 * f64::from(weight));
        }
        scratch.table.ends[0] = narrow;
        loss / count + self.penalty(&scratch.table.ends[0])
    }

    /// What is added to the outputs of all training rows. The exact models ignore their dataset's offsets.
    pub(super) fn logit_offsets(&self) -> &[f32] {
        match &self.output_offsets {
            Some(offsets) => offsets,
            None if self.is_exact() => &[],
            None => &self.dataset.logit_offsets,
        }
    }

    fn block_rows(&self) -> usize {
        if self.convolutions.is_some() { CONVOLVED_BLOCK_ROWS } else { BLOCK_ROWS }
    }

    /// A pass over training rows.
    fn pass<'a>(&'a self, params: &'a [f32], scratch: &'a mut Scratch) -> Pass<'a> {
        assert_eq!(params.len(), self.dim(), "the parameters of all tensors together");
        let table = &self.dataset.train;
        let has_bytes = matches!(table.features, Features::U8 { .. });
        let is_sparse = has_bytes && self.convolutions.is_none();
        Pass {
            model: self,
            params,
            table,
            logit_offsets: self.logit_offsets(),
            is_sparse,
            buffers: &mut scratch.table,
        }
    }
}

impl Pass<'_> {
    /// The sum of a value of each row's goal and outputs.
    fn sum(&mut self, rows: &[u32], mut value: impl FnMut(Goal, &mut [f32]) -> f64) -> f64 {
        let mut sum = 0.0;
        for rows in rows.chunks(self.model.block_rows()) {
            self.forward(rows, |goal, outputs| sum += value(goal, outputs));
        }
        sum
    }

    /// Takes a block through all layers. `each` gets every row's goal and outputs.
    fn forward(&mut self, rows: &[u32], mut each: impl FnMut(Goal, &mut [f32])) {
        let Pass { model, params, table, logit_offsets, is_sparse, .. } = *self;
        let features = &table.features;
        let Buffers { sparse_rows, biases: [bias, _], values, images, .. } = self.buffers;
        let first = &model.layers[0];
        values.resize(model.layers.len() + 1, Vec::new());
        if is_sparse {
            let weights = first.weights(params);
            kernel::offset_bias(first.bias(params), weights, features.offset(), bias);
            values[1].clear();
            rows.iter().for_each(|_| values[1].extend_from_slice(bias));
            sparse_rows.resize(model.block_rows(), Sparse::default());
            let outputs = values[1].chunks_exact_mut(first.outputs);
            for ((&row, inputs), outputs) in rows.iter().zip(sparse_rows).zip(outputs) {
                inputs.take_row(features, row as usize);
                kernel::add_rows(inputs, [weights], &mut [outputs]);
            }
        } else if let Some(convolutions) = &model.convolutions {
            write_rows(features, rows, &mut images.pixels);
            convolutions.forward(params, rows.len(), images, &mut values[0]);
        } else {
            write_rows(features, rows, &mut values[0]);
        }
        for (index, layer) in model.layers.iter().enumerate().skip(is_sparse.into()) {
            let (before, after) = values.split_at_mut(index + 1);
            if index > 0 {
                layer::rectify(&mut before[index]);
            }
            layer.forward(params, &before[index], &mut after[0], rows.len());
        }
        let outputs = values[model.layers.len()].chunks_exact_mut(model.last().outputs);
        for (&row, outputs) in rows.iter().zip(outputs) {
            Dataset::offset_logits(logit_offsets, outputs);
            if std::ptr::eq(table, &raw const model.dataset.train) {
                Dataset::offset_logits(model.row_offsets(row), outputs);
            }
            each(model.goal(table, row), outputs);
        }
    }

    /// Adds the gradients of the last block's losses, multiplied by `share`. Its outputs must have been replaced by their gradients.
    fn backward(&mut self, rows: usize, share: f64, out: &mut [f64]) {
        let TableModel { layers, convolutions, .. } = self.model;
        let Buffers { sparse_rows, values, deltas, grads, images, .. } = self.buffers;
        let [deltas, inputs_grad] = deltas;
        deltas.clone_from(&values[layers.len()]);
        for (index, layer) in layers.iter().enumerate().rev() {
            let grads = kernel::zeros(grads, layer.len());
            let (weights_grad, bias_grad) = grads.split_at_mut(layer.inputs * layer.outputs);
            layer.add_bias_grads(deltas, bias_grad);
            let mut offset = 0.0;
            if index == 0 && self.is_sparse {
                offset = self.table.features.offset();
                for (inputs, deltas) in sparse_rows.iter().zip(deltas.chunks_exact(layer.outputs)) {
                    kernel::add_outer(inputs, deltas, weights_grad);
                }
            } else {
                layer.add_weight_grads(&values[index], deltas, weights_grad, rows);
            }
            let (out_weights, out_bias) = out[layer.offset..].split_at_mut(weights_grad.len());
            add_grads(weights_grad, offset, bias_grad, share, out_weights);
            add_grads(bias_grad, 0.0, bias_grad, share, out_bias);
            if index > 0 || convolutions.is_some() {
                layer.backward(self.params, deltas, inputs_grad, rows);
                layer::rectify_grads(inputs_grad, &values[index]);
                std::mem::swap(deltas, inputs_grad);
            }
        }
        if let Some(convolutions) = convolutions {
            let grads = kernel::zeros(grads, convolutions.end());
            convolutions.backward(self.params, deltas, images, grads);
            add_grads(grads, 0.0, grads, share, out);
        }
    }
}

fn write_rows(features: &Features, rows: &[u32], out: &mut Vec<f32>) {
    out.resize(rows.len() * features.columns(), 0.0);
    for (&row, out) in rows.iter().zip(out.chunks_exact_mut(features.columns())) {
        features.write_row(row as usize, out);
    }
}

/// Replaces a layer's outputs by those of the next layer.
fn forward(layer: &Layer, params: &[f32], inputs: &mut Sparse, outputs: &mut Vec<f32>) {
    inputs.take_rectified(outputs);
    outputs.clear();
    outputs.extend_from_slice(layer.bias(params));
    kernel::add_rows(inputs, [layer.weights(params)], &mut [outputs]);
}

/// Adds a block's gradients with respect to the weights, multiplied by `share`. It includes what the features' common offset adds to
/// each row.
fn add_grads(grads: &[f32], offset: f32, bias_grads: &[f32], share: f64, out: &mut [f64]) {
    let rows = out.chunks_exact_mut(bias_grads.len());
    for (out, grads) in rows.zip(grads.chunks_exact(bias_grads.len())) {
        for ((out, &grad), &bias) in out.iter_mut().zip(grads).zip(bias_grads) {
            *out += share * f64::from(grad + offset * bias);
        }
    }
}
