//! The state itself, and what it says about members.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::base::digest::ChainDigest;
use crate::base::id::{Height, Origin};
use crate::consensus::genesis::Founding;
use crate::consensus::roster::Roster;
use crate::consensus::voters::Voters;
use crate::protocol::agreed::height::HeightOutcome;
use crate::protocol::decided::decision::Decision;

/// The number of heights that [`RunState::has_worked_lately`] looks at.
pub(in crate::protocol) const RECENT_HEIGHTS: usize = 4;

/// Everything that follows from the certified heights so far. It is equal at every node.
///
/// Its encoding is a part of the [`Snapshot`] that voters sign. So a change of its fields needs a new version of the
/// protocol.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct RunState {
    /// What the last heights have decided. It comes first, so that a later release finds it in a
    /// snapshot without knowing the rest.
    pub(in crate::protocol) decisions: VecDeque<Arc<Decision>>,
    /// Number of certified heights.
    pub(in crate::protocol) certified: u64,
    /// The digest chain before each of the last heights, and after the last one.
    pub(in crate::protocol) chains: VecDeque<ChainDigest>,
    /// The signed list of the founders. `None` if the manifest names them.
    pub(in crate::protocol) founding: Option<Founding>,
    pub(in crate::protocol) roster: Arc<Roster>,
    /// Members that contradicted themselves, with the first height in which they did.
    pub(in crate::protocol) equivocators: BTreeMap<Origin, u64>,
    /// Members that failed the audits, with the height from which on their records do not count.
    pub(in crate::protocol) failed_audits: BTreeMap<Origin, u64>,
    pub(in crate::protocol) voters: Voters,
    /// What the last heights mean for later ones.
    pub(in crate::protocol) outcomes: VecDeque<Arc<HeightOutcome>>,
}

impl RunState {
    /// Number of certified heights.
    pub fn certified(&self) -> u64 {
        self.certified
    }

    /// The digest chain after the last certified height.
    pub fn chain(&self) -> ChainDigest {
        *self.chains.back().expect("a state has at least one digest")
    }

    /// The digest chain after this number of certified heights, if it is one of the last.
    pub(in crate::protocol) fn chain_after(&self, certified: u64) -> Option<ChainDigest> {
        let back = usize::try_from(self.certified.checked_sub(certified)?).ok()?;
        self.chains.get(self.chains.len().checked_sub(back + 1)?).copied()
    }

    /// The signed list of the founders. `None` if the manifest names them.
    pub fn founding(&self) -> Option<&Founding> {
        self.founding.as_ref()
    }

    /// All members.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// The members that vote, and those that will.
    pub fn voters(&self) -> &Voters {
        &self.voters
    }

    /// What the last certified height has decided, unless the run has the sparse method.
    pub(in crate::protocol) fn last_decision(&self) -> Option<&Arc<Decision>> {
        self.decisions.back()
    }

    /// What a certified height means for later ones.
    pub(in crate::protocol) fn outcome(&self, height: u64) -> Option<&HeightOutcome> {
        let back = usize::try_from(self.certified.checked_sub(height)?).ok()?;
        self.outcomes.get(self.outcomes.len().checked_sub(back)?).map(Arc::as_ref)
    }

    /// What the last certified height means for later ones.
    pub(in crate::protocol) fn last(&self) -> Option<&HeightOutcome> {
        self.outcomes.back().map(Arc::as_ref)
    }

    /// What the remembered heights mean for later ones, from the newest back.
    pub(in crate::protocol) fn recent(&self) -> impl Iterator<Item = &HeightOutcome> + Clone {
        self.outcomes.iter().rev().map(Arc::as_ref)
    }

    /// Whether a member has worked in the last certified height. Before the first one, all have.
    pub fn was_present(&self, origin: Origin) -> bool {
        self.last().is_none_or(|last| last.was_present(origin))
    }

    /// Whether a member has worked in one of the last heights. A slow one skips some.
    pub fn has_worked_lately(&self, origin: Origin) -> bool {
        self.recent().take(RECENT_HEIGHTS).any(|outcome| outcome.was_present(origin))
    }

    /// Whether the records of a member do not count at a height.
    #[inline]
    pub(in crate::protocol) fn is_excluded(&self, origin: Origin, height: u64) -> bool {
        self.roster.is_vacant(origin, Height(height))
            || self.is_equivocator(origin, height)
            || self.has_failed_audits(origin, height)
    }

    pub(super) fn is_equivocator(&self, origin: Origin, height: u64) -> bool {
        self.equivocators.get(&origin).is_some_and(|&from| from <= height)
    }

    pub(super) fn has_failed_audits(&self, origin: Origin, height: u64) -> bool {
        self.failed_audits.get(&origin).is_some_and(|&from| from <= height)
    }

    /// Members that contradicted themselves or failed the audits, with the height from which on their records do not
    /// count.
    pub fn excluded(&self) -> BTreeMap<Origin, u64> {
        let mut excluded = self.equivocators.clone();
        for (&origin, &from) in &self.failed_audits {
            let known = excluded.entry(origin).or_insert(from);
            *known = from.min(*known);
        }
        excluded
    }

    /// Members that failed the audits, with the height from which on their records do not count.
    pub fn failed_audits(&self) -> &BTreeMap<Origin, u64> {
        &self.failed_audits
    }

    /// Members that the method's defense has left without weight in the last height.
    pub fn suspected(&self) -> &[Origin] {
        self.last().map_or(&[], |outcome| &outcome.distrusted)
    }
}
