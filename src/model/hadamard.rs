//! The Walsh–Hadamard transform, unnormalized: `out[b] = Σ_w (−1)^popcount(w AND b) · in[w]`.
//!
//! It turns the coefficients of a page's directions into the page's changes of 4,096 neighboring parameters. It also
//! turns a folded gradient into its projected gradients along all directions of the page. It is its own inverse up to the factor
//! `len`. The integer transform is exact as long as the sum of magnitudes fits.

use std::ops::{Add, Sub};

use multiversion::multiversion;

/// Transforms integers in place.
///
/// # Panics
/// If the length is not a power of two.
#[multiversion(targets("x86_64+avx512f+avx512dq+avx512vl", "x86_64+avx2+bmi2", "aarch64+neon"))]
pub fn transform_integers(values: &mut [i64]) {
    transform(values);
}

/// Transforms floating-point numbers in place.
///
/// # Panics
/// If the length is not a power of two.
#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
pub fn transform_floats(values: &mut [f32]) {
    transform(values);
}

/// The number of values that go through the first three stages together, in registers.
const SMALL: usize = 8;

#[inline(always)]
fn transform<T: Copy + Add<Output = T> + Sub<Output = T>>(values: &mut [T]) {
    assert!(values.len().is_power_of_two(), "a Walsh transform has a power of two of values");
    let (small, rest) = values.as_chunks_mut::<SMALL>();
    if small.is_empty() {
        return stages(rest, 1);
    }
    for eight in small {
        let mut x = *eight;
        for half in [1, 2, 4] {
            let before = x;
            for (index, value) in x.iter_mut().enumerate() {
                let other = before[index ^ half];
                *value =
                    if index & half == 0 { before[index] + other } else { other - before[index] };
            }
        }
        *eight = x;
    }
    stages(values, SMALL);
}

/// The stages from blocks of `2 · half` values on.
#[inline(always)]
fn stages<T: Copy + Add<Output = T> + Sub<Output = T>>(values: &mut [T], mut half: usize) {
    while half < values.len() {
        for block in values.chunks_exact_mut(2 * half) {
            let (low, high) = block.split_at_mut(half);
            for (a, b) in low.iter_mut().zip(high) {
                (*a, *b) = (*a + *b, *a - *b);
            }
        }
        half *= 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rumormill_base::sample::KeyedRng;

    #[test]
    fn transforms_equal_the_definition() {
        let mut rng = KeyedRng::from_seed("rumormill v2 test", 1, 0);
        for len in [1, 2, 4, 8, 16, 512] {
            let values: Vec<i64> = (0..len).map(|_| i64::from(rng.next_u32() as i32)).collect();
            let slow: Vec<i64> = (0..len)
                .map(|b: usize| {
                    let signed = values.iter().enumerate().map(|(w, value)| {
                        if (w & b).count_ones().is_multiple_of(2) { *value } else { -value }
                    });
                    signed.sum()
                })
                .collect();
            let mut fast = values.clone();
            transform_integers(&mut fast);
            assert_eq!(fast, slow, "{len} values");
            // Small integers are exact in `f32`, too.
            let mut floats: Vec<f32> = values.iter().map(|value| (value % 1000) as f32).collect();
            let mut integers: Vec<i64> = values.iter().map(|value| value % 1000).collect();
            transform_floats(&mut floats);
            transform_integers(&mut integers);
            assert!(floats.iter().zip(&integers).all(|(a, b)| *a == *b as f32), "{len} floats");
        }
    }
}
