//! Lets a run that begins with a saved model go on with that model's training.

use anyhow::{Context, Result};
use rumormill::run::manifest::Manifest;

use crate::description::RunDescription;
use crate::storage::training::Training;

impl RunDescription {
    /// The finished manifest of a new run, as the [successor](rumormill::run::successor) of the run
    /// that has made the model of `--from`. It stays as it is if that run had another method.
    pub(super) fn after_earlier_model(&self, run: Manifest) -> Result<Manifest> {
        let training = self.from.as_deref().map(Training::read).transpose().context("--from")?;
        let Some(Training { data_hash, mut past }) = training.flatten() else { return Ok(run) };
        if !past.suits(&run) {
            return Ok(run);
        }
        if data_hash != run.data_hash || run.has_own_rows() {
            // Other rows have something new to teach, so the run must not begin late in its decay.
            let length = run.sparse.as_ref().map_or(run.rounds, |sparse| sparse.steps);
            past.earlier.rounds = past.earlier.rounds.min(length);
            past.earlier.loss = None;
        }
        if run.sparse.is_some() || !run.subspace.step_auto {
            past.learning_rate = run.first_learning_rate();
            past.earlier.step_24 = run.step_24;
        }
        Ok(run.going_on_from(&past))
    }
}
