//! The configuration of a GGUF model in the form of `config.json`, and the names of its tensors in transformers.

use serde_json::{Value, json};

use super::file::Gguf;
use crate::config::Stretch;

/// Architectures that are read.
const SUPPORTED: [&str; 3] = ["llama", "qwen2", "qwen3"];

/// The architecture that llama.cpp gives to a model type of transformers. `None` if this program does not know it.
pub(crate) fn architecture(model_type: &str) -> Option<&'static str> {
    match model_type {
        "llama" | "mistral" => Some("llama"),
        "qwen2" => Some("qwen2"),
        "qwen3" => Some("qwen3"),
        _ => None,
    }
}

/// Whether llama.cpp rotates pairs of neighboring values, so that it stores the rows of queries and keys in another
/// order than transformers.
pub(crate) fn turns_neighbors(architecture: &str) -> bool {
    architecture == "llama"
}

/// The parts of a layer's names: in GGUF and in transformers.
const PARTS: [(&str, &str); 11] = [
    ("attn_norm", "input_layernorm"),
    ("attn_q", "self_attn.q_proj"),
    ("attn_k", "self_attn.k_proj"),
    ("attn_v", "self_attn.v_proj"),
    ("attn_output", "self_attn.o_proj"),
    ("attn_q_norm", "self_attn.q_norm"),
    ("attn_k_norm", "self_attn.k_norm"),
    ("ffn_norm", "post_attention_layernorm"),
    ("ffn_gate", "mlp.gate_proj"),
    ("ffn_up", "mlp.up_proj"),
    ("ffn_down", "mlp.down_proj"),
];

/// The name in transformers of a tensor of a GGUF file. `None` if transformers has no such tensor.
pub(crate) fn name_in_transformers(name: &str) -> Option<String> {
    let (part, end) = name.rsplit_once('.')?;
    let part = match part {
        "token_embd" => "model.embed_tokens".into(),
        "output_norm" => "model.norm".into(),
        "output" => "lm_head".into(),
        _ => {
            let (layer, part) = part.strip_prefix("blk.")?.split_once('.')?;
            let (_, part) = PARTS.iter().find(|(own, _)| *own == part)?;
            format!("model.layers.{layer}.{part}")
        }
    };
    Some(format!("{part}.{end}"))
}

/// The name in a GGUF file of a layer's matrix, from that in transformers. Both are without `.weight`.
pub(crate) fn name_of_matrix(name: &str) -> Option<String> {
    let (layer, part) = name.strip_prefix("model.layers.")?.split_once('.')?;
    let (own, _) = PARTS.iter().find(|(_, other)| *other == part)?;
    Some(format!("blk.{layer}.{own}"))
}

/// The text of `config.json` for a GGUF model. `factors` are the values of `rope_freqs.weight`, if it has this tensor.
///
/// # Errors
/// A text that says what is missing or not supported. `Config::parse` checks the sizes.
pub(crate) fn config_json(gguf: &Gguf, factors: Option<&[f32]>) -> Result<String, String> {
    if gguf.text("general.type").is_some_and(|kind| kind != "model") {
        return Err("is an adapter or a part of a model; name the file of the whole model".into());
    }
    if gguf.number("split.count").is_some_and(|count| count > 1.0) {
        return Err("is one of several files; join them first with llama-gguf-split --merge".into());
    }
    let found = gguf.text("general.architecture").unwrap_or_default();
    let Some(&architecture) = SUPPORTED.iter().find(|known| **known == found) else {
        let known = SUPPORTED.join(", ");
        return Err(format!(
            "architecture {found:?} is not supported in GGUF; supported are {known}"
        ));
    };
    let number = |key: &str| gguf.number(&format!("{architecture}.{key}"));
    let size = |key: &str| match number(key) {
        Some(size) if size >= 0.0 && size.fract() == 0.0 => Ok(size as u64),
        _ => Err(format!("has no whole number {architecture}.{key}; fetch it again")),
    };
    let embedding = gguf.tensors.get("token_embd.weight");
    let vocabulary = embedding.ok_or("has no tensor token_embd.weight; fetch it again")?.shape[0];
    let (hidden, heads) = (size("embedding_length")?, size("attention.head_count")?);
    let head = number("attention.key_length").map_or(hidden / heads.max(1), |head| head as u64);
    let window = number("attention.sliding_window").filter(|window| *window > 0.0);
    let model_type = match (architecture, window) {
        ("llama", Some(_)) => "mistral",
        _ => architecture,
    };
    let name = match model_type {
        "llama" => "Llama",
        "mistral" => "Mistral",
        "qwen2" => "Qwen2",
        _ => "Qwen3",
    };
    let epsilon = number("attention.layer_norm_rms_epsilon").unwrap_or(1e-6);
    let theta = decimal(number("rope.freq_base").unwrap_or(10_000.0));
    let mut config = json!({
        "architectures": [format!("{name}ForCausalLM")],
        "model_type": model_type,
        "hidden_act": "silu",
        "hidden_size": hidden,
        "intermediate_size": size("feed_forward_length")?,
        "num_hidden_layers": size("block_count")?,
        "num_attention_heads": heads,
        "num_key_value_heads": size("attention.head_count_kv").unwrap_or(heads),
        "head_dim": head,
        "max_position_embeddings": size("context_length")?,
        "rms_norm_eps": decimal(epsilon),
        "rope_theta": theta,
        "vocab_size": vocabulary,
        "tie_word_embeddings": !gguf.tensors.contains_key("output.weight"),
        "torch_dtype": "float32",
    });
    if model_type == "llama" {
        config["attention_bias"] = json!(gguf.tensors.contains_key("blk.0.attn_q.bias"));
    }
    if let Some(window) = window {
        config["sliding_window"] = json!(window as u64);
    }
    let token =
        |name: &str| gguf.number(&format!("tokenizer.ggml.{name}_token_id")).map(|id| id as u64);
    for (key, name) in
        [("bos_token_id", "bos"), ("eos_token_id", "eos"), ("pad_token_id", "padding")]
    {
        if let Some(id) = token(name) {
            config[key] = json!(id);
        }
    }
    // Some files name the end of an answer besides that of a text.
    let mut ends: Vec<u64> = ["eos", "eot", "eom"].into_iter().filter_map(token).collect();
    ends.dedup();
    if ends.len() > 1 {
        config["eos_token_id"] = json!(ends);
    }
    if let Some(scaling) = scaling(gguf, architecture, factors, theta, head)? {
        config["rope_scaling"] = scaling;
    }
    Ok(format!("{config:#}\n"))
}

/// A 32-bit number as its shortest decimal number, so that 1e-5 stays 1e-5.
fn decimal(value: f64) -> f64 {
    (value as f32).to_string().parse().unwrap_or(value)
}

/// How the rotary angles are adapted to longer inputs, in the form of `rope_scaling`. `None` if they are not.
///
/// For Llama 3, llama.cpp stores a factor for every frequency. They follow from the largest one.
fn scaling(
    gguf: &Gguf,
    architecture: &str,
    factors: Option<&[f32]>,
    theta: f64,
    head: u64,
) -> Result<Option<Value>, String> {
    let key = |key: &str| format!("{architecture}.rope.scaling.{key}");
    let Some(factors) = factors else {
        // Older files have another key for the factor, and no type.
        let old = || gguf.number(&format!("{architecture}.rope.scale_linear"));
        let factor = gguf.number(&key("factor")).or_else(old).filter(|factor| *factor != 0.0);
        let kind = gguf.text(&key("type")).or(factor.map(|_| "linear"));
        let kind = kind.filter(|kind| *kind != "none");
        return Ok(kind.map(|kind| json!({ "rope_type": kind, "factor": factor })));
    };
    let factor = decimal(factors.iter().copied().fold(1.0, f32::max).into());
    let (low, high, context) = (1.0, 4.0, 8192.0);
    let stretch = Stretch::Llama3 { factor, low, high, context };
    for (pair, found) in factors.iter().enumerate() {
        let plain = theta.powf(-2.0 * pair as f64 / head as f64);
        let expected = plain / stretch.frequency(plain);
        if (f64::from(*found) / expected - 1.0).abs() > 1e-3 {
            return Err(format!(
                "its rotary angles are stretched in an unknown way: rope_freqs.weight has the factor {found}, Llama 3 \
                 would have {expected:.3}; take the model as a Hugging Face folder"
            ));
        }
    }
    Ok(Some(json!({
        "rope_type": "llama3",
        "factor": factor,
        "low_freq_factor": low,
        "high_freq_factor": high,
        "original_max_position_embeddings": context as u64,
    })))
}
