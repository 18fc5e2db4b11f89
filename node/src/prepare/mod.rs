//! Makes a run ready to start: a new one from its description (`new_run`), or one that exists from its file (`existing`).
//!
//! Both give a [`Prepared`](prepared::Prepared). Each kind of model has a file: `black_box`, `language`, `loss`,
//! `program` and `script`. `defaults`, `method`, `spsa` and `costly` choose what a description leaves open.
//! `successor` makes a run that goes on from another one. `released` has the ways in which earlier
//! releases have read data.

mod black_box;
mod costly;
mod defaults;
mod existing;
mod from_model;
pub mod lab;
pub mod language;
pub(crate) mod loss;
mod memory;
pub(crate) mod method;
mod new_run;
pub mod own_rows;
pub mod prepared;
pub(crate) mod program;
pub(crate) mod released;
pub(crate) mod run_data;
pub(crate) mod script;
mod spsa;
pub(crate) mod spsa_cost;
pub(crate) mod successor;
mod successor_graph;
pub mod task;
