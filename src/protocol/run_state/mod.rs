//! What follows from the certified heights of a run: one value, equal at every node.
//!
//! A run is a fold over its certified heights, as the state of a blockchain is a fold over blocks:
//!
//! ```text
//! state(0) = the founders        state(h + 1) = state(h).next(what was certified at height h)
//! ```
//!
//! A [`RunState`] never changes. Each rule has a file: `settings` says what applies at a height, `outcome` what a height
//! means for later ones, `audits` who is excluded or suspected, and `membership` who joins and who votes. `sparse` has the rules
//! of the sparse method.

mod audits;
mod membership;
mod outcome;
mod records;
mod settings;
mod snapshot;
mod sparse;

pub(super) use audits::repeated;
pub(super) use outcome::with_update;
pub(super) use records::{OwnRecords, Records};
pub(super) use settings::HeightSettings;
pub use snapshot::{SNAPSHOT_LEN_MAX, Snapshot};

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bincode::{Decode, Encode};

use super::rules::Rules;
use crate::base::digest::{ChainDigest, SetDigest};
use crate::base::id::{Height, NodeId, Origin};
use crate::consensus::blob::{Blob, BlobId};
use crate::consensus::block::Proposal;
use crate::consensus::genesis::Founding;
use crate::consensus::roster::Roster;
use crate::consensus::voters::Voters;
use crate::subspace::audit::Score;
use crate::subspace::learning_rate::Lengths;
use crate::subspace::round::RoundUpdate;
use outcome::HeightOutcome;

/// Everything that follows from the certified heights so far. It is equal at every node.
///
/// Its encoding is a part of the [`Snapshot`] that voters sign. So a change of its fields needs a new version of the
/// protocol.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct RunState {
    /// Number of certified heights.
    certified: u64,
    /// The digest chain before each of the last heights, and after the last one.
    chains: VecDeque<ChainDigest>,
    /// The signed list of the founders. `None` if the manifest names them.
    founding: Option<Founding>,
    roster: Arc<Roster>,
    /// Members that contradicted themselves, with the first height in which they did.
    equivocators: BTreeMap<Origin, u64>,
    /// Members that failed the audits, with the height from which on their records do not count.
    failed_audits: BTreeMap<Origin, u64>,
    voters: Voters,
    /// What the last heights mean for later ones.
    outcomes: VecDeque<Arc<HeightOutcome>>,
}

/// A height that was certified just now.
pub(super) struct Certified<'a> {
    /// What was decided, and its digest.
    pub(super) set: &'a Proposal,
    pub(super) digest: SetDigest,
    /// The records that count.
    pub(super) records: Records<'a>,
    /// The blobs that they name, among others.
    pub(super) blobs: &'a BTreeMap<BlobId, Blob>,
    /// What its rounds add to the model, with the subspace method.
    pub(super) updates: &'a [(u64, Arc<RoundUpdate>)],
    /// The height whose records were audited meanwhile.
    pub(super) audited: Option<(SetDigest, Records<'a>)>,
}

impl Certified<'_> {
    /// Whether the aggregation rule has given a member any weight in this height. Older runs do not ask.
    fn has_weight(&self, rules: &Rules, origin: Origin) -> bool {
        let weights = self.updates.iter().map(|(_, update)| &update.weights);
        let is_chosen =
            |weights: &Vec<f64>| weights.get(origin.index()).is_some_and(|weight| *weight > 0.0);
        // A member that only abstains, as all do when the time is up, has no weight either.
        let has_values = |within| {
            self.records
                .part(within, origin)
                .iter()
                .any(|byte| *byte != crate::subspace::lb8::ABSTAIN)
        };
        !rules.manifest.is_hardened()
            || weights.clone().any(is_chosen)
            || !(0..self.updates.len()).any(has_values)
    }
}

/// Members that fail the audits from now on, with their scores.
pub(super) type Verdicts = Vec<(Origin, Score)>;

impl RunState {
    /// The state at the start of a run.
    pub(super) fn first(
        rules: &Rules,
        founders: &[NodeId],
        founding: Option<Founding>,
    ) -> RunState {
        let roster = Roster::new(founders);
        RunState {
            certified: 0,
            chains: [ChainDigest::start(&rules.genesis_id)].into(),
            founding,
            equivocators: BTreeMap::new(),
            failed_audits: BTreeMap::new(),
            voters: Voters::new(roster.ids().map(|(origin, _)| origin)),
            outcomes: VecDeque::new(),
            roster: Arc::new(roster),
        }
    }

    /// The state after one more certified height.
    pub(super) fn next(&self, rules: &Rules, certified: &Certified<'_>) -> (RunState, Verdicts) {
        let height = self.certified;
        let mut outcome = match &rules.manifest.sparse {
            Some(sparse) => self.after_sparse(rules, sparse, certified),
            None => HeightOutcome::new(self, rules, certified),
        };
        let mut coefficients =
            outcome.sparse.as_ref().map_or(Vec::new(), crate::base::codec::encode);
        for (_, update) in certified.updates {
            update.write_digest_bytes(&mut coefficients);
        }
        let chain = self.chain().next(&certified.digest, &coefficients);
        let verdicts = self.judge(rules, &mut outcome);
        let mut next = self.clone();
        next.certified = height + 1;
        next.chains.push_back(chain);
        next.failed_audits.extend(verdicts.iter().map(|(origin, _)| (*origin, height + 2)));
        next.voters = self.voters_after(rules, certified.set);
        for (place, id, _) in self.newcomers(rules, certified.set) {
            Arc::make_mut(&mut next.roster).seat(*id, place, Height(height + 2));
            next.equivocators.remove(&place);
            next.failed_audits.remove(&place);
            outcome.subspace.reputation.forget(place.index());
            if let Some(trust) =
                outcome.sparse.as_mut().and_then(|sparse| sparse.trust.get_mut(place.index()))
            {
                *trust = None;
            }
        }
        next.outcomes.push_back(Arc::new(outcome));
        for origin in self.removed(certified.set).chain(next.departed(rules)) {
            Arc::make_mut(&mut next.roster).retire(origin, Height(height + 2));
        }
        next.forget(rules);
        (next, verdicts)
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

    /// Drops what neither later heights nor a snapshot need.
    fn forget(&mut self, rules: &Rules) {
        let back = rules.looked_back() as usize;
        while self.chains.len() > back + 1 {
            self.chains.pop_front();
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

    /// What a certified height means for later ones.
    fn outcome(&self, height: u64) -> Option<&HeightOutcome> {
        let back = usize::try_from(self.certified.checked_sub(height)?).ok()?;
        self.outcomes.get(self.outcomes.len().checked_sub(back)?).map(Arc::as_ref)
    }

    /// What the last certified height means for later ones.
    fn last(&self) -> Option<&HeightOutcome> {
        self.outcomes.back().map(Arc::as_ref)
    }

    /// The lengths of all updates up to the last certified height.
    pub(super) fn lengths(&self) -> Lengths {
        self.last().map_or(Lengths::default(), |outcome| outcome.subspace.lengths)
    }

    /// The lengths of all updates in the model after this number of heights, which must be one of the last.
    fn lengths_after(&self, heights: u64) -> Lengths {
        let outcome = heights.checked_sub(1).and_then(|height| self.outcome(height));
        outcome.map_or(Lengths::default(), |outcome| outcome.subspace.lengths)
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

    /// Members that are suspected after the last audits.
    pub fn suspected(&self) -> &[Origin] {
        self.last().map_or(&[], |outcome| &outcome.suspected)
    }
}
