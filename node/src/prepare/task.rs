//! What a node trains: the base model, and the kind of learner that takes its steps.

use std::sync::Arc;

use anyhow::{Result, anyhow};
use rumormill::data::Dataset;
use rumormill::model::objective::Objective;
use rumormill::model::params::State;

use crate::script::Session;

/// What a node trains.
#[derive(Clone)]
pub struct TrainingTask {
    /// The base model.
    pub base: State,
    /// What takes the steps.
    pub learner: LearnerKind,
    /// Number of rows of the training table. Those of a script are not known.
    pub population: usize,
    /// Number of threads that the node may compute with.
    pub threads: usize,
    /// The final model is evaluated on one in this number of the held-out rows.
    pub held_out_stride: usize,
}

/// What takes a node's steps.
#[derive(Clone)]
pub enum LearnerKind {
    /// The node itself, with the losses and gradients of this model.
    Objective(Arc<dyn Objective>),
    /// A script with its own loop. Commands that only read a run have none.
    Script(Option<Arc<Session>>),
}

const NO_SCRIPT: &str = "only its members' scripts can compute this run's model: put yours after the command, as in \
    `rumormill join TICKET -- python train.py`; `rumormill export` writes the weights";

impl LearnerKind {
    /// Why it can compute nothing, if that is so.
    pub fn failure(&self) -> Option<String> {
        match self {
            LearnerKind::Objective(objective) => objective.failure(),
            LearnerKind::Script(Some(session)) => session.failure(),
            LearnerKind::Script(None) => Some(NO_SCRIPT.into()),
        }
    }
}

impl TrainingTask {
    /// A model that the node computes itself.
    pub(super) fn new(
        objective: Arc<dyn Objective>,
        dataset: &Dataset,
        base: State,
    ) -> TrainingTask {
        let population = objective.training_rows().unwrap_or(dataset.train.rows());
        TrainingTask {
            base,
            learner: LearnerKind::Objective(objective),
            population,
            threads: 1,
            held_out_stride: 1,
        }
    }

    /// The model on its data.
    ///
    /// # Errors
    /// A script has both.
    pub fn objective(&self) -> Result<&Arc<dyn Objective>> {
        match &self.learner {
            LearnerKind::Objective(objective) => Ok(objective),
            LearnerKind::Script(_) => Err(anyhow!(NO_SCRIPT)),
        }
    }

    /// The node's script, if it has one.
    pub fn script(&self) -> Option<&Arc<Session>> {
        match &self.learner {
            LearnerKind::Objective(_) => None,
            LearnerKind::Script(session) => session.as_ref(),
        }
    }

    /// The hash of a whole base model: this trained state, and the objective's fixed part if there is one.
    pub(crate) fn hash_of(&self, state: &State) -> String {
        match self.objective().ok().and_then(|objective| objective.fixed_hash()) {
            None => hex::encode(state.hash()),
            Some(fixed) => {
                let both = [state.hash(), fixed].concat();
                hex::encode(blake3::derive_key("rumormill v1 base model", &both))
            }
        }
    }
}
