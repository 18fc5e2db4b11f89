//! Edge list with a header line that names its columns, as pandas, R and Gephi write it.
//!
//! ```text
//! source,target,weight
//! alice,bob,2.5
//! bob,carol,1
//! ```
//!
//! - The header is the first line. It names the two columns of nodes: `source` and `target`, or another pair of
//!   [`PAIRS`], in upper or lower case.
//! - The columns `rate`, `latency_ms` and `loss` are the attributes. `weight` is the rate if an edge has no `rate`.
//! - Gephi's column `type` says whether an edge is directed. Other columns are ignored.
//! - Cells are separated by commas, semicolons, tabs or blanks, as in the header. An empty cell is an unknown value.

use super::adjacency::{cells, lines};
use super::{ParseError, Parsed, Source};
use crate::graph::{Attributes, TopologyBuilder, Weights};

/// The names of the columns that hold the two ends of an edge.
const PAIRS: [(&str, &str); 20] = [
    ("source", "target"),
    ("from", "to"),
    ("src", "dst"),
    ("src", "dest"),
    ("node1", "node2"),
    ("node_1", "node_2"),
    ("id_1", "id_2"),
    ("node_a", "node_b"),
    ("from_node", "to_node"),
    ("u", "v"),
    ("sender", "receiver"),
    ("sender", "recipient"),
    ("source", "destination"),
    ("origin", "destination"),
    ("source_id", "target_id"),
    ("source_node", "target_node"),
    ("from_id", "to_id"),
    ("src_id", "dst_id"),
    ("id1", "id2"),
    ("fromnodeid", "tonodeid"),
];

/// Whether the first line that is no comment is a header.
pub(super) fn detect(content: &str) -> bool {
    TableHeader::new(content).is_some()
}

/// Reads the table. `None` if there is no header. The words of the header may also be the names of two nodes. They are
/// if one of them occurs again as the name of a node.
pub(super) fn read(source: &Source<'_>) -> Option<Result<Parsed, ParseError>> {
    let header = TableHeader::new(source.content)?;
    let mut builder = TopologyBuilder::new();
    for (start, line) in rows(source.content).skip(1) {
        if let Err(error) = header.add_edge(source, start, line, &mut builder) {
            return Some(Err(error));
        }
    }
    let is_node = |name: &String| builder.node(name).is_some();
    if header.ends.iter().any(is_node) {
        return None;
    }
    Some(source.finish(builder))
}

/// The lines that have cells and are no comments, with their byte offsets.
fn rows(content: &str) -> impl Iterator<Item = (usize, &str)> {
    // A spreadsheet writes separators into blank lines, too.
    let has_cells = |line: &str| !line.trim_matches([',', ';', '\t', ' ']).is_empty();
    lines(content)
        .filter(move |(_, line)| has_cells(line) && !line.trim_start().starts_with(['#', '%']))
}

struct TableHeader {
    separator: char,
    /// The names of the columns of nodes, as they are written.
    ends: [String; 2],
    columns: Vec<ColumnRole>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum ColumnRole {
    A,
    B,
    Attribute(String),
    Weight,
    Type,
}

impl TableHeader {
    fn new(content: &str) -> Option<Self> {
        // In an edge list, a name with a backslash is a JSON string.
        let (_, line) = rows(content).next().filter(|(_, line)| !line.contains('\\'))?;
        let separator = [',', ';', '\t'].into_iter().find(|&c| line.contains(c)).unwrap_or(' ');
        let names: Vec<_> =
            cells(line, 0, separator).take(COLUMNS_MAX).map(|cell| cell.text).collect();
        let place = |name: &str| names.iter().position(|text| text.eq_ignore_ascii_case(name));
        let (a, b) = PAIRS.into_iter().find_map(|(a, b)| place(a).zip(place(b)))?;
        // An edge list may begin with an edge between nodes of these names. A number or a dictionary is its attribute.
        if names.iter().any(|name| name.starts_with('{') || name.parse::<f64>().is_ok()) {
            return None;
        }
        let column = |i: usize| match names[i].to_ascii_lowercase().as_str() {
            _ if i == a => ColumnRole::A,
            _ if i == b => ColumnRole::B,
            "weight" => ColumnRole::Weight,
            "type" => ColumnRole::Type,
            name => ColumnRole::Attribute(name.into()),
        };
        let columns = (0..names.len()).map(column).collect();
        Some(Self { separator, ends: [a, b].map(|i| names[i].to_string()), columns })
    }

    fn add_edge(
        &self,
        source: &Source<'_>,
        start: usize,
        line: &str,
        builder: &mut TopologyBuilder,
    ) -> Result<(), ParseError> {
        let (mut a, mut b, mut weight) = (None, None, None);
        let mut attributes = Attributes::default();
        for (i, cell) in cells(line, start, self.separator).enumerate() {
            let Some(column) = self.columns.get(i) else {
                if cell.text.is_empty() {
                    continue;
                }
                let expected = format!("{} cells, as in the header", self.columns.len());
                return Err(source.expected(cell.offset, expected));
            };
            let mut node = || {
                builder.node_or_add(&cell.text).map_err(|error| source.refuse(cell.offset, error))
            };
            let mut set = |name: &str| {
                source
                    .set_attribute(
                        &mut attributes,
                        name,
                        &source.plain_number(&cell.text, self.separator),
                    )
                    .map_err(|()| source.expected(cell.offset, format!("a number for {name}")))
            };
            match column {
                ColumnRole::A => a = Some(node()?),
                ColumnRole::B => b = Some(node()?),
                ColumnRole::Type if cell.text.eq_ignore_ascii_case("directed") => {
                    return Err(source.directed(cell.offset));
                }
                ColumnRole::Type => {}
                _ if cell.text.is_empty() => {}
                ColumnRole::Attribute(name) => set(name)?,
                ColumnRole::Weight => {
                    weight =
                        Some(Weights::number(&source.plain_number(&cell.text, self.separator)));
                }
            }
        }
        let Some((a, b)) = a.zip(b) else {
            let expected = format!("a cell for {} and one for {}", self.ends[0], self.ends[1]);
            return Err(source.expected(start, expected));
        };
        builder.add_edge(a, b, attributes).map_err(|error| source.refuse(start, error))?;
        builder.weights.note(a, b, weight);
        Ok(())
    }
}

/// Far more columns than any program writes.
const COLUMNS_MAX: usize = 1000;

#[cfg(test)]
mod tests {
    use super::super::{Format, parse, place_of_fault};
    use crate::graph::Warning;

    /// Python's `csv.DictReader` finds the same edges in the two columns.
    #[test]
    fn headers_are_no_edges() {
        for text in [
            "source target\na b\nb c\n",
            "# made by hand\nSource,Target\na,b\nb,c\n",
            "\"from\"\t\"to\"\n\"a\"\t\"b\"\n\"b\"\t\"c\"\n",
            ",src,dst,note\n0,a,b,\n1,b,c,\"x, y\"\n",
        ] {
            for format in [None, Some(Format::EdgeList), Some(Format::AdjacencyCsv)] {
                let parsed = parse(text, format).unwrap();
                assert_eq!(parsed.format, Format::EdgeList);
                assert_eq!(parsed.topology.names(), ["a", "b", "c"], "{text}");
                assert_eq!(parsed.topology.edge_count(), 2, "{text}");
            }
        }
    }

    #[test]
    fn columns_are_read_by_their_names() {
        let parsed = parse("source;target;loss;weight\na;b;0,5;2\nb;New York;;\n", None).unwrap();
        let edges = parsed.topology.edges();
        assert_eq!((edges[0].loss, edges[0].rate), (Some(0.5), Some(2.0)));
        assert_eq!((edges[1].loss, edges[1].rate), (None, None));
        assert_eq!(parsed.topology.name(2), "New York");
        assert_eq!(parsed.warnings, [Warning::NumbersReadAsRates]);
    }

    #[test]
    fn nodes_may_have_the_names_of_a_header() {
        for text in ["source target\ntarget c\n", "source target 2.5\n", "source target {}\n"] {
            let parsed = parse(text, None).unwrap();
            assert_eq!(parsed.topology.names()[..2], ["source", "target"], "{text}");
        }
    }

    #[test]
    fn faults_have_their_place() {
        for (text, line, column) in [
            ("source,target\na,b\nb\n", 3, 1),
            ("source,target\na,b\nb,\n", 3, 3),
            ("source,target,rate\na,b,x\n", 2, 5),
            ("source,target\na,b,5\n", 2, 5),
            ("Source,Target,Type\na,b,Undirected\nb,c,Directed\n", 3, 5),
        ] {
            assert_eq!(place_of_fault(text, None), (line, column), "{text:?}");
        }
    }
}
