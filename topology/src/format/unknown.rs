//! Attributes of edges that a user may expect to apply, although they do not.

use std::cell::RefCell;
use std::collections::BTreeSet;

use crate::graph::{Warning, bare_number};

/// Names that identify an edge, or only say how it is drawn.
const HARMLESS: &str = "arrowsize color fontsize head_lp headlabel id key label len lp minlen \
    penwidth pos source tail_lp taillabel target weight width xlabel xlp";

/// A warning names at most this number of attributes, each with this number of characters.
const NAMES_MAX: usize = 8;
const LETTERS_MAX: usize = 32;

pub(super) fn is_harmless(name: &str) -> bool {
    HARMLESS.split(' ').any(|known| known.eq_ignore_ascii_case(name))
}

/// The unknown names that a file has had so far.
#[derive(Default)]
pub(super) struct UnknownAttributes(RefCell<BTreeSet<String>>);

impl UnknownAttributes {
    /// Notes a name if its value is a quantity, such as `20` or `20ms`.
    pub(super) fn note(&self, name: &str, value: &str) {
        let digits = bare_number(value).trim_start_matches('-');
        let is_quantity = digits.starts_with(|c: char| c.is_ascii_digit() || c == '.');
        let mut names = self.0.borrow_mut();
        if is_quantity && !name.is_empty() && names.len() < NAMES_MAX && !is_harmless(name) {
            names.insert(format!("{:?}", String::from_iter(name.chars().take(LETTERS_MAX))));
        }
    }

    pub(super) fn warning(&self) -> Option<Warning> {
        let names = Vec::from_iter(self.0.take());
        (!names.is_empty()).then_some(Warning::UnknownAttributes(names))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::parse;

    #[test]
    fn a_quantity_under_an_unknown_name_is_named_in_each_format() {
        for text in [
            r#"{"nodes": ["a", "b"], "node_holes": [], "edge_property": "undirected",
                "edges": [[0, 1, {"delay": 20, "loss": 0.1, "owner": "me"}]]}"#,
            r#"{"nodes": [{"id": 0}, {"id": 1}], "links": [{"source": 0, "target": 1, "delay": 20}]}"#,
            "graph { a -- b [delay=\"20ms\", penwidth=2] }",
            "graph [ node [ id 0 ] node [ id 1 ] edge [ source 0 target 1 delay 20 ] ]",
            "a b {'delay': 20}",
            "source,target,delay\na,b,20",
            r#"<graphml><key id="d" for="edge" attr.name="delay"/><graph edgedefault="undirected">
               <node id="a"/><node id="b"/><edge source="a" target="b"><data key="d">20</data></edge>
               </graph></graphml>"#,
        ] {
            let expected = [Warning::UnknownAttributes(vec!["\"delay\"".into()])];
            assert_eq!(parse(text, None).unwrap().warnings, expected, "{text}");
        }
    }
}
