//! Nodes in separate processes: they join, lie, crash and lose their links.

pub(crate) mod daemon;
pub(crate) mod fault;
pub(crate) mod hosts;
pub(crate) mod limits;
pub(crate) mod members;
pub(crate) mod own_rows;
pub(crate) mod safety;
pub(crate) mod sparse;
pub(crate) mod trouble;
