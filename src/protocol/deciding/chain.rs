//! The states of the run after its certified heights.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::id::{Height, NodeId, Origin};
use crate::consensus::block::{CertifiedBlock, ChainDigest, MODEL_EVERY};
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::in_process::Cache;
use crate::protocol::limits::{KEPT_HEIGHTS, OPEN_HEIGHTS, SPARE_HEIGHTS};
use crate::protocol::rules::Rules;
use crate::protocol::run::Run;
use crate::protocol::run_state::snapshot::Snapshot;
use crate::protocol::run_state::state::RunState;

/// The state of the run, and those before it.
pub struct Chain {
    /// The state after all certified heights.
    state: Arc<RunState>,
    /// The digest chains before it, for neighbors that are a little behind.
    digests: BTreeMap<u64, ChainDigest>,
    /// The states before it of which snapshots are made. Others are not kept, as their momenta are
    /// large.
    earlier: BTreeMap<u64, Arc<RunState>>,
    /// The state before members were excluded in the height that is being certified.
    before_exclusions: Option<Arc<RunState>>,
    /// Number of heights in the first state.
    built_on: u64,
}

impl Chain {
    /// A chain that begins with this state: that of the founders, or of a snapshot.
    pub(super) fn new(state: RunState) -> Chain {
        let known = |height| Some((height, state.chain_after(height)?));
        Chain {
            digests: (0..state.certified()).rev().map_while(known).collect(),
            earlier: BTreeMap::new(),
            before_exclusions: None,
            built_on: state.certified(),
            state: Arc::new(state),
        }
    }

    /// Holds the first state of the run once for all nodes of a process.
    pub(in crate::protocol) fn share(&mut self, cache: &Cache) {
        let mut store = cache.lock();
        let first = store.first_state.get_or_insert_with(|| Arc::clone(&self.state));
        if *first == self.state {
            self.state = Arc::clone(first);
        }
    }

    /// Excludes members that have contradicted themselves in the height that is being certified.
    pub(super) fn exclude(&mut self, equivocators: &[Origin]) {
        let without = Arc::new(self.state.without(equivocators));
        self.before_exclusions = Some(std::mem::replace(&mut self.state, without));
    }

    /// Adds the state after one more height. Returns the state before it.
    pub(super) fn push(&mut self, next: Arc<RunState>) -> Arc<RunState> {
        let before = std::mem::replace(&mut self.state, next);
        let before = self.before_exclusions.take().unwrap_or(before);
        self.digests.insert(before.certified(), before.chain());
        if before.certified().is_multiple_of(MODEL_EVERY) {
            self.earlier.insert(before.certified(), Arc::clone(&before));
        }
        let oldest = self.oldest().saturating_sub(SPARE_HEIGHTS);
        self.digests = self.digests.split_off(&oldest);
        self.earlier = self.earlier.split_off(&oldest);
        before
    }

    /// The oldest height that is kept for neighbors that are a little behind.
    pub(in crate::protocol) fn oldest(&self) -> u64 {
        self.certified().saturating_sub(KEPT_HEIGHTS)
    }

    /// The state of the run after all certified heights.
    pub(in crate::protocol) fn state(&self) -> &RunState {
        &self.state
    }

    /// Number of certified heights. The next height is the lowest open one.
    pub(in crate::protocol) fn certified(&self) -> u64 {
        self.state.certified()
    }

    /// The heights in which records are taken.
    pub(in crate::protocol) fn open(&self) -> std::ops::Range<u64> {
        self.certified()..self.certified() + OPEN_HEIGHTS
    }

    /// The position of a node among all members.
    pub(in crate::protocol) fn origin(&self, id: &NodeId) -> Option<Origin> {
        self.state.roster().origin(id)
    }

    /// The position of a node in the roster of a height.
    pub(in crate::protocol) fn origin_at(
        &self,
        id: &NodeId,
        settings: &HeightSettings,
    ) -> Option<Origin> {
        self.origin(id).filter(|origin| self.state.has_member(*origin, settings))
    }

    /// Whether a node has a vote, or gets one when more senior voters leave.
    pub(super) fn is_elector(&self, id: &NodeId) -> bool {
        self.origin(id).is_some_and(|origin| self.state.voters().is_elector(origin))
    }

    /// Whether this node has a vote that it can give up, and one of these neighbors could take over.
    pub(in crate::protocol) fn can_leave<'a>(
        &self,
        run: &Run,
        mut neighbors: impl Iterator<Item = &'a NodeId>,
        withdraws: bool,
    ) -> bool {
        let voters = self.state.voters();
        let may_go = |me| voters.may_leave(me) || (withdraws && voters.may_withdraw(me));
        self.origin(&run.me).is_some_and(may_go) && neighbors.any(|id| self.origin(id).is_some())
    }

    /// Whether a node is the only voter.
    pub(in crate::protocol) fn decides_alone(&self, id: &NodeId) -> bool {
        self.origin(id).is_some_and(|origin| self.state.voters().voting() == [origin])
    }

    /// The digest chain after `certified` heights. `None` if they are not certified yet, or were certified long ago.
    pub fn digest_after(&self, certified: Height) -> Option<ChainDigest> {
        if certified.0 == self.certified() {
            return Some(self.state.chain());
        }
        let oldest = self.oldest().saturating_sub(SPARE_HEIGHTS);
        self.digests.get(&certified.0).copied().filter(|_| certified.0 >= oldest)
    }

    /// The snapshot after `certified` heights. `heights` must be the last [`Rules::looked_back`] of them, in order.
    /// Returns `None` if they are not, or if `certified` is neither all heights nor one of the last
    /// multiples of [`MODEL_EVERY`].
    pub fn snapshot(
        &self,
        rules: &Rules,
        certified: Height,
        heights: Vec<CertifiedBlock>,
    ) -> Option<Snapshot> {
        Snapshot::new(rules, self.state_after(certified)?, heights)
    }

    /// The state after `certified` heights, if it is kept.
    pub(super) fn state_after(&self, certified: Height) -> Option<&Arc<RunState>> {
        match certified.0 == self.certified() {
            true => Some(&self.state),
            false => self.earlier.get(&certified.0),
        }
    }

    /// Number of heights before the snapshot with which the log began. It is zero without a snapshot.
    pub fn built_on(&self) -> Height {
        Height(self.built_on)
    }
}
