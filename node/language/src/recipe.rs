//! What the families of transformers differ in: the parts of a block, and their names in a folder.
//!
//! | family | normalization | positions | feed-forward | attention |
//! |---|---|---|---|---|
//! | BERT | after each sum | learned | plain | to all tokens |
//! | ModernBERT (Warner et al. 2024) | before each half | rotary | gated | mostly to neighbors |
//! | Llama | before each half, by the root mean square | rotary | gated | causal |
//! | OPT (Zhang et al. 2022) | before each half | learned | plain | causal |

use super::config::{Config, Kind};
use super::kernel::Activation;

/// A family of transformers. Names lack the folder's prefix, and `.weight` or `.bias`.
#[derive(Clone, Copy)]
pub(super) struct Recipe {
    pub(super) words: &'static str,
    /// The table of learned positions, and the row of a sequence's first token.
    pub(super) positions: Option<(&'static str, usize)>,
    /// Number of rows of [`TYPES`].
    pub(super) types: usize,
    pub(super) embedding_norm: Option<&'static str>,
    /// What stands before the number of a layer.
    layers: &'static str,
    pub(super) attention: HalfNames,
    /// The normalizations of every head's queries and keys.
    pub(super) head_norms: &'static [&'static str],
    pub(super) feed_forward: HalfNames,
    pub(super) inner: Inner,
    /// The normalization after the last layer. Only families that normalize before each half have one.
    pub(super) last_norm: Option<&'static str>,
    /// A decoder's output matrix. It may be that of the words.
    pub(super) output: Option<&'static str>,
    pub(super) has_rms_norms: bool,
    /// Whether the folder has biases for the attention's inputs, for its output, and for all other parts.
    biases: [bool; 3],
    /// Whether a layer's normalizations follow all its matrices among the parameters. Hashes of models depend on this order.
    lists_norms_last: bool,
}

/// The parts of half a layer.
#[derive(Clone, Copy)]
pub(super) struct HalfNames {
    pub(super) norm: &'static str,
    /// Queries, keys and values, or the factors of the inner values. A single matrix may hold all of them.
    pub(super) inputs: &'static [&'static str],
    pub(super) output: &'static str,
}

/// How the inner values of a feed-forward half come about.
#[derive(Clone, Copy)]
pub(super) enum Inner {
    Plain(Activation),
    /// Two factors, of which the first goes through SiLU.
    SiluGated,
    /// Two factors, of which the first goes through GELU.
    GeluGated,
}

/// The table of token types. All tokens have the first type.
pub(super) const TYPES: &str = "embeddings.token_type_embeddings.weight";

const fn half(
    norm: &'static str,
    inputs: &'static [&'static str],
    output: &'static str,
) -> HalfNames {
    HalfNames { norm, inputs, output }
}

const LLAMA: Recipe = Recipe {
    words: "embed_tokens",
    positions: None,
    types: 0,
    embedding_norm: None,
    layers: "layers",
    attention: half(
        "input_layernorm",
        &["self_attn.q_proj", "self_attn.k_proj", "self_attn.v_proj"],
        "self_attn.o_proj",
    ),
    head_norms: &[],
    feed_forward: half(
        "post_attention_layernorm",
        &["mlp.gate_proj", "mlp.up_proj"],
        "mlp.down_proj",
    ),
    inner: Inner::SiluGated,
    last_norm: Some("norm"),
    output: None,
    has_rms_norms: true,
    biases: [false; 3],
    lists_norms_last: false,
};

const OPT: Recipe = Recipe {
    positions: Some(("embed_positions", 2)),
    attention: half("self_attn_layer_norm", LLAMA.attention.inputs, "self_attn.out_proj"),
    feed_forward: half("final_layer_norm", &["fc1"], "fc2"),
    last_norm: Some("final_layer_norm"),
    has_rms_norms: false,
    biases: [true; 3],
    lists_norms_last: true,
    ..LLAMA
};

const MODERNBERT: Recipe = Recipe {
    words: "embeddings.tok_embeddings",
    embedding_norm: Some("embeddings.norm"),
    attention: half("attn_norm", &["attn.Wqkv"], "attn.Wo"),
    feed_forward: half("mlp_norm", &["mlp.Wi"], "mlp.Wo"),
    inner: Inner::GeluGated,
    last_norm: Some("final_norm"),
    has_rms_norms: false,
    ..LLAMA
};

const BERT: Recipe = Recipe {
    words: "embeddings.word_embeddings",
    embedding_norm: Some("embeddings.LayerNorm"),
    layers: "encoder.layer",
    attention: half(
        "attention.output.LayerNorm",
        &["attention.self.query", "attention.self.key", "attention.self.value"],
        "attention.output.dense",
    ),
    feed_forward: half("output.LayerNorm", &["intermediate.dense"], "output.dense"),
    last_norm: None,
    lists_norms_last: false,
    ..OPT
};

const DISTILBERT: Recipe = Recipe {
    layers: "transformer.layer",
    attention: half(
        "sa_layer_norm",
        &["attention.q_lin", "attention.k_lin", "attention.v_lin"],
        "attention.out_lin",
    ),
    feed_forward: half("output_layer_norm", &["ffn.lin1"], "ffn.lin2"),
    ..BERT
};

/// Names and shapes of tensors.
type Shapes = Vec<(String, Vec<usize>)>;

impl Recipe {
    pub(super) fn new(config: &Config) -> Recipe {
        let output = |tied| Some(if tied { LLAMA.words } else { "lm_head" });
        match config.kind {
            Kind::Encoder { activation, first_position, types, distil } => Recipe {
                positions: Some(("embeddings.position_embeddings", first_position)),
                types,
                inner: Inner::Plain(activation),
                ..if distil { DISTILBERT } else { BERT }
            },
            Kind::ModernBert { .. } => MODERNBERT,
            Kind::Decoder { tied, bias, norms, .. } => Recipe {
                head_norms: if norms { &["self_attn.q_norm", "self_attn.k_norm"] } else { &[] },
                output: output(tied),
                biases: [bias, bias && ["llama", "qwen3"].contains(&&*config.model_type), false],
                ..LLAMA
            },
            Kind::Opt { activation, tied } => {
                Recipe { inner: Inner::Plain(activation), output: output(tied), ..OPT }
            }
        }
    }

    /// The whole name of a layer's part.
    pub(super) fn name(&self, layer: usize, part: &str) -> String {
        format!("{}.{layer}.{part}", self.layers)
    }

    /// Whether a half normalizes its inputs. Otherwise it normalizes its outputs.
    pub(super) fn normalizes_first(&self) -> bool {
        self.last_norm.is_some()
    }

    /// Whether a layer's attention has a normalization. The first one needs none right after that of the embedding.
    pub(super) fn has_attention_norm(&self, layer: usize) -> bool {
        layer > 0 || self.embedding_norm.is_none() || !self.normalizes_first()
    }

    /// Number of factors of an inner value.
    pub(super) fn factors(&self) -> usize {
        if matches!(self.inner, Inner::Plain(_)) { 1 } else { 2 }
    }

    /// Whether a layer's tensor belongs to the feed-forward half.
    pub(super) fn feeds_forward(&self, layer: usize, tensor: &str) -> bool {
        let HalfNames { norm, inputs, output } = &self.feed_forward;
        inputs.iter().chain([norm, output]).any(|part| tensor.starts_with(&self.name(layer, part)))
    }

    fn norm_shapes(&self, name: &str, width: usize) -> Shapes {
        let parts = ["weight", "bias"].iter().take(1 + usize::from(self.biases[2]));
        parts.map(|part| (format!("{name}.{part}"), vec![width])).collect()
    }

    fn layer_shapes(&self, config: &Config, layer: usize) -> Shapes {
        let &Config { hidden, inner, heads, key_heads, head, .. } = config;
        let norm = |part, width| self.norm_shapes(&self.name(layer, part), width);
        let linears = |parts: &[&str], outputs: &[usize], inputs, has_bias: bool| -> Shapes {
            let linear = |(part, outputs): (&&str, &[usize])| {
                let (name, outputs) = (self.name(layer, part), outputs.iter().sum());
                let bias = has_bias.then(|| (format!("{name}.bias"), vec![outputs]));
                bias.into_iter().chain([(format!("{name}.weight"), vec![outputs, inputs])])
            };
            parts.iter().zip(outputs.chunks(outputs.len() / parts.len())).flat_map(linear).collect()
        };
        let Recipe { attention, feed_forward, biases, .. } = *self;
        let widths = [heads, key_heads, key_heads].map(|heads| heads * head);
        let mut first = linears(attention.inputs, &widths, hidden, biases[0]);
        first.extend(self.head_norms.iter().flat_map(|part| norm(part, head)));
        first.extend(linears(&[attention.output], &[hidden], widths[0], biases[1]));
        let mut second =
            linears(feed_forward.inputs, &vec![inner; self.factors()], hidden, biases[2]);
        second.extend(linears(&[feed_forward.output], &[hidden], inner, biases[2]));
        let first_norm =
            if self.has_attention_norm(layer) { norm(attention.norm, hidden) } else { Vec::new() };
        let second_norm = norm(feed_forward.norm, hidden);
        match (self.lists_norms_last, self.normalizes_first()) {
            (true, _) => [first, second, first_norm, second_norm].concat(),
            (false, true) => [first_norm, first, second_norm, second].concat(),
            (false, false) => [first, first_norm, second, second_norm].concat(),
        }
    }
}

/// Names and shapes of a model's tensors, without the folder's prefix.
pub(super) fn tensors(config: &Config) -> Shapes {
    let recipe = Recipe::new(config);
    let table = |name: &str, rows| (format!("{name}.weight"), vec![rows, config.hidden]);
    let norm = |name| recipe.norm_shapes(name, config.hidden);
    let mut all = vec![table(recipe.words, config.vocabulary)];
    all.extend(recipe.positions.map(|(name, first)| table(name, config.positions + first)));
    all.extend((recipe.types > 0).then(|| (TYPES.into(), vec![recipe.types, config.hidden])));
    all.extend(recipe.embedding_norm.into_iter().flat_map(norm));
    all.extend((0..config.layers).flat_map(|layer| recipe.layer_shapes(config, layer)));
    all.extend(recipe.last_norm.into_iter().flat_map(norm));
    let untied = recipe.output.filter(|name| *name != recipe.words);
    all.extend(untied.map(|name| table(name, config.vocabulary)));
    all
}

/// The matrices that get adapters, without `.weight`: those with queries and values.
pub(super) fn adapted(config: &Config) -> Vec<String> {
    let recipe = &Recipe::new(config);
    let parts = || recipe.attention.inputs.iter().step_by(2);
    (0..config.layers).flat_map(|layer| parts().map(move |part| recipe.name(layer, part))).collect()
}
