//! A subset of Graphviz DOT.
//!
//! Supported are `graph`, node and edge statements with attributes, chains `a -- b -- c`, flat groups `a -- {b c}` and
//! defaults such as `edge [rate=2]`. Subgraphs are read as parts of the graph. Ports are ignored. In a quoted name,
//! `\"` is a quote and `\\` is one backslash. (Graphviz itself keeps both characters.) Directed graphs are refused.
//!
//! petgraph's `Dot` numbers the nodes, and writes all weights as labels. So if all nodes are whole numbers, their labels
//! are their names, and the labels of edges are their weights.

use std::collections::BTreeMap;

use super::{ParseError, Parsed, Source};
use crate::graph::{Attributes, EDGES_MAX, Topology, TopologyBuilder, TopologyError, Weights};

pub(super) fn detect(content: &str) -> bool {
    let mut lexer = Lexer { content, offset: 0 };
    let mut word = || lexer.next().ok().map(|token| token.kind);
    let is_graph = |kind: &Option<TokenKind>| {
        matches!(kind, Some(TokenKind::Id(id)) if id.eq_ignore_ascii_case("graph")
            || id.eq_ignore_ascii_case("digraph"))
    };
    let mut first = word();
    if matches!(&first, Some(TokenKind::Id(id)) if id.eq_ignore_ascii_case("strict")) {
        first = word();
    }
    // In an edge list, "graph" could be the name of a node. But only in DOT a brace follows.
    is_graph(&first)
        && match word() {
            Some(TokenKind::Mark('{')) => true,
            Some(TokenKind::Id(_) | TokenKind::Quoted(_)) => word() == Some(TokenKind::Mark('{')),
            _ => false,
        }
}

pub(super) fn read(source: &Source<'_>) -> Result<Parsed, ParseError> {
    let lexer = Lexer { content: source.content, offset: 0 };
    let mut parser = Parser::new(source, lexer)?;
    parser.header()?;
    parser.statements()?;
    parser.use_labels();
    source.finish(parser.builder)
}

#[derive(Debug, Clone, PartialEq)]
enum TokenKind {
    Id(String),
    Quoted(String),
    /// A brace, a bracket, `=` or `:`.
    Mark(char),
    /// A comma or semicolon.
    Separator,
    Line,
    Arrow,
    End,
}

#[derive(Debug, Clone)]
struct Token {
    kind: TokenKind,
    offset: usize,
}

struct Lexer<'a> {
    content: &'a str,
    offset: usize,
}

/// The place of an error, and what was expected there.
type Fault = (usize, &'static str);

impl Lexer<'_> {
    fn next(&mut self) -> Result<Token, Fault> {
        self.skip_blank()?;
        let offset = self.offset;
        let rest = &self.content[offset..];
        let (kind, len) = match rest.chars().next() {
            None => (TokenKind::End, 0),
            Some(mark @ ('{' | '}' | '[' | ']' | '=' | ':')) => (TokenKind::Mark(mark), 1),
            Some(',' | ';') => (TokenKind::Separator, 1),
            Some('"') => quoted(rest, offset)?,
            Some('<') => (TokenKind::Quoted(String::new()), markup_len(rest, offset)?),
            Some('-') if rest.starts_with("--") => (TokenKind::Line, 2),
            Some('-') if rest.starts_with("->") => (TokenKind::Arrow, 2),
            Some(c) if is_word(c) || c == '-' => {
                // A minus may begin a number. It is not allowed elsewhere in a name.
                let mut rest_of_name = rest.char_indices().skip(1);
                let end = rest_of_name.find(|&(_, c)| !is_word(c));
                let end = end.map_or(rest.len(), |(end, _)| end);
                (TokenKind::Id(rest[..end].to_owned()), end)
            }
            Some(_) => return Err((offset, "a name, a brace, a bracket or an edge")),
        };
        self.offset += len;
        Ok(Token { kind, offset })
    }

    fn skip_blank(&mut self) -> Result<(), Fault> {
        loop {
            let rest = &self.content[self.offset..];
            let trimmed = rest.trim_start();
            self.offset += rest.len() - trimmed.len();
            let at_line_start = self.content[..self.offset].ends_with('\n') || self.offset == 0;
            if trimmed.starts_with("//") || (trimmed.starts_with('#') && at_line_start) {
                self.offset += trimmed.find('\n').unwrap_or(trimmed.len());
            } else if let Some(comment) = trimmed.strip_prefix("/*") {
                let end = comment.find("*/").ok_or((self.offset, "a closing */"))?;
                self.offset += end + 4;
            } else {
                return Ok(());
            }
        }
    }
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == '.' || (!c.is_ascii() && !c.is_whitespace())
}

fn quoted(rest: &str, offset: usize) -> Result<(TokenKind, usize), Fault> {
    let mut text = String::new();
    let mut chars = rest.char_indices().skip(1);
    while let Some((index, c)) = chars.next() {
        match c {
            '"' => return Ok((TokenKind::Quoted(text), index + 1)),
            '\\' => match chars.next() {
                Some((_, escaped @ ('"' | '\\'))) => text.push(escaped),
                Some((_, '\n')) => {}
                Some((_, other)) => text.extend(['\\', other]),
                None => break,
            },
            _ => text.push(c),
        }
    }
    Err((offset, "a closing quote"))
}

/// Length in bytes of an HTML-like label with balanced angle brackets.
fn markup_len(rest: &str, offset: usize) -> Result<usize, Fault> {
    let mut depth = 0;
    for (index, byte) in rest.bytes().enumerate() {
        match byte {
            b'<' => depth += 1,
            b'>' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return Ok(index + 1);
        }
    }
    Err((offset, "a closing >"))
}

struct Parser<'a> {
    source: &'a Source<'a>,
    lexer: Lexer<'a>,
    token: Token,
    builder: TopologyBuilder,
    /// The edge defaults of the graph and of each open subgraph.
    defaults: Vec<List>,
    /// The labels of nodes, by their numbers.
    node_labels: BTreeMap<usize, String>,
    edge_labels: Weights,
}

/// What the attribute lists of an edge say.
#[derive(Clone, Copy, Default)]
struct List {
    attributes: Attributes,
    weight: Option<f64>,
    /// The label as a weight, if it has a digit.
    label: Option<f64>,
}

/// A label without what Rust's `{:?}` adds to a string, and `{:#?}` to any value.
fn plain_label(label: &str) -> String {
    let label = label.strip_suffix("\\l").unwrap_or(label);
    serde_json::from_str(label).unwrap_or_else(|_| label.to_owned())
}

impl<'a> Parser<'a> {
    fn new(source: &'a Source<'a>, mut lexer: Lexer<'a>) -> Result<Self, ParseError> {
        let token = lexer.next().map_err(|(offset, expected)| source.expected(offset, expected))?;
        let builder = TopologyBuilder::new();
        let (node_labels, edge_labels) = Default::default();
        Ok(Self {
            source,
            lexer,
            token,
            builder,
            defaults: vec![List::default()],
            node_labels,
            edge_labels,
        })
    }

    /// Takes labels as names and weights, if the nodes are numbered as petgraph does it.
    fn use_labels(&mut self) {
        let count = self.builder.node_count();
        let is_number = |i| self.builder.name(i).is_some_and(|name| name.parse::<usize>().is_ok());
        if !(0..count).all(is_number) {
            self.builder.labels = std::mem::take(&mut self.node_labels);
            return;
        }
        if self.builder.weights.is_empty() {
            self.builder.weights = std::mem::take(&mut self.edge_labels);
        }
        let labels: Vec<String> = self.node_labels.values().cloned().collect();
        // Nodes without a weight have the label "()".
        if labels.len() == count && labels.iter().any(|label| label != "()") {
            self.builder.name_by(&labels);
        } else if labels.len() < count {
            self.builder.labels = std::mem::take(&mut self.node_labels);
        }
    }

    /// Returns the current token and moves to the next one.
    fn take(&mut self) -> Result<Token, ParseError> {
        let next = self
            .lexer
            .next()
            .map_err(|(offset, expected)| self.source.expected(offset, expected))?;
        Ok(std::mem::replace(&mut self.token, next))
    }

    fn take_if(&mut self, kind: &TokenKind) -> Result<bool, ParseError> {
        let matches = self.token.kind == *kind;
        if matches {
            self.take()?;
        }
        Ok(matches)
    }

    fn require(&mut self, kind: &TokenKind, expected: &str) -> Result<(), ParseError> {
        match self.take_if(kind)? {
            true => Ok(()),
            false => Err(self.source.expected(self.token.offset, expected)),
        }
    }

    /// Whether the current token is this word without quotes, in upper or lower case.
    fn at_word(&self, word: &str) -> bool {
        matches!(&self.token.kind, TokenKind::Id(id) if id.eq_ignore_ascii_case(word))
    }

    fn text(&mut self, expected: &str) -> Result<(String, usize), ParseError> {
        let (TokenKind::Id(text) | TokenKind::Quoted(text)) = &mut self.token.kind else {
            return Err(self.source.expected(self.token.offset, expected));
        };
        Ok((std::mem::take(text), self.take()?.offset))
    }

    fn header(&mut self) -> Result<(), ParseError> {
        if self.at_word("strict") {
            self.take()?;
        }
        if self.at_word("digraph") {
            return Err(self.source.directed(self.token.offset));
        }
        if !self.at_word("graph") {
            return Err(self.source.expected(self.token.offset, "graph"));
        }
        self.take()?;
        if matches!(self.token.kind, TokenKind::Id(_) | TokenKind::Quoted(_)) {
            self.take()?;
        }
        self.require(&TokenKind::Mark('{'), "{")
    }

    /// Reads all statements to the end of the text. The stack of defaults shows which subgraphs are open.
    fn statements(&mut self) -> Result<(), ParseError> {
        loop {
            match &self.token.kind {
                TokenKind::Separator => drop(self.take()?),
                TokenKind::Mark('{') => self.open_subgraph()?,
                TokenKind::Mark('}') => {
                    self.take()?;
                    self.defaults.pop();
                    if self.defaults.is_empty() {
                        return self.require(&TokenKind::End, "the end of the file");
                    }
                    if matches!(self.token.kind, TokenKind::Line | TokenKind::Arrow) {
                        let offset = self.token.offset;
                        let expected = "a subgraph on the right of an edge, or a flat group {…}";
                        return Err(self.source.expected(offset, expected));
                    }
                }
                TokenKind::Id(_) if self.at_word("subgraph") => {
                    self.take()?;
                    if matches!(self.token.kind, TokenKind::Id(_) | TokenKind::Quoted(_)) {
                        self.take()?;
                    }
                    self.open_subgraph()?;
                }
                TokenKind::Id(_) if self.at_word("graph") || self.at_word("node") => {
                    self.take()?;
                    self.lists(&mut List::default(), false)?;
                }
                TokenKind::Id(_) if self.at_word("edge") => {
                    self.take()?;
                    let mut defaults = self.default();
                    self.lists(&mut defaults, false)?;
                    *self.defaults.last_mut().expect("the graph itself is open") = defaults;
                }
                TokenKind::Id(_) | TokenKind::Quoted(_) => self.node_or_edges()?,
                _ => return Err(self.source.expected(self.token.offset, "a statement or }")),
            }
        }
    }

    fn default(&self) -> List {
        *self.defaults.last().expect("the graph itself is open")
    }

    fn open_subgraph(&mut self) -> Result<(), ParseError> {
        self.require(&TokenKind::Mark('{'), "{")?;
        if self.defaults.len() == DEPTH_MAX {
            let expected = format!("at most {DEPTH_MAX} nested subgraphs");
            return Err(self.source.expected(self.token.offset, expected));
        }
        self.defaults.push(self.default());
        Ok(())
    }

    /// Reads `a`, `a [x=1]`, `a -- b -- {c d} [rate=2]`, or `name = value` of the graph.
    fn node_or_edges(&mut self) -> Result<(), ParseError> {
        let (name, offset) = self.text("a node name")?;
        if self.take_if(&TokenKind::Mark('='))? {
            self.text("a value")?;
            return Ok(());
        }
        let first = self.node(&name, offset)?;
        let mut group = vec![first];
        let mut edges = Vec::new();
        while matches!(self.token.kind, TokenKind::Line | TokenKind::Arrow) {
            let dash = self.take()?;
            if dash.kind == TokenKind::Arrow {
                return Err(self.source.directed(dash.offset));
            }
            let next = self.group()?;
            for &a in &group {
                edges.extend(next.iter().map(|&b| (a, b, dash.offset)));
                if edges.len() > EDGES_MAX {
                    return Err(self.source.refuse(dash.offset, TopologyError::TooManyEdges));
                }
            }
            group = next;
        }
        let mut list = self.default();
        let label = self.lists(&mut list, edges.is_empty())?;
        if let Some(label) = label.filter(|_| group == [first] && edges.is_empty()) {
            self.node_labels.insert(first, label);
        }
        for (a, b, offset) in edges {
            self.builder
                .add_edge(a, b, list.attributes)
                .map_err(|error| self.source.refuse(offset, error))?;
            self.builder.weights.note(a, b, list.weight);
            self.edge_labels.note(a, b, list.label);
        }
        Ok(())
    }

    fn node(&mut self, name: &str, offset: usize) -> Result<usize, ParseError> {
        while self.take_if(&TokenKind::Mark(':'))? {
            self.text("a port")?;
        }
        self.builder.node_or_add(name).map_err(|error| self.source.refuse(offset, error))
    }

    /// Reads a node or a flat group of nodes.
    fn group(&mut self) -> Result<Vec<usize>, ParseError> {
        if self.at_word("subgraph") {
            self.take()?;
            if !matches!(self.token.kind, TokenKind::Mark('{')) {
                self.text("the name of a subgraph or {")?;
            }
        } else if self.token.kind != TokenKind::Mark('{') {
            let (name, offset) = self.text("a node name or {")?;
            return Ok(vec![self.node(&name, offset)?]);
        }
        self.require(&TokenKind::Mark('{'), "{")?;
        let mut group = Vec::new();
        while !self.take_if(&TokenKind::Mark('}'))? {
            if !self.take_if(&TokenKind::Separator)? {
                let (name, offset) = self.text("a node name or }")?;
                group.push(self.node(&name, offset)?);
            }
        }
        Ok(group)
    }

    /// Reads attribute lists `[a=1, b=2][c=3]` of an edge or a node. Returns the label, which alone counts for a node.
    fn lists(&mut self, list: &mut List, is_node: bool) -> Result<Option<String>, ParseError> {
        let mut label = None;
        while self.take_if(&TokenKind::Mark('['))? {
            while !self.take_if(&TokenKind::Mark(']'))? {
                let (name, _) = self.text("an attribute or ]")?;
                if self.take_if(&TokenKind::Mark('='))? {
                    let (value, offset) = self.text("a value")?;
                    if name == "label" {
                        let text = label.insert(plain_label(&value));
                        let has_digit = text.contains(|c: char| c.is_ascii_digit());
                        list.label = has_digit.then(|| Weights::number(text));
                    } else if name == "weight" {
                        list.weight = Some(Weights::number(&value));
                    } else if !is_node {
                        self.source.set_attribute(&mut list.attributes, &name, &value).map_err(
                            |()| self.source.expected(offset, format!("a number for {name}")),
                        )?;
                    }
                }
                self.take_if(&TokenKind::Separator)?;
            }
        }
        Ok(label)
    }
}

/// Maximum depth of nested subgraphs, far more than users write.
const DEPTH_MAX: usize = 100;

pub(super) fn write(topology: &Topology) -> String {
    let mut text = String::from("graph {\n");
    let names: Vec<_> = topology.names().into_iter().map(quote).collect();
    for name in &names {
        text += &format!("  {name};\n");
    }
    for edge in topology.edges() {
        text += &format!("  {} -- {}", names[edge.a], names[edge.b]);
        let known: Vec<_> = edge
            .attributes()
            .known()
            .map(|(name, value)| match format!("{value:?}") {
                // DOT does not allow exponents outside of quotes.
                value if value.contains('e') => format!("{name}=\"{value}\""),
                value => format!("{name}={value}"),
            })
            .collect();
        if !known.is_empty() {
            text += &format!(" [{}]", known.join(", "));
        }
        text += ";\n";
    }
    text + "}\n"
}

fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('\\', "\\\\").replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    use super::super::{Format, parse, place_of_fault};

    #[test]
    fn chains_groups_defaults_and_subgraphs_are_read() {
        let text = r#"
            // a comment
            strict graph "G" {
              rankdir = LR; node [shape=box]
              edge [rate=2]
              a -- b -- c:n [latency_ms=5.5];
              c -- {d, "e \"f\""} [rate="3", label=<b<i>>];
              subgraph cluster_x { edge [rate=4] d -- g }
              g -- a /* default again */
              -1.5
            }"#;
        let parsed = parse(text, None).unwrap();
        assert_eq!(parsed.format, Format::Dot);
        let topology = &parsed.topology;
        assert_eq!(topology.names(), ["a", "b", "c", "d", "e \"f\"", "g", "-1.5"]);
        assert_eq!(topology.ends(), [(0, 1), (0, 5), (1, 2), (2, 3), (2, 4), (3, 5)]);
        let rates: Vec<_> = topology.edges().iter().map(|edge| edge.rate.unwrap()).collect();
        assert_eq!(rates, [2.0, 2.0, 2.0, 3.0, 3.0, 4.0]);
        assert_eq!(topology.edges()[0].latency_ms, Some(5.5));
    }

    #[test]
    fn faults_have_their_place() {
        for (text, column) in [
            ("digraph { a -> b }", 1),
            ("graph { a -> b }", 11),
            ("graph { a -- }", 14),
            ("graph { a -- b [rate=x] }", 22),
            ("graph { a -- b [rate=nan] }", 11),
            ("graph { a -- b", 15),
            ("graph { \"a", 9),
            ("graph { a } b", 13),
            ("graph { a /* }", 11),
            ("graph { {a b} -- c }", 15),
        ] {
            assert_eq!(place_of_fault(text, Some(Format::Dot)), (1, column), "{text:?}");
        }
    }

    #[test]
    fn deep_nesting_is_refused() {
        let text = format!("graph {}", "{".repeat(100_000));
        let error = parse(&text, Some(Format::Dot)).unwrap_err().to_string();
        assert!(error.contains("nested"), "{error}");
    }
}
