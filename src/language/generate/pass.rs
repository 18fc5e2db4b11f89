//! Forward passes of the Llama family that keep the keys and values of earlier tokens.
//!
//! A pass takes some new tokens of some texts. Each is a row of the same products, so every weight is read once for all
//! texts. The texts may have different lengths.

use std::collections::BTreeMap;

use rayon::prelude::*;

use super::matrix::Matrix;
use crate::LanguageError;
use crate::config::{Config, Kind};
use crate::folder::Folder;
use crate::kernel;
use crate::model::ADAPTER_SCALE;
use crate::recipe::{self, Recipe};
use crate::rotary::{cosines_and_sines, frequencies};
use rumormill::params::{End, State};

/// A decoder's weights.
pub(super) struct Decoder {
    config: Config,
    /// The angle between neighboring positions for each pair of a head's values.
    frequencies: Vec<f64>,
    /// Number of tokens that a token sees, including itself.
    window: usize,
    words: Linear,
    /// `None` if the output matrix is that of the words.
    output: Option<Linear>,
    layers: Vec<Layer>,
    norm: Vector,
}

struct Layer {
    attention_norm: Vector,
    /// Queries, keys and values.
    inputs: Linear,
    /// The normalizations of every head's queries and keys, if the model has them.
    head_norms: Option<[Vector; 2]>,
    output: Linear,
    norm: Vector,
    /// Gate and up.
    gates: Linear,
    down: Linear,
}

/// A vector with its name in the folder.
struct Vector {
    name: String,
    values: Vec<f32>,
}

/// Linear layers with the same input, as one matrix.
struct Linear {
    matrix: Matrix,
    parts: Vec<Part>,
}

/// A linear layer.
struct Part {
    /// Its name in the folder, without `.weight`.
    name: String,
    outputs: usize,
    bias: Option<Vector>,
    /// Rank × inputs, and outputs × rank.
    adapter: Option<[Matrix; 2]>,
}

/// The keys and values of a text.
pub(super) struct Seen {
    /// Number of tokens.
    len: usize,
    /// For each layer, the keys and the values: a row per token.
    layers: Vec<[Vec<f32>; 2]>,
}

/// Reads tensors of a folder by their names in the architecture.
struct Reader<'a> {
    folder: &'a Folder,
    shapes: BTreeMap<String, Vec<usize>>,
}

impl Reader<'_> {
    /// A tensor's name in the folder, and its values.
    fn read(&self, name: &str) -> Result<Vector, LanguageError> {
        let stored = self.folder.stored_name(name);
        let stored = stored.unwrap_or_else(|| format!("{}{name}", self.folder.prefix));
        let mut values = Vec::new();
        self.folder.values(&stored, &self.shapes[name], &mut values)?;
        Ok(Vector { name: stored, values })
    }

    fn linear(&self, names: &[String]) -> Result<Linear, LanguageError> {
        let (mut all, mut parts, mut inputs) = (Vec::new(), Vec::new(), 1);
        for name in names {
            let Vector { name: stored, values } = self.read(&format!("{name}.weight"))?;
            let bias = format!("{name}.bias");
            let bias = self.shapes.contains_key(&bias).then(|| self.read(&bias)).transpose()?;
            let shape = &self.shapes[&format!("{name}.weight")];
            inputs = shape[1];
            all.extend(values);
            let name = stored.trim_end_matches(".weight").to_owned();
            parts.push(Part { name, outputs: shape[0], bias, adapter: None });
        }
        Ok(Linear { matrix: Matrix::new(inputs, &all), parts })
    }
}

impl Linear {
    /// Replaces the tensors that a state holds.
    fn set(&mut self, tensor: &dyn Fn(&str) -> Option<Vec<f32>>) {
        let new = |part: &Part| tensor(&format!("{}.weight", part.name));
        let new: Vec<Option<Vec<f32>>> = self.parts.iter().map(new).collect();
        if new.iter().any(Option::is_some) {
            let (mut all, mut first) = (Vec::new(), 0);
            for (part, new) in self.parts.iter().zip(new) {
                match new {
                    Some(new) => all.extend(new),
                    None => (first..first + part.outputs)
                        .for_each(|output| self.matrix.read_row(output, &mut all)),
                }
                first += part.outputs;
            }
            self.matrix = Matrix::new(self.matrix.inputs, &all);
        }
        for part in &mut self.parts {
            if let Some(bias) = &mut part.bias {
                bias.set(tensor);
            }
            let half = |half: &str| tensor(&format!("{}.{half}.weight", part.name));
            if let (Some(down), Some(up)) = (half("lora_A"), half("lora_B")) {
                let rank = up.len() / part.outputs;
                let matrices = [Matrix::new(self.matrix.inputs, &down), Matrix::new(rank, &up)];
                part.adapter = Some(matrices);
            }
        }
    }

    /// The result of each of the `N` layers: a row for each row of `x`.
    fn apply<const N: usize>(&self, x: &[f32]) -> [Vec<f32>; N] {
        let rows = x.len() / self.matrix.inputs;
        let all = self.matrix.times(x);
        let mut first = 0;
        std::array::from_fn(|part| {
            let part = &self.parts[part];
            let own = &all[first * rows..][..part.outputs * rows];
            first += part.outputs;
            let mut out = turned(own, rows);
            if let Some(bias) = &part.bias {
                kernel::add_bias(&mut out, &bias.values);
            }
            if let Some([down, up]) = &part.adapter {
                let mut low = turned(&down.times(x), rows);
                low.iter_mut().for_each(|value| *value *= ADAPTER_SCALE as f32);
                kernel::add(&mut out, &turned(&up.times(&low), rows));
            }
            out
        })
    }
}

/// Turns the columns of a matrix into rows.
fn turned(values: &[f32], columns: usize) -> Vec<f32> {
    if columns == 1 {
        return values.to_vec();
    }
    let height = values.len() / columns;
    let mut out = vec![0.0; values.len()];
    for (at, row) in values.chunks_exact(columns).enumerate() {
        row.iter().enumerate().for_each(|(column, value)| out[column * height + at] = *value);
    }
    out
}

impl Vector {
    fn set(&mut self, tensor: &dyn Fn(&str) -> Option<Vec<f32>>) {
        if let Some(values) = tensor(&self.name) {
            self.values = values;
        }
    }
}

impl Decoder {
    /// Reads the weights of a folder.
    pub(super) fn new(folder: &Folder) -> Result<Decoder, LanguageError> {
        let config = folder.config.clone();
        let Kind::Decoder { theta, ref stretch, tied, window, .. } = config.kind else {
            return Err(LanguageError::Task(format!(
                "this program does not write texts with {} models; name one of Llama, Mistral or Qwen",
                config.model_type
            )));
        };
        let reader = Reader { folder, shapes: recipe::tensors(&config).into_iter().collect() };
        let recipe @ Recipe { attention, feed_forward, .. } = Recipe::new(&config);
        let layer = |layer: usize| {
            let name = |part: &str| recipe.name(layer, part);
            let vector = |part: &str| reader.read(&name(&format!("{part}.weight")));
            let linear =
                |parts: &[&str]| reader.linear(&parts.iter().map(|p| name(p)).collect::<Vec<_>>());
            Ok(Layer {
                attention_norm: vector(attention.norm)?,
                inputs: linear(attention.inputs)?,
                head_norms: match recipe.head_norms {
                    [queries, keys] => Some([vector(queries)?, vector(keys)?]),
                    _ => None,
                },
                output: linear(&[attention.output])?,
                norm: vector(feed_forward.norm)?,
                gates: linear(feed_forward.inputs)?,
                down: linear(&[feed_forward.output])?,
            })
        };
        Ok(Decoder {
            words: reader.linear(&[recipe.words.into()])?,
            output: (!tied).then(|| reader.linear(&["lm_head".into()])).transpose()?,
            layers: (0..config.layers).map(layer).collect::<Result<_, LanguageError>>()?,
            norm: reader.read("norm.weight")?,
            frequencies: frequencies(theta, stretch, config.head),
            window: window.unwrap_or(usize::MAX),
            config,
        })
    }

    /// A text without tokens.
    pub(super) fn unread(&self) -> Seen {
        Seen { len: 0, layers: vec![Default::default(); self.config.layers] }
    }

    /// Replaces the tensors that the state holds, and takes its adapters.
    pub(super) fn set(&mut self, state: &State, end: Option<End<'_>>) {
        let tensors = state.layout().tensors();
        let places: BTreeMap<&str, usize> =
            tensors.iter().enumerate().map(|(at, tensor)| (&*tensor.name, at)).collect();
        let tensor = |name: &str| {
            let &at = places.get(name)?;
            let mut values = vec![0.0; tensors[at].len];
            state.write_part(at, 0, end, &mut values);
            Some(values)
        };
        for Layer { attention_norm, inputs, head_norms, output, norm, gates, down } in
            &mut self.layers
        {
            [inputs, output, gates, down].into_iter().for_each(|linear| linear.set(&tensor));
            let norms = [attention_norm, norm].into_iter().chain(head_norms.iter_mut().flatten());
            norms.for_each(|norm| norm.set(&tensor));
        }
        [Some(&mut self.words), self.output.as_mut()]
            .into_iter()
            .flatten()
            .for_each(|l| l.set(&tensor));
        self.norm.set(&tensor);
    }

    /// Adds the two matrices of an adapter to the matrix with this name. Returns `false` if they do not fit the model.
    pub(super) fn adapt(&mut self, name: &str, [down, up]: &[Vec<f32>; 2]) -> bool {
        let layers = self.layers.iter_mut();
        let mut linears =
            layers.flat_map(|of| [&mut of.inputs, &mut of.output, &mut of.gates, &mut of.down]);
        linears.any(|Linear { matrix, parts }| {
            let rank = down.len() / matrix.inputs;
            let mut parts = parts.iter_mut();
            let part = parts.find(|part| part.name == name && rank > 0).filter(|part| {
                (down.len(), up.len()) == (rank * matrix.inputs, rank * part.outputs)
            });
            part.is_some_and(|part| {
                part.adapter = Some([Matrix::new(matrix.inputs, down), Matrix::new(rank, up)]);
                true
            })
        })
    }

    /// Reads new tokens of some texts. No text may stand twice in `texts`. Returns the last hidden state of each.
    pub(super) fn read(&self, texts: &[(usize, &[u32])], seen: &mut [Seen]) -> Vec<f32> {
        let &Config { hidden, epsilon, head, heads, key_heads, .. } = &self.config;
        let mut x = Vec::new();
        // The text and the position of every row.
        let mut rows = Vec::new();
        for &(text, tokens) in texts {
            tokens.iter().for_each(|&token| self.words.matrix.read_row(token as usize, &mut x));
            rows.extend((seen[text].len..).take(tokens.len()).map(|position| (text, position)));
            seen[text].len += tokens.len();
        }
        let [cos, sin] =
            cosines_and_sines(&self.frequencies, rows.iter().map(|&(_, position)| position));
        // The angles above are those of each row, not of each position.
        let numbers: Vec<u32> = (0..).take(rows.len()).collect();
        let rotate = |x: &mut Vec<f32>, heads: usize| {
            kernel::rotate(x, (heads * head, head), &numbers, [&cos, &sin], false);
        };
        let normal = |x: &[f32], weight: &Vector| {
            let mut out = vec![0.0; x.len()];
            kernel::rms_norm(x, &weight.values, epsilon, &mut out);
            out
        };
        for (index, layer) in self.layers.iter().enumerate() {
            let [mut q, mut k, v] = layer.inputs.apply(&normal(&x, &layer.attention_norm));
            if let Some([of_queries, of_keys]) = &layer.head_norms {
                (q, k) = (normal(&q, of_queries), normal(&k, of_keys));
            }
            rotate(&mut q, heads);
            rotate(&mut k, key_heads);
            let width = key_heads * head;
            for (&(text, _), (k, v)) in
                rows.iter().zip(k.chunks_exact(width).zip(v.chunks_exact(width)))
            {
                let [keys, values] = &mut seen[text].layers[index];
                keys.extend_from_slice(k);
                values.extend_from_slice(v);
            }
            let attended = self.attention(&q, &rows, index, seen);
            let [attended] = layer.output.apply(&attended);
            kernel::add(&mut x, &attended);
            let [mut gate, up] = layer.gates.apply(&normal(&x, &layer.norm));
            kernel::silu_times(&mut gate, &up);
            let [out] = layer.down.apply(&gate);
            kernel::add(&mut x, &out);
        }
        let mut at = 0;
        let last = texts.iter().flat_map(|(_, tokens)| {
            at += tokens.len();
            &x[(at - 1) * hidden..at * hidden]
        });
        last.copied().collect()
    }

    /// Attention of every row to the tokens of its text up to itself.
    fn attention(
        &self,
        q: &[f32],
        rows: &[(usize, usize)],
        layer: usize,
        seen: &[Seen],
    ) -> Vec<f32> {
        let &Config { head, heads, key_heads, .. } = &self.config;
        let (width, group) = (key_heads * head, heads / key_heads * head);
        let attend = |(index, (q, out)): (usize, (&[f32], &mut [f32]))| {
            let (text, position) = rows[index / key_heads];
            let from = (position + 1).saturating_sub(self.window) * width;
            let shared = index % key_heads * head;
            let range = from + shared..position * width + shared + head;
            let [keys, values] = &seen[text].layers[layer];
            let seen = [&keys[range.clone()], &values[range]];
            kernel::attend(q, seen, (width, head), out);
        };
        let mut out = vec![0.0; q.len()];
        let tokens: usize = rows.iter().map(|&(_, position)| position.min(self.window) + 1).sum();
        match tokens * heads * head < ATTENTION_MIN {
            true => q.chunks(group).zip(out.chunks_mut(group)).enumerate().for_each(attend),
            false => {
                q.par_chunks(group).zip(out.par_chunks_mut(group)).enumerate().for_each(attend)
            }
        }
        out
    }

    /// The scores of all tokens after each of these hidden states.
    pub(super) fn scores(&self, hidden: &[f32]) -> Vec<f32> {
        let mut normal = vec![0.0; hidden.len()];
        kernel::rms_norm(hidden, &self.norm.values, self.config.epsilon, &mut normal);
        let [scores] = self.output.as_ref().unwrap_or(&self.words).apply(&normal);
        scores
    }
}

/// Below this number of products of queries and keys, one thread is faster than several.
const ATTENTION_MIN: usize = 1 << 16;
