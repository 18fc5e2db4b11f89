//! Forward passes of a decoder that keep the keys and values of earlier tokens.
//!
//! A pass takes some new tokens of some texts. Each is a row of the same products, so every weight is read once for all
//! texts. The texts may have different lengths.

use std::collections::BTreeMap;

use candle_core::{Device, Result, Tensor};
use rayon::prelude::*;

use super::matrix::Matrix;
use crate::LanguageError;
use crate::config::Config;
use crate::folder::Folder;
use crate::kernel::{self, Reach};
use crate::model::{self, Batch, Model, Table, TableRows, Weights};
use crate::op::backward::with_all;
use crate::recipe;
use crate::weights::{Multiply, values_of};
use rumormill_model::params::{End, State};

/// A decoder's weights, by their names without the folder's prefix.
pub(super) struct Decoder {
    config: Config,
    prefix: String,
    vectors: BTreeMap<String, Tensor>,
    matrices: BTreeMap<String, Matrix>,
}

impl Decoder {
    /// Reads the weights of a folder.
    pub(super) fn new(folder: &Folder) -> std::result::Result<Decoder, LanguageError> {
        let (config, prefix) = (folder.config.clone(), folder.prefix.to_string());
        if !config.is_decoder() {
            return Err(LanguageError::Task(format!(
                "this program does not write texts with {} models; name one of Llama, Mistral, Qwen or OPT",
                config.model_type
            )));
        }
        let (vectors, matrices) = Default::default();
        let mut decoder = Decoder { config, prefix, vectors, matrices };
        for (name, shape) in recipe::tensors(&folder.config) {
            let stored = folder.stored_name(&name).unwrap_or(format!("{}{name}", folder.prefix));
            let mut values = Vec::new();
            folder.values(&stored, &shape, &mut values)?;
            decoder.insert(&name, &shape, &values);
        }
        Ok(decoder)
    }

    fn insert(&mut self, name: &str, shape: &[usize], values: &[f32]) {
        let name = name.strip_prefix(&self.prefix).unwrap_or(name).to_owned();
        if let [_, inputs] = *shape {
            self.matrices.insert(name, Matrix::new(inputs, values));
        } else {
            self.vectors.insert(name, Tensor::new(values, &Device::Cpu).expect("a vector"));
        }
    }

    /// Replaces the tensors that the state holds, and takes its adapters.
    pub(super) fn set(&mut self, state: &State, end: Option<End<'_>>) {
        for (index, tensor) in state.layout().tensors().iter().enumerate() {
            self.insert(&tensor.name, &tensor.shape, &values_of(state, index, end));
        }
    }

    /// Adds the two matrices of an adapter to the matrix with this name. Returns `None` if they do not fit the model.
    pub(super) fn adapt(&mut self, name: &str, [down, up]: &[Vec<f32>; 2]) -> Option<()> {
        // PEFT's prefix is that of the model's class. The folder's may differ.
        let name = &name[name.find("layers.")?..];
        let weight = format!("{name}.weight");
        model::half_of(&self.config, &weight)?;
        let &Matrix { inputs, outputs, .. } = self.matrices.get(&weight)?;
        let rank = down.len() / inputs;
        (rank > 0 && (down.len(), up.len()) == (rank * inputs, rank * outputs)).then(|| {
            self.insert(&format!("{name}.lora_A.weight"), &[rank, inputs], down);
            self.insert(&format!("{name}.lora_B.weight"), &[outputs, rank], up);
        })
    }

    /// Begins to read this number of texts.
    pub(super) fn begin(&self, texts: usize) -> Result<Reading<'_>> {
        let (model, cache) =
            (self.model(1)?, vec![vec![Default::default(); texts]; self.config.layers]);
        Ok(Reading { decoder: self, model, positions: 1, lengths: vec![0; texts], cache })
    }

    /// The model for texts of at most `positions` tokens.
    fn model(&self, positions: usize) -> Result<Model<&Matrix>> {
        let Decoder { config, vectors: tensors, matrices, .. } = self;
        let tables = &matrices.keys().cloned().zip((0..).map(|index| (index, 0))).collect();
        let weights = Weights { tensors, trained: &[], tables, packed: &BTreeMap::new() };
        Model::new(config, &weights, |name| matrices.get(name), positions, &Device::Cpu)
    }

    fn table(&self, table: &Table) -> &Matrix {
        table
            .trained()
            .and_then(|index| self.matrices.values().nth(index))
            .expect("`model` numbered it")
    }
}

/// A decoder that has read the beginnings of some texts.
pub(super) struct Reading<'a> {
    decoder: &'a Decoder,
    model: Model<&'a Matrix>,
    /// Number of positions for which the model has rotary angles. It grows with the texts.
    positions: usize,
    /// Number of tokens of each text.
    lengths: Vec<usize>,
    /// For each layer and text, the keys and the values: a row per token.
    cache: Vec<Vec<[Vec<f32>; 2]>>,
}

impl Reading<'_> {
    /// Reads new tokens of some texts. No text may stand twice in `texts`. Returns the last hidden state of each.
    pub(super) fn read(&mut self, texts: &[(usize, &[u32])]) -> Result<Vec<Tensor>> {
        let config = &self.decoder.config;
        let sequences: Vec<&[u32]> = texts.iter().map(|(_, tokens)| *tokens).collect();
        let mut batch = Batch::new(config.head, &sequences, &Device::Cpu)?;
        // The text and the position of every row.
        let mut rows = Vec::new();
        for &(text, tokens) in texts {
            rows.extend((self.lengths[text]..).take(tokens.len()).map(|position| (text, position)));
            self.lengths[text] += tokens.len();
        }
        batch.positions = rows.iter().map(|&(_, position)| position as u32).collect();
        if let Some(longest) = self.lengths.iter().max().filter(|len| **len > self.positions) {
            self.positions = 2 * longest;
            self.model = self.decoder.model(self.positions)?;
        }
        let (embedding, mut tables) = (self.model.embedding(), Vec::new());
        for (table, mut numbers) in embedding.tables().into_iter().zip(embedding.rows_read(&batch))
        {
            numbers.sort_unstable();
            let (table, mut values) = (self.decoder.table(table), Vec::new());
            numbers.iter().for_each(|&number| table.read_row(number as usize, &mut values));
            let matrix = Tensor::from_vec(values, (numbers.len(), config.hidden), &Device::Cpu)?;
            tables.push(TableRows { numbers: Some(numbers.into()), matrix });
        }
        let x = self.model.embed(&batch, &tables)?;
        let forward = |x: Tensor, half: model::Half| {
            let cache = &mut self.cache[half.place() / 2];
            let mut memory = |inputs: [&Tensor; 3], reach| {
                let out = with_all(inputs, |inputs| attend(config, inputs, reach, &rows, cache))?;
                Tensor::from_vec(out, inputs[0].shape(), &Device::Cpu)
            };
            self.model.block(half).forward(&x, &batch, Some(&mut memory))
        };
        // A thread outside the pool would sleep and wake up for each product.
        let x = rayon::scope(|_| model::halves(0..config.layers).try_fold(x, forward))?;
        batch.offsets[1..].iter().map(|end| x.narrow(0, end - 1, 1)?.force_contiguous()).collect()
    }

    /// The scores of all tokens after each of these hidden states.
    pub(super) fn scores(&self, hidden: &[Tensor]) -> Result<Vec<Vec<f32>>> {
        let normal = self.model.finish(&Tensor::cat(hidden, 0)?)?;
        self.decoder.table(self.model.output()).multiply(&normal)?.to_vec2()
    }
}

/// Below this number of products of queries and keys, one thread is faster than several.
const ATTENTION_MIN: usize = 1 << 16;

/// Adds the keys and values of the rows to the cache. Returns the attention of every row to the tokens of its text up to itself.
fn attend(
    config: &Config,
    [q, k, v]: [&[f32]; 3],
    reach: Reach,
    rows: &[(usize, usize)],
    cache: &mut [[Vec<f32>; 2]],
) -> Vec<f32> {
    let &Config { head, heads, key_heads, .. } = config;
    let (width, group) = (key_heads * head, heads / key_heads * head);
    for (&(text, _), (k, v)) in rows.iter().zip(k.chunks_exact(width).zip(v.chunks_exact(width))) {
        cache[text][0].extend_from_slice(k);
        cache[text][1].extend_from_slice(v);
    }
    let attend = |(index, (q, out)): (usize, (&[f32], &mut [f32]))| {
        let (text, position) = rows[index / key_heads];
        let from = position.saturating_sub(reach.before) * width;
        let shared = index % key_heads * head;
        let range = from + shared..position * width + shared + head;
        let [keys, values] = &cache[text];
        kernel::attend(q, [&keys[range.clone()], &values[range]], width, head, out);
    };
    let mut out = vec![0.0; q.len()];
    let tokens: usize = rows.iter().map(|&(_, position)| position.min(reach.before) + 1).sum();
    match tokens * heads * head < ATTENTION_MIN {
        true => q.chunks(group).zip(out.chunks_mut(group)).enumerate().for_each(attend),
        false => q.par_chunks(group).zip(out.par_chunks_mut(group)).enumerate().for_each(attend),
    }
    out
}
