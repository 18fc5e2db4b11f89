//! A transformer of any family, half a layer at a time.

use std::ops::Range;
use std::sync::Arc;

use candle_core::{Device, Result, Tensor};

use super::block::{Attention, Block, Mix};
use super::config::{Config, Kind, Stretch};
use super::embedding::{Embedding, Positions};
use super::kernel::{self, Reach};
use super::norm::Norm;
use super::op::{self, Angles};
use super::recipe::{HalfNames, Recipe, TYPES};
use super::rotary::angles;
use super::weights::Weight;
use super::weights::backward::Parts;

pub(super) use super::batch::Batch;
pub(super) use super::block::Half;
pub(super) use super::weights::{ADAPTER_SCALE, Table, TableRows, Weights};

/// The halves of these layers, in the order of a forward pass.
pub(super) fn halves(layers: Range<usize>) -> impl Iterator<Item = Half> {
    layers.flat_map(|layer| [Half::Attention(layer), Half::FeedForward(layer)])
}

/// The half to which a tensor belongs. `None` for embeddings and for tensors after the last layer.
pub(super) fn half_of(config: &Config, name: &str) -> Option<Half> {
    let layer = layer_number(name)?;
    let second = Recipe::new(config).feeds_forward(layer, name);
    Some(if second { Half::FeedForward(layer) } else { Half::Attention(layer) })
}

/// A transformer over a set of weights.
pub(super) struct Model<M = Weight> {
    embedding: Embedding,
    types: Option<Weight>,
    embedding_norm: Option<Norm>,
    /// The halves of all layers, in the order of a forward pass.
    blocks: Vec<Block<M>>,
    last_norm: Option<Norm>,
    output: Option<Table>,
}

impl<M> Model<M> {
    /// `matrix` finds the matrices of the layers by name. `positions` is the length of the longest sequence that the model will read.
    pub(super) fn new(
        config: &Config,
        weights: &Weights<'_>,
        matrix: impl Fn(&str) -> Option<M>,
        positions: usize,
        device: &Device,
    ) -> Result<Model<M>> {
        let recipe = Recipe::new(config);
        let norm = |name: &str| Norm::new(weights, name, config.epsilon, recipe.has_rms_norms);
        let table = |name: &str| weights.table(&format!("{name}.weight"));
        let mut blocks = Vec::new();
        for (layer, (angles, reach)) in sights(config, positions, device)?.into_iter().enumerate() {
            let linear = |part: &&str| weights.linear(&recipe.name(layer, part), &matrix);
            let norm = |part: &&str| norm(&recipe.name(layer, part));
            let block = |names: HalfNames, has_norm: bool, mix| -> Result<Block<M>> {
                let mut norm_after = has_norm.then(|| norm(&names.norm)).transpose()?;
                let norm_before = norm_after.take_if(|_| recipe.normalizes_first());
                let inputs = names.inputs.iter().map(linear).collect();
                Ok(Block { norm_before, inputs, mix, output: linear(&names.output), norm_after })
            };
            let head_norms = recipe.head_norms.iter().map(norm).collect::<Result<_>>()?;
            let mix = Mix::Attention(Attention { head: config.head, head_norms, angles, reach });
            blocks.push(block(recipe.attention, recipe.has_attention_norm(layer), mix)?);
            blocks.push(block(recipe.feed_forward, true, Mix::FeedForward(recipe.inner))?);
        }
        let learned = |(name, first)| Positions { table: table(name), first: first as u32 };
        Ok(Model {
            embedding: Embedding::new(table(recipe.words), recipe.positions.map(learned)),
            types: (recipe.types > 0).then(|| weights.get(TYPES)),
            embedding_norm: recipe.embedding_norm.map(norm).transpose()?,
            blocks,
            last_norm: recipe.last_norm.map(norm).transpose()?,
            output: recipe.output.map(table),
        })
    }

    /// The tables of the embeddings.
    pub(super) fn embedding(&self) -> &Embedding {
        &self.embedding
    }

    /// The inputs of the first layer, from rows of the tables.
    pub(super) fn embed(&self, batch: &Batch, rows: &[TableRows]) -> Result<Tensor> {
        self.embedding_norm.iter().try_fold(self.embedded(batch, rows)?, |x, norm| norm.apply(x))
    }

    /// The sums of the embeddings, before their normalization.
    fn embedded(&self, batch: &Batch, rows: &[TableRows]) -> Result<Tensor> {
        let x = self.embedding.read(batch, rows)?;
        self.types.iter().try_fold(x, |x, types| op::add_bias(x, &types.get(0)?))
    }

    /// The backward pass of the embedding. `dy` holds the gradients of the first layer's inputs. Returns the gradients of the
    /// rows that every token reads, which are the same for all tables. Only an encoder needs `rows`.
    pub(super) fn embed_back(
        &self,
        batch: &Batch,
        rows: &[TableRows],
        dy: Tensor,
        parts: &mut Parts,
    ) -> Result<Tensor> {
        let Some(norm) = &self.embedding_norm else { return Ok(dy) };
        let grads = norm.back_in_place(self.embedded(batch, rows)?, &dy, parts)?;
        if let Some(types) = self.types.as_ref().filter(|types| types.trained.is_some()) {
            // All tokens are of the first type. The gradient of the other types is zero.
            let (mut sum, width) = (vec![0.0; types.elem_count()], types.dim(1)?);
            op::with(&grads, |dy| kernel::add_columns(dy, &mut sum[..width]))?;
            parts.add_vector(types, sum);
        }
        Ok(grads)
    }

    /// Half a layer. It runs on the outputs of the previous half, or of the embedding.
    pub(super) fn block(&self, half: Half) -> &Block<M> {
        &self.blocks[half.place()]
    }

    /// What follows the last layer: a normalization, if the model has one there.
    pub(super) fn finish(&self, x: &Tensor) -> Result<Tensor> {
        self.last_norm.as_ref().map_or(Ok(x.clone()), |norm| norm.normalized(x))
    }

    /// The backward pass of [`Model::finish`]: turns the gradients of its outputs into those of its inputs `x`.
    pub(super) fn finish_back(&self, x: &Tensor, dy: Tensor, parts: &mut Parts) -> Result<Tensor> {
        self.last_norm.iter().try_fold(dy, |dy, norm| norm.back(x, dy, parts))
    }

    /// The output matrix of a decoder. It is held whole if every token is predicted.
    ///
    /// # Panics
    /// If the model is an encoder.
    pub(super) fn output(&self) -> &Table {
        self.output.as_ref().expect("only a decoder predicts tokens")
    }
}

/// A layer's rotary positions, and the tokens that a token attends to there.
type Sight = (Option<Arc<Angles>>, Reach);

fn sights(config: &Config, positions: usize, device: &Device) -> Result<Vec<Sight>> {
    let rotary = |theta: f64, stretch: &Stretch| {
        angles(theta, stretch, config.head, positions, device).map(Arc::new).map(Some)
    };
    Ok(match &config.kind {
        Kind::Encoder { .. } => vec![(None, Reach::ALL); config.layers],
        Kind::Opt { .. } => vec![(None, Reach::causal(None)); config.layers],
        Kind::Decoder { theta, stretch, window, .. } => {
            vec![(rotary(*theta, stretch)?, Reach::causal(*window)); config.layers]
        }
        Kind::ModernBert { global, local, side, is_global, .. } => {
            let near = (rotary(local.0, &local.1)?, Reach { before: *side, after: *side });
            let both = [near, (rotary(global.0, &global.1)?, Reach::ALL)];
            is_global.iter().map(|is_global| both[usize::from(*is_global)].clone()).collect()
        }
    })
}

/// The index of the layer to which a tensor belongs. `None` for embeddings and for tensors after the last layer.
fn layer_number(name: &str) -> Option<usize> {
    name.split('.').find_map(|part| part.parse().ok())
}

/// The first layer that depends on a tensor. It is 0 for embeddings, and the number of layers for tensors after the
/// last layer.
pub(super) fn layer_of(config: &Config, name: &str) -> usize {
    // The first layer depends on the embedding. The embedding may also be a decoder's output matrix.
    layer_number(name).unwrap_or(if name.contains("embed") { 0 } else { config.layers })
}

/// Whether passes read the whole tensor with this name, not only the rows of their tokens, positions or answers. A
/// decoder's output matrix is read whole if the decoder predicts every token (`causal`).
pub(super) fn is_read_whole(config: &Config, name: &str, causal: bool) -> bool {
    let Recipe { words, positions, output, .. } = Recipe::new(config);
    match name.strip_suffix(".weight") {
        Some(table) if Some(table) == output => causal,
        Some(table) => table != words && positions.is_none_or(|(name, _)| name != table),
        None => true,
    }
}
