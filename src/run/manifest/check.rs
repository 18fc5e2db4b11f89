//! The ranges of a manifest's fields.

use std::collections::BTreeSet;

use super::released::{
    HARDENED_VERSION, JSON_LEN_MAX, LOCAL_STEPS_VERSION, REFERENCES_VERSION, VERSIONS,
};
use super::{
    Admission, DataMode, Founders, HEIGHT_LEN_MAX, LOCAL_STEPS_MAX, MODEL_LEN_MAX, Manifest,
    MethodKind, OLDEST_VERSION, PROTOCOL_VERSION, SEGMENT_LEN_MAX, SLOTS_MAX, Subspace, digest,
    is_default,
};
use crate::consensus::roster::{FOUNDERS_MAX, ROSTER_LEN_MAX};
use crate::sparse::settings::{
    BUFFERS_MAX, GROUP_MAX, SPARSE_PARAMETERS_MAX, STEPS_PER_ROUND_MAX, TENSORS_MAX,
};

/// Maximum number of rows on which a member measures in a round. Their numbers take 16 MiB.
const ROWS_MAX: u64 = 1 << 22;

/// Maximum number of digits in [`Subspace::scales`]. This is enough for the tensors of the largest models.
const SCALES_LEN_MAX: usize = 4096;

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

impl Manifest {
    /// Checks every field.
    ///
    /// # Errors
    /// The first field that is out of its range, with the range.
    pub fn check(&self) -> Result<(), ManifestError> {
        let Manifest { version, subspace: Subspace { scale_exponent, selection, .. }, .. } = *self;
        let is_older = version < PROTOCOL_VERSION;
        let remedy = if is_older { "take the program that made it" } else { "update the program" };
        require!(
            VERSIONS.contains(&version),
            "version",
            "is {version}, this program speaks versions {VERSIONS:?}: {remedy}"
        );
        require!(
            version > OLDEST_VERSION || !self.may_stop_early(),
            "version",
            "must be at least {LOCAL_STEPS_VERSION} for validation_rows and time_limit_ms"
        );
        require!(
            self.is_hardened() || is_default(&(self.method, self.guard, self.baseline)),
            "version",
            "must be at least {HARDENED_VERSION} for method, guard and baseline"
        );
        require!(
            !self.predates_0_4()
                || (self.early_s, &self.code, &self.tickets_of) == (0, &None, &None),
            "version",
            "must be above {HARDENED_VERSION} for early_s, code and tickets_of"
        );
        require!(
            !self.predates_0_4() || is_default(&(self.base_halvings, self.anneals)),
            "version",
            "must be above {HARDENED_VERSION} for base_halvings and anneals"
        );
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
        require!(
            self.method != MethodKind::Spsa || !self.has_local_steps(),
            "method",
            "is spsa, which has one step per round: leave local_steps out"
        );
        require!((1..=64).contains(&self.name.len()), "name", "must have 1 to 64 bytes");
        let len = self.model.len();
        require!(len <= MODEL_LEN_MAX, "model", "has {len} bytes, at most {MODEL_LEN_MAX}");
        require!(
            self.data.len() <= 256 && self.shards.len() <= 64,
            "data",
            "data or shards is longer than 256 bytes"
        );
        self.check_own_rows()?;
        self.check_sparse()?;
        self.check_sizes()?;
        let least = 2 * self.common_slots();
        require!(
            self.subspace.slots_per_round >= least,
            "selection",
            "{selection} compares members along the slots that they share: have at least {least} slots a round, or a \
             redundancy of 3"
        );
        require!(
            (-60..=60).contains(&scale_exponent),
            "scale_exponent",
            "is {scale_exponent}, must be between -60 and 60"
        );
        require!(
            self.subspace.scales.len() <= SCALES_LEN_MAX
                && self.subspace.scales.bytes().all(|b| b.is_ascii_digit()),
            "scales",
            "must be at most {SCALES_LEN_MAX} decimal digits"
        );
        require!(
            self.subspace.audit_permille == 0 || self.data_mode == DataMode::Public,
            "audit_permille",
            "must be 0 with private data: no other node can repeat a measurement"
        );
        self.check_founders()
    }

    fn check_own_rows(&self) -> Result<(), ManifestError> {
        let has_files = self.has_own_rows() && !self.model.starts_with("program");
        require!(
            self.schema.as_ref().map_or(!has_files, |schema| has_files && schema.is_valid()),
            "schema",
            "does not fit itself, or the shards: rumormill init --shards own writes both"
        );
        require!(
            !self.has_own_rows() || (self.is_hardened() && self.data_mode == DataMode::Private),
            "shards",
            "is own, which needs at least version {HARDENED_VERSION}, and private data"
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

    fn check_sparse(&self) -> Result<(), ManifestError> {
        require!(
            self.sparse.is_some() == (self.method == MethodKind::Sparse),
            "method",
            "must be sparse if there is a table of that name, and only then: rumormill init --method writes both"
        );
        require!(
            !self.has_scripts() || (self.sparse.is_some() && self.validation_rows == 0),
            "model",
            "is a script, which needs the sparse method without validation_rows"
        );
        require!(
            !(self.has_scripts() && self.guard) || self.version > HARDENED_VERSION,
            "guard",
            "must be false in a run of scripts before version {REFERENCES_VERSION}"
        );
        let Some(sparse) = &self.sparse else { return Ok(()) };
        require!(
            self.subspace == Subspace::unused(),
            "method",
            "is sparse, which has no slots, audits or selection: leave these settings out"
        );
        let least = sparse.local_steps.into();
        let rounds = sparse.steps.div_ceil(u64::max(least, 1));
        check_ranges(&[
            ("sparse.tensors", sparse.tensors.len() as u64, 1, TENSORS_MAX as u64),
            ("sparse.tensors", sparse.parameters(), 1, SPARSE_PARAMETERS_MAX),
            ("sparse.buffers", sparse.buffers.into(), 0, BUFFERS_MAX.into()),
            ("sparse.steps", sparse.steps, 1, 1 << 40),
            ("sparse.local_steps", least, 1, STEPS_PER_ROUND_MAX.into()),
            (
                "sparse.local_steps_max",
                sparse.local_steps_max.into(),
                least,
                STEPS_PER_ROUND_MAX.into(),
            ),
            (
                "batch",
                self.batch.into(),
                1,
                (ROWS_MAX / u64::from(sparse.local_steps_max.max(1))).min(1 << 16),
            ),
        ])?;
        require!(
            self.rounds == rounds,
            "rounds",
            "must be {rounds}: sparse.steps by sparse.local_steps"
        );
        require!(
            sparse.group.is_none_or(|group| group.is_power_of_two()),
            "sparse.group",
            "must be a power of two from 1 to {GROUP_MAX}"
        );
        require!(
            !sparse.overlap || self.can_overlap(),
            "sparse.overlap",
            "needs protocol 21, monna, 64 parameters and no own rows: leave it out"
        );
        require!(
            !sparse.orthogonalize || self.can_orthogonalize(),
            "sparse.orthogonalize",
            "needs protocol 22: leave it out"
        );
        require!(
            u64::from(sparse.frozen) <= self.frozen_max(),
            "sparse.frozen",
            "needs a script, protocol 21, monna and 64 other parameters: leave it out"
        );
        for (field, value, range) in sparse.fit.ranges() {
            let (low, high) = (range.start(), range.end());
            require!(range.contains(&value), field, "is {value}, must be between {low} and {high}");
        }
        Ok(())
    }

    fn check_sizes(&self) -> Result<(), ManifestError> {
        let (staleness_max, steps_max) = match self.has_local_steps() {
            true => (1, LOCAL_STEPS_MAX),
            false => (64, 1),
        };
        let [fewest, most] = if self.sparse.is_some() { [1, 1] } else { [2, 256] };
        check_ranges(&[
            ("rounds", self.rounds, 1, 1 << 40),
            ("rounds_per_height", self.rounds_per_height.into(), fewest, most),
            ("slots_per_round", self.subspace.slots_per_round.into(), 1, SLOTS_MAX.into()),
            ("redundancy", self.subspace.redundancy.into(), 1, ROSTER_LEN_MAX as u64),
            ("staleness", self.subspace.staleness.into(), 1, staleness_max),
            ("local_steps", self.subspace.local_steps.into(), 1, steps_max.into()),
            (
                "local_steps_max",
                self.subspace.local_steps_max.into(),
                self.subspace.local_steps.into(),
                steps_max.into(),
            ),
            ("batch", self.batch.into(), 1, 1 << 16),
            ("step_24", self.step_24.into(), 1, (1 << 32) - 1),
            ("decay_from_permille", self.decay_from_permille.into(), 0, 1000),
            ("window", self.subspace.window.into(), 1, 256),
            ("beta_permille", self.subspace.beta_permille.into(), 0, 1000),
            ("audit_permille", self.subspace.audit_permille.into(), 0, 1000),
        ])?;
        let rows = u64::from(self.batch) * u64::from(self.subspace.local_steps_max);
        let segment = u64::from(self.subspace.slots_per_round) * u64::from(self.rounds_per_height);
        let height = segment * u64::from(self.subspace.redundancy);
        for (field, factors, value, most) in [
            ("batch", "local_steps_max", rows, ROWS_MAX),
            ("slots_per_round", "rounds_per_height", segment, SEGMENT_LEN_MAX),
            ("redundancy", "slots_per_round times rounds_per_height", height, HEIGHT_LEN_MAX),
        ] {
            require!(value <= most, field, "times {factors} is {value}, must be at most {most}");
        }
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
                require!(
                    !is_invited || n < 2 || self.has_own_rows() || !self.predates_0_4(),
                    "admission",
                    "is invited, so the run begins with one node: the others join with their tickets"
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
fn check_ranges(ranges: &[(&'static str, u64, u64, u64)]) -> Result<(), ManifestError> {
    for &(field, value, low, high) in ranges {
        require!(
            (low..=high).contains(&value),
            field,
            "is {value}, must be between {low} and {high}"
        );
    }
    Ok(())
}
