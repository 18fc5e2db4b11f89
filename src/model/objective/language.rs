//! The task for a pretrained model, as one line of text in the manifest.
//!
//! ```text
//! language:classify;head=both;train=encoder.layer.5.*|classifier.*;tokens=128
//! language:classify;template={} It was;labels=0:terrible,1:great;lora=8
//! language:causal;tokens=128;budget=1024
//! language:chat;lora=8;tokens=512
//! ```
//!
//! A template's further lines follow it as `line=…`.
//! Settings with default values are left out. Each node knows itself where its weights are. The manifest's base hash
//! ensures that all nodes have the same weights.

use std::fmt;
use std::str::FromStr;

use serde::Deserialize;
use smart_default::SmartDefault;
use thiserror::Error;

use super::reward::{Reward, RewardError};
use super::{InputAdapters, LinearHead};
use rumormill_base::names::UnknownName;

/// The task on which a language model is trained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LanguageTask {
    /// Assign texts to classes.
    Classify,
    /// Predict the next token.
    Causal,
    /// Answer in conversations. Only the tokens of the answers count.
    Chat,
}

impl LanguageTask {
    /// Whether the model predicts tokens, and not classes.
    pub fn predicts(self) -> bool {
        self != LanguageTask::Classify
    }
}

/// How an encoder turns its sentence vector into a class.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Head {
    /// A linear layer that starts at zero.
    Linear,
    /// The cosines to the sentence vectors of the labels' words. This head has no parameters.
    Prototype,
    /// The sum of both. It starts as the prototypes, and training can change it.
    #[default]
    Both,
}

/// The task for a pretrained model, with all settings.
#[derive(Clone, Debug, PartialEq, Eq, SmartDefault)]
pub struct LanguageSpec {
    /// The task.
    #[default(LanguageTask::Classify)]
    pub task: LanguageTask,
    /// How an encoder's vectors become classes.
    pub head: Head,
    /// A regular expression that matches the whole names of the trained tensors. `None` trains all tensors, or with
    /// LoRA only the adapters and the head. If it matches some adapters, there are no others.
    pub train: Option<String>,
    /// Rank of the low-rank adapters for the attention's queries and values; 0 for no adapters.
    pub lora: u16,
    /// The template of a text. `{}` stands for the text.
    pub template: Option<String>,
    /// The word of each label. It may be omitted if the labels are words themselves.
    pub labels: Vec<(String, String)>,
    /// Maximum number of tokens that are read of a text. Longer texts are cut and counted. Running text is cut into blocks
    /// of this length. `None` stands for [`TOKENS`], in conversations [`CHAT_TOKENS`], or for the model's number of
    /// positions if that is smaller.
    pub tokens: Option<u32>,
    /// Whether a row is tokenized as one string with its template, and only its texts are cut, the longest first. Otherwise
    /// its end is cut, and a decoder's template gets the tokens that its end has alone, as in release 0.7.0.
    pub cuts_texts: bool,
    /// Maximum number of tokens in a minibatch; 0 for no limit. Rows beyond it are left out.
    pub budget: u32,
    /// What the model's answers are worth, if it learns from rewards and not from the data's answers.
    pub reward: Option<Reward>,
    /// Number of answers that the model writes to each prompt, if it learns from rewards.
    #[default(SAMPLES)]
    pub samples: u32,
    /// Maximum number of tokens of these answers.
    #[default(ANSWER)]
    pub answer: u32,
    /// With linear probing, only this head is trained, on the last hidden states.
    pub linear_probe: Option<LinearHead>,
    /// If there are any, only the free sides of these adapters are trained.
    pub input_adapters: Option<InputAdapters>,
}

/// Default for the number of answers to each prompt.
pub const SAMPLES: u32 = 8;

/// Default for the maximum number of tokens of an answer.
pub const ANSWER: u32 = 64;

/// Default for the maximum number of tokens that are read of a text.
pub const TOKENS: u32 = 128;

/// Default for the maximum number of tokens that are read of a conversation.
pub const CHAT_TOKENS: u32 = 512;

/// What begins the last setting of a linear probe, and of adapters along the inputs.
const LINEAR_PROBE: &str = ";probe=";
const INPUT_ADAPTERS: &str = ";adapters=";

/// Splits a model's name before what its run's creator has measured. That has thousands of digits,
/// and is not shown.
pub fn split_measured(name: &str) -> (&str, &str) {
    let end = |key: &&str| Some(name.find(*key)? + key.len());
    let end = [LINEAR_PROBE, INPUT_ADAPTERS].iter().filter_map(end).min();
    end.map_or((name, ""), |end| (&name[..end - 1], &name[end..]))
}

/// The largest rank of an adapter.
pub const LORA_MAX: u16 = 1024;

/// Why a text does not describe a language model.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LanguageSpecError {
    /// The task or the head is unknown.
    #[error(transparent)]
    Name(#[from] UnknownName),
    /// The reward is unknown.
    #[error(transparent)]
    Reward(#[from] RewardError),
    /// A setting does not exist or has an invalid value.
    #[error("{setting:?} of a language model {problem}")]
    Setting {
        /// The setting, as written.
        setting: String,
        /// The problem.
        problem: &'static str,
    },
}

impl LanguageSpec {
    /// The default settings of a task.
    pub fn new(task: LanguageTask) -> LanguageSpec {
        LanguageSpec { task, ..LanguageSpec::default() }
    }

    /// Whether it learns from its rows, and no trained parameters are chosen.
    pub fn allows_linear_probe(&self) -> bool {
        self.reward.is_none()
            && self.train.is_none()
            && self.lora == 0
            && self.head != Head::Prototype
    }

    /// The same settings without a head or adapters that a run's creator has measured.
    pub fn unmeasured(&self) -> LanguageSpec {
        LanguageSpec { linear_probe: None, input_adapters: None, ..self.clone() }
    }

    /// Checks what the types do not ensure, so that the text form can be read back.
    ///
    /// # Errors
    /// The first invalid setting, with the reason.
    pub fn check(&self) -> Result<(), LanguageSpecError> {
        let fail = |setting: &str, problem| {
            Err(LanguageSpecError::Setting { setting: setting.to_owned(), problem })
        };
        if let Some(template) = &self.template
            && template.matches("{}").count() != 1
        {
            return fail(template, "must have {} for the text, once");
        }
        let reward = self.reward.as_ref().map(Reward::to_string);
        let template = self.template.as_ref().map(|template| template.replace('\n', " "));
        let texts = self.train.iter().chain(&template).chain(&reward);
        let words = self.labels.iter().flat_map(|(label, word)| [label, word]);
        if let Some(text) =
            texts.clone().chain(words.clone()).find(|text| text.contains([';', '\n']))
        {
            return fail(text, "holds a semicolon or a line break, which separate settings");
        }
        if let Some(word) = words.clone().find(|word| word.contains([',', ':']) || word.is_empty())
        {
            return fail(
                word,
                "is empty or holds a comma or a colon, which separate labels and words",
            );
        }
        let mut labels: Vec<&String> = self.labels.iter().map(|(label, _)| label).collect();
        labels.sort();
        if let Some(pair) = labels.windows(2).find(|pair| pair[0] == pair[1]) {
            return fail(pair[0], "is named twice among the labels");
        }
        if self.lora > LORA_MAX {
            return fail("lora", "must be at most 1024");
        }
        if self.tokens.is_some_and(|tokens| !(2..=1 << 20).contains(&tokens)) {
            return fail("tokens", "must be between 2 and 1048576");
        }
        if self.linear_probe.is_some() && !self.allows_linear_probe() {
            return fail("probe", "does not go with train, lora, reward or head=prototype");
        }
        if self.input_adapters.is_some()
            && (self.linear_probe.is_some() || !self.allows_linear_probe())
        {
            return fail(
                "adapters",
                "does not go with probe, train, lora, reward or head=prototype",
            );
        }
        if self.reward.is_some() && self.task != LanguageTask::Chat {
            return fail("reward", "needs the task chat");
        }
        if !(2..=1024).contains(&self.samples) {
            return fail(
                "samples",
                "must be between 2 and 1024, because answers to one prompt are compared",
            );
        }
        if !(1..=1 << 16).contains(&self.answer) {
            return fail("answer", "must be between 1 and 65536");
        }
        Ok(())
    }
}

rumormill_base::named!(LanguageTask, "task of a language model");
rumormill_base::named!(Head, "head");

/// Reads `LABEL:WORD,LABEL:WORD`.
///
/// # Errors
/// If a part has no colon.
pub fn parse_labels(text: &str) -> Result<Vec<(String, String)>, LanguageSpecError> {
    let pair = |part: &str| match part.split_once(':') {
        Some((label, word)) => Ok((label.to_owned(), word.to_owned())),
        None => Err(LanguageSpecError::Setting {
            setting: part.to_owned(),
            problem: "must be LABEL:WORD, separated by commas",
        }),
    };
    text.split(',').map(pair).collect()
}

impl FromStr for LanguageSpec {
    type Err = LanguageSpecError;

    fn from_str(text: &str) -> Result<LanguageSpec, LanguageSpecError> {
        let mut settings = text.split(';');
        let mut spec = LanguageSpec::new(settings.next().unwrap_or_default().parse()?);
        for setting in settings {
            let fail =
                |problem| LanguageSpecError::Setting { setting: setting.to_owned(), problem };
            let (key, value) = setting.split_once('=').ok_or_else(|| fail("has no value"))?;
            let damaged = |problem| LanguageSpecError::Setting { setting: key.into(), problem };
            match key {
                "head" => spec.head = value.parse()?,
                "train" => spec.train = Some(value.to_owned()),
                "template" => spec.template = Some(value.to_owned()),
                "line" => spec.template.get_or_insert_default().extend(["\n", value]),
                "labels" => spec.labels = parse_labels(value)?,
                "lora" => spec.lora = value.parse().map_err(|_| fail("is no number"))?,
                "tokens" => spec.tokens = Some(value.parse().map_err(|_| fail("is no number"))?),
                "cut" if value == "texts" => spec.cuts_texts = true,
                "budget" => spec.budget = value.parse().map_err(|_| fail("is no number"))?,
                "reward" => spec.reward = Some(value.parse()?),
                "samples" => spec.samples = value.parse().map_err(|_| fail("is no number"))?,
                "answer" => spec.answer = value.parse().map_err(|_| fail("is no number"))?,
                "probe" => spec.linear_probe = Some(value.parse().map_err(damaged)?),
                "adapters" => spec.input_adapters = Some(value.parse().map_err(damaged)?),
                _ => {
                    return Err(fail(
                        "is unknown; known are head, train, template, line, labels, lora, tokens, cut=texts, budget, reward, samples, answer, probe and adapters",
                    ));
                }
            }
        }
        spec.check()?;
        Ok(spec)
    }
}

impl fmt::Display for LanguageSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.task.fmt(f)?;
        if self.head != Head::default() {
            write!(f, ";head={}", self.head)?;
        }
        if let Some(train) = &self.train {
            write!(f, ";train={train}")?;
        }
        if let Some(template) = &self.template {
            write!(f, ";template={}", template.replace('\n', ";line="))?;
        }
        for (index, (label, word)) in self.labels.iter().enumerate() {
            let before = if index == 0 { ";labels=" } else { "," };
            write!(f, "{before}{label}:{word}")?;
        }
        if let Some(reward) = &self.reward {
            write!(f, ";reward={reward}")?;
        }
        let given = |value: u32| (value != 0).then_some(value);
        for (key, value) in [
            ("lora", given(self.lora.into())),
            ("tokens", self.tokens),
            ("budget", given(self.budget)),
            ("samples", Some(self.samples).filter(|samples| *samples != SAMPLES)),
            ("answer", Some(self.answer).filter(|answer| *answer != ANSWER)),
        ] {
            if let Some(value) = value {
                write!(f, ";{key}={value}")?;
            }
        }
        if self.cuts_texts {
            write!(f, ";cut=texts")?;
        }
        if let Some(head) = &self.linear_probe {
            write!(f, "{LINEAR_PROBE}{head}")?;
        }
        if let Some(adapters) = &self.input_adapters {
            write!(f, "{INPUT_ADAPTERS}{adapters}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_survive_a_round_trip() {
        for text in [
            "classify",
            "causal;tokens=64;budget=512",
            "chat;lora=8",
            "classify;template=Question: {};line=;line=It asks for a",
            "classify;tokens=64;probe=3f804000",
            "causal;probe=3f804000,2,17",
            "chat;adapters=3c007f81,3c0000",
            "chat;reward=regex:^[a-c]:;samples=4;answer=8",
            "chat;reward=command:0123456789abcdef:python3 score.py",
            "classify;head=linear;train=encoder.*|classifier.*;lora=8",
            "classify;template={} It was;labels=0:terrible,1:very good",
        ] {
            assert_eq!(text.parse::<LanguageSpec>().unwrap().to_string(), text);
        }
        let lines: LanguageSpec = "classify;template={};line=It was".parse().unwrap();
        assert_eq!(lines.template.unwrap(), "{}\nIt was");
        let defaults: LanguageSpec = "classify;head=both;lora=0;budget=0".parse().unwrap();
        assert_eq!(defaults.to_string(), "classify");
    }

    #[test]
    fn what_cannot_be_is_refused_with_its_name() {
        for (text, says) in [
            ("", "classify, causal, chat"),
            ("classify;haed=linear", "head, train"),
            ("classify;head=deep", "prototype"),
            ("classify;tokens=x", "no number"),
            ("classify;tokens=1", "tokens"),
            ("classify;template=It was", "{}"),
            ("classify;labels=0", "LABEL:WORD"),
            ("classify;labels=0:a,0:b", "twice"),
            ("classify;train", "no value"),
            ("classify;probe=3f800000", "damaged"),
            ("classify;lora=2;probe=", "does not go with train, lora"),
            ("classify;reward=f1", "task chat"),
            ("chat;reward=length:0", "length:WORDS"),
        ] {
            let error = text.parse::<LanguageSpec>().unwrap_err().to_string();
            assert!(error.contains(says), "{text}: {error}");
        }
    }
}
