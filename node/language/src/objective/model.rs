//! A language model with its rows, as an objective.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};

use candle_core::{Result as CandleResult, Tensor};
use rumormill_base::id::{NodeId, Round, RunId};
use rumormill_base::progress;
use rumormill_base::sample::minibatch;
use rumormill_data::Dataset;
use rumormill_data::conversation::Example;
use rumormill_model::objective::device::Device;
use rumormill_model::objective::{Confusion, Evaluation, Objective, Scratch, Split, parts};
use rumormill_model::params::{End, Mark, State, TensorSpec, Update};

use super::passes::Passes;
use crate::data::{CACHE_LEN_MAX, Texts, Tokens};
use crate::folder::Folder;
use crate::kernel;
use crate::load::{Answers, Core, LanguageError};
use crate::spec::{LanguageSpec, LanguageTask};
use crate::view::{self, Source, WeightView};

/// Number of tokens in a forward pass of an evaluation: on the CPU, and on a device.
pub(super) const CPU_EVALUATION_TOKENS: usize = 1 << 11;
const DEVICE_EVALUATION_TOKENS: usize = 1 << 14;

/// Maximum number of held-out texts that are evaluated while the model trains. All of them may take a minute.
const SAMPLE_ROWS: usize = 64;

/// Number of minibatches from which the memory of a backward pass is estimated.
const MINIBATCHES_LOOKED_AT: u64 = 256;

/// A pretrained transformer with a task on texts.
pub struct LanguageModel {
    pub(super) core: Arc<Core>,
    pub(super) texts: Arc<Texts>,
    /// The result of the last evaluation. All nodes of a process end with the same state, and an evaluation may take as
    /// long as many probes.
    pub(super) known: Mutex<Option<([u8; 32], Split, Evaluation)>>,
}

/// Answers with fewer tokens on average need shorter steps.
const FEW_TOKENS: f64 = 8.0;

/// The part of the usual step for them. With answers of one word, four nodes end at a held-out loss of .310 with 1, and at
/// .285 with 0.5. With whole speeches as answers, 1 is better.
const FEW_TOKENS_SHARE: f64 = 0.5;

/// Sums over texts or over predicted tokens.
#[derive(Clone, Copy, Default)]
pub(super) struct Sum {
    pub(super) loss: f64,
    pub(super) right: usize,
    pub(super) count: usize,
    /// The sum of the weights.
    pub(super) weight: f64,
}

impl Sum {
    pub(super) fn add(&mut self, (loss, right): (f64, bool), weight: f64) {
        self.loss += weight * loss;
        self.right += usize::from(right);
        self.count += 1;
        self.weight += weight;
    }

    fn mean(self) -> f64 {
        self.loss / self.weight
    }
}

/// With a larger share of unknown tokens, the user is warned.
const UNKNOWN_SHARE_MAX: f64 = 0.1;

impl LanguageModel {
    /// Joins a model with a dataset of texts.
    ///
    /// # Errors
    /// If folder, settings and data do not fit together. Each error says what would fit.
    pub fn new(
        folder: &Folder,
        spec: &LanguageSpec,
        dataset: &Dataset,
    ) -> Result<LanguageModel, LanguageError> {
        LanguageModel::on(Device::Cpu, folder, spec, dataset)
    }

    /// Like [`LanguageModel::new`], but on a device. If `spec` has adapters without directions, these are measured.
    ///
    /// # Errors
    /// As for [`LanguageModel::new`], or if the device cannot be used.
    pub fn on(
        device: Device,
        folder: &Folder,
        spec: &LanguageSpec,
        dataset: &Dataset,
    ) -> Result<LanguageModel, LanguageError> {
        let mut spec = spec.clone();
        if spec.input_adapters.as_ref().is_some_and(|it| it.directions.is_empty()) {
            spec.input_adapters = Some(LanguageModel::input_adapters(folder, &spec, dataset)?);
        }
        let core = Core::new(folder, &spec, dataset, crate::device::open(device)?, Answers::Words)?;
        LanguageModel::with_core(device, core, folder, dataset)
    }

    #[cfg_attr(
        not(feature = "cuda"),
        expect(unused_variables, reason = "only a GPU can refuse here")
    )]
    pub(super) fn with_core(
        device: Device,
        core: Core,
        folder: &Folder,
        dataset: &Dataset,
    ) -> Result<LanguageModel, LanguageError> {
        #[cfg(feature = "cuda")]
        {
            let (head, heads) = (core.config.head, core.config.heads);
            crate::cuda::prepare(&core.device, head, heads)
                .map_err(|error| crate::device::refuses(device, &error))?;
        }
        let texts = Texts::new(dataset, &folder.tokenizer, &core)?;
        Ok(LanguageModel { core: Arc::new(core), texts: Arc::new(texts), known: Mutex::default() })
    }

    /// Its settings, with what it has measured.
    pub fn spec(&self) -> &LanguageSpec {
        &self.core.spec
    }

    /// The share of the training texts' tokens that the tokenizer does not know.
    pub fn unknown_share(&self) -> f64 {
        self.texts.unknown_share
    }

    /// Whether a state has the trained tensors of this model.
    pub fn has(&self, state: &State) -> bool {
        let tensors = state.layout().tensors();
        tensors.len() == self.core.tensors.len()
            && tensors
                .iter()
                .zip(&self.core.tensors)
                .all(|(found, own)| (&found.name, &found.shape) == (&own.name, &own.shape))
    }

    /// Number of trained parameters, and of all parameters.
    pub fn parameters(&self) -> (usize, usize) {
        let trained = self.core.tensors.iter().map(TensorSpec::len).sum();
        let fixed: usize = self.core.fixed.values().map(Tensor::elem_count).sum();
        let packed: usize = self.core.packed.values().map(|matrix| matrix.len()).sum();
        (trained, trained + fixed + packed)
    }

    /// The tokens after which the model answers a row's last question, with room for `answer` tokens.
    ///
    /// # Errors
    /// If the model reads no conversations, or if its template or tokenizer refuse the row.
    pub(crate) fn prompt(&self, example: &Example, answer: usize) -> Result<Vec<u32>, String> {
        let conversations = self.core.conversations.as_ref();
        conversations.ok_or("the task is not chat")?.prompt(example, answer)
    }

    /// The same model on other training rows.
    pub(crate) fn on_rows(&self, tokens: Tokens) -> LanguageModel {
        let (core, texts) = (Arc::clone(&self.core), Arc::new(Texts::from_tokens(tokens)));
        LanguageModel { core, texts, known: Mutex::default() }
    }

    /// The first rows of a minibatch, as many as the budget of tokens allows, but at least one.
    fn within_budget<'b>(&self, batch: &'b [u32]) -> &'b [u32] {
        assert!(!batch.is_empty(), "a minibatch has rows");
        let budget = match self.core.spec.budget {
            // A written minibatch is measured as a whole.
            _ if self.texts.train.divisor.is_some() => return batch,
            0 => return batch,
            budget => budget as usize,
        };
        let mut tokens = 0;
        let fits = batch.iter().take_while(|row| {
            tokens += self.texts.train.sequences[**row as usize].len();
            tokens <= budget
        });
        &batch[..fits.count().max(1)]
    }

    /// Runs passes at the ends of a source.
    pub(super) fn with_passes<T>(
        &self,
        source: Source<'_>,
        scratch: &mut Scratch,
        work: impl FnOnce(Passes<'_>) -> CandleResult<T>,
    ) -> T {
        let held =
            scratch.room.take::<WeightView>().filter(|view| Arc::ptr_eq(&view.core, &self.core));
        let view = held.map_or_else(|| WeightView::new(Arc::clone(&self.core)).map(Box::new), Ok);
        let result = view.and_then(|mut view| {
            view.begin(&source)?;
            let result = work(Passes { core: &self.core, texts: &self.texts, view: &view, source });
            scratch.room.put(view);
            result
        });
        // Names and shapes were checked when the model was loaded. But a device may run out of memory or fail. Then
        // nothing can be measured.
        result.unwrap_or_else(|error| {
            panic!("{}", error.to_string().lines().next().unwrap_or_default())
        })
    }

    /// The probability of each class for each held-out text. The model must be a classifier.
    ///
    /// # Panics
    /// If the model predicts tokens, or if a device fails.
    pub fn probabilities(&self, state: &State) -> Vec<Vec<f32>> {
        assert!(self.core.spec.task == LanguageTask::Classify, "only a classifier has classes");
        self.with_passes(Source::new(state), &mut Scratch::default(), |passes| {
            let mut all = Vec::new();
            for rows in progress::through("the texts", self.pieces(Split::Test, None).into_iter()) {
                for mut logits in passes.logits(passes.rows(Split::Test, &rows))? {
                    kernel::softmax(&mut logits, self.core.classes, 1.0, kernel::Reach::ALL);
                    all.extend(logits.chunks_exact(self.core.classes).map(<[f32]>::to_vec));
                }
            }
            Ok(all)
        })
    }

    /// The rows of a split, in pieces for one pass. A `stride` takes only one in that number.
    pub(crate) fn pieces(&self, split: Split, stride: Option<usize>) -> Vec<Vec<u32>> {
        let most = if view::by_half(&self.core.device) {
            CPU_EVALUATION_TOKENS
        } else {
            DEVICE_EVALUATION_TOKENS
        };
        let (mut pieces, mut tokens) = (Vec::<Vec<u32>>::new(), 0);
        let sequences = &self.texts.split(split).sequences;
        // With a power of two, the rows of a sample are among those of most other strides.
        let of_split = split.stride(sequences.len(), SAMPLE_ROWS).next_power_of_two();
        let stride = stride.unwrap_or(of_split);
        for (sequence, row) in sequences.iter().zip(0..).step_by(stride) {
            tokens += sequence.len();
            match pieces.last_mut() {
                Some(piece) if tokens <= most => piece.push(row),
                _ => {
                    pieces.push(vec![row]);
                    tokens = sequence.len();
                }
            }
        }
        pieces
    }

    /// What the user should know about the folder's classifier and about the texts.
    pub(crate) fn notes_on_data(&self) -> Vec<String> {
        let mut notes = Vec::from_iter(self.core.note.clone());
        let (train, test) = (&self.texts.train, &self.texts.test);
        if self.texts.has_own_rows {
            notes.push(format!(
                "the text has {} blocks of {} tokens to train on, and {} held-out ones",
                train.sequences.len(),
                self.core.tokens,
                test.sequences.len()
            ));
        }
        if self.texts.unknown_share > UNKNOWN_SHARE_MAX {
            notes.push(format!(
                "warning: {:.0} % of the training rows' tokens are unknown to this model's tokenizer, so it cannot tell those words \
                 apart; name a model for their language with --weights, such as a multilingual one",
                100.0 * self.texts.unknown_share
            ));
        }
        if train.cut + test.cut > 0 {
            notes.push(format!(
                "{} of {} training texts and {} of {} held-out ones are longer than {} tokens and were cut \
                 (--tokens)",
                train.cut,
                train.sequences.len(),
                test.cut,
                test.sequences.len(),
                self.core.tokens
            ));
        }
        notes
    }

    /// The quality of a source with one end.
    fn quality_of(
        &self,
        passes: Passes<'_>,
        split: Split,
        hurry: Option<Arc<AtomicBool>>,
    ) -> CandleResult<Evaluation> {
        let (mut total, mut count, mut confusion) = (Sum::default(), 0, Confusion::default());
        let pieces = self.pieces(split, None);
        for rows in parts(pieces.len(), hurry).map(|piece| &pieces[piece]) {
            count += rows.len();
            for sum in passes.measure(split, rows, &mut confusion)? {
                total.loss += sum.loss;
                total.right += sum.right;
                total.count += sum.count;
                total.weight += sum.weight;
            }
        }
        let accuracy = total.right as f64 / total.count as f64;
        Ok(Evaluation { loss: total.mean(), accuracy, count, confusion })
    }
}

impl Objective for LanguageModel {
    fn tensors(&self) -> Vec<TensorSpec> {
        self.core.tensors.clone()
    }

    /// The weights as read, with random adapters. They are moved, not copied, so that a large model is in memory only
    /// once. A second call returns an empty vector.
    fn base(&self, seed: u64) -> Vec<f32> {
        // A poisoned lock breaks no invariant.
        let mut base = self.core.base.lock().unwrap_or_else(PoisonError::into_inner);
        let mut base = std::mem::take(&mut *base);
        if !base.is_empty() {
            self.core.draw_adapters(seed, &mut base);
        }
        base
    }

    fn losses(
        &self,
        state: &State,
        ends: &[Option<End<'_>>],
        batch: &[u32],
        scratch: &mut Scratch,
    ) -> Vec<f64> {
        let batch = self.within_budget(batch);
        // A device holds the weights of only one end.
        let together = if view::by_half(&self.core.device) { 2 } else { 1 };
        let sums =
            |passes: Passes<'_>| passes.measure(Split::Train, batch, &mut Confusion::default());
        let sums = |ends| self.with_passes(Source { state, ends }, scratch, sums);
        ends.chunks(together).flat_map(sums).map(Sum::mean).collect()
    }

    fn applied(&self, before: &Mark, updates: &[Update], state: &State, scratch: &mut Scratch) {
        #[cfg(feature = "cuda")]
        if let Some(copy) = scratch.room.get_mut::<WeightView>().and_then(|view| view.copy.as_mut())
            && copy.is_of(before)
        {
            // If this fails, the copy is invalid. The next probe makes a new one and reports the device's error.
            let _ = copy.apply(updates, state);
        }
        #[cfg(not(feature = "cuda"))]
        let _ = (before, updates, state, scratch);
    }

    fn quality(&self, state: &State, split: Split, scratch: &mut Scratch) -> Evaluation {
        // The lock is held during the computation, so that other nodes wait for the result and do not compute it too.
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let hash = state.hash();
        if let Some((state_hash, on, evaluation)) = &*known
            && (*state_hash, *on) == (hash, split)
        {
            return evaluation.clone();
        }
        let hurry = scratch.hurry.clone();
        let evaluation = self.with_passes(Source::new(state), scratch, |passes| {
            self.quality_of(passes, split, hurry)
        });
        *known = Some((hash, split, evaluation.clone()));
        evaluation
    }

    fn grads(&self, state: &State, batch: &[u32], out: &mut [f32], scratch: &mut Scratch) -> f64 {
        assert!(self.core.device.is_cpu(), "gradients are computed on the CPU");
        let batch = self.within_budget(batch);
        self.with_passes(Source::new(state), scratch, |passes| passes.differentiate(batch, out))
    }

    /// That of the largest of some minibatches.
    fn grads_memory(&self, batch: usize) -> usize {
        let sequences = &self.texts.train.sequences;
        let mut rows = vec![0; if sequences.is_empty() { 0 } else { batch }];
        let minibatches = (0..MINIBATCHES_LOOKED_AT).map(|round| {
            minibatch(&RunId([0; 32]), &NodeId([0; 32]), Round(round), sequences.len(), &mut rows);
            rows.iter().map(|row| sequences[*row as usize].len()).collect::<Vec<usize>>()
        });
        let largest = minibatches.max_by_key(|lengths| lengths.iter().sum::<usize>());
        self.bytes_to_differentiate(largest.unwrap_or_default())
    }

    fn needs_preconditioner(&self) -> bool {
        true
    }

    fn step_share(&self) -> f64 {
        match self.texts.train.answer_tokens() {
            Some(tokens) if tokens < FEW_TOKENS => FEW_TOKENS_SHARE,
            _ => 1.0,
        }
    }

    /// The states of all training tokens before the first trained layer.
    fn cache_memory(&self) -> usize {
        if self.core.depth == 0 || self.core.keeps_vectors() {
            return 0;
        }
        let tokens: usize = self.texts.train.sequences.iter().map(|row| row.len()).sum();
        (tokens * self.core.config.hidden * size_of::<f32>()).min(CACHE_LEN_MAX)
    }

    /// The activations of one layer for a piece of an evaluation. The allocator keeps as much again.
    fn pass_memory(&self) -> usize {
        let config = &self.core.config;
        2 * CPU_EVALUATION_TOKENS * (3 * config.inner + 6 * config.hidden) * size_of::<f32>()
    }

    fn fixed_hash(&self) -> Option<[u8; 32]> {
        Some(self.core.fixed_hash)
    }

    fn with_flipped_labels(&self) -> Option<Arc<dyn Objective>> {
        let texts = Arc::new(self.texts.with_flipped_labels(self.core.classes));
        let (core, known) = (Arc::clone(&self.core), Mutex::default());
        Some(Arc::new(LanguageModel { core, texts, known }))
    }

    fn held_out_rows(&self) -> Option<usize> {
        Some(self.texts.test.sequences.len())
    }

    fn training_rows(&self) -> Option<usize> {
        self.texts.has_own_rows.then_some(self.texts.train.sequences.len())
    }

    /// True on the CPU. There are no backward passes for a GPU.
    fn is_differentiable(&self) -> bool {
        self.core.device.is_cpu()
    }

    fn notes(&self) -> Vec<String> {
        let (trained, all) = self.parameters();
        let mut note = format!("{trained} of {all} parameters are trained");
        if self.core.spec.input_adapters.is_some() {
            let layers = self.core.config.layers - self.core.depth;
            note +=
                &format!(": adapters of rank one along the inputs of the upper {layers} layers");
        }
        [vec![note], self.notes_on_data()].concat()
    }
}
