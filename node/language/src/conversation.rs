//! Conversations as tokens, and which tokens are the answers.
//!
//! The model's chat template renders the whole conversation, and [`Rendered`] finds its answers.
//!
//! A model without a template reads the messages one after the other, with a line break between them. Each answer ends
//! with the model's mark for the end of a text.

use rayon::prelude::*;

use super::answer_span::Rendered;
use super::chat_template::{CALLS, ChatTemplate, thoughts};
use super::data::Tokens;
use super::folder::Folder;
use super::load::LanguageError;
use super::tokenizer::Tokenizer;
use rumormill_data::conversation::{Example, Message};
use rumormill_data::json::Json;

/// How a model reads conversations.
pub struct Conversations {
    pub(super) template: Option<ChatTemplate>,
    pub(super) tokenizer: Tokenizer,
    /// The mark for the end of a text, if the model has one.
    pub(super) end: Option<u32>,
    /// Maximum number of tokens of a conversation.
    pub(super) tokens: usize,
}

/// A part of a rendered conversation.
#[derive(Debug, PartialEq)]
pub(super) struct Passage {
    pub(super) text: String,
    /// Whether the model wrote it.
    pub(super) is_answer: bool,
}

/// Number of rows that are tokenized together.
const ROWS: usize = 1 << 12;

impl Conversations {
    /// The way of a model's folder. A conversation has at most `tokens` tokens.
    ///
    /// # Errors
    /// If the folder's chat template cannot be read.
    pub fn load(folder: &Folder, tokens: usize) -> Result<Conversations, LanguageError> {
        let template = ChatTemplate::from_folder(&folder.path, &|path| folder.look(path))?;
        let end =
            folder.ends.iter().copied().find(|end| (*end as usize) < folder.config.vocabulary);
        let tokenizer = folder.tokenizer.clone();
        Ok(Conversations { template, tokenizer, end, tokens })
    }

    /// The rows of a dataset as tokens. Only the tokens of answers count.
    ///
    /// # Errors
    /// If a row is not an [`Example`], or the template or tokenizer refuses it. The error names
    /// the row.
    pub(super) fn encode(&self, rows: &[String]) -> Result<Tokens, LanguageError> {
        let begin = self.tokenizer.beginning().map_err(LanguageError::Tokenizer)?;
        let mut tokens = Tokens { labels: vec![0; rows.len()], ..Tokens::default() };
        for (rows, first) in rows.chunks(ROWS).zip((0..).step_by(ROWS)) {
            let read = |(index, row): (usize, &String)| {
                let pieces = Example::from_row(row).and_then(|example| self.pieces(&example));
                pieces.map_err(|problem| LanguageError::Conversation {
                    row: first + index + 1,
                    problem,
                })
            };
            let rows = rows.par_iter().enumerate().map(read).collect::<Result<Vec<_>, _>>()?;
            let texts = rows.iter().map(|pieces| pieces.iter().map(|piece| &*piece.text).collect());
            let texts: Vec<Vec<&str>> = texts.collect();
            let encoded = self.tokenizer.by_piece(&texts).map_err(LanguageError::Tokenizer)?;
            for ((pieces, encoded), row) in rows.iter().zip(encoded).zip(first + 1..) {
                let begin = if self.template.is_some() { &[][..] } else { &begin };
                let (mut ids, mut weights) = (begin.to_vec(), vec![0.0; begin.len()]);
                for (piece, piece_ids) in pieces.iter().zip(encoded) {
                    let end = self.end.filter(|_| piece.is_answer && self.template.is_none());
                    ids.extend(piece_ids.into_iter().chain(end));
                    weights.resize(ids.len(), if piece.is_answer { 1.0 } else { 0.0 });
                }
                let window = window(&weights, self.tokens);
                tokens.cut += usize::from(window.len() < ids.len());
                let (ids, mut weights) = (&ids[window.clone()], weights[window].to_vec());
                // The first token is read, and not predicted.
                weights.iter_mut().take(1).for_each(|weight| *weight = 0.0);
                if weights.iter().all(|weight| *weight == 0.0) {
                    let problem = "the answers have no tokens; take the row out".into();
                    return Err(LanguageError::Conversation { row, problem });
                }
                tokens.sequences.push(ids.into());
                tokens.weights.push(weights.into());
            }
        }
        Ok(tokens)
    }

    /// The number of tokens that are read from each row.
    ///
    /// # Errors
    /// If a row is not an [`Example`], or the template or tokenizer refuses it. The error names
    /// the row.
    pub fn lengths(&self, rows: &[String]) -> Result<Vec<usize>, LanguageError> {
        Ok(self.encode(rows)?.sequences.iter().map(|sequence| sequence.len()).collect())
    }

    /// Checks that the model would learn each call of a tool in these rows.
    ///
    /// # Errors
    /// If the template leaves a call out, or refuses its row. The error names the row.
    pub fn check_calls(&self, rows: &[String]) -> Result<(), LanguageError> {
        let refusal = rows.par_iter().enumerate().find_map_first(|(index, row)| {
            let checked = Example::from_row(row).and_then(|example| self.shows_calls(&example));
            checked.err().map(|problem| LanguageError::Conversation { row: index + 1, problem })
        });
        refusal.map_or(Ok(()), Err)
    }

    /// The number of rows whose last answer has thoughts that the template leaves out.
    pub fn hidden_thoughts(&self, rows: &[String]) -> usize {
        let are_hidden = |row: &String| {
            let example = Example::from_row(row).ok()?;
            let answer = example.messages.iter().rfind(|message| message.is_answer())?;
            let in_text =
                || Some(answer.content.split_once("<think>")?.1.split_once("</think>")?.0);
            let thoughts = thoughts(answer).and_then(Json::as_str).or_else(in_text)?;
            let learned = self.pieces(&example).ok()?.pop()?.text;
            Some(!learned.contains(thoughts.trim()))
        };
        rows.par_iter().filter(|row| are_hidden(row) == Some(true)).count()
    }

    /// A call is shown if the rendering differs without it.
    fn shows_calls(&self, example: &Example) -> Result<(), String> {
        let tools = tools(example);
        let render = |messages: &[Message]| match &self.template {
            Some(template) => template.render_with(tools.as_ref(), messages, false),
            None => Ok(String::new()),
        };
        for (number, message) in example.messages.iter().enumerate() {
            let has_calls =
                matches!(message.more.get(CALLS), Some(Json::Array(calls)) if !calls.is_empty());
            if !message.is_answer() || !has_calls {
                continue;
            }
            let whole = render(&example.messages)?;
            let mut without = example.messages.clone();
            without[number].more.remove(CALLS);
            if render(&without).is_ok_and(|text| text == whole) {
                return Err(format!(
                    "the chat template does not show the {CALLS} of message {}, so the model would not \
                     learn them; take a model that knows tools, or write the calls as text",
                    number + 1
                ));
            }
        }
        Ok(())
    }

    /// The parts of a row up to its last answer, as the model reads them. A text is a single answer.
    pub(super) fn pieces(&self, example: &Example) -> Result<Vec<Passage>, String> {
        let messages = &example.messages;
        let piece = |text: &str, is_answer| Passage { text: text.to_owned(), is_answer };
        if messages.is_empty() {
            return Ok(vec![piece(&self.tokenizer.opening(&example.text), true)]);
        }
        let Some(template) = &self.template else {
            let last = messages.iter().rposition(Message::is_answer).map_or(0, |index| index + 1);
            let mut pieces: Vec<Passage> = Vec::new();
            for message in &messages[..last] {
                if !pieces.is_empty() {
                    pieces.push(piece("\n", false));
                }
                let text = match pieces.is_empty() {
                    true => self.tokenizer.opening(&message.content),
                    false => message.content.clone(),
                };
                pieces.push(piece(&text, message.is_answer()));
            }
            return Ok(pieces);
        };
        let tools = tools(example);
        let render =
            &|messages: &[Message], asks| template.render_with(tools.as_ref(), messages, asks);
        let whole = render(messages, false)?;
        let rendered = Rendered { render, messages, whole: &whole };
        let mut pieces = Vec::new();
        let mut cursor = 0;
        for number in (0..messages.len()).filter(|number| messages[*number].is_answer()) {
            let range = rendered.span(number, cursor);
            let range = range.ok_or_else(|| {
                format!("the chat template does not show where message {} stands", number + 1)
            })?;
            pieces.push(piece(&whole[cursor..range.start], false));
            cursor = range.end;
            pieces.push(piece(&whole[range], true));
        }
        Ok(pieces)
    }

    /// The tokens after which the model answers a row's last question, or continues a text. Older ones are left out if
    /// they leave no room for `answer` tokens.
    ///
    /// # Errors
    /// If there is no room at all, or if template or tokenizer refuse the row.
    pub fn prompt(&self, example: &Example, answer: usize) -> Result<Vec<u32>, String> {
        let messages = example.prompt();
        let room = self.tokens.checked_sub(answer).filter(|room| *room > 0).ok_or_else(|| {
            format!(
                "answers of {answer} tokens leave no room for a prompt in {} (--tokens)",
                self.tokens
            )
        })?;
        let text = match (&self.template, messages) {
            (_, []) => self.tokenizer.opening(&example.text),
            (Some(template), messages) => {
                template.render_with(tools(example).as_ref(), messages, true)?
            }
            (None, messages) => {
                let texts: Vec<&str> = messages.iter().map(|message| &*message.content).collect();
                self.tokenizer.opening(&(texts.join("\n") + "\n"))
            }
        };
        let begin = match self.template {
            Some(_) => Vec::new(),
            None => self.tokenizer.beginning()?,
        };
        let ids = self.tokenizer.continuation(&text)?;
        if begin.is_empty() && ids.is_empty() {
            return Err("the prompt has no tokens; take the row out".into());
        }
        let left_out = (begin.len() + ids.len()).saturating_sub(room).min(ids.len());
        Ok([&begin, &ids[left_out..]].concat())
    }
}

/// The template of a model that has none, as it reads conversations here: a line for each message, and its mark for the end of a text
/// after each answer. `None` if the folder has a template.
///
/// # Errors
/// If the folder's template or tokenizer cannot be read.
pub fn plain_template(folder: &Folder) -> Result<Option<String>, LanguageError> {
    let Conversations { template, tokenizer, end, .. } = Conversations::load(folder, 1)?;
    if template.is_some() {
        return Ok(None);
    }
    let begin = tokenizer.beginning().map_err(LanguageError::Tokenizer)?;
    let begin = if begin.is_empty() { "" } else { "{{ bos_token }}" };
    let end = match end {
        Some(_) => "{% if message.role == 'assistant' %}{{ eos_token }}{% endif %}",
        None => "",
    };
    Ok(Some(format!(
        "{begin}{{% for message in messages %}}{{% if not loop.first %}}{{{{ '\\n' }}}}{{% endif %}}\
         {{{{ message.content }}}}{end}{{% endfor %}}{{% if add_generation_prompt %}}{{{{ '\\n' }}}}{{% endif %}}"
    )))
}

/// The tools of a row, which some datasets hold as text.
fn tools(example: &Example) -> Option<Json> {
    let tools = example.columns.get("tools").filter(|tools| !tools.is_null())?;
    Some(tools.as_str().and_then(|text| serde_json::from_str(text).ok()).unwrap_or(tools.clone()))
}

/// The tokens of a conversation that are kept if it is too long: the first ones, or later ones if the first answer would
/// be lost.
fn window(weights: &[f32], tokens: usize) -> std::ops::Range<usize> {
    let begin = weights.iter().position(|weight| *weight != 0.0).unwrap_or(0);
    let end = weights[begin..].iter().position(|weight| *weight == 0.0);
    let end = end.map_or(weights.len(), |len| begin + len);
    let start = end.saturating_sub(tokens).min(begin.saturating_sub(1));
    start..weights.len().min(start + tokens)
}
