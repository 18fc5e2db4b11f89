//! Arithmetic on vectors whose lanes are rows of a minibatch.
//!
//! Lanes never mix here, so AVX-512, AVX2 and NEON give the same bits. Everything is inlined into
//! the caller, which is compiled once for each instruction set.

use std::f32::consts::{FRAC_1_SQRT_2, LN_2, LOG2_E};

use pulp::Simd;

/// The lanes of the widest vector.
pub(super) const WIDEST: usize = 16;

/// The rows of the Walsh matrix of that size, each with its opposite.
#[repr(align(64))]
struct Walsh([[[f32; WIDEST]; 2]; WIDEST]);

static WALSH: Walsh = {
    let mut rows = [[[0.0; WIDEST]; 2]; WIDEST];
    let mut cell = 0;
    while cell < WIDEST * WIDEST {
        let row = cell / WIDEST;
        let column = cell % WIDEST;
        let sign = if (row & column).count_ones() & 1 == 0 { 1.0 } else { -1.0 };
        rows[row][0][column] = sign;
        rows[row][1][column] = -sign;
        cell += 1;
    }
    Walsh(rows)
};

/// Writes `weights[i] + steps[i] · (−1)^popcount(slot AND (first + i))`. Without `weights`, they are
/// zero. `first` and all lengths are multiples of [`WIDEST`].
#[inline(always)]
pub(super) fn perturb<S: Simd>(
    simd: S,
    weights: Option<&[f32]>,
    steps: &[f32],
    first: usize,
    slot: usize,
    out: &mut [f32],
) {
    let signs = &WALSH.0[slot % WIDEST];
    let chunks = out.as_chunks_mut::<WIDEST>().0.iter_mut().zip(steps.as_chunks::<WIDEST>().0);
    for (chunk, (out, steps)) in chunks.enumerate() {
        let parity = (slot & (first + chunk * WIDEST)).count_ones() as usize & 1;
        let weights = match weights {
            Some(weights) => &weights.as_chunks::<WIDEST>().0[chunk],
            None => &[0.0; WIDEST],
        };
        let weights = S::as_simd_f32s(weights).0;
        let steps = S::as_simd_f32s(steps).0;
        let signs = S::as_simd_f32s(&signs[parity]).0;
        for (at, out) in S::as_mut_simd_f32s(out).0.iter_mut().enumerate() {
            *out = simd.mul_add_e_f32s(steps[at], signs[at], weights[at]);
        }
    }
}

/// Writes the product of every `stride`-th input and its weights. `weights` has a row of outputs for
/// each input.
#[inline(always)]
pub(super) fn product<S: Simd>(
    simd: S,
    inputs: &[S::f32s],
    stride: usize,
    weights: &[f32],
    outputs: &mut [S::f32s],
) {
    let mut done = 0;
    while done < outputs.len() {
        done += match outputs.len() - done {
            // Only AVX-512 has the registers for so many.
            16.. if S::F32_LANES == WIDEST => {
                columns::<S, 16>(simd, inputs, stride, weights, done, outputs)
            }
            10 => columns::<S, 10>(simd, inputs, stride, weights, done, outputs),
            8.. => columns::<S, 8>(simd, inputs, stride, weights, done, outputs),
            4.. => columns::<S, 4>(simd, inputs, stride, weights, done, outputs),
            3 => columns::<S, 3>(simd, inputs, stride, weights, done, outputs),
            2 => columns::<S, 2>(simd, inputs, stride, weights, done, outputs),
            _ => columns::<S, 1>(simd, inputs, stride, weights, done, outputs),
        };
    }
}

/// Computes `N` outputs of a [`product`] in registers, from number `first` on. Returns `N`.
#[inline(always)]
fn columns<S: Simd, const N: usize>(
    simd: S,
    inputs: &[S::f32s],
    stride: usize,
    weights: &[f32],
    first: usize,
    outputs: &mut [S::f32s],
) -> usize {
    let mut sums = [simd.splat_f32s(0.0); N];
    if outputs.len() == N && stride == 1 {
        // This is the usual last layer. Its loop needs no index, and no check of bounds.
        for (input, row) in inputs.iter().zip(weights.as_chunks().0) {
            add_scaled(simd, &mut sums, *input, row);
        }
    } else {
        let rows = weights[first..].chunks(stride * outputs.len());
        for (input, row) in inputs.iter().step_by(stride).zip(rows) {
            add_scaled(simd, &mut sums, *input, row.first_chunk().expect("N columns are left"));
        }
    }
    outputs[first..first + N].copy_from_slice(&sums);
    N
}

#[inline(always)]
fn add_scaled<S: Simd, const N: usize>(
    simd: S,
    sums: &mut [S::f32s; N],
    input: S::f32s,
    weights: &[f32; N],
) {
    for (sum, weight) in sums.iter_mut().zip(weights) {
        *sum = simd.mul_add_e_f32s(input, simd.splat_f32s(*weight), *sum);
    }
}

/// The Walsh–Hadamard transform of each column of a table with rows of `width` vectors. The number
/// of rows is a power of two. Two stages share a pass over the table.
#[inline(always)]
pub(super) fn transform<S: Simd>(simd: S, table: &mut [S::f32s], width: usize) {
    let mut len = width;
    while 4 * len <= table.len() {
        for block in table.chunks_exact_mut(4 * len) {
            let (low, high) = block.split_at_mut(2 * len);
            let (a, b) = low.split_at_mut(len);
            let (c, d) = high.split_at_mut(len);
            for (((a, b), c), d) in a.iter_mut().zip(b).zip(c).zip(d) {
                let low = butterfly(simd, *a, *b);
                let high = butterfly(simd, *c, *d);
                [*a, *c] = butterfly(simd, low[0], high[0]);
                [*b, *d] = butterfly(simd, low[1], high[1]);
            }
        }
        len *= 4;
    }
    let (low, high) = table.split_at_mut(len);
    for (a, b) in low.iter_mut().zip(high) {
        [*a, *b] = butterfly(simd, *a, *b);
    }
}

#[inline(always)]
fn butterfly<S: Simd>(simd: S, a: S::f32s, b: S::f32s) -> [S::f32s; 2] {
    [simd.add_f32s(a, b), simd.sub_f32s(a, b)]
}

/// A sum with this number has the nearest integer in its last bits.
const ROUNDING: f32 = 12_582_912.0;

const MANTISSA_BITS: u32 = 23;

/// The polynomial with these coefficients, from the highest power down.
#[inline(always)]
fn polynomial<S: Simd>(simd: S, coefficients: &[f32], x: S::f32s) -> S::f32s {
    let mut sum = simd.splat_f32s(coefficients[0]);
    for &coefficient in &coefficients[1..] {
        sum = simd.mul_add_e_f32s(sum, x, simd.splat_f32s(coefficient));
    }
    sum
}

/// `exp(x)` for `x ≤ 0`, as a power of two times a Taylor series. Below −60, it is `exp(−60)`.
#[inline(always)]
pub(super) fn exp<S: Simd>(simd: S, x: S::f32s) -> S::f32s {
    const SERIES: [f32; 7] = [1.0 / 720.0, 1.0 / 120.0, 1.0 / 24.0, 1.0 / 6.0, 0.5, 1.0, 1.0];
    let x = simd.max_f32s(x, simd.splat_f32s(-60.0));
    let rounded = simd.mul_add_e_f32s(x, simd.splat_f32s(LOG2_E), simd.splat_f32s(ROUNDING));
    let octaves = simd.sub_f32s(rounded, simd.splat_f32s(ROUNDING));
    let rest = simd.mul_add_e_f32s(octaves, simd.splat_f32s(-LN_2), x);
    let series = simd.transmute_u32s_f32s(polynomial(simd, &SERIES, rest));
    let exponent = simd
        .wrapping_dyn_shl_u32s(simd.transmute_u32s_f32s(rounded), simd.splat_u32s(MANTISSA_BITS));
    simd.transmute_f32s_u32s(simd.add_u32s(series, exponent))
}

/// `ln(x)` for `x ≥ 1`, from its exponent and the series of `2 atanh((m − 1) / (m + 1))`.
#[inline(always)]
pub(super) fn ln<S: Simd>(simd: S, x: S::f32s) -> S::f32s {
    const SERIES: [f32; 5] = [2.0 / 9.0, 2.0 / 7.0, 2.0 / 5.0, 2.0 / 3.0, 2.0];
    let bits = simd.transmute_u32s_f32s(x);
    let shift = simd.splat_u32s(MANTISSA_BITS);
    let above = simd.sub_u32s(bits, simd.splat_u32s(FRAC_1_SQRT_2.to_bits()));
    let exponent = simd.wrapping_dyn_shr_u32s(above, shift);
    let mantissa = simd.sub_u32s(bits, simd.wrapping_dyn_shl_u32s(exponent, shift));
    let [sum, difference] =
        butterfly(simd, simd.transmute_f32s_u32s(mantissa), simd.splat_f32s(1.0));
    let ratio = simd.div_f32s(difference, sum);
    let rest = simd.mul_f32s(ratio, polynomial(simd, &SERIES, simd.mul_f32s(ratio, ratio)));
    let rounded = simd.add_u32s(exponent, simd.splat_u32s(ROUNDING.to_bits()));
    let octaves = simd.sub_f32s(simd.transmute_f32s_u32s(rounded), simd.splat_f32s(ROUNDING));
    simd.mul_add_e_f32s(octaves, simd.splat_f32s(LN_2), rest)
}
