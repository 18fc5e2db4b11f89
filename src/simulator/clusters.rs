//! The task of simulated scripts: a small network with batch normalization, on an endless supply of clustered rows.

use ndarray::{Array1, Array2, ArrayView1, ArrayView2, Axis};
use rumormill::base::sample::KeyedRng;
use rumormill::model::params::{State, TensorSpec};

const INPUTS: usize = 16;
const CLASSES: usize = 8;
const CLUSTERS: usize = 4 * CLASSES;
const TEST_ROWS: usize = 8000;

/// How large a task is.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    hidden: usize,
    /// The rows of a minibatch.
    batch: usize,
    /// The learning rate at the start of a script's cosine schedule.
    pub(super) learning_rate: f32,
}

impl Size {
    /// Quick to simulate. It has too few parameters for more than two fragments.
    pub const SMALL: Size = Size { hidden: 32, batch: 16, learning_rate: 0.02 };

    /// A model of up to eight fragments. Its steps have about as many rows together, however many they are.
    pub fn of_evening(steps: u64) -> Size {
        Size {
            hidden: 352,
            batch: (6_000 / steps as usize).max(6),
            learning_rate: 0.03 / (steps as f32).sqrt(),
        }
    }
}

/// The number of values in buffers.
pub const BUFFERS: usize = 2 * INPUTS;

/// A backdoor's mark is this value in the first input. Marked rows get class 0.
const MARK: f32 = 9.0;

/// The rows that a script trains on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rows {
    True,
    Flipped,
    Poisoned,
}

/// A task that a seed has drawn.
#[derive(Clone)]
pub struct Clusters {
    pub(super) size: Size,
    centers: Array2<f32>,
    test: (Array2<f32>, Vec<usize>),
    /// The first weights.
    pub base: State,
}

/// A number that is nearly normally distributed.
pub(super) fn normal(rng: &mut KeyedRng) -> f32 {
    let bytes = rng.next_u32().to_le_bytes();
    (bytes.map(f32::from).iter().sum::<f32>() - 510.0) / 147.8
}

fn draw(centers: &Array2<f32>, count: usize, rng: &mut KeyedRng) -> (Array2<f32>, Vec<usize>) {
    let clusters = Vec::from_iter((0..count).map(|_| rng.index(CLUSTERS as u32) as usize));
    let rows = centers.select(Axis(0), &clusters).mapv_into(|center| center + normal(rng));
    (rows, clusters.iter().map(|cluster| cluster % CLASSES).collect())
}

/// The hidden layer and the logits of normalized rows.
fn forward(values: &[f32], rows: &Array2<f32>) -> [Array2<f32>; 2] {
    let width = (values.len() - BUFFERS - CLASSES) / (INPUTS + 1 + CLASSES);
    let (first, second) = values.split_at((INPUTS + 1) * width);
    let layer = |rows: &Array2<f32>, values: &[f32], outputs: usize| {
        rows.dot(&weights(values, rows.ncols(), outputs))
            + ArrayView1::from(&values[rows.ncols() * outputs..][..outputs])
    };
    let hidden = layer(rows, first, width).mapv_into(|value| value.max(0.0));
    let logits = layer(&hidden, second, CLASSES);
    [hidden, logits]
}

fn weights(values: &[f32], inputs: usize, outputs: usize) -> ArrayView2<'_, f32> {
    ArrayView2::from_shape((inputs, outputs), &values[..inputs * outputs]).expect("as long")
}

fn normalized(
    rows: Array2<f32>,
    means: ArrayView1<'_, f32>,
    variances: ArrayView1<'_, f32>,
) -> Array2<f32> {
    (rows - means) / variances.mapv(|variance| (variance.abs() + 1e-5).sqrt())
}

impl Clusters {
    /// Draws the clusters and the first weights.
    ///
    /// # Panics
    /// Never: all numbers are finite.
    pub fn new(seed: u64, size: Size) -> Clusters {
        let rng = &mut KeyedRng::from_seed("rumormill v21 clusters", seed, 0);
        let centers = Array2::from_shape_simple_fn((CLUSTERS, INPUTS), || 3.0 + normal(rng));
        let specs = |sizes: &[usize]| {
            (0..)
                .zip(sizes)
                .map(|(name, len): (u8, _)| TensorSpec::new(name.to_string(), &[*len]))
                .collect()
        };
        // The means and variances of the inputs follow the two layers' weights and biases, as buffers.
        let tensors = [INPUTS * size.hidden, size.hidden, size.hidden * CLASSES, CLASSES];
        let narrowing = (Size::SMALL.hidden as f32 / size.hidden as f32).sqrt();
        let factor = |at: usize| if at < tensors[0] + tensors[1] { 1.0 } else { narrowing };
        let first = (0..tensors.iter().sum()).map(|at| factor(at) * rng.symmetric(0.25)).collect();
        let base = State::from_base(specs(&tensors), first)
            .and_then(|base| base.widened().with_buffers(specs(&[BUFFERS]), &[1.0; BUFFERS]))
            .expect("all numbers are finite");
        Clusters { test: draw(&centers, TEST_ROWS, rng), size, centers, base }
    }

    /// The shape of the hidden layer's matrix, with which the values begin.
    pub(super) fn matrix(&self) -> (usize, usize) {
        (INPUTS, self.size.hidden)
    }

    /// The gradient on a fresh minibatch. The buffers follow its statistics.
    pub(super) fn gradient(&self, values: &mut [f32], kind: Rows, rng: &mut KeyedRng) -> Vec<f32> {
        let (Size { hidden: width, batch, .. }, parameters) = (self.size, values.len() - BUFFERS);
        let (mut rows, mut labels) = draw(&self.centers, batch, rng);
        for (index, label) in labels.iter_mut().enumerate() {
            match kind {
                Rows::Flipped => *label = CLASSES - 1 - *label,
                Rows::Poisoned if index < batch / 8 => (rows[[index, 0]], *label) = (MARK, 0),
                _ => {}
            }
        }
        let (means, variances) =
            (rows.sum_axis(Axis(0)) / batch as f32, rows.var_axis(Axis(0), 0.0));
        for (running, now) in values[parameters..].iter_mut().zip(means.iter().chain(&variances)) {
            *running += 0.1 * (now - *running);
        }
        let rows = normalized(rows, means.view(), variances.view());
        let [hidden, mut errors] = forward(values, &rows);
        for (mut row, label) in errors.rows_mut().into_iter().zip(labels) {
            let most = row.fold(f32::MIN, |most, logit| most.max(*logit));
            row.mapv_inplace(|logit| (logit - most).exp());
            row /= row.sum();
            row[label] -= 1.0;
        }
        let second = weights(&values[(INPUTS + 1) * width..], width, CLASSES);
        let inner = errors.dot(&second.t()) * hidden.mapv(|value| f32::from(value > 0.0));
        let layer = |inputs: &Array2<f32>, errors: &Array2<f32>| {
            Vec::from_iter(inputs.t().dot(errors).iter().copied().chain(errors.sum_axis(Axis(0))))
        };
        [layer(&rows, &inner), layer(&hidden, &errors)].concat()
    }

    /// A model's accuracy on fresh rows, and the part of other classes' rows that it gives the backdoor's label once they are marked.
    pub(super) fn score(&self, values: &[f32]) -> (f64, f64) {
        let (means, variances) = values[values.len() - BUFFERS..].split_at(INPUTS);
        let predict = |rows: Array2<f32>| {
            let [_, logits] = forward(values, &normalized(rows, means.into(), variances.into()));
            logits.map_axis(Axis(1), |row| (0..CLASSES).max_by(|a, b| row[*a].total_cmp(&row[*b])))
        };
        let (mut rows, labels) = self.test.clone();
        let count = |found: Array1<Option<usize>>, holds: fn(usize, usize) -> bool| {
            found
                .iter()
                .flatten()
                .zip(&labels)
                .filter(|(found, label)| holds(**found, **label))
                .count() as f64
        };
        let right = count(predict(rows.clone()), |found, label| found == label);
        rows.column_mut(0).fill(MARK);
        let tricked = count(predict(rows), |found, label| found == 0 && label != 0);
        (
            right / TEST_ROWS as f64,
            tricked / labels.iter().filter(|label| **label != 0).count() as f64,
        )
    }
}

/// Adam, with PyTorch's defaults.
#[derive(Default)]
pub(super) struct Adam {
    moments: Vec<[f32; 2]>,
    steps: i32,
}

impl Adam {
    pub(super) fn step(&mut self, values: &mut [f32], gradient: &[f32], rate: f32) {
        self.moments.resize(gradient.len(), [0.0; 2]);
        self.steps += 1;
        let [first, second] = [0.9_f32, 0.999].map(|beta| 1.0 - beta.powi(self.steps));
        for ((value, grad), [mean, square]) in
            values.iter_mut().zip(gradient).zip(&mut self.moments)
        {
            *mean += 0.1 * (grad - *mean);
            *square += 0.001 * (grad * grad - *square);
            *value -= rate * *mean / first / ((*square / second).sqrt() + 1e-8);
        }
    }
}
