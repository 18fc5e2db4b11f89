//! Backward passes of the kernels.
//!
//! `dx` stands for the gradients of `x`. Each function
//! takes the gradients of a forward kernel's outputs and computes those of its inputs. Sums over rows are added to the
//! existing values, from the first row to the last.

use multiversion::multiversion;

use super::forward::{Activation, add_columns, dot, erf, exp, exponentials, largest, sums};

/// `1/√(2π)`.
const NORMAL_DENSITY: f32 = 0.398_942_3;

/// Writes `activation(x + bias)` to `out`. Overwrites `x` with the derivative of the activation.
pub(crate) fn bias_activation_and_grad(
    x: &mut [f32],
    bias: &[f32],
    activation: Activation,
    out: &mut [f32],
) {
    match activation {
        Activation::Gelu => gelu_and_grad(x, bias, out),
        Activation::GeluTanh => gelu_tanh_and_grad(x, bias, out),
        Activation::Relu => relu_and_grad(x, bias, out),
    }
}

#[multiversion(targets("x86_64+avx512f+avx512dq+avx512vl", "x86_64+avx2+fma", "aarch64+neon"))]
fn gelu_and_grad(x: &mut [f32], bias: &[f32], out: &mut [f32]) {
    let width = bias.len();
    for (row, out) in x.chunks_exact_mut(width).zip(out.chunks_exact_mut(width)) {
        for ((x, bias), out) in row.iter_mut().zip(bias).zip(out) {
            let value = *x + bias;
            let share = 0.5 * (1.0 + erf(value * std::f32::consts::FRAC_1_SQRT_2));
            *out = value * share;
            *x = share + value * NORMAL_DENSITY * exp(-0.5 * value * value);
        }
    }
}

#[multiversion(targets("x86_64+avx512f+avx512dq+avx512vl", "x86_64+avx2+fma", "aarch64+neon"))]
fn gelu_tanh_and_grad(x: &mut [f32], bias: &[f32], out: &mut [f32]) {
    let width = bias.len();
    for (row, out) in x.chunks_exact_mut(width).zip(out.chunks_exact_mut(width)) {
        for ((x, bias), out) in row.iter_mut().zip(bias).zip(out) {
            let value = *x + bias;
            // The forward kernel multiplies x by the logistic function of 2u.
            let u = 0.797_884_6 * (value + 0.044_715 * value * value * value);
            let share = 1.0 / (1.0 + exp(-2.0 * u));
            let u_grad = 0.797_884_6 * (1.0 + 0.134_145 * value * value);
            *out = value * share;
            *x = share + value * share * (1.0 - share) * 2.0 * u_grad;
        }
    }
}

#[multiversion(targets("x86_64+avx2+fma", "aarch64+neon"))]
fn relu_and_grad(x: &mut [f32], bias: &[f32], out: &mut [f32]) {
    let width = bias.len();
    for (row, out) in x.chunks_exact_mut(width).zip(out.chunks_exact_mut(width)) {
        for ((x, bias), out) in row.iter_mut().zip(bias).zip(out) {
            let value = *x + bias;
            *out = if value < 0.0 { 0.0 } else { value };
            *x = if value <= 0.0 { 0.0 } else { 1.0 };
        }
    }
}

/// Writes `gelu(gate) · up` to `out`. Overwrites both factors with the derivatives with respect to them.
#[multiversion(targets("x86_64+avx512f+avx512dq+avx512vl", "x86_64+avx2+fma", "aarch64+neon"))]
pub(crate) fn gelu_times_and_grads(gate: &mut [f32], up: &mut [f32], out: &mut [f32]) {
    for ((gate, up), out) in gate.iter_mut().zip(up).zip(out) {
        let x = *gate;
        let share = 0.5 * (1.0 + erf(x * std::f32::consts::FRAC_1_SQRT_2));
        *out = x * share * *up;
        *gate = *up * (share + x * NORMAL_DENSITY * exp(-0.5 * x * x));
        *up = x * share;
    }
}

/// Writes `silu(gate) · up` to `out`. Overwrites both factors with the derivatives with respect to them.
#[multiversion(targets("x86_64+avx512f+avx512dq+avx512vl", "x86_64+avx2+fma", "aarch64+neon"))]
pub(crate) fn silu_times_and_grads(gate: &mut [f32], up: &mut [f32], out: &mut [f32]) {
    for ((gate, up), out) in gate.iter_mut().zip(up).zip(out) {
        let share = 1.0 / (1.0 + exp(-*gate));
        let silu = *gate * share;
        *out = silu * *up;
        *gate = *up * (share + silu * (1.0 - share));
        *up = silu;
    }
}

/// `x · other`.
pub(crate) fn times(values: &mut [f32], other: &[f32]) {
    values.iter_mut().zip(other).for_each(|(value, other)| *value *= other);
}

/// Layer normalization `y = w · n + b` with `n = (x − mean) / deviation`. Overwrites `x` with `dx`, and adds to the
/// gradients of `w` and `b`.
///
/// `dx = (g − mean(g) − n · mean(g · n)) / deviation` with `g = w · dy`. The means are over a row.
#[multiversion(targets("x86_64+avx512f+avx512dq+avx512vl", "x86_64+avx2+fma", "aarch64+neon"))]
pub(crate) fn layer_norm(
    x: &mut [f32],
    dy: &[f32],
    weight: &[f32],
    epsilon: f32,
    [weight_grads, bias_grads]: [&mut [f32]; 2],
) {
    let width = weight.len();
    for (row, dy) in x.chunks_exact_mut(width).zip(dy.chunks_exact(width)) {
        let mean = sums(row, 0.0).0 / width as f32;
        let variance = sums(row, mean).1 / width as f32;
        let scale = 1.0 / (variance + epsilon).sqrt();
        for (value, (dy, (weight_grad, bias_grad))) in
            row.iter_mut().zip(dy.iter().zip(weight_grads.iter_mut().zip(bias_grads.iter_mut())))
        {
            *value = (*value - mean) * scale;
            *weight_grad += dy * *value;
            *bias_grad += dy;
        }
        let (sum, product) = weighted_sums(row, dy, weight);
        let (mean, along) = (sum / width as f32, product / width as f32);
        for ((value, dy), weight) in row.iter_mut().zip(dy).zip(weight) {
            *value = scale * (weight * dy - mean - *value * along);
        }
    }
}

/// `Σ w · dy` and `Σ w · dy · n` over a row, in sixteen lanes.
#[inline(always)]
fn weighted_sums(normal: &[f32], dy: &[f32], weight: &[f32]) -> (f32, f32) {
    let (mut sum, mut product) = ([0f32; 16], [0f32; 16]);
    let ((normal, n), (dy, d), (weight, w)) =
        (normal.as_chunks::<16>(), dy.as_chunks::<16>(), weight.as_chunks::<16>());
    for ((normal, dy), weight) in normal.iter().zip(dy).zip(weight) {
        for lane in 0..16 {
            let grad = weight[lane] * dy[lane];
            sum[lane] += grad;
            product[lane] += grad * normal[lane];
        }
    }
    for (lane, ((normal, dy), weight)) in n.iter().zip(d).zip(w).enumerate() {
        sum[lane] += weight * dy;
        product[lane] += weight * dy * normal;
    }
    (sum.iter().sum(), product.iter().sum())
}

/// Root-mean-square normalization `y = w · n` with `n = x / size`. Overwrites `dy` with `dx`, and adds to the gradients of
/// `w`.
///
/// `dx = (g − n · mean(g · n)) / size` with `g = w · dy`. The mean is over a row.
#[multiversion(targets("x86_64+avx512f+avx512dq+avx512vl", "x86_64+avx2+fma", "aarch64+neon"))]
pub(crate) fn rms_norm(
    x: &[f32],
    dy: &mut [f32],
    weight: &[f32],
    epsilon: f32,
    weight_grads: &mut [f32],
) {
    let width = weight.len();
    for (row, dy) in x.chunks_exact(width).zip(dy.chunks_exact_mut(width)) {
        let scale = 1.0 / (sums(row, 0.0).1 / width as f32 + epsilon).sqrt();
        let along = scale * scale * weighted_sums(row, dy, weight).1 / width as f32;
        for ((value, dy), (weight, weight_grad)) in
            row.iter().zip(dy).zip(weight.iter().zip(weight_grads.iter_mut()))
        {
            *weight_grad += *dy * value * scale;
            *dy = scale * (weight * *dy - value * along);
        }
    }
}

/// Softmax `p = softmax(scale · x)` of every row. Overwrites `dp` with `dx = scale · p · (dp − Σ p · dp)`.
#[multiversion(targets("x86_64+avx2+fma", "aarch64+neon"))]
pub(crate) fn softmax(p: &[f32], dp: &mut [f32], width: usize, scale: f32) {
    for (p, dp) in p.chunks_exact(width).zip(dp.chunks_exact_mut(width)) {
        let mean = dot(p, dp);
        dp.iter_mut().zip(p).for_each(|(dp, p)| *dp = scale * p * (*dp - mean));
    }
}

/// The negative logarithm of a target's probability. Replaces the logits by their gradients times `share`: `share · p`,
/// minus `share` at the target.
#[multiversion(targets("x86_64+avx2+fma", "aarch64+neon"))]
pub(crate) fn cross_entropy(logits: &mut [f32], target: usize, share: f32) -> f64 {
    let target_logit = logits[target];
    let [top, sum] = exponentials_of_row(logits);
    let scale = share / sum;
    logits.iter_mut().for_each(|value| *value *= scale);
    logits[target] -= share;
    f64::from(sum).ln() + f64::from(top) - f64::from(target_logit)
}

/// Replaces every row of logits by `e^(x − largest)`. Returns the largest logit and the sum of each row.
#[multiversion(targets("x86_64+avx2+fma", "aarch64+neon"))]
pub(crate) fn exponentials_of_rows(logits: &mut [f32], width: usize) -> Vec<[f32; 2]> {
    logits.chunks_exact_mut(width).map(exponentials_of_row).collect()
}

#[inline(always)]
fn exponentials_of_row(row: &mut [f32]) -> [f32; 2] {
    let top = largest(row);
    // A logit that is not finite makes the sum NaN, and so the loss and all gradients.
    let is_finite = row.iter().all(|value| value.is_finite());
    let sum = exponentials(row, 1.0);
    [top, if is_finite { sum } else { f32::NAN }]
}

/// Pooling `v = √width · m / |m|`, where `m` is the sum of the rows. The gradients of all rows are equal; writes them to
/// `out`.
///
/// `dm = √width / |m| · (dv − v · mean(v · dv))`.
pub(crate) fn pool(values: &[f32], dv: &[f32], out: &mut [f32]) {
    let width = dv.len();
    let mut sum = vec![0.0; width];
    add_columns(values, &mut sum);
    let length = dot(&sum, &sum).sqrt().max(f32::MIN_POSITIVE);
    let along = dot(&sum, dv) / (length * length);
    let scale = (width as f32).sqrt() / length;
    let grads = sum.iter().zip(dv).map(|(sum, dv)| scale * (dv - sum * along));
    let grads: Vec<f32> = grads.collect();
    out.chunks_exact_mut(width).for_each(|row| row.copy_from_slice(&grads));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kernel;
    use rumormill_base::sample::KeyedRng;

    /// Numbers that are not near zero.
    fn numbers(count: usize, seed: u64) -> Vec<f32> {
        let mut rng = KeyedRng::from_seed("rumormill v1 test", seed, 0);
        let number = |_| rng.symmetric(1.5);
        (0..count).map(number).map(|x| x + 0.1f32.copysign(x)).collect()
    }

    /// Compares gradients with finite differences of `Σ dy · f(x)` in 64 bits.
    fn check(what: &str, x: &[f32], dx: &[f32], dy: &[f32], f: impl Fn(&[f64]) -> Vec<f64>) {
        let x: Vec<f64> = x.iter().map(|x| f64::from(*x)).collect();
        let loss =
            |x: &[f64]| -> f64 { f(x).iter().zip(dy).map(|(y, dy)| y * f64::from(*dy)).sum() };
        for (index, grad) in dx.iter().enumerate() {
            let shifted = |by: f64| {
                let mut x = x.clone();
                x[index] += by;
                loss(&x)
            };
            let expected = (shifted(1e-5) - shifted(-1e-5)) / 2e-5;
            let far = (f64::from(*grad) - expected).abs();
            assert!(far < 3e-6 * (1.0 + expected.abs()), "{what} {index}: {grad}, not {expected}");
        }
    }

    /// The error function, computed by its series.
    fn erf64(x: f64) -> f64 {
        let mut term = x;
        let mut sum = x;
        for n in 1..60 {
            term *= -x * x / f64::from(n);
            sum += term / f64::from(2 * n + 1);
        }
        sum * std::f64::consts::FRAC_2_SQRT_PI
    }

    #[test]
    fn activations_have_the_grads_of_their_definitions() {
        let (x, bias, dy) = (numbers(38, 1), vec![0.0; 19], vec![1.0; 38]);
        let gelu = |x: f64| 0.5 * x * (1.0 + erf64(x / 2f64.sqrt()));
        let gelu_tanh = |x: f64| {
            let u = (2.0 / std::f64::consts::PI).sqrt() * (x + 0.044715 * x.powi(3));
            0.5 * x * (1.0 + u.tanh())
        };
        let relu = |x: f64| x.max(0.0);
        for (activation, exact) in [
            (Activation::Gelu, &gelu as &dyn Fn(f64) -> f64),
            (Activation::GeluTanh, &gelu_tanh),
            (Activation::Relu, &relu),
        ] {
            let (mut grads, mut out) = (x.clone(), vec![0.0; 38]);
            bias_activation_and_grad(&mut grads, &bias, activation, &mut out);
            let f = |x: &[f64]| x.iter().map(|x| exact(*x)).collect();
            check(&format!("{activation:?}"), &x, &grads, &dy, f);
            let mut forward = x.clone();
            kernel::bias_activation(&mut forward, &bias, activation);
            let far = forward.iter().zip(&out).map(|(a, b)| (a - b).abs());
            assert!(far.fold(0.0, f32::max) < 1e-6);
        }
    }

    #[test]
    fn gates_have_the_grads_of_both_factors() {
        let [x, u, dy] = [numbers(21, 2), numbers(21, 3), vec![1.0; 21]];
        let silu = |x: f64| x / (1.0 + (-x).exp());
        let gelu = |x: f64| 0.5 * x * (1.0 + erf64(x / 2f64.sqrt()));
        let by = |other: &[f32], f: &dyn Fn(f64, f64) -> f64, x: &[f64]| -> Vec<f64> {
            x.iter().zip(other).map(|(x, other)| f(*x, f64::from(*other))).collect()
        };
        type Gradients = fn(&mut [f32], &mut [f32], &mut [f32]);
        type Forward = fn(&mut [f32], &[f32]);
        for (name, exact, grads, forward) in [
            (
                "silu",
                &silu as &dyn Fn(f64) -> f64,
                silu_times_and_grads as Gradients,
                kernel::silu_times as Forward,
            ),
            ("gelu", &gelu, gelu_times_and_grads, kernel::gelu_times),
        ] {
            let (mut gate, mut up, mut out) = (x.clone(), u.clone(), vec![0.0; 21]);
            grads(&mut gate, &mut up, &mut out);
            check(&format!("{name}, gate"), &x, &gate, &dy, |x| by(&u, &|x, u| exact(x) * u, x));
            check(&format!("{name}, up"), &u, &up, &dy, |up| by(&x, &|u, x| exact(x) * u, up));
            let mut values = x.clone();
            forward(&mut values, &u);
            assert!(values.iter().zip(&out).all(|(a, b)| (a - b).abs() < 1e-6), "{name}");
        }
    }

    /// The values as rows of 19, normalized and weighted.
    fn normalized(x: &[f64], weight: &[f64], bias: &[f64], centered: bool) -> Vec<f64> {
        let row = |row: &[f64]| -> Vec<f64> {
            let mean = if centered { row.iter().sum::<f64>() / 19.0 } else { 0.0 };
            let size = row.iter().map(|x| (x - mean).powi(2)).sum::<f64>() / 19.0;
            let scale = 1.0 / (size + 0.1).sqrt();
            let rest = weight.iter().zip(bias);
            row.iter().zip(rest).map(|(x, (w, b))| (x - mean) * scale * w + b).collect()
        };
        x.chunks(19).flat_map(row).collect()
    }

    #[test]
    fn normalizations_have_the_grads_of_their_definitions() {
        let [x, dy, weight, bias] =
            [(38, 4), (38, 5), (19, 6), (19, 7)].map(|(n, s)| numbers(n, s));
        let wide = |values: &[f32]| values.iter().map(|v| f64::from(*v)).collect::<Vec<f64>>();
        let (x64, w64, b64) = (wide(&x), wide(&weight), wide(&bias));
        let (mut dx, mut weight_grad, mut bias_grad) = (x.clone(), vec![0.0; 19], vec![0.0; 19]);
        layer_norm(&mut dx, &dy, &weight, 0.1, [&mut weight_grad, &mut bias_grad]);
        check("layer", &x, &dx, &dy, |x| normalized(x, &w64, &b64, true));
        check("layer's weight", &weight, &weight_grad, &dy, |w| normalized(&x64, w, &b64, true));
        check("layer's bias", &bias, &bias_grad, &dy, |b| normalized(&x64, &w64, b, true));
        let (mut dx, mut weight_grad) = (dy.clone(), vec![0.0; 19]);
        rms_norm(&x, &mut dx, &weight, 0.1, &mut weight_grad);
        let none = vec![0.0; 19];
        check("size", &x, &dx, &dy, |x| normalized(x, &w64, &none, false));
        check("size's weight", &weight, &weight_grad, &dy, |w| normalized(&x64, w, &none, false));
    }

    #[test]
    fn softmax_and_cross_entropy_have_the_grads_of_their_definitions() {
        let (x, dy) = (numbers(33, 8), numbers(33, 9));
        let exact = |x: &[f64], scale: f64| -> Vec<f64> {
            let sum = |row: &[f64]| row.iter().map(|x| (scale * x).exp()).sum::<f64>();
            x.chunks(11)
                .flat_map(|row| {
                    row.iter().map(|x| (scale * x).exp() / sum(row)).collect::<Vec<_>>()
                })
                .collect()
        };
        let (mut p, mut dx) = (x.clone(), dy.clone());
        kernel::softmax(&mut p, 11, 0.7, kernel::Reach::ALL);
        softmax(&p, &mut dx, 11, 0.7);
        check("softmax", &x, &dx, &dy, |x| exact(x, 0.7));
        let mut grads = x[..11].to_vec();
        let loss = cross_entropy(&mut grads, 4, 0.5);
        check("entropy", &x[..11], &grads, &[0.5], |x| vec![-exact(x, 1.0)[4].ln()]);
        assert!((loss - kernel::cross_entropy(&mut x[..11].to_vec(), 4).0).abs() < 1e-6);
        assert!(cross_entropy(&mut [f32::INFINITY, 0.0], 1, 1.0).is_nan());
    }

    #[test]
    fn pooled_rows_have_the_grad_of_their_mean() {
        let (x, dv) = (numbers(21, 10), numbers(7, 11));
        let mut dx = vec![0.0; 21];
        pool(&x, &dv, &mut dx);
        check("pool", &x, &dx, &dv, |x| {
            let sum: Vec<f64> =
                (0..7).map(|column| x.iter().skip(column).step_by(7).sum()).collect();
            let length = sum.iter().map(|x| x * x).sum::<f64>().sqrt();
            sum.into_iter().map(|x| 7f64.sqrt() * x / length).collect()
        });
    }
}
