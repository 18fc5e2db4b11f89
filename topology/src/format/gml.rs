//! GML (Graph Modelling Language), as networkx, igraph and Gephi write it.
//!
//! ```text
//! graph [
//!   node [ id 0 label "alice" ]
//!   node [ id 1 label "bob" ]
//!   edge [ source 0 target 1 rate 2.5 ]
//! ]
//! ```
//!
//! - A node's name is its `label`, or as in igraph its `name`, if every node has one and no two are the same. Otherwise it is the `id`.
//! - `weight` is read as the rate if an edge has no `rate`.
//! - Other keys are skipped, and so are the lists in nodes and edges.
//! - Lines that begin with `#` are comments.
//!
//! The text is read twice, first for the nodes and then for the edges. So the edges may come first, and they are not
//! stored before they are checked.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::{ParseError, Parsed, Source};
use crate::graph::{Attributes, NODES_MAX, TopologyBuilder, TopologyError, Warning, Weights};

/// Whether a few plain keys and `graph [` begin the text.
pub(super) fn detect(content: &str) -> bool {
    let source = Source::new(super::Format::Gml, content);
    let mut reader = GmlReader { source: &source, offset: 0 };
    for _ in 0..KEYS_BEFORE_GRAPH_MAX {
        match reader.pair() {
            Ok(Some(GmlPair { key, value: GmlValue::List, .. })) => {
                return key.eq_ignore_ascii_case("graph");
            }
            Ok(Some(_)) => {}
            _ => return false,
        }
    }
    false
}

/// Programs write their name and a version there.
const KEYS_BEFORE_GRAPH_MAX: usize = 20;

pub(super) fn read(source: &Source<'_>) -> Result<Parsed, ParseError> {
    let mut nodes = Vec::new();
    records(source, "node", |record| {
        if nodes.len() == NODES_MAX {
            return Err(source.refuse(record.offset, TopologyError::TooManyNodes));
        }
        nodes.push((
            record.offset,
            record.required(source, "id")?,
            record.fields.get("label").or(record.fields.get("name")).cloned(),
        ));
        Ok(())
    })?;
    let mut labels = BTreeSet::new();
    let unnamed = nodes.iter().find(|(_, _, label)| {
        let label = label.as_deref().unwrap_or_default().trim();
        label.is_empty() || !labels.insert(label)
    });

    let mut builder = TopologyBuilder::new();
    if let Some((_, id, _)) = unnamed
        && nodes.iter().any(|(_, _, label)| label.is_some())
    {
        builder.warnings.push(Warning::LabelsIgnored { node: id.to_string() });
    }
    let mut places = BTreeMap::new();
    for (offset, id, label) in &nodes {
        let name = match label {
            Some(label) if unnamed.is_none() => label.trim(),
            _ => id,
        };
        builder
            .labels
            .extend(label.as_ref().map(|label| (builder.node_count(), label.to_string())));
        let place = builder.add_node(name).map_err(|error| source.refuse(*offset, error))?;
        if places.insert(id, place).is_some() {
            let error = TopologyError::DuplicateNode { name: id.to_string() };
            return Err(source.refuse(*offset, error));
        }
    }

    records(source, "edge", |record| {
        let end = |key| {
            let id = record.required(source, key)?;
            places.get(&id).copied().ok_or_else(|| {
                source.refuse(record.offset, TopologyError::UnknownNode { name: id.into_owned() })
            })
        };
        let (a, b) = (end("source")?, end("target")?);
        let mut attributes = Attributes::default();
        for (key, value) in &record.fields {
            source.set_attribute(&mut attributes, key, value).map_err(|()| {
                source.expected(record.offset, format!("an edge with a number as {key}"))
            })?;
        }
        builder.add_edge(a, b, attributes).map_err(|error| source.refuse(record.offset, error))?;
        builder.weights.note(a, b, record.fields.get("weight").map(|text| Weights::number(text)));
        Ok(())
    })?;
    source.finish(builder)
}

/// A node or an edge with those of its fields that have a meaning here.
struct Record<'a> {
    offset: usize,
    fields: BTreeMap<&'static str, Cow<'a, str>>,
}

/// The keys that are read, in lower case as in all files.
const KEYS: [&str; 9] =
    ["id", "label", "name", "source", "target", "weight", "rate", "latency_ms", "loss"];

impl<'a> Record<'a> {
    fn required(&self, source: &Source<'_>, key: &str) -> Result<Cow<'a, str>, ParseError> {
        let missing = || source.expected(self.offset, format!("a list with the key {key}"));
        self.fields.get(key).cloned().ok_or_else(missing)
    }
}

/// Calls `take` with every record of this kind in the one graph of the text.
fn records<'a>(
    source: &Source<'a>,
    kind: &str,
    mut take: impl FnMut(Record<'a>) -> Result<(), ParseError>,
) -> Result<(), ParseError> {
    let mut reader = GmlReader { source, offset: 0 };
    let mut graphs = 0;
    while let Some(GmlPair { offset, key, value }) = reader.pair()? {
        match value {
            GmlValue::List if key.eq_ignore_ascii_case("graph") => {
                graphs += 1;
                if graphs > 1 {
                    return Err(source.expected(offset, "exactly one graph in the file"));
                }
                reader.graph(offset, kind, &mut take)?;
            }
            GmlValue::List => reader.skip_list(offset)?,
            GmlValue::Text(_) => {}
        }
    }
    match graphs {
        0 => Err(source.expected(reader.offset, "graph [")),
        _ => Ok(()),
    }
}

struct GmlPair<'a> {
    /// The offset of the key.
    offset: usize,
    key: &'a str,
    value: GmlValue<'a>,
}

enum GmlValue<'a> {
    /// A number or a string.
    Text(Cow<'a, str>),
    /// An opened list.
    List,
}

struct GmlReader<'s, 'a> {
    source: &'s Source<'a>,
    offset: usize,
}

impl<'a> GmlReader<'_, 'a> {
    fn graph(
        &mut self,
        start: usize,
        kind: &str,
        take: &mut impl FnMut(Record<'a>) -> Result<(), ParseError>,
    ) -> Result<(), ParseError> {
        while let Some(GmlPair { offset, key, value }) = self.pair()? {
            match value {
                GmlValue::List if key.eq_ignore_ascii_case(kind) => {
                    take(self.record(offset, kind)?)?
                }
                GmlValue::List => self.skip_list(offset)?,
                GmlValue::Text(text) if key.eq_ignore_ascii_case("directed") && text == "1" => {
                    return Err(self.source.directed(offset));
                }
                GmlValue::Text(_) => {}
            }
        }
        self.close(start)
    }

    fn record(&mut self, start: usize, kind: &str) -> Result<Record<'a>, ParseError> {
        let mut fields = BTreeMap::new();
        while let Some(GmlPair { offset, key, value }) = self.pair()? {
            match value {
                GmlValue::List => self.skip_list(offset)?,
                GmlValue::Text(text) => {
                    if let Some(key) = KEYS.into_iter().find(|known| *known == key) {
                        fields.insert(key, text);
                    } else if kind == "edge" {
                        self.source.unknown.note(key, &text);
                    }
                }
            }
        }
        self.close(start)?;
        Ok(Record { offset: start, fields })
    }

    /// Skips the rest of an opened list and all lists in it.
    fn skip_list(&mut self, start: usize) -> Result<(), ParseError> {
        let mut depth = 1;
        while depth > 0 {
            match self.pair()? {
                Some(GmlPair { value: GmlValue::List, .. }) => depth += 1,
                Some(_) => {}
                None => {
                    self.close(start)?;
                    depth -= 1;
                }
            }
        }
        Ok(())
    }

    /// Takes the bracket that ends the list from `start`.
    fn close(&mut self, start: usize) -> Result<(), ParseError> {
        if !self.rest().starts_with(']') {
            return Err(self.source.expected_but(start, "a list that ends with ]", "no such end"));
        }
        self.offset += 1;
        Ok(())
    }

    /// The next key and its value. `None` at a closing bracket and at the end of the text.
    fn pair(&mut self) -> Result<Option<GmlPair<'a>>, ParseError> {
        self.skip_blank();
        let offset = self.offset;
        if self.rest().is_empty() || self.rest().starts_with(']') {
            return Ok(None);
        }
        let key = self.word();
        if !key.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') {
            return Err(self.source.expected(offset, "a key or ]"));
        }
        self.skip_blank();
        let value = match self.rest().chars().next() {
            Some('[') => {
                self.offset += 1;
                GmlValue::List
            }
            Some('"') => {
                let text = &self.rest()[1..];
                let Some(end) = text.find('"') else {
                    return Err(self.source.expected_but(self.offset, "a closing \"", "none"));
                };
                self.offset += end + 2;
                GmlValue::Text(unescape(&text[..end]))
            }
            _ => {
                let value_at = self.offset;
                let number = self.word();
                if !number.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '+' | '-' | '.'))
                    && !["nan", "inf"].iter().any(|word| number.eq_ignore_ascii_case(word))
                {
                    let expected = format!("a number, a string or a list for {}", shorten(key));
                    return Err(self.source.expected(value_at, expected));
                }
                GmlValue::Text(Cow::Borrowed(number))
            }
        };
        Ok(Some(GmlPair { offset, key, value }))
    }

    fn rest(&self) -> &'a str {
        &self.source.content[self.offset..]
    }

    fn word(&mut self) -> &'a str {
        let rest = self.rest();
        let end = rest.find(|c: char| c.is_whitespace() || matches!(c, '[' | ']' | '"'));
        let word = &rest[..end.unwrap_or(rest.len())];
        self.offset += word.len();
        word
    }

    fn skip_blank(&mut self) {
        loop {
            let rest = self.rest();
            self.offset += rest.len() - rest.trim_start().len();
            let at_line_start =
                self.offset == 0 || self.source.content[..self.offset].ends_with('\n');
            if !(at_line_start && self.rest().starts_with('#')) {
                return;
            }
            self.offset += self.rest().find('\n').unwrap_or(self.rest().len());
        }
    }
}

/// The first characters of a key, for a message.
fn shorten(key: &str) -> String {
    key.chars().take(super::SNIPPET_LEN).collect()
}

/// Replaces the character references, with which GML writes quotes and all characters outside of ASCII.
fn unescape(text: &str) -> Cow<'_, str> {
    if !text.contains('&') {
        return Cow::Borrowed(text);
    }
    let mut plain = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('&') {
        plain += before;
        let end = after.bytes().take(REFERENCE_LEN_MAX).position(|byte| byte == b';');
        let character = end.and_then(|end| character(&after[..end]));
        plain.push(character.unwrap_or('&'));
        rest = match (character, end) {
            (Some(_), Some(end)) => &after[end + 1..],
            _ => after,
        };
    }
    Cow::Owned(plain + rest)
}

/// `#x10FFFF;`, with some zeros.
const REFERENCE_LEN_MAX: usize = 12;

fn character(name: &str) -> Option<char> {
    match name {
        "amp" => Some('&'),
        "quot" => Some('"'),
        "apos" => Some('\''),
        "lt" => Some('<'),
        "gt" => Some('>'),
        _ => {
            let number = name.strip_prefix('#')?;
            let code = match number.strip_prefix(['x', 'X']) {
                Some(hexadecimal) => u32::from_str_radix(hexadecimal, 16),
                None => number.parse(),
            };
            char::from_u32(code.ok()?)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Format, parse, place_of_fault};
    use crate::graph::Warning;

    /// `networkx.generate_gml` (networkx 3.6.1), with lists and keys that other programs add.
    const NETWORKX: &str = r##"Creator "by hand"
Version 1
# a comment
graph [
  directed 0
  node [
    id 0
    label "Zo&#235; &#34;Z&#34;"
    graphics [ x 1.5 type "[" fill [ r 1 ] ]
  ]
  node [
    id 7
    label "bob & co"
  ]
  node [ id 2 label "carol" ]
  edge [ source 0 target 7 rate 2.5 weight 9 ]
  edge [ source 0 target 2 rate 4 viz [ a 1 ] ]
  edge [ source 7 target 2 loss 0.5 ]
]
"##;

    #[test]
    fn what_networkx_writes_is_read() {
        let parsed = parse(NETWORKX, None).unwrap();
        assert_eq!((parsed.format, parsed.warnings), (Format::Gml, vec![]));
        let topology = parsed.topology;
        assert_eq!(topology.names(), ["Zoë \"Z\"", "bob & co", "carol"]);
        let rates: Vec<_> =
            topology.edges().iter().map(|edge| (edge.a, edge.b, edge.rate)).collect();
        assert_eq!(rates, [(0, 1, Some(2.5)), (0, 2, Some(4.0)), (1, 2, None)]);
        assert_eq!(topology.edges()[2].loss, Some(0.5));
    }

    #[test]
    fn nodes_are_named_by_their_ids_if_labels_repeat() {
        let text = NETWORKX.replace("carol", "bob & co");
        let parsed = parse(&text, None).unwrap();
        assert_eq!(parsed.topology.names(), ["0", "7", "2"]);
        assert!(parsed.warnings.contains(&Warning::LabelsIgnored { node: "2".into() }));
    }

    #[test]
    fn blanks_around_a_label_are_no_part_of_its_name() {
        let parsed = parse(&NETWORKX.replace("carol", "  carol "), None).unwrap();
        assert_eq!(parsed.topology, parse(NETWORKX, None).unwrap().topology);
        assert_eq!(parsed.topology.name(2), "carol");
    }

    #[test]
    fn weights_are_rates_with_a_warning() {
        let text = "graph [ edge [ source 1 target 2 weight 3 ] node [ id 1 ] node [ id 2 ] ]";
        let parsed = parse(text, None).unwrap();
        assert_eq!(parsed.topology.edges()[0].rate, Some(3.0));
        assert_eq!(parsed.warnings, [Warning::NumbersReadAsRates]);
    }

    #[test]
    fn faults_have_their_place() {
        for (from, to, line, column) in [
            ("directed 0", "directed 1", 5, 3),
            ("target 7", "target 8", 16, 3),
            ("target 7 ", "", 16, 3),
            ("rate 2.5", "rate \"fast\"", 16, 3),
            ("id 7", "id 0", 11, 3),
            ("Version 1", "Version", 4, 1),
            ("loss 0.5 ]\n]", "loss 0.5 ]", 4, 1),
            ("\"carol\"", "\"carol", 15, 21),
            ("Version 1", "graph [ ]", 4, 1),
        ] {
            assert_eq!(
                place_of_fault(&NETWORKX.replace(from, to), Some(Format::Gml)),
                (line, column),
                "{to:?}"
            );
        }
    }
}
