//! A deterministic discrete-event network that drives the daemon's own protocol, with real models.

pub mod bookkeeper;
#[cfg(test)]
mod bowl;
pub mod clusters;
pub mod link;
pub mod network;
pub mod presence;
pub mod scripts;
pub mod trainer;
