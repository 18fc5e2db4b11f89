//! A layer applied to one row at a time, skipping its zero inputs.
//!
//! Four fifths of an image of digits are background, and half of a hidden layer's units are zero. So a row is first
//! reduced to its non-zero inputs, and a layer adds up their rows of weights in registers. A probe's first layer has
//! the same inputs at both ends, so they are read once for both. There is no fused multiply-add: on machines without
//! the instruction, it would be a library call per product.

use multiversion::multiversion;

use rumormill_data::{Features, slice};

/// The non-zero inputs of a layer: positions and values.
#[derive(Clone, Debug, Default)]
pub struct Sparse {
    // Both as long as the widest row so far; only the first `len` entries count.
    positions: Vec<u32>,
    values: Vec<f32>,
    len: usize,
}

impl Sparse {
    /// Takes the non-zero features of a row, without the features' common offset.
    pub fn take_row(&mut self, features: &Features, row: usize) {
        self.reserve(features.columns());
        match features {
            Features::U8 { values, scale, .. } => self.take_bytes(slice(values.row(row)), *scale),
            Features::F32(values) => self.take(slice(values.row(row)), |value| value != 0.0),
            Features::Text(_) => unreachable!("texts are refused when the model is built"),
        }
    }

    /// Takes the outputs of a layer that pass a rectifier; NaN passes.
    pub(super) fn take_rectified(&mut self, outputs: &[f32]) {
        self.reserve(outputs.len());
        self.take(outputs, |value| value > 0.0 || value.is_nan());
    }

    /// The positions and values taken.
    pub fn entries(&self) -> impl Iterator<Item = (usize, f64)> + '_ {
        let values = &self.values[..self.len];
        let positions = self.positions[..self.len].iter().map(|&position| position as usize);
        positions.zip(values.iter().map(|&value| value.into()))
    }

    fn take_bytes(&mut self, bytes: &[u8], scale: f32) {
        let positions = &mut self.positions[..=bytes.len()];
        let values = &mut self.values[..=bytes.len()];
        // A field would be stored and loaded again for each byte.
        let mut len = 0;
        let mut push = |first: usize, bytes: &[u8]| {
            for (position, &byte) in (first..).zip(bytes) {
                positions[len] = position as u32;
                values[len] = scale * f32::from(byte);
                // Without a branch, because the CPU could not predict it.
                len += usize::from(byte != 0);
            }
        };
        let (words, rest) = bytes.as_chunks::<8>();
        for (word, bytes) in words.iter().enumerate() {
            // Zeros come in runs, so eight bytes are skipped at once.
            if u64::from_ne_bytes(*bytes) != 0 {
                push(8 * word, bytes);
            }
        }
        push(8 * words.len(), rest);
        self.len = len;
    }

    fn take(&mut self, inputs: &[f32], counts: impl Fn(f32) -> bool) {
        let positions = &mut self.positions[..=inputs.len()];
        let values = &mut self.values[..=inputs.len()];
        let mut len = 0;
        for (position, &value) in inputs.iter().enumerate() {
            positions[len] = position as u32;
            values[len] = value;
            len += usize::from(counts(value));
        }
        self.len = len;
    }

    fn reserve(&mut self, columns: usize) {
        // One more, because the entry after the last one is written before it is known to count.
        if self.positions.len() <= columns {
            self.positions.resize(columns + 1, 0);
            self.values.resize(columns + 1, 0.0);
        }
    }
}

/// Adds to `outputs` the inputs' rows of `weights`, which has one row of outputs per input. Both are given for one end or two.
#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
pub(super) fn add_rows<const N: usize>(
    inputs: &Sparse,
    weights: [&[f32]; N],
    outputs: &mut [&mut [f32]; N],
) {
    let width = outputs[0].len();
    let mut from = 0;
    while from < width {
        match width - from {
            32.. => from += add_columns::<32, N>(inputs, weights, from, outputs),
            16.. => from += add_columns::<16, N>(inputs, weights, from, outputs),
            8.. => from += add_columns::<8, N>(inputs, weights, from, outputs),
            4.. => from += add_columns::<4, N>(inputs, weights, from, outputs),
            2.. => from += add_columns::<2, N>(inputs, weights, from, outputs),
            _ => from += add_columns::<1, N>(inputs, weights, from, outputs),
        }
    }
}

#[inline(always)]
fn add_columns<const C: usize, const N: usize>(
    inputs: &Sparse,
    weights: [&[f32]; N],
    from: usize,
    outputs: &mut [&mut [f32]; N],
) -> usize {
    let width = outputs[0].len();
    let mut sums = [[0.0; C]; N];
    (0..N).for_each(|end| sums[end].copy_from_slice(&outputs[end][from..][..C]));
    let entries = inputs.positions[..inputs.len].iter().zip(&inputs.values[..inputs.len]);
    for (&position, &value) in entries {
        let start = position as usize * width + from;
        // A loop over the ends would keep the sums out of the registers, and take four times as long.
        add_scaled(&mut sums[0], value, &weights[0][start..]);
        if N == 2 {
            add_scaled(&mut sums[1], value, &weights[1][start..]);
        }
    }
    (0..N).for_each(|end| outputs[end][from..][..C].copy_from_slice(&sums[end]));
    C
}

#[inline(always)]
fn add_scaled<const C: usize>(sums: &mut [f32; C], factor: f32, values: &[f32]) {
    let values: &[f32; C] = values.first_chunk().expect("C columns are left");
    for (sum, value) in sums.iter_mut().zip(values) {
        *sum += factor * value;
    }
}

/// Zeros that begin with a cache line. Without this, a backward pass of `mlp:128` took up to 14 % longer.
pub(super) fn zeros(buffer: &mut Vec<f32>, len: usize) -> &mut [f32] {
    const LINE: usize = 64;
    buffer.clear();
    buffer.resize(len + LINE / size_of::<f32>(), 0.0);
    let from = buffer.as_ptr().align_offset(LINE).min(LINE / size_of::<f32>());
    &mut buffer[from..][..len]
}

/// Adds to `grads` the outer product of the inputs and `deltas`, the gradients by a layer's outputs. It is the transpose
/// of [`add_rows`].
#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
pub(super) fn add_outer(inputs: &Sparse, deltas: &[f32], grads: &mut [f32]) {
    let width = deltas.len();
    let mut from = 0;
    while from < width {
        match width - from {
            32.. => from += add_outer_columns::<32>(inputs, deltas, from, grads),
            16.. => from += add_outer_columns::<16>(inputs, deltas, from, grads),
            8.. => from += add_outer_columns::<8>(inputs, deltas, from, grads),
            4.. => from += add_outer_columns::<4>(inputs, deltas, from, grads),
            2.. => from += add_outer_columns::<2>(inputs, deltas, from, grads),
            _ => from += add_outer_columns::<1>(inputs, deltas, from, grads),
        }
    }
}

#[inline(always)]
fn add_outer_columns<const C: usize>(
    inputs: &Sparse,
    deltas: &[f32],
    from: usize,
    grads: &mut [f32],
) -> usize {
    let width = deltas.len();
    let deltas: [f32; C] = *deltas[from..].first_chunk().expect("C columns are left");
    let entries = inputs.positions[..inputs.len].iter().zip(&inputs.values[..inputs.len]);
    for (&position, &value) in entries {
        let start = position as usize * width + from;
        let row: &mut [f32; C] = grads[start..].first_chunk_mut().expect("C columns are left");
        add_scaled(row, value, &deltas);
    }
    C
}

/// Writes `bias + offset · (sum of all rows of weights)`: the biases, including what the features' common offset adds.
#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
pub(super) fn offset_bias(bias: &[f32], weights: &[f32], offset: f32, out: &mut Vec<f32>) {
    out.clear();
    out.resize(bias.len(), 0.0);
    if offset != 0.0 {
        for row in weights.chunks_exact(bias.len()) {
            for (sum, weight) in out.iter_mut().zip(row) {
                *sum += weight;
            }
        }
    }
    for (out, bias) in out.iter_mut().zip(bias) {
        *out = bias + offset * *out;
    }
}
