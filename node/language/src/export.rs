//! Writes tuned weights as files that Python's libraries can read.

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde_json::{Value, json};
use thiserror::Error;

use super::config::{Config, Kind};
use super::folder::{Folder, FolderError, LABELS};
use super::kernel::dot;
use super::load::{exported_name, is_classifier};
use super::model::ADAPTER_SCALE;
use super::recipe::Recipe;
use super::tokenizer::Tokenizer;
use super::weights::values_of;
use rumormill_model::params::{State, Tensor};
use rumormill_model::safetensors::{Announced, Dtype, header};

/// Why tuned weights could not be written.
#[derive(Debug, Error)]
pub enum ExportError {
    /// The model's folder cannot be read.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The system could not write.
    #[error(transparent)]
    Write(#[from] io::Error),
}

/// A head as one linear layer on an encoder's sentence vector, or on a decoder's last hidden state. The cosines to the
/// labels' words are part of the weights.
#[derive(Clone)]
pub struct Classifier {
    /// The weight matrix: one row per class.
    pub weight: Vec<f32>,
    /// The bias of each class.
    pub bias: Vec<f32>,
    /// The name of each class.
    pub labels: Vec<String>,
    /// The token with which a decoder answers for each class. Its biases are zero. An encoder has no answers.
    pub answers: Vec<u32>,
}

/// What is added to the rows of a decoder's output matrix for some tokens.
#[derive(Clone)]
pub struct TokenRows {
    /// The tokens.
    pub tokens: Vec<u32>,
    /// A row for each of them.
    pub changes: Vec<f32>,
}

/// A trained head, which is no tensor of the model's folder.
#[derive(Clone)]
pub enum NewHead {
    /// It finds a text's class.
    Classes(Classifier),
    /// It changes the logits of next tokens.
    Tokens(TokenRows),
}

impl NewHead {
    /// What it computes from a hidden state: a logit for each class, or a change for each token.
    pub(super) fn logits(&self, hidden: &[f32]) -> Vec<f32> {
        let (weight, bias) = match self {
            NewHead::Classes(Classifier { weight, bias, .. }) => (weight, &bias[..]),
            NewHead::Tokens(TokenRows { changes, .. }) => (changes, &[][..]),
        };
        let rows = weight.chunks(hidden.len()).zip(bias.iter().chain(std::iter::repeat(&0.0)));
        rows.map(|(row, bias)| dot(row, hidden) + bias).collect()
    }

    /// The files with which transformers computes the same, with their names: `config.json`, made from that of
    /// the model's folder, and an encoder's Python module.
    ///
    /// # Errors
    /// If `config` is no JSON object.
    pub fn files(&self, folder: &Folder, config: &[u8]) -> io::Result<Vec<(&'static str, String)>> {
        let mut config: serde_json::Map<String, Value> = serde_json::from_slice(config)?;
        let labels = match self {
            NewHead::Classes(classifier) if !folder.config.is_decoder() => &classifier.labels,
            _ => {
                config.insert("tie_word_embeddings".into(), json!(false));
                return Ok(vec![("config.json", format!("{:#}\n", Value::Object(config)))]);
            }
        };
        let numbered = || labels.iter().enumerate();
        let names = numbered().map(|(class, label)| (class.to_string(), json!(label))).collect();
        let numbers = numbered().map(|(class, label)| (label.clone(), json!(class))).collect();
        // With some values, pipelines would apply a sigmoid.
        config.remove("problem_type");
        config.insert("id2label".into(), Value::Object(names));
        config.insert("label2id".into(), Value::Object(numbers));
        config.insert("architectures".into(), json!(["MeanClassifier"]));
        let map = json!({ "AutoModelForSequenceClassification": "mean_classifier.MeanClassifier" });
        config.insert("auto_map".into(), map);
        // The weights were trained with 32 bits.
        for key in ["dtype", "torch_dtype"] {
            config.entry(key).and_modify(|dtype| *dtype = json!("float32"));
        }
        let (family, attribute) = match &*folder.config.model_type {
            "roberta" => ("Roberta", "roberta"),
            "xlm-roberta" => ("XLMRoberta", "roberta"),
            "distilbert" => ("DistilBert", "distilbert"),
            "modernbert" => ("ModernBert", "model"),
            _ => ("Bert", "bert"),
        };
        let python = include_str!("mean_classifier.py").replace("Bert", family);
        let python = python.replace(".bert", &format!(".{attribute}"));
        Ok(vec![
            ("config.json", format!("{:#}\n", Value::Object(config))),
            ("mean_classifier.py", python),
        ])
    }

    /// A decoder's output matrix with this head. The labels' words also get their mean row, so that
    /// they stay about as likely among all words.
    fn output_matrix(&self, folder: &Folder) -> Result<Tuned, FolderError> {
        let Config { vocabulary, hidden, .. } = folder.config;
        let name = format!("{}.weight", Recipe::new(&folder.config).output.unwrap_or_default());
        let shape = vec![vocabulary, hidden];
        let mut matrix = Vec::with_capacity(vocabulary * hidden);
        folder.values(&folder.stored_name(&name).unwrap_or(name), &shape, &mut matrix)?;
        let (NewHead::Classes(Classifier { answers: tokens, weight: changes, .. })
        | NewHead::Tokens(TokenRows { tokens, changes })) = self;
        for feature in 0..hidden {
            let places = tokens.iter().map(|token| *token as usize * hidden + feature);
            let mean = places.clone().map(|at| matrix[at]).sum::<f32>() / tokens.len() as f32;
            for (at, change) in places.zip(changes[feature..].iter().step_by(hidden)) {
                let is_label = matches!(self, NewHead::Classes(_));
                matrix[at] = change + if is_label { mean } else { matrix[at] };
            }
        }
        Ok(Tuned { dtype: Dtype::F32, shape, values: TensorValues::Computed(matrix) })
    }
}

/// A tensor of the tuned model.
struct Tuned {
    dtype: Dtype,
    shape: Vec<usize>,
    values: TensorValues,
}

/// The source of a tensor's values.
enum TensorValues {
    /// The values are those of the folder.
    Kept,
    /// The values are those of the state's tensor with this index.
    Trained(usize),
    /// The values were computed from the state.
    Computed(Vec<f32>),
    /// The values are those of a matrix plus its adapter's. They are computed when they are written.
    Merged(Adapted),
}

/// A matrix with an adapter. The numbers are those of the state's tensors.
struct Adapted {
    /// `None` if the matrix is the folder's.
    matrix: Option<usize>,
    down: usize,
    up: usize,
}

/// Writes the whole model as one safetensors file. The folder's tensors keep their names, and the state's tensors
/// replace the old ones. Adapters are merged into their matrices. A new `head` replaces that of the folder.
/// Tensors are copied piece by piece, and merged one at a time, so the model is never whole in memory.
///
/// # Errors
/// If the state does not belong to this folder's model, or the system cannot read or write.
pub fn export(
    folder: &Folder,
    head: Option<&NewHead>,
    state: &State,
    out: &mut impl Write,
) -> Result<(), ExportError> {
    let mut all: BTreeMap<String, Tuned> = BTreeMap::new();
    for (name, dtype, shape) in folder.tensors() {
        all.insert(name.into(), Tuned { dtype, shape: shape.to_vec(), values: TensorValues::Kept });
    }
    for (index, tensor) in state.layout().tensors().iter().enumerate() {
        let (dtype, shape, values) =
            (Dtype::F32, tensor.shape.clone(), TensorValues::Trained(index));
        all.insert(tensor.name.clone(), Tuned { dtype, shape, values });
    }
    // Adapters that the folder itself contains stay as they are.
    let of_adapter = |tensor: &Tensor| tensor.name.strip_suffix(".lora_A.weight").map(String::from);
    let adapters: Vec<String> = state.layout().tensors().iter().filter_map(of_adapter).collect();
    for name in adapters {
        plan_merge(&name, &mut all);
    }
    let recipe = Recipe::new(&folder.config);
    if recipe.output == Some(recipe.words) {
        // Some tied models store a copy. transformers would untie it from a trained embedding.
        all.remove("lm_head.weight");
    }
    // Python's libraries require the file's format.
    let mut about = BTreeMap::from([("format".to_owned(), "pt".to_owned())]);
    if let Some(head) = head {
        all.retain(|name, _| !is_classifier(name));
        if folder.config.is_decoder() {
            all.insert("lm_head.weight".into(), head.output_matrix(folder)?);
        }
    }
    if let Some(NewHead::Classes(Classifier { weight, bias, labels, .. })) = head {
        if !folder.config.is_decoder() {
            let width = folder.config.hidden;
            for (part, shape, values) in
                [("weight", vec![bias.len(), width], weight), ("bias", vec![bias.len()], bias)]
            {
                let values = TensorValues::Computed(values.clone());
                all.insert(exported_name(folder, part), Tuned { dtype: Dtype::F32, shape, values });
            }
        }
        about.insert(LABELS.into(), json!(labels).to_string());
    }
    let mut order: Vec<(&String, &Tuned)> = all.iter().collect();
    // Tensors with larger numbers come first, so that all tensors are aligned.
    order.sort_by_key(|(_, tuned)| std::cmp::Reverse(tuned.dtype.bitsize()));
    let announced = |(name, tuned): &(&String, &Tuned)| Announced {
        name: (*name).clone(),
        dtype: tuned.dtype,
        shape: tuned.shape.clone(),
    };
    let announced: Vec<Announced> = order.iter().map(announced).collect();
    out.write_all(&header(&announced, &about))?;
    let write = |values: &[f32], out: &mut dyn Write| {
        values.iter().try_for_each(|value| out.write_all(&value.to_le_bytes()))
    };
    for (name, Tuned { values, shape, .. }) in order {
        match values {
            TensorValues::Kept => {
                folder.bytes_of(name, |bytes| Ok::<_, ExportError>(out.write_all(bytes)?))?
            }
            TensorValues::Trained(index) => {
                state.weight_bytes(*index, |bytes| out.write_all(bytes))?
            }
            TensorValues::Computed(values) => write(values, out)?,
            TensorValues::Merged(adapted) => {
                write(&adapted.merged(name, shape, folder, state)?, out)?;
            }
        }
    }
    Ok(())
}

/// Replaces an adapter and its matrix with their sum.
fn plan_merge(name: &str, all: &mut BTreeMap<String, Tuned>) {
    let mut take = |part: &str| match all.remove(&format!("{name}.{part}")) {
        Some(Tuned { shape, values: TensorValues::Trained(index), .. }) => Some((shape, index)),
        _ => None,
    };
    let (Some((down_shape, down)), Some((up_shape, up))) =
        (take("lora_A.weight"), take("lora_B.weight"))
    else {
        return;
    };
    let matrix = take("weight").map(|(_, index)| index);
    let shape = vec![up_shape[0], down_shape[1]];
    let values = TensorValues::Merged(Adapted { matrix, down, up });
    all.insert(format!("{name}.weight"), Tuned { dtype: Dtype::F32, shape, values });
}

impl Adapted {
    /// The values of the matrix with this `name` and `shape`, with those of its adapter added.
    fn merged(
        &self,
        name: &str,
        shape: &[usize],
        folder: &Folder,
        state: &State,
    ) -> Result<Vec<f32>, FolderError> {
        let mut values = Vec::new();
        match self.matrix {
            Some(index) => values = values_of(state, index, None),
            None => folder.values(name, shape, &mut values)?,
        }
        let down = values_of(state, self.down, None);
        let up = values_of(state, self.up, None);
        let inputs = shape[1];
        let rank = down.len() / inputs;
        for (row, up) in values.chunks_exact_mut(inputs).zip(up.chunks_exact(rank)) {
            for (factor, down) in up.iter().zip(down.chunks_exact(inputs)) {
                let factor = factor * ADAPTER_SCALE as f32;
                row.iter_mut().zip(down).for_each(|(value, down)| *value += factor * down);
            }
        }
        Ok(values)
    }
}

/// The configuration and the tokenizer of a model of llama2.c as the files of a folder, with their names.
pub fn export_files(folder: &Folder) -> Vec<(&'static str, String)> {
    let config = &folder.config;
    let tied = matches!(config.kind, Kind::Decoder { tied: true, .. });
    let object = json!({
        "architectures": ["LlamaForCausalLM"],
        "model_type": "llama",
        "hidden_act": "silu",
        "hidden_size": config.hidden,
        "intermediate_size": config.inner,
        "num_hidden_layers": config.layers,
        "num_attention_heads": config.heads,
        "num_key_value_heads": config.key_heads,
        "max_position_embeddings": config.positions,
        "rms_norm_eps": 1e-5,
        "rope_theta": 10000.0,
        "vocab_size": config.vocabulary,
        "tie_word_embeddings": tied,
        "bos_token_id": 1,
        "eos_token_id": folder.ends,
        "torch_dtype": "float32",
    });
    let mut files = vec![("config.json", format!("{object:#}\n"))];
    if let Tokenizer::Scored(scored) = &folder.tokenizer {
        let about = json!({
            "tokenizer_class": "PreTrainedTokenizerFast",
            "bos_token": "<s>", "eos_token": "</s>", "unk_token": "<unk>",
        });
        files.push(("tokenizer.json", format!("{}\n", scored.to_json())));
        files.push(("tokenizer_config.json", format!("{about:#}\n")));
    }
    files
}
