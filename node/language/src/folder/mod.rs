//! A model folder: configuration, weights, tokenizer. The caller reads the files, as for datasets.

mod files;
mod gguf;
mod read;

pub use files::*;
