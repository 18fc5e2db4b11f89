//! Decides which tensors of a folder are trained and which are frozen, and makes the head.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use candle_core::{Device, Tensor};
use regex::Regex;
use thiserror::Error;

use super::config::Config;
use super::conversation::Conversations;
use super::folder::{Folder, FolderError};
use super::input_adapters::{self, Adapted};
use super::model;
use super::packed::Packed;
use crate::spec::{CHAT_TOKENS, Head, LanguageSpec, LanguageTask, TOKENS};
use rumormill_base::sample::KeyedRng;
use rumormill_data::Dataset;
use rumormill_data::cells::canonical;
use rumormill_model::params::TensorSpec;

/// Why a language model cannot be loaded.
#[derive(Debug, Error)]
pub enum LanguageError {
    /// The folder cannot be read.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The data are numbers, not texts.
    #[error(
        "a language model learns from texts; name a .tsv, .csv, .jsonl or .txt file with --data"
    )]
    Numbers,
    /// The task does not fit the model or the data, such as texts without labels for classification.
    #[error("{0}")]
    Task(String),
    /// The model in this folder computes hidden states that are not finite.
    #[error("{} gives hidden states that are not finite; check its weights", .0.display())]
    NotFinite(PathBuf),
    /// The tokenizer makes too few tokens of a row.
    #[error("row {0} (counted from 0) has too few tokens to learn from; take it out")]
    Short(usize),
    /// The tokenizer failed.
    #[error("tokenizer: {0}")]
    Tokenizer(String),
    /// A row of instruction data cannot be read by the model.
    #[error("conversation {row}: {problem}")]
    Conversation {
        /// The row among the training or the held-out rows, counted from 1.
        row: usize,
        /// What is wrong.
        problem: String,
    },
    /// A setting that does not fit the model.
    #[error("{setting} {problem}")]
    Setting {
        /// The flag.
        setting: &'static str,
        /// The problem and its remedy.
        problem: String,
    },
    /// A frozen tensor could not be created.
    #[error("{0}")]
    Tensor(#[from] candle_core::Error),
}

/// The parts of a model that are the same in all probes and nodes.
pub(super) struct Core {
    /// The device that holds all tensors.
    pub(super) device: Device,
    pub(super) config: Config,
    pub(super) spec: LanguageSpec,
    /// Maximum number of tokens that are read of a text.
    pub(super) tokens: usize,
    pub(super) classes: usize,
    /// See [`Dataset::logit_offsets`].
    pub(super) logit_offsets: Vec<f32>,
    /// The names of the classes.
    pub(super) labels: Vec<String>,
    /// The trained tensors under their names in the files, in the order of the flat parameters.
    pub(super) tensors: Vec<TensorSpec>,
    /// The architecture's names of the same tensors.
    pub(super) trained: Vec<String>,

    /// The frozen tensors, except for those in `packed`.
    pub(super) fixed: BTreeMap<String, Tensor>,
    /// Frozen matrices that have fewer than 32 bits per value in their file. They stay like that in host memory.
    pub(super) packed: BTreeMap<String, Arc<Packed>>,
    /// The values of the trained tensors as read, until [`Objective::base`](rumormill_model::objective::Objective::base) takes
    /// them.
    pub(super) base: Mutex<Vec<f32>>,
    /// The random half of each adapter: its start among the flat parameters, its length, and its number of inputs.
    pub(super) adapters: Vec<(usize, usize, usize)>,
    pub(super) fixed_hash: [u8; 32],
    /// Number of layers below the first trained one.
    pub(super) depth: usize,
    /// What the user should know about the folder's classifier.
    pub(super) note: Option<String>,
    /// The tokens of the labels' words, as an encoder's prototypes.
    pub(super) prototypes: Vec<Box<[u32]>>,
    /// The first tokens of the labels' words, as a decoder's answers.
    pub(super) answers: Vec<u32>,
    /// How the model reads conversations.
    pub(super) conversations: Option<Conversations>,
}

/// A tensor to be loaded: its name in the architecture, its name for the user, and its shape.
struct TensorEntry {
    name: String,
    stored: String,
    shape: Vec<usize>,
    /// Its name in the weights files, if they contain it. Otherwise it starts at zero, or it is an adapter's random half.
    source: Option<String>,
    /// Its values, if the run has them: the fixed side of an adapter along the inputs.
    given: Option<Vec<f32>>,
}

impl Core {
    pub(super) fn new(
        folder: &Folder,
        spec: &LanguageSpec,
        dataset: &Dataset,
        device: Device,
        choice: Answers,
    ) -> Result<Core, LanguageError> {
        let config = folder.config.clone();
        let tokens = tokens(&config, spec)?;
        check(&config, spec, dataset)?;
        let (mut prototypes, answers) = chosen_labels(folder, spec, dataset, choice)?;
        let origin = HeadOrigin::find(folder, spec, dataset);
        let mut entries = entries(folder, spec, dataset.classes, &origin)?;
        let pattern = pattern(spec)?;
        let head_only = spec.train.is_none() && (spec.lora > 0 || spec.input_adapters.is_some());
        let is_adapter = |entry: &TensorEntry| entry.name.contains(".lora_");
        let is_named = |entry: &TensorEntry| pattern.is_match(&entry.stored);
        // An expression that names some adapters means these, with both their matrices. Otherwise there are adapters in
        // all layers.
        let matrix = |entry: &TensorEntry| entry.name.split(".lora_").next().map(str::to_owned);
        let named: BTreeSet<Option<String>> = entries
            .iter()
            .filter(|entry| is_adapter(entry) && is_named(entry))
            .map(matrix)
            .collect();
        if !named.is_empty() && !head_only {
            entries.retain(|entry| !is_adapter(entry) || named.contains(&matrix(entry)));
        }
        let is_trained = |entry: &TensorEntry| {
            let head = entry.name.starts_with("classifier.");
            entry.given.is_none()
                && (is_adapter(entry) || if head_only { head } else { is_named(entry) })
        };
        let mut tensors = Vec::new();
        let mut trained = Vec::new();
        let (mut fixed, mut packed) = (BTreeMap::new(), BTreeMap::new());
        for entry in &entries {
            if let Some(source) = &entry.source {
                folder.check(source, &entry.shape)?;
            }
        }
        let len = |entry: &TensorEntry| entry.shape.iter().product::<usize>();
        let mut base = Vec::with_capacity(entries.iter().filter(|e| is_trained(e)).map(len).sum());
        let mut adapters = Vec::new();
        let mut hasher = blake3::Hasher::new_derive_key("rumormill v1 fixed weights");
        hasher.update(&folder.hash);
        for entry in rumormill_base::progress::through("the tensors", entries.into_iter()) {
            let len = len(&entry);
            let values = |out: &mut Vec<f32>| match &entry.source {
                Some(source) => folder.values(source, &entry.shape, out),
                None => {
                    match &entry.given {
                        Some(given) => out.extend(given),
                        None => out.resize(out.len() + len, 0.0),
                    }
                    Ok(())
                }
            };
            if is_trained(&entry) {
                if entry.name.ends_with(".lora_A.weight") {
                    adapters.push((base.len(), len, entry.shape[1]));
                }
                values(&mut base)?;
                tensors.push(TensorSpec::new(entry.stored, &entry.shape));
                trained.push(entry.name);
            } else {
                hasher.update(&(entry.name.len() as u64).to_le_bytes());
                hasher.update(entry.name.as_bytes());
                let source = entry.source.as_deref();
                let matrix = source.map(|source| folder.packed(source)).transpose()?.flatten();
                let mut own = Vec::new();
                match matrix {
                    Some(matrix) => {
                        hasher.update(&matrix.hash);
                        if device.is_cpu() {
                            packed.insert(entry.name, Arc::new(matrix));
                            continue;
                        }
                        own.resize(len, 0.0);
                        matrix.widen(&mut own);
                    }
                    None => {
                        own.reserve_exact(len);
                        values(&mut own)?;
                        own.iter().for_each(|value| {
                            hasher.update(&value.to_le_bytes());
                        });
                    }
                }
                fixed.insert(entry.name, Tensor::from_vec(own, entry.shape, &device)?);
            }
        }
        if tensors.is_empty() {
            let names: Vec<&str> = folder.names().take(3).collect();
            return Err(LanguageError::Setting {
                setting: "--train",
                problem: format!(
                    "{:?} matches the whole name of no tensor; names are {}, …",
                    spec.train.as_deref().unwrap_or_default(),
                    names.join(", ")
                ),
            });
        }
        let conversations = match spec.task {
            LanguageTask::Chat => Some(Conversations::load(folder, tokens)?),
            _ => None,
        };
        if let Some(template) =
            conversations.as_ref().and_then(|conversations| conversations.template.as_ref())
        {
            hasher.update(template.source().as_bytes());
            // The hashes of releases up to 0.8.0 lack it.
            if dataset.head.is_mended {
                hasher.update(template.tool_use_source().as_bytes());
            }
        }
        let depth = trained.iter().map(|name| model::layer_of(&config, name)).min().unwrap_or(0);
        if origin == HeadOrigin::Folder {
            // The folder's classifier contains them.
            prototypes.clear();
        }
        Ok(Core {
            device,
            tokens,
            classes: dataset.classes,
            logit_offsets: dataset.logit_offsets.clone(),
            labels: dataset.class_names.clone(),
            note: origin.note(),
            spec: spec.clone(),
            config,
            tensors,
            trained,
            fixed,
            packed,
            base: Mutex::new(base),
            adapters,
            fixed_hash: *hasher.finalize().as_bytes(),
            depth,
            prototypes,
            answers,
            conversations,
        })
    }

    /// Whether only an encoder's classifier is trained, so that sentence vectors never change.
    pub(super) fn keeps_vectors(&self) -> bool {
        self.trained.iter().all(|name| name.starts_with("classifier."))
    }

    /// Whether the data are running text, without labels.
    pub(super) fn is_running_text(&self) -> bool {
        self.classes == 1
    }

    /// Fills the random halves of the adapters with uniform numbers of variance 1/inputs.
    pub(super) fn draw_adapters(&self, seed: u64, base: &mut [f32]) {
        for (index, &(from, len, inputs)) in self.adapters.iter().enumerate() {
            let mut rng = KeyedRng::from_seed("rumormill v1 adapter", seed, index as u64);
            let bound = (3.0 / inputs as f64).sqrt() as f32;
            base[from..from + len].iter_mut().for_each(|value| *value = rng.symmetric(bound));
        }
    }
}

/// Maximum number of tokens that are read of a text.
fn tokens(config: &Config, spec: &LanguageSpec) -> Result<usize, LanguageError> {
    let usual = if spec.task == LanguageTask::Chat { CHAT_TOKENS } else { TOKENS };
    match spec.tokens.map(|tokens| tokens as usize) {
        None => Ok(config.positions.min(usual as usize)),
        Some(tokens) if tokens <= config.positions => Ok(tokens),
        Some(tokens) => Err(LanguageError::Setting {
            setting: "--tokens",
            problem: format!("is {tokens}, the model reads at most {}", config.positions),
        }),
    }
}

fn check(config: &Config, spec: &LanguageSpec, dataset: &Dataset) -> Result<(), LanguageError> {
    let labeled = dataset.classes > 1;
    match spec.task {
        LanguageTask::Causal | LanguageTask::Chat if !config.is_decoder() => {
            Err(LanguageError::Task(format!(
                "a {} model does not predict the next token; use --task classify",
                config.model_type
            )))
        }
        LanguageTask::Classify if !labeled => Err(LanguageError::Task(
            "the data are running text without labels; use --task causal, or a table".into(),
        )),
        _ => Ok(()),
    }
}

/// The word of every class. Empty if the task needs no words.
fn words(
    spec: &LanguageSpec,
    dataset: &Dataset,
    config: &Config,
) -> Result<Vec<String>, LanguageError> {
    if spec.task.predicts() || (!config.is_decoder() && spec.head == Head::Linear) {
        return Ok(Vec::new());
    }
    let fail = |problem: String| LanguageError::Setting { setting: "--labels", problem };
    // The file may say 1.0 where the user says 1.
    let is_same = |a: &String, b: &String| canonical(a) == canonical(b);
    let known = |label: &String| dataset.class_names.iter().any(|class| is_same(class, label));
    if let Some((label, _)) = spec.labels.iter().find(|(label, _)| !known(label)) {
        return Err(fail(format!(
            "names {label:?}, which no row has; the data's labels are {}",
            dataset.class_names.join(", ")
        )));
    }
    let word = |class: &String| {
        let given = spec.labels.iter().find(|(label, _)| is_same(label, class));
        match given {
            Some((_, word)) => Ok(word.clone()),
            None if !spec.labels.is_empty() => {
                Err(fail(format!("has no word for label {class:?} of the data; add {class}:WORD")))
            }
            None if class.parse::<f64>().is_ok() => Err(fail(format!(
                "is needed, as label {class:?} is a number: --labels {class}:WORD,… (or, for an \
                 encoder, --head linear)"
            ))),
            None => Ok(class.clone()),
        }
    };
    dataset.class_names.iter().map(word).collect()
}

/// Where an encoder's classifier comes from.
#[derive(Debug, PartialEq)]
enum HeadOrigin {
    /// The folder has none, or the model needs none. If it needs one, it starts at zero.
    New,
    /// rumormill wrote it into the folder, for the same labels.
    Folder,
    /// rumormill wrote it into the folder, but for these labels. A new one starts at zero.
    OtherLabels(Vec<String>),
    /// Another program wrote it into the folder. A new one starts at zero.
    OtherProgram,
}

impl HeadOrigin {
    fn find(folder: &Folder, spec: &LanguageSpec, dataset: &Dataset) -> HeadOrigin {
        if !has_classifier(&folder.config, spec) {
            return HeadOrigin::New;
        }
        match &folder.labels {
            Some(labels) if *labels == dataset.class_names => HeadOrigin::Folder,
            Some(labels) => HeadOrigin::OtherLabels(labels.clone()),
            None if folder.names().any(is_classifier) => HeadOrigin::OtherProgram,
            None => HeadOrigin::New,
        }
    }

    fn note(&self) -> Option<String> {
        match self {
            HeadOrigin::New | HeadOrigin::Folder => None,
            HeadOrigin::OtherLabels(labels) => Some(format!(
                "the folder's classifier is for the labels {}, so training starts with a new one",
                labels.join(", ")
            )),
            HeadOrigin::OtherProgram => Some(
                "the folder's classifier was not made by rumormill, so training starts with a new one".into(),
            ),
        }
    }
}

/// Whether the model has a linear layer that turns sentence vectors into classes.
fn has_classifier(config: &Config, spec: &LanguageSpec) -> bool {
    spec.task == LanguageTask::Classify && !config.is_decoder() && spec.head != Head::Prototype
}

/// Whether a tensor of a folder belongs to the classifier of an encoder, by its name. DistilBERT also has a
/// `pre_classifier`.
pub(super) fn is_classifier(name: &str) -> bool {
    name.contains("classifier.")
}

/// The name of a part of the classifier in an exported folder. transformers has no such tensor. If it loaded the
/// classifier as its own, it would compute other classes.
pub(super) fn exported_name(folder: &Folder, part: &str) -> String {
    format!("{}mean_classifier.{part}", folder.prefix)
}

/// All tensors of the model, its head and its adapters, ordered by their names.
fn entries(
    folder: &Folder,
    spec: &LanguageSpec,
    classes: usize,
    origin: &HeadOrigin,
) -> Result<Vec<TensorEntry>, LanguageError> {
    let config = &folder.config;
    let mut entries = Vec::new();
    for (name, shape) in crate::recipe::tensors(config) {
        let plain = format!("{}{name}", folder.prefix);
        let stored = folder.stored_name(&name).unwrap_or(plain);
        entries.push(TensorEntry {
            name,
            source: Some(stored.clone()),
            stored,
            shape,
            given: None,
        });
    }
    if has_classifier(config, spec) {
        for (part, shape) in [("weight", vec![classes, config.hidden]), ("bias", vec![classes])] {
            let name = format!("classifier.{part}");
            let source = (*origin == HeadOrigin::Folder).then(|| exported_name(folder, part));
            entries.push(TensorEntry { stored: name.clone(), name, shape, source, given: None });
        }
    }
    if spec.lora > 0 {
        for name in crate::recipe::adapted(config) {
            entries.extend(adapter(&entries, &name, spec.lora.into(), None));
        }
    }
    if let Some(adapters) = &spec.input_adapters {
        for Adapted { name, direction } in input_adapters::adapted(folder, adapters)? {
            entries.extend(adapter(&entries, &name, 1, Some(direction)));
        }
    }
    entries.sort_by(|a, b| a.stored.cmp(&b.stored));
    Ok(entries)
}

/// Both sides of an adapter for the matrix with this `name`. The first one may be `fixed`.
fn adapter(
    entries: &[TensorEntry],
    name: &str,
    rank: usize,
    fixed: Option<Vec<f32>>,
) -> [TensorEntry; 2] {
    let matrix = entries.iter().find(|entry| entry.name == format!("{name}.weight"));
    let matrix = matrix.expect("adapters are for the model's own matrices");
    let (outputs, inputs) = (matrix.shape[0], matrix.shape[1]);
    let stored = matrix.stored.trim_end_matches(".weight");
    let side = |part: &str, shape, given| TensorEntry {
        name: format!("{name}.{part}.weight"),
        stored: format!("{stored}.{part}.weight"),
        shape,
        source: None,
        given,
    };
    [side("lora_A", vec![rank, inputs], fixed), side("lora_B", vec![outputs, rank], None)]
}

fn pattern(spec: &LanguageSpec) -> Result<Regex, LanguageError> {
    let text = spec.train.as_deref().unwrap_or(".*");
    Regex::new(&format!("^(?:{text})$")).map_err(|error| LanguageError::Setting {
        setting: "--train",
        problem: format!(
            "{text:?} is no regular expression: {}",
            error.to_string().replace('\n', " ")
        ),
    })
}

/// For an encoder, the tokens of each label's word. For a decoder, the token of each answer.
type Labels = (Vec<Box<[u32]>>, Vec<u32>);

/// Turns the labels' words into an encoder's prototypes or a decoder's answers.
fn labels(folder: &Folder, tokens: usize, words: &[String]) -> Result<Labels, LanguageError> {
    if !folder.config.is_decoder() {
        let encoded = folder.tokenizer.encode(words, tokens).map_err(LanguageError::Tokenizer)?;
        return Ok((encoded.into_iter().map(|(ids, _)| ids.into()).collect(), Vec::new()));
    }
    let first = |word: &String| folder.tokenizer.first_of(word);
    let answers: Result<Vec<u32>, String> = words.iter().map(first).collect();
    let answers = answers.map_err(LanguageError::Tokenizer)?;
    for (index, answer) in answers.iter().enumerate() {
        if let Some(other) = answers[..index].iter().position(|earlier| earlier == answer) {
            return Err(LanguageError::Setting {
                setting: "--labels",
                problem: format!(
                    "must give each class a word that begins with a token of its own, but {:?} and {:?} begin with the same token",
                    words[other], words[index]
                ),
            });
        }
    }
    Ok((Vec::new(), answers))
}

/// Which tokens a decoder may answer with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Answers {
    /// The first tokens of the labels' words, which mean something to the model.
    Words,
    /// Rare tokens, if the user gave no words and the labels have no different first tokens. A new head needs no meaning.
    Any,
}

fn chosen_labels(
    folder: &Folder,
    spec: &LanguageSpec,
    dataset: &Dataset,
    choice: Answers,
) -> Result<Labels, LanguageError> {
    let tokens = tokens(&folder.config, spec)?;
    match words(spec, dataset, &folder.config).and_then(|words| labels(folder, tokens, &words)) {
        Err(error)
            if choice == Answers::Any && folder.config.is_decoder() && spec.labels.is_empty() =>
        {
            let rare = folder.tokenizer.rare_tokens();
            Ok((Vec::new(), rare.get(..dataset.classes).ok_or(error)?.to_vec()))
        }
        labels => labels,
    }
}

/// The token with which a decoder answers for each class.
pub(super) fn answers(
    folder: &Folder,
    spec: &LanguageSpec,
    dataset: &Dataset,
    choice: Answers,
) -> Result<Vec<u32>, LanguageError> {
    Ok(chosen_labels(folder, spec, dataset, choice)?.1)
}
