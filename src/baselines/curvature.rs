//! The curvature of convex models, from which the algorithms take their learning rates. The largest eigenvalue of the rows' second moments
//! bounds it.
//!
//! ```text
//! λ = λmax(XᵀX / m),  a row of X being a row's features, then 1 where the model has a bias
//! v ← XᵀXv / m,  λ ≈ |v_new| / |v_old|
//! ```
//!
//! The method is power iteration from a fixed random vector. A vector of ones would fail on centered features, because
//! XᵀX maps it to zero there.

use crate::base::sample::KeyedRng;
use crate::data::Table;
use crate::model::objective::{ModelSpec, Sparse, TableModel};

/// The eigenvalue counts as found when a step changes its estimate by less than this share of it.
const TOLERANCE: f64 = 1e-6;

/// The estimate is multiplied by this. It is always too small, and converges slowly if the next eigenvalue is close.
const SAFETY: f64 = 1.0 + 1e-3;

/// Steps after which the estimate is taken as it is.
const STEPS_MAX: usize = 1000;

/// Strong convexity μ ≥ 0 and smoothness L of the mean loss over rows of the training table. `None` if the loss is not convex.
///
/// The pair brackets the eigenvalues of the Hessian at all parameters, so `1/L` is a safe step.
pub(crate) fn curvature(model: &TableModel, rows: &[u32]) -> Option<(f64, f64)> {
    let table = &model.dataset().train;
    let largest = |bias| largest(table, rows, bias);
    match *model.spec() {
        _ if model.spec().has_hidden_layers() => None,
        // The Hessian of the cross entropy by the logits is at most half the identity (Böhning 1992). That of the squared error is 2.
        ModelSpec::Mlp { l2, .. } | ModelSpec::Regression { l2, .. } => {
            Some((0.0, l2 + if table.targets.is_empty() { 0.5 } else { 2.0 } * largest(true)))
        }
        // The slope of the logistic function is at most 1/4. The bias has no penalty.
        ModelSpec::Logistic { l2, bias } => {
            Some((if bias { 0.0 } else { l2 }, largest(bias) / 4.0 + l2))
        }
        // With the mean row `x̄`, the second moments are at least `(x̄, 1)(x̄, 1)ᵀ`. In the two dimensions that remain, the eigenvalues are
        // `(T ± √(T² − 4·l2)) / 2` with `T = |x̄|² + l2 + 1`.
        ModelSpec::Linear { l2 } => {
            let trace = mean_square(table, rows) + l2 + 1.0;
            // The smaller eigenvalue is the product divided by the larger one. This avoids cancellation.
            let larger = (trace + (trace * trace - 4.0 * l2).max(0.0).sqrt()) / 2.0;
            Some((l2 / larger, largest(true) + l2))
        }
        _ => None,
    }
}

/// The largest eigenvalue of `XᵀX / m`, a tenth of a percent too large.
///
/// # Panics
/// If there are no rows, or one is too large.
fn largest(table: &Table, rows: &[u32], bias: bool) -> f64 {
    assert!(!rows.is_empty(), "a mean needs rows");
    let columns = table.features.columns();
    let mut rng = KeyedRng::from_seed("rumormill v1 spectrum", 0, 0);
    let mut vector: Vec<f64> =
        (0..columns + usize::from(bias)).map(|_| f64::from(rng.symmetric(1.0))).collect();
    let mut image = vec![0.0; vector.len()];
    let mut estimate = 0.0;
    for _ in 0..STEPS_MAX {
        let length = norm(&vector);
        if length == 0.0 {
            // All features are zero.
            return 0.0;
        }
        vector.iter_mut().for_each(|value| *value /= length);
        second_moments(table, rows, &vector, &mut image);
        let previous = std::mem::replace(&mut estimate, norm(&image));
        std::mem::swap(&mut vector, &mut image);
        if (estimate - previous).abs() <= TOLERANCE * estimate {
            break;
        }
    }
    SAFETY * estimate
}

/// The square of the mean row's norm.
///
/// # Panics
/// If there are no rows, or one is too large.
fn mean_square(table: &Table, rows: &[u32]) -> f64 {
    assert!(!rows.is_empty(), "a mean needs rows");
    // The second moments of the features with the constant are their means.
    let columns = table.features.columns();
    let mut constant = vec![0.0; columns + 1];
    constant[columns] = 1.0;
    let mut means = vec![0.0; columns + 1];
    second_moments(table, rows, &constant, &mut means);
    means[..columns].iter().map(|mean| mean * mean).sum()
}

/// Writes `XᵀXv / m`.
fn second_moments(table: &Table, rows: &[u32], vector: &[f64], out: &mut [f64]) {
    let (weights, bias) = vector.split_at(table.features.columns());
    let offset = f64::from(table.features.offset());
    let base = bias.first().unwrap_or(&0.0) + offset * weights.iter().sum::<f64>();
    out.fill(0.0);
    let (mut sum, mut inputs) = (0.0, Sparse::default());
    for &row in rows {
        inputs.take_row(&table.features, row as usize);

        let products = inputs.entries().map(|(column, x)| x * weights[column]);
        let score = base + products.sum::<f64>();
        inputs.entries().for_each(|(column, x)| out[column] += score * x);
        sum += score;
    }
    let count = rows.len() as f64;
    let (weights, bias) = out.split_at_mut(weights.len());
    weights.iter_mut().for_each(|out| *out = (*out + offset * sum) / count);
    bias.fill(sum / count);
}

fn norm(vector: &[f64]) -> f64 {
    vector.iter().map(|value| value * value).sum::<f64>().sqrt()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::{Dataset, Features, digits, libsvm};
    use crate::model::objective::{Objective, Scratch, Split};
    use std::sync::Arc;

    fn table(features: Features) -> Table {
        let labels = vec![0; features.rows()];
        Table { features, labels, targets: Vec::new() }
    }

    #[test]
    fn eigenvalue_of_two_rows_by_hand() {
        // XᵀX = diag(9, 4) + the constant column.
        let table = table(Features::F32(ndarray::array![[3.0, 0.0], [0.0, 2.0]]));

        let without = largest(&table, &[0, 1], false);
        assert!((without - 4.5 * SAFETY).abs() < 1e-5, "{without}");
        // XXᵀ/2 = [[10, 1], [1, 5]]/2: its larger eigenvalue is (15 + √29)/4.
        let with = largest(&table, &[0, 1], true);
        assert!((with - (15.0 + 29f64.sqrt()) / 4.0 * SAFETY).abs() < 1e-5, "{with}");
    }

    #[test]
    fn bytes_with_an_offset_have_the_eigenvalue_of_their_features() {
        let values = ndarray::array![[0, 4, 9], [7, 0, 1], [2, 2, 0], [0, 0, 0]];
        let floats = table(Features::F32(values.mapv(|byte| 0.5 * byte as f32 - 1.25)));
        let values = values.mapv(|byte| byte as u8);
        let bytes = table(Features::U8 { values, scale: 0.5, offset: -1.25 });

        for bias in [false, true] {
            let [bytes, floats] =
                [&bytes, &floats].map(|table| largest(table, &[0, 1, 2, 3], bias));
            assert!((bytes / floats - 1.0).abs() < 1e-12, "{bytes} {floats}");
        }
    }

    #[test]
    fn rows_of_zeros_have_no_curvature() {
        let table = table(Features::F32(ndarray::array![[0.0], [0.0]]));
        assert_eq!(largest(&table, &[0, 1], false), 0.0);
    }

    fn named(name: &str, dataset: Arc<Dataset>) -> TableModel {
        TableModel::new(&name.parse().unwrap(), dataset).unwrap()
    }

    fn some_digits() -> Arc<Dataset> {
        let (train, test) = (digits::table(1, 0, 600), digits::table(1, 1, 300));
        Arc::new(Dataset::assemble("some digits", train, Some(test)).unwrap())
    }

    fn parsed(text: &str) -> Arc<Dataset> {
        let raw = libsvm::parse(text.as_bytes()).unwrap();
        Arc::new(Dataset::assemble("rows", raw.clone(), Some(raw)).unwrap())
    }

    fn five_rows() -> Arc<Dataset> {
        parsed("2 2:0.3 3:1\n0 1:0.5 3:0.1\n1 1:1 2:1 3:0.2\n1 1:0.1\n0 2:0.5 3:0.5\n")
    }

    #[test]
    fn logistic_is_strongly_convex_only_without_a_bias() {
        for (name, convexity, largest) in
            [("logistic:0.5:no-bias", 0.5, 1.0), ("logistic:0.5", 0.0, 2.0)]
        {
            let found = curvature(&named(name, parsed("1 1:1\n-1 2:1\n")), &[0]).unwrap();
            assert!(
                found.0 == convexity && (found.1 - 0.5 - largest / 4.0).abs() < 1e-3,
                "{found:?}"
            );
        }
    }

    #[test]
    fn softmax_alone_is_convex() {
        let dataset = some_digits();
        let softmax = TableModel::mlp(dataset.clone(), &[], 0.0);
        let (convexity, smoothness) = curvature(&softmax, &[0, 1, 2]).unwrap();
        assert!(convexity == 0.0 && smoothness > 0.0, "{smoothness}");
        assert_eq!(curvature(&TableModel::mlp(dataset, &[8], 0.0), &[0]), None);
    }

    /// Descends on 600 rows by steps of one over the smoothness. Returns the loss before each step, and the last parameters.
    fn descent(model: &TableModel, steps: usize) -> (Vec<f64>, Vec<f64>) {
        let rows: Vec<u32> = (0..600).collect();
        let (_, smoothness) = curvature(model, &rows).unwrap();
        let mut params: Vec<f64> = model.base(0).into_iter().map(f64::from).collect();
        let (mut grads, mut losses) = (vec![0.0; params.len()], Vec::new());
        for _ in 0..steps {
            losses.push(model.gradient(&params, &rows, &mut grads, &mut Scratch::default()));
            params.iter_mut().zip(&grads).for_each(|(param, grad)| *param -= grad / smoothness);
        }
        (losses, params)
    }

    #[test]
    fn steps_of_one_over_the_smoothness_only_descend() {
        let (losses, _) = descent(&TableModel::mlp(some_digits(), &[], 0.0), 30);
        assert!(losses.is_sorted_by(|a, b| a > b) && losses[29] < 2.0, "{losses:?}");
    }

    /// The Hessian of a quadratic is the difference of two gradients, so every direction shows one
    /// of its values.
    #[test]
    fn curvature_holds_along_every_direction() {
        let mut scratch = Scratch::default();
        let rows = [0, 1, 2, 3, 4];
        let model = named("linear:0.3", five_rows());
        let (convexity, smoothness) = curvature(&model, &rows).unwrap();
        assert!(convexity > 0.1, "{convexity}");
        let mut origin = [0.0; 12];
        model.gradient(&[0.0; 12], &rows, &mut origin, &mut scratch);
        let mut rng = crate::base::sample::KeyedRng::from_seed("rumormill v1 test", 9, 0);
        let mut direction: Vec<f64> = (0..12).map(|_| f64::from(rng.symmetric(1.0))).collect();
        let mut image = [0.0; 12];
        let mut range = (f64::INFINITY, 0.0f64);
        for step in 0..200 {
            let length = direction.iter().map(|value| value * value).sum::<f64>().sqrt();
            direction.iter_mut().for_each(|value| *value /= length);
            model.gradient(&direction, &rows, &mut image, &mut scratch);
            image.iter_mut().zip(&origin).for_each(|(image, origin)| *image -= origin);
            let value: f64 = image.iter().zip(&direction).map(|(a, b)| a * b).sum();
            range = (range.0.min(value), range.1.max(value));
            // Power iterations toward the largest value, then toward the smallest.
            let shift = if step < 100 { 0.0 } else { smoothness };
            direction.iter_mut().zip(&image).for_each(|(v, image)| *v = image - shift * *v);
        }
        assert!(convexity <= range.0 && range.1 <= smoothness, "{convexity} {range:?}");
        // The penalty counts in full, though the bias has a part in the steepest direction.
        assert!(range.1 > smoothness - 0.3, "{range:?} {smoothness}");
    }

    #[test]
    fn descent_learns_the_built_in_task() {
        let model = named("linear:0.01", some_digits());
        let params = crate::baselines::model::narrow(&descent(&model, 60).1);
        let evaluation = model.evaluate(&params, Split::Test, &mut Scratch::default());
        assert!(evaluation.loss < 0.4 && evaluation.accuracy > 0.5, "{evaluation:?}");
    }
}
