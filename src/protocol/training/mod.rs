//! The training methods, as clients of consensus. Each implements the seam in `method`.

mod sparse;
mod subspace;

use super::method::Method;
use super::run::Run;
use crate::base::id::Round;
use crate::subspace::round::RoundUpdate;
use sparse::SparseTraining;
use subspace::SubspaceTraining;

/// This node's work, and the rounds in which it takes part.
pub struct Training(pub(super) Box<dyn Method + Send + Sync>);

impl Training {
    pub(super) fn new(run: &Run) -> Training {
        Training(match run.rules.manifest.sparse {
            Some(_) => Box::new(SparseTraining::default()),
            None => Box::new(SubspaceTraining::new(run)),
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

    /// The update of a closed round, with the weights and the trust of its origins. `None` if the round is not closed, or was certified
    /// long ago.
    pub fn update_of(&self, round: Round) -> Option<&RoundUpdate> {
        self.0.view().updates.get(&round.0).map(AsRef::as_ref)
    }
}
