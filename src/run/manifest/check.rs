//! The ranges of a manifest's fields.

use std::collections::BTreeSet;

use super::{Admission, DataMode, Founders, JSON_LEN_MAX, MODEL_LEN_MAX, Manifest, digest};
use crate::consensus::roster::{FOUNDERS_MAX, ROSTER_LEN_MAX};
use crate::model::objective::language::split_measured;

/// Room for the standardization of a hidden state of 16,384 numbers, or for the directions of adapters.
const MEASURED_LEN_MAX: usize = 1 << 17;

/// Maximum number of rows on which a member measures in a round. Their numbers take 16 MiB.
pub(super) const ROWS_MAX: u64 = 1 << 22;

/// Why a manifest cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("run.{field}: {problem}")]
pub struct ManifestError {
    /// The field at fault.
    pub field: &'static str,
    /// What is wrong and what would be right.
    pub problem: String,
}

/// Returns a [`ManifestError`] unless the condition holds.
macro_rules! require {
    ($condition:expr, $field:expr, $problem:literal) => {
        if !$condition {
            return Err(ManifestError { field: $field, problem: format!($problem) });
        }
    };
}
pub(crate) use require;

impl Manifest {
    /// Checks every field.
    ///
    /// # Errors
    /// The first field that is out of its range, with the range.
    pub fn check(&self) -> Result<(), ManifestError> {
        self.check_version()?;
        require!(self.base_halvings <= 8, "base_halvings", "must be at most 8");
        for (field, hash) in [("code", &self.code), ("tickets_of", &self.tickets_of)] {
            let is_hash = hash.as_deref().is_none_or(|hash| digest(hash).is_some());
            require!(is_hash, field, "must be 64 hexadecimal digits");
        }
        require!(
            self.baseline.is_none_or(|baseline| baseline.is_valid()),
            "baseline",
            "must have rows, and finite numbers"
        );
        require!((1..=64).contains(&self.name.len()), "name", "must have 1 to 64 bytes");
        let (settings, measured) = split_measured(&self.model);
        for (len, most) in [(settings.len(), MODEL_LEN_MAX), (measured.len(), MEASURED_LEN_MAX)] {
            require!(len <= most, "model", "has {len} bytes, at most {most}");
        }
        require!(
            self.data.len() <= 256 && self.shards.len() <= 64,
            "data",
            "data or shards is longer than 256 bytes"
        );
        self.check_own_rows()?;
        self.check_sparse()?;
        let [fewest, most] = match () {
            () if self.sparse.is_some() => [1, 1],
            () if self.is_black_box() => [1, 256],
            () => [2, 256],
        };
        check_ranges(&[
            ("rounds", self.rounds, 1, 1 << 40),
            ("rounds_per_height", self.rounds_per_height.into(), fewest, most),
            ("batch", self.batch.into(), 1, 1 << 16),
            ("step_24", self.step_24.into(), 1, (1 << 32) - 1),
            ("earlier.rounds", self.earlier_rounds(), 0, 1 << 48),
            ("earlier.step_24", self.original_step_24().into(), 1, (1 << 32) - 1),
            ("decay_from_permille", self.decay_from_permille.into(), 0, 1000),
        ])?;
        require!(
            self.earlier.and_then(|earlier| earlier.loss).is_none_or(f32::is_finite),
            "earlier.loss",
            "must be a finite number"
        );
        self.check_subspace()?;
        self.check_spsa()?;
        self.check_black_box()?;
        self.check_founders()?;
        self.check_graph()
    }

    fn check_own_rows(&self) -> Result<(), ManifestError> {
        let has_files = self.has_own_rows() && !self.model.starts_with("program");
        require!(
            self.schema.as_ref().map_or(!has_files, |schema| has_files && schema.is_valid()),
            "schema",
            "does not fit itself, or the shards: rumormill init --shards own writes both"
        );
        require!(
            !self.has_own_rows() || self.data_mode == DataMode::Private,
            "shards",
            "is own, which needs private data"
        );
        require!(
            !self.has_own_rows() || self.guard || self.validation_rows == 0,
            "guard",
            "must be true in a run with own rows and validation rows"
        );
        require!(
            self.schema.is_none() || self.json().len() <= JSON_LEN_MAX,
            "schema",
            "has more than {JSON_LEN_MAX} bytes, as about ten thousand features have: leave columns out with --ignore-columns"
        );
        Ok(())
    }

    fn check_founders(&self) -> Result<(), ManifestError> {
        let is_invited = self.admission == Admission::Invited;
        let needs_key = is_invited || matches!(self.founders, Founders::Minimum(_));
        require!(self.key.is_some() || !needs_key, "key", "is missing: rumormill init makes one");
        let len = match self.founders {
            Founders::Minimum(n) => {
                require!(
                    self.admission != Admission::Closed,
                    "admission",
                    "is closed, so founders must name the members: founders = {{ members = [\"NODE ID\", …] }}"
                );
                require!(n > 0, "founders", "minimum must be at least 1");
                require!(
                    usize::from(n) <= FOUNDERS_MAX,
                    "founders",
                    "minimum is {n}, at most {FOUNDERS_MAX}; nodes beyond it join the run"
                );
                n.into()
            }
            Founders::Members(ref members) => {
                let (len, distinct) = (members.len(), BTreeSet::from_iter(members).len());
                let fits = (1..=ROSTER_LEN_MAX).contains(&len);
                require!(fits, "founders", "must name 1 to {ROSTER_LEN_MAX} members");
                require!(distinct == len, "founders", "names a member twice");
                len
            }
        };
        let (f, most) = (self.faulty.map_or(0, usize::from), (len - 1) / 3);
        require!(
            f <= most,
            "faulty",
            "is {f}, but {len} members tolerate at most {most} (R ≥ 3f + 1)"
        );
        Ok(())
    }
}

/// Checks fields, each with its name, its value, and the lowest and the highest one.
pub(super) fn check_ranges(ranges: &[(&'static str, u64, u64, u64)]) -> Result<(), ManifestError> {
    for &(field, value, low, high) in ranges {
        require!(
            (low..=high).contains(&value),
            field,
            "is {value}, must be between {low} and {high}"
        );
    }
    Ok(())
}
