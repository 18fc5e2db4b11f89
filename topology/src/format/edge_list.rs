//! Edge list: two node names per line, then the attributes of the edge.
//!
//! ```text
//! # a comment
//! alice bob {"rate": 2.5, "latency_ms": 10.0}
//! bob   "carol of the hill"
//! dave
//! ```
//!
//! - A comment begins at a part that begins with `#` or `%`. Within a name, these characters are part of it.
//! - Parts are separated by spaces, tabs or one comma. If a file makes no sense so, but each line has a tab, a semicolon or a comma,
//!   then this alone separates, and names may have spaces.
//! - A name in double quotes is a JSON string. A Python tuple such as `(0, 1)` is one name.
//! - The attributes are a Python or JSON dictionary, as networkx writes it, or one bare number, which is the rate.
//! - A single name on a line is a node.
//! - A single whole number on the first line is a number of nodes (decentralizepy). They are named "0", "1", …, and
//!   edges may use only these names.
//! - A file with a header line such as `source,target,weight` is read as a table. Other words in a header cannot be
//!   told from an edge, so they only get a warning.
//! - If SNAP's header says `# Directed graph`, each edge must be listed both ways.

use std::collections::BTreeSet;

use super::adjacency::lines;
use super::edge_table;
use super::json::{members_of, quote};
use super::{ParseError, Parsed, Source};
use crate::graph::{Attributes, Topology, TopologyBuilder, TopologyError, Warning, Weights};

pub(super) fn read(source: &Source<'_>) -> Result<Parsed, ParseError> {
    if let Some(table) = edge_table::read(source) {
        return table;
    }
    read_with(source, None).or_else(|error| {
        let is_everywhere = |separator: &char| {
            let lines = source.content.lines().filter(|line| !line.trim().is_empty());
            lines.filter(|line| !line.starts_with(['#', '%'])).all(|line| line.contains(*separator))
        };
        let separators = ['\t', ';', ','].into_iter().filter(is_everywhere);
        separators
            .map(|separator| read_with(source, Some(separator)))
            .find_map(Result::ok)
            .ok_or(error)
    })
}

/// Reads the list. `separator` alone separates the parts, if it is given.
fn read_with(source: &Source<'_>, separator: Option<char>) -> Result<Parsed, ParseError> {
    let mut builder = TopologyBuilder::new();
    let header = SnapHeader::of(source.content);
    let mut arcs = BTreeSet::new();
    let mut counted = false;
    let mut begins_with_edge = false;
    for (offset, text) in lines(source.content) {
        let mut line = Line { source, rest: text.trim_end(), offset, separator };
        let Some(first) = line.name()? else { continue };
        let second = line.name()?;
        if second.as_ref().is_some_and(|token| token.name == "->" && !token.quoted) {
            return Err(source.directed(line.offset));
        }
        let Some(second) = second else {
            let refuse = |error| source.refuse(first.offset, error);
            match first.name.parse() {
                Ok(count) if builder.node_count() == 0 && !first.quoted && !counted => {
                    builder = TopologyBuilder::numbered(count).map_err(refuse)?;
                    counted = true;
                }
                _ => drop(builder.add_node(&first.name).map_err(refuse)?),
            }
            continue;
        };
        begins_with_edge |= builder.node_count() == 0;
        let mut node = |token: &ListToken| match counted {
            true => builder
                .node(&token.name)
                .ok_or(TopologyError::UnknownNode { name: token.name.clone() }),
            false => builder.node_or_add(&token.name),
        };
        let a = node(&first).map_err(|error| source.refuse(first.offset, error))?;
        let b = node(&second).map_err(|error| source.refuse(second.offset, error))?;
        let (attributes, weight) = line.attributes(&mut builder)?;
        builder.add_edge(a, b, attributes).map_err(|error| source.refuse(first.offset, error))?;
        builder.weights.note(a, b, weight);
        if header.directed.is_some() {
            arcs.insert((a, b));
        }
    }
    if let Some(offset) = header.directed
        && arcs.iter().any(|&(a, b)| !arcs.contains(&(b, a)))
    {
        return Err(source.directed(offset));
    }
    let mut parsed = source.finish(builder)?;
    let found = parsed.topology.node_count();
    if let Some(declared) = header.nodes.filter(|declared| *declared > found) {
        parsed.warnings.push(Warning::UnlistedNodes { declared, found });
    }
    if begins_with_edge && may_be_header(&parsed.topology) {
        let [a, b] = [0, 1].map(|i| parsed.topology.name(i).to_owned());
        parsed.warnings.push(Warning::PossibleHeader { a, b });
    }
    Ok(parsed)
}

/// Whether the text begins as SNAP's files do. A few edges may otherwise look like a matrix.
pub(super) fn has_snap_header(content: &str) -> bool {
    SnapHeader::of(content).nodes.is_some()
}

/// What the first comments say in the files of SNAP, the Stanford Network Analysis Project.
#[derive(Default)]
struct SnapHeader {
    /// The offset of the line that gives the edges a direction.
    directed: Option<usize>,
    nodes: Option<usize>,
}

impl SnapHeader {
    fn of(content: &str) -> SnapHeader {
        let mut header = SnapHeader::default();
        for (offset, line) in lines(content) {
            let Some(comment) = line.strip_prefix('#').map(str::trim_start) else { break };
            // SNAP also begins its undirected graphs so, and then speaks of unordered pairs.
            if comment.starts_with("Directed graph") && !comment.contains("unordered pair") {
                header.directed = Some(offset);
            }
            if let Some(rest) = comment.strip_prefix("Nodes:") {
                header.nodes = rest.split_whitespace().next().and_then(|count| count.parse().ok());
            }
        }
        header
    }
}

/// Whether the first two nodes are named by words, and are joined to each other but not to the rest.
fn may_be_header(topology: &Topology) -> bool {
    let is_apart = |i: usize| topology.neighbors(i) == [1 - i];
    let is_word = |i: usize| topology.name(i).parse::<f64>().is_err();
    topology.node_count() > 2 && (0..2).all(|i| is_apart(i) && is_word(i))
}

struct ListToken {
    name: String,
    quoted: bool,
    offset: usize,
}

/// The unread rest of a line.
struct Line<'a> {
    source: &'a Source<'a>,
    rest: &'a str,
    offset: usize,
    /// What alone separates the parts.
    separator: Option<char>,
}

impl<'a> Line<'a> {
    fn advance(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        self.offset += bytes;
        taken
    }

    fn skip_blank(&mut self) {
        let blank = self.rest.len() - self.rest.trim_start().len();
        self.advance(blank);
    }

    /// Skips spaces and tabs, and at most one comma.
    fn skip_separator(&mut self) {
        self.skip_blank();
        if self.rest.starts_with(self.separator.unwrap_or(',')) {
            self.advance(1);
            self.skip_blank();
        }
    }

    /// The next name. `None` at the end of the line or at a comment.
    fn name(&mut self) -> Result<Option<ListToken>, ParseError> {
        self.skip_blank();
        let (offset, tuple_len) = (self.offset, self.tuple_len().unwrap_or(0));
        let token = match self.rest.bytes().next() {
            None | Some(b'#' | b'%') => return Ok(None),
            Some(b'"') => {
                let bytes = self.quoted_len('"')?;
                let text = self.advance(bytes);
                let name = serde_json::from_str(text)
                    .map_err(|_| self.source.expected(offset, "a JSON string"))?;
                ListToken { name, quoted: true, offset }
            }
            Some(b'{' | b',') => return Err(self.source.expected(offset, "a node name")),
            Some(_) if tuple_len > 0 => {
                ListToken { name: self.advance(tuple_len).to_owned(), quoted: false, offset }
            }
            Some(_) => ListToken { name: self.word().trim().to_owned(), quoted: false, offset },
        };
        self.skip_separator();
        Ok(Some(token))
    }

    /// Length in bytes of the Python tuple that begins here, if one does. networkx names the nodes of its grids so.
    fn tuple_len(&self) -> Option<usize> {
        self.rest.strip_prefix('(').filter(|_| self.separator.is_none())?;
        let mut depth = 0;
        let closes = |c: char| {
            depth += i32::from(c == '(') - i32::from(c == ')');
            depth == 0
        };
        let (tuple, after) = self.rest.split_at(self.rest.find(closes)? + 1);
        let is_whole_word = after.chars().next().is_none_or(|c| c.is_whitespace() || c == ',');
        (tuple.contains(',') && !tuple.contains(['"', '{']) && is_whole_word).then_some(tuple.len())
    }

    /// Length in bytes of the quoted text that begins here, including both quotes.
    fn quoted_len(&self, quote: char) -> Result<usize, ParseError> {
        let mut escaped = false;
        for (index, c) in self.rest.char_indices().skip(1) {
            match c {
                _ if escaped => escaped = false,
                '\\' => escaped = true,
                c if c == quote => return Ok(index + 1),
                _ => {}
            }
        }
        Err(self.source.expected_but(self.offset, format!("a closing {quote}"), "none on the line"))
    }

    /// Reads the rest of the line: nothing, a rate, or a dictionary. Returns the attributes and the weight.
    fn attributes(
        &mut self,
        builder: &mut TopologyBuilder,
    ) -> Result<(Attributes, Option<f64>), ParseError> {
        let (mut attributes, mut weight) = (Attributes::default(), None);
        match self.rest.bytes().next() {
            None | Some(b'#' | b'%') => return Ok((attributes, weight)),
            Some(b'{') => weight = self.dictionary(&mut attributes)?,
            Some(_) => {
                let start = self.offset;
                let number = self.word();
                let rate = self
                    .source
                    .plain_number(number.trim(), self.separator.unwrap_or(','))
                    .parse()
                    .map_err(|_| self.source.expected(start, "a rate or a {…} of attributes"))?;
                builder.has_bare_rates = true;
                attributes.rate = Some(rate);
            }
        }
        self.skip_blank();
        match self.rest.bytes().next() {
            None | Some(b'#' | b'%') => Ok((attributes, weight)),
            Some(_) => Err(self.source.expected(self.offset, "the end of the line")),
        }
    }

    fn word(&mut self) -> &'a str {
        let end = match self.separator {
            Some(separator) => self.rest.find(separator),
            None => self.rest.find(|c: char| c.is_whitespace() || is_special(c)),
        };
        self.advance(end.unwrap_or(self.rest.len()))
    }

    /// Reads a flat dictionary and returns its weight. Values that are not numbers are allowed only for unknown names.
    fn dictionary(&mut self, attributes: &mut Attributes) -> Result<Option<f64>, ParseError> {
        let mut weight = None;
        self.advance(1);
        loop {
            self.skip_blank();
            match self.rest.chars().next() {
                Some('}') => break,
                Some(quote @ ('"' | '\'')) => {
                    let bytes = self.quoted_len(quote)?;
                    let key = &self.advance(bytes)[1..bytes - 1];
                    self.skip_blank();
                    if !self.rest.starts_with(':') {
                        return Err(self.source.expected(self.offset, "a colon"));
                    }
                    self.advance(1);
                    self.skip_blank();
                    let start = self.offset;
                    let value = self.value()?;
                    if value != "None" && value != "null" {
                        if key == "weight" {
                            weight = Some(Weights::number(value));
                        }
                        self.source.set_attribute(attributes, key, value).map_err(|()| {
                            self.source.expected(start, format!("a number for {key}"))
                        })?;
                    }
                }
                _ => return Err(self.source.expected(self.offset, "a quoted key or }")),
            }
            self.skip_blank();
            match self.rest.chars().next() {
                Some(',') => drop(self.advance(1)),
                Some('}') => {}
                _ => return Err(self.source.expected(self.offset, "a comma or }")),
            }
        }
        self.advance(1);
        Ok(weight)
    }

    fn value(&mut self) -> Result<&'a str, ParseError> {
        let len = match self.rest.chars().next() {
            Some(quote @ ('"' | '\'')) => self.quoted_len(quote)?,
            _ => self.rest.find([',', '}']).unwrap_or(self.rest.len()),
        };
        Ok(self.advance(len).trim())
    }
}

/// Characters that end an unquoted name.
fn is_special(c: char) -> bool {
    matches!(c, ',' | '"' | '{')
}

pub(super) fn write(topology: &Topology) -> String {
    let names = topology.names();
    let written = |i: usize| if is_bare(names[i]) { names[i].to_owned() } else { quote(names[i]) };
    let mut edges = String::new();
    for edge in topology.edges() {
        edges += &format!("{} {}", written(edge.a), written(edge.b));
        if !edge.attributes().is_empty() {
            edges += &format!(" {{{}}}", members_of(edge.attributes()));
        }
        edges.push('\n');
    }
    // The reader numbers nodes in the order in which the edges mention them. If this order is wrong, a node has no
    // edge, or the first edge looks like a header, all nodes are listed first.
    let mut mentioned = topology.edges().iter().flat_map(|edge| [edge.a, edge.b]);
    let mut next = 0;
    let in_order = mentioned.all(|node| {
        next += usize::from(node == next);
        node < next
    });
    let mut text = String::new();
    if !in_order || next < names.len() || edge_table::detect(&edges) || may_be_header(topology) {
        for (i, name) in names.iter().enumerate() {
            // A whole number on the first line would be read as a number of nodes.
            let bare = is_bare(name) && !(i == 0 && name.parse::<usize>().is_ok());
            text += &if bare { (*name).to_owned() } else { quote(name) };
            text.push('\n');
        }
    }
    text + &edges
}

/// Whether the name can be written without quotes and does not make the file look like another format.
fn is_bare(name: &str) -> bool {
    !["->", "graph", "digraph", "strict"].iter().any(|word| name.eq_ignore_ascii_case(word))
        && !name.starts_with(['#', '%', '*', '<', '>', '[', '\u{FEFF}'])
        && !name.contains(|c: char| c.is_whitespace() || is_special(c))
}

#[cfg(test)]
mod tests {
    use super::super::{Format, Position, parse, place_of_fault};
    use super::*;

    fn read(content: &str) -> Result<Parsed, ParseError> {
        parse(content, Some(Format::EdgeList))
    }

    #[test]
    fn the_header_of_snap_names_directions_and_nodes_without_edges() {
        let parse = |text: &str| crate::format::parse(text, None);
        let directed = "# Directed graph: a.txt\n# Nodes: 3 Edges: 2\n0\t1\n1\t2\n";
        assert!(matches!(parse(directed), Err(ParseError::Directed { .. })));
        assert_eq!(parse(&format!("{directed}1\t0\n2\t1\n")).unwrap().topology.edge_count(), 2);
        let pairs = "graph (each unordered pair of nodes is saved once):";
        let undirected = directed.replace("graph:", pairs).replace("Nodes: 3", "Nodes: 4");
        let warnings = parse(&undirected).unwrap().warnings;
        assert_eq!(warnings, [Warning::UnlistedNodes { declared: 4, found: 3 }]);
    }

    #[test]
    fn what_networkx_writes_is_read() {
        let parsed = read("# by hand\n1 2 {'rate': 1.5, 'tag': 'a, b'}\n2 3 {}\n").unwrap();
        assert_eq!(parsed.topology.names(), ["1", "2", "3"]);
        assert_eq!(parsed.topology.edges()[0].rate, Some(1.5));
        assert_eq!(parsed.warnings, []);
    }

    #[test]
    fn count_line_and_both_directions_of_decentralizepy_are_read() {
        let parsed = read("3\n0 1\n1 0\n1 2\n2 1\n").unwrap();
        assert_eq!(parsed.topology.node_count(), 3);
        assert_eq!(parsed.topology.edge_count(), 2);
        assert_eq!(parsed.warnings.len(), 1);
        let ParseError::Graph { position, source, .. } = read("3\n0 1\n1 3\n").unwrap_err() else {
            panic!()
        };
        assert_eq!(position, Position { line: 3, column: 3 });
        assert_eq!(source, TopologyError::UnknownNode { name: "3".into() });
    }

    #[test]
    fn commas_tabs_and_bare_rates_are_read() {
        let parsed = read("a,b,0.5\nb\tc\t2\n").unwrap();
        assert_eq!(parsed.topology.edges()[1].rate, Some(2.0));
    }

    #[test]
    fn names_may_have_spaces_if_something_else_separates() {
        for text in [
            "Anna\tBo Li\nBo Li\tCy\t2.5\n",
            "Anna; Bo Li\nBo Li;Cy;2,5\n",
            "Anna,Bo Li\nBo Li,Cy,2.5\n",
        ] {
            let topology = read(text).unwrap().topology;
            assert_eq!(topology.names(), ["Anna", "Bo Li", "Cy"], "{text}");
            assert_eq!(topology.edges()[1].rate, Some(2.5), "{text}");
        }
    }

    /// networkx 3.6.1 reads the same edges with `read_edgelist(…, comments=" #")`. Its default cuts the names.
    #[test]
    fn a_comment_begins_a_word() {
        let text =
            "hub http://10.0.0.2/#w1 # first\nhub gpu#0 {} #\n#hub x\ngpu#0,gpu#1,2 % last\n";
        let topology = read(text).unwrap().topology;
        assert_eq!(topology.names(), ["hub", "http://10.0.0.2/#w1", "gpu#0", "gpu#1"]);
        assert_eq!(topology.edge_count(), 3);
    }

    #[test]
    fn a_file_without_an_edge_is_refused() {
        for text in ["a\n", "alice\nbob\n"] {
            let error = read(text).unwrap_err().to_string();
            assert!(
                error.contains("read as edge-list") && error.contains("two node names"),
                "{error}"
            );
        }
    }

    #[test]
    fn faults_have_their_place() {
        for (text, line, column) in [
            ("a b\na c {'rate': x}\n", 2, 14),
            ("a b nan\n", 1, 1),
            ("a b c d\n", 1, 5),
            ("a b 1 2\n", 1, 7),
            ("a b {'rate' 1}\n", 1, 13),
            ("a \"b\n", 1, 3),
            ("a -> b\n", 1, 6),
        ] {
            assert_eq!(place_of_fault(text, Some(Format::EdgeList)), (line, column), "{text:?}");
        }
        read("a b\nc").unwrap();
    }
}
