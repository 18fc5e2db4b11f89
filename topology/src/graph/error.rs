//! Why a graph is refused, and the limits of graphs.

use thiserror::Error;

/// Why a graph cannot be a topology.
#[derive(Debug, Clone, PartialEq, Error)]
pub enum TopologyError {
    /// The graph has no nodes.
    #[error("no nodes: a topology needs at least one")]
    Empty,
    /// The graph has more than [`NODES_MAX`] nodes.
    #[error("more than {NODES_MAX} nodes; split the network or keep only the part you run")]
    TooManyNodes,
    /// The graph has more than [`EDGES_MAX`] edges.
    #[error("more than {EDGES_MAX} edges; choose a sparser graph")]
    TooManyEdges,
    /// A node has no name.
    #[error("node {index} (counted from 0) has an empty name; give every node a name")]
    EmptyName {
        /// The node's number.
        index: usize,
    },
    /// A name is longer than [`NAME_LEN_MAX`].
    #[error("a node name of {len} bytes; at most {NAME_LEN_MAX} are allowed, shorten it")]
    LongName {
        /// Length of the name in bytes.
        len: usize,
    },
    /// A name contains a control character.
    #[error("node name {name:?} holds {character:?}; remove control characters from names")]
    NameCharacter {
        /// The name.
        name: String,
        /// The first such character.
        character: char,
    },
    /// Two nodes have the same name.
    #[error("two nodes are named {name:?}; names must be unique")]
    DuplicateNode {
        /// The name.
        name: String,
    },
    /// An edge refers to a node number that does not exist.
    #[error("an edge names node {index}, but the {nodes} nodes are numbered from 0")]
    UnknownIndex {
        /// The number in the edge.
        index: usize,
        /// Number of nodes.
        nodes: usize,
    },
    /// An edge refers to a node name that does not exist.
    #[error("an edge names node {name:?}, which is not among the nodes; add it or correct it")]
    UnknownNode {
        /// The name in the edge.
        name: String,
    },
    /// The same edge was listed twice with different values.
    #[error(
        "edge {a:?} – {b:?} is listed twice with different {attribute}: {first} and {second}; \
         keep one"
    )]
    ConflictingEdge {
        /// One end.
        a: String,
        /// The other end.
        b: String,
        /// The attribute that differs.
        attribute: &'static str,
        /// Its value at the first mention.
        first: f64,
        /// Its value at the later mention.
        second: f64,
    },
    /// A rate, latency or loss is out of range.
    #[error("edge {a:?} – {b:?} has {attribute} {value}; expected {expected}")]
    AttributeRange {
        /// One end.
        a: String,
        /// The other end.
        b: String,
        /// The attribute.
        attribute: &'static str,
        /// The value.
        value: f64,
        /// The allowed range.
        expected: &'static str,
    },
    /// The graph is not connected.
    #[error(
        "the graph is not connected: node {unreachable:?} cannot be reached from {from:?} \
         ({reached} of {nodes} nodes can); add an edge or remove the node"
    )]
    Disconnected {
        /// A node that cannot be reached.
        unreachable: String,
        /// The node from which it cannot be reached.
        from: String,
        /// Number of nodes that can be reached, including `from`.
        reached: usize,
        /// Number of nodes in the graph.
        nodes: usize,
    },
}

/// Maximum number of nodes: ten times the largest network for which spectral numbers are guaranteed.
pub const NODES_MAX: usize = 100_000;
/// Maximum number of edges: a mean degree of 100 with the maximum number of nodes.
pub const EDGES_MAX: usize = 5_000_000;
/// Maximum length of a node name in bytes. A multiaddress with peer id and relay fits.
pub const NAME_LEN_MAX: usize = 256;
