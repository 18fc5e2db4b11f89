//! This machine's member of a run: its data directory, and the start of its node.
//!
//! The [`builder`] starts a node. Before that, a [`visit`] asks the node that invites.

pub(crate) mod builder;
pub(crate) mod destination;
pub(crate) mod directory;
pub(crate) mod hosts;
pub(crate) mod invitation;
pub(crate) mod next_run;
pub(crate) mod plan;
pub(crate) mod project;
pub(crate) mod replay;
pub(crate) mod rows;
pub(crate) mod settings;
pub(crate) mod tickets;
pub(crate) mod visit;
