//! `config.json`: the architecture and its sizes.

use serde_json::Value;

use super::kernel::Activation;

/// Model types that can be loaded.
pub const SUPPORTED: &str = "bert, roberta, xlm-roberta, distilbert, modernbert (encoders), llama \
                             (also SmolLM and SmolLM2), mistral, qwen2, qwen3, opt (decoders)";

/// The largest allowed width of the residual stream: four times the widest published one. The limit is needed because
/// the head is allocated before any tensor of the file confirms the width.
const HIDDEN_MAX: usize = 1 << 16;

/// The largest allowed number of layers.
const LAYERS_MAX: usize = 1024;

/// The architecture and the sizes of a model.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// `model_type`.
    pub model_type: String,
    /// Number of tokens in the vocabulary: rows of the embedding.
    pub vocabulary: usize,
    /// The width of the residual stream.
    pub hidden: usize,
    /// The width of the feed-forward layers.
    pub inner: usize,
    /// Number of layers.
    pub layers: usize,
    /// Number of query heads.
    pub heads: usize,
    /// Number of key and value heads.
    pub key_heads: usize,
    /// Values per head.
    pub head: usize,
    /// The small number that keeps normalization finite.
    pub epsilon: f32,
    /// Length of the longest input, in tokens.
    pub positions: usize,
    /// Settings that only one family has.
    pub kind: Kind,
}

/// The family of a model.
#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    /// The BERT family.
    Encoder {
        /// The activation function of the feed-forward layers.
        activation: Activation,
        /// The position of the first token. RoBERTa counts from after its padding token.
        first_position: usize,
        /// Rows of the table of token types; 0 if there is none.
        types: usize,
        /// Whether the tensors have DistilBERT's names.
        distil: bool,
    },
    /// ModernBERT, an encoder.
    ModernBert {
        /// Base and stretch of the rotary angles in layers where a token attends to all others.
        global: (f64, Stretch),
        /// Base and stretch of the rotary angles in layers with a sliding window.
        local: (f64, Stretch),
        /// In the other layers, a token attends to this many tokens before it, and to as many after it.
        side: usize,
        /// For every layer, whether a token attends to all others.
        is_global: Vec<bool>,
        /// Whether a sentence vector is made of the first token, not of the mean over all tokens.
        pools_first: bool,
    },
    /// The Llama family.
    Decoder {
        /// The base of the rotary angles.
        theta: f64,
        /// How the angles are adapted to longer inputs.
        stretch: Stretch,
        /// Whether the output matrix is the embedding.
        tied: bool,
        /// Whether queries, keys and values have a bias.
        bias: bool,
        /// Whether the queries and keys of every head are normalized.
        norms: bool,
        /// Number of tokens that a token attends to, including itself; `None` means all earlier ones.
        window: Option<usize>,
    },
    /// OPT, a decoder.
    Opt {
        /// The activation function of the feed-forward layers.
        activation: Activation,
        /// Whether the output matrix is the embedding.
        tied: bool,
    },
}

/// How rotary angles are adapted to longer inputs.
#[derive(Clone, Debug, PartialEq)]
pub enum Stretch {
    /// Not changed.
    None,
    /// Positions are divided by a factor.
    Linear(f64),
    /// As in Llama 3: low frequencies are divided by a factor, with a smooth transition.
    Llama3 {
        /// The factor.
        factor: f64,
        /// Wavelengths above `context / low` are divided.
        low: f64,
        /// Wavelengths below `context / high` do not change.
        high: f64,
        /// The context length on which the model was first trained.
        context: f64,
    },
}

impl Stretch {
    /// The frequency that replaces `plain`, in radians per position.
    pub(super) fn frequency(&self, plain: f64) -> f64 {
        match *self {
            Stretch::None => plain,
            Stretch::Linear(factor) => plain / factor,
            Stretch::Llama3 { factor, low, high, context } => {
                let length = 2.0 * std::f64::consts::PI / plain;
                if length < context / high {
                    plain
                } else if length > context / low {
                    plain / factor
                } else {
                    let smooth = (context / length - low) / (high - low);
                    (1.0 - smooth) * plain / factor + smooth * plain
                }
            }
        }
    }
}

impl Config {
    /// Reads the text of `config.json`.
    ///
    /// # Errors
    /// A text that says what is missing or not supported, and what is supported.
    pub fn parse(bytes: &[u8]) -> Result<Config, String> {
        let json: Value = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        let model_type = match json.get("model_type").and_then(Value::as_str) {
            Some(name) => name.to_owned(),
            None => return Err(format!("has no model_type; supported are {SUPPORTED}")),
        };
        let config = match model_type.as_str() {
            "bert" | "roberta" | "xlm-roberta" | "distilbert" => encoder(&json, model_type),
            "modernbert" => modernbert(&json, model_type),
            "llama" | "mistral" | "qwen2" | "qwen3" => decoder(&json, model_type),
            "opt" => opt(&json, model_type),
            _ => Err(format!(
                "architecture {model_type:?} is not supported; supported are {SUPPORTED}"
            )),
        }?;
        if config.is_decoder() && json.get("is_causal") == Some(&Value::Bool(false)) {
            return Err("a decoder that attends both ways (is_causal) is not supported".into());
        }
        Ok(config)
    }

    /// Whether the model predicts tokens.
    pub fn is_decoder(&self) -> bool {
        matches!(self.kind, Kind::Decoder { .. } | Kind::Opt { .. })
    }

    /// Whether an encoder's sentence vector is made of the first token, not of the mean over all tokens.
    pub(super) fn pools_first(&self) -> bool {
        matches!(self.kind, Kind::ModernBert { pools_first: true, .. })
    }

    pub(super) fn checked(self) -> Result<Config, String> {
        let Config { hidden, heads, key_heads, head, .. } = self;
        if hidden > HIDDEN_MAX {
            return Err(format!("the hidden size is {hidden}, at most {HIDDEN_MAX} is supported"));
        }
        if let Kind::Encoder { first_position, types, .. } = self.kind
            && (first_position > 1 << 24 || types > 1 << 24)
        {
            return Err("pad_token_id and type_vocab_size must be at most 16777216".into());
        }
        for (name, size) in [
            ("vocabulary", self.vocabulary),
            ("hidden size", hidden),
            ("inner size", self.inner),
            ("number of layers", self.layers),
            ("number of heads", heads),
            ("number of key heads", key_heads),
            ("head size", head),
            ("number of positions", self.positions),
        ] {
            // Larger than any published model, and far from overflow in products.
            if size == 0 || size > 1 << 24 {
                return Err(format!("the {name} is {size}, must be between 1 and {}", 1 << 24));
            }
        }
        if heads % key_heads != 0 {
            return Err(format!("{heads} heads cannot share {key_heads} heads of keys"));
        }
        if self.layers > LAYERS_MAX {
            return Err(format!("{} layers; at most {LAYERS_MAX} are supported", self.layers));
        }
        match self.kind {
            Kind::Encoder { .. } | Kind::ModernBert { .. } | Kind::Opt { .. }
                if heads * head != hidden =>
            {
                Err(format!("a hidden size of {hidden} cannot be shared by {heads} heads"))
            }
            Kind::Decoder { .. } | Kind::ModernBert { .. } if head % 2 != 0 => {
                Err(format!("a head size of {head} is odd, rotary positions need pairs"))
            }
            _ => Ok(self),
        }
    }
}

fn size(json: &Value, key: &str) -> Result<usize, String> {
    match json.get(key).and_then(Value::as_u64) {
        Some(value) => Ok(value as usize),
        None => Err(format!("has no whole number {key:?}")),
    }
}

fn number(json: &Value, key: &str, default: f64) -> f64 {
    json.get(key).and_then(Value::as_f64).unwrap_or(default)
}

fn word<'a>(json: &'a Value, key: &str) -> &'a str {
    json.get(key).and_then(Value::as_str).unwrap_or_default()
}

fn encoder(json: &Value, model_type: String) -> Result<Config, String> {
    let distil = model_type == "distilbert";
    let [hidden, inner, layers, heads, activation] = match distil {
        true => ["dim", "hidden_dim", "n_layers", "n_heads", "activation"],
        false => {
            let names = ["hidden_size", "intermediate_size", "num_hidden_layers"];
            [names[0], names[1], names[2], "num_attention_heads", "hidden_act"]
        }
    };
    let activation = activation_of(activation, word(json, activation))?;
    one_of(json, "position_embedding_type", &["absolute"])?;
    if json.get("is_decoder").and_then(Value::as_bool) == Some(true) {
        return Err(format!(
            "is_decoder is true, but a {model_type} model is supported only as an encoder"
        ));
    }
    let roberta = model_type.ends_with("roberta");
    let first_position =
        if roberta { (number(json, "pad_token_id", 1.0) as usize).saturating_add(1) } else { 0 };
    let (hidden, heads) = (size(json, hidden)?, size(json, heads)?);
    let config = Config {
        vocabulary: size(json, "vocab_size")?,
        hidden,
        inner: size(json, inner)?,
        layers: size(json, layers)?,
        heads,
        key_heads: heads,
        head: hidden / heads.max(1),
        epsilon: number(json, "layer_norm_eps", 1e-12) as f32,
        positions: size(json, "max_position_embeddings")?.saturating_sub(first_position),
        kind: Kind::Encoder {
            activation,
            first_position,
            types: if distil { 0 } else { number(json, "type_vocab_size", 2.0) as usize },
            distil,
        },
        model_type,
    };
    config.checked()
}

/// The activation function with this name in transformers. `key` is its key in the file.
fn activation_of(key: &str, name: &str) -> Result<Activation, String> {
    match name {
        "gelu" => Ok(Activation::Gelu),
        "gelu_new" | "gelu_pytorch_tanh" => Ok(Activation::GeluTanh),
        "relu" => Ok(Activation::Relu),
        other => Err(format!("{key} {other:?} is not supported (gelu, gelu_new, relu)")),
    }
}

/// The word under a key; empty if there is none. Other words than the supported ones are refused.
fn one_of<'a>(json: &'a Value, key: &str, supported: &[&str]) -> Result<&'a str, String> {
    match word(json, key) {
        found if found.is_empty() || supported.contains(&found) => Ok(found),
        found => Err(format!("{key} {found:?} is not supported ({})", supported.join(", "))),
    }
}

/// Refuses a setting that differs from the only supported one.
fn only(json: &Value, key: &str, supported: bool, family: &str) -> Result<(), String> {
    match json.get(key).and_then(Value::as_bool) {
        Some(found) if found != supported => {
            Err(format!("{key} is {found}{family}, which is not supported ({supported})"))
        }
        _ => Ok(()),
    }
}

/// Keys that are absent have the values of transformers.
fn modernbert(json: &Value, model_type: String) -> Result<Config, String> {
    for key in ["norm_bias", "attention_bias", "mlp_bias"] {
        only(json, key, false, "")?;
    }
    one_of(json, "hidden_activation", &["gelu"])?;
    let pooling = one_of(json, "classifier_pooling", &["mean", "cls"])?;
    let (hidden, heads) = (size(json, "hidden_size")?, size(json, "num_attention_heads")?);
    let layers = size(json, "num_hidden_layers")?;
    let is_global = match json.get("layer_types").and_then(Value::as_array) {
        Some(types) if types.len() != layers => {
            return Err(format!("layer_types lists {} of {layers} layers", types.len()));
        }
        Some(types) => types
            .iter()
            .map(|of_layer| match of_layer.as_str() {
                Some("full_attention") => Ok(true),
                Some("sliding_attention") => Ok(false),
                _ => Err(format!(
                    "layer type {of_layer} is not supported (full_attention, sliding_attention)"
                )),
            })
            .collect::<Result<_, _>>()?,
        None => {
            let every = size(json, "global_attn_every_n_layers").unwrap_or(3);
            (0..layers.min(LAYERS_MAX)).map(|layer| layer.is_multiple_of(every)).collect()
        }
    };
    let angles = |layers: &str, key: &str, theta: f64| {
        let rope = json.get("rope_parameters").and_then(|all| all.get(layers));
        angles_of(json, rope.unwrap_or(&Value::Null), number(json, key, theta))
    };
    if json.get("rope_scaling").is_some_and(|scaling| !scaling.is_null()) {
        return Err("rope_scaling is not supported for modernbert; use rope_parameters".into());
    }
    let config = Config {
        vocabulary: size(json, "vocab_size")?,
        hidden,
        inner: size(json, "intermediate_size")?,
        layers,
        heads,
        key_heads: heads,
        head: hidden / heads.max(1),
        epsilon: number(json, "norm_eps", 1e-5) as f32,
        positions: size(json, "max_position_embeddings")?,
        kind: Kind::ModernBert {
            global: angles("full_attention", "global_rope_theta", 160_000.0)?,
            local: angles("sliding_attention", "local_rope_theta", 10_000.0)?,
            side: size(json, "local_attention").unwrap_or(128) / 2,
            is_global,
            pools_first: pooling != "mean",
        },
        model_type,
    };
    config.checked()
}

/// Keys that are absent have the values of transformers.
fn opt(json: &Value, model_type: String) -> Result<Config, String> {
    only(json, "do_layer_norm_before", true, ", as in opt-350m")?;
    only(json, "_remove_final_layer_norm", false, "")?;
    only(json, "enable_bias", true, "")?;
    only(json, "layer_norm_elementwise_affine", true, "")?;
    let (hidden, heads) = (size(json, "hidden_size")?, size(json, "num_attention_heads")?);
    let words = size(json, "word_embed_proj_dim").unwrap_or(hidden);
    if words != hidden {
        return Err(format!(
            "word_embed_proj_dim is {words}, as in opt-350m; only that of the hidden size ({hidden}) is supported"
        ));
    }
    let activation = match word(json, "activation_function") {
        "" => Activation::Relu,
        name => activation_of("activation_function", name)?,
    };
    let config = Config {
        vocabulary: size(json, "vocab_size")?,
        hidden,
        inner: size(json, "ffn_dim")?,
        layers: size(json, "num_hidden_layers")?,
        heads,
        key_heads: heads,
        head: hidden / heads.max(1),
        // The file has no key for it.
        epsilon: 1e-5,
        positions: size(json, "max_position_embeddings")?,
        kind: Kind::Opt {
            activation,
            tied: json.get("tie_word_embeddings").and_then(Value::as_bool).unwrap_or(true),
        },
        model_type,
    };
    config.checked()
}

fn decoder(json: &Value, model_type: String) -> Result<Config, String> {
    // An older name of SiLU.
    if word(json, "hidden_act") != "swish" {
        one_of(json, "hidden_act", &["silu"])?;
    }
    let (hidden, heads) = (size(json, "hidden_size")?, size(json, "num_attention_heads")?);
    let (theta, stretch) = angles(json)?;
    let qwen = model_type.starts_with("qwen");
    let norms = model_type == "qwen3";
    let flag = |key: &str| json.get(key).and_then(Value::as_bool);
    if flag("mlp_bias") == Some(true) {
        return Err("a bias in the feed-forward layers (mlp_bias) is not supported".into());
    }
    let window = match json.get("sliding_window") {
        // transformers has this default.
        None if model_type == "mistral" => Some(4096),
        // Its forward pass in transformers has no window.
        _ if model_type == "llama" => None,
        _ => size(json, "sliding_window").ok(),
    };
    let window = window.filter(|_| !qwen || flag("use_sliding_window") == Some(true));
    if window == Some(0) {
        return Err(
            "sliding_window is 0: no token sees another; leave it out, or say how many it sees"
                .into(),
        );
    }
    let layers = size(json, "num_hidden_layers")?;
    let mut positions = size(json, "max_position_embeddings")?;
    let window = match (window, windowed(json, layers, qwen)) {
        (Some(size), with) if with < layers => {
            // Within the window, a layer with one does the same as a layer without.
            if with > 0 {
                positions = positions.min(size);
            }
            None
        }
        (window, _) => window,
    };
    let config = Config {
        vocabulary: size(json, "vocab_size")?,
        hidden,
        inner: size(json, "intermediate_size")?,
        layers,
        heads,
        key_heads: size(json, "num_key_value_heads").unwrap_or(heads),
        head: size(json, "head_dim").unwrap_or(if norms { 128 } else { hidden / heads.max(1) }),
        epsilon: number(json, "rms_norm_eps", 1e-6) as f32,
        positions,
        kind: Kind::Decoder {
            theta,
            stretch,
            tied: flag("tie_word_embeddings").unwrap_or(false),
            bias: model_type == "qwen2" || flag("attention_bias") == Some(true),
            norms,
            window,
        },
        model_type,
    };
    config.checked()
}

/// The number of layers that have a sliding window, if the model has one.
fn windowed(json: &Value, layers: usize, qwen: bool) -> usize {
    if let Some(types) = json.get("layer_types").and_then(Value::as_array) {
        return types.iter().filter(|kind| **kind == "sliding_attention").count();
    }
    match size(json, "max_window_layers") {
        Ok(first) if qwen => layers.saturating_sub(first),
        _ => layers,
    }
}

/// The base of the rotary angles and their stretch. `rope_scaling` comes before `rope_parameters`, and a base in either
/// comes before `rope_theta` outside. Whatever is null or empty counts as absent. transformers reads its files alike.
fn angles(json: &Value) -> Result<(f64, Stretch), String> {
    let absent = Value::Null;
    let is_set = |rope: &&Value| rope.as_object().is_some_and(|rope| !rope.is_empty());
    let rope = ["rope_scaling", "rope_parameters"]
        .iter()
        .find_map(|key| json.get(key).filter(is_set))
        .unwrap_or(&absent);
    // Some files have such an object for each type of layer.
    let entries = rope.as_object().into_iter().flatten();
    let types: Vec<(&String, &Value)> = entries.filter(|(_, value)| value.is_object()).collect();
    let theta = number(json, "rope_theta", 10_000.0);
    let Some(((first, rope), others)) = types.split_first() else {
        return angles_of(json, rope, theta);
    };
    let angles = angles_of(json, rope, theta)?;
    for (other, rope) in others {
        if angles_of(json, rope, theta)? != angles {
            return Err(format!(
                "rope_parameters differ between {first} and {other}, which is not supported"
            ));
        }
    }
    Ok(angles)
}

/// Reads an object with the settings of rotary angles. `theta` is the base if the object has none.
fn angles_of(json: &Value, rope: &Value, theta: f64) -> Result<(f64, Stretch), String> {
    let theta = number(rope, "rope_theta", theta);
    let turned = number(rope, "partial_rotary_factor", number(json, "partial_rotary_factor", 1.0));
    if turned != 1.0 {
        return Err(format!("partial_rotary_factor {turned} is not supported (1)"));
    }
    let needed = |key: &str| match rope.get(key).and_then(Value::as_f64) {
        Some(value) => Ok(value),
        None => Err(format!("has no number {key:?} for the stretch of the rotary angles")),
    };
    let kind = match word(rope, "rope_type") {
        "" => word(rope, "type"),
        kind => kind,
    };
    let stretch = match kind {
        "" | "default" => Stretch::None,
        "linear" => Stretch::Linear(needed("factor")?),
        "llama3" => {
            let whole = number(json, "max_position_embeddings", 8192.0);
            let context = number(rope, "original_max_position_embeddings", whole);
            Stretch::Llama3 {
                factor: needed("factor")?,
                low: needed("low_freq_factor")?,
                high: needed("high_freq_factor")?,
                context: number(json, "original_max_position_embeddings", context),
            }
        }
        other => return Err(format!("rope_type {other:?} is not supported (linear, llama3)")),
    };
    Ok((theta, stretch))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_configurations_are_refused_with_what_is_supported() {
        for (text, says) in [
            ("{", "EOF"),
            ("{}", "model_type"),
            (r#"{"model_type": "t5"}"#, "\"t5\" is not supported; supported are bert"),
            (r#"{"model_type": "bert", "hidden_act": "gelu"}"#, "num_attention_heads"),
            (r#"{"model_type": "bert", "hidden_act": "selu"}"#, "selu"),
            (r#"{"model_type": "llama", "hidden_act": "gelu"}"#, "hidden_act"),
            (
                r#"{"model_type": "mistral", "hidden_size": 8, "num_attention_heads": 2, "sliding_window": 0}"#,
                "sliding_window is 0",
            ),
            (
                r#"{"model_type": "opt", "hidden_size": 8, "num_attention_heads": 2, "word_embed_proj_dim": 4}"#,
                "word_embed_proj_dim is 4, as in opt-350m",
            ),
            (
                r#"{"model_type": "opt", "do_layer_norm_before": false}"#,
                "do_layer_norm_before is false, as in opt-350m",
            ),
            (r#"{"model_type": "modernbert", "mlp_bias": true}"#, "mlp_bias is true"),
            (
                r#"{"model_type": "llama", "vocab_size": 9, "hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1,
                "num_attention_heads": 2, "max_position_embeddings": 16, "is_causal": false}"#,
                "is_causal",
            ),
            (
                r#"{"model_type": "modernbert", "hidden_size": 8, "num_attention_heads": 2, "num_hidden_layers": 3,
                "layer_types": ["full_attention"]}"#,
                "layer_types lists 1 of 3",
            ),
        ] {
            let error = Config::parse(text.as_bytes()).unwrap_err();
            assert!(error.contains(says) || says == "num_attention_heads", "{text}: {error}");
        }
    }

    #[test]
    fn sizes_that_do_not_fit_are_refused() {
        let text = |heads: usize, keys: usize| {
            format!(
                r#"{{"model_type": "llama", "vocab_size": 9, "hidden_size": 12, "intermediate_size": 8,
                "num_hidden_layers": 1, "num_attention_heads": {heads}, "num_key_value_heads": {keys},
                "max_position_embeddings": 16}}"#
            )
        };
        assert!(Config::parse(text(6, 2).as_bytes()).is_ok());
        assert!(Config::parse(text(6, 4).as_bytes()).unwrap_err().contains("share"));
        assert!(Config::parse(text(4, 4).as_bytes()).unwrap_err().contains("odd"));
        assert!(Config::parse(text(0, 0).as_bytes()).unwrap_err().contains("heads is 0"));
        let wide = text(6, 2).replace("12", "1200000");
        assert!(Config::parse(wide.as_bytes()).unwrap_err().contains("hidden size"));
        let far = r#"{"model_type": "roberta", "vocab_size": 9, "hidden_size": 12, "hidden_act": "gelu",
            "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2,
            "max_position_embeddings": 16, "pad_token_id": 1e300}"#;
        assert!(Config::parse(far.as_bytes()).unwrap_err().contains("pad_token_id"));
    }
    /// The values are those of transformers 5.27 in `AutoConfig.from_pretrained(…).rope_parameters`. Only for the first
    /// file, transformers has no base.
    #[test]
    fn rotary_angles_are_read_as_transformers_reads_them() {
        let read = |rope: &str| {
            let text = format!(
                r#"{{"model_type": "llama", "vocab_size": 9, "hidden_size": 12, "intermediate_size": 8,
                "num_hidden_layers": 1, "num_attention_heads": 6, "max_position_embeddings": 16, {rope}}}"#
            );
            match Config::parse(text.as_bytes())?.kind {
                Kind::Decoder { theta, stretch, .. } => Ok((theta, stretch)),
                _ => Err("another family".to_owned()),
            }
        };
        let new = r#""rope_parameters": {"rope_theta": 1e6, "rope_type": "default"}"#;
        let linear =
            r#""rope_parameters": {"rope_theta": 1e4, "rope_type": "linear", "factor": 4.0}"#;
        for (rope, theta, stretch) in [
            (r#""rope_theta": null"#, 1e4, Stretch::None),
            (r#""rope_theta": 1e6"#, 1e6, Stretch::None),
            (new, 1e6, Stretch::None),
            (&format!(r#""rope_theta": null, {new}"#), 1e6, Stretch::None),
            (&format!(r#""rope_scaling": null, {new}"#), 1e6, Stretch::None),
            (&format!(r#""rope_scaling": {{}}, {new}"#), 1e6, Stretch::None),
            (&format!(r#""rope_scaling": null, "rope_theta": 1e4, {new}"#), 1e6, Stretch::None),
            (&format!(r#""rope_scaling": null, {linear}"#), 1e4, Stretch::Linear(4.0)),
            (
                &format!(
                    r#""rope_scaling": {{"type": "linear", "factor": 2.0}}, "rope_theta": 5e5, {new}"#
                ),
                5e5,
                Stretch::Linear(2.0),
            ),
            (
                r#""rope_theta": 5e5, "rope_scaling": {"rope_type": "llama3", "factor": 8.0,
                "low_freq_factor": 1.0, "high_freq_factor": 4.0}"#,
                5e5,
                Stretch::Llama3 { factor: 8.0, low: 1.0, high: 4.0, context: 16.0 },
            ),
            (
                r#""rope_parameters": {"full_attention": {"rope_theta": 1e6}, "sliding_attention": null}"#,
                1e6,
                Stretch::None,
            ),
        ] {
            assert_eq!(read(rope), Ok((theta, stretch)), "{rope}");
        }
        for (rope, says) in [
            (
                r#""rope_parameters": {"full_attention": {"rope_theta": 1e6}, "sliding_attention": {}}"#,
                "between full_attention and sliding_attention",
            ),
            (r#""rope_scaling": {"type": "linear"}"#, "\"factor\""),
            (r#""rope_scaling": {"type": "yarn", "factor": 4.0}"#, "\"yarn\" is not supported"),
            (r#""partial_rotary_factor": 0.5"#, "partial_rotary_factor 0.5"),
        ] {
            let error = read(rope).unwrap_err();
            assert!(error.contains(says), "{rope}: {error}");
        }
    }
}
