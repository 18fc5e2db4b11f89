//! Instruction data: conversations as they are published, one JSON object per line.
//!
//! | keys | the conversation |
//! |---|---|
//! | `messages`: a list of `role` and `content` | as it is |
//! | `conversations`: a list of `from` and `value` (ShareGPT) | `human` is the user, `gpt` the assistant |
//! | `prompt` and `completion` or `response`: texts, or lists of messages | the user asks, the assistant answers |
//! | `instruction`, maybe `input` or `context`, and `output` or `response` (Alpaca, Dolly) | the user gives instruction and input, the assistant answers |
//! | `text` | no conversation, but a text of which every token counts |
//!
//! A row's `system` is the first message, and its `history` has earlier questions and answers. Of `chosen` and `rejected`, the first is
//! the answer. Keys may have capitals. Everything else that a message has, such as `tool_calls` or `reasoning_content`, reaches the chat template, with its keys in their order. The model does not
//! learn messages with a `weight` of 0.
//!
//! The first line of the table that fits counts. All other keys are columns, which a reward can read. In the dataset, a
//! row is the [`Example`] as JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::json::{Json, Object};

/// A message of a conversation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Message {
    /// The author: `system`, `user` or `assistant`. Some models know others.
    pub role: String,
    /// The text.
    pub content: String,
    /// What else the message has.
    #[serde(flatten)]
    pub more: BTreeMap<String, Json>,
}

impl Message {
    /// A message of this author with this text.
    pub fn new(role: impl Into<String>, content: impl Into<String>) -> Message {
        Message { role: role.into(), content: content.into(), more: BTreeMap::new() }
    }

    /// Whether the model learns to write this message.
    pub fn is_answer(&self) -> bool {
        let weight = self.more.get("weight");
        let is_skipped =
            matches!(weight, Some(Json::Number(weight)) if weight.as_f64() == Some(0.0));
        self.role == ASSISTANT && !is_skipped
    }
}

/// The role of the model.
pub const ASSISTANT: &str = "assistant";

/// Spellings of the roles that most templates know.
const ROLES: [(&str, &[&str]); 4] = [
    (ASSISTANT, &["gpt", "model", "bot", "chatgpt", "ai", "chatbot", "function_call"]),
    ("user", &["human", "prompter"]),
    ("system", &[]),
    ("tool", &["observation", "function_response", "function"]),
];

/// A role as templates know it.
fn known_role(role: &str) -> String {
    let is = |name: &&str| role.trim().eq_ignore_ascii_case(name);
    let known = ROLES.iter().find(|(name, others)| is(name) || others.iter().any(is));
    known.map_or(role, |(name, _)| name).to_owned()
}

/// A row of instruction data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Example {
    /// The conversation. Empty for a text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub messages: Vec<Message>,
    /// The text, if it is no conversation.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
    /// The row's other columns.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<String, Json>,
}

/// Keys that make a JSON object instruction data, whatever other keys it has.
const KEYS: [&str; 4] = ["messages", "conversations", "prompt", "instruction"];

/// The other keys that are read. Rewards know all columns but these by their own spelling.
const OTHER_KEYS: [&str; 4] = ["text", "completion", "response", "output"];

/// Whether a JSON object is instruction data, and not a text with a class. `labels` are the names of columns with
/// classes.
pub fn is_example(object: &Object, labels: &[&str]) -> bool {
    let has = |key: &&str| object.keys().any(|own| own.eq_ignore_ascii_case(key));
    KEYS.iter().any(has) || (has(&"text") && !labels.iter().any(has))
}

impl Example {
    /// Reads a JSON object. With `needs_answer`, a conversation without a message of the assistant is refused.
    ///
    /// # Errors
    /// What is missing or has another form, and what would fit.
    pub fn from_json(mut object: Object, needs_answer: bool) -> Result<Example, String> {
        for key in KEYS.iter().chain(&OTHER_KEYS) {
            let capital = object.keys().filter(|own| own.eq_ignore_ascii_case(key)).min().cloned();
            if let Some(value) = capital
                .filter(|_| !object.contains_key(*key))
                .and_then(|own| object.shift_remove(&own))
            {
                object.insert((*key).into(), value);
            }
        }
        let mut messages = match () {
            () if object.contains_key("messages") => {
                list(object.shift_remove("messages"), "messages")?
            }
            () if object.contains_key("conversations") => {
                list(object.shift_remove("conversations"), "conversations")?
            }
            () if object.contains_key("prompt") => {
                let mut messages = side(object.shift_remove("prompt"), "prompt", "user")?;
                if let Some(completion) = given(&mut object, &["completion", "response", "answer"])
                {
                    messages.extend(side(Some(completion), "completion", ASSISTANT)?);
                }
                messages
            }
            () if object.contains_key("instruction") => {
                let mut asked = text(object.shift_remove("instruction"), "instruction")?;
                if let Some(input) = given(&mut object, &["input", "context"]) {
                    let input = text(Some(input), "input")?;
                    asked += if input.is_empty() { "" } else { "\n\n" };
                    asked += &input;
                }
                let mut messages = vec![Message::new("user", asked)];
                if let Some(output) = given(&mut object, &["output", "response"]) {
                    messages.push(Message::new(ASSISTANT, text(Some(output), "output")?));
                }
                messages
            }
            () if object.contains_key("text") => {
                let text = text(object.shift_remove("text"), "text")?;
                if text.trim().is_empty() {
                    return Err("the text is empty; take the row out".into());
                }
                let columns = object.into_iter().collect();
                return Ok(Example { messages: Vec::new(), text, columns });
            }
            () => {
                let keys: Vec<&String> = object.keys().collect();
                return Err(format!(
                    "no conversation among {keys:?}; the keys are messages, prompt and completion, \
                     instruction and output, or text"
                ));
            }
        };
        let chosen = (needs_answer && !messages.iter().any(Message::is_answer))
            .then(|| given(&mut object, &["chosen"]));
        if let Some(chosen) = chosen.flatten() {
            let chosen = side(Some(chosen), "chosen", ASSISTANT)?;
            // Some files repeat the question there.
            messages = if chosen.len() > 1 { chosen } else { [messages, chosen].concat() };
        }
        let has_system = messages.first().is_some_and(|first| first.role == "system");
        let history = history(&mut object);
        messages.splice(usize::from(has_system)..usize::from(has_system), history);
        if !has_system
            && let Some(Json::String(system)) =
                object.get("system").filter(|system| system.as_str() != Some("")).cloned()
        {
            object.shift_remove("system");
            messages.insert(0, Message::new("system", system));
        }
        if needs_answer && !messages.iter().any(Message::is_answer) {
            return Err(
                "the conversation has no message of the assistant, so there is nothing to learn; \
                        take the row out"
                    .into(),
            );
        }
        if messages.is_empty() {
            return Err("the conversation has no messages; take the row out".into());
        }
        Ok(Example { messages, text: String::new(), columns: object.into_iter().collect() })
    }

    /// Whether the row marks its answer as a bad one, as data for KTO do.
    pub fn is_unwanted(&self) -> bool {
        !self.messages.is_empty() && self.columns.get("label") == Some(&Json::Bool(false))
    }

    /// The keys of the row that have a value, but mean nothing to the model.
    pub(super) fn unread_keys(&self) -> impl Iterator<Item = &String> {
        let is_mark = |key: &str, value: &Json| {
            !self.messages.is_empty() && key == "label" && matches!(value, Json::Bool(_))
        };
        let filled =
            self.columns.iter().filter(|(_, value)| !value.is_null() && value.as_str() != Some(""));
        filled.filter(move |(key, value)| !is_mark(key, value)).map(|(key, _)| key)
    }

    /// The messages before the last answer: the question. All messages if there is no answer.
    pub fn prompt(&self) -> &[Message] {
        let last = self.messages.iter().rposition(Message::is_answer);
        &self.messages[..last.unwrap_or(self.messages.len())]
    }

    /// The last answer, if there is one.
    pub fn answer(&self) -> Option<&str> {
        self.messages.iter().rfind(|message| message.is_answer()).map(|message| &*message.content)
    }

    /// Reads a row of a dataset.
    ///
    /// # Errors
    /// If the row is no [`Example`].
    pub fn from_row(row: &str) -> Result<Example, String> {
        serde_json::from_str(row).map_err(|error| format!("a row is no conversation: {error}"))
    }

    /// The text of the row in a dataset.
    pub fn to_row(&self) -> String {
        serde_json::to_string(self).expect("texts and JSON values can be written")
    }
}

/// The value of the first of these keys that is there and not null.
fn given(object: &mut Object, keys: &[&str]) -> Option<Json> {
    let key = keys.iter().find(|key| object.get(**key).is_some_and(|value| !value.is_null()))?;
    object.shift_remove(*key)
}

/// Takes the earlier messages out of a row: pairs of a question and its answer.
fn history(object: &mut Object) -> Vec<Message> {
    let pairs = object
        .get("history")
        .and_then(|history| Vec::<(String, String)>::deserialize(serde_json::json!(history)).ok());
    let Some(pairs) = pairs.filter(|pairs| !pairs.is_empty()) else { return Vec::new() };
    object.shift_remove("history");
    pairs
        .into_iter()
        .flat_map(|(asked, answer)| [Message::new("user", asked), Message::new(ASSISTANT, answer)])
        .collect()
}

/// A text or a list of messages. A text is a message of `role`.
fn side(value: Option<Json>, key: &str, role: &str) -> Result<Vec<Message>, String> {
    match value {
        value @ Some(Json::Array(_)) => list(value, key),
        value => Ok(vec![Message::new(role, text(value, key)?)]),
    }
}

fn list(value: Option<Json>, key: &str) -> Result<Vec<Message>, String> {
    let Some(Json::Array(items)) = value else {
        return Err(format!("{key:?} is no list of messages with role and content"));
    };
    let message = |(index, item): (usize, Json)| {
        let Json::Object(mut item) = item else {
            return Err(format!(
                "message {} in {key:?} is no object with role and content",
                index + 1
            ));
        };
        let name = |name| format!("{name} of message {} in {key:?}", index + 1);
        let role = text(given(&mut item, &["role", "from"]), &name("role"))?;
        let content = match given(&mut item, &["content", "value"]) {
            // A call of a tool needs no text.
            None if item.contains_key("tool_calls") || item.contains_key("function_call") => {
                String::new()
            }
            content => text(content, &name("content"))?,
        };
        item.retain(|_, value| !value.is_null());
        Ok(Message { role: known_role(&role), content, more: item.into_iter().collect() })
    };
    items.into_iter().enumerate().map(message).collect()
}

/// A text, a number, or a list of parts with texts.
fn text(value: Option<Json>, key: &str) -> Result<String, String> {
    match value {
        Some(Json::String(text)) => Ok(text),
        Some(Json::Number(number)) => Ok(number.to_string()),
        Some(Json::Array(parts)) => {
            let part = |part: &Json| match part {
                Json::Object(part) if let Some(Json::String(text)) = part.get("text") => {
                    Ok(text.clone())
                }
                _ => Err(format!("{key} has a part without text; only texts can be read")),
            };
            parts.iter().map(part).collect()
        }
        _ => Err(format!("{key} is no text")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(json: &str) -> Result<String, String> {
        let example = Example::from_json(serde_json::from_str(json).unwrap(), true)?;
        assert_eq!(Example::from_row(&example.to_row()).unwrap(), example);
        let messages =
            example.messages.iter().map(|message| format!("{}: {}", message.role, message.content));
        let columns = example
            .columns
            .iter()
            .map(|(name, value)| format!("{name}={}", serde_json::json!(value)));
        let text = Some(example.text.clone()).filter(|text| !text.is_empty());
        Ok(messages.chain(text).chain(columns).collect::<Vec<_>>().join(" | "))
    }

    #[test]
    fn published_forms_become_conversations() {
        let asked = "user: 2+2? | assistant: 4";
        for (json, expected) in [
            (
                r#"{"messages": [{"role": "user", "content": "2+2?"}, {"role": "assistant", "content": "4"}]}"#,
                asked.to_owned(),
            ),
            (
                r#"{"conversations": [{"from": "human", "value": "2+2?"}, {"from": "gpt", "value": "4"}]}"#,
                asked.to_owned(),
            ),
            (r#"{"prompt": "2+2?", "completion": 4, "level": 1}"#, format!("{asked} | level=1")),
            (
                r#"{"prompt": [{"role": "user", "content": [{"type": "text", "text": "2+2?"}]}],
                    "completion": [{"role": "assistant", "content": "4"}]}"#,
                asked.to_owned(),
            ),
            (r#"{"instruction": "2+2?", "input": "", "output": "4"}"#, asked.to_owned()),
            (
                r#"{"instruction": "Add.", "input": "2 2", "output": "4"}"#,
                "user: Add.\n\n2 2 | assistant: 4".to_owned(),
            ),
            (r#"{"text": "2+2=4"}"#, "2+2=4".to_owned()),
            (
                r#"{"instruction": "Add.", "context": "2 2", "response": "4"}"#,
                "user: Add.\n\n2 2 | assistant: 4".to_owned(),
            ),
            (
                r#"{"messages": [{"role": "User", "content": "2+2?"}, {"role": "model", "content": "4"}]}"#,
                asked.to_owned(),
            ),
        ] {
            assert_eq!(read(json).unwrap(), expected, "{json}");
        }
    }

    #[test]
    fn a_message_keeps_what_else_it_has() {
        let json = r#"{"messages": [{"role": "user", "content": "2+2?"},
            {"role": "assistant", "content": "5", "weight": 0},
            {"role": "assistant", "content": null, "tool_calls": [{"name":"add","arguments":{"b":2,"a":2}}]}]}"#;
        let example = Example::from_json(serde_json::from_str(json).unwrap(), true).unwrap();
        let answers: Vec<bool> = example.messages.iter().map(Message::is_answer).collect();
        assert_eq!(answers, [false, false, true]);
        assert!(example.to_row().contains(r#"[{"name":"add","arguments":{"b":2,"a":2}}]"#));
        assert_eq!(Example::from_row(&example.to_row()).unwrap(), example);
    }

    #[test]
    fn what_is_no_conversation_is_refused_with_its_name() {
        for (json, says) in [
            (r#"{"messages": "hi"}"#, "\"messages\" is no list"),
            (r#"{"messages": [{"role": "user"}]}"#, "content of message 1"),
            (r#"{"prompt": "hi"}"#, "no message of the assistant"),
            (
                r#"{"prompt": "hi", "completion": [{"role": "assistant", "content": [{"type": "image"}]}]}"#,
                "part",
            ),
            (r#"{"text": " "}"#, "empty"),
            (r#"{"question": "hi"}"#, "question"),
        ] {
            let error = read(json).unwrap_err();
            assert!(error.contains(says), "{json}: {error}");
        }
    }
}
