//! What a run is to all its members.

use super::run_state::SNAPSHOT_LEN_MAX;
use crate::base::id::{Height, RunId};
use crate::base::keys::Scheme;
use crate::consensus::ledger::{Context, SegmentLimits};
use crate::run::manifest::Manifest;
use crate::run::stopping;
use crate::sparse::commitment::Commitment;
use crate::subspace::outer_momentum::MOMENTUM_ROUNDS;
use crate::subspace::{audit, pace};

/// The manifest of a run, and what the signatures in it name.
#[derive(Clone, Debug)]
pub struct Rules {
    /// The manifest.
    pub manifest: Manifest,
    /// The hash of the manifest.
    pub id: RunId,
    /// The identity that tickets name.
    pub ticket_id: RunId,
    /// The identity that signatures name: a hash of the run and its founders.
    pub genesis_id: RunId,
    /// How members sign.
    pub scheme: Scheme,
}

impl Rules {
    /// The height that a round belongs to.
    pub(super) fn height_of(&self, round: u64) -> u64 {
        round / u64::from(self.manifest.rounds_per_height)
    }

    /// The first round of a height.
    pub(super) fn first_round(&self, height: u64) -> u64 {
        height * u64::from(self.manifest.rounds_per_height)
    }

    /// The rounds of a height.
    pub(super) fn rounds_of(&self, height: u64) -> std::ops::Range<u64> {
        self.first_round(height)..self.first_round(height + 1)
    }

    /// Number of bytes in a member's report before [`stopping::Report`]: on the learning rate, and with local steps on the pace.
    pub(super) fn before_stopping(&self) -> usize {
        if self.manifest.has_local_steps() { 1 + pace::REPORT_LEN } else { 1 }
    }

    /// Number of bytes in a member's report before its audits.
    pub(super) fn before_audits(&self) -> usize {
        self.before_stopping()
            + if self.manifest.has_loss_reports() { stopping::Report::LEN } else { 0 }
    }

    /// Number of heights that the end of the run or a rollback may take back.
    pub fn revocable(&self) -> u64 {
        let [by_guard, by_end] = self.manifest.reach();
        by_guard * u64::from(self.manifest.guard)
            + by_end * u64::from(self.manifest.validation_rows > 0)
    }

    /// The limits of a segment. They follow from the manifest alone.
    pub(super) fn limits(&self) -> SegmentLimits {
        if self.manifest.sparse.is_some() {
            return SegmentLimits { rounds: 1, bytes_per_round: Commitment::LEN, report: 0 };
        }
        SegmentLimits {
            rounds: self.manifest.rounds_per_height as usize,
            bytes_per_round: self.manifest.subspace.slots_per_round as usize,
            report: self.before_audits() + audit::len_max(&self.manifest),
        }
    }

    /// The context in which segments of a height are signed and checked.
    pub(super) fn context(&self, height: u64) -> Context<'_> {
        let (run, scheme) = (&self.genesis_id, self.scheme);
        Context { run, height: Height(height), scheme, limits: self.limits() }
    }

    /// Number of heights that later ones look back at. A snapshot contains them.
    pub fn looked_back(&self) -> u64 {
        if self.manifest.sparse.is_some() {
            // The state names the records that can be taken back.
            return 2;
        }
        let (window, per_height) =
            (u64::from(self.manifest.subspace.window), u64::from(self.manifest.rounds_per_height));
        let by_updates = match self.manifest.has_local_steps() {
            // The updates of the last rounds still grow. They follow from a window and from the heights before last.
            true => (window + MOMENTUM_ROUNDS + 1).div_ceil(per_height) + 2,
            false => window.div_ceil(per_height).max(2),
        };
        by_updates + self.revocable()
    }

    /// Number of heights whose outcomes the state of a run holds.
    pub(super) fn remembered(&self) -> u64 {
        self.looked_back().max(self.revocable() + 2).max(audit::WINDOW) + 2
    }

    /// The longest snapshot of this run, in bytes.
    pub fn snapshot_len_max(&self) -> u64 {
        let manifest = &self.manifest;
        let records = u64::from(manifest.subspace.slots_per_round)
            * u64::from(manifest.rounds_per_height)
            * u64::from(manifest.subspace.redundancy);
        // There is also room for the reports, counts and names of the largest roster.
        let most = (self.looked_back() + 2) * (2 * records + (1 << 20)) + (16 << 20);
        most.min(SNAPSHOT_LEN_MAX as u64)
    }
}
