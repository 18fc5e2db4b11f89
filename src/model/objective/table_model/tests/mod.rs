mod linear;
mod logistic;
mod mlp;

use super::*;

fn named(name: &str, dataset: Arc<Dataset>) -> TableModel {
    TableModel::new(&name.parse().unwrap(), dataset).unwrap()
}

#[test]
fn models_that_do_not_fit_the_data_are_refused() {
    let raw = crate::data::tabular::parse(b"1,2,a\n1,3,b\n4,1,c\n", false, &Default::default());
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
    let raw = crate::data::tabular::parse(rows.as_bytes(), false, &Default::default()).unwrap();
    let dataset = Arc::new(Dataset::with_targets("line", raw, None).unwrap());
    let model = TableModel::new(&"regression".parse().unwrap(), Arc::clone(&dataset)).unwrap();
    let (mut params, mut grads) = (vec![0.0; 2], vec![0.0; 2]);
    let rows: Vec<u32> = (0..dataset.train.rows() as u32).collect();
    let mut scratch = Scratch::default();
    for _ in 0..100 {
        model.gradient(&params, &rows, &mut grads, &mut scratch);
        params.iter_mut().zip(&grads).for_each(|(param, grad)| *param -= 0.3 * grad);
    }
    let params: Vec<f32> = params.iter().map(|&param| param as f32).collect();
    let Evaluation { loss, accuracy, .. } = model.evaluate(&params, Split::Test, &mut scratch);
    assert!(loss < 1e-6 && accuracy > 0.999_99, "{loss} {accuracy}");
}
