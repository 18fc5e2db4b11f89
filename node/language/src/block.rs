//! Half a layer of any family, forwards and backwards. Training and generation both use it.
//!
//! ```text
//! y = x + output(mix(inputs(norm(x))))        or        y = norm(x + output(mix(inputs(x))))
//! ```
//!
//! `mix` is attention, or the activation of a feed-forward half. `dx` stands for the derivatives of the loss with respect to `x`.

use std::sync::Arc;

use candle_core::{Result, Tensor};

use super::batch::Batch;
use super::config::Config;
use super::kernel::Reach;
use super::norm::Norm;
use super::op::backward::{
    attention_back, gelu_times_and_grads, rotate_back, silu_times_and_grads, times,
};
use super::op::{self, Angles};
use super::recipe::{Inner, Recipe};
use super::weights::backward::{Parts, inputs_back};
use super::weights::{Linear, Multiply, Weight};

/// Half of a layer, with the index of the layer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Half {
    Attention(usize),
    FeedForward(usize),
}

impl Half {
    /// Index of the half in a forward pass.
    pub(super) fn place(self) -> usize {
        match self {
            Half::Attention(layer) => 2 * layer,
            Half::FeedForward(layer) => 2 * layer + 1,
        }
    }
}

/// Half a layer over a set of weights.
pub(super) struct Block<M = Weight> {
    pub(super) norm_before: Option<Norm>,
    pub(super) inputs: Vec<Linear<M>>,
    pub(super) mix: Mix,
    pub(super) output: Linear<M>,
    pub(super) norm_after: Option<Norm>,
}

/// What lies between a block's matrices.
pub(super) enum Mix {
    Attention(Attention),
    FeedForward(Inner),
}

pub(super) struct Attention {
    /// Number of values of a head.
    pub(super) head: usize,
    /// The normalizations of every head's queries and keys, if the model has them.
    pub(super) head_norms: Vec<Norm>,
    /// The rotary positions, if the model has them.
    pub(super) angles: Option<Arc<Angles>>,
    pub(super) reach: Reach,
}

/// Takes queries, keys and values, keeps the keys and values, and attends to all that it has.
pub(super) type Memory<'a> = &'a mut dyn FnMut([&Tensor; 3], Reach) -> Result<Tensor>;

/// Values that a block computes in its forward pass and needs again in its backward pass.
pub(crate) struct Trace {
    /// What the input matrices read.
    read: Tensor,
    /// What the output matrix reads.
    pub(super) mixed: Tensor,
    /// Queries, keys and values. Or the derivatives of the inner values with respect to each factor.
    kept: Vec<Tensor>,
    /// What a normalization after the block reads.
    sum: Option<Tensor>,
}

impl Trace {
    /// Number of values in the trace of one token.
    pub(crate) fn width(config: &Config, half: Half) -> usize {
        let &Config { hidden, inner, heads, key_heads, head, .. } = config;
        match half {
            Half::Attention(_) => hidden + 2 * (heads + key_heads) * head,
            Half::FeedForward(_) => hidden + (1 + Recipe::new(config).factors()) * inner,
        }
    }
}

impl<M: Multiply> Block<M> {
    /// The outputs. With a `memory`, the tokens also attend to earlier tokens of their texts.
    pub(super) fn forward(
        &self,
        x: &Tensor,
        batch: &Batch,
        memory: Option<Memory<'_>>,
    ) -> Result<Tensor> {
        let read = self.read(x)?;
        let mixed = match &self.mix {
            Mix::Attention(attention) => attention.forward(self.project(&read)?, batch, memory)?.0,
            Mix::FeedForward(Inner::Plain(bend)) => self.inputs[0].apply_bent(&read, *bend)?,
            Mix::FeedForward(inner) => match (inner, self.project(&read)?) {
                (Inner::SiluGated, [gate, up]) => op::silu_times(gate, &up)?,
                (_, [gate, up]) => op::gelu_times(gate, &up)?,
            },
        };
        let sum = self.output.apply_and_add(&mixed, x)?;
        self.norm_after.iter().try_fold(sum, |sum, norm| norm.apply(sum))
    }

    fn read(&self, x: &Tensor) -> Result<Tensor> {
        self.norm_before.as_ref().map_or(Ok(x.clone()), |norm| norm.normalized(x))
    }

    /// The products of the input matrices. They share no memory, so each can be changed in place.
    fn project<const N: usize>(&self, x: &Tensor) -> Result<[Tensor; N]> {
        let products: Result<Vec<Tensor>> = match &self.inputs[..] {
            [fused] => fused.apply(x)?.chunk(N, 1)?.iter().map(Tensor::force_contiguous).collect(),
            inputs => inputs.iter().map(|linear| linear.apply(x)).collect(),
        };
        Ok(products?.try_into().expect("the recipe has one matrix, or one for each product"))
    }
}

impl Block {
    /// Runs forward, up to the values that the backward pass needs.
    pub(super) fn trace(&self, x: &Tensor, batch: &Batch) -> Result<Trace> {
        let read = self.read(x)?;
        let (mixed, kept) = match &self.mix {
            Mix::Attention(attention) => attention.forward(self.project(&read)?, batch, None)?,
            Mix::FeedForward(Inner::Plain(bend)) => {
                let [mixed, grad] = self.inputs[0].apply_bent_with_grad(&read, *bend)?;
                (mixed, vec![grad])
            }
            Mix::FeedForward(inner) => {
                let [mixed, grads @ ..] = match (inner, self.project(&read)?) {
                    (Inner::SiluGated, [gate, up]) => silu_times_and_grads(gate, up)?,
                    (_, [gate, up]) => gelu_times_and_grads(gate, up)?,
                };
                (mixed, grads.into())
            }
        };
        let sum = self.norm_after.as_ref().map(|_| self.output.apply_and_add(&mixed, x));
        Ok(Trace { read, kept, sum: sum.transpose()?, mixed })
    }

    /// The outputs, from the inputs `x` and their trace.
    pub(super) fn end(&self, x: &Tensor, trace: &Trace) -> Result<Tensor> {
        match self.norm_after.as_ref().zip(trace.sum.as_ref()) {
            Some((norm, sum)) => norm.apply(sum.copy()?),
            None => self.output.apply_and_add(&trace.mixed, x),
        }
    }

    /// The backward pass, from the inputs `x`, their trace, and the gradients `dy` of the outputs. Adds the gradient of the trained
    /// tensors to `parts`. Returns the gradients of `x` if something below is trained (`deeper`).
    pub(super) fn back(
        &self,
        x: &Tensor,
        trace: Trace,
        dy: &Tensor,
        batch: &Batch,
        deeper: bool,
        parts: &mut Parts,
    ) -> Result<Option<Tensor>> {
        let Trace { read, mixed, kept, sum } = trace;
        let d_sum = match self.norm_after.as_ref().zip(sum) {
            Some((norm, sum)) => norm.back_in_place(sum, dy, parts)?,
            None => dy.clone(),
        };
        self.output.give(&mixed, &d_sum, parts)?;
        let deeper = deeper || self.norm_before.iter().any(Norm::is_trained);
        let head_norms = match &self.mix {
            Mix::Attention(attention) => &attention.head_norms[..],
            Mix::FeedForward(_) => &[],
        };
        if !deeper
            && !self.inputs.iter().any(Linear::is_trained)
            && !head_norms.iter().any(Norm::is_trained)
        {
            return Ok(None);
        }
        let d_mixed = self.output.grads(&d_sum)?;
        let mut grads = match &self.mix {
            Mix::Attention(attention) => attention.back(&kept, &d_mixed, batch)?,
            Mix::FeedForward(_) => {
                kept.into_iter().map(|grad| times(grad, &d_mixed)).collect::<Result<_>>()?
            }
        };
        for ((norm, linear), grads) in head_norms.iter().zip(&self.inputs).zip(&mut grads) {
            // The trace has only the normalized values.
            let heads = norm.rows(&linear.apply(&read)?)?;
            *grads = norm.back(&heads, norm.rows(grads)?, parts)?.reshape(grads.shape())?;
        }
        if grads.len() > self.inputs.len() {
            grads = vec![Tensor::cat(&grads, 1)?.contiguous()?];
        }
        let Some(d_read) = inputs_back(&self.inputs, &read, &grads, deeper, parts)? else {
            return Ok(None);
        };
        let dx = self.norm_before.iter().try_fold(d_read, |dy, norm| norm.back(x, dy, parts))?;
        op::add(dx, &d_sum).map(Some)
    }
}

impl Attention {
    /// The output of attention, and the queries, keys and values that it has read.
    fn forward(
        &self,
        mut inputs: [Tensor; 3],
        batch: &Batch,
        memory: Option<Memory<'_>>,
    ) -> Result<(Tensor, Vec<Tensor>)> {
        for (norm, x) in self.head_norms.iter().zip(&mut inputs) {
            *x = norm.normalized(&norm.rows(x)?)?.reshape(x.shape())?;
        }
        let rotated =
            |x| self.angles.iter().try_fold(x, |x, angles| op::rotate(x, self.head, batch, angles));
        let [q, k, v] = inputs;
        let (q, k) = (rotated(q)?, rotated(k)?);
        let attended = match memory {
            Some(memory) => memory([&q, &k, &v], self.reach),
            None => op::attention([&q, &k, &v], batch, self.head, self.reach),
        };
        Ok((attended?, vec![q, k, v]))
    }

    /// The gradients of queries, keys and values, before their rotation.
    fn back(&self, read: &[Tensor], dy: &Tensor, batch: &Batch) -> Result<Vec<Tensor>> {
        let read = [&read[0], &read[1], &read[2]];
        let [dq, dk, dv] = attention_back(read, dy, batch, self.head, self.reach)?;
        let rotated = |dy| {
            self.angles.iter().try_fold(dy, |dy, angles| rotate_back(dy, self.head, batch, angles))
        };
        Ok(vec![rotated(dq)?, rotated(dk)?, dv])
    }
}
