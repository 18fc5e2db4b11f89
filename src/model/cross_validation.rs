//! Chooses the model of a table and its penalty, before a run.
//!
//! The candidates are a linear model and one with a hidden layer. Each is trained here by Adam (Kingma and Ba 2015), and
//! evaluated by its loss on training rows that it has not seen. Each class counts equally there, so that a candidate which
//! ignores a rare class loses. The held-out rows take no part in the choice.

use std::sync::Arc;

use crate::objective::{Evaluation, ModelSpec, Objective, Scratch, Split, TableModel, clipped};
use rumormill_base::sample::KeyedRng;
use rumormill_data::{Dataset, Features};

/// Tables with fewer rows are small. They cannot spare rows for early stopping.
pub const SMALL_TABLE: usize = 2000;

/// The trials of a run's creator say nothing with fewer rows, and nothing about a hidden layer with less than one of this many rows.
const TELLING_ROWS: usize = 100;
const TELLING_PART: usize = 4;

/// With more features, a table gets a larger hidden layer.
pub const WIDE: usize = 256;

/// The penalties that are tried, times the table's rows. 1 is the default of scikit-learn's logistic regression.
const PENALTIES: [f64; 5] = [0.1, 0.5, 2.5, 15.0, 100.0];

/// Parts of the rows. Of a small table, each is left out once. Of a large one, only the first.
const FOLDS: usize = 4;

/// Steps with the first penalty, and with each further one, which goes on from the model before.
const FIRST_STEPS: usize = 300;
const FURTHER_STEPS: usize = 50;

/// Maximum number of rows in a step, and in a fold.
const BATCH: usize = 128;
const FOLD_ROWS_MAX: usize = 4000;

/// Maximum work on a candidate, in parameters times rows. It takes about a second.
const WORK_MAX: usize = 3_000_000_000;

/// A model of a member's rows alone sees each row this often, within the fewest and the most steps. Its work is limited, too.
const ALONE_EPOCHS: usize = 20;
const ALONE_STEPS_MIN: usize = 500;
const ALONE_STEPS_MAX: usize = 1000;
const ALONE_WORK_MAX: usize = 5 * WORK_MAX;

/// A hidden layer must lower the loss to this part, on a small and on a large table. Smaller gains are mostly chance.
fn clearly_lower(is_small: bool) -> f64 {
    if is_small { 0.85 } else { 0.97 }
}

/// With a rare class, a hidden layer may even raise the loss by this factor. Each fold lacks a quarter of that class's few
/// rows, and that harms the larger model more.
const RARE_MARGIN: f64 = 1.1;

/// A table has outliers if a feature is this many standard deviations from its mean. Then a hidden layer gets clipped features, unless
/// that raises the loss by this factor.
const OUTLYING: f32 = 6.0;
const CLIP_MARGIN: f64 = 1.1;

/// Whether a hidden layer gets clipped features, if the table has outliers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clipping {
    /// Unless its trial is clearly worse with them.
    ByTrial,
    /// In any case. Normalized steps on small minibatches, as those of SPSA, give a rare large gradient no more weight than any other.
    /// So the error on outliers would grow unchecked.
    Always,
}

/// A model without its penalty.
#[derive(Default)]
struct Shape {
    hidden: Vec<usize>,
    clips: bool,
}

/// The model that suits a table of numbers, and the accuracy or R² that its trial has reached on the held-out rows, if there was one.
pub fn choose(dataset: &Arc<Dataset>, clipping: Clipping, seed: u64) -> (ModelSpec, Option<f64>) {
    let is_small = dataset.train.rows() < SMALL_TABLE;
    let usual_l2 = if is_small { 1.0 / dataset.train.rows() as f64 } else { 0.0 };
    let margin = if has_rare_class(dataset) { RARE_MARGIN } else { clearly_lower(is_small) };
    let (shape, trial) = best_model(dataset, margin, clipping, seed);
    let spec = spec(dataset, shape, trial.as_ref().map_or(usual_l2, |trial| trial.l2));
    let score = |trial: Trial| {
        let model = TableModel::new(&spec, Arc::clone(dataset)).ok()?;
        Some(model.evaluate(&trial.params, Split::Test, &mut Scratch::default()).accuracy)
    };
    let score = trial.and_then(score);
    (spec, score)
}

/// The model for members that have `rows` rows together, of which this dataset has a part. A small part, or one that lacks classes,
/// cannot show what a hidden layer would learn from all rows, so these get one. A class that is rare here need not be so in the run.
pub fn choose_for(dataset: &Arc<Dataset>, rows: usize, clipping: Clipping, seed: u64) -> ModelSpec {
    let own = dataset.train.rows();
    let has_one_class = dataset.has_one_class();
    let is_small_part =
        (own < SMALL_TABLE && rows >= SMALL_TABLE) || TELLING_PART * own < rows.min(SMALL_TABLE);
    let margin = if is_small_part { f64::INFINITY } else { clearly_lower(own < SMALL_TABLE) };
    let (shape, trial) = match has_one_class || own < TELLING_ROWS.min(rows / 2) {
        true => (Shape { hidden: usual_hidden(dataset), clips: false }, None),
        false => best_model(dataset, margin, clipping, seed),
    };
    let usual_penalty = f64::from(rows < SMALL_TABLE || dataset.features <= WIDE);
    spec(dataset, shape, trial.map_or(usual_penalty, |trial| trial.l2 * own as f64) / rows as f64)
}

/// The better model, and its trial. A hidden layer must lower the loss to the part `margin`.
fn best_model(
    dataset: &Arc<Dataset>,
    margin: f64,
    clipping: Clipping,
    seed: u64,
) -> (Shape, Option<Trial>) {
    let (shape, deep) = best_deep_model(dataset, clipping, seed);
    match deep {
        None if dataset.train.rows() >= SMALL_TABLE || margin.is_infinite() => (shape, None),
        deep => match (best_penalty(dataset, &[], seed), deep) {
            (Some(linear), Some(deep)) if deep.loss < margin * linear.loss => (shape, Some(deep)),
            (linear, _) => (Shape::default(), linear),
        },
    }
}

/// The better model with a hidden layer, and its trial.
fn best_deep_model(
    dataset: &Arc<Dataset>,
    clipping: Clipping,
    seed: u64,
) -> (Shape, Option<Trial>) {
    let hidden = usual_hidden(dataset);
    let plain = best_penalty(dataset, &hidden, seed);
    let has_outliers = matches!(&dataset.train.features, Features::F32(all) if all.iter().any(|value| value.abs() > OUTLYING));
    let clipped = (has_outliers && plain.is_some()).then(|| clipped(Arc::clone(dataset))).flatten();
    match (clipped.and_then(|clipped| best_penalty(&clipped, &hidden, seed)), plain) {
        (Some(clipped), Some(plain))
            if clipping == Clipping::Always || clipped.loss < CLIP_MARGIN * plain.loss =>
        {
            (Shape { hidden, clips: true }, Some(clipped))
        }
        (_, plain) => (Shape { hidden, clips: false }, plain),
    }
}

fn usual_hidden(dataset: &Dataset) -> Vec<usize> {
    vec![if dataset.features > WIDE { 128 } else { 64 }]
}

fn spec(dataset: &Dataset, Shape { hidden, clips }: Shape, l2: f64) -> ModelSpec {
    // People read it in the model's name.
    let l2 = format!("{l2:.1e}").parse().expect("a number was written");
    match dataset.target {
        Some(_) => ModelSpec::Regression { hidden, l2, clips },
        None => ModelSpec::Mlp { hidden, l2, clips },
    }
}

/// The held-out quality of the model that [`choose`] takes, after training on all training rows. `None` if that takes more than seconds.
pub fn train_alone(dataset: &Dataset, seed: u64) -> Option<Evaluation> {
    let dataset = &Arc::new(Dataset { logit_offsets: Vec::new(), ..dataset.clone() });
    let model =
        TableModel::new(&choose(dataset, Clipping::ByTrial, seed).0, Arc::clone(dataset)).ok()?;
    let rows = KeyedRng::from_seed("rumormill v20 alone", seed, 0)
        .permutation(dataset.train.rows() as u32);
    let steps = (ALONE_EPOCHS * rows.len() / BATCH).clamp(ALONE_STEPS_MIN, ALONE_STEPS_MAX);
    if model.dim() * rows.len().min(BATCH) * steps > ALONE_WORK_MAX {
        return None;
    }
    let mut params: Vec<f64> = model.base(seed).into_iter().map(f64::from).collect();
    let rate =
        if model.spec().has_hidden_layers() { 0.1 / (dataset.features as f64).sqrt() } else { 0.1 };
    adam(&model, &mut params, &rows, steps, rate);
    let params = Vec::from_iter(params.iter().map(|param| *param as f32));
    Some(model.evaluate(&params, Split::Test, &mut Scratch::default()))
}

/// Whether a class has less than a tenth of the rows of the largest one.
fn has_rare_class(dataset: &Dataset) -> bool {
    let mut rows = vec![0; dataset.classes];
    dataset.train.labels.iter().for_each(|class| rows[usize::from(*class)] += 1);
    let most = rows.iter().copied().max().unwrap_or(0);
    rows.iter().any(|rows| 10 * rows < most)
}

/// A penalty, and the sum of the folds' losses with it.
struct Trial {
    l2: f64,
    loss: f64,
    /// The model of the last fold.
    params: Vec<f32>,
}

/// The best penalty for a model. `None` if there are too few rows, or if it would take too long.
fn best_penalty(dataset: &Arc<Dataset>, hidden: &[usize], seed: u64) -> Option<Trial> {
    let rows = dataset.train.rows();
    let model = TableModel::mlp(Arc::clone(dataset), hidden, 0.0);
    let parameters: usize = model.dim();
    let folds = if rows < SMALL_TABLE { FOLDS } else { 1 };
    let work = parameters * rows.min(BATCH) * (FIRST_STEPS + FURTHER_STEPS * (PENALTIES.len() - 1));
    // All candidates must be evaluated on the same rows.
    if work * folds > WORK_MAX || rows < 4 * FOLDS {
        return None;
    }
    let trial = |penalty: &f64| Trial { l2: penalty / rows as f64, loss: 0.0, params: Vec::new() };
    let mut trials: Vec<Trial> = PENALTIES.iter().map(trial).collect();
    let mut order = KeyedRng::from_seed("rumormill v17 folds", seed, 0).permutation(rows as u32);
    let fold_rows = (rows / FOLDS).min(FOLD_ROWS_MAX);
    for _ in rumormill_base::progress::through("the folds", 0..folds) {
        let (unseen, seen) = order.split_at(fold_rows);
        let mut params: Vec<f64> = model.base(seed).into_iter().map(f64::from).collect();
        for (index, trial) in trials.iter_mut().enumerate() {
            let penalized = TableModel::mlp(Arc::clone(dataset), hidden, trial.l2);
            let rate = if hidden.is_empty() { 0.1 } else { 0.03 };
            adam(
                &penalized,
                &mut params,
                seen,
                if index == 0 { FIRST_STEPS } else { FURTHER_STEPS },
                rate,
            );
            trial.params = params.iter().map(|param| *param as f32).collect();
            trial.loss += balanced_loss(&model, &trial.params, unseen, &dataset.train.labels);
        }
        order.rotate_left(fold_rows);
    }
    trials
        .into_iter()
        .filter(|trial| trial.loss.is_finite())
        .min_by(|a, b| a.loss.total_cmp(&b.loss))
}

/// The sum of the classes' mean losses over these rows. Numbers to predict are one class.
fn balanced_loss(model: &TableModel, params: &[f32], rows: &[u32], labels: &[u16]) -> f64 {
    let (mut rows, mut scratch) = (rows.to_vec(), Scratch::default());
    rows.sort_by_key(|row| labels[*row as usize]);
    let classes = rows.chunk_by(|a, b| labels[*a as usize] == labels[*b as usize]);
    classes.map(|rows| model.squared_error(params, rows, &mut scratch)).sum()
}

/// Trains on these rows. The learning rate falls linearly to zero.
fn adam(model: &TableModel, params: &mut [f64], rows: &[u32], steps: usize, rate: f64) {
    const BETA_1: f64 = 0.9;
    const BETA_2: f64 = 0.99;
    let (mut scratch, mut grads) = (Scratch::default(), vec![0.0; params.len()]);
    let mut moments = vec![[0.0_f64; 2]; params.len()];
    let mut endless = rows.iter().copied().cycle();
    for step in 0..steps {
        let batch: Vec<u32> = endless.by_ref().take(rows.len().min(BATCH)).collect();
        model.gradient(params, &batch, &mut grads, &mut scratch);
        let weights = [BETA_1, BETA_2].map(|kept| 1.0 - kept.powi(step as i32 + 1));
        let rate = rate * (1.0 - step as f64 / steps as f64) * weights[1].sqrt() / weights[0];
        for ((param, grad), [mean, square]) in params.iter_mut().zip(&grads).zip(&mut moments) {
            *mean += (1.0 - BETA_1) * (grad - *mean);
            *square += (1.0 - BETA_2) * (grad * grad - *square);
            *param -= rate * *mean / (square.sqrt() + 1e-8);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rumormill_data::file::Found;
    use rumormill_data::source::{Content, DataSource};

    /// The choice for 300 points in a square. `class` also gets a random number.
    fn chosen(class: fn([f32; 3]) -> bool) -> (bool, f64) {
        let mut rng = KeyedRng::from_seed("points", 1, 0);
        let row = |_| {
            let [x, y, noise] = [(); 3].map(|()| rng.symmetric(1.0));
            format!("{x},{y},{}\n", u8::from(class([x, y, noise])))
        };
        let text: String = (0..300).map(row).collect();
        let (content, columns) = (Content::Classes, Default::default());
        let source =
            DataSource { data: "points.csv".into(), test: None, format: None, content, columns };
        let dataset = source.load(&|_| Ok(Found::bytes(text.clone().into_bytes()))).unwrap();
        let ModelSpec::Mlp { hidden, l2, .. } = choose(&Arc::new(dataset), Clipping::ByTrial, 1).0
        else {
            panic!("classes")
        };
        (!hidden.is_empty(), l2)
    }

    #[test]
    fn only_a_curved_border_gets_a_hidden_layer() {
        assert!(chosen(|[x, y, _]| x * y > 0.0).0);
        assert!(!chosen(|[x, y, noise]| x + y > noise).0);
    }

    #[test]
    fn a_hidden_layer_gets_clipped_features_only_if_there_are_outliers() {
        let clips = |far: f64| {
            let row = |row: u32| {
                let [x, y] =
                    [2.0, 3.0].map(|of: f64| 2.0 * (f64::from(row) * of.sqrt()).fract() - 1.0);
                format!("{},{y},{}\n", if row.is_multiple_of(37) { far * x } else { x }, x * y + x)
            };
            let text: String = (0..600).map(row).collect();
            let raw = rumormill_data::tabular::parse(text.as_bytes(), false, &Default::default())
                .unwrap();
            choose(
                &Arc::new(Dataset::with_targets("points", raw, None).unwrap()),
                Clipping::ByTrial,
                1,
            )
            .0
            .clips()
        };
        assert_eq!([1.0, 10.0].map(clips), [false, true]);
    }

    #[test]
    fn noisy_labels_get_a_larger_penalty() {
        assert!(chosen(|[x, _, noise]| x > 9.0 * noise).1 > 10.0 * chosen(|[x, ..]| x > 0.0).1);
    }
}
