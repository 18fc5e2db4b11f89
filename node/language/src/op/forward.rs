//! The forward pass of each operation.

use std::ops::Range;

use candle_core::{
    CpuStorage, CustomOp1, CustomOp2, CustomOp3, Device, InplaceOp1, InplaceOp2, InplaceOp3,
    Layout, Result, Shape, Storage, Tensor, bail,
};
use ndarray::linalg::general_mat_mul;
use ndarray::{ArrayView2, ArrayViewMut2, Axis, Slice};
use rayon::prelude::*;

#[cfg(feature = "cuda")]
use candle_core::{CudaStorage, backend::BackendStorage};

use crate::batch::Batch;
#[cfg(feature = "cuda")]
use crate::cuda::pass;
use crate::kernel::{self, Activation, Reach};

/// Applies `work` to all items, in the threads of the caller's pool.
///
/// One thread computes each product, unless there are fewer items than threads. If several threads share a product,
/// each packs one of its matrices, which costs some hundredths of a step. The setting is global in the process. If
/// several nodes set it differently, they lose time, not correctness.
pub(crate) fn share<T: Send, U: Send>(
    items: Vec<T>,
    work: impl Fn(T) -> Result<U> + Sync + Send,
) -> Result<Vec<U>> {
    let is_enough = items.len() >= rayon::current_num_threads();
    gemm::set_threading_threshold(match is_enough {
        true => usize::MAX,
        false => gemm::DEFAULT_THREADING_THRESHOLD,
    });
    items.into_par_iter().map(work).collect()
}

/// The values of a tensor in memory order.
pub(super) fn slice<'a>(storage: &'a CpuStorage, layout: &Layout) -> Result<&'a [f32]> {
    match (storage, layout.contiguous_offsets()) {
        (CpuStorage::F32(values), Some((from, to))) => Ok(&values[from..to]),
        _ => bail!("a contiguous tensor of 32-bit numbers was expected"),
    }
}

/// The values of a tensor in memory order, for writing.
pub(crate) fn slice_mut<'a>(storage: &'a mut CpuStorage, layout: &Layout) -> Result<&'a mut [f32]> {
    match (storage, layout.contiguous_offsets()) {
        (CpuStorage::F32(values), Some((from, to))) => Ok(&mut values[from..to]),
        _ => bail!("a contiguous tensor of 32-bit numbers was expected"),
    }
}

/// Reads a tensor's values. Values on a device are copied first, but only this tensor's part of a view.
pub(crate) fn with<T>(tensor: &Tensor, read: impl FnOnce(&[f32]) -> T) -> Result<T> {
    let (storage, layout) = tensor.storage_and_layout();
    match &*storage {
        Storage::Cpu(storage) => Ok(read(slice(storage, layout)?)),
        #[cfg(feature = "cuda")]
        Storage::Cuda(storage) => {
            let Some((from, to)) = layout.contiguous_offsets() else {
                bail!("a contiguous tensor was expected")
            };
            let values = storage.as_cuda_slice::<f32>()?.slice(from..to);
            Ok(read(&storage.device().clone_dtoh(&values)?))
        }
        _ => bail!("a tensor in host memory or on a GPU was expected"),
    }
}

/// An operation on every value and a value of another tensor, in place.
enum With {
    /// `x + bias`. Every row gets the same bias.
    Bias,
    /// `activation(x + bias)`.
    BiasActivation(Activation),
    /// `x + other`.
    Other,
    /// `gelu(x) · other`.
    GeluTimes,
    /// `silu(x) · other`.
    SiluTimes,
}

impl InplaceOp2 for With {
    fn name(&self) -> &'static str {
        "with"
    }
    fn cpu_fwd(&self, x: &mut CpuStorage, xl: &Layout, o: &CpuStorage, ol: &Layout) -> Result<()> {
        let (x, other) = (slice_mut(x, xl)?, slice(o, ol)?);
        match *self {
            With::Bias => kernel::add_bias(x, other),
            With::BiasActivation(activation) => kernel::bias_activation(x, other, activation),
            With::Other => kernel::add(x, other),
            With::GeluTimes => kernel::gelu_times(x, other),
            With::SiluTimes => kernel::silu_times(x, other),
        }
        Ok(())
    }
    #[cfg(feature = "cuda")]
    fn cuda_fwd(
        &self,
        x: &mut CudaStorage,
        xl: &Layout,
        o: &CudaStorage,
        ol: &Layout,
    ) -> Result<()> {
        let (x, other) = ((x, xl), (o, ol));
        match *self {
            With::Bias => pass::row_by_row(x, "add_bias", other, None),
            With::BiasActivation(activation) => pass::bias_activation(x, other, activation),
            With::Other => pass::value_by_value(x, "add", other),
            With::GeluTimes => pass::value_by_value(x, "gelu_times", other),
            With::SiluTimes => pass::value_by_value(x, "silu_times", other),
        }
    }
}

/// An operation on every row and two other tensors, in place.
enum WithTwo {
    /// `x + bias + other`.
    BiasAndOther,
    /// Layer normalization with a weight, a bias and this epsilon.
    LayerNorm(f32),
}

impl InplaceOp3 for WithTwo {
    fn name(&self) -> &'static str {
        "with-two"
    }
    fn cpu_fwd(
        &self,
        x: &mut CpuStorage,
        xl: &Layout,
        a: &CpuStorage,
        al: &Layout,
        b: &CpuStorage,
        bl: &Layout,
    ) -> Result<()> {
        let (x, a, b) = (slice_mut(x, xl)?, slice(a, al)?, slice(b, bl)?);
        match *self {
            WithTwo::BiasAndOther => kernel::add_bias_and(x, a, b),
            WithTwo::LayerNorm(epsilon) => kernel::layer_norm(x, a, b, epsilon),
        }
        Ok(())
    }
    #[cfg(feature = "cuda")]
    fn cuda_fwd(
        &self,
        x: &mut CudaStorage,
        xl: &Layout,
        a: &CudaStorage,
        al: &Layout,
        b: &CudaStorage,
        bl: &Layout,
    ) -> Result<()> {
        let (x, a, b) = ((x, xl), (a, al), (b, bl));
        match *self {
            WithTwo::BiasAndOther => pass::add_bias_and(x, a, b),
            WithTwo::LayerNorm(epsilon) => pass::layer_norm(x, a, b, epsilon),
        }
    }
}

/// Root-mean-square normalization with this epsilon.
struct RmsNorm(f32);

impl CustomOp2 for RmsNorm {
    fn name(&self) -> &'static str {
        "rms-norm"
    }
    fn cpu_fwd(
        &self,
        x: &CpuStorage,
        xl: &Layout,
        w: &CpuStorage,
        wl: &Layout,
    ) -> Result<(CpuStorage, Shape)> {
        let values = slice(x, xl)?;
        let mut out = vec![0.0; values.len()];
        kernel::rms_norm(values, slice(w, wl)?, self.0, &mut out);
        Ok((CpuStorage::F32(out), xl.shape().clone()))
    }
    #[cfg(feature = "cuda")]
    fn cuda_fwd(
        &self,
        x: &CudaStorage,
        xl: &Layout,
        w: &CudaStorage,
        wl: &Layout,
    ) -> Result<(CudaStorage, Shape)> {
        Ok((pass::rms_norm((x, xl), (w, wl), self.0)?, xl.shape().clone()))
    }
}

/// Cosines and sines of rotary positions: half a head per position.
pub(crate) struct Angles {
    pub(super) cos: Vec<f32>,
    pub(super) sin: Vec<f32>,
    /// The cosines and sines on a device.
    #[cfg(feature = "cuda")]
    pub(super) tables: Option<[Tensor; 2]>,
}

impl Angles {
    #[cfg_attr(not(feature = "cuda"), expect(unused_variables))]
    pub(crate) fn new([cos, sin]: [Vec<f32>; 2], half: usize, device: &Device) -> Result<Angles> {
        #[cfg(feature = "cuda")]
        let tables = match device.is_cpu() {
            true => None,
            false => {
                let table = |values: &[f32]| {
                    Tensor::from_slice(values, (values.len() / half.max(1), half), device)
                };
                Some([table(&cos)?, table(&sin)?])
            }
        };
        Ok(Angles {
            cos,
            sin,
            #[cfg(feature = "cuda")]
            tables,
        })
    }
}

/// Rotates the values of heads by the angles of their tokens' positions.
struct Rotate<'a> {
    head: usize,
    batch: &'a Batch,
    angles: &'a Angles,
}

impl InplaceOp1 for Rotate<'_> {
    fn name(&self) -> &'static str {
        "rotate"
    }
    fn cpu_fwd(&self, x: &mut CpuStorage, xl: &Layout) -> Result<()> {
        let width = xl.dims()[1];
        let Angles { cos, sin, .. } = self.angles;
        let x = slice_mut(x, xl)?;
        kernel::rotate(x, width, self.head, &self.batch.positions, [cos, sin], false);
        Ok(())
    }
    #[cfg(feature = "cuda")]
    fn cuda_fwd(&self, x: &mut CudaStorage, xl: &Layout) -> Result<()> {
        let (Some([cos, sin]), Some(places)) = (&self.angles.tables, &self.batch.on_device) else {
            bail!("angles and positions on the device were expected")
        };
        pass::rotate((x, xl), self.head, &places.positions, [cos, sin])
    }
}

/// Attention within each sequence of a batch. The sequences are packed in one matrix of tokens.
struct AttentionOp<'a> {
    batch: &'a Batch,
    /// Number of values per head.
    head: usize,
    reach: Reach,
}

impl AttentionOp<'_> {
    /// Attention within one sequence, head by head. Several query heads may share one head of keys and values.
    fn sequence(
        &self,
        q: ArrayView2<f32>,
        k: ArrayView2<f32>,
        v: ArrayView2<f32>,
        out: &mut [f32],
    ) {
        let (len, width) = q.dim();
        let head = self.head;
        let shared = width / k.dim().1;
        let scale = 1.0 / (head as f32).sqrt();
        let mut scores = vec![0.0; len * len];
        let mut out = ArrayViewMut2::from_shape((len, width), out).expect("as long as the queries");
        for number in 0..width / head {
            let columns = |number: usize| Slice::from(number * head..(number + 1) * head);
            let (own, other) = (columns(number), columns(number / shared));
            let mut matrix =
                ArrayViewMut2::from_shape((len, len), &mut scores).expect("a square of scores");
            let (q, k) = (q.slice_axis(Axis(1), own), k.slice_axis(Axis(1), other));
            general_mat_mul(1.0, &q, &k.t(), 0.0, &mut matrix);
            kernel::softmax(&mut scores, len, scale, self.reach);
            let matrix = ArrayView2::from_shape((len, len), &scores).expect("a square of scores");
            let v = v.slice_axis(Axis(1), other);
            general_mat_mul(1.0, &matrix, &v, 0.0, &mut out.slice_axis_mut(Axis(1), own));
        }
    }
}

impl CustomOp3 for AttentionOp<'_> {
    fn name(&self) -> &'static str {
        "attention"
    }
    fn cpu_fwd(
        &self,
        q: &CpuStorage,
        ql: &Layout,
        k: &CpuStorage,
        kl: &Layout,
        v: &CpuStorage,
        vl: &Layout,
    ) -> Result<(CpuStorage, Shape)> {
        let (q, k, v) = (slice(q, ql)?, slice(k, kl)?, slice(v, vl)?);
        let (tokens, width) = (ql.dims()[0], ql.dims()[1]);
        let narrow = kl.dims()[1];
        let view = |values, width| ArrayView2::from_shape((tokens, width), values);
        let (Ok(q), Ok(k), Ok(v)) = (view(q, width), view(k, narrow), view(v, narrow)) else {
            bail!("queries, keys and values of different numbers of tokens")
        };
        let mut out = vec![0.0; tokens * width];
        let mut rest = &mut out[..];
        let mut parts = Vec::with_capacity(self.batch.offsets.len());
        for pair in self.batch.offsets.windows(2) {
            let (part, after) = rest.split_at_mut((pair[1] - pair[0]) * width);
            rest = after;
            parts.push((pair[0]..pair[1], part));
        }
        let one = |(rows, part): (Range<usize>, &mut [f32])| {
            let [q, k, v] =
                [&q, &k, &v].map(|all| all.slice_axis(Axis(0), Slice::from(rows.clone())));
            self.sequence(q, k, v, part);
        };
        match rayon::current_num_threads() {
            1 => parts.into_iter().for_each(one),
            _ => parts.into_par_iter().for_each(one),
        }
        Ok((CpuStorage::F32(out), ql.shape().clone()))
    }
    #[cfg(feature = "cuda")]
    fn cuda_fwd(
        &self,
        q: &CudaStorage,
        ql: &Layout,
        k: &CudaStorage,
        kl: &Layout,
        v: &CudaStorage,
        vl: &Layout,
    ) -> Result<(CudaStorage, Shape)> {
        let Some(places) = &self.batch.on_device else {
            bail!("the batch's sequences on the device were expected")
        };
        let all = [(q, ql), (k, kl), (v, vl)];
        let seen = pass::attention(all, &places.tiles, self.head, self.reach)?;
        Ok((seen, ql.shape().clone()))
    }
}

/// Cross-entropy on a device. For every row, it gives the negative logarithm of the target's probability, and 1 if the
/// target is the most likely class, else 0.
#[cfg(feature = "cuda")]
struct CrossEntropy<'a> {
    targets: &'a [u32],
}

#[cfg(feature = "cuda")]
impl CustomOp1 for CrossEntropy<'_> {
    fn name(&self) -> &'static str {
        "cross-entropy"
    }
    fn cpu_fwd(&self, _: &CpuStorage, _: &Layout) -> Result<(CpuStorage, Shape)> {
        bail!("logits on a device were expected")
    }
    fn cuda_fwd(&self, x: &CudaStorage, xl: &Layout) -> Result<(CudaStorage, Shape)> {
        Ok((pass::cross_entropy((x, xl), self.targets)?, (xl.dims()[0], 2).into()))
    }
}

/// The means of some rows, scaled to length √width.
struct Pool<'a> {
    /// The rows of each mean.
    rows: &'a [Range<usize>],
}

impl CustomOp1 for Pool<'_> {
    fn name(&self) -> &'static str {
        "pool"
    }
    fn cpu_fwd(&self, x: &CpuStorage, xl: &Layout) -> Result<(CpuStorage, Shape)> {
        let (values, width) = (slice(x, xl)?, xl.dims()[1]);
        let mut out = vec![0.0; self.rows.len() * width];
        for (rows, out) in self.rows.iter().zip(out.chunks_exact_mut(width)) {
            kernel::pool(&values[rows.start * width..rows.end * width], out);
        }
        Ok((CpuStorage::F32(out), (self.rows.len(), width).into()))
    }
    #[cfg(feature = "cuda")]
    fn cuda_fwd(&self, x: &CudaStorage, xl: &Layout) -> Result<(CudaStorage, Shape)> {
        Ok((pass::pool((x, xl), self.rows)?, (self.rows.len(), xl.dims()[1]).into()))
    }
}

/// `x + bias`.
pub(crate) fn add_bias(x: Tensor, bias: &Tensor) -> Result<Tensor> {
    x.inplace_op2(bias, &With::Bias)?;
    Ok(x)
}

/// `x + other`.
pub(crate) fn add(x: Tensor, other: &Tensor) -> Result<Tensor> {
    x.inplace_op2(other, &With::Other)?;
    Ok(x)
}

/// `x + bias + other`.
pub(crate) fn add_bias_and(x: Tensor, bias: &Tensor, other: &Tensor) -> Result<Tensor> {
    x.inplace_op3(bias, other, &WithTwo::BiasAndOther)?;
    Ok(x)
}

/// `activation(x + bias)`.
pub(crate) fn bias_activation(x: Tensor, bias: &Tensor, activation: Activation) -> Result<Tensor> {
    x.inplace_op2(bias, &With::BiasActivation(activation))?;
    Ok(x)
}

/// `gelu(x) · other`.
pub(crate) fn gelu_times(x: Tensor, other: &Tensor) -> Result<Tensor> {
    x.inplace_op2(other, &With::GeluTimes)?;
    Ok(x)
}

/// `silu(x) · other`.
pub(crate) fn silu_times(x: Tensor, other: &Tensor) -> Result<Tensor> {
    x.inplace_op2(other, &With::SiluTimes)?;
    Ok(x)
}

/// Layer normalization of every row.
pub(crate) fn layer_norm(
    x: Tensor,
    weight: &Tensor,
    bias: &Tensor,
    epsilon: f32,
) -> Result<Tensor> {
    x.inplace_op3(weight, bias, &WithTwo::LayerNorm(epsilon))?;
    Ok(x)
}

/// Root-mean-square normalization of every row.
pub(crate) fn rms_norm(x: &Tensor, weight: &Tensor, epsilon: f32) -> Result<Tensor> {
    x.apply_op2_no_bwd(weight, &RmsNorm(epsilon))
}

/// Rotates the values of every head by the angles of its token's position.
pub(crate) fn rotate(x: Tensor, head: usize, batch: &Batch, angles: &Angles) -> Result<Tensor> {
    x.inplace_op1(&Rotate { head, batch, angles })?;
    Ok(x)
}

/// Attention within each sequence of a batch. `head` is the number of values per head. Several query heads may share
/// one head of keys and values.
pub(crate) fn attention(
    [q, k, v]: [&Tensor; 3],
    batch: &Batch,
    head: usize,
    reach: Reach,
) -> Result<Tensor> {
    q.apply_op3_no_bwd(k, v, &AttentionOp { batch, head, reach })
}

/// The loss of every row of logits, and whether the target is the most likely class.
pub(crate) fn losses(logits: &Tensor, targets: &[u32]) -> Result<Vec<(f64, bool)>> {
    let (rows, width) = logits.dims2()?;
    if rows != targets.len() {
        bail!("{rows} rows of logits for {} targets", targets.len())
    }
    #[cfg(feature = "cuda")]
    if !logits.device().is_cpu() {
        let losses = logits.apply_op1_no_bwd(&CrossEntropy { targets })?;
        // If the loss is not finite, the target does not count as the most likely class.
        let one = |&[loss, right]: &[f32; 2]| (f64::from(loss), right > 0.0 && loss.is_finite());
        return with(&losses, |losses| losses.as_chunks::<2>().0.iter().map(one).collect());
    }
    let one = |(row, &id): (&[f32], &u32)| kernel::cross_entropy(&mut row.to_vec(), id as usize);
    with(logits, |logits| logits.par_chunks(width).zip(targets).map(one).collect())
}

/// One mean for each of these ranges of rows, scaled to length √width.
pub(crate) fn pool(x: &Tensor, rows: &[Range<usize>]) -> Result<Tensor> {
    x.apply_op1_no_bwd(&Pool { rows })
}
