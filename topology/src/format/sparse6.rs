//! sparse6: one line of printable characters that lists the edges.
//!
//! The source is McKay, "Description of graph6, sparse6 and digraph6 encodings". After a colon and the number of nodes
//! n, the line is a series of bits, six per character. They are read in groups of one bit `b` and a number `x` of k
//! bits, where k is the length of n − 1. A node `v` begins at 0:
//!
//! ```text
//! if b = 1:  v ← v + 1
//! if x > v:  v ← x            otherwise x – v is an edge
//! ```
//!
//! The last character is filled up with ones. The `>>sparse6<<` header and the newline are optional.

use super::{ParseError, Parsed, Source, graph6};
use crate::graph::Attributes;

pub(super) const HEADER: &str = ">>sparse6<<";

/// Whether the text has the header, or is one word of a colon and graph6's characters.
pub(super) fn detect(content: &str) -> bool {
    content.starts_with(HEADER) || content.strip_prefix(':').is_some_and(graph6::detect)
}

pub(super) fn read(source: &Source<'_>) -> Result<Parsed, ParseError> {
    let line = graph6::after_header(source, HEADER);
    let Some(line) = line.strip_prefix(':') else {
        let start = source.content.trim_end().len() - line.len();
        return Err(source.expected(start, "a colon, with which sparse6 begins"));
    };
    let (mut builder, start, data) = graph6::nodes_and_data(source, line)?;
    let nodes = builder.node_count();
    let mut bits = Bits { data, cursor: 0 };
    let width = usize::BITS - nodes.saturating_sub(1).leading_zeros();
    let mut v = 0;
    loop {
        let group = bits.cursor;
        let step = bits.take(1).zip(bits.take(width));
        let step = step.map(|(b, x)| (v + b, x)).filter(|&(v, x)| v < nodes && x < nodes);
        let Some((next, x)) = step else {
            bits.cursor = group;
            if !bits.is_filling() {
                let offset = start + group / 6;
                return Err(source.expected(offset, "a whole edge; the file is cut off or damaged"));
            }
            return source.finish(builder);
        };
        v = next;
        if x > v {
            v = x;
        } else {
            builder
                .add_edge(x, v, Attributes::default())
                .map_err(|error| source.refuse(start + group / 6, error))?;
        }
    }
}

/// The bits of the characters, the highest bit of each first.
struct Bits<'a> {
    data: &'a [u8],
    cursor: usize,
}

impl Bits<'_> {
    /// The next bits as a number. `None` if there are not enough.
    fn take(&mut self, count: u32) -> Option<usize> {
        (0..count).try_fold(0, |number, _| {
            let bit = self.bit(self.cursor)?;
            self.cursor += 1;
            Some(number << 1 | usize::from(bit))
        })
    }

    /// Whether only ones are left, less than a character.
    fn is_filling(&self) -> bool {
        let end = 6 * self.data.len();
        end - self.cursor < 6 && (self.cursor..end).all(|index| self.bit(index) == Some(1))
    }

    fn bit(&self, index: usize) -> Option<u8> {
        self.data.get(index / 6).map(|byte| (byte - 63) >> (5 - index % 6) & 1)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Format, parse, place_of_fault};
    use crate::graph::Topology;

    fn read(text: &str) -> Topology {
        let parsed = parse(text, None).unwrap();
        assert_eq!(parsed.format, Format::Sparse6);
        parsed.topology
    }

    /// The texts are those of `networkx.to_sparse6_bytes` (networkx 3.6.1).
    #[test]
    fn what_networkx_writes_is_read() {
        let ring = |n: usize| Topology::from_edges(n, (0..n).map(|i| (i, (i + 1) % n))).unwrap();
        let line = |n: usize| Topology::from_edges(n, (1..n).map(|i| (i - 1, i))).unwrap();
        let star = |n: usize| Topology::from_edges(n, (1..n).map(|i| (0, i))).unwrap();
        for (text, expected) in [
            (">>sparse6<<:DaY_~\n", ring(5)),
            (":DaY_~", ring(5)),
            (":An\r\n", line(2)),
            (":GaYnLz\n", line(8)),
            (":O`ACGO`ACGO`AF\n", star(16)),
            (
                ":~?@E_GEA_wQD`g]GaWiJbGuMbxAPchMSdXYVeHeYexq\\fh}_gYIbhIUehyahiimkjYynkJEqkzQtlj]\
                 wmZiznJu}n{B@okNC",
                line(70),
            ),
            // The last nodes have no edge. Their filling begins with a zero, or could be read as a node.
            (":Cd\n", Topology::from_edges(4, [(0, 1), (1, 2)]).unwrap()),
            (":O`w^\n", Topology::from_edges(16, [(0, 1), (3, 14)]).unwrap()),
        ] {
            assert_eq!(read(text), expected, "{text}");
        }
    }

    #[test]
    fn the_example_of_the_description_is_read() {
        // From McKay's formats.txt.
        let expected = Topology::from_edges(7, [(0, 1), (0, 2), (1, 2), (5, 6)]).unwrap();
        assert_eq!(read(":Fa@x^"), expected);
    }

    #[test]
    fn faults_have_their_place() {
        for (text, column) in [
            // The last character of the ring of 70 nodes is missing.
            (":~?@E_GEA_wQD`g]GaWiJbGuMbxAPch", 31),
            (":DaY_~\n:DaY_~", 7),
            ("DaY", 1),
            (":~?", 4),
            (":~~~~~~~~", 2),
        ] {
            assert_eq!(place_of_fault(text, Some(Format::Sparse6)), (1, column), "{text:?}");
        }
    }
}
