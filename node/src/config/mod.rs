//! What a run and a node are made of: the run file, flags, data and models.

pub mod address;
pub mod amount;
mod black_box;
pub mod busy;
pub mod cost;
mod costly;
pub mod data_files;
mod defaults;
pub mod emulation;
pub mod fault;
pub mod given;
pub mod gradient;
pub(crate) mod head_cost;
pub mod hub;
pub(crate) mod ingredients;
pub mod inputs;
pub mod language;
pub(crate) mod method;
mod new_run;
pub mod node_settings;
pub mod own_rows;
pub mod prepared;
pub(crate) mod program;
pub mod roles;
pub mod run_args;
pub(crate) mod run_data;
pub mod run_file;
#[cfg(feature = "language")]
pub mod scorer;
pub(crate) mod script;
mod spsa;
pub(crate) mod spsa_cost;
pub mod task;
pub mod ticket;
pub(crate) mod topology;
pub(crate) mod worth;
