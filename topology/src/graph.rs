//! The graph itself: an undirected simple graph with named nodes and rated edges. Every file reader and every family
//! creates it with the builder in this module.
//!
//! All rules for a topology are checked here, so every [`Topology`] is valid. A topology may be disconnected, because a
//! user may want to look at such a graph. [`Topology::require_connected`] checks this separately.

use std::collections::BTreeMap;

use petgraph::graph::{NodeIndex, UnGraph};
use thiserror::Error;

/// An undirected simple graph: at least one node, no self-loop, no parallel edges.
///
/// Nodes are numbered from 0 in the order in which they were added. Messages to users show their names, which are
/// unique. Edges are sorted by their two ends.
#[derive(Debug, Clone)]
pub struct Topology {
    /// Edge `k` of the graph is `edges[k]`.
    graph: UnGraph<String, Attributes>,
    /// Sorted by `(a, b)`, `a < b`, no pair twice, attributes within their ranges.
    edges: Vec<Edge>,
    /// What the file shows for some nodes besides their names. Labels may repeat.
    labels: BTreeMap<usize, String>,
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
    /// A topology of nodes named by their numbers and edges without attributes.
    ///
    /// # Errors
    ///
    /// If an edge or a bound breaks a rule of [`TopologyBuilder`].
    ///
    /// ```
    /// let square =
    ///     rumormill_topology::Topology::from_edges(4, [(0, 1), (1, 2), (2, 3), (3, 0)]).unwrap();
    /// assert_eq!(square.neighbors(0), [1, 3]);
    /// ```
    pub fn from_edges(
        nodes: usize,
        edges: impl IntoIterator<Item = (usize, usize)>,
    ) -> Result<Self, TopologyError> {
        let mut builder = TopologyBuilder::numbered(nodes)?;
        for (a, b) in edges {
            builder.add_edge(a, b, Attributes::default())?;
        }
        builder.finish().map(|(topology, _)| topology)
    }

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

/// Collects nodes and edges in any order and checks each one when it is added.
///
/// Names are unique, not empty, free of control characters, and at most [`NAME_LEN_MAX`] bytes long. Self-loops are
/// left out, with a warning. An edge may be added twice, in either direction. The two are merged, with a warning. If both have the same
/// attribute, its values must agree. The graph has at most [`NODES_MAX`] nodes and [`EDGES_MAX`] edges.
#[derive(Debug, Default)]
pub struct TopologyBuilder {
    names: Vec<String>,
    indices: BTreeMap<String, usize>,
    edges: BTreeMap<(usize, usize), Attributes>,
    merged: Option<Merged>,
    /// The first node that was joined to itself.
    looped: Option<usize>,
    /// See [`Topology::label`].
    pub(crate) labels: BTreeMap<usize, String>,
    /// Whether a reader took a bare number at an edge as its rate. The user is then warned.
    pub(crate) has_bare_rates: bool,
    /// They become the rates of edges that have none.
    pub(crate) weights: Weights,
    /// What a reader has guessed or left out.
    pub(crate) warnings: Vec<Warning>,
}

/// The attribute `weight` of edges, by their ends. A weight that cannot be a rate is `None`.
#[derive(Debug, Default)]
pub(crate) struct Weights(BTreeMap<(usize, usize), Option<f64>>);

impl Weights {
    /// Reads a weight as a file has it. Text that is no number gives NaN.
    pub(crate) fn number(text: &str) -> f64 {
        bare_number(text).parse().unwrap_or(f64::NAN)
    }

    /// Notes the weight of an edge that was added, if it has one. The weights of a repeated edge must agree.
    pub(crate) fn note(&mut self, a: usize, b: usize, weight: Option<f64>) {
        let Some(weight) = weight else { return };
        let rate = Some(weight).filter(|weight| weight.is_finite() && *weight > 0.0);
        let known = self.0.entry((a.min(b), a.max(b))).or_insert(rate);
        if *known != rate {
            *known = None;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[derive(Debug)]
struct Merged {
    first: (usize, usize),
    count: usize,
}

impl TopologyBuilder {
    /// A graph without nodes.
    pub fn new() -> Self {
        Self::default()
    }

    /// A graph with `nodes` nodes named "0", "1", … and without edges.
    ///
    /// # Errors
    ///
    /// [`TopologyError::TooManyNodes`].
    pub fn numbered(nodes: usize) -> Result<Self, TopologyError> {
        if nodes > NODES_MAX {
            return Err(TopologyError::TooManyNodes);
        }
        let mut builder = Self::new();
        for i in 0..nodes {
            builder.add_node(&i.to_string())?;
        }
        Ok(builder)
    }

    /// Number of nodes that were added so far.
    pub fn node_count(&self) -> usize {
        self.names.len()
    }

    /// The name of node `i`, if it exists.
    pub fn name(&self, i: usize) -> Option<&str> {
        self.names.get(i).map(String::as_str)
    }

    /// The number of the node with this name, if it exists.
    pub fn node(&self, name: &str) -> Option<usize> {
        self.indices.get(name).copied()
    }

    /// Adds a node and returns its number.
    ///
    /// # Errors
    ///
    /// If the name is empty, too long, taken, or contains a control character, or if there are too many nodes. The
    /// builder is then unchanged.
    pub fn add_node(&mut self, name: &str) -> Result<usize, TopologyError> {
        if name.is_empty() {
            return Err(TopologyError::EmptyName { index: self.names.len() });
        }
        if name.len() > NAME_LEN_MAX {
            return Err(TopologyError::LongName { len: name.len() });
        }
        if let Some(character) = name.chars().find(|&c| is_unspeakable(c)) {
            return Err(TopologyError::NameCharacter { name: name.to_owned(), character });
        }
        if self.indices.contains_key(name) {
            return Err(TopologyError::DuplicateNode { name: name.to_owned() });
        }
        if self.names.len() == NODES_MAX {
            return Err(TopologyError::TooManyNodes);
        }
        let index = self.names.len();
        self.names.push(name.to_owned());
        self.indices.insert(name.to_owned(), index);
        Ok(index)
    }

    /// The node with this name. Adds it if it is new.
    ///
    /// # Errors
    ///
    /// As [`TopologyBuilder::add_node`].
    pub fn node_or_add(&mut self, name: &str) -> Result<usize, TopologyError> {
        match self.node(name) {
            Some(index) => Ok(index),
            None => self.add_node(name),
        }
    }

    /// Joins two nodes.
    ///
    /// # Errors
    ///
    /// If a node does not exist, an attribute is out of range or differs from that of the same
    /// edge earlier, or there are too many edges. The builder is then unchanged.
    pub fn add_edge(
        &mut self,
        from: usize,
        to: usize,
        attributes: Attributes,
    ) -> Result<(), TopologyError> {
        let name = |i: usize| {
            self.names
                .get(i)
                .ok_or(TopologyError::UnknownIndex { index: i, nodes: self.names.len() })
        };
        let (name_from, name_to) = (name(from)?, name(to)?);
        if from == to {
            self.looped.get_or_insert(from);
            return Ok(());
        }
        check_attributes(name_from, name_to, attributes)?;
        let ends = (from.min(to), from.max(to));
        let attributes = match self.edges.get(&ends) {
            None if self.edges.len() == EDGES_MAX => {
                return Err(TopologyError::TooManyEdges);
            }
            None => attributes,
            Some(earlier) => {
                let merged = merge(name_from, name_to, *earlier, attributes)?;
                self.merged.get_or_insert(Merged { first: ends, count: 0 }).count += 1;
                merged
            }
        };
        self.edges.insert(ends, attributes);
        Ok(())
    }

    /// Whether these nodes are joined.
    pub(crate) fn has_edge(&self, a: usize, b: usize) -> bool {
        self.edges.contains_key(&(a.min(b), a.max(b)))
    }

    /// Names the nodes by their labels, one for each. If a label is repeated or cannot be a name, all names stay, with a
    /// warning.
    pub(crate) fn name_by(&mut self, labels: &[String]) {
        assert_eq!(labels.len(), self.names.len());
        let mut named = Self::new();
        match labels.iter().position(|label| named.add_node(label).is_err()) {
            None => (self.names, self.indices) = (named.names, named.indices),
            Some(i) => {
                self.warnings.push(Warning::LabelsIgnored { node: self.names[i].clone() });
                self.labels.extend(labels.iter().cloned().enumerate());
            }
        }
    }

    /// Gives each edge without a rate its weight as rate. If one of these weights cannot be a rate, they mean something
    /// else, and none is used.
    fn take_weights_as_rates(&mut self) {
        let Weights(mut weights) = std::mem::take(&mut self.weights);
        weights.retain(|ends, _| self.edges.get(ends).is_some_and(|edge| edge.rate.is_none()));
        if let Some((&(a, b), _)) = weights.iter().find(|(_, rate)| rate.is_none()) {
            let (a, b) = (self.names[a].clone(), self.names[b].clone());
            self.warnings.push(Warning::WeightsIgnored { a, b });
            return;
        }
        self.has_bare_rates |= !weights.is_empty();
        for (ends, rate) in weights {
            self.edges.entry(ends).or_default().rate = rate;
        }
    }

    /// The finished topology, and warnings for the user about how it was made.
    ///
    /// # Errors
    ///
    /// [`TopologyError::Empty`] if no node was added.
    pub fn finish(mut self) -> Result<(Topology, Vec<Warning>), TopologyError> {
        if self.names.is_empty() {
            return Err(TopologyError::Empty);
        }
        self.take_weights_as_rates();
        let merged = self.merged.map(|Merged { first: (a, b), count }| Warning::MergedEdges {
            count,
            a: self.names[a].clone(),
            b: self.names[b].clone(),
        });
        let guessed = self.has_bare_rates.then_some(Warning::NumbersReadAsRates);
        let looped = self.looped.map(|node| Warning::SelfLoops { node: self.names[node].clone() });
        let mut dead = self.edges.iter().filter(|(_, attributes)| attributes.loss == Some(1.0));
        let dead = dead.next().map(|(&(a, b), _)| Warning::DeadEdges {
            count: 1 + dead.count(),
            a: self.names[a].clone(),
            b: self.names[b].clone(),
        });
        let warnings = [merged, guessed, looped, dead].into_iter().flatten();
        let warnings = warnings.chain(self.warnings).collect();
        self.labels.retain(|node, label| *label != self.names[*node]);
        let mut graph = UnGraph::with_capacity(self.names.len(), self.edges.len());
        for name in self.names {
            graph.add_node(name);
        }
        let mut edges = Vec::with_capacity(self.edges.len());
        for ((a, b), attributes) in self.edges {
            graph.add_edge(NodeIndex::new(a), NodeIndex::new(b), attributes);
            let Attributes { rate, latency_ms, loss } = attributes;
            edges.push(Edge { a, b, rate, latency_ms, loss });
        }
        Ok((Topology { graph, edges, labels: self.labels }, warnings))
    }
}

/// Whether a file format may be unable to store this character: control characters, and the two code points that XML
/// forbids.
fn is_unspeakable(c: char) -> bool {
    c.is_control() || c == '\u{FFFE}' || c == '\u{FFFF}'
}

fn check_attributes(a: &str, b: &str, attributes: Attributes) -> Result<(), TopologyError> {
    let out_of_range = |attribute, value, expected| {
        Err(TopologyError::AttributeRange {
            a: a.to_owned(),
            b: b.to_owned(),
            attribute,
            value,
            expected,
        })
    };
    match attributes {
        Attributes { rate: Some(rate), .. } if !(rate.is_finite() && rate > 0.0) => {
            out_of_range("rate", rate, "a finite number above 0, in exchanges a second")
        }
        Attributes { latency_ms: Some(latency), .. }
            if !(latency.is_finite() && latency >= 0.0) =>
        {
            out_of_range("latency_ms", latency, "a finite number of milliseconds, 0 or more")
        }
        Attributes { loss: Some(loss), .. } if !(0.0..=1.0).contains(&loss) => {
            out_of_range("loss", loss, "a probability from 0 to 1")
        }
        _ => Ok(()),
    }
}

fn merge(
    a: &str,
    b: &str,
    earlier: Attributes,
    later: Attributes,
) -> Result<Attributes, TopologyError> {
    let pick = |attribute, first: Option<f64>, second: Option<f64>| match (first, second) {
        (Some(first), Some(second)) if first != second => Err(TopologyError::ConflictingEdge {
            a: a.to_owned(),
            b: b.to_owned(),
            attribute,
            first,
            second,
        }),
        _ => Ok(first.or(second)),
    };
    Ok(Attributes {
        rate: pick("rate", earlier.rate, later.rate)?,
        latency_ms: pick("latency_ms", earlier.latency_ms, later.latency_ms)?,
        loss: pick("loss", earlier.loss, later.loss)?,
    })
}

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

/// The digits of a number that may be in quotes, or written as numpy 2 does it: `np.float64(1.5)`.
pub(crate) fn bare_number(text: &str) -> &str {
    let text = text.trim().trim_matches(['"', '\'']);
    let of_numpy = || text.strip_prefix("np.")?.split_once('(')?.1.strip_suffix(')');
    of_numpy().unwrap_or(text)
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

#[cfg(test)]
mod tests {
    use super::*;

    fn rated(rate: f64) -> Attributes {
        Attributes { rate: Some(rate), ..Attributes::default() }
    }

    #[test]
    fn edges_are_sorted_and_low_end_first() {
        let topology = Topology::from_edges(4, [(3, 2), (1, 0), (2, 0)]).unwrap();
        assert_eq!(topology.ends(), [(0, 1), (0, 2), (2, 3)]);
        assert_eq!(topology.neighbors(2), [0, 3]);
        assert_eq!(topology.degree(2), 2);
    }

    #[test]
    fn self_loop_is_left_out() {
        assert_eq!(Topology::from_edges(2, [(1, 1), (0, 1)]).unwrap().ends(), [(0, 1)]);
    }

    #[test]
    fn reversed_duplicate_merges_with_a_warning() {
        let mut builder = TopologyBuilder::numbered(2).unwrap();
        builder.add_edge(0, 1, rated(2.0)).unwrap();
        builder.add_edge(1, 0, Attributes { loss: Some(0.1), ..rated(2.0) }).unwrap();
        let (topology, warnings) = builder.finish().unwrap();
        assert_eq!(
            topology.edges(),
            [Edge { a: 0, b: 1, rate: Some(2.0), latency_ms: None, loss: Some(0.1) }]
        );
        assert_eq!(warnings.len(), 1);
    }

    #[test]
    fn conflicting_duplicate_is_refused_and_leaves_the_edge() {
        let mut builder = TopologyBuilder::numbered(2).unwrap();
        builder.add_edge(0, 1, rated(2.0)).unwrap();
        let error = builder.add_edge(1, 0, rated(3.0)).unwrap_err();
        assert!(matches!(error, TopologyError::ConflictingEdge { attribute: "rate", .. }));
        assert_eq!(builder.finish().unwrap().0.edges()[0].rate, Some(2.0));
    }

    #[test]
    fn attributes_out_of_range_are_refused() {
        let mut builder = TopologyBuilder::numbered(2).unwrap();
        for bad in [
            rated(f64::NAN),
            rated(0.0),
            rated(f64::INFINITY),
            Attributes { latency_ms: Some(-1.0), ..Attributes::default() },
            Attributes { loss: Some(1.5), ..Attributes::default() },
            Attributes { loss: Some(f64::NAN), ..Attributes::default() },
        ] {
            let error = builder.add_edge(0, 1, bad).unwrap_err();
            assert!(matches!(error, TopologyError::AttributeRange { .. }), "{bad:?}");
        }
    }

    #[test]
    fn names_are_checked() {
        let mut builder = TopologyBuilder::new();
        builder.add_node("a").unwrap();
        for bad in ["", "a", "b\n", &"x".repeat(NAME_LEN_MAX + 1)] {
            builder.add_node(bad).unwrap_err();
        }
        assert_eq!(builder.node_count(), 1);
    }

    #[test]
    fn disconnected_graph_names_an_unreachable_node() {
        let topology = Topology::from_edges(4, [(0, 1), (2, 3)]).unwrap();
        let error = topology.require_connected().unwrap_err();
        assert_eq!(
            error,
            TopologyError::Disconnected {
                unreachable: "2".into(),
                from: "0".into(),
                reached: 2,
                nodes: 4
            }
        );
    }

    #[test]
    fn too_many_nodes_are_refused_before_they_are_made() {
        let error = TopologyBuilder::numbered(usize::MAX).unwrap_err();
        assert_eq!(error, TopologyError::TooManyNodes);
    }
}
