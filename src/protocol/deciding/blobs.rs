//! The large records that segments name by their hashes.
//!
//! Segments spread at once, but one counts only with its blob. A leader proposes only blobs that it holds, and a voter votes only
//! for those. So a decided blob has an honest holder, and a withheld one never counts.

use std::collections::{BTreeMap, BTreeSet};

use super::heights::HeightState;
use crate::base::id::Origin;
use crate::consensus::blob::{Blob, BlobId};
use crate::consensus::block::Proposal;
use crate::consensus::ledger::Ledger;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::rules::Rules;
use crate::protocol::run_state::state::RunState;

/// Number of heights whose blobs stay in memory beyond those that may be taken back. Checkpoints are made a little later.
const SPARE_HEIGHTS: u64 = 1;

/// The blobs of the open heights, and of those that may be taken back.
#[derive(Default)]
pub(in crate::protocol) struct BlobStore {
    held: BTreeMap<BlobId, Blob>,
    /// The blobs before a snapshot that may be taken back, and are not here yet.
    past: BTreeSet<BlobId>,
}

impl BlobStore {
    /// A blob of an open height or of one of the last, if it is here.
    pub(in crate::protocol) fn get(&self, id: &BlobId) -> Option<&Blob> {
        self.held.get(id)
    }

    /// The blobs that are here, from this height on.
    pub(in crate::protocol) fn since(&self, height: u64) -> Vec<BlobId> {
        self.held.keys().rev().take_while(|id| id.height >= height).copied().collect()
    }

    /// Keeps a blob.
    pub(in crate::protocol) fn insert(&mut self, blob: Blob) {
        self.past.remove(&blob.id());
        self.held.insert(blob.id(), blob);
    }

    /// Notes that the history begins with a snapshot of this state.
    pub(super) fn begin_after(&mut self, rules: &Rules, state: &RunState) {
        let heights = state.certified().saturating_sub(rules.revocable())..state.certified();
        self.past = heights.flat_map(|height| rules.method.applied_blobs(state, height)).collect();
    }

    /// Whether blobs are missing that a rollback or the end of the run may take back.
    pub(super) fn lacks_past(&self) -> bool {
        !self.past.is_empty()
    }

    /// Drops the blobs that are no longer needed after this number of certified heights.
    pub(super) fn forget(&mut self, rules: &Rules, certified: u64) {
        let height = certified.saturating_sub(rules.revocable() + SPARE_HEIGHTS);
        self.held = self.held.split_off(&BlobId { height, len: 0, root: [0; 32] });
    }

    /// The blobs that this node needs with these open heights, and does not hold.
    pub(super) fn lacking<'a>(
        &self,
        rules: &Rules,
        open: impl Iterator<Item = &'a HeightState>,
    ) -> BTreeSet<BlobId> {
        let named = open.flat_map(|height| {
            let ledgers = height.agreement.backed().chain([&height.ledger]);
            ledgers.flat_map(|ledger| rules.method.blobs(&height.settings, ledger))
        });
        let lacking = named.map(|(_, id)| id).filter(|id| !self.held.contains_key(id));
        lacking.chain(self.past.iter().copied()).collect()
    }

    /// The blobs that a proposal counts, if all are here. A part of a segment names none.
    pub(super) fn counted(
        &self,
        rules: &Rules,
        settings: &HeightSettings,
        ledger: &Ledger,
        proposal: &Proposal,
    ) -> Option<Vec<BlobId>> {
        let counts = |origin: Origin| {
            proposal.lens.get(origin.index()) == Some(&(ledger.len_of(origin) as u32))
        };
        let named = rules.method.blobs(settings, ledger).into_iter();
        let counted = named.filter(|(origin, _)| counts(*origin));
        counted.map(|(_, id)| self.held.contains_key(&id).then_some(id)).collect()
    }

    /// The ledger of a height, without the segments whose blobs are not here.
    pub(super) fn available(&self, rules: &Rules, height: &HeightState) -> Ledger {
        let mut ledger = height.ledger.clone();
        for (origin, id) in rules.method.blobs(&height.settings, &height.ledger) {
            if !self.held.contains_key(&id) {
                ledger.set_certified(origin, None);
            }
        }
        ledger
    }
}
