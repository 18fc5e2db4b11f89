//! The operations between the matrix products of a forward pass, on a device: launches of `pass.cu` and `attention.cu`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, LazyLock, Mutex, OnceLock, PoisonError};

use candle_core::backend::BackendStorage;
use candle_core::cuda_backend::WrapErr;
use candle_core::cuda_backend::cudarc::driver::{
    CudaSlice, CudaView, CudaViewMut, LaunchConfig, PushKernelArg,
};
use candle_core::{CudaDevice, CudaStorage, Layout, Result, Storage, Tensor, bail};

use super::unit::{Unit, blocks, launch};
use crate::kernel::{Activation, Reach};

/// `THREADS` in the kernels.
const THREADS: u32 = 256;

/// Number of threads in a warp.
const WARP: u32 = 32;

/// Maximum number of a head's values per thread in attention, if the head can be divided so far. A thread holds three
/// times as many values in registers.
const PART_MAX: usize = 32;

/// Maximum number of values per thread for a head that cannot be divided further. Larger heads are refused.
const PART_LIMIT: usize = 128;

pub(super) static UNIT: LazyLock<Unit> = LazyLock::new(|| Unit {
    name: "rumormill-pass".into(),
    source: include_str!("pass.cu"),
    constants: Vec::new(),
    fused: true,
    compiled: OnceLock::new(),
});

/// The attention kernel for heads of `head` values.
pub(super) fn attention_unit(head: usize, heads: usize) -> Result<Arc<Unit>> {
    static UNITS: Mutex<BTreeMap<usize, Arc<Unit>>> = Mutex::new(BTreeMap::new());
    let lanes = lanes(head);
    if head / lanes > PART_LIMIT || heads > usize::from(u16::MAX) {
        bail!(
            "attention of {heads} heads of {head} values is not made for a GPU: at most {} heads, and {PART_LIMIT} \
             values, or that times a power of two up to {WARP}",
            u16::MAX
        )
    }
    let unit = || {
        Arc::new(Unit {
            name: format!("rumormill-attention-{head}"),
            source: include_str!("attention.cu"),
            constants: vec![format!("HEAD={head}"), format!("LANES={lanes}")],
            fused: true,
            compiled: OnceLock::new(),
        })
    };
    // A poisoned lock breaks no invariant.
    let mut units = UNITS.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(Arc::clone(units.entry(head).or_insert_with(unit)))
}

/// A matrix in memory order: the range of its values, the number of rows, and their length.
struct MatrixSpan {
    range: Range<usize>,
    rows: usize,
    width: usize,
}

impl MatrixSpan {
    fn new(layout: &Layout) -> Result<MatrixSpan> {
        let (Some((from, to)), Some(&width)) = (layout.contiguous_offsets(), layout.dims().last())
        else {
            bail!("a contiguous matrix was expected")
        };
        let rows = (to - from).checked_div(width).unwrap_or(0);
        if u32::try_from(rows.max(width)).is_err() {
            bail!("a matrix of {rows} rows of {width} values is too large for a launch")
        }
        Ok(MatrixSpan { range: from..to, rows, width })
    }

    fn read<'a>(&self, storage: &'a CudaStorage) -> Result<CudaView<'a, f32>> {
        Ok(storage.as_cuda_slice::<f32>()?.slice(self.range.clone()))
    }

    fn change<'a>(&self, storage: &'a mut CudaStorage) -> Result<CudaViewMut<'a, f32>> {
        Ok(storage.as_cuda_slice_mut::<f32>()?.slice_mut(self.range.clone()))
    }

    fn is_empty(&self) -> bool {
        self.range.is_empty()
    }

    /// One block of threads per row.
    fn by_block(&self) -> Result<LaunchConfig> {
        blocks(self.rows, THREADS)
    }
}

/// One warp per row.
fn by_warp(rows: usize) -> Result<LaunchConfig> {
    blocks(rows.div_ceil((THREADS / WARP) as usize), THREADS)
}

/// Returns an error unless the condition holds. Without it, a kernel could read outside its data.
fn require(holds: bool, what: &str) -> Result<()> {
    if holds { Ok(()) } else { bail!("{what}") }
}

/// Storage and layout of another operand.
type Beside<'a> = (&'a CudaStorage, &'a Layout);

/// Runs a kernel on each value and the value of another matrix.
pub(crate) fn value_by_value(
    (x, x_layout): (&mut CudaStorage, &Layout),
    kernel: &str,
    (other, other_layout): Beside<'_>,
) -> Result<()> {
    let (matrix, of_other) = (MatrixSpan::new(x_layout)?, MatrixSpan::new(other_layout)?);
    require(matrix.range.len() == of_other.range.len(), "two matrices of one size were expected")?;
    if matrix.is_empty() {
        return Ok(());
    }
    let (device, width) = (x.device().clone(), matrix.width as u32);
    let (mut x, other) = (matrix.change(x)?, of_other.read(other)?);
    launch!(&device, &*UNIT, kernel, matrix.by_block()?, &mut x, &other, &width);
    Ok(())
}

/// `activation(x + bias)`.
pub(crate) fn bias_activation(
    x: (&mut CudaStorage, &Layout),
    bias: Beside<'_>,
    activation: Activation,
) -> Result<()> {
    let number = match activation {
        Activation::Gelu => 0,
        Activation::GeluTanh => 1,
        Activation::Relu => 2,
    };
    row_by_row(x, "bias_activation", bias, Some(number))
}

/// Runs a kernel on each row and a bias. `last` is its last argument, if it has one more.
pub(crate) fn row_by_row(
    (x, x_layout): (&mut CudaStorage, &Layout),
    kernel: &str,
    (bias, bias_layout): Beside<'_>,
    last: Option<u32>,
) -> Result<()> {
    let (matrix, of_bias) = (MatrixSpan::new(x_layout)?, MatrixSpan::new(bias_layout)?);
    require(matrix.width == of_bias.range.len(), "a bias as long as a row was expected")?;
    if matrix.is_empty() {
        return Ok(());
    }
    let (device, width) = (x.device().clone(), matrix.width as u32);
    let (mut x, bias) = (matrix.change(x)?, of_bias.read(bias)?);
    match last {
        None => launch!(&device, &*UNIT, kernel, matrix.by_block()?, &mut x, &bias, &width),
        Some(last) => {
            launch!(&device, &*UNIT, kernel, matrix.by_block()?, &mut x, &bias, &width, &last);
        }
    }
    Ok(())
}

/// `x + bias + other`.
pub(crate) fn add_bias_and(
    (x, x_layout): (&mut CudaStorage, &Layout),
    (bias, bias_layout): Beside<'_>,
    (other, other_layout): Beside<'_>,
) -> Result<()> {
    let matrix = MatrixSpan::new(x_layout)?;
    let (of_bias, of_other) = (MatrixSpan::new(bias_layout)?, MatrixSpan::new(other_layout)?);
    let fit = matrix.width == of_bias.range.len() && matrix.range.len() == of_other.range.len();
    require(fit, "a bias as long as a row and two matrices of one size were expected")?;
    if matrix.is_empty() {
        return Ok(());
    }
    let (device, width) = (x.device().clone(), matrix.width as u32);
    let (mut x, bias, other) = (matrix.change(x)?, of_bias.read(bias)?, of_other.read(other)?);
    let grid = matrix.by_block()?;
    launch!(&device, &*UNIT, "add_bias_and", grid, &mut x, &bias, &other, &width);
    Ok(())
}

/// Layer normalization of every row.
pub(crate) fn layer_norm(
    (x, x_layout): (&mut CudaStorage, &Layout),
    (weight, weight_layout): Beside<'_>,
    (bias, bias_layout): Beside<'_>,
    epsilon: f32,
) -> Result<()> {
    let matrix = MatrixSpan::new(x_layout)?;
    let (of_weight, of_bias) = (MatrixSpan::new(weight_layout)?, MatrixSpan::new(bias_layout)?);
    let fit = matrix.width == of_weight.range.len() && matrix.width == of_bias.range.len();
    require(fit, "a weight and a bias as long as a row were expected")?;
    if matrix.is_empty() {
        return Ok(());
    }
    let (device, grid) = (x.device().clone(), by_warp(matrix.rows)?);
    let (rows, width) = (matrix.rows as u32, matrix.width as u32);
    let (mut x, weight, bias) = (matrix.change(x)?, of_weight.read(weight)?, of_bias.read(bias)?);
    launch!(&device, &*UNIT, "layer_norm", grid, &mut x, &weight, &bias, &rows, &width, &epsilon);
    Ok(())
}

/// Memory for `len` values, which the next launch must write.
fn room(device: &CudaDevice, len: usize) -> Result<CudaSlice<f32>> {
    // SAFETY: every kernel that gets this memory writes all of it before anything reads it.
    unsafe { device.alloc::<f32>(len) }
}

/// Root-mean-square normalization of every row.
pub(crate) fn rms_norm(
    (x, x_layout): Beside<'_>,
    (weight, weight_layout): Beside<'_>,
    epsilon: f32,
) -> Result<CudaStorage> {
    let (matrix, of_weight) = (MatrixSpan::new(x_layout)?, MatrixSpan::new(weight_layout)?);
    require(matrix.width == of_weight.range.len(), "a weight as long as a row was expected")?;
    let device = x.device();
    let mut out = room(device, matrix.range.len())?;
    if !matrix.is_empty() {
        let (rows, width) = (matrix.rows as u32, matrix.width as u32);
        let (x, weight, grid) = (matrix.read(x)?, of_weight.read(weight)?, by_warp(matrix.rows)?);
        launch!(device, &*UNIT, "rms_norm", grid, &mut out, &x, &weight, &rows, &width, &epsilon);
    }
    Ok(CudaStorage::wrap_cuda_slice(out, device.clone()))
}

/// Calls `f` with a tensor's storage on the device and its range there.
fn with<T>(
    tensor: &Tensor,
    work: impl FnOnce(&CudaStorage, Range<usize>) -> Result<T>,
) -> Result<T> {
    let (storage, layout) = tensor.storage_and_layout();
    match (&*storage, layout.contiguous_offsets()) {
        (Storage::Cuda(storage), Some((from, to))) => work(storage, from..to),
        _ => bail!("a contiguous tensor on the device was expected"),
    }
}

/// Rotates pairs of a head's values by the angles of the row's position. `cosines` and `sines` have one row per
/// position, which holds half a head.
pub(crate) fn rotate(
    (x, x_layout): (&mut CudaStorage, &Layout),
    head: usize,
    positions: &Tensor,
    [cosines, sines]: [&Tensor; 2],
) -> Result<()> {
    let matrix = MatrixSpan::new(x_layout)?;
    let half = head / 2;
    let fit = positions.elem_count() == matrix.rows
        && cosines.shape() == sines.shape()
        && cosines.dims().last() == Some(&half)
        && head.is_multiple_of(2)
        && matrix.width.is_multiple_of(head);
    require(fit, "whole heads, and a position for every row, were expected")?;
    if matrix.is_empty() {
        return Ok(());
    }
    let (device, grid) = (x.device().clone(), matrix.by_block()?);
    let (width, half) = (matrix.width as u32, half as u32);
    let mut x = matrix.change(x)?;
    with(positions, |positions, part| {
        let positions = positions.as_cuda_slice::<u32>()?.slice(part);
        with(cosines, |cosines, part| {
            let cosines = cosines.as_cuda_slice::<f32>()?.slice(part);
            with(sines, |sines, part| {
                let sines = sines.as_cuda_slice::<f32>()?.slice(part);
                launch!(
                    &device, &*UNIT, "rotate", grid, &mut x, &positions, &cosines, &sines, &width,
                    &half,
                );
                Ok(())
            })
        })
    })
}

/// Number of threads that share a query, for heads of `head` values.
fn lanes(head: usize) -> usize {
    let mut lanes = 1;
    while head / lanes > PART_MAX && head.is_multiple_of(2 * lanes) && lanes < WARP as usize {
        lanes *= 2;
    }
    lanes
}

/// The tiles on which the blocks of the attention kernel work. A tile is three numbers: the first token of a sequence,
/// the sequence's length, and the block's first query. `offsets` holds the start of each sequence and the end of the
/// last one.
pub(crate) fn tiles(offsets: &[usize], head: usize) -> Vec<u32> {
    let queries = WARP as usize / lanes(head);
    let mut tiles = Vec::new();
    for pair in offsets.windows(2) {
        let len = pair[1] - pair[0];
        for query in (0..len).step_by(queries) {
            tiles.extend([pair[0] as u32, len as u32, query as u32]);
        }
    }
    tiles
}

/// Attention within each sequence of these [`tiles`], with the settings of [`super::super::op::AttentionOp`].
pub(crate) fn attention(
    [q, k, v]: [Beside<'_>; 3],
    tiles: &Tensor,
    head: usize,
    reach: Reach,
) -> Result<CudaStorage> {
    let [of_q, of_k, of_v] = [MatrixSpan::new(q.1)?, MatrixSpan::new(k.1)?, MatrixSpan::new(v.1)?];
    let (heads, key_heads) = (of_q.width / head, of_k.width / head);
    let fit = of_q.rows == of_k.rows
        && of_k.rows == of_v.rows
        && of_k.width == of_v.width
        && of_q.width == heads * head
        && of_k.width == key_heads * head
        && key_heads > 0
        && heads.is_multiple_of(key_heads)
        && tiles.elem_count().is_multiple_of(3);
    require(fit, "queries, keys and values of as many tokens and whole heads were expected")?;
    // The kernel reads four values at once.
    let aligned = [&of_q, &of_k, &of_v].iter().all(|matrix| matrix.range.start.is_multiple_of(4));
    require(aligned, "matrices that begin at a multiple of four values were expected")?;
    let device = q.0.device();
    let mut out = room(device, of_q.range.len())?;
    let blocks = tiles.elem_count() / 3;
    require(of_q.is_empty() || blocks > 0, "tiles of all tokens were expected")?;
    if !of_q.is_empty() {
        let unit = attention_unit(head, heads)?;
        let grid = LaunchConfig {
            grid_dim: (blocks as u32, heads as u32, 1),
            block_dim: (WARP, 1, 1),
            shared_mem_bytes: 0,
        };
        let scale = 1.0 / (head as f32).sqrt();
        let (heads, key_heads) = (heads as u32, key_heads as u32);
        // No sequence is this long, so the limit changes nothing.
        let [before, after] = [reach.before, reach.after].map(|count| count.min(1 << 30) as u32);
        let (q, k, v) = (of_q.read(q.0)?, of_k.read(k.0)?, of_v.read(v.0)?);
        with(tiles, |tiles, part| {
            let tiles = tiles.as_cuda_slice::<u32>()?.slice(part);
            launch!(
                device,
                &*unit,
                "attention",
                grid,
                &mut out,
                &q,
                &k,
                &v,
                &tiles,
                &heads,
                &key_heads,
                &scale,
                &before,
                &after,
            );
            Ok(())
        })?;
    }
    Ok(CudaStorage::wrap_cuda_slice(out, device.clone()))
}

/// For every row, the negative logarithm of the target's probability, and 1 if the target is the most likely class,
/// else 0. If the target is outside the row, the loss is NaN.
pub(crate) fn cross_entropy((logits, layout): Beside<'_>, targets: &[u32]) -> Result<CudaStorage> {
    let matrix = MatrixSpan::new(layout)?;
    require(matrix.rows == targets.len(), "as many targets as rows were expected")?;
    let device = logits.device();
    let mut out = room(device, 2 * matrix.rows)?;
    if !matrix.is_empty() {
        let targets = device.clone_htod(targets)?;
        let (rows, width) = (matrix.rows as u32, matrix.width as u32);
        let (logits, grid) = (matrix.read(logits)?, by_warp(matrix.rows)?);
        launch!(device, &*UNIT, "cross_entropy", grid, &mut out, &logits, &targets, &rows, &width);
    }
    Ok(CudaStorage::wrap_cuda_slice(out, device.clone()))
}

/// One mean for each of these ranges of rows, scaled to length √width.
pub(crate) fn pool((x, layout): Beside<'_>, rows: &[Range<usize>]) -> Result<CudaStorage> {
    let matrix = MatrixSpan::new(layout)?;
    let fit = rows.iter().all(|rows| rows.start <= rows.end && rows.end <= matrix.rows);
    require(fit, "rows that are there were expected")?;
    let device = x.device();
    let mut out = room(device, rows.len() * matrix.width)?;
    if !rows.is_empty() && matrix.width > 0 {
        let ends: Vec<u32> =
            rows.iter().flat_map(|rows| [rows.start as u32, rows.end as u32]).collect();
        let ends = device.clone_htod(&ends)?;
        let (count, width) = (rows.len() as u32, matrix.width as u32);
        let (x, grid) = (matrix.read(x)?, by_warp(rows.len())?);
        launch!(device, &*UNIT, "pool", grid, &mut out, &x, &ends, &count, &width);
    }
    Ok(CudaStorage::wrap_cuda_slice(out, device.clone()))
}

#[cfg(test)]
mod tests {
    use candle_core::Device;

    use super::super::tests::gpu;
    use super::*;
    use crate::model::Batch;
    use crate::op;
    use rumormill_base::sample::KeyedRng;

    /// A matrix of values around zero.
    fn random(seed: u64, rows: usize, width: usize, device: &Device) -> Tensor {
        let mut rng = KeyedRng::from_seed("rumormill v1 test", seed, 0);
        let value = |_| rng.next_u32() as i32 as f32 / (1u32 << 30) as f32;
        let values: Vec<f32> = (0..rows * width).map(value).collect();
        Tensor::from_vec(values, (rows, width), device).unwrap()
    }

    /// A row of values around zero.
    fn row(seed: u64, width: usize, device: &Device) -> Tensor {
        random(seed, 1, width, device).get(0).unwrap()
    }

    /// Does the same work in host memory and on the GPU, and compares the results.
    fn compare(gpu: &Device, what: &str, work: impl Fn(&Device) -> Result<Tensor>) {
        let [here, there] = [&Device::Cpu, gpu].map(|device| {
            work(device).and_then(|tensor| tensor.flatten_all()?.to_vec1::<f32>()).unwrap()
        });
        assert_eq!(here.len(), there.len(), "{what}");
        for (index, (here, there)) in here.iter().zip(&there).enumerate() {
            let far = (here - there).abs();
            assert!(far <= 4e-6 * (1.0 + here.abs()), "{what} {index}: {here} {there}");
        }
    }

    #[test]
    #[ignore = "gpu: needs a GPU"]
    fn a_gpu_computes_what_main_memory_does() {
        let gpu = gpu();
        for (rows, width) in [(1, 5), (11, 70), (300, 384), (9, 2048)] {
            let x = |device: &Device| random(1, rows, width, device);
            let other = |device: &Device| random(2, rows, width, device);
            let weight = |device: &Device| row(3, width, device);
            let bias = |device: &Device| row(4, width, device);
            let all = format!("{rows} rows of {width}");
            let compare = |what: &str, work: &dyn Fn(&Device) -> Result<Tensor>| {
                compare(&gpu, &format!("{what}, {all}"), work);
            };
            compare("bias", &|on| op::add_bias(x(on), &bias(on)));
            compare("other", &|on| op::add(x(on), &other(on)));
            compare("both", &|on| op::add_bias_and(x(on), &bias(on), &other(on)));
            compare("silu", &|on| op::silu_times(x(on), &other(on)));
            compare("gelu", &|on| op::gelu_times(x(on), &other(on)));
            for activation in [Activation::Gelu, Activation::GeluTanh, Activation::Relu] {
                let what = format!("{activation:?}");
                compare(&what, &|on| op::bias_activation(x(on), &bias(on), activation));
            }
            compare("layer norm", &|on| op::layer_norm(x(on), &weight(on), &bias(on), 1e-5));
            compare("rms norm", &|on| op::rms_norm(&x(on), &weight(on), 1e-5));
            compare("pool", &|on| op::pool(&x(on), &[0..rows / 3 + 1, rows / 3..rows]));
            // A part of a longer row, like a weight in a view.
            compare("part", &|on| {
                op::add_bias(x(on), &row(5, 64 + width, on).narrow(0, 64, width)?)
            });
            let targets: Vec<u32> = (0..rows).map(|row| (row * 7 % width) as u32).collect();
            compare("losses", &|on| {
                let losses = op::losses(&x(on), &targets)?;
                let flat =
                    losses.iter().flat_map(|(loss, right)| [*loss as f32, f32::from(*right)]);
                Tensor::from_vec(flat.collect(), 2 * losses.len(), on)
            });
        }
    }

    #[test]
    #[ignore = "gpu: needs a GPU"]
    fn a_gpu_attends_and_turns_as_main_memory_does() {
        let gpu = gpu();
        let sequences: Vec<Vec<u32>> =
            [1, 70, 31, 32, 33, 200].iter().map(|&len| vec![0; len]).collect();
        let sequences: Vec<&[u32]> = sequences.iter().map(Vec::as_slice).collect();
        let tokens: usize = sequences.iter().map(|sequence| sequence.len()).sum();
        for (head, heads, key_heads) in
            [(4, 4, 4), (32, 12, 12), (64, 8, 2), (80, 4, 4), (128, 4, 1), (66, 2, 1), (256, 2, 2)]
        {
            let half = head / 2;
            let angles: Vec<f32> = (0..200 * half).map(|index| index as f32 * 0.37).collect();
            let work = |on: &Device, reach: Reach| {
                let batch = Batch::new(head, &sequences, on)?;
                let [cos, sin] = [f32::cos, f32::sin]
                    .map(|f| -> Vec<f32> { angles.iter().map(|angle| f(*angle)).collect() });
                let angles = op::Angles::new([cos, sin], half, on)?;
                let q = op::rotate(random(1, tokens, heads * head, on), head, &batch, &angles)?;
                let k = random(2, tokens, key_heads * head, on);
                let v = random(3, tokens, key_heads * head, on);
                op::attention([&q, &k, &v], &batch, head, reach)
            };
            let windows = [Some(1), Some(40), None].map(Reach::causal);
            for reach in windows.into_iter().chain([Reach::ALL, Reach { before: 9, after: 40 }]) {
                let what = format!("{heads} heads of {head}, {reach:?}");
                compare(&gpu, &what, |on| work(on, reach));
            }
        }
    }

    #[test]
    fn queries_are_shared_by_threads_and_blocks() {
        let heads = [(4, 1), (32, 1), (64, 2), (128, 4), (80, 4), (66, 2), (256, 8), (33, 1)];
        for (head, expected) in heads {
            assert_eq!(lanes(head), expected, "heads of {head}");
        }
        assert_eq!(tiles(&[0, 2, 35], 32), [0, 2, 0, 2, 33, 0, 2, 33, 32]);
        assert_eq!(tiles(&[0, 17], 64), [0, 17, 0, 0, 17, 16]);
        assert!(UNIT.source.contains(&format!("#define THREADS {THREADS}\n")));
        let attention = attention_unit(64, 1).unwrap();
        assert!(attention.source.contains(&format!("#define WARP {WARP}\n")));
        for (head, heads) in [(4099, 1), (65_535, 1), (8192, 1), (64, 65_536)] {
            assert!(attention_unit(head, heads).is_err(), "{heads} heads of {head}");
        }
    }
}
