//! Commands that start, inspect and stop nodes.

pub(crate) mod doctor;
pub(crate) mod fault;
pub(crate) mod id;
pub(crate) mod leave;
pub(crate) mod list;
pub(crate) mod peers;
pub(crate) mod relay;
pub(crate) mod resume;
pub(crate) mod revoke;
#[cfg(unix)]
pub(crate) mod service;
pub(crate) mod start;
pub(crate) mod status;
pub(crate) mod stop;
pub(crate) mod watch;
