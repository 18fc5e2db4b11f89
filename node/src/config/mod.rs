//! What a node is told: `run.toml`, its own settings, tickets, and the words for addresses and amounts.

pub mod address;
pub mod amount;
pub mod busy;
pub mod data_files;
pub mod emulation;
pub mod gradient;
pub mod hub;
pub(crate) mod ingredients;
pub mod inputs;
pub mod look;
pub mod node_settings;
pub mod run_file;
#[cfg(feature = "language")]
pub mod scorer;
pub mod settings;
mod text;
pub mod ticket;
