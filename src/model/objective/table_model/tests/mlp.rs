use super::*;

/// The same rows with features stored as floats.
fn as_floats(dataset: &Dataset) -> Arc<Dataset> {
    let mut dataset = dataset.clone();
    for table in [&mut dataset.train, &mut dataset.test] {
        let mut rows = ndarray::Array2::zeros((table.rows(), table.features.columns()));
        for (index, mut row) in rows.rows_mut().into_iter().enumerate() {
            table.features.write_row(index, row.as_slice_mut().unwrap());
        }
        table.features = Features::F32(rows);
    }
    Arc::new(dataset)
}

#[test]
fn untrained_softmax_knows_nothing() {
    let network = TableModel::mlp(some_digits(), &[], 0.0);
    let base = network.base(0);
    let mut scratch = Scratch::default();
    let [plus, minus] = network.losses_at([&base, &base], &[3, 5], &mut scratch);
    assert!((plus - 10f64.ln()).abs() < 1e-6 && plus == minus, "{plus} {minus}");
    let evaluation = network.evaluate(&base, Split::Test, &mut scratch);
    assert!((evaluation.loss - 10f64.ln()).abs() < 1e-6);
    // Equal logits go to the first class, and every tenth row is a zero.
    assert_eq!((evaluation.accuracy, evaluation.count), (0.1, 300));
}

#[test]
fn probe_and_evaluation_agree() {
    let dataset = some_digits();
    for dataset in [as_floats(&dataset), dataset] {
        for hidden in [&[][..], &[32], &[7, 45, 3]] {
            let network = TableModel::mlp(dataset.clone(), hidden, 0.0);
            let mut scratch = Scratch::default();
            let mut rng = KeyedRng::from_seed("rumormill v1 test", 3, 0);
            let shaken = |rng: &mut KeyedRng| -> Vec<f32> {
                network.base(5).iter().map(|v| v + rng.symmetric(0.05)).collect()
            };
            let (plus, minus) = (shaken(&mut rng), shaken(&mut rng));
            let batch: Vec<u32> = (0..600).collect();
            let losses = network.losses_at([&plus, &minus], &batch, &mut scratch);
            assert_eq!(network.losses_at([&minus], &batch, &mut scratch), [losses[1]]);
            for (params, loss) in [(&plus, losses[0]), (&minus, losses[1])] {
                let whole = network.evaluate(params, Split::Train, &mut scratch).loss;
                assert!((whole - loss).abs() < 1e-5, "{hidden:?} {whole} {loss}");
            }
        }
    }
}

#[test]
fn gradient_is_the_grad_of_the_loss() {
    let dataset = some_digits();
    for dataset in [as_floats(&dataset), dataset] {
        for hidden in [&[][..], &[12], &[7, 45, 3]] {
            let network = TableModel::mlp(dataset.clone(), hidden, 0.0);
            let mut scratch = Scratch::default();
            let mut rng = KeyedRng::from_seed("rumormill v1 test", 6, 0);
            // Values that `f32` can hold, so that both losses have the same parameters.
            let params: Vec<f64> = network
                .base(5)
                .iter()
                .map(|value| f64::from(value + rng.symmetric(0.05)))
                .collect();
            // More than a block of rows, and after it a few in the same scratch.
            for batch in [(0..300).collect(), vec![7, 30, 7]] {
                let mut gradient = vec![f64::NAN; params.len()];
                let loss = network.gradient(&params, &batch, &mut gradient, &mut scratch);
                assert!((loss - slow_loss(&network, &params, &batch)).abs() < 1e-6);
                let places = (0..params.len()).step_by(151).chain([params.len() - 1]);
                for place in places {
                    let difference = difference(&network, &params, &batch, place, 1e-6);
                    let grad = gradient[place];
                    assert!(
                        (grad - difference).abs() < 2e-6 * (1.0 + difference.abs()),
                        "{hidden:?} {place}: {grad} {difference}"
                    );
                }
            }
        }
    }
}

#[test]
fn losses_that_are_not_finite_flow_through() {
    for hidden in [&[][..], &[8]] {
        let network = TableModel::mlp(some_digits(), hidden, 0.0);
        let mut scratch = Scratch::default();
        for value in [f32::NAN, f32::INFINITY, 1e38] {
            let mut plus = network.base(0);
            plus.fill(value);
            let minus = network.base(0);
            let [bad, good] = network.losses_at([&plus, &minus], &[0, 1], &mut scratch);
            assert!(!bad.is_finite() && good.is_finite(), "{value}: {bad} {good}");
            assert!(!network.evaluate(&plus, Split::Test, &mut scratch).loss.is_finite());
        }
    }
}

#[test]
fn base_depends_on_the_seed_alone() {
    let network = TableModel::mlp(some_digits(), &[32], 0.0);
    assert_eq!(network.base(1), network.base(1));
    assert_ne!(network.base(1), network.base(2));
    let dim: usize = network.tensors().iter().map(TensorSpec::len).sum();
    assert_eq!((network.base(1).len(), dim), (8554, 8554));
}

/// First-order SGD with momentum and a rate that falls linearly to zero. Minibatches have 32 rows.
fn train_first_order(network: &TableModel, epochs: usize, rate: f64) -> Vec<f32> {
    let mut params: Vec<f64> = network.base(1).into_iter().map(f64::from).collect();
    let (mut velocity, mut gradient) = (vec![0.0; params.len()], vec![0.0; params.len()]);
    let table = &network.dataset.train;
    let steps = epochs * table.rows() / 32;
    let mut rng = KeyedRng::from_seed("rumormill v1 test", 4, 0);
    let (mut rows, mut scratch) = (Vec::new(), Scratch::default());
    for step in 0..steps {
        if rows.len() < 32 {
            rows = rng.permutation(table.rows() as u32);
        }
        network.gradient(&params, &rows.split_off(rows.len() - 32), &mut gradient, &mut scratch);
        let rate = rate * (1.0 - step as f64 / steps as f64);
        for ((param, velocity), gradient) in params.iter_mut().zip(&mut velocity).zip(&gradient) {
            *velocity = 0.9 * *velocity - rate * gradient;
            *param += *velocity;
        }
    }
    narrow(&params)
}

#[test]
fn built_in_task_needs_more_than_a_linear_model() {
    let dataset = Arc::new(digits::dataset(1));
    let mut scratch = Scratch::default();
    let mut accuracy = |hidden: &[usize], epochs, rate| {
        let network = TableModel::mlp(dataset.clone(), hidden, 0.0);
        let params = train_first_order(&network, epochs, rate);
        network.evaluate(&params, Split::Test, &mut scratch).accuracy
    };
    let (linear, perceptron) = (accuracy(&[], 4, 0.01), accuracy(&[32], 6, 0.02));
    println!("first-order SGD: softmax {linear}, mlp:32 {perceptron}");
    assert!((0.82..0.91).contains(&linear), "{linear}");
    assert!(perceptron > linear + 0.05, "{perceptron} against {linear}");
}
