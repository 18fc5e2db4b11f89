//! Language models on small folders that the tests create. Results are compared with published numbers and with each
//! other.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Value, json};

use super::objective::inspect::{outputs_of, tokens_of};
use super::view::{Place, Source};
use super::*;
use super::{op, view};
use crate::spec::LanguageSpec;
use candle_core::{DType, Device};

use rumormill_base::id::{Round, RunId, Slot};
use rumormill_base::sample::KeyedRng;
use rumormill_data::cells::Columns;
use rumormill_data::file::Found;
use rumormill_data::file::{DataFile, FileFormat};
use rumormill_data::{Dataset, text};
use rumormill_model::direction::Direction;
use rumormill_model::objective::{Objective, Scratch, Split};
use rumormill_model::params::{End, State, TensorSpec, Update, coefficient};

mod backward;
mod classifier;
mod conversation;
mod device;
mod folder;
mod generate;
mod gguf;
mod input_adapters;
mod linear_probe;
mod losses;
mod published;
mod reward;
mod transformers;

const VOCABULARY: usize = 24;

/// A folder in memory.
type Files = BTreeMap<PathBuf, Vec<u8>>;

fn read(files: &Files, path: &str) -> Result<Folder, FolderError> {
    Folder::read(Path::new(path), &|path| match files.get(path) {
        Some(bytes) => Ok(Found::bytes(bytes.clone())),
        None if files.keys().any(|file| file.starts_with(path)) => Ok(Found::Folder(Vec::new())),
        None => Err(io::ErrorKind::NotFound.into()),
    })
}

/// A tokenizer with one token per word. An encoder's text stands between two marks, and a decoder's text follows one
/// mark.
fn tokenizer(encoder: bool) -> Value {
    let words = ["[CLS]", "[SEP]", "[UNK]", "bad", "good", "film", "a", "very", "not", "it", "was"];
    let vocabulary: serde_json::Map<String, Value> =
        words.iter().zip(0..).map(|(word, id)| ((*word).to_owned(), json!(id))).collect();
    let special = |name: &str| json!({ "SpecialToken": { "id": name, "type_id": 0 } });
    let text = json!({ "Sequence": { "id": "A", "type_id": 0 } });
    let single = match encoder {
        true => json!([special("[CLS]"), text, special("[SEP]")]),
        false => json!([special("[CLS]"), text]),
    };
    let mark = |id: u32, name: &str| {
        (name.to_owned(), json!({ "id": name, "ids": [id], "tokens": [name] }))
    };
    let marks: serde_json::Map<String, Value> =
        [mark(0, "[CLS]"), mark(1, "[SEP]")].into_iter().collect();
    json!({
        "version": "1.0", "truncation": null, "padding": null, "added_tokens": [], "normalizer": null,
        "pre_tokenizer": { "type": "Whitespace" },
        "post_processor": {
            "type": "TemplateProcessing", "single": single, "pair": [text, text], "special_tokens": marks
        },
        "decoder": null,
        "model": { "type": "WordLevel", "vocab": vocabulary, "unk_token": "[UNK]" }
    })
}

fn config(model_type: &str) -> Value {
    match model_type {
        "distilbert" => json!({
            "model_type": model_type, "vocab_size": VOCABULARY, "dim": 16, "n_layers": 2, "n_heads": 2,
            "hidden_dim": 32, "activation": "gelu", "max_position_embeddings": 24,
            "initializer_range": 0.02, "pad_token_id": 0
        }),
        "bert" | "roberta" => json!({
            "model_type": model_type, "vocab_size": VOCABULARY, "hidden_size": 16,
            "num_hidden_layers": 2, "num_attention_heads": 2, "intermediate_size": 32,
            "hidden_act": "gelu", "hidden_dropout_prob": 0.0, "attention_probs_dropout_prob": 0.0,
            "max_position_embeddings": 26, "type_vocab_size": 2, "initializer_range": 0.02,
            "layer_norm_eps": 1e-5, "pad_token_id": 1, "position_embedding_type": "absolute"
        }),
        // Only the second layer is local. There, a token attends to two tokens on each side.
        "modernbert" | "modernbert-cls" => json!({
            "model_type": "modernbert", "vocab_size": VOCABULARY, "hidden_size": 16,
            "intermediate_size": 24, "num_hidden_layers": 3, "num_attention_heads": 2,
            "hidden_activation": "gelu", "max_position_embeddings": 26, "norm_eps": 1e-5,
            "global_attn_every_n_layers": 2, "local_attention": 4, "global_rope_theta": 160000.0,
            "local_rope_theta": 100.0, "pad_token_id": 2,
            "classifier_pooling": if model_type == "modernbert" { "mean" } else { "cls" }
        }),
        "opt" | "opt-gelu" => json!({
            "model_type": "opt", "vocab_size": VOCABULARY, "hidden_size": 16, "ffn_dim": 32,
            "num_hidden_layers": 2, "num_attention_heads": 2, "max_position_embeddings": 24,
            "activation_function": if model_type == "opt" { "relu" } else { "gelu" },
            "do_layer_norm_before": true, "word_embed_proj_dim": 16
        }),
        _ => json!({
            "model_type": model_type, "vocab_size": VOCABULARY, "hidden_size": 16,
            "intermediate_size": 24, "num_hidden_layers": 2, "num_attention_heads": 4,
            "num_key_value_heads": 2, "head_dim": 4, "max_position_embeddings": 24, "rms_norm_eps": 1e-5,
            "rope_theta": 10000.0, "hidden_act": "silu", "tie_word_embeddings": model_type == "llama",
            "sliding_window": if model_type == "mistral" { 3 } else { 24 }, "max_window_layers": 2,
            "use_sliding_window": false
        }),
    }
}

type Named = Vec<(String, Vec<usize>, Vec<f32>)>;

/// Random weights for a configuration, in the form of a weights file.
fn weights(config: &Value, prefix: &str) -> Named {
    let parsed = Config::parse(config.to_string().as_bytes()).unwrap();
    let mut rng = KeyedRng::from_seed("rumormill v1 test", 7, 0);
    let tensors = crate::recipe::tensors(&parsed).into_iter();
    let drawn = tensors.map(|(name, shape)| {
        let offset = if name.contains("orm") && name.ends_with("weight") { 1.0 } else { 0.0 };
        let values = (0..shape.iter().product()).map(|_| offset + rng.symmetric(0.5)).collect();
        let prefix = if name.starts_with("lm_head") { "" } else { prefix };
        (format!("{prefix}{name}"), shape, values)
    });
    drawn.collect()
}

fn safetensors(named: &Named) -> Vec<u8> {
    let bytes: Vec<Vec<u8>> = named
        .iter()
        .map(|(_, _, values)| values.iter().flat_map(|value| value.to_le_bytes()).collect())
        .collect();
    let views = named.iter().zip(&bytes).map(|((name, shape, _), bytes)| {
        let view =
            safetensors::tensor::TensorView::new(safetensors::Dtype::F32, shape.clone(), bytes);
        (name.clone(), view.unwrap())
    });
    safetensors::serialize(views, None).unwrap()
}

fn folder_files(model_type: &str, prefix: &str) -> Files {
    let config = config(model_type);
    let encoder = model_type.contains("bert");
    [
        ("m/config.json", config.to_string().into_bytes()),
        ("m/tokenizer.json", tokenizer(encoder).to_string().into_bytes()),
        ("m/model.safetensors", safetensors(&weights(&config, prefix))),
    ]
    .map(|(name, bytes)| (PathBuf::from(name), bytes))
    .into()
}

/// A folder whose tensors have the prefix that is usual for decoders, or none for encoders.
fn usual_files(model_type: &str) -> Files {
    folder_files(model_type, if model_type.contains("bert") { "" } else { "model." })
}

/// If `RUMORMILL_MODELS` names a folder, writes a model there for a Python program, and returns where.
fn write_for_python(name: &str, files: &Files) -> Option<PathBuf> {
    let folder = Path::new(&std::env::var_os("RUMORMILL_MODELS")?).join(name);
    std::fs::create_dir_all(&folder).unwrap();
    for (path, bytes) in files {
        std::fs::write(folder.join(path.file_name().unwrap()), bytes).unwrap();
    }
    Some(folder)
}

const ROWS: &str =
    "a very good film\tpos\nit was not good\tneg\nbad\tneg\nnot a very bad film it was\tpos\n";

fn dataset(rows: &str) -> Dataset {
    let raw = text::parse(rows.as_bytes(), FileFormat::Tsv, &Columns::default()).unwrap();
    Dataset::assemble("rows", raw.clone(), Some(raw)).unwrap()
}

fn passages() -> Dataset {
    let raw = text::parse(b"a good film\n", FileFormat::Plain, &Columns::default()).unwrap();
    let more: String = (0..40).map(|_| "it was not a very good film\n").collect();
    let other = text::parse(more.as_bytes(), FileFormat::Plain, &Columns::default()).unwrap();
    Dataset::assemble("passages", other, Some(raw)).unwrap()
}

/// A dataset of conversations, which are also the held-out ones.
fn talks(json: &str, needs_answers: bool) -> Dataset {
    let file = DataFile::new(json.as_bytes().to_vec(), Some(FileFormat::Jsonl));
    let raw = text::conversations(&file, &Columns::default(), needs_answers).unwrap();
    Dataset::assemble("talks", raw.clone(), Some(raw)).unwrap()
}

fn joined(
    files: &Files,
    spec: &str,
    data: &Dataset,
) -> Result<(LanguageModel, State), LanguageError> {
    let spec: LanguageSpec = spec.parse().unwrap();
    let model = LanguageModel::new(&read(files, "m")?, &spec, data)?;
    let state = State::from_base(model.tensors(), model.base(1)).unwrap();
    Ok((model, state))
}

const WORDS: &str = "labels=pos:good,neg:bad;tokens=24";

/// A classifier of [`ROWS`]. Each of the further settings ends with a semicolon.
fn classifier(files: &Files, settings: &str) -> (LanguageModel, State) {
    joined(files, &format!("classify;{settings}{WORDS}"), &dataset(ROWS)).unwrap()
}

fn held_out_loss(model: &LanguageModel, state: &State) -> f64 {
    model.quality(state, Split::Test, &mut Scratch::default()).loss
}

/// Tolerance for losses whose texts went through products of different sizes. Such products add in another order. And
/// logits are 20 times cosines, each rounded to 10⁻⁷.
const ROUNDING: f64 = 1e-5;

fn close(ours: &[f32], theirs: &[f32], what: &str) {
    assert_eq!(ours.len(), theirs.len(), "{what}");
    for (ours, theirs) in ours.iter().zip(theirs) {
        assert!((ours - theirs).abs() < 2e-5, "{what}: {ours} {theirs}");
    }
}

/// A folder as it is after an export.
fn exported(files: &Files, model: &LanguageModel, state: &State) -> Files {
    exported_with(files, model.classifier_at(state).map(NewHead::Classes), state)
}

fn exported_with(files: &Files, head: Option<NewHead>, state: &State) -> Files {
    let folder = read(files, "m").unwrap();
    let mut exported = files.clone();
    let mut weights = Vec::new();
    export(&folder, head.as_ref(), state, &mut weights).unwrap();
    exported.insert("m/model.safetensors".into(), weights);
    if let Some(head) = head {
        let config = &files[Path::new("m/config.json")];
        for (name, text) in head.files(&folder, config).unwrap() {
            exported.insert(Path::new("m").join(name), text.into_bytes());
        }
    }
    exported
}

fn direction(round: u64) -> Direction {
    Direction::new(&RunId([3; 32]), Round(round), Slot(0))
}

fn step(state: &mut State, size: f64) {
    let direction = Direction::new(&RunId([9; 32]), Round(0), Slot(1));
    state.apply(&[along(&direction, size)]);
}

/// An update along one direction of a page.
fn along(direction: &Direction, size: f64) -> Update {
    let mut to = vec![0; direction.row() as usize + 1];
    to[direction.row() as usize] = coefficient(size);
    Update { page: *direction.page(), from: Arc::default(), to: to.into() }
}

/// Both ends of a probe.
fn ends_of(direction: &Direction) -> [Option<End<'_>>; 2] {
    [true, false].map(|plus| Some(End { direction, epsilon_log2: -6, plus }))
}

/// The parameters at both ends of a probe.
fn params_at_ends(state: &State, direction: &Direction) -> [Vec<f32>; 2] {
    ends_of(direction).map(|end| {
        let mut params = vec![0.0; state.layout().dim()];
        state.write(end, &mut params);
        params
    })
}

fn probe(
    model: &LanguageModel,
    state: &State,
    direction: &Direction,
    batch: &[u32],
    scratch: &mut Scratch,
) -> (f64, f64) {
    let losses = model.losses(state, &ends_of(direction), batch, scratch);
    (losses[0], losses[1])
}

impl LanguageModel {
    /// The losses at two vectors of parameters.
    fn loss_pair(
        &self,
        plus: &[f32],
        minus: &[f32],
        batch: &[u32],
        scratch: &mut Scratch,
    ) -> (f64, f64) {
        let state = |params: &[f32]| State::from_base(self.tensors(), params.to_vec()).unwrap();
        [plus, minus].map(|params| self.losses(&state(params), &[None], batch, scratch)[0]).into()
    }
}

/// The largest difference.
fn apart(a: &[f32], b: &[f32]) -> f32 {
    assert_eq!(a.len(), b.len());
    a.iter().zip(b).map(|(a, b)| (a - b).abs()).fold(0.0, f32::max)
}
