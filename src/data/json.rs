//! JSON whose objects keep the order of their keys. A chat template writes tools and their arguments in that order.

use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use serde_json::Number;

/// The keys and values of an object, in the order of its text.
pub type Object = IndexMap<String, Json>;

/// A JSON value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
#[expect(missing_docs, reason = "the variants are JSON's types")]
pub enum Json {
    String(String),
    Object(Object),
    Array(Vec<Json>),
    Number(Number),
    Bool(bool),
    Null,
}

impl Json {
    /// Its text, if it is one.
    pub fn as_str(&self) -> Option<&str> {
        if let Json::String(text) = self { Some(text) } else { None }
    }

    /// Whether it is `null`.
    pub fn is_null(&self) -> bool {
        *self == Json::Null
    }

    /// Sorts the keys of all objects in it.
    pub(crate) fn sort_keys(&mut self) {
        match self {
            Json::Object(object) => {
                object.sort_keys();
                object.values_mut().for_each(Json::sort_keys);
            }
            Json::Array(items) => items.iter_mut().for_each(Json::sort_keys),
            Json::String(_) | Json::Number(_) | Json::Bool(_) | Json::Null => {}
        }
    }
}
