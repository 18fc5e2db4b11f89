//! Sums the gradient of the trained tensors.
//!
//! Backward passes run in parallel. Each one leaves the factors of its matrix products ([`Parts`]). Then the threads
//! share the trained matrices: one thread sums each block of rows, over the passes in their order. So no thread waits
//! for another, and no sum needs extra memory. The same number of threads gives the same bits.

use candle_core::{Result, Tensor};
use rayon::prelude::*;
use rumormill_model::params::TensorSpec;

use super::op;
use super::weights::backward::{Parts, Product};

/// Approximate number of values that one thread sums at a time: half of a core's cache.
const BLOCK: usize = 1 << 18;

/// The number of rows in a block of a matrix, so that all blocks have about the same number of values.
fn rows_of_block(len: usize, width: usize) -> usize {
    (len / width).div_ceil(len.div_ceil(BLOCK))
}

/// The gradient by all trained tensors.
pub(super) struct TensorGradients<'a> {
    /// One sum per trained tensor, in the order of the flat parameters.
    tensors: Vec<GradientBlock<'a>>,
}

/// The gradient of a tensor, or of some of its rows.
pub(super) struct GradientBlock<'a> {
    values: &'a mut [f32],
    /// Whether something was added. Until then, the values are those of an earlier gradient.
    is_begun: bool,
}

impl<'a> TensorGradients<'a> {
    /// # Panics
    /// If the length of `out` is not the total length of the tensors.
    pub(super) fn new(tensors: &[TensorSpec], mut out: &'a mut [f32]) -> TensorGradients<'a> {
        let tensors = tensors.iter().map(|tensor| {
            let (values, rest) = std::mem::take(&mut out).split_at_mut(tensor.len());
            out = rest;
            GradientBlock { values, is_begun: false }
        });
        let tensors = tensors.collect();
        assert!(out.is_empty(), "a gradient is as long as the parameters");
        TensorGradients { tensors }
    }

    /// Adds the parts of several passes. All passes must have the same tensors in the same order.
    pub(super) fn add(&mut self, passes: &[Parts]) -> Result<()> {
        let Some(first) = passes.first() else { return Ok(()) };
        for (index, &(tensor, _)) in first.vectors.iter().enumerate() {
            let sum = &mut self.tensors[tensor];
            passes.iter().for_each(|pass| sum.add(&pass.vectors[index].1));
        }
        let mut blocks = Vec::new();
        for (tensor, sum) in self.tensors.iter_mut().enumerate() {
            let is_of = |product: &Product| product.tensor == tensor;
            let Some(index) = first.products.iter().position(is_of) else { continue };
            let width = first.products[index].inputs.dim(1)?;
            let rows = rows_of_block(sum.values.len(), width);
            let own = sum.blocks(rows * width).enumerate();
            blocks.extend(own.map(|(block, sum)| (index, block * rows, sum)));
        }
        op::share(blocks, |(index, first, mut sum)| {
            passes.iter().try_for_each(|pass| {
                let Product { grads, inputs, .. } = &pass.products[index];
                let rows = sum.values.len() / inputs.dim(1)?;
                sum.add_product(&grads.narrow(1, first, rows)?, inputs)
            })
        })?;
        Ok(())
    }

    /// Splits a tensor's gradient into blocks of equal size, for accumulation by several threads.
    pub(super) fn blocks(
        &mut self,
        tensor: usize,
        len: usize,
    ) -> impl Iterator<Item = GradientBlock<'_>> {
        self.tensors[tensor].blocks(len)
    }

    /// Adds rows to the table's rows with these numbers. Numbers may repeat.
    pub(super) fn add_rows(&mut self, tensor: usize, numbers: &[u32], rows: &[f32]) {
        let width = rows.len() / numbers.len();
        let values = self.tensors[tensor].begun();
        for (&number, row) in numbers.iter().zip(rows.chunks_exact(width)) {
            let sum = &mut values[number as usize * width..][..width];
            sum.iter_mut().zip(row).for_each(|(sum, value)| *sum += value);
        }
    }

    /// Sets the gradient to zero for all tensors to which nothing was added.
    pub(super) fn finish(mut self) {
        self.tensors.iter_mut().for_each(|sum| {
            sum.begun();
        });
    }
}

impl GradientBlock<'_> {
    fn blocks(&mut self, len: usize) -> impl Iterator<Item = GradientBlock<'_>> {
        let is_begun = std::mem::replace(&mut self.is_begun, true);
        self.values.chunks_mut(len).map(move |values| GradientBlock { values, is_begun })
    }

    fn add(&mut self, values: &[f32]) {
        match std::mem::replace(&mut self.is_begun, true) {
            true => self.values.iter_mut().zip(values).for_each(|(sum, value)| *sum += value),
            false => self.values.copy_from_slice(values),
        }
    }

    /// Adds `dyᵀ x`. `grads` is tokens × outputs, `inputs` is tokens × inputs.
    pub(super) fn add_product(&mut self, grads: &Tensor, inputs: &Tensor) -> Result<()> {
        let width = inputs.dim(1)?;
        let rows = rows_of_block(self.values.len(), width);
        // Each product is added while it is still in the cache.
        for (block, mut sum) in self.blocks(rows * width).enumerate() {
            let grads = grads.narrow(1, block * rows, sum.values.len() / width)?;
            op::with(&grads.t()?.matmul(inputs)?, |product| sum.add(product))?;
        }
        Ok(())
    }

    /// The values. They are set to zero first if nothing was added yet.
    fn begun(&mut self) -> &mut [f32] {
        if !std::mem::replace(&mut self.is_begun, true) {
            self.values.par_chunks_mut(BLOCK).for_each(|values| values.fill(0.0));
        }
        self.values
    }
}
