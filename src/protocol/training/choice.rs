//! Chooses the method of a run.

use std::sync::Arc;

use super::projected;
use super::projected::ProjectedTraining;
use super::search::{SearchRules, SearchTraining};
use super::sparse::{SparseRules, SparseTraining};
use crate::base::id::Round;
use crate::base::keys::Scheme;
use crate::protocol::method::Method;
use crate::protocol::rules::{MethodRules, Rules};
use crate::protocol::run::Run;
use crate::run::manifest::Manifest;
use crate::search::Problem;

/// The rules of a run, with those of its method.
pub(in crate::protocol) fn rules(manifest: Manifest, scheme: Scheme) -> Rules {
    let method: Arc<dyn MethodRules> = match manifest.sparse {
        Some(_) => Arc::new(SparseRules),
        None if manifest.surrogate().is_some() => Arc::new(SearchRules),
        None => Arc::new(projected::rules_of(&manifest)),
    };
    Rules::new(manifest, scheme, method)
}

/// This node's work, and the rounds in which it takes part.
pub struct Training(pub(in crate::protocol) Box<dyn Method + Send + Sync>);

impl Training {
    pub(in crate::protocol) fn new(run: &Run) -> Training {
        if let Some(problem) = Problem::new(&run.rules.manifest) {
            return Training(Box::new(SearchTraining::new(run, problem)));
        }
        Training(match run.rules.manifest.sparse {
            Some(_) => Box::new(SparseTraining::new(&run.rules.manifest)),
            None => Box::new(ProjectedTraining::new(run, projected::rules_of(&run.rules.manifest))),
        })
    }

    /// The first round that is not closed.
    pub fn round(&self) -> Round {
        self.0.view().round
    }

    /// What this node waits for, if it cannot work.
    pub fn stalled(&self) -> Option<&str> {
        self.0.view().stalled
    }

    /// Whether the model of [`Protocol::await_model`](crate::protocol::Protocol::await_model) belongs to this history. `None` while that is not
    /// known.
    pub fn awaited_fits(&self) -> Option<bool> {
        self.0.view().awaited_fits
    }
}
