//! What was said and decided so far, and the routes between the parts that keep it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::blobs::BlobStore;
use super::chain::Chain;
use super::heights::{HeightState, Heights};
use super::intake::Intake;
use super::requests::Requests;
use super::state_sync::StateSync;
use super::voting::{Situation, ViewTime, Voter};
use crate::base::id::{Height, NodeId, Origin};
use crate::base::time::Time;
use crate::consensus::blob::BlobId;
use crate::consensus::block::{Control, ControlKey, Proposal, ProposalDigest};
use crate::consensus::genesis::Gathering;
use crate::consensus::ledger::Ledger;
use crate::consensus::simplex::Decision;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::output::{Output, Stats};
use crate::protocol::rules::Rules;
use crate::protocol::run::Run;
use crate::protocol::run_state::state::RunState;
use crate::run::manifest::Founders;

/// What was said and decided so far.
pub struct Deciding {
    /// The nodes that are present, until the founders are known.
    pub(super) gathering: Option<Gathering>,
    /// The states of the run.
    pub chain: Chain,
    pub(super) heights: Heights,
    pub(in crate::protocol) blobs: BlobStore,
    pub(in crate::protocol) requests: Requests,
    /// The headers with which nodes skip ahead.
    pub sync: StateSync,
    pub(super) view_time: ViewTime,
    pub(in crate::protocol) stats: Stats,
}

impl Deciding {
    pub(in crate::protocol) fn new(rules: &Rules) -> Deciding {
        let (gathering, founders) = match &rules.manifest.founders {
            Founders::Members(members) => (None, &members[..]),
            Founders::Minimum(minimum) => {
                (Some(Gathering::new(rules.id, usize::from(*minimum))), &[][..])
            }
        };
        let (chain, mut heights) =
            (Chain::new(RunState::first(rules, founders, None)), Heights::default());
        heights.follow(rules, &chain);
        Deciding {
            gathering,
            chain,
            heights,
            blobs: BlobStore::default(),
            requests: Requests::default(),
            sync: StateSync::default(),
            view_time: ViewTime::default(),
            stats: Stats::default(),
        }
    }

    /// The state of the run after all certified heights.
    pub(in crate::protocol) fn state(&self) -> &RunState {
        self.chain.state()
    }

    /// Number of certified heights. The next height is the lowest open one.
    pub(in crate::protocol) fn certified(&self) -> u64 {
        self.chain.certified()
    }

    /// The position of a node among all members.
    pub(in crate::protocol) fn origin(&self, id: &NodeId) -> Option<Origin> {
        self.chain.origin(id)
    }

    /// Whether the founders are known.
    pub(in crate::protocol) fn is_started(&self) -> bool {
        self.gathering.is_none()
    }

    /// An open height, or one of the last.
    pub(in crate::protocol) fn height(&self, height: u64) -> Option<&HeightState> {
        self.heights.get(height)
    }

    pub(super) fn lowest(&self) -> Option<&HeightState> {
        self.height(self.certified())
    }

    pub(in crate::protocol) fn settings(&self, height: u64) -> Option<&Arc<HeightSettings>> {
        Some(&self.height(height)?.settings)
    }

    pub(in crate::protocol) fn ledger(&self, height: u64) -> Option<&Ledger> {
        Some(&self.height(height)?.ledger)
    }

    pub(in crate::protocol) fn decision(&self, height: u64) -> Option<&Decision<Arc<Proposal>>> {
        self.height(height)?.agreement.decision()
    }

    /// The digest of what was decided on a height.
    pub(in crate::protocol) fn certified_digest(&self, height: u64) -> Option<ProposalDigest> {
        Some(self.height(height)?.certified.as_ref()?.digest)
    }

    /// Whether this node adds no more records to a height.
    pub(in crate::protocol) fn is_complete(&self, height: u64) -> bool {
        self.height(height).is_some_and(|own| own.certified.is_some() || own.complete_at.is_some())
    }

    /// Whether the voters have decided a height, even if its blobs are not here yet.
    pub(in crate::protocol) fn is_decided(&self, height: u64) -> bool {
        height < self.certified()
            || self.decision(height).is_some_and(|decision| decision.decided().is_some())
    }

    /// Whether the lowest open height came as history, and is not certified yet. It waits for its blobs then.
    pub fn awaits_blobs(&self) -> bool {
        self.lowest().is_some_and(|lowest| lowest.agreement.is_adopted)
    }

    /// The blobs that this node needs, and does not hold.
    pub(in crate::protocol) fn lacking_blobs(&self, rules: &Rules) -> BTreeSet<BlobId> {
        self.blobs.lacking(rules, self.heights.open(&self.chain))
    }

    /// What takes statements about a height. `None` if it is not open here: the neighbor may be ahead or behind.
    pub(in crate::protocol) fn intake<'a>(
        &'a mut self,
        run: &'a Run,
        height: u64,
    ) -> Option<Intake<'a>> {
        let height = self.heights.get_mut(height).filter(|own| own.certified.is_none())?;
        Some(Intake { run, state: self.chain.state(), height, stats: &mut self.stats })
    }

    /// Casts every vote that is due at the lowest open height. Returns whether there was any.
    pub(in crate::protocol) fn cast_votes(
        &mut self,
        run: &Run,
        situation: Situation,
        now: Time,
        out: &mut Vec<Output>,
    ) -> bool {
        let Deciding { chain, heights, blobs, sync, view_time, stats, .. } = self;
        let voter = Voter::new(run, chain, blobs, situation, *view_time);
        let Some((voter, lowest)) = voter.zip(heights.get_mut(chain.certified())) else {
            return false;
        };
        if !voter.may_vote(lowest) || sync.waits(run, chain, lowest, now) {
            return false;
        }
        let votes = voter.cast_votes(lowest, sync.model_of_final(chain), now, out);
        stats.ballots += votes;
        votes > 0
    }

    /// When time alone gives this node something to say in the decision.
    pub(in crate::protocol) fn view_due(&self, run: &Run, situation: Situation) -> Option<Time> {
        let voter = Voter::new(run, &self.chain, &self.blobs, situation, self.view_time)?;
        let lowest = self.lowest().filter(|lowest| voter.may_vote(lowest))?;
        self.sync.model_due(run, &self.chain, lowest).or_else(|| voter.deadline(lowest))
    }

    /// Gives the leader of the present view its whole time again.
    pub(in crate::protocol) fn restart_view_clock(&mut self) {
        if let Some(lowest) = self.heights.get_mut(self.chain.certified()) {
            lowest.agreement.restart_view_clock();
        }
    }

    /// Asks to become a member, if this node is none.
    pub(in crate::protocol) fn ask_to_join(&mut self, run: &Run) {
        self.requests.ask_to_join(run, &self.chain, &mut self.heights);
    }

    /// Asks for this node's revocations, and to give up its vote if it `can_leave`.
    pub(in crate::protocol) fn make_requests(&mut self, run: &Run, can_leave: bool) {
        if can_leave {
            self.requests.ask_to_leave(run, &self.chain, &mut self.heights);
        }
        for revocation in self.requests.revocations(&self.chain) {
            for height in self.chain.open() {
                self.intake(run, height)
                    .map(|mut open| open.take_control(Control::Revoke(revocation)));
            }
        }
    }

    /// Whether this node or another one waits to give up its vote.
    pub(in crate::protocol) fn has_leaving_voter(&self) -> bool {
        let mut asked = self.heights.open(&self.chain).flat_map(|open| open.controls.keys());
        self.requests.is_leaving() || asked.any(|key| matches!(key, ControlKey::Leave(_)))
    }

    /// Whether this member asks to leave in the lowest open height.
    pub(in crate::protocol) fn is_leaving(&self, id: &NodeId) -> bool {
        self.heights
            .get(self.certified())
            .is_some_and(|open| open.controls.contains_key(&ControlKey::Leave(*id)))
    }

    /// Whether a member besides this one has records in the lowest open height, and could take over its vote.
    pub(in crate::protocol) fn has_heir(&self, id: &NodeId) -> bool {
        let (state, ledger) = (self.state(), self.ledger(self.certified()));
        let has_sent = |origin| {
            state.voters().is_candidate(origin)
                && ledger.is_some_and(|ledger| ledger.len_of(origin) > 0)
        };
        state.roster().ids().any(|(origin, other)| other != id && has_sent(origin))
    }

    /// Whether a node has asked to join, or is a member only from a later height on.
    pub(in crate::protocol) fn has_newcomer(&self) -> bool {
        let mut asked = self.heights.open(&self.chain).flat_map(|open| open.controls.keys());
        let (roster, now) = (self.state().roster(), Some(Height(self.certified())));
        asked.any(|key| matches!(key, ControlKey::Join(_)))
            || roster.ids().any(|(origin, _)| roster.from(origin) > now)
    }

    /// Whether a member has records in the open heights, or has spoken in the decision under way.
    pub fn hears(&self, id: &NodeId) -> bool {
        let Some(origin) = self.origin(id) else { return false };
        let works = |height| self.ledger(height).is_some_and(|ledger| ledger.len_of(origin) > 0);
        let decision = self.decision(self.certified());
        self.chain.open().any(works) || decision.is_some_and(|decision| decision.has_spoken(origin))
    }

    /// Why the run does not go on, in words. `closed` is the number of rounds that are closed here.
    pub(in crate::protocol) fn missing(&self, closed: u64) -> String {
        let height = self.certified();
        let Some(decision) = self.decision(height) else { return format!("height {height}") };
        format!(
            "an agreement on height {height} (view {}; rounds closed here: {closed})",
            decision.view(),
        )
    }
}
