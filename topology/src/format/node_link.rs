//! networkx node-link JSON: `{"directed": false, "nodes": [{"id": …}], "edges": [{"source": …,
//! "target": …}]}`, with `links` for `edges` in files of networkx before 3.6 and of D3.
//!
//! A node without `id` is named by its `name`, or else by its number. Edges may then refer to nodes by number, as in
//! files of D3. networkx' `adjacency_data` is read, too: `"adjacency"` has a list of neighbors for each node.
//! rustworkx, whose files have the key `attrs`, has names and attributes below `data`.

use serde_json::value::RawValue;

use super::json::{Members, members_of, quote};
use super::{ParseError, Parsed, Source};
use crate::graph::{Topology, TopologyBuilder, TopologyError};

pub(super) fn read<'a>(source: &Source<'a>) -> Result<Parsed, ParseError> {
    let root = source.json_root()?;
    match root.get("directed").map(|raw| raw.get()) {
        None | Some("false" | "null") => {}
        Some(raw) if raw == "true" => return Err(source.directed(source.offset_of(raw))),
        Some(raw) => return Err(source.expected(source.offset_of(raw), "directed: false")),
    }
    let data_of = |members: &Members<'a>| {
        let data = members
            .get("data")
            .filter(|raw| root.contains_key("attrs") && raw.get().starts_with('{'));
        data.and_then(|raw| source.json_members(raw).ok()).unwrap_or_default()
    };
    let mut builder = TopologyBuilder::new();
    let (mut has_ids, mut labels) = (false, Vec::new());
    for raw in source.json_nodes(&root)? {
        let offset = source.offset_of(raw.get());
        let members = source.json_members(raw)?;
        has_ids |= members.contains_key("id");
        let name = match ["id", "name"].iter().find_map(|&key| members.get(key)) {
            Some(name) => source.json_name(name)?,
            None => None,
        };
        let name = name.unwrap_or_else(|| builder.node_count().to_string());
        let node = builder.add_node(&name).map_err(|error| source.refuse(offset, error))?;
        let shown = ["label", "name"].iter().find_map(|&key| members.get(key));
        builder.labels.extend(shown.and_then(|raw| Some((node, source.json_name(raw).ok()??))));
        let data = data_of(&members);
        let label = ["name", "label"].iter().find_map(|&key| data.get(key));
        labels.push(label.and_then(|label| source.json_name(label).ok()?));
    }

    let edges = root.get("edges").or_else(|| root.get("links"));
    let has_edges = edges.is_some();
    let edges = edges.map(|edges| source.json_elements(edges)).transpose()?;
    for raw in edges.unwrap_or_default() {
        let offset = source.offset_of(raw.get());
        let members = source.json_members(raw)?;
        let end = |key| match members.get(key) {
            Some(raw) => find_node(source, &builder, raw, has_ids),
            None => Err(source.expected_but(offset, format!("an edge with {key:?}"), "none")),
        };
        let (a, b) = (end("source")?, end("target")?);
        let mut all = data_of(&members);
        all.extend(members);
        let (attributes, weight) = source.json_attributes(&all)?;
        builder.add_edge(a, b, attributes).map_err(|error| source.refuse(offset, error))?;
        builder.weights.note(a, b, weight);
    }
    if let Some(lists) = root.get("adjacency").filter(|_| !has_edges) {
        read_adjacency(source, &mut builder, lists, has_ids)?;
    }
    if labels.iter().any(Option::is_some) {
        let or_id = |(node, label): (usize, Option<String>)| {
            label.unwrap_or_else(|| builder.name(node).unwrap_or_default().to_owned())
        };
        let labels = Vec::from_iter(labels.into_iter().enumerate().map(or_id));
        builder.name_by(&labels);
    }
    source.finish(builder)
}

fn read_adjacency<'a>(
    source: &Source<'a>,
    builder: &mut TopologyBuilder,
    lists: &'a RawValue,
    has_ids: bool,
) -> Result<(), ParseError> {
    for (a, list) in source.json_elements(lists)?.into_iter().enumerate() {
        for raw in source.json_elements(list)? {
            let offset = source.offset_of(raw.get());
            let members = source.json_members(raw)?;
            let missing = || source.expected_but(offset, "a neighbor with \"id\"", "none");
            let b = find_node(source, builder, members.get("id").ok_or_else(missing)?, has_ids)?;
            // Both ends list an edge.
            if b < a && builder.has_edge(a, b) {
                continue;
            }
            let (attributes, weight) = source.json_attributes(&members)?;
            builder.add_edge(a, b, attributes).map_err(|error| source.refuse(offset, error))?;
            builder.weights.note(a, b, weight);
        }
    }
    Ok(())
}

fn find_node<'a>(
    source: &Source<'a>,
    builder: &TopologyBuilder,
    raw: &'a RawValue,
    has_ids: bool,
) -> Result<usize, ParseError> {
    let offset = source.offset_of(raw.get());
    if !has_ids && let Ok(index) = raw.get().parse::<usize>() {
        let nodes = builder.node_count();
        return match index < nodes {
            true => Ok(index),
            false => Err(source.refuse(offset, TopologyError::UnknownIndex { index, nodes })),
        };
    }
    let Some(name) = source.json_name(raw)? else {
        return Err(source.expected(offset, "the id of a node"));
    };
    builder.node(&name).ok_or_else(|| source.refuse(offset, TopologyError::UnknownNode { name }))
}

pub(super) fn write(topology: &Topology) -> String {
    let names: Vec<_> = topology.names().into_iter().map(quote).collect();
    let nodes: Vec<_> = names.iter().map(|name| format!("{{\"id\":{name}}}")).collect();
    let edges: Vec<_> = topology
        .edges()
        .iter()
        .map(|edge| {
            let (source, target) = (&names[edge.a], &names[edge.b]);
            let known = match edge.attributes() {
                known if known.is_empty() => String::new(),
                known => format!(",{}", members_of(known)),
            };
            format!("{{\"source\":{source},\"target\":{target}{known}}}")
        })
        .collect();
    format!(
        "{{\n\"directed\":false,\n\"multigraph\":false,\n\"graph\":{{}},\n\"nodes\":[\n{}\n],\n\
         \"edges\":[\n{}\n]}}\n",
        nodes.join(",\n"),
        edges.join(",\n")
    )
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::super::{Format, Position, parse};
    use super::*;

    #[test]
    fn edges_and_links_mean_the_same() {
        let text = r#"{"directed": false, "multigraph": false, "graph": {},
            "nodes": [{"id": 0, "color": "red"}, {"id": "b"}],
            "edges": [{"weight": 3, "rate": 1.5, "loss": null, "source": 0, "target": "b"}]}"#;
        let new = parse(text, None).unwrap();
        let old = parse(&text.replace("\"edges\"", "\"links\""), None).unwrap();
        assert_eq!(new, old);
        assert_eq!(new.format, Format::NodeLinkJson);
        assert_eq!(new.topology.names(), ["0", "b"]);
        assert_eq!((new.topology.edges()[0].rate, new.topology.edges()[0].loss), (Some(1.5), None));
    }

    #[test]
    fn nodes_of_networkx_grids_are_named_by_their_arrays() {
        let text = r#"{"directed": false, "nodes": [{"id": [0, 0]}, {"id": [0, 1]}],
            "edges": [{"source": [0,0], "target": [0, 1]}]}"#;
        assert_eq!(parse(text, None).unwrap().topology.names(), ["[0,0]", "[0,1]"]);
    }

    #[test]
    fn numbers_are_places_where_nodes_have_no_ids() {
        let text = r#"{"nodes": [{"name": "5"}, {"name": "a"}],
            "links": [{"source": 0, "target": 1}]}"#;
        assert_eq!(parse(text, None).unwrap().topology.edge_count(), 1);
    }

    #[test]
    fn unknown_node_and_direction_are_refused_at_their_place() {
        let text = "{\"directed\":false,\"nodes\":[{\"id\":\"a\"}],\n\
                    \"edges\":[{\"source\":\"a\",\"target\":\"b\"}]}";
        let ParseError::Graph { position, source, .. } = parse(text, None).unwrap_err() else {
            panic!()
        };
        assert_eq!(position, Position { line: 2, column: 33 });
        assert_eq!(source, TopologyError::UnknownNode { name: "b".into() });
        let error = parse(&text.replace("false", "true"), None).unwrap_err();
        assert_matches!(error, ParseError::Directed { .. });
    }
}
