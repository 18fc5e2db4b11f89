//! How a pretrained model is to be trained.

use std::path::Path;

use anyhow::Result;
use rumormill::data::file::{FileFormat, format_of};
use rumormill::data::source::holds_conversations;
use rumormill::model::objective::language::{
    ANSWER, Head, LanguageSpec, LanguageTask, SAMPLES, parse_labels,
};
use rumormill::model::objective::{InputAdapters, LinearHead, ModelSpec};
use smart_default::SmartDefault;

use crate::config::inputs::Inputs;
use crate::config::look::look;
#[cfg(feature = "language")]
use crate::config::scorer::reward;
use crate::console::{refuse_if, usage};

/// What SPSA trains in a language model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stages {
    /// A linear head on the last hidden state.
    Head,
    /// Adapters along the inputs of the upper layers.
    Adapters,
    /// The adapters, and then the head in a second run.
    Both,
}

rumormill::base::named!(Stages, "choice of stages");

/// How a pretrained model is trained.
#[derive(Clone, Debug, SmartDefault, PartialEq)]
pub struct LanguageChoice {
    /// A regular expression for the names of the trained tensors.
    pub train: Option<String>,
    /// The rank of low-rank adapters.
    pub lora: Option<u16>,
    /// What SPSA trains.
    pub stages: Option<Stages>,
    /// How an encoder's vector becomes a class.
    #[default(Head::Both)]
    pub head: Head,
    /// The text around every row.
    pub template: Option<String>,
    /// The word of each label, as `LABEL:WORD,LABEL:WORD`.
    pub labels: Option<String>,
    /// The most tokens of a text.
    pub tokens: Option<u32>,
    /// The most tokens of a minibatch, or 0.
    pub token_budget: u32,
    /// With rewards: the answers to each prompt.
    #[default(SAMPLES)]
    pub samples: u32,
    /// The most tokens of these answers.
    #[default(ANSWER)]
    pub answer_tokens: u32,
}

impl LanguageChoice {
    /// The language model that this describes for these inputs; `None` without `--weights`.
    ///
    /// # Errors
    /// A usage error if a setting is invalid.
    pub fn spec(&self, inputs: &Inputs, task: Option<LanguageTask>) -> Result<Option<ModelSpec>> {
        if inputs.weights.is_none() {
            // The parser lets this pass beside a flag that excludes --weights.
            refuse_if(
                self.stages.is_some(),
                "--stages is for language models; name one with --weights",
            )?;
            return Ok(None);
        }
        refuse_if(
            self.stages == Some(Stages::Both),
            "--stages both is only for `local`; run --stages adapters --export FOLDER, and then --weights FOLDER",
        )?;
        let data = &*inputs.data;
        let plain = format_of(Path::new(data)) == Some(FileFormat::Plain);
        let task = match task {
            None | Some(LanguageTask::Causal) if holds_conversations(Path::new(data), &look) => {
                LanguageTask::Chat
            }
            Some(task) => task,
            None if plain => LanguageTask::Causal,
            None => LanguageTask::Classify,
        };
        let reward = inputs.reward.as_deref().map(reward).transpose()?;
        let labels = self.labels.as_deref().map(parse_labels).transpose();
        let spec = labels.and_then(|labels| {
            let spec = LanguageSpec {
                head: self.head,
                train: self.train.clone(),
                lora: self.lora.unwrap_or(0),
                template: self.template.clone(),
                labels: labels.unwrap_or_default(),
                tokens: self.tokens,
                budget: self.token_budget,
                reward,
                samples: self.samples,
                answer: self.answer_tokens,
                linear_probe: (self.stages == Some(Stages::Head)).then(LinearHead::default),
                input_adapters: (self.stages == Some(Stages::Adapters))
                    .then(InputAdapters::default),
                ..LanguageSpec::new(task)
            };
            spec.check().map(|()| spec)
        });
        match spec {
            Ok(spec) => Ok(Some(ModelSpec::Language(spec))),
            Err(error) => Err(usage(error.to_string())),
        }
    }
}

#[cfg(not(feature = "language"))]
fn reward(_: &str) -> Result<rumormill::model::objective::reward::Reward> {
    anyhow::bail!(crate::config::hub::ABSENT)
}
