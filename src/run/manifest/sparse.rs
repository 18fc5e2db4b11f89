//! What follows from a manifest with the sparse method, and the ranges of its settings.

use super::check::{ROWS_MAX, check_ranges, require};
use super::{Manifest, ManifestError, MethodKind, Subspace};
use crate::sparse::plan::Planner;
use crate::sparse::settings::{
    BUFFERS_MAX, GROUP_MAX, OVERLAP_PARAMETERS_MIN, SPARSE_PARAMETERS_MAX, STEPS_PER_ROUND_MAX,
    Sparse, TENSORS_MAX,
};

impl Manifest {
    /// This manifest for the sparse method. A round is a height. The run has overlap only if it [can](Manifest::can_overlap).
    pub fn with_sparse(self, sparse: Sparse) -> Manifest {
        let mut manifest = Manifest {
            method: MethodKind::Sparse,
            rounds: sparse.steps.div_ceil(sparse.local_steps.max(1).into()),
            rounds_per_height: 1,
            subspace: Subspace::unused(),
            sparse: Some(sparse),
            ..self
        };
        let can_overlap = manifest.can_overlap();
        manifest.sparse.iter_mut().for_each(|sparse| sparse.overlap &= can_overlap);
        manifest
    }

    /// Whether members could train on while records travel. The references count their steps then. Members with files of their own
    /// must take steps in proportion to their rows, so they wait for each other.
    fn can_overlap(&self) -> bool {
        let is_large = |sparse: &Sparse| sparse.parameters() >= OVERLAP_PARAMETERS_MIN;
        self.has_references() && self.schema.is_none() && self.sparse.as_ref().is_some_and(is_large)
    }

    /// Whether members of the sparse method train on while records travel.
    pub fn has_overlap(&self) -> bool {
        self.sparse.as_ref().is_some_and(|sparse| sparse.overlap)
    }

    /// Whether logs and history have each height's [verdict](crate::protocol::StoredHeight).
    pub fn stores_verdicts(&self) -> bool {
        self.ruleset().sparse.stored_verdicts && self.sparse.is_some()
    }

    /// See [`Sparse::orthogonalize`].
    pub fn orthogonalizes(&self) -> bool {
        self.sparse.as_ref().is_some_and(|sparse| sparse.orthogonalize)
    }

    /// The largest number of heights, if all of them count. With overlap, a round may have a single step.
    pub fn heights_max(&self) -> u64 {
        let sparse = self.sparse.as_ref().filter(|sparse| sparse.overlap);
        sparse.map_or_else(|| self.heights(), |sparse| sparse.steps + 2)
    }

    /// What plans the rounds, if the run has the sparse method.
    pub fn planner(&self) -> Option<Planner<'_>> {
        Some(Planner {
            sparse: self.sparse.as_ref()?,
            decay_from_permille: self.decay_from_permille,
            earlier_steps: self.earlier_rounds(),
            time_limit_s: self.time_limit_s(),
            has_own_files: self.schema.is_some(),
            outlook: None,
            stretch: 1,
            has_loss_reports: self.validates(),
        })
    }

    /// Whether scripts state how far they are ([`crate::sparse::progress`]).
    pub fn has_progress(&self) -> bool {
        self.has_scripts() && self.has_references()
    }

    /// The largest possible [`Sparse::frozen`].
    pub fn frozen_max(&self) -> u64 {
        let sparse = self.sparse.as_ref().filter(|_| self.has_progress());
        sparse.map_or(0, |sparse| sparse.parameters().saturating_sub(OVERLAP_PARAMETERS_MIN))
    }

    pub(super) fn check_sparse(&self) -> Result<(), ManifestError> {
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
            "needs monna, 64 parameters and no own rows: leave it out"
        );
        require!(
            u64::from(sparse.frozen) <= self.frozen_max(),
            "sparse.frozen",
            "needs a script, monna and 64 other parameters: leave it out"
        );
        for (field, value, range) in sparse.fit.ranges() {
            let (low, high) = (range.start(), range.end());
            require!(range.contains(&value), field, "is {value}, must be between {low} and {high}");
        }
        Ok(())
    }
}
