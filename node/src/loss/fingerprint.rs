//! What the losses of all members have in common. A node cannot hash a function, so it compares values.

use rumormill::model::params::State;
use serde::{Deserialize, Serialize};

use super::objective::{CALL_ROWS_MAX, LossObjective};
use crate::error::Error;

/// Values may differ by this part, because machines round differently. A guess.
const TOLERANCE: f64 = 1e-3;

/// How far each weight is moved for the second value. At weights of zero, many losses are equal.
const SHIFT: f32 = 0.1;

/// A loss at two points. The manifest has this as JSON, instead of a hash of the data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    rows: usize,
    /// The loss of the base model.
    at_base: f64,
    /// The loss with shifted weights, if that is finite.
    shifted: Option<f64>,
}

impl Fingerprint {
    pub(super) fn take(objective: &LossObjective, base: &State) -> Result<Fingerprint, Error> {
        let rows = objective.spread_rows(CALL_ROWS_MAX);
        let mut weights = base.to_weights();
        let at_base = objective.mean(&weights, &rows);
        let again = objective.mean(&weights, &rows);
        let mut signs =
            blake3::Hasher::new_derive_key("rumormill v24 shifted weights").finalize_xof();
        let mut bytes = vec![0; weights.len()];
        signs.fill(&mut bytes);
        for (weight, byte) in weights.iter_mut().zip(bytes) {
            *weight += SHIFT * f32::from(byte.cast_signed()) / 128.0;
        }
        let shifted = objective.mean(&weights, &rows);
        objective.works()?;
        if !at_base.is_finite() {
            return Err(Error::NotFinite);
        }
        if !agree(at_base, again) {
            return Err(Error::NotRepeatable { first: at_base, second: again });
        }
        let shifted = shifted.is_finite().then_some(shifted);
        Ok(Fingerprint { rows: objective.rows, at_base, shifted })
    }

    /// Compares a member's loss with that of the run, and returns the first difference.
    pub(super) fn check(&self, objective: &LossObjective, base: &State) -> Result<(), Error> {
        // Other sizes would make the loss panic.
        if objective.dim != base.layout().dim() {
            return Err(Error::OtherSize { here: objective.dim, run: base.layout().dim() });
        }
        if objective.rows != self.rows {
            return Err(Error::OtherRows { here: objective.rows, run: self.rows });
        }
        let found = Fingerprint::take(objective, base)?;
        for (here, run) in found.values().into_iter().zip(self.values()) {
            if !agree(here, run) {
                return Err(Error::OtherLoss { here, run });
            }
        }
        Ok(())
    }

    fn values(&self) -> [f64; 2] {
        [self.at_base, self.shifted.unwrap_or(f64::NAN)]
    }
}

fn agree(first: f64, second: f64) -> bool {
    (first.is_nan() && second.is_nan())
        || (first - second).abs() <= TOLERANCE * first.abs().min(second.abs())
}
