//! Between a head on standardized features and one on the model's own hidden states.
//!
//! ```text
//! z = (h / level(h) − mean) / deviation        logits = z · W + b
//! ```
//!
//! An encoder's `level` is 1. A decoder's output matrix has no bias, so there the head has to be
//! linear in `h`. Its `level` is the part of the mean that `h` contains, which is near 1. The exported
//! logits are `level(h)` times those above. They give the same classes, and evaluations use them.
//!
//! A head for next tokens needs the right probabilities, too. So its `z` is multiplied by the level, and
//! the export differs only in the bias.

use rumormill_data::Dataset;
use rumormill_model::objective::{LinearHead, Standardization};
use rumormill_model::params::State;

use crate::export::{Classifier, NewHead, TokenRows};
use crate::folder::Folder;
use crate::kernel::dot;
use crate::load::{self, Answers, LanguageError};
use crate::spec::LanguageSpec;

/// In training, no text has a lower level, however unusual it is.
const LEVEL_MIN: f32 = 0.25;

/// What the parameters of a linear probe mean. It needs none of the model's weights.
#[derive(Clone)]
pub struct StandardizedHead {
    measured: LinearHead,
    /// A decoder's level is the product of its hidden state with this vector.
    level: Option<Vec<f32>>,
    labels: Vec<String>,
    answers: Vec<u32>,
}

impl StandardizedHead {
    /// The head for a dataset.
    ///
    /// # Errors
    /// If what was `measured` or the labels' words do not fit the model.
    pub fn new(
        folder: &Folder,
        spec: &LanguageSpec,
        dataset: &Dataset,
        measured: LinearHead,
    ) -> Result<StandardizedHead, LanguageError> {
        let LinearHead { standardization, tokens, .. } = &measured;
        let are_known = tokens.iter().all(|token| (*token as usize) < folder.config.vocabulary);
        let fits_task = are_known && tokens.is_empty() != spec.task.predicts();
        if standardization.features().len() != folder.config.hidden || !fits_task {
            return Err(LanguageError::Task(format!(
                "{} has other hidden states than the run; name the run's own --weights",
                folder.path.display()
            )));
        }
        let is_decoder = folder.config.is_decoder();
        Ok(StandardizedHead {
            level: is_decoder.then(|| level(standardization)),
            measured,
            labels: dataset.class_names.clone(),
            answers: if is_decoder {
                load::answers(folder, spec, dataset, Answers::Any)?
            } else {
                Vec::new()
            },
        })
    }

    /// What all members of its run share.
    pub fn measured(&self) -> &LinearHead {
        &self.measured
    }

    pub(super) fn predicts_tokens(&self) -> bool {
        !self.measured.tokens.is_empty()
    }

    /// The number of its outputs.
    pub(super) fn classes(&self) -> usize {
        if self.predicts_tokens() { self.measured.tokens.len() + 1 } else { self.labels.len() }
    }

    /// The features of a hidden state.
    pub(super) fn features<'a>(&'a self, hidden: &'a [f32]) -> impl Iterator<Item = f32> + 'a {
        let level = self.level.as_ref().map_or(1.0, |level| dot(level, hidden));
        let (divisor, of_mean) =
            if self.predicts_tokens() { (1.0, level) } else { (level.max(LEVEL_MIN), 1.0) };
        let features = hidden.iter().zip(self.measured.standardization.features());
        features
            .map(move |(value, (mean, deviation))| (value / divisor - of_mean * mean) / deviation)
    }

    /// The head at a state, as a linear layer on hidden states. `None` if the state has another size.
    pub fn exported(&self, state: &State) -> Option<NewHead> {
        let (mut weight, bias) = self.layer_at(state)?;
        if !self.predicts_tokens() {
            let (labels, answers) = (self.labels.clone(), self.answers.clone());
            return Some(NewHead::Classes(Classifier { weight, bias, labels, answers }));
        }
        // What all classes share changes no probability. So the other tokens can keep their logits.
        let tokens = self.measured.tokens.clone();
        let of_others = weight.split_off(weight.len() / bias.len() * tokens.len());
        for (weight, of_others) in weight.iter_mut().zip(of_others.iter().cycle()) {
            *weight -= of_others;
        }
        Some(NewHead::Tokens(TokenRows { tokens, changes: weight }))
    }

    /// A row of weights and a bias for each class.
    fn layer_at(&self, state: &State) -> Option<(Vec<f32>, Vec<f32>)> {
        let (classes, standardization) = (self.classes(), &self.measured.standardization);
        let parameters = state.to_vec();
        let (weights, biases) =
            parameters.split_at_checked(standardization.features().len() * classes)?;
        if biases.len() != classes {
            return None;
        }
        let mut layer = (Vec::new(), Vec::new());
        for (class, mut bias) in biases.iter().copied().enumerate() {
            let mut row = Vec::from_iter(weights[class..].iter().step_by(classes).copied());
            for (weight, (mean, deviation)) in row.iter_mut().zip(standardization.features()) {
                *weight /= deviation;
                bias -= *weight * mean;
            }
            if let Some(level) = &self.level {
                for (weight, level) in row.iter_mut().zip(level) {
                    *weight += bias * level;
                }
                bias = 0.0;
            }
            layer.0.extend(row);
            layer.1.push(bias);
        }
        Some(layer)
    }

    /// The parameters that give the classes of a `classifier`.
    pub(super) fn parameters_of(&self, classifier: &Classifier) -> Vec<f32> {
        let features = self.measured.standardization.features();
        let width = features.len();
        let mut weights = Vec::new();
        let mut biases = classifier.bias.clone();
        for (feature, (mean, deviation)) in features.enumerate() {
            let column = || classifier.weight[feature..].iter().step_by(width);
            // What all classes share changes no probability.
            let shared = column().sum::<f32>() / biases.len() as f32;
            for (bias, weight) in biases.iter_mut().zip(column()) {
                weights.push((weight - shared) * deviation);
                *bias += (weight - shared) * mean;
            }
        }
        [weights, biases].concat()
    }
}

/// The vector whose product with the mean is 1, and varies least if features are uncorrelated.
fn level(standardization: &Standardization) -> Vec<f32> {
    let ratios = standardization.features().map(|(mean, deviation)| (mean / deviation).powi(2));
    let sum = ratios.sum::<f32>().max(f32::MIN_POSITIVE);
    standardization
        .features()
        .map(|(mean, deviation)| mean / (deviation * deviation) / sum)
        .collect()
}
