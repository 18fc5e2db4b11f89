//! The common parts of the two JSON formats: objects and arrays of raw values. Each raw value knows its place in the
//! text. Raw values are skipped without recursion, so deep nesting is no danger.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::{Format, ParseError, Source, line_start};
use crate::graph::{Attributes, Weights, bare_number};

pub(super) type Members<'a> = BTreeMap<String, &'a RawValue>;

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
        for (name, raw) in members {
            if let Some(field) = attributes.field(name) {
                *field = self.json(bare_number(raw.get()), &format!("a number for {name}"))?;
            } else {
                self.unknown.note(name, raw.get());
            }
        }
        let weight = members.get("weight").map(|raw| raw.get()).filter(|text| *text != "null");
        Ok((attributes, weight.map(Weights::number)))
    }

    /// The weight of a petgraph edge: an object with attributes, or a number. Other values are ignored.
    pub(super) fn json_weight(
        &self,
        raw: &'a RawValue,
    ) -> Result<(Attributes, Option<f64>), ParseError> {
        match raw.get().as_bytes().first() {
            Some(b'{') => self.json_attributes(&self.json_members(raw)?),
            Some(b'-' | b'0'..=b'9') => {
                Ok((Attributes::default(), Some(Weights::number(raw.get()))))
            }
            _ => Ok((Attributes::default(), None)),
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
