//! Tokenized texts. They are made once and kept for the run, with the hidden states that never change.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::load::{Core, LanguageError};
use super::tokenizer::Tokenizer;
use crate::spec::LanguageTask;
use rumormill_data::text::JOINT;
use rumormill_data::{Dataset, Features, Table};
use rumormill_model::objective::Split;

/// Maximum size of the kept hidden states, in bytes. States that do not fit are computed again.
pub(super) const CACHE_LEN_MAX: usize = 3 << 29;

/// The texts of a table as tokens.
#[derive(Clone, Default)]
pub(super) struct Tokens {
    pub(super) sequences: Vec<Box<[u32]>>,
    /// How much the loss of each token counts, by row. Empty if all tokens count equally.
    pub(super) weights: Vec<Box<[f32]>>,
    /// The sum of a minibatch's losses is divided by this number. `None` stands for the sum of the weights.
    pub(super) divisor: Option<f64>,
    pub(super) labels: Vec<u16>,
    /// Number of texts that were cut because they were too long.
    pub(super) cut: usize,
}

impl Tokens {
    /// The mean number of tokens that are predicted per row, if only some tokens are.
    pub(super) fn answer_tokens(&self) -> Option<f64> {
        let predicted = |row: &[f32]| row.iter().filter(|weight| **weight != 0.0).count();
        let all: usize = self.weights.iter().map(|row| predicted(row)).sum();
        (!self.weights.is_empty()).then(|| all as f64 / self.weights.len() as f64)
    }

    pub(super) fn new(
        table: &Table,
        tokenizer: &Tokenizer,
        core: &Core,
    ) -> Result<Tokens, LanguageError> {
        let Features::Text(texts) = &table.features else { return Err(LanguageError::Numbers) };
        let labels = table.labels.clone();
        if let Some(conversations) = &core.conversations {
            return conversations.encode(texts);
        }
        let tokens = match core.spec.task {
            LanguageTask::Causal if core.is_running_text() => {
                let sequences =
                    blocks(texts, tokenizer, core.tokens).map_err(LanguageError::Tokenizer)?;
                let labels = vec![0; sequences.len()];
                Tokens { sequences, labels, ..Tokens::default() }
            }
            _ => {
                let encoded = encode(texts, tokenizer, core).map_err(LanguageError::Tokenizer)?;
                let cut = encoded.iter().filter(|(_, cut)| *cut).count();
                let sequences =
                    encoded.into_iter().map(|(ids, _)| ids.into_boxed_slice()).collect();
                Tokens { sequences, labels, cut, ..Tokens::default() }
            }
        };
        // A sequence predicts all its tokens except the first.
        let least = if core.spec.task.predicts() { 2 } else { 1 };
        match tokens.sequences.iter().position(|sequence| sequence.len() < least) {
            Some(row) => Err(LanguageError::Short(row)),
            None => Ok(tokens),
        }
    }
}

/// Joins running text and cuts it into blocks of `tokens` tokens. Each begins with the tokenizer's mark of a beginning, if
/// there is one. A rest of one token is dropped.
fn blocks(
    texts: &[String],
    tokenizer: &Tokenizer,
    tokens: usize,
) -> Result<Vec<Box<[u32]>>, String> {
    let (begin, all) = (tokenizer.beginning()?, tokenizer.running(texts)?);
    let room = tokens.checked_sub(begin.len()).filter(|&room| room > 0).ok_or_else(|| {
        format!("the tokenizer's marks leave no room for text in {tokens} tokens (--tokens)")
    })?;
    let block = |ids: &[u32]| [&begin, ids].concat().into_boxed_slice();
    let mut blocks: Vec<_> = all.chunks(room).map(block).collect();
    if blocks.len() > 1 && blocks.last().is_some_and(|last| last.len() < begin.len().max(1) + 1) {
        blocks.pop();
    }
    Ok(blocks)
}

type Encoded = Vec<(Vec<u32>, bool)>;

fn encode(texts: &[String], tokenizer: &Tokenizer, core: &Core) -> Result<Encoded, String> {
    let tokens = core.tokens;
    let template = core.spec.template.as_deref().and_then(|text| text.split_once("{}"));
    if core.spec.cuts_texts {
        return crate::rows::encode(texts, template.unwrap_or_default().into(), tokenizer, tokens);
    }
    let texts = &Vec::from_iter(texts.iter().map(|text| text.replace(JOINT, "\n")));
    let Some((before, after)) = template else { return tokenizer.encode(texts, tokens) };
    if !core.config.is_decoder() {
        let filled: Vec<String> =
            texts.iter().map(|text| format!("{before}{text}{after}")).collect();
        return tokenizer.encode(&filled, tokens);
    }
    // The template's text after `{}` asks for the label. So only the text itself is cut.
    let end = if after.is_empty() { Vec::new() } else { tokenizer.continuation(after)? };
    let room = tokens.checked_sub(end.len()).filter(|&room| room > 0).ok_or_else(|| {
        format!("the template's {} tokens leave no room for a text in {tokens}", end.len())
    })?;
    let filled: Vec<String> = texts.iter().map(|text| format!("{before}{text}")).collect();
    let mut encoded = tokenizer.encode(&filled, room)?;
    encoded.iter_mut().for_each(|(ids, _)| ids.extend_from_slice(&end));
    Ok(encoded)
}

/// The share of the texts' tokens that are unknown. A classifier's marks and template do not count,
/// since a whole sentence in an unknown script can be a single token between them.
fn unknown_share(rows: &Tokens, tokenizer: &Tokenizer, core: &Core) -> f64 {
    let Some(unknown) = tokenizer.unknown() else { return 0.0 };
    let mut added = Vec::new();
    if core.spec.task == LanguageTask::Classify {
        let empty = encode(&[String::new()], tokenizer, core).unwrap_or_default();
        added.extend(empty.into_iter().flat_map(|(ids, _)| ids));
    }
    let count = |counts: &dyn Fn(&&u32) -> bool| {
        let all = rows.sequences.iter().flatten().filter(counts).count();
        all.saturating_sub(rows.sequences.len() * added.iter().filter(counts).count())
    };
    (count(&|id| **id == unknown) as f64 / count(&|_| true).max(1) as f64).min(1.0)
}

/// A training and a test table as tokens, and a cache of hidden states.
pub(super) struct Texts {
    pub(super) train: Tokens,
    pub(super) test: Tokens,
    /// Whether the training rows are not those of the dataset: blocks of running text, or answers of the model.
    pub(super) has_own_rows: bool,
    /// The share of the training rows' tokens that stand for something unknown.
    pub(super) unknown_share: f64,
    pub(super) cache: HiddenCache,
}

impl Texts {
    /// The training texts, or the held-out ones.
    pub(super) fn split(&self, split: Split) -> &Tokens {
        if split == Split::Train { &self.train } else { &self.test }
    }

    /// The place of a row in the cache.
    pub(super) fn entry(&self, split: Split, row: u32) -> usize {
        row as usize + if split == Split::Train { 0 } else { self.train.sequences.len() }
    }

    pub(super) fn new(
        dataset: &Dataset,
        tokenizer: &Tokenizer,
        core: &Core,
    ) -> Result<Texts, LanguageError> {
        let tokens = |table| match core.spec.reward {
            // The model writes its texts itself.
            Some(_) => Ok(Tokens::default()),
            None => Tokens::new(table, tokenizer, core),
        };
        let (train, test) = (tokens(&dataset.train)?, tokens(&dataset.test)?);
        let cache = HiddenCache::new(&train, &test, dataset.classes);
        let has_own_rows = core.spec.task == LanguageTask::Causal && core.is_running_text();
        let unknown_share = unknown_share(&train, tokenizer, core);
        Ok(Texts { train, test, has_own_rows, unknown_share, cache })
    }

    /// Training rows that are not those of a dataset.
    pub(super) fn from_tokens(train: Tokens) -> Texts {
        let test = Tokens::default();
        let cache = HiddenCache::new(&train, &test, 1);
        Texts { train, test, has_own_rows: true, unknown_share: 0.0, cache }
    }

    /// The same texts with false training labels: class `c` is labeled `C − 1 − c`.
    pub(super) fn with_flipped_labels(&self, classes: usize) -> Texts {
        let mut train = self.train.clone();
        let last = classes.saturating_sub(1) as u16;
        train.labels.iter_mut().for_each(|label| *label = last.saturating_sub(*label));
        let test = self.test.clone();
        let cache = HiddenCache::new(&train, &test, classes);
        Texts { train, test, cache, ..*self }
    }
}

/// Hidden states below the first trained layer, by row: first the training rows, then the held-out rows, then the
/// labels' words. They are the same in every probe.
pub(super) struct HiddenCache {
    entries: Vec<OnceLock<Box<[f32]>>>,
    bytes: AtomicUsize,
}

impl HiddenCache {
    fn new(train: &Tokens, test: &Tokens, classes: usize) -> HiddenCache {
        let entries = train.sequences.len() + test.sequences.len() + classes;
        HiddenCache {
            entries: (0..entries).map(|_| OnceLock::new()).collect(),
            bytes: AtomicUsize::new(0),
        }
    }

    pub(super) fn get(&self, entry: usize) -> Option<&[f32]> {
        self.entries[entry].get().map(|values| &values[..])
    }

    pub(super) fn insert(&self, entry: usize, values: &[f32]) {
        let len = size_of_val(values);
        if self.bytes.fetch_add(len, Ordering::Relaxed) > CACHE_LEN_MAX {
            self.bytes.fetch_sub(len, Ordering::Relaxed);
            return;
        }
        // Another thread may have inserted the same values already.
        let _ = self.entries[entry].set(values.into());
    }
}
