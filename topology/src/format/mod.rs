//! Graph files: reads text into a [`Topology`] and writes it back.
//!
//! There is one source file per format. Each reader turns any text into a topology or a [`ParseError`], which gives the
//! line, the column and what was expected. No reader is recursive. Memory is limited by the length of the text
//! ([`CONTENT_LEN_MAX`]) and by the limits of a topology.
//!
//! A graph has the same meaning in every format. It is undirected. Self-loops are left out, and repeated edges are merged. The
//! edge attributes are `rate`, `latency_ms` and `loss`. `weight` is the rate of an edge without `rate`, unless one such
//! weight is no number above 0. Other attributes are ignored. A file without any edge is refused, because it is usually a
//! file of another format.
//!
//! | format | names | attributes | reads | writes |
//! |---|---|---|---|---|
//! | petgraph JSON | yes | all | yes | yes |
//! | networkx node-link JSON | yes | all | yes | yes |
//! | GraphML | yes | all | yes | yes |
//! | DOT | yes | all | a subset | yes |
//! | edge list | yes | all | yes | yes |
//! | adjacency CSV | yes | reads any one; writes the rate, if every edge has one | yes | yes |
//! | GML | yes | all | yes | no |
//! | adjacency list | yes | none | yes | no |
//! | graph6 | no | none | yes | no |
//! | sparse6 | no | none | yes | no |
//!
//! Other known formats are refused by name, with a way out.

mod adjacency;
mod adjacency_list;
mod decimal;
mod dot;
mod edge_list;
mod edge_table;
mod gml;
mod graph6;
mod graphml;
mod json;
mod node_link;
mod petgraph_json;
mod sparse6;
mod unknown;
mod unsupported;

pub use graphml::escape_xml;

use std::borrow::Cow;
use std::fmt;

use thiserror::Error;

use crate::graph::{Attributes, Topology, TopologyBuilder, TopologyError, Warning, bare_number};
use decimal::Decimals;
use unknown::UnknownAttributes;

/// A file format. The name in parentheses is its text form.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::VariantArray,
)]
#[strum(serialize_all = "kebab-case")]
pub enum Format {
    /// Serde JSON of a petgraph graph, the crate's main format (`petgraph`).
    #[strum(serialize = "petgraph")]
    PetgraphJson,
    /// networkx node-link data, with `edges` or `links` (`node-link`).
    #[strum(serialize = "node-link")]
    NodeLinkJson,
    /// GraphML as networkx, igraph and Gephi write it (`graphml`).
    #[strum(serialize = "graphml")]
    GraphMl,
    /// A subset of Graphviz DOT (`dot`).
    Dot,
    /// GML, the Graph Modelling Language (`gml`). It can be read but not written.
    Gml,
    /// Two nodes per line, or a table with a header (`edge-list`).
    EdgeList,
    /// A node and its neighbors per line, as networkx writes it (`adjacency-list`). It can be read but not written.
    AdjacencyList,
    /// A symmetric matrix (`adjacency`).
    #[strum(serialize = "adjacency")]
    AdjacencyCsv,
    /// One line of printable characters (`graph6`). It can be read but not written.
    Graph6,
    /// One line of printable characters that lists the edges (`sparse6`). It can be read but not written.
    Sparse6,
}

/// A topology read from a file.
#[derive(Debug, Clone, PartialEq)]
pub struct Parsed {
    /// The topology.
    pub topology: Topology,
    /// The format as which the file was read.
    pub format: Format,
    /// What was repaired or guessed.
    pub warnings: Vec<Warning>,
}

impl Parsed {
    fn has_self_loops(&self) -> bool {
        self.warnings.iter().any(|warning| matches!(warning, Warning::SelfLoops { .. }))
    }
}

/// Reads a graph in the given format. Without one, the content decides.
///
/// The two JSON formats share a file suffix. So each is accepted if the other one is given. For the same reason, an edge
/// list with a header is accepted as adjacency CSV, and a matrix with blanks as an edge list.
///
/// # Errors
///
/// If the text does not have the format, or the graph cannot be a topology. The topology may still be disconnected; see
/// [`Topology::require_connected`].
///
/// ```
/// use rumormill_topology::format::{Format, parse};
///
/// let parsed = parse("alice bob {\"rate\": 2.0}\nbob carol\n", None).unwrap();
/// assert_eq!(parsed.format, Format::EdgeList);
/// assert_eq!(parsed.topology.names(), ["alice", "bob", "carol"]);
/// assert_eq!(parsed.topology.edges()[0].rate, Some(2.0));
/// ```
pub fn parse(content: &str, format: Option<Format>) -> Result<Parsed, ParseError> {
    if content.len() > CONTENT_LEN_MAX {
        return Err(ParseError::TooLong { len: content.len() });
    }
    let content = content.strip_prefix('\u{FEFF}').unwrap_or(content);
    // Programs of the first Macs end lines so.
    let is_old = content.contains('\r') && !content.contains('\n');
    let content =
        &*if is_old { content.replace('\r', "\n").into() } else { Cow::Borrowed(content) };
    if let Some(error) = unsupported::refuse(content.trim_start()) {
        return Err(error);
    }
    let shown = detect(content);
    let Some(declared) = format else {
        let parsed = read(content, shown.ok_or(ParseError::Unrecognized)?)?;
        // The rows of a small matrix look like edges, of which some are self-loops.
        let is_matrix = parsed.has_self_loops() && adjacency::is_square_of_numbers(content);
        return if is_matrix { read(content, Format::AdjacencyCsv) } else { Ok(parsed) };
    };
    if declared.is_json() && shown.is_some_and(Format::is_json) {
        return read(content, shown.unwrap_or(declared));
    }
    if declared == Format::AdjacencyCsv && edge_table::detect(content) {
        // The nodes of a matrix may have the names of a header.
        return read(content, declared).or_else(|_| read(content, Format::EdgeList));
    }
    match shown {
        Some(shown) if shown != declared && shown.is_unmistakable(content) => {
            Err(ParseError::WrongFormat { declared, shown })
        }
        // Edge lists are also saved as .csv.
        _ if declared == Format::AdjacencyCsv => read(content, declared).or_else(|error| {
            let is_list = shown == Some(Format::EdgeList) || adjacency::has_names_alone(content);
            let list = is_list.then(|| read(content, Format::EdgeList).ok()).flatten();
            // A faulty matrix has rows that begin with two zeros.
            let is_meant =
                |list: &Parsed| !list.has_self_loops() || shown == Some(Format::EdgeList);
            list.filter(is_meant).ok_or(error)
        }),
        // Matrices are also saved as .txt. A row of a small one looks like an edge, but nodes are not named by fractions.
        _ if declared == Format::EdgeList && adjacency::is_square_of_numbers(content) => {
            let is_name = |name: &&str| name.parse::<i64>().is_ok();
            match read(content, declared) {
                Ok(list) if list.topology.names().iter().all(is_name) && !list.has_self_loops() => {
                    Ok(list)
                }
                list => read(content, Format::AdjacencyCsv).or(list),
            }
        }
        Some(shown) if shown != declared => read(content, declared).map_err(|error| {
            // The content looks like another format. It has this format only if it can be read in it.
            match read(content, shown) {
                Ok(parsed) if parsed.topology.edge_count() > 0 => {
                    ParseError::WrongFormat { declared, shown }
                }
                _ => error,
            }
        }),
        _ => read(content, declared),
    }
}

fn read(content: &str, format: Format) -> Result<Parsed, ParseError> {
    let source = Source::new(format, content);
    match format {
        Format::PetgraphJson => petgraph_json::read(&source),
        Format::NodeLinkJson => node_link::read(&source),
        Format::GraphMl => graphml::read(&source),
        Format::Dot => dot::read(&source),
        Format::Gml => gml::read(&source),
        Format::EdgeList => edge_list::read(&source).map_err(|error| {
            // The last line of an adjacency list is never an edge, so such a file always ends here.
            match adjacency_list::is_complete(content) {
                true => ParseError::WrongFormat { declared: format, shown: Format::AdjacencyList },
                false => error,
            }
        }),
        Format::AdjacencyList => adjacency_list::read(&source),
        Format::AdjacencyCsv => adjacency::read(&source),
        Format::Graph6 => graph6::read(&source),
        Format::Sparse6 => sparse6::read(&source),
    }
}

/// The graph as text of this format, ending in a newline.
///
/// # Errors
///
/// [`WriteError`] for the formats that are only read.
pub fn write(topology: &Topology, format: Format) -> Result<String, WriteError> {
    match format {
        Format::PetgraphJson => Ok(petgraph_json::write(topology, |_| None)),
        Format::NodeLinkJson => Ok(node_link::write(topology)),
        Format::GraphMl => Ok(graphml::write(topology)),
        Format::Dot => Ok(dot::write(topology)),
        Format::EdgeList => Ok(edge_list::write(topology)),
        Format::AdjacencyCsv => Ok(adjacency::write(topology)),
        Format::Gml | Format::AdjacencyList | Format::Graph6 | Format::Sparse6 => {
            Err(WriteError { format })
        }
    }
}

/// The graph as petgraph's JSON. A node with a [label](Topology::label) is a struct of its name and its label.
pub fn write_with_labels(topology: &Topology) -> String {
    petgraph_json::write(topology, |node| topology.label(node))
}

/// The format that the text looks like, if any. This is fast and does not check the whole text.
pub fn detect(content: &str) -> Option<Format> {
    let content = content.trim_start_matches('\u{FEFF}').trim_start();
    match content.as_bytes().first()? {
        b'{' => Some(json::detect(content)),
        b'<' => Some(Format::GraphMl),
        _ if unsupported::refuse(content).is_some() => None,
        _ if content.starts_with(graph6::HEADER) => Some(Format::Graph6),
        _ if sparse6::detect(content) => Some(Format::Sparse6),
        _ if dot::detect(content) => Some(Format::Dot),
        _ if gml::detect(content) => Some(Format::Gml),
        _ if graph6::detect(content) => Some(Format::Graph6),
        _ if adjacency_list::detect(content) => Some(Format::AdjacencyList),
        _ if edge_list::has_snap_header(content) || edge_table::detect(content) => {
            Some(Format::EdgeList)
        }
        _ if adjacency::detect(content) => Some(Format::AdjacencyCsv),
        b'[' => None,
        _ => Some(Format::EdgeList),
    }
}

impl Format {
    /// The format for a path's suffix, in upper or lower case:
    ///
    /// - petgraph: `.json`
    /// - networkx: `.nodelink.json`, `.node-link.json`, `.nx.json`
    /// - GraphML: `.graphml`, `.xml`
    /// - DOT: `.dot`, `.gv`
    /// - GML: `.gml`
    /// - edge list: `.edges`, `.edgelist`, `.el`, `.txt`
    /// - adjacency list: `.adjlist`
    /// - adjacency CSV: `.csv`, `.adj`
    /// - graph6: `.g6`, `.graph6`
    /// - sparse6: `.s6`, `.sparse6`
    pub fn from_path_suffix(path: &str) -> Option<Self> {
        let path = path.to_ascii_lowercase();
        let suffixes: [(&[&str], Self); 10] = [
            (&[".nodelink.json", ".node-link.json", ".nx.json"], Self::NodeLinkJson),
            (&[".json"], Self::PetgraphJson),
            (&[".graphml", ".xml"], Self::GraphMl),
            (&[".dot", ".gv"], Self::Dot),
            (&[".gml"], Self::Gml),
            (&[".edges", ".edgelist", ".el", ".txt"], Self::EdgeList),
            (&[".adjlist"], Self::AdjacencyList),
            (&[".csv", ".adj"], Self::AdjacencyCsv),
            (&[".g6", ".graph6"], Self::Graph6),
            (&[".s6", ".sparse6"], Self::Sparse6),
        ];
        let found = suffixes.iter().find(|(ends, _)| ends.iter().any(|end| path.ends_with(end)));
        found.map(|&(_, format)| format)
    }

    /// Whether [`write`] supports the format.
    pub fn is_written(self) -> bool {
        !matches!(self, Self::Gml | Self::AdjacencyList | Self::Graph6 | Self::Sparse6)
    }

    fn is_json(self) -> bool {
        matches!(self, Self::PetgraphJson | Self::NodeLinkJson)
    }

    /// Whether the first characters exclude all other formats. [`detect`] has recognized this format by them.
    fn is_unmistakable(self, content: &str) -> bool {
        match self {
            Self::PetgraphJson | Self::NodeLinkJson | Self::GraphMl | Self::Dot | Self::Gml => true,
            Self::AdjacencyList | Self::Sparse6 => true,
            Self::Graph6 => content.trim_start().starts_with(graph6::HEADER),
            Self::EdgeList | Self::AdjacencyCsv => false,
        }
    }
}

crate::name::named!(Format, "format");

/// The format cannot be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{format} is read, but not written; write petgraph, graphml or edge-list")]
pub struct WriteError {
    /// The format.
    pub format: Format,
}

/// A position in a text. Line and column are counted from 1, the column in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The line.
    pub line: usize,
    /// The character in the line.
    pub column: usize,
}

impl Position {
    /// The position of a byte offset. An offset past the end gives the end.
    pub fn new(content: &str, offset: usize) -> Self {
        let mut offset = offset.min(content.len());
        while !content.is_char_boundary(offset) {
            offset -= 1;
        }
        let before = &content[..offset];
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        Self {
            line: 1 + before.bytes().filter(|&byte| byte == b'\n').count(),
            column: 1 + before[line_start..].chars().count(),
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}", self.line, self.column)
    }
}

/// Why a text cannot be read as a topology.
#[derive(Debug, Clone, PartialEq, Error)]
pub enum ParseError {
    /// The text does not follow the format.
    #[error("{position}: expected {expected}, found {found}")]
    Syntax {
        /// The position of the error.
        position: Position,
        /// What was expected there.
        expected: String,
        /// What was found there.
        found: String,
    },
    /// The text follows the format, but its graph breaks a rule for topologies.
    #[error("{position}: {source}")]
    Graph {
        /// The position of the error.
        position: Position,
        /// The broken rule.
        source: TopologyError,
    },
    /// The edges have a direction.
    #[error(
        "{position}: the graph is directed, but exchanges go both ways; save it as an undirected graph"
    )]
    Directed {
        /// The position that shows the direction.
        position: Position,
    },
    /// The content has another format than declared.
    #[error(
        "expected {declared}, but the content is {shown}; rename the file or name the format \
         {shown}"
    )]
    WrongFormat {
        /// The format that the suffix or the user named.
        declared: Format,
        /// The format of the content.
        shown: Format,
    },
    /// The graph has no edge. Usually the file has another format than the one as which it was read.
    #[error("the file was read as {format} and has no edge (number of nodes: {nodes}); {help}")]
    NoEdge {
        /// The format as which the text was read.
        format: Format,
        /// Number of nodes.
        nodes: usize,
        /// What the user can do.
        help: &'static str,
    },
    /// The content has a known format that is not read.
    #[error("this is {name}, which is not read; {help}")]
    Unsupported {
        /// The format.
        name: &'static str,
        /// What the user can do.
        help: &'static str,
    },
    /// The content has no known format.
    #[error(
        "no known graph format; expected petgraph or node-link JSON, GraphML, DOT, GML, an edge \
         list, an adjacency list or matrix, graph6 or sparse6"
    )]
    Unrecognized,
    /// The text is longer than [`CONTENT_LEN_MAX`].
    #[error("{len} bytes of text; at most {CONTENT_LEN_MAX} are read, use a sparser format")]
    TooLong {
        /// Length of the text in bytes.
        len: usize,
    },
}

/// Maximum length of a text, in bytes. The largest allowed graph fits as JSON, and a matrix of 20,000 nodes fits as
/// CSV.
pub const CONTENT_LEN_MAX: usize = 1 << 30;

/// The text that is being read. Errors need it to give positions.
struct Source<'a> {
    format: Format,
    content: &'a str,
    unknown: UnknownAttributes,
    decimals: Decimals,
}

impl<'a> Source<'a> {
    fn new(format: Format, content: &'a str) -> Self {
        Source {
            format,
            content,
            unknown: UnknownAttributes::default(),
            decimals: Decimals::default(),
        }
    }

    /// Sets the attribute with this name, or notes that the name is unknown.
    fn set_attribute(&self, attributes: &mut Attributes, name: &str, text: &str) -> Result<(), ()> {
        match attributes.field(name) {
            Some(field) => *field = Some(bare_number(text).parse().map_err(drop)?),
            None => self.unknown.note(name, text),
        }
        Ok(())
    }

    fn expected(&self, offset: usize, expected: impl Into<String>) -> ParseError {
        self.expected_but(offset, expected, snippet(self.content, offset))
    }

    fn expected_but(
        &self,
        offset: usize,
        expected: impl Into<String>,
        found: impl Into<String>,
    ) -> ParseError {
        let position = Position::new(self.content, offset);
        ParseError::Syntax { position, expected: expected.into(), found: found.into() }
    }

    fn refuse(&self, offset: usize, source: TopologyError) -> ParseError {
        ParseError::Graph { position: Position::new(self.content, offset), source }
    }

    fn directed(&self, offset: usize) -> ParseError {
        ParseError::Directed { position: Position::new(self.content, offset) }
    }

    fn finish(&self, builder: TopologyBuilder) -> Result<Parsed, ParseError> {
        let (topology, mut warnings) =
            builder.finish().map_err(|error| self.refuse(self.content.len(), error))?;
        if topology.edge_count() == 0 {
            let (format, nodes) = (self.format, topology.node_count());
            let help = match format {
                Format::EdgeList => {
                    "write two node names on each line, separated by a blank or a comma, or give \
                     the file the suffix of its format"
                }
                _ => "join at least two nodes with an edge",
            };
            return Err(ParseError::NoEdge { format, nodes, help });
        }
        warnings.extend(self.unknown.warning().into_iter().chain(self.decimals.warning()));
        Ok(Parsed { topology, format: self.format, warnings })
    }
}

/// The byte offset at which a line begins. Lines are counted from 1.
fn line_start(text: &str, line: usize) -> usize {
    text.split_inclusive('\n').take(line.saturating_sub(1)).map(str::len).sum()
}

/// The first characters at an offset, in quotes.
fn snippet(content: &str, offset: usize) -> String {
    match content.get(offset..) {
        None | Some("") => "the end of the file".to_owned(),
        Some(rest) if rest.starts_with(['\n', '\r']) => "the end of the line".to_owned(),
        Some(rest) => {
            let line = rest.split(['\n', '\r']).next().unwrap_or_default();
            let mut shown: String = line.chars().take(SNIPPET_LEN).collect();
            if line.chars().nth(SNIPPET_LEN).is_some() {
                shown.push('…');
            }
            format!("{shown:?}")
        }
    }
}

const SNIPPET_LEN: usize = 24;

/// The line and the column at which a text is refused.
#[cfg(test)]
fn place_of_fault(text: &str, format: Option<Format>) -> (usize, usize) {
    match parse(text, format).unwrap_err() {
        ParseError::Syntax { position, .. }
        | ParseError::Graph { position, .. }
        | ParseError::Directed { position, .. } => (position.line, position.column),
        other => panic!("{text:?}: {other}"),
    }
}
