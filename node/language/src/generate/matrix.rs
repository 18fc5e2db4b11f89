//! Products of a weight matrix with a few rows. The matrix is read from memory once per product, and that takes most of
//! the time. So weights that fit into 16 bits are kept in 16 bits.
//!
//! Every value of a product is the same sum in the same order, whatever other rows the product has. So the tokens of a
//! text do not depend on the other texts of its batch.

use candle_core::{Result, Tensor};
use pulp::{Arch, Simd, WithSimd};
use rayon::prelude::*;

use crate::op;
use crate::weights::Multiply;

/// A weight matrix: outputs × inputs.
///
/// A row is cut into two halves, and both are filled with zeros up to a multiple of [`LANES`]. Word `i` of a row in 16
/// bits has value `i` of the first half in its low bits, and that of the second half in its high bits. A row in 32 bits
/// has the first half, then the second.
#[derive(Clone, Default)]
pub(super) struct Matrix {
    pub(super) outputs: usize,
    pub(super) inputs: usize,
    /// Length of half a row.
    half: usize,
    /// Whether all weights are `bf16` numbers and are kept so.
    short: bool,
    words: Vec<u32>,
}

/// The largest number of values in a register of any CPU.
const LANES: usize = 16;

/// Number of outputs whose sums are computed side by side.
const SIDE_BY_SIDE: usize = 4;

/// Number of words that a thread reads at a time. Below this number, one thread is faster than several.
const WORDS: usize = 1 << 15;

/// The bits of a word that hold a `bf16` number at its place in an `f32`.
const HIGH: u32 = 0xffff_0000;

impl Multiply for &Matrix {
    fn multiply(&self, x: &Tensor) -> Result<Tensor> {
        let rows = x.dim(0)?;
        let products = turned(op::with(x, |x| self.times(x))?, rows);
        Tensor::from_vec(products, (rows, self.outputs), x.device())
    }
}

/// Turns the columns of a matrix into rows.
fn turned(values: Vec<f32>, columns: usize) -> Vec<f32> {
    if columns == 1 {
        return values;
    }
    let height = values.len() / columns;
    let mut out = vec![0.0; values.len()];
    for (index, row) in values.chunks_exact(columns).enumerate() {
        row.iter().enumerate().for_each(|(column, value)| out[column * height + index] = *value);
    }
    out
}

impl Matrix {
    /// Packs a matrix whose rows have this length.
    ///
    /// # Panics
    /// If the values are no whole rows.
    pub(super) fn new(inputs: usize, values: &[f32]) -> Matrix {
        assert!(inputs > 0 && values.len().is_multiple_of(inputs), "whole rows");
        let half = inputs.div_ceil(2).next_multiple_of(LANES);
        let short =
            values.par_chunks(WORDS).all(|some| some.iter().all(|v| v.to_bits() & !HIGH == 0));
        let outputs = values.len() / inputs;
        let width = if short { half } else { 2 * half };
        let mut words = vec![0; outputs * width];
        words.par_chunks_exact_mut(width).zip(values.par_chunks_exact(inputs)).for_each(
            |(words, row)| {
                let bits = row.iter().map(|value| value.to_bits());
                match short {
                    false => words.iter_mut().zip(bits).for_each(|(word, bits)| *word = bits),
                    true => {
                        words
                            .iter_mut()
                            .zip(bits.clone())
                            .for_each(|(word, bits)| *word = bits >> 16);
                        words
                            .iter_mut()
                            .zip(bits.skip(half))
                            .for_each(|(word, bits)| *word |= bits);
                    }
                }
            },
        );
        Matrix { outputs, inputs, half, short, words }
    }

    /// Appends the weights of one output.
    pub(super) fn read_row(&self, output: usize, out: &mut Vec<f32>) {
        let width = self.width();
        let words = &self.words[output * width..][..width];
        match self.short {
            false => out.extend(words[..self.inputs].iter().map(|&word| f32::from_bits(word))),
            true => {
                let low = words.iter().map(|word| f32::from_bits(word << 16));
                let high = words.iter().map(|word| f32::from_bits(word & HIGH));
                out.extend(low.chain(high).take(self.inputs));
            }
        }
    }

    /// Number of words of a row.
    fn width(&self) -> usize {
        if self.short { self.half } else { 2 * self.half }
    }

    /// `W xᵀ`: for every output, its value for each row of `x`.
    pub(super) fn times(&self, x: &[f32]) -> Vec<f32> {
        let rows = x.len() / self.inputs;
        let padded: Vec<f32>;
        let x = match self.inputs == 2 * self.half {
            true => x,
            false => {
                let row = |row: &[f32]| {
                    let mut row = row.to_vec();
                    row.resize(2 * self.half, 0.0);
                    row
                };
                padded = x.chunks_exact(self.inputs).flat_map(row).collect();
                &padded
            }
        };
        let mut out = vec![0.0; self.outputs * rows];
        let width = self.width();
        let block = (WORDS / width).next_multiple_of(SIDE_BY_SIDE).max(SIDE_BY_SIDE);
        let product = |(words, out): (&[u32], &mut [f32])| {
            let half = self.half;
            match self.short {
                true => dispatch(RowProduct::<true> { words, x, half, out }),
                false => dispatch(RowProduct::<false> { words, x, half, out }),
            }
        };
        if self.words.len() * rows <= 2 * WORDS {
            product((&self.words, &mut out));
        } else {
            let out = out.par_chunks_mut(block * rows);
            self.words.par_chunks(block * width).zip(out).for_each(product);
        }
        out
    }
}

/// Runs an operation with the instructions of this CPU. Longer registers than AVX2's would not help, because memory
/// is slower than the sums.
fn dispatch<Op: WithSimd>(operation: Op) -> Op::Output {
    #[cfg(target_arch = "x86_64")]
    if let Some(simd) = pulp::x86::V3::try_new() {
        return Simd::vectorize(simd, operation);
    }
    Arch::new().dispatch(operation)
}

/// A product with some outputs' weights.
struct RowProduct<'a, const SHORT: bool> {
    words: &'a [u32],
    /// Rows of two halves.
    x: &'a [f32],
    half: usize,
    out: &'a mut [f32],
}

impl<const SHORT: bool> WithSimd for RowProduct<'_, SHORT> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) {
        let width = if SHORT { self.half } else { 2 * self.half };
        let rows = self.x.len() / (2 * self.half);
        let words = self.words.chunks(SIDE_BY_SIDE * width);
        for (words, out) in words.zip(self.out.chunks_mut(SIDE_BY_SIDE * rows)) {
            if words.len() == SIDE_BY_SIDE * width {
                outputs::<S, SHORT, SIDE_BY_SIDE>(simd, words, self.x, self.half, out);
            } else {
                for (words, out) in words.chunks_exact(width).zip(out.chunks_exact_mut(rows)) {
                    outputs::<S, SHORT, 1>(simd, words, self.x, self.half, out);
                }
            }
        }
    }
}

/// The values of `N` outputs for all rows of `x`.
#[inline(always)]
fn outputs<S: Simd, const SHORT: bool, const N: usize>(
    simd: S,
    words: &[u32],
    x: &[f32],
    half: usize,
    out: &mut [f32],
) {
    let rows = out.len() / N;
    let row = |row: usize| &x[row * 2 * half..][..2 * half];
    let mut first = 0;
    while first < rows {
        if first + 2 <= rows {
            let sums = sums::<S, SHORT, N, 2>(simd, words, [row(first), row(first + 1)], half);
            for (out, sums) in out.chunks_exact_mut(rows).zip(sums) {
                out[first..first + 2].copy_from_slice(&sums);
            }
            first += 2;
        } else {
            let sums = sums::<S, SHORT, N, 1>(simd, words, [row(first)], half);
            for (out, [sum]) in out.chunks_exact_mut(rows).zip(sums) {
                out[first] = sum;
            }
            first += 1;
        }
    }
}

/// The values of `N` outputs for `M` rows.
#[inline(always)]
fn sums<S: Simd, const SHORT: bool, const N: usize, const M: usize>(
    simd: S,
    words: &[u32],
    x: [&[f32]; M],
    half: usize,
) -> [[f32; M]; N] {
    let width = if SHORT { half } else { 2 * half };
    let words: [&[S::u32s]; N] =
        std::array::from_fn(|n| S::as_simd_u32s(&words[n * width..][..width]).0);
    let first = x.map(|x| S::as_simd_f32s(&x[..half]).0);
    let second = x.map(|x| S::as_simd_f32s(&x[half..]).0);
    let steps = first[0].len();
    let (first, second) = (first.map(|x| &x[..steps]), second.map(|x| &x[..steps]));
    let (low, high) = match SHORT {
        true => (words.map(|words| &words[..steps]), words.map(|words| &words[..steps])),
        false => (words.map(|words| &words[..steps]), words.map(|words| &words[steps..][..steps])),
    };
    let (shift, mask) = (simd.splat_u32s(16), simd.splat_u32s(HIGH));
    let mut sums = [[simd.splat_f32s(0.0); M]; N];
    for step in 0..steps {
        for n in 0..N {
            let (a, b) = match SHORT {
                true => {
                    let word = low[n][step];
                    (simd.wrapping_dyn_shl_u32s(word, shift), simd.and_u32s(word, mask))
                }
                false => (low[n][step], high[n][step]),
            };
            let (a, b) = (simd.transmute_f32s_u32s(a), simd.transmute_f32s_u32s(b));
            for m in 0..M {
                sums[n][m] = simd.mul_add_e_f32s(a, first[m][step], sums[n][m]);
                sums[n][m] = simd.mul_add_e_f32s(b, second[m][step], sums[n][m]);
            }
        }
    }
    sums.map(|sums| sums.map(|sum| simd.reduce_sum_f32s(sum)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rumormill_base::sample::KeyedRng;

    /// Whole numbers, so that sums are exact in any order.
    fn whole(count: usize, seed: u64) -> Vec<f32> {
        let mut rng = KeyedRng::from_seed("rumormill v1 test", seed, 0);
        (0..count).map(|_| rng.index(33) as f32 - 16.0).collect()
    }

    #[test]
    fn products_are_those_of_the_definition() {
        for (outputs, inputs, rows) in
            [(1, 1, 1), (5, 3, 2), (9, 33, 3), (130, 576, 5), (7, 64, 16)]
        {
            let (mut weights, x) = (whole(outputs * inputs, 1), whole(rows * inputs, 2));
            for short in [true, false] {
                if !short {
                    // Needs more than 16 bits.
                    weights[0] = 4097.0;
                }
                let matrix = Matrix::new(inputs, &weights);
                assert_eq!(matrix.short, short);
                let mut back = Vec::new();
                (0..outputs).for_each(|output| matrix.read_row(output, &mut back));
                assert_eq!(back, weights);
                let weights = weights.chunks(inputs);
                let one = |w: &[f32], x: &[f32]| w.iter().zip(x).map(|(w, x)| w * x).sum::<f32>();
                let expected: Vec<f32> =
                    weights.flat_map(|w| x.chunks(inputs).map(move |x| one(w, x))).collect();
                assert_eq!(matrix.times(&x), expected, "{outputs} × {inputs}, {rows} rows");
            }
        }
    }
}
