//! Lets a run that begins with a saved model go on with that model's training.

use anyhow::{Context, Result};
use rumormill::run::manifest::Manifest;

use crate::description::RunDescription;
use crate::storage::training::Training;

impl RunDescription {
    /// The finished manifest of a new run, as the [successor](rumormill::run::successor) of the run
    /// that has made the model of `--from`. It stays as it is if that run had another method,
    /// or had other rows and was longer.
    pub(super) fn after_earlier_model(&self, run: Manifest) -> Result<Manifest> {
        let training = self.from.as_deref().map(Training::read).transpose().context("--from")?;
        let Some(Training { data_hash, mut past }) = training.flatten() else { return Ok(run) };
        if !past.suits(&run) {
            return Ok(run);
        }
        let has_other_rows = data_hash != run.data_hash || run.has_own_rows();
        if has_other_rows {
            // Other rows have something new to teach, so the run must not begin late in its decay.
            // But a short run could not make up for the noise of the full rate.
            let length = run.sparse.as_ref().map_or(run.rounds, |sparse| sparse.steps);
            if length < past.earlier.rounds || run.time_limit_ms > 0 {
                return Ok(run);
            }
            past.earlier.loss = None;
        }
        let keeps_own_rate = match run.sparse {
            // This method does not adapt its rate, and its default depends on the rows.
            Some(_) => has_other_rows || self.step.size().is_some(),
            None => !run.subspace.step_auto,
        };
        if keeps_own_rate {
            past.learning_rate = run.first_learning_rate();
            past.earlier.step_24 = run.step_24;
        }
        Ok(run.going_on_from(&past))
    }
}
