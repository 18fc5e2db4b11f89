//! The graph itself: an undirected simple graph with named nodes and rated edges. Every file reader and every family
//! creates it with the builder in this module.
//!
//! All rules for a topology are checked here, so every [`Topology`] is valid. A topology may be disconnected, because a
//! user may want to look at such a graph. [`Topology::require_connected`] checks this separately.

mod builder;
mod error;
mod topology;
mod warning;

pub use builder::TopologyBuilder;
pub(crate) use builder::{Weights, bare_number};
pub use error::{EDGES_MAX, NAME_LEN_MAX, NODES_MAX, TopologyError};
pub use topology::{Attributes, Edge, Topology};
pub use warning::Warning;
