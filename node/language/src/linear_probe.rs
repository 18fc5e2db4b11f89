//! Linear probing: a new linear head on the last hidden state of a frozen model.
//!
//! The model runs once per row, and its result is kept. The head is a softmax model of these
//! features, so thousands of probes of SPSA cost less than one forward pass.
//!
//! Hidden states have a large mean and very unequal scales, so they are standardized. The creator
//! of a run measures their means and deviations, and they travel in its [`LanguageSpec`].

mod standardized;

use std::sync::{Arc, Mutex, PoisonError};

use ndarray::Array2;
use rumormill_base::progress;
use rumormill_data::{Dataset, Features, Table};
use rumormill_model::math::Math;
use rumormill_model::objective::device::Device;
use rumormill_model::objective::{
    BatchedProbes, Confusion, Evaluation, Objective, PageProbes, Scratch, Split, Standardization,
    TableModel, parts,
};
use rumormill_model::params::{End, State, TensorSpec};

pub use self::standardized::StandardizedHead;
use super::export::Classifier;
use super::folder::Folder;
use super::kernel::{self, dot};
use super::load::LanguageError;
use super::objective::LanguageModel;
use crate::spec::LanguageSpec;

/// The number of training rows from which the standardization is measured.
const SAMPLE_ROWS: usize = 128;

/// The head's weight decay. A few thousand rows cannot determine all its weights.
const L2: f64 = 0.01;

/// The most rows that are computed at a time. Then other nodes of the process get their turn.
const TURN_ROWS: usize = 64;

/// A frozen language model, with its cache of hidden states.
struct Frozen {
    model: LanguageModel,
    state: State,
    /// The nodes of a process take turns, so that none computes a row that another one is computing.
    scratch: Mutex<Scratch>,
}

impl Frozen {
    /// The last hidden states of these rows.
    fn states(&self, split: Split, rows: &[u32]) -> Vec<Box<[f32]>> {
        let of_turn = |rows: &[u32]| {
            self.model.kept_states(split, rows).unwrap_or_else(|| {
                // A poisoned lock breaks no invariant.
                let mut scratch = self.scratch.lock().unwrap_or_else(PoisonError::into_inner);
                self.model.last_states(&self.state, split, rows, &mut scratch)
            })
        };
        rows.chunks(TURN_ROWS).flat_map(of_turn).collect()
    }

    fn standardization(&self, rows: usize) -> Option<Standardization> {
        let count = rows.min(SAMPLE_ROWS);
        let sample = Vec::from_iter((0..count).map(|index| (index * rows / count) as u32));
        let turns = progress::through("the rows", sample.chunks(TURN_ROWS));
        Standardization::of(&Vec::from_iter(turns.flat_map(|rows| self.states(Split::Train, rows))))
    }
}

/// A linear head on a frozen language model, as an objective.
#[derive(Clone)]
pub struct LinearProbe {
    frozen: Arc<Frozen>,
    head: StandardizedHead,
    /// The classes, without any rows.
    outline: Dataset,
    labels: Vec<u16>,
    held_out_labels: Vec<u16>,
    /// The head that the folder has from an earlier run.
    earlier: Option<Classifier>,
    /// The head as a model without rows.
    softmax: TableModel,
}

impl LinearProbe {
    /// Joins a model with labeled texts. If `spec` has no standardization yet, it is measured.
    ///
    /// # Errors
    /// As for [`LanguageModel::on`], or if the standardization does not fit the model.
    pub fn new(
        device: Device,
        folder: &Folder,
        spec: &LanguageSpec,
        dataset: &Dataset,
    ) -> Result<LinearProbe, LanguageError> {
        let (model, state) = LanguageModel::frozen(device, folder, spec, dataset)?;
        let is_continued = folder.labels.as_ref() == Some(&dataset.class_names);
        let earlier = is_continued.then(|| model.head_at(&state));
        let frozen = Frozen { model, state, scratch: Mutex::default() };
        let width = folder.config.hidden;
        let standardization = match &spec.linear_probe {
            Some(given) if given.features().len() > 0 => given.clone(),
            _ => frozen.standardization(dataset.train.rows()).ok_or_else(|| {
                let path = folder.path.display();
                LanguageError::Task(format!(
                    "{path} gives hidden states that are not finite; check its weights"
                ))
            })?,
        };
        let no_rows = || table(width, Vec::new(), Vec::new());
        let outline =
            Dataset { features: width, train: no_rows(), test: no_rows(), ..dataset.first_rows() };
        Ok(LinearProbe {
            frozen: Arc::new(frozen),
            head: StandardizedHead::new(folder, spec, dataset, standardization)?,
            softmax: softmax(outline.clone()),
            outline,
            labels: dataset.train.labels.clone(),
            held_out_labels: dataset.test.labels.clone(),
            earlier,
        })
    }

    /// What its parameters mean.
    pub fn head(&self) -> &StandardizedHead {
        &self.head
    }

    /// The head as a model whose training rows are those of a minibatch, and the numbers of these rows.
    fn head_on(&self, batch: &[u32]) -> (TableModel, Vec<u32>) {
        let states = self.frozen.states(Split::Train, batch);
        let values = states.iter().flat_map(|hidden| self.head.features(hidden)).collect();
        let labels = batch.iter().map(|row| self.labels[*row as usize]).collect();
        let train = table(self.outline.features, values, labels);
        (softmax(Dataset { train, ..self.outline.clone() }), (0..batch.len() as u32).collect())
    }
}

fn table(width: usize, values: Vec<f32>, labels: Vec<u16>) -> Table {
    let values = Array2::from_shape_vec((labels.len(), width), values).expect("a state per label");
    Table { features: Features::F32(values), labels, targets: Vec::new() }
}

fn softmax(dataset: Dataset) -> TableModel {
    TableModel::mlp(Arc::new(dataset), &[], L2).with_math(Math::Portable)
}

impl Objective for LinearProbe {
    fn tensors(&self) -> Vec<TensorSpec> {
        let Dataset { features, classes, .. } = self.outline;
        vec![
            TensorSpec::new("classifier.weight", &[features, classes]),
            TensorSpec::new("classifier.bias", &[classes]),
        ]
    }

    /// Zeros, or the head of an earlier run. Starting from a decoder's own words ends no better.
    fn base(&self, _seed: u64) -> Vec<f32> {
        match &self.earlier {
            Some(earlier) => self.head.parameters_of(earlier),
            None => vec![0.0; self.softmax.dim()],
        }
    }

    fn losses(
        &self,
        state: &State,
        ends: &[Option<End<'_>>],
        batch: &[u32],
        scratch: &mut Scratch,
    ) -> Vec<f64> {
        let (head, rows) = self.head_on(batch);
        head.losses(state, ends, &rows, scratch)
    }

    fn batched_probes(&self) -> Option<&dyn BatchedProbes> {
        Some(self)
    }

    fn grads(&self, state: &State, batch: &[u32], out: &mut [f32], scratch: &mut Scratch) -> f64 {
        let (head, rows) = self.head_on(batch);
        head.grads(state, &rows, out, scratch)
    }

    fn validation_loss(
        &self,
        state: &State,
        rows: &[u32],
        batch: usize,
        scratch: &mut Scratch,
    ) -> f64 {
        let (head, rows) = self.head_on(rows);
        head.validation_loss(state, &rows, batch, scratch)
    }

    fn quality(&self, state: &State, split: Split, scratch: &mut Scratch) -> Evaluation {
        let Classifier { weight, bias, .. } =
            self.head.classifier_at(state).expect("a state of this head");
        let labels = if split == Split::Train { &self.labels } else { &self.held_out_labels };
        let mut confusion = Confusion::default();
        let mut loss = 0.0;
        let mut right = 0;
        let mut count = 0;
        let pieces = self.frozen.model.pieces(split);
        for rows in parts(pieces.len(), scratch.hurry.clone()).map(|piece| &pieces[piece]) {
            for (row, hidden) in rows.iter().zip(self.frozen.states(split, rows)) {
                let classes = weight.chunks(hidden.len()).zip(&bias);
                let mut logits =
                    Vec::from_iter(classes.map(|(row, bias)| dot(row, &hidden) + bias));
                let label = labels[*row as usize].into();
                confusion.add_outputs(label, &logits);
                let (of_row, is_right) = kernel::cross_entropy(&mut logits, label);
                loss += of_row;
                right += usize::from(is_right);
                count += 1;
            }
        }
        Evaluation {
            loss: loss / count as f64,
            accuracy: right as f64 / count as f64,
            count,
            confusion,
        }
    }

    fn fixed_hash(&self) -> Option<[u8; 32]> {
        let mut hasher = blake3::Hasher::new_derive_key("rumormill v24 frozen model");
        hasher.update(&self.frozen.model.fixed_hash()?).update(&self.frozen.state.hash());
        Some(*hasher.finalize().as_bytes())
    }

    fn with_flipped_labels(&self) -> Option<Arc<dyn Objective>> {
        let last = self.outline.classes as u16 - 1;
        let labels = self.labels.iter().map(|label| last - label).collect();
        Some(Arc::new(LinearProbe { labels, ..self.clone() }))
    }

    fn held_out_rows(&self) -> Option<usize> {
        Some(self.held_out_labels.len())
    }

    fn notes(&self) -> Vec<String> {
        let trained = format!(
            "linear probing: {} head of {} parameters is trained on the model's last hidden state; --lora or --train choose other parameters",
            if self.earlier.is_some() { "the folder's" } else { "a new" },
            self.softmax.dim()
        );
        std::iter::once(trained).chain(self.frozen.model.notes_on_data()).collect()
    }
}

impl BatchedProbes for LinearProbe {
    fn loss_changes(&self, state: &State, probes: PageProbes<'_>, threads: usize) -> Vec<f64> {
        let (head, rows) = self.head_on(probes.batch);
        head.loss_changes(state, PageProbes { batch: &rows, ..probes }, threads)
    }

    fn operations(&self) -> u64 {
        self.softmax.operations()
    }
}
