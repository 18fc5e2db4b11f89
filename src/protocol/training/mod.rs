//! The training methods, as clients of consensus. Each implements the seam: `method` for its work, and `rules` for its rules.

pub(super) mod projected;
pub(super) mod sparse;

use std::sync::Arc;

use super::method::Method;
use super::rules::{MethodRules, Rules};
use super::run::Run;
use crate::base::id::Round;
use crate::base::keys::Scheme;
use crate::run::manifest::Manifest;
use projected::ProjectedTraining;
pub use sparse::Commitment;
use sparse::{SparseRules, SparseTraining};

/// The rules of a run, with those of its method.
pub(super) fn rules(manifest: Manifest, scheme: Scheme) -> Rules {
    let method: Arc<dyn MethodRules> = match manifest.sparse {
        Some(_) => Arc::new(SparseRules),
        None => Arc::new(projected::rules_of(&manifest)),
    };
    Rules::new(manifest, scheme, method)
}

/// This node's work, and the rounds in which it takes part.
pub struct Training(pub(super) Box<dyn Method + Send + Sync>);

impl Training {
    pub(super) fn new(run: &Run) -> Training {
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

    /// Whether the model of [`Protocol::await_model`](super::Protocol::await_model) belongs to this history. `None` while that is not
    /// known.
    pub fn awaited_fits(&self) -> Option<bool> {
        self.0.view().awaited_fits
    }
}
