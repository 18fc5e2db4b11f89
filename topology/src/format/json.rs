//! The common parts of the two JSON formats: objects and arrays of raw values. Each raw value knows its place in the
//! text. Raw values are skipped without recursion, so deep nesting is no danger.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::unknown::is_harmless;
use super::{Format, ParseError, Source, line_start};
use crate::graph::{Attributes, Weights, bare_number};

pub(super) type Members<'a> = BTreeMap<String, &'a RawValue>;

/// Values are searched down to this depth of enums, structs and tuples.
const DEPTH_MAX: usize = 8;

/// A number, text or truth value within others.
pub(super) struct Leaf<'a> {
    /// The keys that lead to it, as in `Wan.latency_ms` or `Wan[0]`.
    pub(super) path: String,
    pub(super) text: &'a str,
}

/// The leaves of the value at this path. Null is none, and a value that lies too deep counts as the number 0.
pub(super) fn leaves<'a>(path: &str, raw: &'a RawValue) -> Vec<Leaf<'a>> {
    let mut found = Vec::new();
    let mut open = vec![(path.to_owned(), raw, 0)];
    while let Some((path, raw, depth)) = open.pop() {
        let text = raw.get();
        if !text.starts_with(['{', '[']) {
            found.extend((text != "null").then_some(Leaf { path, text }));
        } else if depth == DEPTH_MAX {
            found.push(Leaf { path: path + "…", text: "0" });
        } else if let Ok(members) = serde_json::from_str::<Members>(text) {
            let inner = |(key, raw)| (format!("{}.{key}", shortened(&path)), raw, depth + 1);
            open.extend(members.into_iter().rev().map(inner));
        } else if let Ok(elements) = serde_json::from_str::<Vec<&RawValue>>(text) {
            let inner = |(index, raw)| (format!("{}[{index}]", shortened(&path)), raw, depth + 1);
            open.extend(elements.into_iter().enumerate().rev().map(inner));
        }
    }
    found
}

/// Each leaf has a copy of its path, so a long key must not be copied whole.
fn shortened(path: &str) -> &str {
    path.char_indices().nth(64).map_or(path, |(end, _)| &path[..end])
}

/// Decides which of the two JSON formats the text looks like.
pub(super) fn detect(content: &str) -> Format {
    let Ok(members) = serde_json::from_str::<Members>(content) else {
        // The JSON is broken, and the reader will report the place. The keys are a good guess of the format.
        let is_petgraph = content.contains("\"edge_property\"") || !content.contains("\"source\"");
        return if is_petgraph { Format::PetgraphJson } else { Format::NodeLinkJson };
    };
    let first_edge = members
        .get("edges")
        .and_then(|edges| edges.get().trim_start_matches('[').trim_start().chars().next());
    let is_node_link = !members.contains_key("edge_property")
        && !members.contains_key("node_holes")
        && (members.contains_key("links")
            || members.contains_key("directed")
            || members.contains_key("multigraph")
            || first_edge == Some('{'));
    if is_node_link { Format::NodeLinkJson } else { Format::PetgraphJson }
}

impl<'a> Source<'a> {
    /// The members of the object that is the whole text.
    pub(super) fn json_root(&self) -> Result<Members<'a>, ParseError> {
        self.json(self.content, "a JSON object")
    }

    /// The members of an object.
    pub(super) fn json_members(&self, raw: &'a RawValue) -> Result<Members<'a>, ParseError> {
        self.json(raw.get(), "a JSON object")
    }

    /// The elements of an array.
    pub(super) fn json_elements(&self, raw: &'a RawValue) -> Result<Vec<&'a RawValue>, ParseError> {
        self.json(raw.get(), "a JSON array")
    }

    /// The elements of the root's array of nodes.
    pub(super) fn json_nodes(&self, root: &Members<'a>) -> Result<Vec<&'a RawValue>, ParseError> {
        let missing = || self.expected_but(0, "an object with nodes", "none");
        self.json_elements(root.get("nodes").ok_or_else(missing)?)
    }

    /// A whole number that is not negative.
    pub(super) fn json_index(&self, raw: &'a RawValue) -> Result<usize, ParseError> {
        self.json(raw.get(), "a node number")
    }

    fn json<T: Deserialize<'a>>(&self, text: &'a str, expected: &str) -> Result<T, ParseError> {
        serde_json::from_str(text).map_err(|error| {
            let start = self.offset_of(text);
            if error.is_data() {
                return self.expected(start, expected);
            }
            let message = error.to_string();
            let found = message.split(" at line ").next().unwrap_or_default();
            let offset = start + line_start(text, error.line()) + error.column().saturating_sub(1);
            self.expected_but(
                offset,
                format!("{expected} in valid JSON"),
                format!("fault: {found}"),
            )
        })
    }

    /// The byte offset at which a part of the content begins.
    pub(super) fn offset_of(&self, part: &str) -> usize {
        (part.as_ptr() as usize).saturating_sub(self.content.as_ptr() as usize)
    }

    /// The name of a node. A string is used as it is. A number, truth value or array is used as its text, because
    /// networkx names the nodes of its grids with arrays. Null is no name.
    pub(super) fn json_name(&self, raw: &'a RawValue) -> Result<Option<String>, ParseError> {
        let text = raw.get();
        match text.as_bytes().first() {
            Some(b'"') => self.json::<String>(text, "a node name").map(Some),
            Some(b'n') => Ok(None),
            Some(b'{') => Err(self.expected(self.offset_of(text), "a node name")),
            _ => Ok(Some(text.split_whitespace().collect())),
        }
    }

    /// The attributes and the weight among the members of an edge. Null means absent.
    pub(super) fn json_attributes(
        &self,
        members: &Members<'a>,
    ) -> Result<(Attributes, Option<f64>), ParseError> {
        let mut attributes = Attributes::default();
        let mut others = Vec::new();
        for (name, raw) in members {
            if let Some(field) = attributes.field(name) {
                *field = self.json(bare_number(raw.get()), &format!("a number for {name}"))?;
            } else if name == "weight" || !is_harmless(name) {
                others.extend(leaves(name, raw));
            }
        }
        self.add_nested(&mut attributes, others);
        let weight = members.get("weight").map(|raw| raw.get()).filter(|text| *text != "null");
        Ok((attributes, weight.map(Weights::number)))
    }

    /// Adds the attributes that lie deeper, as in the variant of an enum. An attribute with several
    /// values has no clear meaning. It is noted as unknown, like all other numbers.
    fn add_nested(&self, attributes: &mut Attributes, mut leaves: Vec<Leaf<'_>>) {
        for name in ["rate", "latency_ms", "loss"] {
            let is_named = |leaf: &Leaf<'_>| leaf.path.rsplit('.').next() == Some(name);
            let named = leaves.iter().filter(|leaf| is_named(leaf));
            let mut values = named.map(|leaf| Weights::number(leaf.text));
            let Some(field) = attributes.field(name) else { continue };
            let Some(value) = field.or_else(|| values.next()) else { continue };
            if !value.is_nan() && values.all(|other| other == value) {
                *field = Some(value);
                leaves.retain(|leaf| !is_named(leaf));
            }
        }
        for leaf in leaves {
            self.unknown.note(&leaf.path, leaf.text);
        }
    }

    /// The weight of a petgraph edge, in any shape that serde gives it. A bare number is its `weight`.
    pub(super) fn json_weight(
        &self,
        raw: &'a RawValue,
    ) -> Result<(Attributes, Option<f64>), ParseError> {
        match raw.get().as_bytes().first() {
            Some(b'{') => self.json_attributes(&self.json_members(raw)?),
            Some(b'-' | b'0'..=b'9') => {
                Ok((Attributes::default(), Some(Weights::number(raw.get()))))
            }
            _ => {
                let mut attributes = Attributes::default();
                self.add_nested(&mut attributes, leaves("the weight", raw));
                Ok((attributes, None))
            }
        }
    }
}

/// A text as a JSON string.
pub(super) fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// The attributes as JSON members such as `"rate":1.5,"loss":0.1`. Empty if none is known.
pub(super) fn members_of(attributes: Attributes) -> String {
    let known: Vec<_> =
        attributes.known().map(|(name, value)| format!("\"{name}\":{value:?}")).collect();
    known.join(",")
}
