//! GraphML: `node` and `edge` elements with typed `data`, as networkx, igraph, Gephi and yEd write it.
//!
//! A node's name is its `id`. igraph and yEd number the nodes there, so their own names are used instead. yEd writes all
//! edges as directed, and draws an undirected one as a line without arrowheads. Such a line is read as undirected. Nested graphs, hyperedges, document type definitions and
//! custom entities are refused. `weight` is read as the rate if an edge has no `rate`. Ports and unknown data are ignored.

use std::collections::{BTreeMap, BTreeSet};

use roxmltree::{Document, Node, ParsingOptions};

use super::{ParseError, Parsed, Source, line_start};
use crate::graph::{Attributes, NAME_LEN_MAX, Topology, TopologyBuilder, TopologyError, Weights};

pub(super) fn read(source: &Source<'_>) -> Result<Parsed, ParseError> {
    let options =
        ParsingOptions { allow_dtd: false, nodes_limit: XML_NODES_MAX, ..Default::default() };
    let document = Document::parse_with_options(source.content, options).map_err(|error| {
        let offset = offset_of(source.content, error.pos());
        // The library's messages end with the position. Ours begin with it, so it is removed.
        let message = error.to_string();
        let found = message.rsplit_once(" at ").map_or(message.as_str(), |(found, _)| found);
        source.expected_but(offset, "well-formed XML", format!("fault: {found}"))
    })?;
    let root = document.root_element();
    if !root.has_tag_name("graphml") {
        return Err(source.expected(root.range().start, "a graphml element"));
    }

    let mut names_of_keys = BTreeMap::new();
    let (mut defaults, mut default_weight) = (Attributes::default(), None);
    let mut graphs = Vec::new();
    for child in root.children().filter(Node::is_element) {
        if child.has_tag_name("graph") {
            graphs.push(child);
        }
        // Without `for`, a key is for all elements.
        if child.has_tag_name("key")
            && matches!(child.attribute("for"), None | Some("edge" | "all"))
        {
            let id = required(source, child, "id")?;
            let name = child.attribute("attr.name").unwrap_or(id);
            names_of_keys.insert(id, name);
            let default = child.children().find(|node| node.has_tag_name("default"));
            if let Some(default) = default {
                set(source, default, &mut defaults, name)?;
                if name == "weight" {
                    default_weight = default.text().map(Weights::number);
                }
            }
        }
    }
    let &[graph] = graphs.as_slice() else {
        let offset = graphs.get(1).unwrap_or(&root).range().start;
        let expected = "exactly one graph in the file";
        return Err(source.expected_but(offset, expected, graphs.len().to_string()));
    };

    let mut builder = TopologyBuilder::new();
    let mut places = BTreeMap::new();
    let names = igraph_names(graph).or_else(|| yed_names(graph));
    let is_label = |key: &Node<'_, '_>| {
        let name = key.attribute("attr.name").unwrap_or_default();
        name.eq_ignore_ascii_case("label") || name.eq_ignore_ascii_case("name")
    };
    let label_keys = root.children().filter(is_label).filter_map(|key| key.attribute("id"));
    let label_keys = BTreeSet::from_iter(label_keys);
    let elements = || graph.children().filter(Node::is_element);
    for node in elements().filter(|node| node.has_tag_name("node")) {
        if let Some(inner) = node.children().find(|child| child.has_tag_name("graph")) {
            return Err(source.expected(inner.range().start, "a flat graph without nested ones"));
        }
        let offset = node.range().start;
        let id = required(source, node, "id")?;
        let name = names.as_ref().map_or(id, |names| names[builder.node_count()]);
        let place = builder.add_node(name).map_err(|error| source.refuse(offset, error))?;
        let mut all_data = node.children();
        let label =
            all_data.find(|data| data.attribute("key").is_some_and(|key| label_keys.contains(key)));
        builder.labels.extend(label.and_then(|label| Some((place, label.text()?.to_owned()))));
        if places.insert(id, place).is_some() {
            let error = TopologyError::DuplicateNode { name: id.to_owned() };
            return Err(source.refuse(offset, error));
        }
    }
    for element in elements() {
        let offset = element.range().start;
        if element.has_tag_name("hyperedge") {
            return Err(source.expected(offset, "edges between two nodes"));
        }
        if !element.has_tag_name("edge") {
            continue;
        }
        refuse_directed(source, graph, element)?;
        let end = |attribute| {
            let name = required(source, element, attribute)?;
            let unknown = || TopologyError::UnknownNode { name: name.to_owned() };
            places.get(name).copied().ok_or_else(|| source.refuse(offset, unknown()))
        };
        let (a, b) = (end("source")?, end("target")?);
        let (mut attributes, mut weight) = (defaults, default_weight);
        for data in element.children().filter(|child| child.has_tag_name("data")) {
            match data.attribute("key").and_then(|key| names_of_keys.get(key)) {
                Some(&"weight") => weight = data.text().map(Weights::number),
                Some(name) => set(source, data, &mut attributes, name)?,
                None => {}
            }
        }
        builder.add_edge(a, b, attributes).map_err(|error| source.refuse(offset, error))?;
        builder.weights.note(a, b, weight);
    }
    source.finish(builder)
}

/// The names from igraph's data with the key `v_name`. igraph itself uses n0, n1, … as ids. The names are used only if
/// every node has one.
fn igraph_names<'a>(graph: Node<'a, '_>) -> Option<Vec<&'a str>> {
    let nodes = graph.children().filter(|node| node.has_tag_name("node"));
    nodes
        .map(|node| {
            let mut children = node.children();
            children.find(|data| data.attribute("key") == Some("v_name"))?.text()
        })
        .collect()
}

/// The labels that yEd shows, if every node has one and no two are the same.
fn yed_names<'a>(graph: Node<'a, '_>) -> Option<Vec<&'a str>> {
    let nodes = graph.children().filter(|node| node.has_tag_name("node"));
    let names: Option<Vec<_>> = nodes
        .map(|node| {
            let mut inner = node.descendants();
            let label = inner.find(|inner| inner.has_tag_name("NodeLabel"))?.text()?.trim();
            let is_name = !label.is_empty()
                && label.len() <= NAME_LEN_MAX
                && !label.contains(char::is_control);
            is_name.then_some(label)
        })
        .collect();
    names.filter(|names| names.iter().collect::<BTreeSet<_>>().len() == names.len())
}

/// Refuses an edge with a direction. An edge's own `directed` comes before the graph's `edgedefault`.
fn refuse_directed(
    source: &Source<'_>,
    graph: Node<'_, '_>,
    edge: Node<'_, '_>,
) -> Result<(), ParseError> {
    let own = edge.attribute("directed");
    let is_directed = match own {
        Some(own) => matches!(own, "true" | "1"),
        None => graph.attribute("edgedefault") == Some("directed"),
    };
    if !is_directed {
        return Ok(());
    }
    match edge.descendants().find(|inner| inner.has_tag_name("Arrows")) {
        Some(arrows) => {
            let is_line = |end| matches!(arrows.attribute(end), None | Some("none"));
            if is_line("source") && is_line("target") {
                return Ok(());
            }
            let expected = "a line without arrowheads, because exchanges go both ways";
            Err(source.expected_but(arrows.range().start, expected, "an arrowhead"))
        }
        None if own.is_some() => Err(source.directed(edge.range().start)),
        None => Err(source.directed(graph.range().start)),
    }
}

/// Maximum number of XML nodes in a file. It allows the maximum number of edges, each with three data elements, their
/// texts and the blanks between them. The library keeps about 100 bytes per XML node.
const XML_NODES_MAX: u32 = 60_000_000;

fn required<'a>(
    source: &Source<'_>,
    node: Node<'a, '_>,
    attribute: &str,
) -> Result<&'a str, ParseError> {
    node.attribute(attribute).ok_or_else(|| {
        let expected = format!("a {} with the attribute {attribute}", node.tag_name().name());
        source.expected(node.range().start, expected)
    })
}

fn set(
    source: &Source<'_>,
    element: Node<'_, '_>,
    attributes: &mut Attributes,
    name: &str,
) -> Result<(), ParseError> {
    source.set_attribute(attributes, name, element.text().unwrap_or_default()).map_err(|()| {
        let offset = element.first_child().unwrap_or(element).range().start;
        source.expected(offset, format!("a number for {name}"))
    })
}

fn offset_of(content: &str, position: roxmltree::TextPos) -> usize {
    let row_start = line_start(content, position.row as usize);
    let column = content[row_start..].char_indices().nth(position.col.saturating_sub(1) as usize);
    column.map_or(content.len(), |(bytes, _)| row_start + bytes)
}

pub(super) fn write(topology: &Topology) -> String {
    let mut text = String::from(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
         <graphml xmlns=\"http://graphml.graphdrawing.org/xmlns\">\n",
    );
    for name in ["rate", "latency_ms", "loss"] {
        if topology.edges().iter().any(|e| e.attributes().known().any(|(known, _)| known == name)) {
            text += &format!(
                "  <key id=\"{name}\" for=\"edge\" attr.name=\"{name}\" attr.type=\"double\"/>\n"
            );
        }
    }
    text += "  <graph edgedefault=\"undirected\">\n";
    let names: Vec<_> = topology.names().into_iter().map(escape_xml).collect();
    for name in &names {
        text += &format!("    <node id=\"{name}\"/>\n");
    }
    for edge in topology.edges() {
        text += &format!("    <edge source=\"{}\" target=\"{}\"", names[edge.a], names[edge.b]);
        if edge.attributes().is_empty() {
            text += "/>\n";
            continue;
        }
        text.push('>');
        for (name, value) in edge.attributes().known() {
            text += &format!("<data key=\"{name}\">{value:?}</data>");
        }
        text += "</edge>\n";
    }
    text + "  </graph>\n</graphml>\n"
}

/// Escapes a text for an attribute value or for the content of an element.
pub fn escape_xml(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    text.replace('"', "&quot;").replace('\'', "&apos;")
}

#[cfg(test)]
mod tests {
    use super::super::{Format, parse, place_of_fault};

    const NETWORKX: &str = r#"<?xml version='1.0' encoding='utf-8'?>
<graphml xmlns="http://graphml.graphdrawing.org/xmlns">
  <key id="d1" for="edge" attr.name="latency_ms" attr.type="long"><default>7</default></key>
  <key id="d0" for="edge" attr.name="rate" attr.type="double" />
  <graph edgedefault="undirected">
    <node id="a"><data key="d9">x</data></node>
    <node id="b" />
    <edge source="a" target="b"><data key="d0">1.5</data></edge>
  </graph>
</graphml>"#;

    #[test]
    fn what_networkx_writes_is_read() {
        let parsed = parse(NETWORKX, None).unwrap();
        assert_eq!(parsed.format, Format::GraphMl);
        let edge = parsed.topology.edges()[0];
        assert_eq!((edge.rate, edge.latency_ms, edge.loss), (Some(1.5), Some(7.0), None));
    }

    #[test]
    fn names_that_igraph_wrote_are_read() {
        let text = NETWORKX
            .replace("<data key=\"d9\">x", "<data key=\"v_name\">alice")
            .replace("<node id=\"b\" />", "<node id=\"b\"><data key=\"v_name\">a</data></node>");
        assert_eq!(parse(&text, None).unwrap().topology.names(), ["alice", "a"]);
    }

    /// networkx 3.6.1 reads the same rate, with and without `for`.
    #[test]
    fn a_key_without_for_is_for_all_elements() {
        let text = NETWORKX.replace(" for=\"edge\"", "");
        let edge = parse(&text, None).unwrap().topology.edges()[0];
        assert_eq!((edge.rate, edge.latency_ms), (Some(1.5), Some(7.0)));
    }

    #[test]
    fn directed_on_an_edge_comes_before_the_default() {
        let text = NETWORKX
            .replace("\"undirected\"", "\"directed\"")
            .replace("<edge ", "<edge directed=\"false\" ");
        assert_eq!(parse(&text, None).unwrap().topology.edge_count(), 1);
    }

    /// In the form of yEd 3.23, made by hand.
    const YED: &str = r#"<graphml xmlns="http://graphml.graphdrawing.org/xmlns" xmlns:y="http://www.yworks.com/xml/graphml">
  <key for="node" id="d6" yfiles.type="nodegraphics"/>
  <key for="edge" id="d10" yfiles.type="edgegraphics"/>
  <graph edgedefault="directed" id="G">
    <node id="n0"><data key="d6"><y:ShapeNode><y:NodeLabel>west</y:NodeLabel></y:ShapeNode></data></node>
    <node id="n1"><data key="d6"><y:ShapeNode><y:NodeLabel> east </y:NodeLabel></y:ShapeNode></data></node>
    <edge id="e0" source="n0" target="n1"><data key="d10"><y:PolyLineEdge>
      <y:Arrows source="none" target="none"/>
    </y:PolyLineEdge></data></edge>
  </graph>
</graphml>"#;

    #[test]
    fn lines_without_arrowheads_of_yed_are_undirected() {
        let topology = parse(YED, None).unwrap().topology;
        assert_eq!((topology.names(), topology.edge_count()), (vec!["west", "east"], 1));
        let same = YED.replace(" east ", "west");
        assert_eq!(parse(&same, None).unwrap().topology.names(), ["n0", "n1"]);
        let arrow = YED.replace("target=\"none\"", "target=\"standard\"");
        let error = parse(&arrow, None).unwrap_err().to_string();
        assert!(error.contains("line 8") && error.contains("arrowhead"), "{error}");
    }

    #[test]
    fn faults_have_their_place() {
        for (from, to, line, column) in [
            ("undirected", "directed", 5, 3),
            ("<edge ", "<edge directed=\"true\" ", 8, 5),
            ("target=\"b\"", "target=\"c\"", 8, 5),
            ("target=\"b\"", "", 8, 5),
            (">1.5<", ">nan<", 8, 5),
            (">1.5<", ">fast<", 8, 48),
            ("id=\"b\"", "id=\"a\"", 7, 5),
            ("</graph>", "</graf>", 9, 3),
        ] {
            assert_eq!(place_of_fault(&NETWORKX.replace(from, to), None), (line, column), "{to:?}");
        }
    }

    #[test]
    fn entities_and_deep_nesting_do_no_harm() {
        let bomb =
            "<!DOCTYPE g [<!ENTITY a \"aaaa\"><!ENTITY b \"&a;&a;&a;\">]><graphml>&b;</graphml>";
        parse(bomb, None).unwrap_err();
        let deep = "<a>".repeat(200_000);
        parse(&deep, None).unwrap_err();
        let closed = format!("{deep}{}", "</a>".repeat(200_000));
        parse(&closed, None).unwrap_err();
    }
}
