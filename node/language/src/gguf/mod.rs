//! The header of a GGUF file: the model format of llama.cpp and Ollama.
//!
//! A file has a list of keys with values, a list of tensors, and the tensors' numbers. This module reads both lists.
//! [`config`] and [`tokenizer`] turn the values into the files of a Hugging Face folder, so that the rest of this crate
//! needs to know only one form. candle has a reader of its own, but an alignment of 0 makes it panic, and it does not
//! name a tensor whose type it does not know.

pub(super) mod config;
mod file;
pub(super) mod nonlinear;
pub(super) mod tokenizer;

pub(crate) use file::*;
