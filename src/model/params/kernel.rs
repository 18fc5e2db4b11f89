//! The inner loops over parameters, compiled for several instruction sets.
//!
//! Rows of sixteen parameters share a bit position, so a row's signs are the top bits of sixteen
//! words, shifted up by one from row to row. All paths use the same integer or singly rounded operations and give
//! the same bits.

use std::ops::Range;

use multiversion::multiversion;

use crate::direction::{BLOCK_PARAMETERS, PAGE_SLOTS, SignBlock, Signs};

/// Parameters in a row: one for each word of a block.
const ROW: usize = 16;

/// Rows of a block.
const ROWS: usize = BLOCK_PARAMETERS / ROW;

/// Adds `sign · table` to a part of a period. The first value is number `first` of it.
#[multiversion(targets("x86_64+avx512f+avx512dq+avx512vl", "x86_64+avx2+bmi2", "aarch64+neon"))]
pub(super) fn add(values: &mut [i32], signs: &Signs, first: usize, table: &[i32; PAGE_SLOTS]) {
    for SignRun { range, mut words, lane } in pieces(signs, first, values.len()) {
        let table = &table[first + range.start..first + range.end];
        let values = &mut values[range];
        if values.len() < ROW {
            for ((value, change), word) in values.iter_mut().zip(table).zip(&words[lane..]) {
                *value = value.wrapping_add(signed(*change, *word));
            }
            continue;
        }
        let rows = values.as_chunks_mut::<ROW>().0.iter_mut().zip(table.as_chunks::<ROW>().0);
        for (row, changes) in rows {
            for lane in 0..ROW {
                row[lane] = row[lane].wrapping_add(signed(changes[lane], words[lane]));
                words[lane] <<= 1;
            }
        }
    }
}

/// Adds `sign · coefficient / 2^bits`, ties to even, for 1 to 62 bits.
#[multiversion(targets("x86_64+avx512f+avx512dq+avx512vl", "x86_64+avx2+bmi2", "aarch64+neon"))]
pub(super) fn add_shifted(coefficients: &[i64], bits: u32, sign: i32, out: &mut [i32]) {
    let (mask, half) = ((1 << bits) - 1, 1 << (bits - 1));
    for (out, coefficient) in out.iter_mut().zip(coefficients) {
        let (floor, rest) = (coefficient >> bits, coefficient & mask);
        let up = i64::from(rest > half) | (i64::from(rest == half) & floor);
        *out = out.wrapping_add(sign.wrapping_mul(floor.wrapping_add(up & 1) as i32));
    }
}

/// Adding this number rounds values below [`ROUNDED_MAX`] to the nearest integers, ties to even.
const ROUNDING: f64 = (3_u64 << 51) as f64;

const ROUNDED_MAX: f64 = (1_u64 << 51) as f64;

/// Rounds to the nearest integer, ties to even.
#[inline(always)]
pub(super) fn round(value: f64) -> i64 {
    match value.abs() < ROUNDED_MAX {
        true => ((value + ROUNDING) - ROUNDING) as i64,
        false => value.round_ties_even() as i64,
    }
}

/// Rounds the values times `factor`, and then times `unit`.
#[multiversion(targets("x86_64+avx512f+avx512dq+avx512vl", "x86_64+avx2+bmi2", "aarch64+neon"))]
pub(super) fn round_all(values: &[f64], factor: f64, unit: f64, out: &mut [i64]) {
    let mut all_small = true;
    for (out, value) in out.iter_mut().zip(values) {
        let value = value * factor * unit;
        all_small &= value.abs() < ROUNDED_MAX;
        // The sum's last bits are the integer.
        *out = ((value + ROUNDING).to_bits() as i64).wrapping_sub(ROUNDING.to_bits() as i64);
    }
    if !all_small {
        out.iter_mut().zip(values).for_each(|(out, value)| *out = round(value * factor * unit));
    }
}

/// The change, or its opposite where the top bit is set.
#[inline(always)]
fn signed(change: i32, word: u32) -> i32 {
    let set = word as i32 >> 31;
    (change ^ set).wrapping_sub(set)
}

/// Writes `lsb · value`.
#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
pub(super) fn view(values: &[i32], lsb: f32, out: &mut [f32]) {
    for (out, &value) in out.iter_mut().zip(values) {
        *out = value as f32 * lsb;
    }
}

/// Writes `lsb · value + step · sign` for a part of a period. The first value is number `first` of it.
#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
pub(super) fn end(
    values: &[i32],
    signs: &Signs,
    first: usize,
    lsb: f32,
    step: f32,
    out: &mut [f32],
) {
    let at_end = |value: i32, word: u32| {
        value as f32 * lsb + f32::from_bits(step.to_bits() ^ word & 1 << 31)
    };
    for SignRun { range, mut words, lane } in pieces(signs, first, values.len()) {
        let (values, out) = (&values[range.clone()], &mut out[range]);
        if values.len() < ROW {
            for ((value, out), word) in values.iter().zip(out).zip(&words[lane..]) {
                *out = at_end(*value, *word);
            }
            continue;
        }
        for (row, out) in values.as_chunks::<ROW>().0.iter().zip(out.as_chunks_mut::<ROW>().0) {
            for lane in 0..ROW {
                out[lane] = at_end(row[lane], words[lane]);
                words[lane] <<= 1;
            }
        }
    }
}

/// Values that are whole rows of one block, or a part of one row.
struct SignRun {
    /// Which of the values.
    range: Range<usize>,
    /// The block's words, shifted so that the signs of the first row are on top.
    words: SignBlock,
    /// The first value's place in its row.
    lane: usize,
}

/// The pieces of `len` values, the first of which is number `first` of the period of these signs.
#[inline(always)]
fn pieces(signs: &Signs, first: usize, len: usize) -> impl Iterator<Item = SignRun> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let left = len - start;
        if left == 0 {
            return None;
        }
        let (row, lane) = ((first + start) / ROW, (first + start) % ROW);
        let most = if lane > 0 {
            ROW - lane
        } else {
            BLOCK_PARAMETERS - (first + start) % BLOCK_PARAMETERS
        };
        let taken = match left.min(most) {
            few if few < ROW => few,
            rows => rows / ROW * ROW,
        };
        let words = signs[row / ROWS].map(|word| word << (row % ROWS));
        start += taken;
        Some(SignRun { range: start - taken..start, words, lane })
    })
}
