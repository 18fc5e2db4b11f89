//! Formats that are recognized only to refuse them by name. Otherwise they would be read as strange edge lists.

use std::collections::{BTreeMap, BTreeSet};

use super::{ParseError, graph6};

const SAVE: &str = "save it as GraphML or as an edge list";
const OF_SNDLIB: &str = "write the two nodes of each link on a line, which makes an edge list";

/// How the files of a format begin, its name, and the way out.
const BY_BEGINNING: [(&str, &str, &str); 13] = [
    ("*vertices", "a Pajek file", SAVE),
    ("*network", "a Pajek file", SAVE),
    ("%%MatrixMarket", "a Matrix Market file", SAVE),
    ("?SNDlib", "an SNDlib file", OF_SNDLIB),
    ("nodedef>", "a GDF file", SAVE),
    ("*node data", "a VNA file", SAVE),
    ("dl n=", "a UCINET file", SAVE),
    ("dl n =", "a UCINET file", SAVE),
    ("(tlp ", "a Tulip file", SAVE),
    ("LEDA.GRAPH", "a LEDA file", SAVE),
    ("Topology: (", "a BRITE file", OF_SNDLIB),
    ("flowchart TD\n", "a Mermaid diagram", OF_SNDLIB),
    ("flowchart LR\n", "a Mermaid diagram", OF_SNDLIB),
];

/// The name of an XML format other than GraphML, and the way out.
fn of_xml(content: &str) -> Option<(&'static str, &'static str)> {
    let mut tags = content.strip_prefix('<')?.split('<');
    let root = tags.find(|tag| !tag.starts_with(['?', '!']))?;
    // A comment may have tags in it.
    if content.contains("<graphml") {
        return None;
    }
    Some(match root.split(|letter: char| !letter.is_alphanumeric()).next()? {
        "gexf" => {
            ("a GEXF file", "export it from Gephi as GraphML, or with networkx's write_graphml")
        }
        "network" => ("an SNDlib file", OF_SNDLIB),
        "graph" => ("an XGMML file", SAVE),
        "gxl" => ("a GXL file", SAVE),
        _ => return None,
    })
}

/// Whether the first line after the comments is that of a problem: `p edge NODES EDGES`.
fn is_dimacs(content: &str) -> bool {
    let first = content.lines().find(|line| *line != "c" && !line.starts_with("c "));
    let words = Vec::from_iter(first.unwrap_or_default().split_whitespace().take(5));
    matches!(words[..], ["p", _, nodes, edges] if [nodes, edges].iter().all(|it| it.parse::<u64>().is_ok()))
}

/// The refusal of a text in one of these formats. The text begins with its first character that is not blank.
pub(super) fn refuse(content: &str) -> Option<ParseError> {
    let begins = |mark: &str| {
        content.get(..mark.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(mark))
    };
    // An edge list may begin with a node of such a name.
    let is_code = |first| {
        let code = content.strip_prefix(first).filter(|code| !code.starts_with([' ', '\t']));
        code.is_some_and(graph6::detect)
    };
    let (name, help) = if begins(">>digraph6<<") || is_code('&') {
        ("digraph6, a format of directed graphs", "save it as an undirected graph in graph6")
    } else if begins(">>sparse6<<;") || is_code(';') {
        ("incremental sparse6", "save each graph on its own in sparse6")
    } else if let Some(&(_, name, help)) = BY_BEGINNING.iter().find(|(mark, ..)| begins(mark)) {
        (name, help)
    } else if let Some(found) = of_xml(content) {
        found
    } else if content.strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with('[')) {
        (
            "a JSON list of lists, such as NEBULA's adjacency matrix",
            "write each inner list as a line of a .csv file, without brackets",
        )
    } else if is_dimacs(content) {
        ("a DIMACS file", "keep only the two nodes of each edge, which makes an edge list")
    } else if is_lgl(content) {
        ("an LGL file", SAVE)
    } else {
        return None;
    };
    Some(ParseError::Unsupported { name, help })
}

/// Whether this is LGL, as igraph writes it: `# NODE`, then its neighbors, one a line, each with an optional weight.
///
/// An edge list may have such comments and numbers as names. But LGL lists each edge once, at the node that comes
/// first, and some neighbor begins its own list later.
fn is_lgl(content: &str) -> bool {
    let mut node = None;
    let mut nodes = BTreeSet::new();
    // Each neighbor with the node that last listed it.
    let mut neighbors = BTreeMap::new();
    let mut is_linked = false;
    for line in content.lines() {
        let mut words = line.split_whitespace();
        match (words.next(), words.next(), words.next()) {
            (None, ..) => {}
            (Some("#"), Some(name), None) => {
                node = Some(name);
                nodes.insert(name);
            }
            (Some(neighbor), weight, None)
                if node.is_some()
                    && !nodes.contains(neighbor)
                    && weight.is_none_or(|weight| weight.parse::<f64>().is_ok()) =>
            {
                is_linked |= node.is_some_and(|node| neighbors.contains_key(node));
                if neighbors.insert(neighbor, node) == Some(node) {
                    return false;
                }
            }
            _ => return false,
        }
    }
    is_linked
}

#[cfg(test)]
mod tests {
    use super::super::{Format, parse};

    #[test]
    fn the_format_is_named_whatever_the_suffix_says() {
        // The digraph6 text is the example of McKay's formats.txt.
        for (text, name) in [
            ("&DI?AO?\n", "digraph6"),
            (">>digraph6<<&DI?AO?\n", "digraph6"),
            (";DaY_~\n", "incremental sparse6"),
            ("*Vertices 2\n1 \"a\"\n2 \"b\"\n*Edges\n1 2\n", "Pajek"),
            ("%%MatrixMarket matrix coordinate pattern symmetric\n2 2 1\n2 1\n", "Matrix Market"),
            // igraph 1.0 wrote these two.
            ("# alice\nbob 2.5\ncarol 1\n# bob\ncarol 0.5\n", "LGL"),
            ("# 0\n1\n2\n# 1\n2\n# 3\n", "LGL"),
        ] {
            for format in [None, Some(Format::EdgeList), Some(Format::Graph6)] {
                let error = parse(text, format).unwrap_err().to_string();
                assert!(error.contains(name), "{error}");
            }
        }
    }

    #[test]
    fn edge_lists_with_comments_of_one_word_are_read() {
        for (text, edges) in [
            ("# friends\nalice bob\nbob carol\n", 2),
            ("# edges\n0 1\n1 2\n", 2),
            ("# nodes\na\nb\nc\n# edges\na b\nb c\n", 2),
            ("# 0\n0 1\n0 2\n# 1\n1 2\n", 3),
            ("# 1\n2 3\n2 4\n# 2\n5 4\n", 3),
        ] {
            let parsed = parse(text, None).unwrap();
            assert_eq!((parsed.format, parsed.topology.edge_count()), (Format::EdgeList, edges));
        }
    }
}
