//! What the losses of all members have in common. A node cannot hash a function, so it compares values.

use rumormill::model::params::State;
use serde::{Deserialize, Serialize};

use super::objective::{CALL_ROWS_MAX, LossObjective};
use crate::error::Error;
use crate::program::spoiled::warn_of;

/// Machines round differently, so values may differ by this part of how much the loss varies. A guess.
const TOLERANCE: f64 = 1e-3;

/// They may also differ by what a sum in 32 bits loses of their size, and by this little near zero.
const ROUNDING: f64 = 4e-6;
const NEAR_ZERO: f64 = 1e-15;

/// The single rows that show how much the loss varies.
const SPREAD_ROWS: usize = 8;

/// How far each weight is moved for the second value. At weights of zero, many losses are equal.
const SHIFT: f32 = 0.1;

/// A loss at two points. The manifest has this as JSON, instead of a hash of the data.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Fingerprint {
    /// Zero if each member has its own.
    rows: usize,
    /// The loss of the base model. A successor lacks it, because its members must derive one manifest.
    at_base: Option<f64>,
    /// The loss with shifted weights, if that is finite.
    shifted: Option<f64>,
    /// The range of these values and those of single rows. Without it, a member takes its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    spread: Option<f64>,
}

impl Fingerprint {
    /// That of members with their own rows, whose losses differ.
    pub(crate) const OF_OWN_ROWS: Fingerprint =
        Fingerprint { rows: 0, at_base: Some(0.0), shifted: None, spread: None };

    pub(crate) fn take(objective: &LossObjective, base: &State) -> Result<Fingerprint, Error> {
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
        let single = objective.spread_rows(SPREAD_ROWS).into_iter();
        let values = single.map(|row| objective.mean(&weights, &[row])).chain([at_base, shifted]);
        let values = Vec::from_iter(values.filter(|value| value.is_finite()));
        objective.works()?;
        if !at_base.is_finite() {
            let batch: Vec<u32> = rows.iter().map(|row| *row as u32).collect();
            if let Some(row) = objective.spoiling_row(&base.to_weights(), &batch) {
                warn_of(row);
            }
            return Err(Error::NotFinite);
        }
        let extreme = |pick: fn(f64, f64) -> f64| values.iter().copied().fold(at_base, pick);
        let spread = (extreme(f64::max) - extreme(f64::min)).min(f64::MAX);
        let found = Fingerprint {
            rows: objective.rows,
            at_base: Some(at_base),
            shifted: shifted.is_finite().then_some(shifted),
            spread: Some(spread),
        };
        if !agree(at_base, again, spread) {
            return Err(Error::NotRepeatable { first: at_base, second: again });
        }
        Ok(found)
    }

    /// This fingerprint for a run with another base model.
    pub(crate) fn without_values(self) -> Fingerprint {
        Fingerprint { rows: self.rows, at_base: None, shifted: None, spread: None }
    }

    /// Compares a member's loss with that of the run, and returns the first difference.
    pub(crate) fn check(&self, objective: &LossObjective, base: &State) -> Result<(), Error> {
        // Other sizes would make the loss panic.
        if objective.dim() != base.layout().dim() {
            return Err(Error::OtherSize { here: objective.dim(), run: base.layout().dim() });
        }
        if self.rows == 0 {
            return Fingerprint::take(objective, base).map(drop);
        }
        if objective.rows != self.rows {
            return Err(Error::OtherRows { here: objective.rows, run: self.rows });
        }
        let found = Fingerprint::take(objective, base)?;
        if self.at_base.is_none() {
            return Ok(());
        }
        let spread = self.spread.or(found.spread).unwrap_or_default();
        for (here, run) in found.values().into_iter().zip(self.values()) {
            if !agree(here, run, spread) {
                return Err(Error::OtherLoss { here, run });
            }
        }
        Ok(())
    }

    fn values(&self) -> [f64; 2] {
        [self.at_base, self.shifted].map(|value| value.unwrap_or(f64::NAN))
    }
}

/// Whether only rounding sets two values of a loss with this `spread` apart. A constant that is
/// added to the loss does not make that likelier.
fn agree(first: f64, second: f64, spread: f64) -> bool {
    let size = first.abs().min(second.abs());
    let allowed = TOLERANCE * size.min(spread) + ROUNDING * size.max(spread);
    (first.is_nan() && second.is_nan()) || (first - second).abs() <= allowed + NEAR_ZERO
}
