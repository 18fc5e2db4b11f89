//! Collects the nodes and edges of a graph, and checks them.

use std::collections::BTreeMap;

use petgraph::graph::{NodeIndex, UnGraph};

use super::error::{EDGES_MAX, NAME_LEN_MAX, NODES_MAX, TopologyError};
use super::topology::{Attributes, Edge, Topology};
use super::warning::Warning;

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
        for label in self.labels.values_mut() {
            *label = label.trim().to_owned();
        }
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

/// The digits of a number that may be in quotes, or written as numpy 2 does it: `np.float64(1.5)`.
pub(crate) fn bare_number(text: &str) -> &str {
    let text = text.trim().trim_matches(['"', '\'']);
    let of_numpy = || text.strip_prefix("np.")?.split_once('(')?.1.strip_suffix(')');
    of_numpy().unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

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
        assert_matches!(error, TopologyError::ConflictingEdge { attribute: "rate", .. });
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
            assert_matches!(error, TopologyError::AttributeRange { .. }, "{bad:?}");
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
