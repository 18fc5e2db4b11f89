//! Nodes in separate processes: they join, lie, crash and lose their links.

mod admission;
pub(crate) mod daemon;
mod ending;
pub(crate) mod fault;
mod graph;
mod hosts;
mod kubo;
pub(crate) mod limits;
pub(crate) mod members;
pub(crate) mod namespaces;
pub(crate) mod own_rows;
mod privacy;
mod public;
pub(crate) mod safety;
mod sites;
pub(crate) mod sparse;
mod successors;
pub(crate) mod trouble;
