use std::io::Read;

use super::*;
use rumormill_data::libsvm;

/// Rows (0.5, 0) of class 1 and (0, 1), (1, 0.5) of class 0.
fn three_rows() -> Arc<Dataset> {
    let raw = libsvm::parse(b"1 1:0.5\n-1 2:1\n-1 1:1 2:0.5\n").unwrap();
    Arc::new(Dataset::assemble("three rows", raw.clone(), Some(raw)).unwrap())
}

#[test]
fn losses_agree_with_the_formula() {
    let model = named("logistic:0.5", three_rows());
    let params: [f64; 3] = [1.5, -2.0, 0.25];
    let margins = [0.5 * 1.5 + 0.25, -(-2.0 + 0.25), -(1.5 - 1.0 + 0.25)];
    let mean = margins.iter().map(|m: &f64| (1.0 + (-m).exp()).ln()).sum::<f64>() / 3.0;
    let loss = mean + 0.25 * (1.5 * 1.5 + 4.0);
    let params = params.map(|value| value as f32);
    let mut scratch = Scratch::default();
    let pair = model.losses_at([&params, &[0.0; 3]], &[0, 1, 2], &mut scratch);
    assert!((pair[0] - loss).abs() < 1e-6, "{pair:?} {loss}");
    assert!((pair[1] - 2f64.ln()).abs() < 1e-7);
    let evaluation = model.evaluate(&params, Split::Test, &mut scratch);
    assert!((evaluation.loss - loss).abs() < 1e-6);
    assert_eq!((evaluation.accuracy, evaluation.count), (2.0 / 3.0, 3));
}

#[test]
fn large_margins_neither_overflow_nor_vanish() {
    let model = named("logistic:0.0", three_rows());
    let mut scratch = Scratch::default();
    let [wrong, right] = model.losses_at([&[-1e4, 0.0, 0.0], &[1e4, 0.0, 0.0]], &[0], &mut scratch);
    assert_eq!((wrong, right), (5e3, 0.0));
    let [nan, _] = model.losses_at([&[f32::NAN, 0.0, 0.0], &[0.0; 3]], &[0], &mut scratch);
    assert!(nan.is_nan());
}

/// [`three_rows`] with features `0.5 · byte − 0.25`.
fn three_rows_of_bytes() -> Arc<Dataset> {
    let mut dataset = Dataset::clone(&three_rows());
    let values = ndarray::array![[3, 0], [0, 2], [1, 5]];
    dataset.train.features = Features::U8 { values, scale: 0.5, offset: -0.25 };
    Arc::new(dataset)
}

#[test]
fn gradient_is_the_grad_of_the_loss() {
    let mut scratch = Scratch::default();
    for dataset in [three_rows(), three_rows_of_bytes()] {
        for name in ["logistic:0.3", "logistic:0.3:no-bias"] {
            let model = named(name, dataset.clone());
            let params = &[0.7, -1.1, 0.4][..model.base(0).len()];
            for batch in [&[1][..], &[2, 0, 1, 1]] {
                let mut gradient = vec![f64::NAN; params.len()];
                let loss = model.gradient(params, batch, &mut gradient, &mut scratch);
                assert!((loss - slow_loss(&model, params, batch)).abs() < 1e-15);
                for (index, grad) in gradient.iter().enumerate() {
                    // A fourth-order difference: the rest is rounding.
                    let [near, far] =
                        [1e-3, 2e-3].map(|step| difference(&model, params, batch, index, step));
                    let difference = near + (near - far) / 3.0;
                    assert!((grad - difference).abs() < 1e-11, "{grad} {difference}");
                }
            }
        }
    }
}

#[test]
fn gradient_at_large_margins_neither_overflows_nor_vanishes() {
    let model = named("logistic:0.0", three_rows());
    let (mut scratch, mut out) = (Scratch::default(), [0.0; 3]);
    assert_eq!(model.gradient(&[-1e4, 0.0, 0.0], &[0], &mut out, &mut scratch), 5e3);
    assert_eq!(out, [-0.5, 0.0, -1.0]);
    assert_eq!(model.gradient(&[1e4, 0.0, 0.0], &[0], &mut out, &mut scratch), 0.0);
    assert_eq!(out, [0.0; 3]);
    assert!(model.gradient(&[f64::NAN, 0.0, 0.0], &[0], &mut out, &mut scratch).is_nan());
}

#[test]
fn without_a_bias_the_weights_are_all() {
    let model = named("logistic:0.5:no-bias", three_rows_of_bytes());
    assert_eq!(model.tensors(), [TensorSpec::new("weight", &[2])]);
    let mut scratch = Scratch::default();
    let [plus, minus] = model.losses_at([&[1.0, 2.0], &[0.0; 2]], &[0, 1, 2], &mut scratch);
    let loss = slow_loss(&model, &[1.0, 2.0], &[0, 1, 2]);
    assert!((plus - loss).abs() < 1e-6 && (minus - 2f64.ln()).abs() < 1e-7);
}

/// The optimum and the smoothness are reference values from outside this crate.
#[test]
#[ignore = "data: needs the reference data"]
fn accelerated_descent_reaches_the_optimum_of_a9a() {
    let root =
        std::env::var("RUMORMILL_SHARED").expect("RUMORMILL_SHARED names the reference data");
    let packed = std::fs::read(format!("{root}/data/libsvm/a9a.gz")).unwrap();
    let mut text = Vec::new();
    flate2::read::GzDecoder::new(&packed[..]).read_to_end(&mut text).unwrap();
    let raw = libsvm::parse(&text).unwrap();
    let dataset = Arc::new(Dataset::assemble("a9a", raw.clone(), Some(raw)).unwrap());
    let rows: Vec<u32> = (0..32_561).collect();
    let model = named("logistic:0.01:no-bias", dataset);
    let mut scratch = Scratch::default();
    let (convexity, smoothness) = (0.01f64, 0.01 + 1.5719196992);
    // Nesterov's method for strongly convex functions.
    let ratio = (convexity / smoothness).sqrt();
    let momentum = (1.0 - ratio) / (1.0 + ratio);
    let (mut params, mut ahead, mut grads) = ([0.0; 123], [0.0; 123], [0.0; 123]);
    let mut loss = f64::NAN;
    for _ in 0..140 {
        loss = model.gradient(&ahead, &rows, &mut grads, &mut scratch);
        for ((param, ahead), grad) in params.iter_mut().zip(&mut ahead).zip(&grads) {
            let stepped = *ahead - grad / smoothness;
            *ahead = stepped + momentum * (stepped - *param);
            *param = stepped;
        }
    }
    let gap = loss - 0.37272374686393;
    assert!((-1e-12..1e-6).contains(&gap), "{gap}");
}
