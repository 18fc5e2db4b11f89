//! A deterministic discrete-event network that drives the daemon's own protocol, with real models.

pub mod bookkeeper;
pub mod link;
pub mod network;
pub mod trainer;
