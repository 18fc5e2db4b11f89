//! Learning from rewards: the model answers, and answers that are worth more become more likely.
//!
//! In every round, a member writes its own minibatch. Its present model answers each drawn prompt several times. The
//! answers are scored. Then the loss of the round is
//!
//! ```text
//! L = −1/n · Σ (r_i − r̄_i) · log p(answer_i | prompt_i)
//! ```
//!
//! with the reward `r_i` of answer `i`, the mean `r̄_i` over all answers to the same prompt, and `n` answers. Its gradient is
//! an unbiased estimate of that of the mean reward, apart from the factor `1 − 1/answers` (Williams 1992, *REINFORCE*). The
//! answers stay the same while projected gradients are measured. So probes and backward passes measure the same number, and an audit
//! repeats it from the same seed.
//!
//! On held-out prompts, the model gives its most likely answer. The mean reward takes the place of the accuracy, and the
//! loss is its negative.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use regex::Regex;
use rumormill_data::conversation::Example;
use rumormill_data::{Dataset, Features, Table};
use rumormill_model::objective::device::Device;
use rumormill_model::objective::reward::Reward;
use rumormill_model::objective::{Evaluation, Minibatch, Objective, Scratch, Split};
use rumormill_model::params::{End, State, TensorSpec};
use serde_json::{Value, json};

use super::data::Tokens;
use super::folder::Folder;
use super::generate::{Completion, Generator, Sampling};
use super::load::LanguageError;
use super::objective::LanguageModel;
use crate::spec::LanguageSpec;

/// Maximum number of held-out prompts that are answered while the model trains.
const SAMPLE_PROMPTS: usize = 32;

/// Scores answers.
pub trait Scorer: Send + Sync {
    /// A number for each answer, in their order. `None` if there are none; the scorer says why.
    fn score(&self, answers: &[Answer<'_>]) -> Option<Vec<f64>>;
}

/// An answer of the model.
#[derive(Clone, Copy, Debug)]
pub struct Answer<'a> {
    /// The row with the prompt.
    pub row: &'a Example,
    /// What the model wrote.
    pub completion: &'a str,
}

impl Answer<'_> {
    /// The answer as an object for a program: the row's columns, `prompt`, `completion`, and the row's own `answer` if it has
    /// one. The prompt is a text, or a list of messages if there are several.
    pub fn to_json(&self) -> Value {
        let prompt = match self.row.prompt() {
            [] => json!(self.row.text),
            [one] if one.role == "user" => json!(one.content),
            messages => json!(messages),
        };
        let columns = self.row.columns.iter().map(|(name, value)| (name.clone(), json!(value)));
        let mut object: BTreeMap<String, Value> = columns.collect();
        if let Some(answer) = self.row.answer() {
            object.entry("answer".into()).or_insert_with(|| json!(answer));
        }
        object.insert("prompt".into(), prompt);
        object.insert("completion".into(), json!(self.completion));
        json!(object)
    }
}

/// A reward that needs no program.
struct BuiltIn(Reward, Option<Regex>);

impl Scorer for BuiltIn {
    fn score(&self, answers: &[Answer<'_>]) -> Option<Vec<f64>> {
        let BuiltIn(reward, expression) = self;
        let one = |Answer { row, completion }: &Answer<'_>| {
            let expected = row.answer().unwrap_or_default();
            match reward {
                Reward::Exact => f64::from(completion.trim() == expected.trim()),
                Reward::F1 => f1(completion, expected),
                Reward::Regex(_) => f64::from(
                    expression.as_ref().is_some_and(|expression| expression.is_match(completion)),
                ),
                Reward::Length(words) => {
                    let (wanted, words) =
                        (f64::from(*words), completion.split_whitespace().count());
                    (1.0 - (words as f64 - wanted).abs() / wanted).max(0.0)
                }
                Reward::Command { .. } => f64::NAN,
            }
        };
        Some(answers.iter().map(one).collect())
    }
}

/// The harmonic mean of precision and recall of the words. Case and punctuation do not matter.
fn f1(found: &str, expected: &str) -> f64 {
    let words = |text: &str| {
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for word in text.to_lowercase().split(|letter: char| !letter.is_alphanumeric()) {
            if !word.is_empty() {
                *counts.entry(word.to_owned()).or_default() += 1;
            }
        }
        counts
    };
    let (found, expected) = (words(found), words(expected));
    let shared = found.iter().map(|(word, count)| count.min(expected.get(word).unwrap_or(&0)));
    let all = found.values().sum::<usize>() + expected.values().sum::<usize>();
    2.0 * shared.sum::<usize>() as f64 / all.max(1) as f64
}

/// The scorer of a reward. For a command, the caller gives its own.
///
/// # Errors
/// If the regular expression is invalid, or if `command` is missing.
pub fn scorer(
    reward: &Reward,
    command: Option<Arc<dyn Scorer>>,
) -> Result<Arc<dyn Scorer>, LanguageError> {
    let fail = |problem| LanguageError::Setting { setting: "--reward", problem };
    let expression = match reward {
        Reward::Command { text, .. } => {
            return command
                .ok_or_else(|| fail(format!("is missing; this run scores answers with `{text}`")));
        }
        Reward::Regex(text) => Some(Regex::new(text).map_err(|error| {
            fail(format!(
                "regex:{text} is no regular expression: {}",
                error.to_string().replace('\n', " ")
            ))
        })?),
        _ => None,
    };
    Ok(Arc::new(BuiltIn(reward.clone(), expression)))
}

/// A prompt with its row.
struct Prompt {
    tokens: Vec<u32>,
    row: Example,
}

/// The hash of a state, and its evaluation on a split.
type Known = ([u8; 32], Split, Evaluation);

/// A language model that learns from rewards.
#[derive(Clone)]
pub struct RewardedModel {
    model: Arc<LanguageModel>,
    train: Arc<Vec<Prompt>>,
    test: Arc<Vec<Prompt>>,
    spec: LanguageSpec,
    /// All nodes of a process write with the same one, one after the other.
    generator: Arc<Mutex<Generator>>,
    scorer: Arc<dyn Scorer>,
    /// −1 for a member that learns the opposite.
    sign: f32,
    /// The result of the last evaluation.
    known: Arc<Mutex<Option<Known>>>,
}

impl RewardedModel {
    /// Joins a model with the prompts of a dataset.
    ///
    /// # Errors
    /// If folder, settings and data do not fit together, or if the device cannot write.
    pub fn new(
        device: Device,
        folder: &Folder,
        spec: &LanguageSpec,
        dataset: &Dataset,
        scorer: Arc<dyn Scorer>,
    ) -> Result<RewardedModel, LanguageError> {
        let model = LanguageModel::on(device, folder, spec, dataset)?;
        let prompts = |table: &Table| -> Result<Arc<Vec<Prompt>>, LanguageError> {
            let Features::Text(rows) = &table.features else { return Err(LanguageError::Numbers) };
            let read = |(row, text): (usize, &String)| {
                let fail = |problem| LanguageError::Conversation { row: row + 1, problem };
                let example = Example::from_row(text).map_err(fail)?;
                if spec.reward.as_ref().is_some_and(Reward::needs_answer)
                    && example.answer().is_none()
                {
                    return Err(fail(
                        "this reward compares with the row's answer, but there is none".into(),
                    ));
                }
                let tokens = model.prompt(&example, spec.answer as usize).map_err(fail)?;
                Ok(Prompt { tokens, row: example })
            };
            rows.iter().enumerate().map(read).collect::<Result<Vec<_>, _>>().map(Arc::new)
        };
        Ok(RewardedModel {
            train: prompts(&dataset.train)?,
            test: prompts(&dataset.test)?,
            model: Arc::new(model),
            spec: spec.clone(),
            generator: Arc::new(Mutex::new(Generator::new(folder)?)),
            scorer,
            sign: 1.0,
            known: Arc::default(),
        })
    }

    /// Answers to prompts with their rewards. `None` if nothing can be scored.
    fn answer(
        &self,
        state: &State,
        end: Option<End<'_>>,
        prompts: &[&Prompt],
        sampling: &Sampling,
        scratch: &mut Scratch,
    ) -> Option<Vec<(Completion, f64)>> {
        let tokens: Vec<Vec<u32>> = prompts.iter().map(|prompt| prompt.tokens.clone()).collect();
        let written = {
            // The weights are set anew, so a poisoned lock breaks nothing.
            let mut generator = lock(&self.generator, scratch);
            generator.set(state, end);
            // The prompts were checked when the model was loaded.
            generator.generate(&tokens, sampling, |_| ControlFlow::Continue(())).ok()?
        };
        let answers = prompts.iter().zip(&written);
        let answers: Vec<Answer<'_>> = answers
            .map(|(prompt, written)| Answer { row: &prompt.row, completion: &written.text })
            .collect();
        let rewards = self.scorer.score(&answers)?;
        let is_right =
            rewards.len() == written.len() && rewards.iter().all(|reward| reward.is_finite());
        is_right.then(|| written.into_iter().zip(rewards).collect())
    }

    fn sampling(&self, temperature: f64, seed: u64) -> Sampling {
        let max_tokens = self.spec.answer as usize;
        Sampling { temperature, seed, max_tokens, ..Sampling::default() }
    }

    /// The mean reward of the most likely answers to some prompts. NaN if nothing can be scored.
    fn mean_reward(
        &self,
        state: &State,
        end: Option<End<'_>>,
        prompts: &[&Prompt],
        scratch: &mut Scratch,
    ) -> f64 {
        let answers = self.answer(state, end, prompts, &self.sampling(0.0, 0), scratch);
        let sum =
            |answers: Vec<(Completion, f64)>| answers.iter().map(|(_, reward)| reward).sum::<f64>();
        answers.map_or(f64::NAN, sum) / prompts.len() as f64
    }

    fn rows(&self, rows: &[u32]) -> Vec<&Prompt> {
        rows.iter().map(|row| &self.train[*row as usize]).collect()
    }
}

/// Takes what the nodes of a process share, and notes how long that took.
#[expect(clippy::disallowed_types, reason = "no result depends on this time")]
fn lock<'a, T>(shared: &'a Mutex<T>, scratch: &mut Scratch) -> MutexGuard<'a, T> {
    let asked = std::time::Instant::now();
    let guard = shared.lock().unwrap_or_else(PoisonError::into_inner);
    scratch.waited += asked.elapsed();
    guard
}

impl Objective for RewardedModel {
    fn tensors(&self) -> Vec<TensorSpec> {
        self.model.tensors()
    }

    fn base(&self, seed: u64) -> Vec<f32> {
        self.model.base(seed)
    }

    fn minibatch(
        &self,
        state: &State,
        rows: &[u32],
        seed: u64,
        scratch: &mut Scratch,
    ) -> Minibatch {
        let samples = self.spec.samples as usize;
        let prompts: Vec<&Prompt> = self
            .rows(rows)
            .into_iter()
            .flat_map(|prompt| std::iter::repeat_n(prompt, samples))
            .collect();
        let sampling = self.sampling(1.0, seed);
        let Some(answers) = self.answer(state, None, &prompts, &sampling, scratch) else {
            return Minibatch::Missing;
        };
        let mut tokens = Tokens { divisor: Some(answers.len() as f64), ..Tokens::default() };
        for (prompts, answers) in prompts.chunks(samples).zip(answers.chunks(samples)) {
            let mean = answers.iter().map(|(_, reward)| reward).sum::<f64>() / samples as f64;
            for (prompt, (written, reward)) in prompts.iter().zip(answers) {
                let weight = self.sign * (reward - mean) as f32;
                let end = written.end;
                let answer = written.tokens.len() + usize::from(end.is_some());
                // Answers of average worth teach nothing.
                if weight == 0.0 || answer == 0 {
                    continue;
                }
                let ids = prompt.tokens.iter().chain(&written.tokens).copied().chain(end).collect();
                let mut weights = vec![0.0; prompt.tokens.len()];
                weights.resize(prompt.tokens.len() + answer, weight);
                tokens.sequences.push(ids);
                tokens.weights.push(weights.into());
                tokens.labels.push(0);
            }
        }
        match tokens.sequences.is_empty() {
            true => Minibatch::Missing,
            false => Minibatch::Made(Arc::new(self.model.on_rows(tokens))),
        }
    }

    fn losses(
        &self,
        state: &State,
        ends: &[Option<End<'_>>],
        batch: &[u32],
        scratch: &mut Scratch,
    ) -> Vec<f64> {
        let prompts = self.rows(batch);
        ends.iter().map(|end| -self.mean_reward(state, *end, &prompts, scratch)).collect()
    }

    fn held_out_rows(&self) -> Option<usize> {
        Some(self.test.len())
    }

    fn quality(&self, state: &State, split: Split, scratch: &mut Scratch) -> Evaluation {
        // The lock is held during the computation, so that other nodes wait for the result and do not compute it too.
        let mut known = lock(&self.known, scratch);
        let hash = state.hash();
        if let Some((state_hash, on, evaluation)) = &*known
            && (*state_hash, *on) == (hash, split)
        {
            return evaluation.clone();
        }
        let prompts = if split == Split::Train { &self.train } else { &self.test };
        let stride = split.stride(prompts.len(), SAMPLE_PROMPTS);
        let all: Vec<&Prompt> = prompts.iter().step_by(stride).collect();
        let reward = self.mean_reward(state, None, &all, scratch);
        let evaluation = Evaluation {
            loss: 0.0 - reward,
            accuracy: reward,
            count: all.len(),
            ..Evaluation::default()
        };
        *known = Some((hash, split, evaluation.clone()));
        evaluation
    }

    fn grads(&self, state: &State, batch: &[u32], out: &mut [f32], scratch: &mut Scratch) -> f64 {
        match self.minibatch(state, batch, 0, scratch).or(self, batch) {
            Some((objective, rows)) => objective.grads(state, &rows, out, scratch),
            None => {
                out.fill(0.0);
                0.0
            }
        }
    }

    fn grads_memory(&self, batch: usize) -> usize {
        let longest = self.train.iter().map(|prompt| prompt.tokens.len()).max().unwrap_or(0);
        let longest = longest + self.spec.answer as usize;
        self.model.bytes_to_differentiate(vec![longest; batch * self.spec.samples as usize])
    }

    fn fixed_hash(&self) -> Option<[u8; 32]> {
        self.model.fixed_hash()
    }

    /// The same model, which learns to avoid what is rewarded.
    fn with_flipped_labels(&self) -> Option<Arc<dyn Objective>> {
        Some(Arc::new(RewardedModel { sign: -self.sign, known: Arc::default(), ..self.clone() }))
    }

    fn is_differentiable(&self) -> bool {
        self.model.is_differentiable()
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = self.model.notes();
        let columns: BTreeSet<&String> =
            self.train.iter().flat_map(|prompt| prompt.row.columns.keys()).collect();
        let columns: Vec<&str> = columns.into_iter().map(String::as_str).collect();
        notes.push(format!(
            "the model answers {} prompts {} times each, with up to {} tokens{}",
            self.train.len(),
            self.spec.samples,
            self.spec.answer,
            if columns.is_empty() {
                String::new()
            } else {
                format!("; columns: {}", columns.join(", "))
            }
        ));
        notes
    }
}
