//! Adjacency list, as networkx writes it: on each line a node, then its neighbors, separated by blanks.
//!
//! ```text
//! # GMT Thu Dec 17 16:44:13 2026
//! alice bob carol
//! bob carol
//! carol
//! ```
//!
//! Many such files could also be edge lists. So the text alone is recognized only by the comments that networkx writes.
//! A comment begins at a word that begins with `#`.

use std::collections::BTreeSet;

use super::{Format, ParseError, Parsed, Source};
use crate::graph::{Attributes, TopologyBuilder};

/// Whether the text begins with comments, one of them networkx' time of writing.
pub(super) fn detect(content: &str) -> bool {
    let mut comments = content.lines().take(COMMENTS_MAX).take_while(|line| line.starts_with('#'));
    comments.any(|line| line.starts_with("# GMT "))
}

/// networkx writes three lines of comments. The first holds the arguments of the program.
const COMMENTS_MAX: usize = 10;

/// Whether the text is surely meant as an adjacency list. networkx lists each edge once, at the node that comes first.
/// So every neighbor begins a later line.
pub(super) fn is_complete(content: &str) -> bool {
    let source = Source::new(Format::AdjacencyList, content);
    nodes_and_edges(&source).is_ok_and(|lines| {
        lines.has_edge && lines.in_order && lines.firsts.len() == lines.builder.node_count()
    })
}

pub(super) fn read(source: &Source<'_>) -> Result<Parsed, ParseError> {
    source.finish(nodes_and_edges(source)?.builder)
}

struct Lines {
    builder: TopologyBuilder,
    /// The nodes that begin a line.
    firsts: BTreeSet<usize>,
    has_edge: bool,
    /// Whether no neighbor began an earlier line.
    in_order: bool,
}

fn nodes_and_edges(source: &Source<'_>) -> Result<Lines, ParseError> {
    let mut builder = TopologyBuilder::new();
    let mut firsts = BTreeSet::new();
    let (mut has_edge, mut in_order) = (false, true);
    for line in source.content.lines() {
        let mut first = None;
        for word in line.split_whitespace().take_while(|word| !word.starts_with('#')) {
            let offset = source.offset_of(word);
            if word.starts_with('{') {
                let expected = "a node name; use write_adjlist, not write_multiline_adjlist";
                return Err(source.expected(offset, expected));
            }
            let refuse = |error| source.refuse(offset, error);
            let node = builder.node_or_add(word).map_err(refuse)?;
            let Some(first) = first else {
                first = Some(node);
                firsts.insert(node);
                continue;
            };
            has_edge = true;
            in_order &= !firsts.contains(&node);
            builder.add_edge(first, node, Attributes::default()).map_err(refuse)?;
        }
    }
    Ok(Lines { builder, firsts, has_edge, in_order })
}

#[cfg(test)]
mod tests {
    use super::super::parse;
    use super::*;
    use crate::graph::Topology;

    /// `networkx.write_adjlist` of the ring a, b, c, d (networkx 3.6.1).
    const RING: &str = "#make.py\n# GMT Sat Dec 19 22:08:52 2026\n# \na b d\nb c\nc d\nd\n";

    fn ends(topology: &Topology) -> Vec<(&str, &str)> {
        let name = |i| topology.name(i);
        topology.edges().iter().map(|edge| (name(edge.a), name(edge.b))).collect()
    }

    #[test]
    fn what_networkx_writes_is_read() {
        let parsed = parse(RING, None).unwrap();
        assert_eq!(parsed.format, Format::AdjacencyList);
        assert_eq!(ends(&parsed.topology), [("a", "b"), ("a", "d"), ("b", "c"), ("d", "c")]);
        let bare = RING.split_once("# \n").unwrap().1;
        let parsed = parse(bare, Some(Format::AdjacencyList)).unwrap();
        assert_eq!(parsed.topology.edge_count(), 4);
    }

    #[test]
    fn without_suffix_and_comments_it_is_refused_by_name() {
        for text in ["a b d\nb c\nc d\nd\n", "0 1 4\n1 2\n2 3\n3 4\n4\n"] {
            for format in [None, Some(Format::EdgeList)] {
                let error = parse(text, format).unwrap_err().to_string();
                assert!(error.contains("adjacency-list"), "{error}");
            }
        }
    }

    #[test]
    fn the_form_with_several_lines_per_node_is_refused_by_name() {
        let text = "#make.py\n# GMT Sat Dec 19 22:08:52 2026\n# \na 1\nb {}\nb 0\n";
        let error = parse(text, None).unwrap_err().to_string();
        assert!(error.contains("line 5") && error.contains("write_multiline_adjlist"), "{error}");
    }
}
