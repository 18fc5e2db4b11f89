//! Trained adapters as files that other programs load: a folder of PEFT, and a LoRA of llama.cpp.

use std::collections::BTreeMap;
use std::io::{self, Cursor};
use std::path::Path;

use candle_core::Device;
use candle_core::quantized::gguf_file::{self, Value};
use candle_core::quantized::{GgmlDType, QTensor};
use serde_json::json;

use super::folder::{self, Folder, FolderError};
use super::gguf::config::{architecture, name_of_matrix, turns_neighbors};
use super::load::is_classifier;
use super::model::ADAPTER_SCALE;
use super::weights::values_of;
use rumormill_data::file::Look;
use rumormill_model::params::State;
use rumormill_model::safetensors::{Announced, Dtype, TensorsFile, header};

/// The two matrices that are added to a matrix of the model: `W + s B A`.
struct Adapter {
    /// The name of the matrix in the architecture, without `.weight`.
    name: String,
    /// `A`: rank × inputs.
    down: Vec<f32>,
    /// `B`: outputs × rank.
    up: Vec<f32>,
    inputs: usize,
    outputs: usize,
}

/// The files of a state's adapters, with their names. `base` is the name of the model to which they belong.
///
/// `adapter_config.json` and `adapter_model.safetensors` are a folder of PEFT. `adapter.gguf` is for llama.cpp, if it
/// has the architecture. An encoder's files do not contain its classifier.
///
/// There are no files if the state has no adapters, or if it also has other trained tensors of the model. Then adapters
/// alone are not the trained model.
///
/// # Errors
/// If llama.cpp's file cannot be written to memory.
pub fn adapter_files(
    folder: &Folder,
    state: &State,
    base: &str,
) -> io::Result<Vec<(&'static str, Vec<u8>)>> {
    let tensors = state.layout().tensors();
    let is_part = |name: &str| name.ends_with(".lora_A.weight") || name.ends_with(".lora_B.weight");
    if tensors.iter().any(|tensor| !is_part(&tensor.name) && !is_classifier(&tensor.name)) {
        return Ok(Vec::new());
    }
    let index_of = |name: &str| tensors.iter().position(|tensor| tensor.name == name);
    let adapters = tensors.iter().enumerate().filter_map(|(index, tensor)| {
        let name = tensor.name.strip_suffix(".lora_A.weight")?;
        let up = index_of(&format!("{name}.lora_B.weight"))?;
        Some(Adapter {
            name: name.strip_prefix(&folder.prefix).unwrap_or(name).into(),
            down: values_of(state, index, None),
            up: values_of(state, up, None),
            inputs: tensor.shape[1],
            outputs: tensors[up].shape[0],
        })
    });
    let adapters: Vec<Adapter> = adapters.collect();
    let Some(first) = adapters.first() else { return Ok(Vec::new()) };
    let rank = first.down.len() / first.inputs;
    let mut files = vec![
        ("adapter_config.json", peft_config(folder, &adapters, rank, base)),
        ("adapter_model.safetensors", peft_weights(folder, &adapters, rank)),
    ];
    if let Some(architecture) = architecture(&folder.config.model_type) {
        let lora = lora(folder, &adapters, rank, architecture, base);
        files.push(("adapter.gguf", lora.map_err(io::Error::other)?));
    }
    Ok(files)
}

/// The two matrices of an adapter, and the name of the matrix to which they belong, without `.weight`.
pub(super) type Read = (String, [Vec<f32>; 2]);

/// Reads the adapters in a folder of PEFT, such as [`adapter_files`] describes it. Their scale is that of rumormill.
///
/// # Errors
/// If a file is missing or damaged, or if it has parts that would be ignored.
pub(super) fn read(path: &Path, look: Look<'_>) -> Result<Vec<Read>, FolderError> {
    const REMEDY: &str = "name the folder `adapter` of an export, or a LoRA folder of PEFT";
    let (config_name, weights_name) = ("adapter_config.json", "adapter_model.safetensors");
    let fail = |problem: String| FolderError::File { path: path.join(config_name), problem };
    let config = folder::required(path, config_name, REMEDY, look)?;
    let config = serde_json::from_slice(&config).map_err(|error| fail(error.to_string()))?;
    check(&config).map_err(fail)?;
    let bytes = folder::required(path, weights_name, REMEDY, look)?;
    let fail = |problem: String| FolderError::File { path: path.join(weights_name), problem };
    let mut file =
        TensorsFile::open(Cursor::new(bytes)).map_err(|error| fail(error.to_string()))?;
    let names = file.names();
    let mut values = |name: &str, scale: f64| -> Result<Vec<f32>, FolderError> {
        let stored = file.tensor(name).ok_or_else(|| fail(format!("has no tensor {name}")))?;
        let read = folder::reader(stored.dtype)
            .ok_or_else(|| fail(format!("{name} has numbers of an unknown type")))?;
        let mut bytes = Vec::new();
        let taken = file.read(stored.range, |part| {
            bytes.extend_from_slice(part);
            Ok::<(), io::Error>(())
        });
        taken.map_err(|error| fail(error.to_string()))?;
        let mut numbers = Vec::new();
        read(&bytes, &mut numbers);
        numbers.iter_mut().for_each(|number| *number *= scale as f32);
        Ok(numbers)
    };
    let mut adapters = Vec::new();
    for name in names {
        if name.ends_with(".lora_B.weight") {
            continue;
        }
        let Some(stem) = name.strip_suffix(".lora_A.weight") else {
            return Err(fail(format!("has {name}, which is no part of plain LoRA; {MERGE}")));
        };
        let matrix = stem.strip_prefix("base_model.model.").unwrap_or(stem);
        let down = values(&name, 1.0)?;
        let up = values(&format!("{stem}.lora_B.weight"), scale(&config, matrix) / ADAPTER_SCALE)?;
        adapters.push((matrix.to_owned(), [down, up]));
    }
    Ok(adapters)
}

/// What to do with an adapter of another kind.
const MERGE: &str = "merge it into the model with PEFT (merge_and_unload)";

/// The settings of PEFT that make an adapter more than plain LoRA.
const UNREAD: [&str; 12] = [
    "use_dora",
    "bias",
    "modules_to_save",
    "lora_bias",
    "alora_invocation_tokens",
    "layer_replication",
    "trainable_token_indices",
    "target_parameters",
    "use_qalora",
    "arrow_config",
    "use_bdlora",
    "fan_in_fan_out",
];

/// Refuses adapters that are more than plain LoRA.
fn check(config: &serde_json::Value) -> Result<(), String> {
    let is_set = |key: &&str| match &config[*key] {
        serde_json::Value::Bool(flag) => *flag,
        serde_json::Value::String(text) => text != "none",
        serde_json::Value::Array(all) => !all.is_empty(),
        serde_json::Value::Object(all) => !all.is_empty(),
        _ => false,
    };
    if let Some(kind) = config["peft_type"].as_str().filter(|kind| *kind != "LORA") {
        return Err(format!("peft_type is {kind}, but only LORA is read; {MERGE}"));
    }
    // The others also change the base model's weights.
    let is_plain = |start: &&str| ["gaussian", "eva", "orthogonal"].contains(start);
    if let Some(start) = config["init_lora_weights"].as_str().filter(|start| !is_plain(start)) {
        return Err(format!("init_lora_weights is {start}, which is not read; {MERGE}"));
    }
    let found = UNREAD.iter().find(|key| is_set(key));
    match found {
        Some(key) => Err(format!("{key} is set, which is not read; {MERGE}")),
        None => Ok(()),
    }
}

/// How much an adapter counts: `α/r`, or `α/√r` with `use_rslora`. The patterns give some matrices other values.
fn scale(config: &serde_json::Value, matrix: &str) -> f64 {
    let value = |key: &str, pattern: &str| {
        let own = config[pattern].as_object().into_iter().flatten().find(|(name, _)| {
            let is_end = |end: &str| matrix == end || matrix.ends_with(&format!(".{end}"));
            let expression = regex::Regex::new(&format!(r"^(.*\.)?({name})$"));
            is_end(name) || expression.is_ok_and(|expression| expression.is_match(matrix))
        });
        own.map_or(&config[key], |(_, value)| value).as_f64().filter(|value| *value > 0.0)
    };
    let is_root = config["use_rslora"].as_bool() == Some(true);
    value("lora_alpha", "alpha_pattern")
        .zip(value("r", "rank_pattern"))
        .map_or(1.0, |(alpha, rank)| alpha / if is_root { rank.sqrt() } else { rank })
}

fn peft_config(folder: &Folder, adapters: &[Adapter], rank: usize, base: &str) -> Vec<u8> {
    // Shorter names would make PEFT adapt all layers.
    let modules = Vec::from_iter(
        adapters.iter().map(|adapter| format!("{}{}", peft_prefix(folder), adapter.name)),
    );
    let is_decoder = folder.config.is_decoder();
    let config = json!({
        "peft_type": "LORA",
        "task_type": if is_decoder { "CAUSAL_LM" } else { "FEATURE_EXTRACTION" },
        "base_model_name_or_path": base,
        "r": rank,
        "lora_alpha": ADAPTER_SCALE * rank as f64,
        "lora_dropout": 0.0,
        "target_modules": modules,
        "bias": "none",
        "fan_in_fan_out": false,
        "inference_mode": true,
    });
    format!("{config:#}\n").into_bytes()
}

/// What the names of modules begin with in the model in which PEFT looks for them: AutoModelForCausalLM, or AutoModel.
fn peft_prefix(folder: &Folder) -> &'static str {
    match folder.config.is_decoder() {
        // The decoder of OPT is a part of its model.
        true if folder.config.model_type == "opt" => "model.decoder.",
        true => "model.",
        false => "",
    }
}

fn peft_weights(folder: &Folder, adapters: &[Adapter], rank: usize) -> Vec<u8> {
    let prefix = peft_prefix(folder);
    let (mut announced, mut numbers) = (Vec::new(), Vec::new());
    for Adapter { name, down, up, inputs, outputs } in adapters {
        for (part, shape, values) in
            [("lora_A", [rank, *inputs], down), ("lora_B", [*outputs, rank], up)]
        {
            announced.push(Announced {
                name: format!("base_model.model.{prefix}{name}.{part}.weight"),
                dtype: Dtype::F32,
                shape: shape.to_vec(),
            });
            numbers.extend(values.iter().flat_map(|value| value.to_le_bytes()));
        }
    }
    let about = BTreeMap::from([("format".to_owned(), "pt".to_owned())]);
    [header(&announced, &about), numbers].concat()
}

/// The adapters as a GGUF file.
fn lora(
    folder: &Folder,
    adapters: &[Adapter],
    rank: usize,
    architecture: &str,
    base: &str,
) -> candle_core::Result<Vec<u8>> {
    let mut tensors = Vec::new();
    for Adapter { name, down, up, inputs, outputs } in adapters {
        let Some(matrix) = name_of_matrix(&format!("model.{name}")) else { continue };
        let is_turned = turns_neighbors(architecture) && name.ends_with(".q_proj");
        let up = match is_turned {
            true => neighbors_of_heads(up, rank, folder.config.head),
            false => up.clone(),
        };
        for (part, shape, values) in
            [("lora_a", (rank, *inputs), down.clone()), ("lora_b", (*outputs, rank), up)]
        {
            let values = candle_core::Tensor::from_vec(values, shape, &Device::Cpu)?;
            let values = QTensor::quantize(&values, GgmlDType::F32)?;
            tensors.push((format!("{matrix}.weight.{part}"), values));
        }
    }
    let text = |text: &str| Value::String(text.into());
    let about = [
        ("general.type", text("adapter")),
        ("general.architecture", text(architecture)),
        ("general.name", text(&format!("{base} LoRA"))),
        ("adapter.type", text("lora")),
        ("adapter.lora.alpha", Value::F32(ADAPTER_SCALE as f32 * rank as f32)),
    ];
    let about: Vec<(&str, &Value)> = about.iter().map(|(key, value)| (*key, value)).collect();
    let tensors: Vec<(&str, &QTensor)> =
        tensors.iter().map(|(name, values)| (&**name, values)).collect();
    let mut file = Cursor::new(Vec::new());
    gguf_file::write(&mut file, &about, &tensors)?;
    Ok(file.into_inner())
}

/// Reorders the rows of a matrix for llama.cpp, which rotates pairs of neighboring values. In transformers, the values of
/// a pair are half a head apart.
fn neighbors_of_heads(values: &[f32], width: usize, head: usize) -> Vec<f32> {
    let mut out = Vec::with_capacity(values.len());
    for head in values.chunks_exact(width * head) {
        let (first, second) = head.split_at(head.len() / 2);
        for (a, b) in first.chunks_exact(width).zip(second.chunks_exact(width)) {
            out.extend_from_slice(a);
            out.extend_from_slice(b);
        }
    }
    out
}
