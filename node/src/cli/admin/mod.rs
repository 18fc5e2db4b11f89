//! Commands that start, inspect and stop nodes.

pub(crate) mod doctor;
pub(crate) mod relay;
#[cfg(unix)]
pub(crate) mod service;
pub(crate) mod start;
pub(crate) mod status;
