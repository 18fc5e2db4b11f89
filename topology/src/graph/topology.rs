//! A graph with named nodes and rated edges.

use std::collections::BTreeMap;

use petgraph::graph::{NodeIndex, UnGraph};

use super::error::TopologyError;

/// An undirected simple graph: at least one node, no self-loop, no parallel edges.
///
/// Nodes are numbered from 0 in the order in which they were added. Messages to users show their names, which are
/// unique. Edges are sorted by their two ends.
#[derive(Debug, Clone)]
pub struct Topology {
    /// Edge `k` of the graph is `edges[k]`.
    pub(super) graph: UnGraph<String, Attributes>,
    /// Sorted by `(a, b)`, `a < b`, no pair twice, attributes within their ranges.
    pub(super) edges: Vec<Edge>,
    /// What the file shows for some nodes besides their names. Labels may repeat.
    pub(super) labels: BTreeMap<usize, String>,
}

/// An edge between the nodes `a < b`, with its known attributes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Edge {
    /// The lower end.
    pub a: usize,
    /// The upper end.
    pub b: usize,
    /// Exchanges per second on this edge; finite and positive.
    pub rate: Option<f64>,
    /// One-way delay in milliseconds; finite and not negative.
    pub latency_ms: Option<f64>,
    /// Fraction of the messages that is lost, from 0 to 1.
    pub loss: Option<f64>,
}

/// The attributes of an edge, as far as they are known. The ranges are those of [`Edge`].
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Attributes {
    /// Exchanges per second.
    pub rate: Option<f64>,
    /// One-way delay in milliseconds.
    pub latency_ms: Option<f64>,
    /// Fraction of the messages that is lost.
    pub loss: Option<f64>,
}

impl Topology {
    /// Number of nodes, at least one.
    pub fn node_count(&self) -> usize {
        self.graph.node_count()
    }

    /// Number of edges.
    pub fn edge_count(&self) -> usize {
        self.edges.len()
    }

    /// The names in node order.
    pub fn names(&self) -> Vec<&str> {
        self.graph.raw_nodes().iter().map(|node| node.weight.as_str()).collect()
    }

    /// The name of node `i`.
    ///
    /// # Panics
    ///
    /// If there is no node `i`.
    pub fn name(&self, i: usize) -> &str {
        &self.graph[NodeIndex::new(i)]
    }

    /// What the graph's file shows for node `i` besides its name, such as a label in DOT.
    pub fn label(&self, i: usize) -> Option<&str> {
        self.labels.get(&i).map(String::as_str)
    }

    /// The same graph without the edges that lose all messages.
    pub fn without_dead_edges(&self) -> Topology {
        let edges = self.edges.iter().copied().filter(|edge| !edge.is_dead()).collect();
        let graph = self.graph.filter_map(
            |_, name| Some(name.clone()),
            |edge, attributes| (!self.edges[edge.index()].is_dead()).then_some(*attributes),
        );
        Topology { graph, edges, labels: self.labels.clone() }
    }

    /// The same graph with a rate for each edge, in the order of [`Topology::edges`].
    ///
    /// # Panics
    ///
    /// If an edge has no rate that is finite and positive.
    pub fn with_rates(&self, rates: &[f64]) -> Topology {
        let mut rated = self.clone();
        for (index, attributes) in rated.graph.edge_weights_mut().enumerate() {
            assert!(rates[index] > 0.0 && rates[index].is_finite());
            attributes.rate = Some(rates[index]);
            rated.edges[index].rate = Some(rates[index]);
        }
        rated
    }

    /// The edges, sorted by `(a, b)` with `a < b`.
    pub fn edges(&self) -> &[Edge] {
        &self.edges
    }

    /// The two ends of each edge, in the order of [`Topology::edges`].
    pub fn ends(&self) -> Vec<(usize, usize)> {
        self.edges.iter().map(|edge| (edge.a, edge.b)).collect()
    }

    /// The neighbors of node `i` in ascending order. Empty if there is no node `i`.
    pub fn neighbors(&self, i: usize) -> Vec<usize> {
        let mut neighbors: Vec<usize> =
            self.graph.neighbors(NodeIndex::new(i)).map(NodeIndex::index).collect();
        neighbors.sort_unstable();
        neighbors
    }

    /// Number of neighbors of node `i`.
    pub fn degree(&self, i: usize) -> usize {
        self.graph.neighbors(NodeIndex::new(i)).count()
    }

    /// Whether every node can be reached from every other.
    pub fn is_connected(&self) -> bool {
        self.require_connected().is_ok()
    }

    /// Checks that every node can be reached from the first.
    ///
    /// # Errors
    ///
    /// [`TopologyError::Disconnected`] with the first node that cannot be reached.
    pub fn require_connected(&self) -> Result<(), TopologyError> {
        let steps = crate::structure::distances(self, 0);
        match steps.iter().position(Option::is_none) {
            None => Ok(()),
            Some(lost) => Err(TopologyError::Disconnected {
                unreachable: self.name(lost).to_owned(),
                from: self.name(0).to_owned(),
                reached: steps.iter().flatten().count(),
                nodes: self.node_count(),
            }),
        }
    }

    /// The underlying petgraph graph. Node weights are the names. Edge `k` is [`Topology::edges`]`[k]`.
    pub fn as_petgraph(&self) -> &UnGraph<String, Attributes> {
        &self.graph
    }

    /// Neighbors and edge numbers of all nodes, each list in ascending order.
    pub(crate) fn adjacency(&self) -> Vec<Vec<(usize, usize)>> {
        let mut lists = vec![Vec::new(); self.node_count()];
        for (k, edge) in self.edges.iter().enumerate() {
            lists[edge.a].push((edge.b, k));
            lists[edge.b].push((edge.a, k));
        }
        lists.iter_mut().for_each(|list| list.sort_unstable());
        lists
    }
}

/// Topologies are equal if they have the same names in the same order and the same edges.
impl PartialEq for Topology {
    fn eq(&self, other: &Self) -> bool {
        self.edges == other.edges && self.names() == other.names()
    }
}

impl Edge {
    /// Whether it loses all messages, so that it joins nothing.
    pub fn is_dead(&self) -> bool {
        self.loss == Some(1.0)
    }

    /// The attributes of the edge, without its ends.
    pub fn attributes(&self) -> Attributes {
        Attributes { rate: self.rate, latency_ms: self.latency_ms, loss: self.loss }
    }
}

impl Attributes {
    /// Whether no attribute is known.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The known attributes, with the names that they have in every file format.
    pub fn known(&self) -> impl Iterator<Item = (&'static str, f64)> {
        [("rate", self.rate), ("latency_ms", self.latency_ms), ("loss", self.loss)]
            .into_iter()
            .filter_map(|(name, value)| value.map(|value| (name, value)))
    }

    /// The field with this name. `None` if no attribute has this name.
    pub(crate) fn field(&mut self, name: &str) -> Option<&mut Option<f64>> {
        match name {
            "rate" => Some(&mut self.rate),
            "latency_ms" => Some(&mut self.latency_ms),
            "loss" => Some(&mut self.loss),
            _ => None,
        }
    }
}
