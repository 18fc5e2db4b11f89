//! What a node tells its user: status, web page, metrics and its summary.

pub mod api;
pub mod classes;
pub mod control;
pub(crate) mod curve;
pub mod defense;
mod events;
mod facts;
pub mod findings;
pub mod history;
pub mod members;
pub mod metrics;
pub mod page;
pub(crate) mod speed;
pub(crate) mod standstill;
pub(crate) mod status;
pub mod status_report;
pub mod summary;
pub(crate) mod tensorboard;
pub(crate) mod terminal;
pub mod treatment;
mod uncounted;
pub mod view;
pub mod waiting;
