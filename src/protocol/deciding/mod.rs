//! Deciding: which records count, and the state of the run that follows.
//!
//! This part has the records of the open heights and of the last certified ones. `founding` names the first members.
//! `voting` decides on one height after another, and `history` makes each decision final. `joining` and `leaving` have this
//! node's own requests, and `state_sync` leads a node that is far behind to the newest model. `blobs` keeps the
//! large records.

mod blobs;
mod founding;
mod history;
mod joining;
mod leaving;
mod records;
mod restore;
mod state_sync;
mod voting;

pub(super) use history::{AUDIT_LAG, UNSIGNED};
pub(super) use joining::STRANGERS_PASSED;
pub(super) use records::{Statement, Taken};
pub use state_sync::CatchUp;
pub(super) use state_sync::Followed;
pub(super) use voting::{HeardBallot, Situation};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::run_state::{HeightSettings, OwnRecords, Records, RunState, Snapshot};
use super::{KEPT_HEIGHTS, OPEN_HEIGHTS, Rules, SPARE_HEIGHTS, Stats};
use crate::base::id::{Height, NodeId, Origin};
use crate::base::time::Time;
use crate::consensus::blob::{Blob, BlobId};
use crate::consensus::block::{
    CertifiedBlock, ChainDigest, Control, ControlKey, Proposal, SetDigest,
};
use crate::consensus::genesis::Gathering;
use crate::consensus::ledger::Ledger;
use crate::consensus::simplex::{Broadcast, Decision, View};
use crate::run::manifest::Founders;
use crate::subspace::audit::Score;
use joining::MembershipRequests;
use state_sync::StateSync;

/// What was said and decided so far.
pub struct Deciding {
    /// The nodes that are present, until the founders are known.
    gathering: Option<Gathering>,
    /// The state of the run after all certified heights.
    state: Arc<RunState>,
    /// The states before it, for snapshots and for neighbors that are a little behind.
    earlier: BTreeMap<u64, Arc<RunState>>,
    /// The open heights, and the last certified ones.
    heights: BTreeMap<u64, HeightState>,
    /// The blobs of the open heights, and of those that may be taken back.
    blobs: BTreeMap<BlobId, Blob>,
    /// The blobs before a snapshot that may be taken back, and are not here yet.
    past_blobs: BTreeSet<BlobId>,
    /// Number of heights before the snapshot, if the log began with one.
    built_on: u64,
    /// Mean time of the views in which heights were decided, in seconds.
    view_s: f64,
    wishes: MembershipRequests,
    state_sync: StateSync,
    /// The scores of members that failed the audits, as far as this node has derived them.
    verdicts: BTreeMap<Origin, Score>,
    stats: Stats,
}

/// Everything about one height.
#[derive(Clone, Debug)]
struct HeightState {
    settings: Arc<HeightSettings>,
    ledger: Ledger,
    controls: BTreeMap<ControlKey, Control>,
    agreement: Agreement,
    certified: Option<Decided>,
    /// When it was complete here, as far as this node can tell. Then this node adds no more records.
    complete_at: Option<Time>,
}

/// The decision on which records of a height count.
#[derive(Clone, Debug, Default)]
struct Agreement {
    /// It begins when all heights before this one are certified.
    decision: Option<Decision<Arc<Proposal>>>,
    /// Number of things that were said in it and are in the log.
    logged: usize,
    /// When its present view began.
    view_since: Option<(View, Time)>,
    /// The records of the sets that this node voted for.
    backed: BTreeMap<SetDigest, Ledger>,
    /// A proposed set that counts other records than this node holds. So an origin has contradicted itself.
    disputed: Option<Disputed>,
    /// This node has signed ballots that it does not remember. So it signs no more ballots.
    is_mute: bool,
    /// The decision came as history, and its blobs are being fetched.
    is_adopted: bool,
}

/// What was decided.
#[derive(Clone, Debug)]
struct Decided {
    set: Arc<Proposal>,
    digest: SetDigest,
}

/// A proposed set that counts other records than this node holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Disputed {
    digest: SetDigest,
    /// The version of the ledger when this was found.
    version: usize,
}

impl HeightState {
    fn new(settings: Arc<HeightSettings>) -> HeightState {
        HeightState {
            ledger: Ledger::new(settings.roster_len),
            settings,
            controls: BTreeMap::new(),
            agreement: Agreement::default(),
            certified: None,
            complete_at: None,
        }
    }
}

impl Deciding {
    pub(super) fn new(rules: &Rules) -> Deciding {
        let (gathering, founders) = match &rules.manifest.founders {
            Founders::Members(members) => (None, &members[..]),
            Founders::Minimum(minimum) => {
                (Some(Gathering::new(rules.id, usize::from(*minimum))), &[][..])
            }
        };
        let mut deciding = Deciding {
            gathering,
            state: Arc::new(RunState::first(rules, founders, None)),
            earlier: BTreeMap::new(),
            heights: BTreeMap::new(),
            blobs: BTreeMap::new(),
            past_blobs: BTreeSet::new(),
            built_on: 0,
            view_s: 0.0,
            wishes: MembershipRequests::default(),
            state_sync: StateSync::default(),
            verdicts: BTreeMap::new(),
            stats: Stats::default(),
        };
        deciding.open_heights(rules);
        deciding
    }

    /// Holds the first state of the run once for all nodes of a process.
    pub(super) fn share_state(&mut self, cache: &super::Cache) {
        let mut store = cache.lock();
        let first = store.first_state.get_or_insert_with(|| Arc::clone(&self.state));
        if *first == self.state {
            self.state = Arc::clone(first);
        }
    }

    /// Makes the states of the heights in which records are taken, and begins the next decision.
    fn open_heights(&mut self, rules: &Rules) {
        for height in self.open() {
            if self.heights.contains_key(&height) {
                continue;
            }
            let Some(settings) = self.state.settings(rules, height) else { break };
            self.heights.insert(height, HeightState::new(Arc::new(settings)));
        }
        let electorate = self.state.electorate(rules);
        let lowest = self.certified();
        if let Some(state) = self.heights.get_mut(&lowest)
            && state.agreement.decision.is_none()
        {
            state.agreement.decision = Some(Decision::new(electorate.voters, electorate.quorum));
        }
    }

    /// Drops what neither neighbors nor later heights need.
    fn forget(&mut self) {
        let oldest = self.oldest();
        self.heights = self.heights.split_off(&oldest);
        self.earlier = self.earlier.split_off(&oldest.saturating_sub(SPARE_HEIGHTS));
    }

    /// The oldest height that is kept for neighbors that are a little behind.
    pub(super) fn oldest(&self) -> u64 {
        self.certified().saturating_sub(KEPT_HEIGHTS)
    }

    /// The state of the run after all certified heights.
    pub(super) fn state(&self) -> &RunState {
        &self.state
    }

    /// Number of certified heights. The next height is the lowest open one.
    pub(super) fn certified(&self) -> u64 {
        self.state.certified()
    }

    /// The heights in which records are taken.
    pub(super) fn open(&self) -> std::ops::Range<u64> {
        self.certified()..self.certified() + OPEN_HEIGHTS
    }

    /// Whether the founders are known.
    pub(super) fn is_started(&self) -> bool {
        self.gathering.is_none()
    }

    pub(super) fn stats(&self) -> &Stats {
        &self.stats
    }

    /// The settings of an open height, or of one of the last.
    pub(super) fn settings(&self, height: u64) -> Option<&Arc<HeightSettings>> {
        self.heights.get(&height).map(|state| &state.settings)
    }

    pub(super) fn ledger(&self, height: u64) -> Option<&Ledger> {
        self.heights.get(&height).map(|state| &state.ledger)
    }

    /// The records of a height that count. `own` are this node's own records, if the ledger does not have all of them.
    pub(super) fn records<'a>(
        &'a self,
        height: u64,
        own: Option<OwnRecords<'a>>,
    ) -> Option<Records<'a>> {
        let HeightState { settings, ledger, certified, .. } = self.heights.get(&height)?;
        let own = own.filter(|own| certified.is_none() && !own.bytes.is_empty());
        Some(Records { state: &self.state, settings, ledger, own })
    }

    /// The digest of what was decided on a height.
    pub(super) fn certified_digest(&self, height: u64) -> Option<SetDigest> {
        Some(self.heights.get(&height)?.certified.as_ref()?.digest)
    }

    /// When a height was complete here, as far as this node can tell.
    pub(super) fn is_complete(&self, height: u64) -> bool {
        let state = self.heights.get(&height);
        state.is_some_and(|state| state.certified.is_some() || state.complete_at.is_some())
    }

    /// Notes that this node adds no more records to a height.
    pub(super) fn set_complete(&mut self, height: u64, now: Time) {
        if let Some(state) = self.heights.get_mut(&height) {
            state.complete_at = Some(now);
        }
    }

    pub(super) fn decision(&self, height: u64) -> Option<&Decision<Arc<Proposal>>> {
        self.heights.get(&height)?.agreement.decision.as_ref()
    }

    pub(super) fn controls(&self, height: u64) -> Option<&BTreeMap<ControlKey, Control>> {
        self.heights.get(&height).map(|state| &state.controls)
    }

    /// The position of a node among all members.
    pub(super) fn origin(&self, id: &NodeId) -> Option<Origin> {
        self.state.roster().origin(id)
    }

    /// The position of a node in the roster of a height.
    pub(super) fn origin_at(&self, id: &NodeId, settings: &HeightSettings) -> Option<Origin> {
        self.origin(id).filter(|origin| self.state.has_member(*origin, settings))
    }

    /// The digest chain after `certified` heights. `None` if they are not certified yet, or were certified long ago.
    pub fn chain_after(&self, certified: Height) -> Option<ChainDigest> {
        if certified.0 == self.certified() {
            return Some(self.state.chain());
        }
        let oldest = self.oldest().saturating_sub(SPARE_HEIGHTS);
        let known = || self.earlier.values().next().unwrap_or(&self.state);
        let found = self.earlier.get(&certified.0).map(|state| state.chain());
        found.or_else(|| known().chain_after(certified.0)).filter(|_| certified.0 >= oldest)
    }

    /// The snapshot after `certified` heights. `heights` must be the last [`Rules::looked_back`] of them, in order.
    /// Returns `None` if they are not, or if `certified` is too early or too late.
    pub fn snapshot(
        &self,
        rules: &Rules,
        certified: Height,
        heights: Vec<CertifiedBlock>,
    ) -> Option<Snapshot> {
        let state = match certified.0 == self.certified() {
            true => &self.state,
            false => self.earlier.get(&certified.0)?,
        };
        Snapshot::new(rules, state, heights)
    }

    /// Number of heights before the snapshot with which the log began. It is zero without a snapshot.
    pub fn built_on(&self) -> Height {
        Height(self.built_on)
    }

    /// The number of nodes that are present, and the number that is needed, while the run gathers its founders.
    pub fn gathering(&self, now: Time) -> Option<(usize, usize)> {
        self.gathering.as_ref().map(|gathering| (gathering.present(now).len(), gathering.minimum()))
    }

    /// Whether a member has records in the open heights, or has spoken in the decision under way.
    pub fn hears(&self, id: &NodeId) -> bool {
        let Some(origin) = self.origin(id) else { return false };
        let works = |height| self.ledger(height).is_some_and(|ledger| ledger.len_of(origin) > 0);
        let speaks =
            |said: &Broadcast| matches!(said, Broadcast::Ballot(voter, _) if *voter == origin);
        let decision = self.decision(self.certified());
        self.open().any(works)
            || decision.is_some_and(|decision| decision.said().iter().any(speaks))
    }

    /// The audit score of every member after the last certified height. An excluded member keeps the score that
    /// excluded it. `None` if there are too few audits.
    pub fn audit_scores(&self) -> Vec<Option<Score>> {
        let mut scores = self.state.audit_scores();
        for (origin, verdict) in &self.verdicts {
            if let Some(score) = scores.get_mut(origin.index()) {
                *score = Some(*verdict);
            }
        }
        scores
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::base::keys::Keys;
    use crate::protocol::Config;
    use crate::protocol::run::Run;
    use crate::run::manifest::Manifest;

    /// The view of a node on a run with members 0 to 3, of this number of rounds. Two rounds are a height.
    pub(in crate::protocol) fn run_of_four(number: u64, rounds: u64) -> Run {
        let founders = Founders::Members((0..4).map(|node| Keys::simulated(node).id()).collect());
        let manifest = Manifest { rounds, rounds_per_height: 2, founders, ..Manifest::template() };
        Run::new(manifest, Keys::simulated(number), Config::default())
    }

    impl Deciding {
        /// Certifies the lowest open height, without records.
        pub(in crate::protocol) fn certify_nothing(&mut self, run: &Run) {
            let ledger = self.ledger(self.certified()).expect("the run goes on");
            let set = Arc::new(Proposal::new(ledger, Vec::new(), 0));
            self.settle_on(&set);
            self.advance(run, &[], &mut Vec::new());
        }

        /// The state after this number of heights without records.
        pub(in crate::protocol) fn after(run: &Run, heights: u64) -> Deciding {
            let mut deciding = Deciding::new(&run.rules);
            (0..heights).for_each(|_| deciding.certify_nothing(run));
            deciding
        }
    }

    #[test]
    fn old_chains_are_known_for_a_while() {
        let run = run_of_four(0, 200);
        let mut deciding = Deciding::after(&run, 10);
        let tenth = deciding.state().chain();
        for _ in 0..40 {
            deciding.certify_nothing(&run);
            let is_kept = deciding.certified() <= 10 + KEPT_HEIGHTS + SPARE_HEIGHTS;
            assert_eq!(deciding.chain_after(Height(10)), is_kept.then_some(tenth));
        }
        assert_eq!(deciding.chain_after(Height(51)), None);
    }
}
