//! Commands on models and data.

#[cfg(feature = "language")]
pub(crate) mod chat;
pub(crate) mod checkpoint;
pub(crate) mod eval;
pub(crate) mod export;
mod hints;
pub(crate) mod look;
pub(crate) mod models;
pub(crate) mod predict;
mod source;
pub(crate) mod verify;
