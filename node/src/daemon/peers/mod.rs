//! Peers: which ones the node talks to, and what each may cost.

pub(crate) mod address_book;
mod addresses;
pub(crate) mod at_end;
mod bans;
pub(super) mod budget;
pub(crate) mod door;
pub(crate) mod features;
pub(crate) mod friends;
pub(crate) mod graph;
mod heard;
mod hosts;
pub(crate) mod names;
pub(crate) mod other_runs;
mod postponed;
pub(crate) mod presence;
pub(crate) mod private_runs;
mod revocations;
mod state;

pub use state::Peering;
pub(crate) use state::{Peers, Pending, tell_no_hole};
