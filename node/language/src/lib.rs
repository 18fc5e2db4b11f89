//! Pretrained transformers as objectives: fine-tuning with one byte per gradient.
//!
//! [`Folder`] reads a model. [`LanguageModel`] joins it with a dataset of texts. There are three choices of what is
//! trained: all tensors of the model, the tensors whose names match an expression, or low-rank adapters. These and the
//! head are the parameters of the [`State`]. All other tensors stay as they were read, and all nodes of a process share
//! them.
//!
//! **Weights of half a layer.** The attention and the feed-forward part of a layer are its *halves*. A probe takes both
//! its ends through the halves side by side, on the same batch. For each half, it writes the weights at both ends over
//! those of the previous half, then runs the half ([`view`]). So a node needs no second model. It holds the state (4
//! bytes per parameter), two copies of half a layer, and the activations of some passes. Of the tables of words and
//! positions, it writes only the rows that its batch reads. A decoder that predicts every token needs its whole output
//! matrix at both ends.
//!
//! **Packed weights.** A GGUF file has a few bits per weight. Its frozen matrices stay like that in host memory
//! (`packed`). Those of half a layer are widened when the half runs, one copy for both ends. Of the embedding, only the
//! rows that a batch reads are widened, and the output matrix is widened in blocks of words.
//!
//! **One pass per thread.** The two ends and their texts are distributed over the threads of the caller's pool.
//! Sequences are packed, not padded. candle computes the matrix products; [`kernel`] contains the rest.
//!
//! **Gradients.** On the CPU, every operation has a backward pass. So
//! [`Objective::grads`](rumormill_model::objective::Objective::grads) gives the gradient of all trained parameters. The forward
//! pass keeps the inputs of the trained halves. The backward pass then goes from the last half down to the lowest
//! trained one. There are no backward passes on a GPU.
//!
//! **Devices.** With the feature `cuda`, all this can run on an NVIDIA GPU ([`device`]). A GPU holds all weights of
//! one end. It makes the directions from keys, bit for bit as the CPU does. The kernels in `cuda` compute what
//! lies between the matrix products.
//!
//! **Frozen layers are computed once.** If the lowest layers are not trained, their output for a row is the same in
//! every probe, so it is kept.
//!
//! **Linear probing.** A [`LinearProbe`] trains only a head on the last hidden states, with batched probes.
//! In deeper layers, probes learn most with [adapters along the inputs](spec::LanguageSpec::input_adapters).
//!
//! **Generation.** A [`Generator`] continues texts. It holds all weights of a state and keeps the keys and values of
//! earlier tokens. A [`ChatTemplate`] turns a conversation into a text.
//!
//! **Heads.** An encoder's sentence vector is the mean over its tokens, scaled to length √hidden. ModernBERT's is the
//! first token if `classifier_pooling` in its configuration is `cls`. The logits are the sum of two parts: `W v + b`, and
//! 20 times the cosines to the vectors of the labels' words under the same weights. A decoder answers with a label's word after the template. Its logits are those of the words' first tokens.

#![cfg_attr(not(feature = "cuda"), forbid(unsafe_code))]

pub mod memory;

mod adapter;
mod answer_span;
mod batch;
mod block;
mod chat_template;
mod classifier;
mod config;
mod conversation;
#[cfg(feature = "cuda")]
mod cuda;
mod data;
mod device;
mod embedding;
mod export;
mod folder;
mod generate;
mod gguf;
mod gradient;
mod input_adapters;
mod kernel;
mod linear_probe;
mod load;
mod model;
mod norm;
mod objective;
mod op;
mod packed;
mod recipe;
mod reward;
mod rotary;
mod rows;
#[cfg(test)]
mod tests;
mod tokenizer;
mod view;
mod weights;

pub use rumormill_model::objective::language as spec;

pub use self::{
    adapter::adapter_files,
    chat_template::{ChatTemplate, Message, TOOL_TEMPLATE_FILE},
    classifier::Trained,
    config::Config,
    config::SUPPORTED,
    conversation::{Conversations, plain_template},
    export::{Classifier, ExportError, NewHead, TokenRows, export, export_files},
    folder::{Folder, FolderError},
    generate::{Completion, Ending, Generator, Piece, Sampling},
    input_adapters::with_fixed_sides,
    linear_probe::{LinearProbe, StandardizedHead},
    load::LanguageError,
    objective::LanguageModel,
    reward::{Answer, RewardedModel, Scorer, scorer},
    tokenizer::Tokenizer,
};
