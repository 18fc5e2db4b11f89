//! Objectives: what a probe measures.
//!
//! An [`Objective`] holds the data and computes a loss from parameters. The protocol never calls it. The protocol asks
//! for slopes and gets numbers. These need not agree between machines to the last bit, because they depend on the
//! platform's `exp` and matrix product. The base model must agree. So [`Objective::base`] uses no mathematical function
//! except `sqrt`.
//!
//! A node that only runs the model forward takes differences of [`Objective::losses`]. A node that also runs it
//! backward takes [`Objective::slopes`]. The vector algorithms take [`Objective::gradient`] of the same loss in `f64`,
//! and their step sizes from [`Objective::curvature`].
//!
//! A loss that is not finite is returned like any other value.

use std::any::Any;
use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;

use crate::data::{Dataset, Features, Table};
use crate::objective::language::{LanguageSpec, LanguageSpecError};
pub use crate::params::TensorSpec;
use crate::params::{End, Mark, State, Update};

mod cnn;
mod confusion;
pub mod device;
mod goal;
mod kernel;
pub mod language;
mod layer;
mod linear;
mod logistic;
mod mlp;
pub mod reward;
mod spectrum;

pub use cnn::Cnn;
pub use confusion::Confusion;
pub use linear::Linear;
pub use logistic::Logistic;
pub use mlp::Mlp;

/// A model on a data set: the losses of a minibatch, and the quality over a whole table.
pub trait Objective: Send + Sync {
    /// The tensors of the model, in the order of the flat parameters.
    fn tensors(&self) -> Vec<TensorSpec>;

    /// The initial parameters: the same for the same seed on every platform.
    fn base(&self, seed: u64) -> Vec<f32>;

    /// The mean losses over a minibatch at two parameter vectors, `plus` and `minus`.
    ///
    /// `batch` holds rows of the training table. Nothing is allocated once `scratch` has served a
    /// probe of this objective.
    ///
    /// # Panics
    /// If a vector is not as long as the tensors together, the batch is empty or a row too large.
    fn loss_pair(
        &self,
        plus: &[f32],
        minus: &[f32],
        batch: &[u32],
        scratch: &mut Scratch,
    ) -> (f64, f64);

    /// Loss and accuracy over all rows of a table.
    ///
    /// # Panics
    /// If `params` is not as long as the tensors together.
    fn evaluate(&self, params: &[f32], split: Split, scratch: &mut Scratch) -> Evaluation;

    /// The mean losses over a minibatch at a state (`None`) and at ends of probes around it.
    ///
    /// # Panics
    /// As [`Objective::loss_pair`].
    fn losses(
        &self,
        state: &State,
        ends: &[Option<End<'_>>],
        batch: &[u32],
        scratch: &mut Scratch,
    ) -> Vec<f64> {
        // Taken out, because the objective borrows the rest.
        let [mut one, mut other] = std::mem::take(&mut scratch.ends);
        one.resize(state.layout().dim(), 0.0);
        other.resize(state.layout().dim(), 0.0);
        let mut losses = Vec::with_capacity(ends.len() + 1);
        for pair in ends.chunks(2) {
            state.write(pair[0], &mut one);
            if let Some(end) = pair.get(1) {
                state.write(*end, &mut other);
            }
            let (first, second) = self.loss_pair(&one, &other, batch, scratch);
            losses.extend([first, second]);
        }
        losses.truncate(ends.len());
        scratch.ends = [one, other];
        losses
    }

    /// The mean loss over rows of the training table at a state, and its gradient. The gradient by all trained
    /// parameters is written to `out`, in the order of the flat parameters.
    ///
    /// # Panics
    /// As [`Objective::gradient`].
    fn slopes(&self, state: &State, batch: &[u32], out: &mut [f32], scratch: &mut Scratch) -> f64 {
        state.write(None, out);
        let params: Vec<f64> = out.iter().map(|&weight| weight.into()).collect();
        let mut slopes = vec![0.0; params.len()];
        let loss = self.gradient(&params, batch, &mut slopes, scratch);
        out.iter_mut().zip(slopes).for_each(|(out, slope)| *out = slope as f32);
        loss
    }

    /// An upper estimate of the bytes that [`Objective::slopes`] needs in addition to the state, for a minibatch of
    /// `batch` rows. It includes the gradient itself. It is zero if the amount does not matter.
    fn slopes_memory(&self, batch: usize) -> usize {
        let _ = batch;
        0
    }

    /// Tells the objective that updates were applied to a state with the mark `before`, which is now `state`. If the
    /// objective keeps a copy of the state elsewhere, it can update the copy. Without this call, it makes the copy
    /// anew.
    fn applied(&self, before: &Mark, updates: &[Update], state: &State, scratch: &mut Scratch) {
        let _ = (before, updates, state, scratch);
    }

    /// [`Objective::evaluate`] at a state.
    fn quality(&self, state: &State, split: Split, scratch: &mut Scratch) -> Evaluation {
        let [mut view, other] = std::mem::take(&mut scratch.ends);
        view.resize(state.layout().dim(), 0.0);
        state.write(None, &mut view);
        let evaluation = self.evaluate(&view, split, scratch);
        scratch.ends = [view, other];
        evaluation
    }

    /// The mean loss over many rows of the training table, without what only training adds, such as a penalty. At most
    /// `batch` rows are computed at a time.
    fn validation_loss(
        &self,
        state: &State,
        rows: &[u32],
        batch: usize,
        scratch: &mut Scratch,
    ) -> f64 {
        let sum = |rows: &[u32]| self.losses(state, &[None], rows, scratch)[0] * rows.len() as f64;
        rows.chunks(batch).map(sum).sum::<f64>() / rows.len() as f64
    }

    /// A hash of everything that the losses depend on, except parameters and data: weights that are not trained, and a
    /// tokenizer. `None` if there is nothing else.
    fn fixed_hash(&self) -> Option<[u8; 32]> {
        None
    }

    /// The same model with class `c` called `C − 1 − c` in training. A node that flips labels learns from it. `None` if
    /// the model can be built from data with flipped labels instead.
    fn with_flipped_labels(&self) -> Option<Arc<dyn Objective>> {
        None
    }

    /// Number of rows of the training table, if the objective cuts the data into rows of its own. Running text becomes
    /// blocks of tokens. `None`: the rows are those of the data set.
    fn training_rows(&self) -> Option<usize> {
        None
    }

    /// Number of held-out rows, if a [`Split::Glance`] has only some of them.
    fn held_out_rows(&self) -> Option<usize> {
        None
    }

    /// The minibatch of a member in a round, which has drawn these rows. Models that learn from rewards write it
    /// themselves, with random numbers from `seed`.
    fn minibatch(
        &self,
        state: &State,
        rows: &[u32],
        seed: u64,
        scratch: &mut Scratch,
    ) -> Minibatch {
        let _ = (state, rows, seed, scratch);
        Minibatch::Drawn
    }

    /// Whether the slopes of its parameters differ by orders of magnitude. Local steps are divided by their sizes then.
    fn is_uneven(&self) -> bool {
        false
    }

    /// The part of the usual step that suits these rows, from 0 to 1. It is below 1 if they say little about the best
    /// direction.
    fn step_share(&self) -> f64 {
        1.0
    }

    /// Whether [`Objective::gradient`] exists.
    fn is_differentiable(&self) -> bool {
        true
    }

    /// Why the objective can compute nothing any more, if that is so. Its losses are NaN then.
    fn failure(&self) -> Option<String> {
        None
    }

    /// Tells the objective the model that counts at the end.
    fn finish(&self, state: &State) {
        let _ = state;
    }

    /// Notes for the user about the data as the model sees them, one per line.
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }

    /// The mean loss over rows of the training table, and its gradient, written to `out`.
    ///
    /// The loss is in nats and includes the model's penalty. Where a rectifier has no derivative, that of its flat side
    /// is taken. [`Logistic`] and [`Linear`] compute in `f64` throughout, so that an optimum can be approached to the
    /// last digits. The others compute in `f32` and add up blocks of rows in `f64`. A language model's sums are in
    /// `f32`, too.
    ///
    /// # Panics
    /// If `params` or `out` is not as long as the tensors together, the batch is empty or a row too
    /// large.
    fn gradient(
        &self,
        params: &[f64],
        batch: &[u32],
        out: &mut [f64],
        scratch: &mut Scratch,
    ) -> f64;

    /// Strong convexity μ ≥ 0 and smoothness L of the mean loss over rows of the training table.
    ///
    /// The pair brackets the eigenvalues of the Hessian at all parameters, so `1/L` is a safe step.
    /// μ is 0 where some parameter has no penalty. `None` if the loss is not convex.
    ///
    /// # Panics
    /// If there are no rows, or one is too large.
    fn curvature(&self, rows: &[u32], scratch: &mut Scratch) -> Option<(f64, f64)>;
}

/// What a member measures on in a round.
#[derive(Clone)]
pub enum Minibatch {
    /// The rows that it has drawn.
    Drawn,
    /// All training rows of this objective. It has the same tensors.
    Made(Arc<dyn Objective>),
    /// Nothing. The member abstains.
    Missing,
}

impl Minibatch {
    /// The objective and the rows on which slopes are measured: the given ones, if they were drawn. `None` if there is
    /// nothing to measure.
    pub fn or<'a>(
        &'a self,
        drawn: (&'a dyn Objective, &'a [u32]),
    ) -> Option<(&'a dyn Objective, Cow<'a, [u32]>)> {
        match self {
            Minibatch::Drawn => Some((drawn.0, Cow::Borrowed(drawn.1))),
            Minibatch::Made(made) => {
                let rows = made.training_rows().unwrap_or(0) as u32;
                Some((&**made, (0..rows).collect()))
            }
            Minibatch::Missing => None,
        }
    }
}

/// Which table of the data set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Split {
    /// The training rows.
    Train,
    /// The held-out rows.
    Test,
    /// A look at the model while it trains: the held-out rows, or some of them if all would take long. They are the same
    /// each time.
    Glance,
}

impl Split {
    /// Of this many rows, one in how many is evaluated, if a [`Split::Glance`] may have `most` rows.
    pub fn stride(self, rows: usize, most: usize) -> usize {
        if self == Split::Glance { rows.div_ceil(most).max(1) } else { 1 }
    }

    fn table(self, dataset: &Dataset) -> &Table {
        match self {
            Split::Train => &dataset.train,
            Split::Test | Split::Glance => &dataset.test,
        }
    }
}

/// The quality of a model over a table.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Evaluation {
    /// The mean loss, in nats. It includes the penalty of [`Logistic`] and [`Linear`].
    pub loss: f64,
    /// Accuracy, from 0 to 1: the fraction of rows that are classified correctly. A regression has the coefficient of
    /// determination R² instead, which is at most 1.
    pub accuracy: f64,
    /// The number of rows.
    pub count: usize,
    /// Which classes are taken for which.
    pub confusion: Confusion,
}

/// A place for what an objective of another package keeps between probes. It is empty at first, and in a clone.
#[derive(Default)]
pub struct Room(Option<Box<dyn Any + Send>>);

impl Room {
    /// Takes out what is kept, if it is of this type.
    pub fn take<T: Any>(&mut self) -> Option<Box<T>> {
        self.0.take()?.downcast().ok()
    }

    /// Keeps something instead of what was there.
    pub fn put<T: Any + Send>(&mut self, kept: Box<T>) {
        self.0 = Some(kept);
    }

    /// What is kept, if it is of this type.
    pub fn get_mut<T: Any>(&mut self) -> Option<&mut T> {
        self.0.as_mut()?.downcast_mut()
    }
}

impl Clone for Room {
    fn clone(&self) -> Room {
        Room(None)
    }
}

impl fmt::Debug for Room {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "Room(kept)" } else { "Room" })
    }
}

/// Buffers that probes reuse; one per thread.
#[derive(Clone, Debug, Default)]
pub struct Scratch {
    /// The parameters at both ends of a probe.
    ends: [Vec<f32>; 2],
    /// The gradient of a walk.
    pub(crate) gradient: Vec<f32>,
    /// What an objective of another package keeps between probes.
    pub room: Room,
    /// How long objectives waited for other nodes of the process.
    pub waited: Duration,
    /// The non-zero inputs of a layer, at the plus end or at both ends.
    inputs: kernel::Sparse,
    /// The non-zero inputs of a layer at the minus end.
    inputs_minus: kernel::Sparse,
    /// The first layer's biases, including what the features' offset adds to them.
    bias: Vec<f32>,
    bias_minus: Vec<f32>,
    /// A layer's outputs.
    outputs: Vec<f32>,
    outputs_minus: Vec<f32>,
    /// Rows and activations of an evaluation, a block of rows at a time.
    block: [Vec<f32>; 2],
    /// The non-zero features of the rows of a block.
    sparse_rows: Vec<kernel::Sparse>,
    /// The parameters of a gradient, as the network computes with them.
    params: Vec<f32>,
    /// The inputs of every layer after the first, a block of rows at a time.
    hidden: Vec<Vec<f32>>,
    /// The slopes of a block's loss by a layer's outputs, and by its inputs.
    deltas: [Vec<f32>; 2],
    /// The slopes of a block's loss by a layer's parameters.
    slopes: Vec<f32>,
    /// A layer's biases and outputs where a gradient is computed in `f64`.
    wide: [Vec<f64>; 2],
    /// Images on their way through convolutions.
    images: cnn::Buffers,
}

/// The name of a model.
#[derive(Clone, Debug, PartialEq)]
pub enum ModelSpec {
    /// `logistic`, or `logistic:L2` with a penalty of `L2/2 · |weights|²`: two classes.
    ///
    /// `logistic:L2:no-bias` is the problem of the optimization literature, where the penalty
    /// covers every parameter.
    Logistic {
        /// The penalty's factor, at least zero.
        l2: f64,
        /// Whether there is a bias; it has no penalty.
        bias: bool,
    },
    /// `linear`, or `linear:L2` with a penalty of `L2/2 · |weights|²`: least squares onto the
    /// classes.
    Linear {
        /// The penalty's factor, at least zero.
        l2: f64,
    },
    /// `cnn`: two convolutions and two layers, for square images.
    Cnn,
    /// `mlp:H[,H2…][:L2]`: hidden layers of these sizes with rectified units, then softmax. Without any, it is `softmax[:L2]`.
    Mlp {
        /// The sizes, first hidden layer first.
        hidden: Vec<usize>,
        /// The factor of the penalty `L2/2 · |weights|²`, at least zero.
        l2: f64,
    },
    /// `regression[::L2]`, or `regression:H[,H2…][:L2]` with hidden layers: predicts a number.
    Regression {
        /// The sizes, first hidden layer first.
        hidden: Vec<usize>,
        /// The factor of the penalty `L2/2 · |weights|²`, at least zero.
        l2: f64,
    },
    /// `language:…`: a pretrained transformer, whose weights are in a folder.
    Language(LanguageSpec),
    /// `program`, or `program:score`: a model whose losses a program of the user computes.
    Program {
        /// Whether it gives a score of held-out rows besides their loss.
        has_score: bool,
    },
}

impl ModelSpec {
    /// Whether it is one of the small models for tables and images.
    pub fn is_built_in(&self) -> bool {
        !matches!(self, ModelSpec::Language(_) | ModelSpec::Program { .. })
    }

    /// Whether there are layers between the rows and the output. The loss of a model without them is convex.
    pub fn has_hidden_layers(&self) -> bool {
        match self {
            ModelSpec::Logistic { .. } | ModelSpec::Linear { .. } => false,
            ModelSpec::Regression { hidden, .. } | ModelSpec::Mlp { hidden, .. } => {
                !hidden.is_empty()
            }
            ModelSpec::Cnn | ModelSpec::Language(_) | ModelSpec::Program { .. } => true,
        }
    }
}

/// Maximum size of a hidden layer: a guess at what one-scalar updates can still train.
pub const HIDDEN_MAX: usize = 4096;

/// Maximum number of hidden layers.
pub const DEPTH_MAX: usize = 8;

/// Maximum number of parameters: 1 GiB as `f32`.
pub const PARAMETERS_MAX: usize = 1 << 28;

/// The names of models, for messages.
const KNOWN: &str = "softmax, linear[:L2], logistic[:L2[:no-bias]], mlp:H[,H2…], cnn and regression[:H,…]; a pretrained \
                     transformer is named with --weights";

/// Why a text does not name a model.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ModelSpecError {
    /// An unknown word.
    #[error("unknown model {0:?}; known are {KNOWN}")]
    Unknown(String),
    /// A hidden layer with an invalid size.
    #[error("hidden layer size {0:?} is not a number from 1 to {HIDDEN_MAX}")]
    Hidden(String),
    /// Too many hidden layers.
    #[error("{0} hidden layers; at most {DEPTH_MAX} are supported")]
    Depth(usize),
    /// An invalid penalty.
    #[error("penalty {0:?} is not a number from 0 on")]
    Penalty(String),
    /// An invalid language model.
    #[error(transparent)]
    Language(#[from] LanguageSpecError),
}

impl FromStr for ModelSpec {
    type Err = ModelSpecError;

    fn from_str(text: &str) -> Result<ModelSpec, ModelSpecError> {
        let (word, rest) = match text.split_once(':') {
            Some((word, rest)) => (word, Some(rest)),
            None => (text, None),
        };
        match (word, rest) {
            ("softmax", l2) => {
                Ok(ModelSpec::Mlp { hidden: Vec::new(), l2: l2.map_or(Ok(0.0), penalty)? })
            }
            ("program", None | Some("score")) => {
                Ok(ModelSpec::Program { has_score: rest.is_some() })
            }
            ("cnn", None) => Ok(ModelSpec::Cnn),
            ("language", Some(spec)) => Ok(ModelSpec::Language(spec.parse()?)),
            ("linear", None) => Ok(ModelSpec::Linear { l2: 0.0 }),
            ("linear", Some(l2)) => Ok(ModelSpec::Linear { l2: penalty(l2)? }),
            ("logistic", None) => Ok(ModelSpec::Logistic { l2: 0.0, bias: true }),
            ("logistic", Some(rest)) => match rest.split_once(':') {
                None => Ok(ModelSpec::Logistic { l2: penalty(rest)?, bias: true }),
                Some((l2, "no-bias")) => Ok(ModelSpec::Logistic { l2: penalty(l2)?, bias: false }),
                Some(_) => Err(ModelSpecError::Unknown(text.to_owned())),
            },
            ("mlp", Some(rest)) => layers(rest).map(|(hidden, l2)| ModelSpec::Mlp { hidden, l2 }),
            ("regression", None) => Ok(ModelSpec::Regression { hidden: Vec::new(), l2: 0.0 }),
            ("regression", Some(rest)) => {
                layers(rest).map(|(hidden, l2)| ModelSpec::Regression { hidden, l2 })
            }
            _ => Err(ModelSpecError::Unknown(text.to_owned())),
        }
    }
}

fn penalty(text: &str) -> Result<f64, ModelSpecError> {
    let l2 = text.parse().ok().filter(|l2| (0.0..f64::INFINITY).contains(l2));
    l2.ok_or_else(|| ModelSpecError::Penalty(text.to_owned()))
}

/// Reads `H[,H2…][:L2]` or `:L2`.
fn layers(text: &str) -> Result<(Vec<usize>, f64), ModelSpecError> {
    match text.split_once(':') {
        None => Ok((hidden_sizes(text)?, 0.0)),
        Some(("", l2)) => Ok((Vec::new(), penalty(l2)?)),
        Some((sizes, l2)) => Ok((hidden_sizes(sizes)?, penalty(l2)?)),
    }
}

fn hidden_sizes(text: &str) -> Result<Vec<usize>, ModelSpecError> {
    let hidden: Vec<usize> = text.split(',').map(hidden_size).collect::<Result<_, _>>()?;
    if hidden.len() > DEPTH_MAX {
        return Err(ModelSpecError::Depth(hidden.len()));
    }
    Ok(hidden)
}

fn hidden_size(text: &str) -> Result<usize, ModelSpecError> {
    let size = text.parse().ok().filter(|size| (1..=HIDDEN_MAX).contains(size));
    size.ok_or_else(|| ModelSpecError::Hidden(text.to_owned()))
}

impl fmt::Display for ModelSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ModelSpec::Program { has_score } => {
                f.write_str(if *has_score { "program:score" } else { "program" })
            }
            ModelSpec::Cnn => f.write_str("cnn"),
            ModelSpec::Language(spec) => write!(f, "language:{spec}"),
            ModelSpec::Linear { l2: 0.0 } => f.write_str("linear"),
            ModelSpec::Linear { l2 } => write!(f, "linear:{l2:?}"),
            ModelSpec::Logistic { l2: 0.0, bias: true } => f.write_str("logistic"),
            ModelSpec::Logistic { l2, bias: true } => write!(f, "logistic:{l2:?}"),
            ModelSpec::Logistic { l2, bias: false } => write!(f, "logistic:{l2:?}:no-bias"),
            ModelSpec::Mlp { hidden, l2 } | ModelSpec::Regression { hidden, l2 } => {
                let sizes = hidden.iter().map(usize::to_string).collect::<Vec<_>>().join(",");
                let name = match self {
                    ModelSpec::Mlp { .. } if hidden.is_empty() => "softmax".into(),
                    ModelSpec::Mlp { .. } => format!("mlp:{sizes}"),
                    _ => format!("regression:{sizes}"),
                };
                if *l2 == 0.0 {
                    f.write_str(name.trim_end_matches(':'))
                } else {
                    write!(f, "{name}:{l2:?}")
                }
            }
        }
    }
}

/// Why a model cannot be built for a data set.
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
    /// A model beyond [`PARAMETERS_MAX`].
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
    /// A language model without its weights.
    #[error("a language model needs the folder of its weights; name it with --weights")]
    Weights,
    /// The model of a program.
    #[error("only its own program (--program) has this model and its labels")]
    Program,
}

/// The objective of a model on a data set.
///
/// # Errors
/// If the model does not fit the number of classes or features, or is too large.
pub fn build(spec: &ModelSpec, dataset: Arc<Dataset>) -> Result<Box<dyn Objective>, BuildError> {
    if let Features::Text(_) = dataset.train.features {
        return Err(match spec {
            ModelSpec::Language(_) => BuildError::Weights,
            _ => BuildError::Texts(spec.to_string()),
        });
    }
    let is_regression = matches!(spec, ModelSpec::Regression { .. });
    if is_regression != dataset.target.is_some() && !matches!(spec, ModelSpec::Language(_)) {
        return Err(BuildError::Goal(spec.to_string()));
    }
    let objective: Box<dyn Objective> = match spec {
        ModelSpec::Language(_) => return Err(BuildError::Weights),
        ModelSpec::Program { .. } => return Err(BuildError::Program),
        ModelSpec::Mlp { hidden, l2 } | ModelSpec::Regression { hidden, l2 } => {
            Box::new(Mlp::new(dataset, hidden).with_penalty(*l2))
        }
        ModelSpec::Linear { l2 } => Box::new(Linear::new(dataset, *l2)),
        ModelSpec::Cnn => {
            let features = dataset.features;
            Box::new(Cnn::new(dataset).ok_or(BuildError::Images(features))?)
        }
        ModelSpec::Logistic { .. } if dataset.classes != 2 => {
            return Err(BuildError::Classes(dataset.classes));
        }
        ModelSpec::Logistic { l2, bias: true } => Box::new(Logistic::new(dataset, *l2)),
        ModelSpec::Logistic { l2, bias: false } => {
            Box::new(Logistic::new(dataset, *l2).without_bias())
        }
    };
    let parameters =
        objective.tensors().iter().fold(0usize, |sum, tensor| sum.saturating_add(tensor.len()));
    if parameters > PARAMETERS_MAX {
        return Err(BuildError::Parameters(parameters));
    }
    Ok(objective)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn model_names_survive_a_round_trip() {
        for name in [
            "softmax",
            "logistic",
            "logistic:0.001",
            "logistic:0.01:no-bias",
            "logistic:0.0:no-bias",
            "linear",
            "linear:0.5",
            "cnn",
            "mlp:32",
            "mlp:64,32,1",
            "regression",
            "regression:32",
            "language:classify;head=linear",
        ] {
            assert_eq!(name.parse::<ModelSpec>().unwrap().to_string(), name);
        }
        assert_eq!("logistic:1e-3".parse(), Ok(ModelSpec::Logistic { l2: 1e-3, bias: true }));
    }

    #[test]
    fn models_that_do_not_fit_the_data_are_refused() {
        let raw = crate::data::csv::parse(b"1,2,a\n1,3,b\n4,1,c\n", false, &Default::default());
        let raw = raw.unwrap();
        let dataset = Arc::new(Dataset::assemble("three", raw.clone(), Some(raw)).unwrap());
        let error = |model: &str| build(&model.parse().unwrap(), dataset.clone()).err();
        assert_eq!(error("logistic:1:no-bias"), Some(BuildError::Classes(3)));
        assert_eq!(error("cnn"), Some(BuildError::Images(2)));
        assert_eq!(error("linear:1"), None);
        assert_eq!(error("regression"), Some(BuildError::Goal("regression".into())));
    }

    /// scikit-learn's `LinearRegression` finds the same line: R² is 1.
    #[test]
    fn numbers_are_predicted() {
        let rows: String = (0..50).map(|x| format!("{x},{}\n", 3 * x + 7)).collect();
        let raw = crate::data::csv::parse(rows.as_bytes(), false, &Default::default()).unwrap();
        let dataset = Arc::new(Dataset::with_targets("line", raw, None).unwrap());
        let model = build(&"regression".parse().unwrap(), Arc::clone(&dataset)).unwrap();
        let (mut params, mut slopes) = (vec![0.0; 2], vec![0.0; 2]);
        let rows: Vec<u32> = (0..dataset.train.rows() as u32).collect();
        let mut scratch = Scratch::default();
        for _ in 0..100 {
            model.gradient(&params, &rows, &mut slopes, &mut scratch);
            params.iter_mut().zip(&slopes).for_each(|(param, slope)| *param -= 0.3 * slope);
        }
        let params: Vec<f32> = params.iter().map(|&param| param as f32).collect();
        let Evaluation { loss, accuracy, .. } = model.evaluate(&params, Split::Test, &mut scratch);
        assert!(loss < 1e-6 && accuracy > 0.999_99, "{loss} {accuracy}");
    }

    #[test]
    fn names_keep_their_penalties() {
        for name in
            ["softmax:0.5", "mlp:8,4:6.7e-6", "regression::0.3", "regression:8:0.3", "regression"]
        {
            assert_eq!(name.parse::<ModelSpec>().unwrap().to_string(), name);
        }
    }

    #[test]
    fn wrong_model_names_are_refused() {
        let error = |text: &str| text.parse::<ModelSpec>().unwrap_err();
        for text in ["", "mlp", "program:1", "cnn:3", "logistic:0:bias"] {
            assert_eq!(error(text), ModelSpecError::Unknown(text.to_owned()));
        }
        for size in ["", "0", "-1", "4097", "x"] {
            assert_eq!(error(&format!("mlp:8,{size}")), ModelSpecError::Hidden(size.to_owned()));
        }
        assert_eq!(error("mlp:1,1,1,1,1,1,1,1,1"), ModelSpecError::Depth(9));
        for l2 in ["-1", "nan", "inf"] {
            for model in ["logistic", "linear", "softmax", "mlp:8", "regression:"] {
                let error = error(&format!("{model}:{l2}"));
                assert_eq!(error, ModelSpecError::Penalty(l2.to_owned()));
            }
        }
    }
}
