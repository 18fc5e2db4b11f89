mod linear;
mod logistic;
mod mlp;

use super::convolution::tests::slow_convolutions;
use super::*;
use rumormill_data::digits;

fn named(name: &str, dataset: Arc<Dataset>) -> TableModel {
    TableModel::new(&name.parse().unwrap(), dataset).unwrap()
}

pub(super) fn some_digits() -> Arc<Dataset> {
    let (train, test) = (digits::table(1, 0, 600), digits::table(1, 1, 300));
    Arc::new(Dataset::assemble("some digits", train, Some(test)).unwrap())
}

/// Rows of three classes, which are also the held-out ones.
pub(super) fn three_classes(features: Features, labels: Vec<u16>) -> Arc<Dataset> {
    let table = Table { features, labels, targets: Vec::new() };
    Arc::new(Dataset {
        name: "three classes".to_owned(),
        features: table.features.columns(),
        classes: 3,
        class_names: ["a", "b", "c"].map(str::to_owned).to_vec(),
        columns: Vec::new(),
        target: None,
        logit_offsets: Vec::new(),
        head: Default::default(),
        notes: Vec::new(),
        train: table.clone(),
        test: table,
    })
}

pub(super) fn narrow(params: &[f64]) -> Vec<f32> {
    params.iter().map(|&param| param as f32).collect()
}

/// The outputs for a training row straight from the formula, in `f64`.
fn slow_outputs(model: &TableModel, params: &[f64], row: usize) -> Vec<f64> {
    let mut features = vec![0.0; model.dataset.features];
    model.dataset.train.features.write_row(row, &mut features);
    let mut values: Vec<f64> = features.into_iter().map(f64::from).collect();
    if let Some(convolutions) = &model.convolutions {
        values = slow_convolutions(convolutions, params, values);
    }
    for (index, layer) in model.layers.iter().enumerate() {
        if index > 0 {
            values.iter_mut().for_each(|h| *h = h.max(0.0));
        }
        let (weights, bias) = params[layer.offset..].split_at(layer.inputs * layer.outputs);
        let output = |to: usize| {
            let products = values.iter().zip(weights[to..].iter().step_by(layer.outputs));
            bias.get(to).unwrap_or(&0.0) + products.map(|(x, weight)| x * weight).sum::<f64>()
        };
        values = (0..layer.outputs).map(output).collect();
    }
    values
}

/// The mean loss of a classifier straight from the formula, in `f64`.
pub(super) fn slow_loss(model: &TableModel, params: &[f64], batch: &[u32]) -> f64 {
    let loss = |&row: &u32| {
        let outputs = slow_outputs(model, params, row as usize);
        let class = usize::from(model.dataset.train.labels[row as usize]);
        let error = |index: usize| outputs[index] - f64::from(index == class);
        match model.spec {
            ModelSpec::Linear { .. } => {
                (0..outputs.len()).map(|index| error(index).powi(2) / 2.0).sum()
            }
            ModelSpec::Logistic { .. } => {
                (1.0 + ((1.0 - 2.0 * class as f64) * outputs[0]).exp()).ln()
            }
            _ => outputs.iter().map(|logit| logit.exp()).sum::<f64>().ln() - outputs[class],
        }
    };
    let weights = model.layers.iter().flat_map(|layer| layer.weights(params));
    let penalty = model.l2 / 2.0 * weights.map(|weight| weight * weight).sum::<f64>();
    batch.iter().map(loss).sum::<f64>() / batch.len() as f64 + penalty
}

/// The central difference of [`slow_loss`] by one parameter, over `±step`.
pub(super) fn difference(
    model: &TableModel,
    params: &[f64],
    batch: &[u32],
    place: usize,
    step: f64,
) -> f64 {
    let loss_at = |by: f64| {
        let mut params = params.to_vec();
        params[place] += by;
        slow_loss(model, &params, batch)
    };
    (loss_at(step) - loss_at(-step)) / (2.0 * step)
}

#[test]
fn models_that_do_not_fit_the_data_are_refused() {
    let raw = rumormill_data::tabular::parse(b"1,2,a\n1,3,b\n4,1,c\n", false, &Default::default());
    let raw = raw.unwrap();
    let dataset = Arc::new(Dataset::assemble("three", raw.clone(), Some(raw)).unwrap());
    let error = |model: &str| TableModel::new(&model.parse().unwrap(), dataset.clone()).err();
    assert_eq!(error("logistic:1:no-bias"), Some(BuildError::Classes(3)));
    assert_eq!(error("cnn"), Some(BuildError::Images(2)));
    assert_eq!(error("linear:1"), None);
    assert_eq!(error("regression"), Some(BuildError::Goal("regression".into())));
}

/// scikit-learn's `LinearRegression` finds the same line: R² is 1.
#[test]
fn numbers_are_predicted() {
    let rows: String = (0..50).map(|x| format!("{x},{}\n", 3 * x + 7)).collect();
    let raw = rumormill_data::tabular::parse(rows.as_bytes(), false, &Default::default()).unwrap();
    let dataset = Arc::new(Dataset::with_targets("line", raw, None).unwrap());
    let model = TableModel::new(&"regression".parse().unwrap(), Arc::clone(&dataset)).unwrap();
    let (mut params, mut grads) = (vec![0.0; 2], vec![0.0; 2]);
    let rows: Vec<u32> = (0..dataset.train.rows() as u32).collect();
    let mut scratch = Scratch::default();
    for _ in 0..100 {
        model.gradient(&params, &rows, &mut grads, &mut scratch);
        params.iter_mut().zip(&grads).for_each(|(param, grad)| *param -= 0.3 * grad);
    }
    let params = narrow(&params);
    let Evaluation { loss, accuracy, .. } = model.evaluate(&params, Split::Test, &mut scratch);
    assert!(loss < 1e-6 && accuracy > 0.999_99, "{loss} {accuracy}");
}
