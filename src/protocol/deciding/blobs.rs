//! The large records that segments name by their hashes.
//!
//! Segments spread at once, but one counts only with its blob. A leader proposes only blobs that it holds, and a voter votes only
//! for those. So a decided blob has an honest holder, and a withheld one never counts.

use std::collections::BTreeSet;

use super::super::Rules;
use super::super::run_state::HeightSettings;
use super::{Deciding, HeightState};
use crate::base::id::Origin;
use crate::consensus::blob::{Blob, BlobId};
use crate::consensus::block::Proposal;
use crate::consensus::ledger::Ledger;
use crate::sparse::monna::COMPARED_MIN;

/// Number of heights whose blobs stay in memory beyond those that may be taken back. Checkpoints are made a little later.
const SPARE_HEIGHTS: u64 = 1;

impl Deciding {
    /// A blob of an open height or of one of the last, if it is here.
    pub(in crate::protocol) fn blob(&self, id: &BlobId) -> Option<&Blob> {
        self.blobs.get(id)
    }

    /// The blobs of the open heights that are here.
    pub(in crate::protocol) fn open_blobs(&self) -> Vec<BlobId> {
        self.blobs.keys().rev().take_while(|id| id.height >= self.certified()).copied().collect()
    }

    /// Keeps a blob.
    pub(in crate::protocol) fn store(&mut self, blob: Blob) {
        self.past_blobs.remove(&blob.id());
        self.blobs.insert(blob.id(), blob);
    }

    /// Keeps the lacking blobs that `load` has.
    pub(in crate::protocol) fn load_blobs(&mut self, load: &dyn Fn(&BlobId) -> Option<Blob>) {
        self.lacking_blobs().iter().filter_map(load).for_each(|blob| self.store(blob));
    }

    /// Whether the lowest open height came as history, and lacks blobs.
    pub fn awaits_blobs(&self) -> bool {
        self.heights.get(&self.certified()).is_some_and(|state| state.agreement.is_adopted)
    }

    pub(super) fn forget_blobs(&mut self, rules: &Rules) {
        let height = self.certified().saturating_sub(rules.revocable() + SPARE_HEIGHTS);
        self.blobs = self.blobs.split_off(&BlobId { height, len: 0, root: [0; 32] });
    }

    /// The blobs that this node needs, and does not hold.
    pub(in crate::protocol) fn lacking_blobs(&self) -> BTreeSet<BlobId> {
        let states = self.open().filter_map(|height| self.heights.get(&height));
        let named = states.flat_map(|state| {
            let ledgers = state.agreement.backed.values().chain([&state.ledger]);
            ledgers.flat_map(|ledger| state.settings.blobs(ledger).map(|(_, id)| id))
        });
        named
            .filter(|id| !self.blobs.contains_key(id))
            .chain(self.past_blobs.iter().copied())
            .collect()
    }

    /// Whether the voters have decided a height, even if its blobs are not here yet.
    pub(in crate::protocol) fn is_decided(&self, height: u64) -> bool {
        height < self.certified()
            || self.decision(height).is_some_and(|decision| decision.decided().is_some())
    }

    /// Whether all blobs are here that a set counts.
    pub(super) fn holds_blobs(
        &self,
        settings: &HeightSettings,
        ledger: &Ledger,
        set: &Proposal,
    ) -> bool {
        counted(settings, ledger, set).all(|id| self.blobs.contains_key(&id))
    }

    /// Whether a decided set can be applied: with its own blobs, and with those of the heights that it may take back.
    pub(super) fn can_apply(
        &self,
        settings: &HeightSettings,
        ledger: &Ledger,
        set: &Proposal,
    ) -> bool {
        self.past_blobs.is_empty() && self.holds_blobs(settings, ledger, set)
    }

    /// The ledger of a height, without the segments whose blobs are not here.
    pub(super) fn available(&self, state: &HeightState) -> Ledger {
        let mut ledger = state.ledger.clone();
        for (origin, _) in
            state.settings.blobs(&state.ledger).filter(|(_, id)| !self.blobs.contains_key(id))
        {
            ledger.set_certified(origin, None);
        }
        ledger
    }

    /// Whether a set has two thirds of the records that this node expects, or of those that it holds once it has waited. Otherwise, a
    /// Byzantine leader could leave out honest records until its accomplices are the majority.
    pub(super) fn is_fair(&self, state: &HeightState, set: &Proposal) -> bool {
        let Some(round) = &state.settings.sparse else { return true };
        let is_enough =
            |all: usize| 3 * counted(&state.settings, &state.ledger, set).count() >= 2 * all;
        let expected = round.senders.iter().filter(|origin| self.state.was_seen(**origin)).count();
        let held =
            state.settings.blobs(&state.ledger).filter(|(_, id)| self.blobs.contains_key(id));
        expected < COMPARED_MIN
            || is_enough(expected)
            || (state.complete_at.is_some() && is_enough(held.count()))
    }
}

/// The blobs that a set counts. A part of a segment names none.
fn counted<'a>(
    settings: &'a HeightSettings,
    ledger: &'a Ledger,
    set: &'a Proposal,
) -> impl Iterator<Item = BlobId> + 'a {
    let counts =
        |origin: Origin| set.lens.get(origin.index()) == Some(&(ledger.len_of(origin) as u32));
    settings.blobs(ledger).filter(move |(origin, _)| counts(*origin)).map(|(_, id)| id)
}
