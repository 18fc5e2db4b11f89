//! Serde JSON of a petgraph `Graph`, `StableGraph` or `GraphMap`: the crate's main format.
//!
//! `{"nodes": […], "node_holes": […], "edge_property": "undirected", "edges": [[a, b, weight]]}`.
//!
//! - A node weight is a name, a number, an object with `id`, `name` or `label`, or null. With null or another
//!   object, the node's number is its name. If names are repeated, as roles are, all nodes are named by their numbers.
//!   A further text in a weight, as in `{"Host": "oslo"}`, is the node's label.
//! - An edge weight is null, a number (the rate), or a struct with attributes, which may lie within enums and tuples.
//! - A `StableGraph` lists the numbers of removed nodes in `node_holes`. Its removed edges are null.
//! - Text that is written by hand needs only `nodes` and `edges`.

use serde_json::value::RawValue;

use super::json::{leaves, members_of, quote};
use super::{ParseError, Parsed, Source};
use crate::graph::{Attributes, Topology, TopologyBuilder, TopologyError};

pub(super) fn read(source: &Source<'_>) -> Result<Parsed, ParseError> {
    let root = source.json_root()?;
    match root.get("edge_property").map(|raw| raw.get()) {
        None | Some("\"undirected\"") => {}
        Some(raw @ "\"directed\"") => return Err(source.directed(source.offset_of(raw))),
        Some(raw) => {
            return Err(source.expected(source.offset_of(raw), "edge_property \"undirected\""));
        }
    }
    let nodes = source.json_nodes(&root)?;
    let holes = match root.get("node_holes") {
        Some(holes) => read_holes(source, holes, nodes.len())?,
        None => Vec::new(),
    };

    let mut builder = TopologyBuilder::new();
    // Maps each place in the file, including holes, to a node number; `None` for a hole.
    let mut numbers = Vec::with_capacity(nodes.len() + holes.len());
    let mut labels = Vec::with_capacity(nodes.len());
    let mut holes = holes.into_iter().peekable();
    for raw in nodes {
        while holes.next_if_eq(&numbers.len()).is_some() {
            numbers.push(None);
        }
        let offset = source.offset_of(raw.get());
        let place = numbers.len().to_string();
        let node = builder.add_node(&place).map_err(|error| source.refuse(offset, error))?;
        numbers.push(Some(node));
        let name = read_name(source, raw)?.unwrap_or(place);
        builder.labels.extend(read_label(raw, &name).map(|label| (node, label)));
        labels.push(name);
    }
    builder.name_by(&labels);

    let edges = root.get("edges").map(|edges| source.json_elements(edges)).transpose()?;
    for raw in edges.unwrap_or_default().into_iter().filter(|raw| raw.get() != "null") {
        let offset = source.offset_of(raw.get());
        let parts = source.json_elements(raw)?;
        let (&[a, b] | &[a, b, _]) = parts.as_slice() else {
            return Err(source.expected(offset, "an edge [node, node, weight]"));
        };
        let number = |raw: &RawValue, index: usize| {
            numbers.get(index).copied().flatten().ok_or_else(|| {
                let unknown = TopologyError::UnknownIndex { index, nodes: numbers.len() };
                source.refuse(source.offset_of(raw.get()), unknown)
            })
        };
        let a = number(a, source.json_index(a)?)?;
        let b = number(b, source.json_index(b)?)?;
        let (attributes, weight) = match parts.get(2) {
            Some(weight) => source.json_weight(weight)?,
            None => (Attributes::default(), None),
        };
        builder.add_edge(a, b, attributes).map_err(|error| source.refuse(offset, error))?;
        builder.weights.note(a, b, weight);
    }
    source.finish(builder)
}

/// The places of removed nodes, in ascending order.
fn read_holes<'a>(
    source: &Source<'a>,
    raw: &'a RawValue,
    nodes: usize,
) -> Result<Vec<usize>, ParseError> {
    let elements = source.json_elements(raw)?;
    let places = nodes + elements.len();
    let mut holes = Vec::with_capacity(elements.len());
    for element in elements {
        let hole = source.json_index(element)?;
        if hole >= places {
            let offset = source.offset_of(element.get());
            return Err(
                source.expected(offset, format!("the number of a removed node below {places}"))
            );
        }
        holes.push(hole);
    }
    holes.sort_unstable();
    holes.dedup();
    Ok(holes)
}

fn read_name<'a>(source: &Source<'a>, raw: &'a RawValue) -> Result<Option<String>, ParseError> {
    if !raw.get().starts_with('{') {
        return source.json_name(raw);
    }
    let members = source.json_members(raw)?;
    match ["id", "name", "label"].iter().find_map(|&key| members.get(key)) {
        Some(name) if !name.get().starts_with('{') => source.json_name(name),
        _ => Ok(None),
    }
}

/// A text in a node's weight besides its `name`: one that is called a name or a label, or else the first.
fn read_label(raw: &RawValue, name: &str) -> Option<String> {
    let texts = leaves("", raw).into_iter().filter_map(|leaf| {
        let text: String = serde_json::from_str(leaf.text).ok()?;
        let is_called = leaf.path.ends_with("name") || leaf.path.ends_with("label");
        (text != name).then_some((is_called, text))
    });
    texts.min_by_key(|(is_called, _)| !is_called).map(|(_, text)| text)
}

pub(super) fn write<'a>(topology: &Topology, label: impl Fn(usize) -> Option<&'a str>) -> String {
    let node = |(node, name)| match label(node) {
        Some(label) => format!("{{\"name\":{},\"label\":{}}}", quote(name), quote(label)),
        None => quote(name),
    };
    let nodes: Vec<_> = topology.names().into_iter().enumerate().map(node).collect();
    let edges: Vec<_> = topology
        .edges()
        .iter()
        .map(|edge| match edge.attributes() {
            known if known.is_empty() => format!("[{},{},null]", edge.a, edge.b),
            known => format!("[{},{},{{{}}}]", edge.a, edge.b, members_of(known)),
        })
        .collect();
    format!(
        "{{\n\"nodes\":[{}],\n\"node_holes\":[],\n\"edge_property\":\"undirected\",\n\
         \"edges\":[\n{}\n]}}\n",
        nodes.join(","),
        edges.join(",\n")
    )
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use petgraph::graph::UnGraph;
    use petgraph::graphmap::UnGraphMap;
    use petgraph::prelude::{DiGraph, StableUnGraph};

    use super::super::{Format, ParseError, Position, parse};
    use super::*;

    fn read(content: &str) -> Result<Parsed, ParseError> {
        parse(content, Some(Format::PetgraphJson))
    }

    #[test]
    fn petgraph_reads_what_is_written() {
        let text = write(&Topology::from_edges(3, [(0, 1), (1, 2)]).unwrap(), |_| None);
        let graph: UnGraph<String, Option<Attributes2>> = serde_json::from_str(&text).unwrap();
        assert_eq!((graph.node_count(), graph.edge_count()), (3, 2));
    }

    #[derive(serde::Deserialize)]
    struct Attributes2 {}

    #[test]
    fn graph_with_numbers_as_weights_gives_rates_and_a_warning() {
        let mut graph = UnGraph::<&str, f32>::new_undirected();
        let (a, b) = (graph.add_node("a"), graph.add_node("b"));
        graph.add_edge(a, b, 0.5);
        let parsed = read(&serde_json::to_string(&graph).unwrap()).unwrap();
        assert_eq!(parsed.topology.names(), ["a", "b"]);
        assert_eq!(parsed.topology.edges()[0].rate, Some(0.5));
        assert_eq!(parsed.warnings, [crate::graph::Warning::NumbersReadAsRates]);
    }

    #[test]
    fn stable_graph_with_holes_is_read() {
        let mut graph = StableUnGraph::<(), ()>::default();
        let nodes: Vec<_> = (0..5).map(|_| graph.add_node(())).collect();
        for (a, b) in [(0, 1), (1, 2), (2, 3), (3, 4), (4, 1)] {
            graph.add_edge(nodes[a], nodes[b], ());
        }
        graph.remove_node(nodes[0]);
        graph.remove_node(nodes[3]);
        let parsed = read(&serde_json::to_string(&graph).unwrap()).unwrap();
        assert_eq!(parsed.topology.names(), ["1", "2", "4"]);
        assert_eq!(parsed.topology.ends(), [(0, 1), (0, 2)]);
    }

    #[test]
    fn graph_map_names_nodes_by_their_values() {
        let graph = UnGraphMap::<u32, ()>::from_edges([(7, 9), (9, 8)]);
        let parsed = read(&serde_json::to_string(&graph).unwrap()).unwrap();
        assert_eq!(parsed.topology.names(), ["7", "9", "8"]);
        assert_eq!(parsed.topology.ends(), [(0, 1), (1, 2)]);
    }

    #[test]
    fn directed_graph_is_refused() {
        let graph = DiGraph::<(), ()>::from_edges([(0, 1)]);
        let error = read(&serde_json::to_string(&graph).unwrap()).unwrap_err();
        assert_matches!(error, ParseError::Directed { .. });
    }

    #[test]
    fn errors_carry_the_place_of_the_edge() {
        let text = "{\"nodes\": [\"a\", \"b\"],\n \"edges\": [[0, 1, null],\n  [0, 2, null]]}";
        let ParseError::Graph { position, source, .. } = read(text).unwrap_err() else { panic!() };
        assert_eq!(position, Position { line: 3, column: 7 });
        assert_eq!(source, TopologyError::UnknownIndex { index: 2, nodes: 2 });
        let text = "{\"nodes\": [\"a\", \"b\"],\n \"edges\": [[0, 1, NaN]]}";
        let ParseError::Syntax { position, .. } = read(text).unwrap_err() else { panic!() };
        assert_eq!(position, Position { line: 2, column: 19 });
    }

    #[test]
    fn deep_nesting_is_only_ignored() {
        let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
        let text = format!("{{\"nodes\":[\"a\",\"b\"],\"edges\":[[0,1,{deep}]],\"x\":{deep}}}");
        assert_eq!(read(&text).unwrap().topology.edge_count(), 1);
    }
}
