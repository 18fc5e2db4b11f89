//! The linear head as an objective.

use std::sync::Arc;
use std::time::Duration;

use ndarray::Array2;
use rumormill_data::{Dataset, Features, Table};
use rumormill_model::objective::device::Device;
use rumormill_model::objective::{
    BatchedProbes, Evaluation, Goals, LinearHead, Objective, PageProbes, Scratch, Split,
    TableModel, parts,
};
use rumormill_model::params::{End, State, TensorSpec};

use super::classes::Classes;
use super::frozen::Frozen;
use super::goal::{Examples, Goal, Sums};
use super::standardized::StandardizedHead;
use super::tokens::NextTokens;
use crate::folder::Folder;
use crate::load::{self, Answers, LanguageError};
use crate::objective::LanguageModel;
use crate::spec::LanguageSpec;

/// The head as a model of a minibatch's examples.
struct OnBatch {
    softmax: TableModel,
    /// The numbers of all examples.
    rows: Vec<u32>,
    /// What the mean loss has beyond that of the softmax model.
    fixed_loss: f64,
}

/// A linear head on a frozen language model, as an objective.
#[derive(Clone)]
pub struct LinearProbe {
    frozen: Arc<Frozen>,
    goal: Arc<dyn Goal>,
    /// The head's weight decay.
    l2: f64,
    head: StandardizedHead,
    /// The head's inputs and classes, without any rows.
    outline: Dataset,
    /// The parameters of the head that the folder has from an earlier run.
    earlier: Option<Vec<f32>>,
    /// Whether the model is a decoder whose classes have words, as adapters need them.
    answers_in_words: bool,
}

impl LinearProbe {
    /// Joins a model with texts. If `spec` has no measured head yet, it is measured.
    ///
    /// # Errors
    /// As for [`LanguageModel::on`], or if the run's head does not fit the model.
    pub fn new(
        device: Device,
        folder: &Folder,
        spec: &LanguageSpec,
        dataset: &Dataset,
    ) -> Result<LinearProbe, LanguageError> {
        let (model, state) = LanguageModel::frozen(device, folder, spec, dataset)?;
        let is_continued =
            !spec.task.predicts() && folder.labels.as_ref() == Some(&dataset.class_names);
        let earlier = is_continued.then(|| model.head_at(&state));
        let given = spec.linear_probe.clone().filter(LinearHead::is_measured);
        let tokens = given.as_ref().map_or_else(|| model.frequent_tokens(), |it| it.tokens.clone());
        let rows = spec.linear_probe.as_ref().and_then(|head| head.rows);
        let frozen = Frozen::new(model, state, tokens);
        let measured = given
            .or_else(|| Some(LinearHead { rows, ..frozen.measured_head()? }))
            .ok_or_else(|| LanguageError::NotFinite(folder.path.clone()))?;
        let goal: Arc<dyn Goal> = match spec.task.predicts() {
            true => Arc::new(NextTokens::new(folder.config.hidden, &measured)),
            false => Arc::new(Classes::new(dataset, &measured)),
        };
        let head = StandardizedHead::new(folder, spec, dataset, measured)?;
        let (features, classes) = (folder.config.hidden, head.classes());
        let no_rows = || table(features, Vec::new(), Vec::new());
        let mut outline = Dataset {
            features,
            classes,
            train: no_rows(),
            test: no_rows(),
            ..dataset.first_rows()
        };
        if spec.task.predicts() {
            outline.logit_offsets.clear();
        }
        let earlier = earlier.map(|earlier| head.parameters_of(&earlier));
        let answers_in_words = folder.config.is_decoder()
            && load::answers(folder, spec, dataset, Answers::Words).is_ok();
        Ok(LinearProbe {
            frozen: Arc::new(frozen),
            l2: goal.l2(),
            goal,
            head,
            outline,
            earlier,
            answers_in_words,
        })
    }

    /// What its parameters mean.
    pub fn head(&self) -> &StandardizedHead {
        &self.head
    }

    /// The share of the training texts' tokens that the tokenizer does not know.
    pub fn unknown_share(&self) -> f64 {
        self.frozen.model().unknown_share()
    }

    /// Whether its model is a decoder that no earlier run has given a head for these classes.
    pub fn is_on_new_decoder(&self) -> bool {
        self.earlier.is_none() && self.answers_in_words
    }

    fn softmax(&self, train: Table) -> TableModel {
        let dataset = Arc::new(Dataset { train, ..self.outline.clone() });
        TableModel::mlp(dataset, &[], self.l2)
    }

    fn on(&self, batch: &[u32]) -> OnBatch {
        let mut examples = Examples::default();
        for (row, kept) in batch.iter().zip(self.frozen.results(Split::Train, batch)) {
            self.goal.add_examples(*row, &kept, &self.head, &mut examples);
        }
        let Examples { features, labels, offsets, fixed_loss } = examples;
        let count = labels.len();
        let softmax = self.softmax(table(self.outline.features, features, labels));
        OnBatch {
            softmax: softmax.with_row_offsets(offsets),
            rows: (0..count as u32).collect(),
            fixed_loss: fixed_loss / count as f64,
        }
    }

    /// The quality of the head's export on some pieces of a split.
    fn evaluate<'a>(
        &self,
        state: &State,
        split: Split,
        pieces: impl Iterator<Item = &'a [u32]>,
    ) -> Evaluation {
        let head = self.head.exported(state).expect("a state of this head");
        let mut sums = Sums::default();
        let mut count = 0;
        for rows in pieces {
            count += rows.len();
            for (row, kept) in rows.iter().zip(self.frozen.results(split, rows)) {
                self.goal.evaluate(&head, split, *row, &kept, &mut sums);
            }
        }
        let Sums { loss, right, predictions, confusion } = sums;
        let mean = |sum: f64| sum / predictions as f64;
        Evaluation { loss: mean(loss), accuracy: mean(right as f64), count, confusion }
    }

    fn dim(&self) -> usize {
        (self.outline.features + 1) * self.outline.classes
    }
}

fn table(width: usize, values: Vec<f32>, labels: Vec<u16>) -> Table {
    let values = Array2::from_shape_vec((labels.len(), width), values).expect("a state per label");
    Table { features: Features::F32(values), labels, targets: Vec::new() }
}

impl Objective for LinearProbe {
    fn tensors(&self) -> Vec<TensorSpec> {
        let Dataset { features, classes, .. } = self.outline;
        vec![
            TensorSpec::new("classifier.weight", &[features, classes]),
            TensorSpec::new("classifier.bias", &[classes]),
        ]
    }

    /// Zeros, or the classifier of an earlier run. Starting from a decoder's own words ends no better.
    fn base(&self, _seed: u64) -> Vec<f32> {
        self.earlier.clone().unwrap_or_else(|| vec![0.0; self.dim()])
    }

    fn losses(
        &self,
        state: &State,
        ends: &[Option<End<'_>>],
        batch: &[u32],
        scratch: &mut Scratch,
    ) -> Vec<f64> {
        let OnBatch { softmax, rows, fixed_loss } = self.on(batch);
        let losses = softmax.losses(state, ends, &rows, scratch);
        losses.into_iter().map(|loss| loss + fixed_loss).collect()
    }

    fn batched_probes(&self) -> Option<&dyn BatchedProbes> {
        Some(self)
    }

    fn grads(&self, state: &State, batch: &[u32], out: &mut [f32], scratch: &mut Scratch) -> f64 {
        let OnBatch { softmax, rows, fixed_loss } = self.on(batch);
        softmax.grads(state, &rows, out, scratch) + fixed_loss
    }

    /// A classifier has that of its softmax model. Next tokens have their cross entropy.
    fn validation_loss(
        &self,
        state: &State,
        rows: &[u32],
        batch: usize,
        scratch: &mut Scratch,
    ) -> f64 {
        if self.head.predicts_tokens() {
            return self.evaluate(state, Split::Train, rows.chunks(batch)).loss;
        }
        let OnBatch { softmax, rows, .. } = self.on(rows);
        softmax.validation_loss(state, &rows, batch, scratch)
    }

    fn quality(&self, state: &State, split: Split, scratch: &mut Scratch) -> Evaluation {
        let pieces = self.frozen.model().pieces(split, scratch.stride);
        let order = parts(pieces.len(), scratch.hurry.clone());
        self.evaluate(state, split, order.map(|piece| &pieces[piece][..]))
    }

    fn cache_memory(&self) -> usize {
        self.frozen.cache_memory()
    }

    fn pass_memory(&self) -> usize {
        self.frozen.model().pass_memory()
    }

    fn fixed_hash(&self) -> Option<[u8; 32]> {
        self.frozen.hash()
    }

    fn with_flipped_labels(&self) -> Option<Arc<dyn Objective>> {
        Some(Arc::new(LinearProbe { goal: self.goal.with_flipped_labels(), ..self.clone() }))
    }

    fn goals(&self) -> Option<Goals<'_>> {
        self.goal.labels().map(Goals::Classes)
    }

    /// The penalty is meant for even classes. It would keep a rare one's logit too short to overcome its prior.
    fn balanced(&self, logit_offsets: Vec<f32>, gain: f64) -> Option<Arc<dyn Objective>> {
        let outline = Dataset { logit_offsets, ..self.outline.clone() };
        Some(Arc::new(LinearProbe { outline, l2: self.l2 / gain, ..self.clone() }))
    }

    fn uncached_row_time(&self) -> Option<Duration> {
        self.frozen.row_time()
    }

    fn training_rows(&self) -> Option<usize> {
        self.frozen.model().training_rows()
    }

    fn held_out_rows(&self) -> Option<usize> {
        self.frozen.model().held_out_rows()
    }

    fn notes(&self) -> Vec<String> {
        let head = match (&self.earlier, self.head.measured().tokens.len()) {
            (Some(_), _) => "the folder's head".into(),
            (None, 0) => "a new head".into(),
            (None, tokens) => format!("a head for the {tokens} most frequent next tokens"),
        };
        let trained = format!(
            "linear probing: {head}, of {} parameters, is trained on the model's last hidden state; --lora or --train choose other parameters",
            self.dim()
        );
        std::iter::once(trained).chain(self.frozen.model().notes_on_data()).collect()
    }
}

impl BatchedProbes for LinearProbe {
    fn loss_changes(&self, state: &State, probes: PageProbes<'_>, threads: usize) -> Vec<f64> {
        let OnBatch { softmax, rows, .. } = self.on(probes.batch);
        softmax.loss_changes(state, PageProbes { batch: &rows, ..probes }, threads)
    }

    fn operations(&self) -> u64 {
        let of_example = self.softmax(self.outline.train.clone()).operations();
        of_example * self.frozen.model().predictions_per_row() as u64
    }
}
