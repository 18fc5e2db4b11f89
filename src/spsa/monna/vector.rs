//! Vectors with a number for each parameter. Sums have a fixed order, so all CPUs get the same bits.

/// The number of partial sums of a product.
const LANES: usize = 16;

/// Products of this number of parameters are added in single precision.
const CHUNK: usize = 4096;

/// The inner product of two equally long vectors.
pub(super) fn dot(first: &[f32], second: &[f32]) -> f64 {
    first.chunks(CHUNK).zip(second.chunks(CHUNK)).map(|(a, b)| dot_of_chunk(a, b)).sum()
}

fn dot_of_chunk(first: &[f32], second: &[f32]) -> f64 {
    let (first, first_rest) = first.as_chunks::<LANES>();
    let (second, second_rest) = second.as_chunks::<LANES>();
    let mut sums = [0.0; LANES];
    for (a, b) in first.iter().zip(second) {
        sums = std::array::from_fn(|lane| sums[lane] + a[lane] * b[lane]);
    }
    let rest = first_rest.iter().zip(second_rest).map(|(a, b)| a * b);
    sums.into_iter().chain(rest).map(f64::from).sum()
}

/// Adds a multiple of `other` to `sum`.
pub(super) fn add(sum: &mut [f32], factor: f64, other: &[f32]) {
    let factor = factor as f32;
    for (sum, other) in sum.iter_mut().zip(other) {
        *sum += factor * other;
    }
}

pub(super) fn scaled(factor: f64, vector: &[f32]) -> Vec<f32> {
    vector.iter().map(|value| factor as f32 * value).collect()
}
