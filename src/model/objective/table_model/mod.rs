//! The built-in model for tables and images: affine layers with rectifiers between them.
//!
//! ```text
//! h₀ = x,  hₖ₊₁ = max(0, hₖ·Wₖ + bₖ),  outputs = h_last·W_last + b_last
//! loss = mean of goal(outputs) + l2/2 · Σ |Wₖ|²
//! ```
//!
//! | name | before the last layer | [`Goal`] |
//! |---|---|---|
//! | `softmax`, `mlp` | nothing, or hidden layers | cross entropy |
//! | `regression` | the same | squared error of a number |
//! | `cnn` | two convolutions, and a hidden layer | cross entropy |
//! | `linear` | nothing | least squares onto the classes |
//! | `logistic` | nothing | logistic loss of one output |
//!
//! A single layer is convex, and starts at zero. Weights are stored with a row per input, so that an input's weights are neighbors.

mod convolution;
mod exact;
mod goal;
mod kernel;
mod layer;
mod pass;
mod probes;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use thiserror::Error;

use self::convolution::{Convolutions, NetworkSizes};
use self::goal::Goal;
use self::layer::Layer;
use super::{
    BatchedProbes, CLIP, Evaluation, Goals, ModelSpec, Objective, PARAMETERS_MAX, Scratch, Split,
    TensorSpec, mean_in_parts,
};
use crate::params::{End, State};
use rumormill_base::sample::KeyedRng;
use rumormill_data::{Dataset, Features, Table};

pub use self::kernel::Sparse;
pub(super) use self::pass::Buffers;

/// A built-in model on a dataset.
#[derive(Clone, Debug)]
pub struct TableModel {
    spec: ModelSpec,
    dataset: Arc<Dataset>,
    convolutions: Option<Convolutions>,
    /// At least one.
    layers: Vec<Layer>,
    l2: f64,
    /// What is added to the outputs of each training row, if anything.
    row_offsets: Vec<f32>,
    /// What is added to the outputs of all training rows, if not the dataset's offsets.
    output_offsets: Option<Vec<f32>>,
}

/// Why a model cannot be built for a dataset.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BuildError {
    /// The logistic model needs exactly two classes.
    #[error("the logistic model needs 2 classes, the data have {0}; use softmax")]
    Classes(usize),
    /// The convolutional model needs square images that can be halved twice.
    #[error(
        "the cnn model needs square images of 16, 20, 24 … pixels a side, the data have {0} \
         features; use mlp:H"
    )]
    Images(usize),
    /// A model that is too large.
    #[error("the model has {0} parameters; at most {PARAMETERS_MAX} are supported")]
    Parameters(usize),
    /// Texts for a model of numbers.
    #[error(
        "the model {0} learns from numbers, the data are texts; name a language model with --weights"
    )]
    Texts(String),
    /// A model of classes for numbers to predict, or the other way round.
    #[error("the model {0} does not fit --task regression, which has the models linear and mlp:H")]
    Goal(String),
    /// Features that cannot be clipped.
    #[error("only a table of up to {CLIPPED_MAX} features can be clipped; leave :clip out")]
    Clip,
    /// A language model without its weights.
    #[error("a language model needs the folder of its weights; name it with --weights")]
    Weights,
    /// The model of a program.
    #[error("only its own program (--program) has this model and its labels")]
    Program,
}

/// An export clips its features with a layer of its own, whose size is the square of their number.
const CLIPPED_MAX: usize = 1024;

/// A table with its features clipped to ±[`CLIP`]. `None` for images, and for very wide tables.
pub fn clipped(mut dataset: Arc<Dataset>) -> Option<Arc<Dataset>> {
    if dataset.features > CLIPPED_MAX || !matches!(dataset.train.features, Features::F32(_)) {
        return None;
    }
    let Dataset { train, test, .. } = Arc::make_mut(&mut dataset);
    for table in [train, test] {
        if let Features::F32(values) = &mut table.features {
            values.mapv_inplace(|value| value.clamp(-CLIP, CLIP));
        }
    }
    Some(dataset)
}

impl TableModel {
    /// The model with this name.
    ///
    /// # Errors
    /// If the model does not fit the data, or is too large.
    pub fn new(spec: &ModelSpec, dataset: Arc<Dataset>) -> Result<TableModel, BuildError> {
        let (hidden, l2) = match spec {
            ModelSpec::Language(_) => return Err(BuildError::Weights),
            _ if matches!(dataset.train.features, Features::Text(_)) => {
                return Err(BuildError::Texts(spec.to_string()));
            }
            _ if matches!(spec, ModelSpec::Regression { .. }) != dataset.target.is_some() => {
                return Err(BuildError::Goal(spec.to_string()));
            }
            ModelSpec::Program { .. } | ModelSpec::Script | ModelSpec::BlackBox => {
                return Err(BuildError::Program);
            }
            ModelSpec::Logistic { .. } if dataset.classes != 2 => {
                return Err(BuildError::Classes(dataset.classes));
            }
            ModelSpec::Cnn => {
                return TableModel::convolutional(dataset, convolution::PUBLISHED)?.checked();
            }
            ModelSpec::Mlp { hidden, l2, .. } | ModelSpec::Regression { hidden, l2, .. } => {
                (&hidden[..], *l2)
            }
            ModelSpec::Linear { l2 } | ModelSpec::Logistic { l2, .. } => (&[][..], *l2),
        };
        let dataset =
            if spec.clips() { clipped(dataset).ok_or(BuildError::Clip)? } else { dataset };
        let mut model = TableModel { spec: spec.clone(), ..TableModel::mlp(dataset, hidden, l2) };
        if let ModelSpec::Logistic { .. } = spec {
            model.layers[0].outputs = 1;
        }
        model.checked()
    }

    /// A network with hidden layers of these sizes, possibly none, and a penalty of `l2/2 · |weights|²`.
    pub fn mlp(dataset: Arc<Dataset>, hidden: &[usize], l2: f64) -> TableModel {
        let layers = layer::stack(0, &[&[dataset.features], hidden, &[dataset.classes]].concat());
        let spec = ModelSpec::Mlp { hidden: hidden.into(), l2, clips: false };
        TableModel {
            spec,
            dataset,
            convolutions: None,
            layers,
            l2,
            row_offsets: Vec::new(),
            output_offsets: None,
        }
    }

    /// The model whose outputs are added to fixed ones, which are given for one training row after the other.
    ///
    /// # Panics
    /// If it has more than one layer.
    pub fn with_row_offsets(self, row_offsets: Vec<f32>) -> TableModel {
        assert_eq!(self.layers.len(), 1, "batched probes add the offsets to the first layer");
        TableModel { row_offsets, ..self }
    }

    /// What is added to the outputs of a training row. It is usually empty.
    fn row_offsets(&self, row: u32) -> &[f32] {
        self.row_offsets.chunks(self.last().outputs).nth(row as usize).unwrap_or_default()
    }

    fn convolutional(dataset: Arc<Dataset>, sizes: NetworkSizes) -> Result<TableModel, BuildError> {
        let Dataset { features, classes, .. } = *dataset;
        let front = Convolutions::new(features, sizes).ok_or(BuildError::Images(features))?;
        let layers = layer::stack(front.end(), &[front.outputs(), sizes.hidden, classes]);
        Ok(TableModel {
            spec: ModelSpec::Cnn,
            dataset,
            convolutions: Some(front),
            layers,
            l2: 0.0,
            row_offsets: Vec::new(),
            output_offsets: None,
        })
    }

    fn checked(self) -> Result<TableModel, BuildError> {
        if self.dim() > PARAMETERS_MAX { Err(BuildError::Parameters(self.dim())) } else { Ok(self) }
    }

    /// The base model of all classifiers, and of the regressions of protocols 15 and 19.
    ///
    /// Weights are uniform within `±sqrt(6 / inputs)` (He) before a rectifier, and `±sqrt(6 / (inputs + outputs))` (Glorot) in the
    /// last layer. Biases are zero.
    ///
    /// With convolutions the limit is `1/sqrt(inputs)`, because the maximum of four values is larger than the values. With He's limits,
    /// the loss on the built-in digits would start at 6.8 instead of ln 10.
    pub fn glorot_base(&self, seed: u64) -> Vec<f32> {
        let mut params = vec![0.0; self.dim()];
        let filters = self.convolutions.iter().flat_map(Convolutions::filters);
        for (index, layer) in filters.chain(&self.layers).enumerate() {
            let square = match self.layers.len() - 1 {
                _ if self.is_exact() => break,
                _ if self.convolutions.is_some() => 1.0 / layer.inputs as f64,
                0 => 0.0,
                last if index == last => 6.0 / (layer.inputs + layer.outputs) as f64,
                _ => 6.0 / layer.inputs as f64,
            };
            let mut rng = KeyedRng::from_seed("rumormill v1 base", seed, index as u64);
            let weights = &mut params[layer.offset..][..layer.inputs * layer.outputs];
            weights.fill_with(|| rng.symmetric(square.sqrt() as f32));
        }
        params
    }

    /// Its name.
    pub fn spec(&self) -> &ModelSpec {
        &self.spec
    }

    /// Its data.
    pub fn dataset(&self) -> &Dataset {
        &self.dataset
    }

    /// Number of parameters.
    pub fn dim(&self) -> usize {
        let lacks_bias = matches!(self.spec, ModelSpec::Logistic { bias: false, .. });
        self.last().end() - usize::from(lacks_bias)
    }

    fn last(&self) -> &Layer {
        &self.layers[self.layers.len() - 1]
    }

    /// Whether it is one of the problems of the optimization literature. Their gradients are [`exact`], and their quality includes the
    /// penalty.
    fn is_exact(&self) -> bool {
        matches!(self.spec, ModelSpec::Linear { .. } | ModelSpec::Logistic { .. })
    }

    fn goal(&self, table: &Table, row: u32) -> Goal {
        let class = || table.labels[row as usize].into();
        match (&self.spec, table.targets.get(row as usize)) {
            (_, Some(target)) => Goal::Number(*target),
            (ModelSpec::Linear { .. }, _) => Goal::UnitVector(class()),
            (ModelSpec::Logistic { .. }, _) => Goal::Sign(class()),
            _ => Goal::Class(class()),
        }
    }

    fn penalty<T: Copy + Into<f64>>(&self, params: &[T]) -> f64 {
        if self.l2 == 0.0 {
            // Avoids 0 · ∞ for a diverging weight. The outputs show the divergence.
            return 0.0;
        }
        let weights = self.layers.iter().flat_map(|layer| layer.weights(params));
        self.l2 / 2.0 * weights.map(|&weight| weight.into().powi(2)).sum::<f64>()
    }
}

impl Objective for TableModel {
    fn step_multiplications(&self, batch: u32) -> u64 {
        let convolutions = self.convolutions.iter().map(Convolutions::multiplications);
        let forward: usize = convolutions.chain(self.layers.iter().map(Layer::len)).sum();
        3 * u64::from(batch) * forward as u64
    }

    fn tensors(&self) -> Vec<TensorSpec> {
        let mut tensors: Vec<_> =
            self.convolutions.iter().flat_map(Convolutions::tensors).collect();
        for (index, layer) in self.layers.iter().enumerate() {
            let prefix = if self.is_exact() { String::new() } else { format!("layer{index}.") };
            tensors.extend(layer::tensors(&prefix, &[layer.inputs, layer.outputs]));
        }
        if let ModelSpec::Logistic { bias, .. } = self.spec {
            // Its weights are a vector.
            tensors[0].shape.pop();
            tensors.truncate(1 + usize::from(bias));
        }
        tensors
    }

    /// A regression's last layer is smaller than [`TableModel::glorot_base`] has it. Otherwise the base model would be a random
    /// function that varies more than the target, and gradient descent removes only a part of it.
    fn base(&self, seed: u64) -> Vec<f32> {
        let mut params = self.glorot_base(seed);
        if self.dataset.target.is_some() {
            params[self.last().offset..].iter_mut().for_each(|weight| *weight /= 8.0);
        }
        params
    }

    fn losses(
        &self,
        state: &State,
        ends: &[Option<End<'_>>],
        batch: &[u32],
        scratch: &mut Scratch,
    ) -> Vec<f64> {
        // Taken out, because the objective borrows the rest.
        let [mut one, mut other] = std::mem::take(&mut scratch.table.ends);
        one.resize(state.layout().dim(), 0.0);
        other.resize(state.layout().dim(), 0.0);
        let mut losses = Vec::with_capacity(ends.len());
        for pair in ends.chunks(2) {
            state.write(pair[0], &mut one);
            if let Some(end) = pair.get(1) {
                state.write(*end, &mut other);
                losses.extend(self.losses_at([&one, &other], batch, scratch));
            } else {
                losses.extend(self.losses_at([&one], batch, scratch));
            }
        }
        scratch.table.ends = [one, other];
        losses
    }

    fn batched_probes(&self) -> Option<&dyn BatchedProbes> {
        Some(self)
    }

    fn grads(&self, state: &State, batch: &[u32], out: &mut [f32], scratch: &mut Scratch) -> f64 {
        state.write(None, out);
        let params: Vec<f64> = out.iter().map(|&weight| weight.into()).collect();
        let mut grads = vec![0.0; params.len()];
        let loss = self.gradient(&params, batch, &mut grads, scratch);
        out.iter_mut().zip(grads).for_each(|(out, grad)| *out = grad as f32);
        loss
    }

    fn quality(&self, state: &State, split: Split, scratch: &mut Scratch) -> Evaluation {
        self.evaluate(&state.to_vec(), split, scratch)
    }

    /// Least squares onto the classes gives no logits that could be adjusted.
    fn goals(&self) -> Option<Goals<'_>> {
        let Table { labels, targets, .. } = &self.dataset.train;
        match self.spec {
            ModelSpec::Regression { .. } => Some(Goals::Targets(targets)),
            ModelSpec::Linear { .. } => None,
            _ => Some(Goals::Classes(labels)),
        }
    }

    /// The penalty was chosen for rows as they come, so it grows with the loss.
    fn balanced(&self, offsets: Vec<f32>, gain: f64) -> Option<Arc<dyn Objective>> {
        let offsets = match (&self.spec, &offsets[..]) {
            (ModelSpec::Logistic { .. }, [first, second]) => vec![second - first],
            _ => offsets,
        };
        Some(Arc::new(TableModel {
            output_offsets: Some(offsets),
            l2: gain * self.l2,
            ..self.clone()
        }))
    }

    fn held_out_rows(&self) -> Option<usize> {
        Some(self.dataset.test.rows())
    }

    fn validation_loss(
        &self,
        state: &State,
        rows: &[u32],
        batch: usize,
        scratch: &mut Scratch,
    ) -> f64 {
        if self.is_exact() || self.convolutions.is_some() {
            return mean_in_parts(rows, batch, |rows| {
                self.losses(state, &[None], rows, scratch)[0]
            });
        }
        self.squared_error(&state.to_vec(), rows, scratch)
    }
}
