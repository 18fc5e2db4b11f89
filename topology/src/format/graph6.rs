//! graph6: one line of printable characters with six bits each.
//!
//! The source is McKay, "Description of graph6, sparse6 and digraph6 encodings". The line holds the number of nodes,
//! then the upper triangle of the adjacency matrix column by column. The `>>graph6<<` header and the newline are
//! optional.

use super::{ParseError, Parsed, Source};
use crate::graph::{Attributes, TopologyBuilder};

pub(super) const HEADER: &str = ">>graph6<<";

/// Whether the text is one word of graph6's characters. The reader checks the length. So a truncated file gives an
/// error and is not read as an edge list with one strangely named node.
pub(super) fn detect(content: &str) -> bool {
    let text = content.trim();
    !text.is_empty() && text.bytes().all(|byte| (63..=126).contains(&byte))
}

pub(super) fn read(source: &Source<'_>) -> Result<Parsed, ParseError> {
    let (mut builder, start, data) = nodes_and_data(source, after_header(source, HEADER))?;
    let nodes = builder.node_count();
    let expected = data_len(nodes);
    if data.len() != expected {
        let offset = start + data.len().min(expected);
        let expected = format!("{expected} characters for the edges of {nodes} nodes in graph6");
        return Err(source.expected_but(offset, expected, format!("{}", data.len())));
    }

    // The bit's place in the triangle, where the row is smaller than the column.
    let (mut row, mut column) = (0, 1);
    for (index, byte) in data.iter().enumerate() {
        for bit in (0..6).rev() {
            let is_set = (byte - 63) >> bit & 1 == 1;
            if is_set && column >= nodes {
                return Err(source.expected(start + index, "zero bits after the last edge"));
            }
            if is_set {
                builder
                    .add_edge(row, column, Attributes::default())
                    .map_err(|error| source.refuse(start + index, error))?;
            }
            row += 1;
            if row == column {
                (row, column) = (0, column + 1);
            }
        }
    }
    source.finish(builder)
}

/// The text without the blanks around it, and without the header if it has one.
pub(super) fn after_header<'a>(source: &Source<'a>, header: &str) -> &'a str {
    let line = source.content.trim_end().trim_start();
    line.strip_prefix(header).unwrap_or(line)
}

/// Reads the number of nodes, with which `line` begins. Returns these nodes, and the characters for the edges with
/// their offset.
pub(super) fn nodes_and_data<'a>(
    source: &Source<'_>,
    line: &'a str,
) -> Result<(TopologyBuilder, usize, &'a [u8]), ParseError> {
    let (start, line) = (source.content.trim_end().len() - line.len(), line.as_bytes());
    if let Some(index) = line.iter().position(|byte| !(63..=126).contains(byte)) {
        return Err(source.expected(start + index, "characters from ? to ~ on one line"));
    }
    let Some((nodes, used)) = size(line) else {
        return Err(source.expected(start + line.len(), "the number of nodes"));
    };
    let builder = TopologyBuilder::numbered(nodes).map_err(|error| source.refuse(start, error))?;
    Ok((builder, start + used, &line[used..]))
}

/// The number of nodes, and the length of its code: one character, `~` and three, or `~~` and six.
fn size(line: &[u8]) -> Option<(usize, usize)> {
    let number = |digits: &[u8]| {
        digits.iter().fold(0usize, |number, byte| number << 6 | usize::from(byte - 63))
    };
    match line {
        [b'~', b'~', rest @ ..] => Some((number(rest.get(..6)?), 8)),
        [b'~', rest @ ..] => Some((number(rest.get(..3)?), 4)),
        [first, ..] => Some((number(&[*first]), 1)),
        [] => None,
    }
}

/// Number of characters for the upper triangle. It saturates far above the length of any real text.
fn data_len(nodes: usize) -> usize {
    (nodes.saturating_mul(nodes.saturating_sub(1)) / 2).div_ceil(6)
}

#[cfg(test)]
mod tests {
    use super::super::{Format, parse, place_of_fault};
    use crate::graph::Topology;

    #[test]
    fn the_example_of_the_description_is_read() {
        // From McKay's formats.txt: n = 5 with the edges 0-2, 0-4, 1-3, 3-4 is "DQc".
        let expected = Topology::from_edges(5, [(0, 2), (0, 4), (1, 3), (3, 4)]).unwrap();
        for text in ["DQc", "DQc\n", ">>graph6<<DQc\r\n", "  DQc"] {
            let parsed = parse(text, None).unwrap();
            assert_eq!((parsed.format, parsed.topology), (Format::Graph6, expected.clone()));
        }
    }

    #[test]
    fn long_sizes_are_read() {
        // 64 nodes with the edge 0-1: `~` and the three digits 0, 1, 0.
        let text = format!("~?@?_{}", "?".repeat(335));
        assert_eq!(parse(&text, None).unwrap().topology.node_count(), 64);
        let text = format!("~~?????@{}", "?".repeat(336));
        parse(&text, Some(Format::Graph6)).unwrap_err();
        let text = format!("~~????@?_{}", "?".repeat(335));
        assert_eq!(parse(&text, None).unwrap().topology.node_count(), 64);
    }

    #[test]
    fn faults_have_their_place() {
        for (text, column) in
            [("DQ", 3), ("DQcc", 4), ("DQc x y z", 4), ("DQd", 3), ("~~~~~~~~", 1), ("~?", 3)]
        {
            assert_eq!(place_of_fault(text, Some(Format::Graph6)), (1, column), "{text:?}");
        }
    }
}
