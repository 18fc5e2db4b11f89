//! Backward passes of the operations, in host memory.
//!
//! `dx` stands for the gradients of `x`: the derivatives of the loss with respect to its values.

use std::cell::Cell;

use candle_core::{CpuStorage, InplaceOp1, Layout, Result, Storage, Tensor, bail};
use ndarray::linalg::general_mat_mul;
use ndarray::{ArrayView2, ArrayViewMut2, Axis, Slice};
use rayon::prelude::*;

use super::forward::{Angles, slice, slice_mut};
use crate::batch::Batch;
use crate::kernel;
use crate::kernel::{Activation, Reach};

/// Reads the values of several tensors in host memory.
pub(crate) fn with_all<const N: usize, T>(
    tensors: [&Tensor; N],
    read: impl FnOnce([&[f32]; N]) -> T,
) -> Result<T> {
    let held = tensors.map(Tensor::storage_and_layout);
    let mut values = [&[][..]; N];
    for (values, (storage, layout)) in values.iter_mut().zip(&held) {
        let Storage::Cpu(storage) = &**storage else {
            bail!("a tensor in host memory was expected")
        };
        *values = slice(storage, layout)?;
    }
    Ok(read(values))
}

/// Changes the values of a tensor in host memory, using those of other tensors. The changed tensor must not be shared.
pub(crate) fn change<const N: usize, T>(
    x: &Tensor,
    others: [&Tensor; N],
    change: impl FnOnce(&mut [f32], [&[f32]; N]) -> T,
) -> Result<T> {
    with_all(others, |others| {
        let mut given = None;
        let change = |x: &mut [f32]| given = Some(change(x, others));
        x.inplace_op1(&ChangeOp(Cell::new(Some(change))))?;
        Ok(given.expect("it ran"))
    })?
}

/// A function that runs once on the values of a tensor.
struct ChangeOp<F>(Cell<Option<F>>);

impl<F: FnOnce(&mut [f32])> InplaceOp1 for ChangeOp<F> {
    fn name(&self) -> &'static str {
        "change"
    }
    fn cpu_fwd(&self, x: &mut CpuStorage, xl: &Layout) -> Result<()> {
        let x = slice_mut(x, xl)?;
        if let Some(change) = self.0.take() {
            change(x);
        }
        Ok(())
    }
}

/// `x · other`.
pub(crate) fn times(x: Tensor, other: &Tensor) -> Result<Tensor> {
    change(&x, [other], |x, [other]| kernel::backward::times(x, other))?;
    Ok(x)
}

/// `activation(x + bias)`, and the derivative of the activation.
pub(crate) fn bias_activation_and_grad(
    x: Tensor,
    bias: &Tensor,
    activation: Activation,
) -> Result<[Tensor; 2]> {
    let mut out = vec![0.0; x.elem_count()];
    change(&x, [bias], |x, [bias]| {
        kernel::backward::bias_activation_and_grad(x, bias, activation, &mut out);
    })?;
    Ok([Tensor::from_vec(out, x.shape(), x.device())?, x])
}

/// `gelu(gate) · up`, and the derivatives with respect to `gate` and `up`.
pub(crate) fn gelu_times_and_grads(gate: Tensor, up: Tensor) -> Result<[Tensor; 3]> {
    gated(gate, up, kernel::backward::gelu_times_and_grads)
}

/// `silu(gate) · up`, and the derivatives with respect to `gate` and `up`.
pub(crate) fn silu_times_and_grads(gate: Tensor, up: Tensor) -> Result<[Tensor; 3]> {
    gated(gate, up, kernel::backward::silu_times_and_grads)
}

fn gated(
    gate: Tensor,
    up: Tensor,
    work: impl FnOnce(&mut [f32], &mut [f32], &mut [f32]),
) -> Result<[Tensor; 3]> {
    let mut out = vec![0.0; gate.elem_count()];
    change(&gate, [], |gate, []| change(&up, [], |up, []| work(gate, up, &mut out)))??;
    Ok([Tensor::from_vec(out, gate.shape(), gate.device())?, gate, up])
}

/// The backward pass of [`super::rotate`]: rotates the gradients back.
pub(crate) fn rotate_back(
    dy: Tensor,
    head: usize,
    batch: &Batch,
    angles: &Angles,
) -> Result<Tensor> {
    let width = dy.dim(1)?;
    let angles = [&angles.cos[..], &angles.sin];
    change(&dy, [], |dy, []| kernel::rotate(dy, width, head, &batch.positions, angles, true))?;
    Ok(dy)
}

/// The backward pass of [`super::attention`]: turns the gradients of its outputs into those of queries, keys and values.
///
/// With `P = softmax(q kᵀ / √head)` for every head: `dv = Pᵀ dy`, `dS = P · (dy vᵀ − Σ P · dy vᵀ) / √head`, `dq = dS k`
/// and `dk = dSᵀ q`. If several query heads share one head of keys and values, the gradients of keys and values are sums.
pub(crate) fn attention_back(
    [q, k, v]: [&Tensor; 3],
    dy: &Tensor,
    batch: &Batch,
    head: usize,
    reach: Reach,
) -> Result<[Tensor; 3]> {
    let (tokens, width) = dy.dims2()?;
    let narrow = k.dim(1)?;
    let [mut dq, mut dk, mut dv] = [width, narrow, narrow].map(|width| vec![0.0; tokens * width]);
    with_all([q, k, v, dy], |[q, k, v, dy]| {
        let view = |values, width| {
            ArrayView2::from_shape((tokens, width), values).expect("a row for every token")
        };
        let room = |values, width| {
            ArrayViewMut2::from_shape((tokens, width), values).expect("a row for every token")
        };
        let inputs = [view(q, width), view(k, narrow), view(v, narrow), view(dy, width)];
        let mut rest = [room(&mut dq, width), room(&mut dk, narrow), room(&mut dv, narrow)];
        let mut sequences = Vec::with_capacity(batch.offsets.len());
        for pair in batch.offsets.windows(2) {
            let inputs = inputs.map(|all| all.slice_axis_move(Axis(0), (pair[0]..pair[1]).into()));
            let [(dq, q), (dk, k), (dv, v)] =
                rest.map(|all| all.split_at(Axis(0), pair[1] - pair[0]));
            sequences.push((inputs, [dq, dk, dv]));
            rest = [q, k, v];
        }
        let one = |(inputs, grads)| sequence_back(inputs, grads, head, reach);
        match rayon::current_num_threads() {
            1 => sequences.into_iter().for_each(one),
            _ => sequences.into_par_iter().for_each(one),
        }
    })?;
    let tensor = |values, width| Tensor::from_vec(values, (tokens, width), dy.device());
    Ok([tensor(dq, width)?, tensor(dk, narrow)?, tensor(dv, narrow)?])
}

/// One sequence of [`attention_back`]. The gradients must be zero at the start.
fn sequence_back(
    [q, k, v, dy]: [ArrayView2<f32>; 4],
    [mut dq, mut dk, mut dv]: [ArrayViewMut2<f32>; 3],
    head: usize,
    reach: Reach,
) {
    let (len, width) = q.dim();
    let shared = width / k.dim().1;
    let scale = 1.0 / (head as f32).sqrt();
    let [mut p, mut ds] = [(); 2].map(|()| vec![0.0; len * len]);
    for number in 0..width / head {
        let columns = |number: usize| Slice::from(number * head..(number + 1) * head);
        let (own, other) = (columns(number), columns(number / shared));
        let (q, dy) = (q.slice_axis(Axis(1), own), dy.slice_axis(Axis(1), own));
        let (k, v) = (k.slice_axis(Axis(1), other), v.slice_axis(Axis(1), other));
        product(&q, &k.t(), &mut p);
        kernel::softmax(&mut p, len, scale, reach);
        product(&dy, &v.t(), &mut ds);
        kernel::backward::softmax(&p, &mut ds, len, scale);
        let square = |values| ArrayView2::from_shape((len, len), values).expect("a square");
        let (p, ds) = (square(&p), square(&ds));
        general_mat_mul(1.0, &ds, &k, 0.0, &mut dq.slice_axis_mut(Axis(1), own));
        general_mat_mul(1.0, &ds.t(), &q, 1.0, &mut dk.slice_axis_mut(Axis(1), other));
        general_mat_mul(1.0, &p.t(), &dy, 1.0, &mut dv.slice_axis_mut(Axis(1), other));
    }
}

/// Writes `a b` to a flat matrix.
fn product(a: &ArrayView2<f32>, b: &ArrayView2<f32>, out: &mut [f32]) {
    let shape = (a.dim().0, b.dim().1);
    let mut out = ArrayViewMut2::from_shape(shape, out).expect("rows of a times columns of b");
    general_mat_mul(1.0, a, b, 0.0, &mut out);
}
