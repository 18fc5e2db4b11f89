//! Rewards: what a text of the model is worth. The scores themselves are computed elsewhere.
//!
//! A run names its reward, so that all members learn the same. A program that scores is described by its text and by a
//! hash. No member ever starts a program that it was not given by its own user.

use std::str::FromStr;

use thiserror::Error;

/// A reward, as a run names it.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Reward {
    /// `exact`: 1 if the completion is the row's answer, except for blanks around it; otherwise 0.
    #[display("exact")]
    Exact,
    /// `f1`: how many words the completion and the row's answer share, from 0 to 1 (Rajpurkar et al. 2016).
    #[display("f1")]
    F1,
    /// `regex:…`: 1 if the expression matches somewhere in the completion, otherwise 0.
    #[display("regex:{_0}")]
    Regex(String),
    /// `length:N`: 1 for a completion of N words, and less for every word more or fewer: `1 − |words − N| / N`, at least 0.
    #[display("length:{_0}")]
    Length(u32),
    /// `command:HASH:TEXT`: a program of the user. Each member starts its own.
    #[display("command:{hash}:{text}")]
    Command {
        /// What the program is, as 16 hexadecimal digits. Members with other programs are refused.
        hash: String,
        /// The command of the user who made the run, for people.
        text: String,
    },
}

/// Why a text names no reward.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0:?} is no reward; known are exact, f1, regex:EXPRESSION and length:WORDS")]
pub struct RewardError(String);

impl Reward {
    /// Whether it compares with the row's own answer.
    pub fn needs_answer(&self) -> bool {
        matches!(self, Reward::Exact | Reward::F1)
    }
}

impl FromStr for Reward {
    type Err = RewardError;

    fn from_str(text: &str) -> Result<Reward, RewardError> {
        let fail = || RewardError(text.to_owned());
        match text.split_once(':') {
            None if text == "exact" => Ok(Reward::Exact),
            None if text == "f1" => Ok(Reward::F1),
            Some(("regex", expression)) => Ok(Reward::Regex(expression.to_owned())),
            Some(("length", words)) => {
                let words = words.parse().ok().filter(|words| (1..=1 << 20).contains(words));
                words.map(Reward::Length).ok_or_else(fail)
            }
            Some(("command", rest)) => {
                let (hash, text) = rest.split_once(':').ok_or_else(fail)?;
                Ok(Reward::Command { hash: hash.to_owned(), text: text.to_owned() })
            }
            _ => Err(fail()),
        }
    }
}
