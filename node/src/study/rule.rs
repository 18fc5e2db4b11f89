//! An entry of `--rules`.

use std::str::FromStr;

use rumormill::aggregation::Rule;
use serde::Serialize;

/// The aggregation rule of a variant.
#[derive(Clone, Debug, PartialEq, Serialize, derive_more::Display)]
#[serde(untagged)]
pub(crate) enum StudyRule {
    BuiltIn(Rule),
    /// The path of a Python file with a user's rule.
    Python(String),
}

impl StudyRule {
    pub(super) fn file(&self) -> Option<&str> {
        match self {
            StudyRule::BuiltIn(_) => None,
            StudyRule::Python(path) => Some(path),
        }
    }
}

impl FromStr for StudyRule {
    type Err = String;

    fn from_str(text: &str) -> Result<StudyRule, String> {
        if text.ends_with(".py") {
            return Ok(StudyRule::Python(text.into()));
        }
        text.parse().map(StudyRule::BuiltIn).map_err(|error| format!("{error}, or a Python file"))
    }
}
