//! What was repaired or guessed in a graph.

use thiserror::Error;

/// Something about a graph that was repaired or guessed, and that the user should know.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Warning {
    /// Some edges were listed more than once and were merged.
    #[error("{}", merged_edges(*.count, .a, .b))]
    MergedEdges {
        /// Number of superfluous edges.
        count: usize,
        /// One end of the first such edge.
        a: String,
        /// Its other end.
        b: String,
    },
    /// A weight or a bare number at an edge was read as its rate.
    #[error(
        "weights or bare numbers at the edges were read as rates in exchanges a second; if they are \
         delays or losses, call them latency_ms or loss, which a matrix does in its corner"
    )]
    NumbersReadAsRates,
    /// A number such as `1.250` has two meanings, and nothing in its file decides.
    #[error("the mark in {0} was read as a decimal one; if it separates thousands, leave it out")]
    OpenDecimalMark(String),
    /// Edges join nodes to themselves.
    #[error(
        "self-loops are left out, such as that of {node:?}: a node exchanges nothing with itself"
    )]
    SelfLoops {
        /// The first such node.
        node: String,
    },
    /// Edges have a loss of 1.
    #[error(
        "edges with a loss of 1 lose all messages, so they join nothing ({count} in all, the first is \
         {a:?} – {b:?}); for 1 %, write 0.01"
    )]
    DeadEdges {
        /// Their number.
        count: usize,
        /// One end of the first such edge.
        a: String,
        /// Its other end.
        b: String,
    },
    /// The weight of an edge cannot be a rate, so no weight is used.
    #[error(
        "the weights of the edges are not read as rates: that of {a:?} – {b:?} is not one number above 0"
    )]
    WeightsIgnored {
        /// One end of the first such edge.
        a: String,
        /// Its other end.
        b: String,
    },
    /// Edges have numbers under names that mean nothing here, such as `delay`.
    #[error("these attributes of edges have no effect: {}; only rate, latency_ms and loss do", .0.join(", "))]
    UnknownAttributes(Vec<String>),
    /// A matrix has numbers on its diagonal, as a mixing matrix has.
    #[error("the diagonal of the matrix is left out: a node exchanges nothing with itself")]
    DiagonalIgnored,
    /// The labels of the nodes cannot be their names, so their numbers are.
    #[error(
        "nodes are named by their numbers: the label of node {node} is repeated or cannot be a name"
    )]
    LabelsIgnored {
        /// The first node whose label is repeated or cannot be a name.
        node: String,
    },
    /// The header of an edge list counts more nodes than its edges name.
    #[error(
        "the header counts {declared} nodes, but only {found} have an edge; the others are left out"
    )]
    UnlistedNodes {
        /// The number in the header.
        declared: usize,
        /// The number of nodes that were read.
        found: usize,
    },
    /// The first line of an edge list joins two nodes that have no other edge. It may be a header.
    #[error(
        "the first line was read as an edge, but {a:?} and {b:?} occur nowhere else; if it is a header, begin it with #"
    )]
    PossibleHeader {
        /// The first word of the line.
        a: String,
        /// The second word.
        b: String,
    },
}

fn merged_edges(count: usize, a: &str, b: &str) -> String {
    match count {
        1 => format!("the edge {a:?} – {b:?} is listed twice; the two are one edge here"),
        _ => format!(
            "{count} edges are listed again, the first is {a:?} – {b:?}; repeated and reversed \
             edges are one edge here"
        ),
    }
}
