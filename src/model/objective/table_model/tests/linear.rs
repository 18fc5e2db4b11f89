use super::*;

/// Five rows of three features and three classes, as bytes with an offset or as floats.
fn five_rows(bytes: bool) -> Arc<Dataset> {
    let values = ndarray::array![[0u8, 3, 9], [4, 0, 1], [7, 7, 2], [1, 0, 0], [0, 5, 5]];
    let features = if bytes {
        Features::U8 { values, scale: 0.25, offset: -0.5 }
    } else {
        Features::F32(values.mapv(|byte| 0.25 * f32::from(byte) - 0.5))
    };
    three_classes(features, vec![2, 0, 1, 1, 0])
}

fn some_params() -> Vec<f64> {
    (0..12u8).map(|index| f64::from(index * 7 % 12) / 8.0 - 0.5).collect()
}

#[test]
fn gradient_is_the_grad_of_the_loss() {
    let mut scratch = Scratch::default();
    for bytes in [true, false] {
        let model = named("linear:0.3", five_rows(bytes));
        let params = some_params();
        for batch in [&[1][..], &[0, 1, 2, 3, 4, 4]] {
            let mut gradient = [f64::NAN; 12];
            let loss = model.gradient(&params, batch, &mut gradient, &mut scratch);
            assert!((loss - slow_loss(&model, &params, batch)).abs() < 1e-14);
            for (place, grad) in gradient.iter().enumerate() {
                // Exact for a quadratic loss, except for rounding.
                let difference = difference(&model, &params, batch, place, 0.5);
                assert!((grad - difference).abs() < 1e-13, "{grad} {difference}");
            }
        }
    }
}

#[test]
fn losses_agree_with_the_formula() {
    let mut scratch = Scratch::default();
    for bytes in [true, false] {
        let model = named("linear:0.3", five_rows(bytes));
        let params = narrow(&some_params());
        let slow = slow_loss(&model, &some_params(), &[0, 1, 2, 3, 4]);
        let [plus, minus] = model.losses_at([&params, &[0.0; 12]], &[0, 1, 2, 3, 4], &mut scratch);
        assert!((plus - slow).abs() < 1e-6 && minus == 0.5, "{plus} {minus}");
        let whole = model.evaluate(&params, Split::Test, &mut scratch);
        assert!((whole.loss - slow).abs() < 1e-6 && whole.count == 5);
    }
}
