//! Communication graphs: files, families, spectrum and gossip rates.
//!
//! This crate has no files, clocks, threads or global randomness: text and numbers in, text and numbers out.
//!
//! A [`Topology`] comes from a file ([`format::parse`]) or from a family ([`family::generate`]). It is always valid:
//! undirected, simple, with rates in range. The crate computes the following from it:
//!
//! - its shape ([`structure`]);
//! - its spectral numbers, which tell how fast gossip mixes ([`spectrum`]);
//! - the edge rates that need the fewest exchanges ([`rate`]);
//! - a report with all of this ([`report`]);
//! - a picture ([`draw`]);
//! - files in several formats ([`format::write`]).
//!
//! The crate does not know the training protocol. Rates are only numbers here; clocks are elsewhere.

pub mod draw;
pub mod family;
pub mod format;
mod graph;
pub mod name;
mod random;
pub mod rate;
pub mod report;
pub mod spectrum;
pub mod structure;

pub use graph::{
    Attributes, EDGES_MAX, Edge, NAME_LEN_MAX, NODES_MAX, Topology, TopologyBuilder, TopologyError,
    Warning,
};
