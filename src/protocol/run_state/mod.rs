//! What follows from the certified heights of a run: one value, equal at every node.
//!
//! A run is a fold over its certified heights, as the state of a blockchain is a fold over blocks:
//!
//! ```text
//! state(0) = the founders        state(h + 1) = state(h).next(what was certified at height h)
//! ```
//!
//! A [`RunState`] never changes. Each rule has a file: `settings` says what applies at a height, `loss` when the run rolls back or
//! ends, `membership` who joins and who votes, and `duty` who counts for the tolerance. The training method concludes what a height's
//! records mean.

mod duty;
mod loss;
mod membership;
mod past;
mod settings;
mod snapshot;

pub(super) use loss::Watched;
pub use snapshot::{SNAPSHOT_LEN_MAX, Snapshot};

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bincode::{Decode, Encode};

use super::agreed::{Conclusion, HeightOutcome};
use super::decided::decision::Decision;
use super::rules::Rules;
use crate::base::digest::ChainDigest;
use crate::base::id::{Height, NodeId, Origin};
use crate::consensus::block::Proposal;
use crate::consensus::genesis::Founding;
use crate::consensus::roster::Roster;
use crate::consensus::voters::Voters;

/// The number of heights that [`RunState::has_worked_lately`] looks at.
const RECENT_HEIGHTS: usize = 4;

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
    /// The state at the start of a run.
    pub(super) fn first(
        rules: &Rules,
        founders: &[NodeId],
        founding: Option<Founding>,
    ) -> RunState {
        let roster = Roster::new(founders);
        RunState {
            decisions: VecDeque::new(),
            certified: 0,
            chains: [ChainDigest::start(&rules.genesis_id)].into(),
            founding,
            equivocators: BTreeMap::new(),
            failed_audits: BTreeMap::new(),
            voters: Voters::new(
                roster.ids().map(|(origin, _)| origin),
                rules.manifest.voters_max(),
            ),
            outcomes: VecDeque::new(),
            roster: Arc::new(roster),
        }
    }

    /// The state after one more height, in which `block` was decided.
    pub(super) fn next(&self, rules: &Rules, block: &Proposal, concluded: &Conclusion) -> RunState {
        let (mut next, mut outcome) = (self.clone(), concluded.outcome.clone());
        let effective = self.certified + 2;
        next.certified += 1;
        next.chains.push_back(self.chain().next(&block.digest(), &concluded.update));
        next.decisions.extend(concluded.decision.clone());
        next.failed_audits
            .extend(concluded.exclusions.iter().map(|(origin, _)| (*origin, effective)));
        next.voters = self.voters_after(rules, block);
        for (place, id, _) in self.newcomers(rules, block) {
            Arc::make_mut(&mut next.roster).seat(*id, place, Height(effective));
            next.equivocators.remove(&place);
            next.failed_audits.remove(&place);
            outcome.forget(place);
        }
        next.drop_momenta();
        next.outcomes.push_back(Arc::new(outcome));
        for origin in self.removed(block).chain(next.departed(rules)) {
            Arc::make_mut(&mut next.roster).retire(origin, Height(effective));
        }
        next.forget(rules);
        next
    }

    /// The same state, in which these members contradicted themselves at the height that is being certified. Then their
    /// records no longer count.
    pub(super) fn without(&self, equivocators: &[Origin]) -> RunState {
        let mut next = self.clone();
        for origin in equivocators {
            next.equivocators.entry(*origin).or_insert(self.certified);
        }
        next
    }

    /// Drops the members' momenta from the last outcome. They are large, and only the next height needs them.
    fn drop_momenta(&mut self) {
        if let Some(last) = self.outcomes.back_mut().filter(|last| last.has_momenta()) {
            Arc::make_mut(last).drop_momenta();
        }
    }

    /// Drops what neither later heights nor a snapshot need.
    fn forget(&mut self, rules: &Rules) {
        let back = rules.looked_back() as usize;
        while self.chains.len() > back + 1 {
            self.chains.pop_front();
        }
        while self.decisions.len() > back {
            self.decisions.pop_front();
        }
        while self.outcomes.len() > rules.remembered() as usize {
            self.outcomes.pop_front();
        }
    }

    /// Number of certified heights.
    pub fn certified(&self) -> u64 {
        self.certified
    }

    /// The digest chain after the last certified height.
    pub fn chain(&self) -> ChainDigest {
        *self.chains.back().expect("a state has at least one digest")
    }

    /// The digest chain after this number of certified heights, if it is one of the last.
    pub(super) fn chain_after(&self, certified: u64) -> Option<ChainDigest> {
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
    pub(super) fn last(&self) -> Option<&HeightOutcome> {
        self.outcomes.back().map(Arc::as_ref)
    }

    /// What the remembered heights mean for later ones, from the newest back.
    pub(super) fn recent(&self) -> impl Iterator<Item = &HeightOutcome> + Clone {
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
    pub(super) fn is_excluded(&self, origin: Origin, height: u64) -> bool {
        self.roster.is_vacant(origin, Height(height))
            || self.is_equivocator(origin, height)
            || self.has_failed_audits(origin, height)
    }

    fn is_equivocator(&self, origin: Origin, height: u64) -> bool {
        self.equivocators.get(&origin).is_some_and(|&from| from <= height)
    }

    fn has_failed_audits(&self, origin: Origin, height: u64) -> bool {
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
