//! Generation: a decoder continues texts, token by token.
//!
//! A [`Generator`] holds all weights. It reads a prompt once and keeps the keys and values of its tokens, so every new
//! token costs one pass with one row. The texts of a batch share their passes, and their lengths may differ.
//!
//! A completion depends on the prompt, the settings, and its index in the batch, which selects its random numbers. It
//! does not depend on the other texts. The same seed gives the same tokens on the same kind of CPU.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use candle_core::Tensor;

use super::adapter;
use super::folder::Folder;
use super::load::LanguageError;
use super::tokenizer::Tokenizer;
use rumormill_base::sample::KeyedRng;
use rumormill_data::file::Look;
use rumormill_model::params::{End, State};

use self::pass::{Decoder, Reading};

mod matrix;
mod pass;

/// How tokens are chosen, and when a completion ends.
#[derive(Clone, Debug, PartialEq)]
pub struct Sampling {
    /// The scores are divided by this number before a token is drawn. With 0, the most likely token is taken.
    pub temperature: f64,
    /// Tokens are drawn from the smallest set that has at least this probability, between 0 and 1.
    pub top_p: f64,
    /// Maximum number of tokens of a completion.
    pub max_tokens: usize,
    /// A completion ends before the first of these texts.
    pub stop: Vec<String>,
    /// The source of the random numbers.
    pub seed: u64,
}

impl Default for Sampling {
    /// The most likely tokens, at most 256.
    fn default() -> Sampling {
        Sampling { temperature: 0.0, top_p: 1.0, max_tokens: 256, stop: Vec::new(), seed: 0 }
    }
}

/// Why a completion ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The model ended the text.
    EndOfText,
    /// The text reached one of the stop marks.
    Stop,
    /// The completion has the maximum number of tokens, or the model reads no more.
    Length,
    /// The caller ended it.
    Canceled,
}

/// What a model wrote after a prompt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Completion {
    /// The tokens, without the one that ended the text. Those of a stop mark are included.
    pub tokens: Vec<u32>,
    /// Their text, without the stop mark.
    pub text: String,
    /// Why it ended.
    pub ending: Ending,
    /// The token that ended the text, if the model ended it.
    pub end: Option<u32>,
}

/// A token as soon as it is chosen.
#[derive(Clone, Copy, Debug)]
pub struct Piece<'a> {
    /// Index of the prompt.
    pub prompt: usize,
    /// The token.
    pub token: u32,
    /// The text that became certain. It is empty while a character or a possible stop mark is incomplete. If the
    /// completion then ends, [`Completion::text`] is longer than all pieces together.
    pub text: &'a str,
}

/// A decoder that is ready to continue texts.
pub struct Generator {
    decoder: Decoder,
    tokenizer: Tokenizer,
    ends: Vec<u32>,
    vocabulary: usize,
    positions: usize,
}

/// Number of prompt tokens that are read in one pass. More tokens need more memory and are not faster.
const PASS_TOKENS: usize = 256;

impl Generator {
    /// Reads all weights of a folder. They need 2 bytes per parameter if the folder has `bf16` numbers, and else 4.
    ///
    /// # Errors
    /// If the folder is no decoder, or if a tensor cannot be read.
    pub fn new(folder: &Folder) -> Result<Generator, LanguageError> {
        Ok(Generator {
            decoder: Decoder::new(folder)?,
            tokenizer: folder.tokenizer.clone(),
            ends: folder.ends.clone(),
            vocabulary: folder.config.vocabulary,
            positions: folder.config.positions,
        })
    }

    /// Takes the trained tensors and adapters of a state that was trained from the same folder, at one end of a probe or
    /// (`None`) as they are. All other weights stay.
    pub fn set(&mut self, state: &State, end: Option<End<'_>>) {
        self.decoder.set(state, end);
    }

    /// Adds the adapters of a PEFT folder, such as the folder `adapter` of an export.
    ///
    /// # Errors
    /// If the folder cannot be read, or if its adapters do not fit this model.
    pub fn adapt(&mut self, path: &Path, look: Look<'_>) -> Result<(), LanguageError> {
        for (name, matrices) in adapter::read(path, look)? {
            if self.decoder.adapt(&name, &matrices).is_none() {
                return Err(LanguageError::Task(format!(
                    "the adapter {name} in {} belongs to another model",
                    path.display()
                )));
            }
        }
        Ok(())
    }

    /// Turns texts into tokens, as for training.
    pub fn tokenizer(&self) -> &Tokenizer {
        &self.tokenizer
    }

    /// Maximum number of tokens of a prompt and its completion together.
    pub fn positions(&self) -> usize {
        self.positions
    }

    /// Continues all prompts as one batch. `each` gets every token at once, and can end that completion.
    ///
    /// The keys and values of all texts stay in memory: for every token, 8 bytes for each layer and each value of its
    /// key heads.
    ///
    /// # Errors
    /// If a prompt is empty, too long, or has a token that the model does not know, or if the tokenizer fails.
    pub fn generate(
        &self,
        prompts: &[Vec<u32>],
        sampling: &Sampling,
        mut each: impl FnMut(Piece<'_>) -> ControlFlow<()>,
    ) -> Result<Vec<Completion>, LanguageError> {
        self.check(prompts)?;
        let mut texts: Vec<Text<'_>> = prompts
            .iter()
            .zip(0..)
            .map(|(prompt, index)| Text::new(&self.tokenizer, prompt, sampling, index))
            .collect();
        let mut reading = self.decoder.begin(prompts.len())?;
        let mut hidden = read_prompts(prompts, &mut reading)?;
        let mut open: Vec<usize> = (0..prompts.len()).collect();
        if sampling.max_tokens == 0 {
            open.clear();
        }
        while !open.is_empty() {
            let mut scores = reading.scores(&hidden)?;
            let mut next = Vec::with_capacity(open.len());
            for (&index, scores) in open.iter().zip(&mut scores) {
                let text = &mut texts[index];
                let token = text.choose(scores, sampling);
                if self.ends.contains(&token) {
                    (text.ending, text.end) = (Some(Ending::EndOfText), Some(token));
                    continue;
                }
                let fresh = text.push(token, sampling).map_err(LanguageError::Tokenizer)?;
                let fresh = text.text.get(fresh..text.shown).unwrap_or_default();
                let goes_on = each(Piece { prompt: index, token, text: fresh });
                if text.ending.is_none() && goes_on.is_break() {
                    text.ending = Some(Ending::Canceled);
                }
                let len = text.tokens.len();
                if text.ending.is_none()
                    && (len == sampling.max_tokens || prompts[index].len() + len == self.positions)
                {
                    text.ending = Some(Ending::Length);
                }
                if text.ending.is_none() {
                    next.push((index, token));
                }
            }
            open = next.iter().map(|&(index, _)| index).collect();
            if !open.is_empty() {
                let rows: Vec<(usize, &[u32])> = next
                    .iter()
                    .map(|(index, token)| (*index, std::slice::from_ref(token)))
                    .collect();
                hidden = reading.read(&rows)?;
            }
        }
        Ok(texts.into_iter().map(Text::finish).collect())
    }

    fn check(&self, prompts: &[Vec<u32>]) -> Result<(), LanguageError> {
        let fail = |problem: String| Err(LanguageError::Task(problem));
        for (index, prompt) in prompts.iter().enumerate() {
            if prompt.is_empty() {
                return fail(format!(
                    "prompt {index} (counted from 0) has no tokens; write a word"
                ));
            }
            if prompt.len() >= self.positions {
                return fail(format!(
                    "prompt {index} (counted from 0) has {} tokens, but the model reads at most {} with its answer; \
                     shorten it",
                    prompt.len(),
                    self.positions
                ));
            }
            if let Some(token) = prompt.iter().find(|token| **token as usize >= self.vocabulary) {
                return fail(format!(
                    "prompt {index} (counted from 0) has token {token}, but the model knows {} tokens; take the \
                     tokenizer of this model",
                    self.vocabulary
                ));
            }
        }
        Ok(())
    }
}

/// Reads all prompts. Returns the last hidden state of each.
fn read_prompts(
    prompts: &[Vec<u32>],
    reading: &mut Reading<'_>,
) -> candle_core::Result<Vec<Tensor>> {
    let mut passes: Vec<Vec<(usize, &[u32])>> = Vec::new();
    for (index, prompt) in prompts.iter().enumerate() {
        for tokens in prompt.chunks(PASS_TOKENS) {
            let waiting: usize = passes.last().into_iter().flatten().map(|text| text.1.len()).sum();
            // This also separates the pieces of one prompt, because all but the last fill a pass.
            match passes.last_mut() {
                Some(pass) if waiting + tokens.len() <= PASS_TOKENS => pass.push((index, tokens)),
                _ => passes.push(vec![(index, tokens)]),
            }
        }
    }
    let mut hidden = BTreeMap::new();
    for pass in passes {
        hidden.extend(pass.iter().map(|(index, _)| *index).zip(reading.read(&pass)?));
    }
    Ok(hidden.into_values().collect())
}

/// A completion that grows.
struct Text<'a> {
    tokenizer: &'a Tokenizer,
    rng: KeyedRng,
    tokens: Vec<u32>,
    text: String,
    /// The length of the text that the caller has.
    shown: usize,
    /// The last tokens, with which new ones are decoded: a space may depend on the token before.
    window: Vec<u32>,
    /// Number of tokens of the window whose text is known.
    known: usize,
    ending: Option<Ending>,
    /// The token that ended the text.
    end: Option<u32>,
}

/// Number of tokens that are decoded together with a new one. A character has at most four bytes, and so four tokens.
const WINDOW: usize = 6;

impl<'a> Text<'a> {
    fn new(tokenizer: &'a Tokenizer, prompt: &[u32], sampling: &Sampling, index: u64) -> Text<'a> {
        let window = prompt[prompt.len().saturating_sub(WINDOW)..].to_vec();
        Text {
            tokenizer,
            rng: KeyedRng::from_seed("rumormill v1 sampling", sampling.seed, index),
            tokens: Vec::new(),
            text: String::new(),
            shown: 0,
            known: window.len(),
            window,
            ending: None,
            end: None,
        }
    }

    /// Adds a token and looks for stop marks. Returns the length of the text that the caller had.
    fn push(&mut self, token: u32, sampling: &Sampling) -> Result<usize, String> {
        self.tokens.push(token);
        self.window.push(token);
        let before = self.tokenizer.decode(&self.window[..self.known])?;
        let all = self.tokenizer.decode(&self.window)?;
        let shown = self.shown;
        // The last character may need another token.
        if all.ends_with('\u{fffd}') && self.window.len() - self.known < WINDOW {
            return Ok(shown);
        }
        let from = self.text.len();
        self.text.push_str(all.get(before.len()..).unwrap_or_default());
        self.window.drain(..self.known);
        self.known = self.window.len();
        // A mark may have begun in the text before.
        let longest = sampling.stop.iter().map(String::len).max().unwrap_or(0);
        let is_boundary = |offset: &usize| self.text.is_char_boundary(*offset);
        let from = (0..=from.saturating_sub(longest)).rev().find(is_boundary).unwrap_or(0);
        let marks = sampling.stop.iter().filter(|mark| !mark.is_empty());
        if let Some(offset) = marks.clone().filter_map(|mark| self.text[from..].find(&**mark)).min()
        {
            self.text.truncate(from + offset);
            self.shown = self.text.len();
            self.ending = Some(Ending::Stop);
            return Ok(shown);
        }
        // The end of the text that may be the beginning of a mark is held back.
        let is_begun = |offset: &usize| {
            let end = &self.text[*offset..];
            marks.clone().any(|mark| mark.starts_with(end))
        };
        let mut ends = (from..self.text.len()).filter(is_boundary);
        self.shown = ends.find(is_begun).unwrap_or(self.text.len()).max(shown);
        Ok(shown)
    }

    /// Chooses the next token. Overwrites the scores.
    fn choose(&mut self, scores: &mut [f32], sampling: &Sampling) -> u32 {
        let best = (0..scores.len()).reduce(|a, b| if scores[b] > scores[a] { b } else { a });
        let best = best.expect("a vocabulary has tokens");
        if sampling.temperature <= 0.0 {
            return best as u32;
        }
        let (top, inverse) = (f64::from(scores[best]), 1.0 / sampling.temperature);
        let shares = scores.iter().map(|score| ((f64::from(*score) - top) * inverse).exp());
        let mut likely: Vec<(f64, u32)> = shares.zip(0..).collect();
        let mut total: f64 = likely.iter().map(|(share, _)| share).sum();
        if sampling.top_p < 1.0 {
            // All tokens below this share have less than 1 − top_p together.
            let least = total * (1.0 - sampling.top_p) / scores.len() as f64;
            likely.retain(|(share, _)| *share >= least);
            likely.sort_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1)));
            let (mut sum, wanted) = (0.0, total * sampling.top_p);
            let count = likely.iter().take_while(|(share, _)| {
                let is_needed = sum < wanted;
                sum += if is_needed { *share } else { 0.0 };
                is_needed
            });
            let count = count.count().max(1);
            likely.truncate(count);
            total = likely.iter().map(|(share, _)| share).sum();
        }
        let mut rest = self.rng.unit_f64() * total;
        let drawn = likely.iter().find(|(share, _)| {
            rest -= share;
            rest < 0.0
        });
        drawn.map_or(best as u32, |(_, token)| *token)
    }

    fn finish(self) -> Completion {
        // Without an ending, the caller asked for no tokens.
        let ending = self.ending.unwrap_or(Ending::Length);
        Completion { tokens: self.tokens, text: self.text, ending, end: self.end }
    }
}

/// The pieces and the text that these tokens give, up to a stop mark.
#[cfg(test)]
pub(super) fn pieces(
    tokenizer: &Tokenizer,
    tokens: &[u32],
    sampling: &Sampling,
) -> (Vec<String>, String) {
    let mut text = Text::new(tokenizer, &[], sampling, 0);
    let mut pieces = Vec::new();
    for &token in tokens {
        let fresh = text.push(token, sampling).unwrap();
        pieces.push(text.text[fresh..text.shown].to_owned());
        if text.ending.is_some() {
            break;
        }
    }
    (pieces, text.text)
}
