//! What a node tells its user: status, web page, metrics and its summary.

pub mod api;
#[cfg(feature = "cli")]
pub mod chart;
pub mod classes;
pub mod control;
#[cfg(feature = "cli")]
pub(crate) mod curve;
pub mod defense;
mod events;
mod facts;
pub mod findings;
pub mod history;
pub(crate) mod inspector;
mod lag;
pub(crate) mod left_out;
pub(crate) mod measure;
pub mod members;
#[cfg(feature = "cli")]
pub mod metrics;
#[cfg(feature = "cli")]
pub mod page;
pub mod point;
pub mod reports;
pub mod sample;
pub(crate) mod speed;
pub(crate) mod standstill;
pub mod status;
pub mod status_report;
pub mod steps;
pub mod summary;
pub(crate) mod tensorboard;
#[cfg(feature = "cli")]
pub(crate) mod terminal;
pub mod treatment;
mod uncounted;
pub mod view;
pub mod wait;
