//! How the state is restored from this node's log.

use std::sync::Arc;

use super::super::run::Run;
use super::super::run_state::Snapshot;
use super::super::{Offence, Rules};
use super::Deciding;
use crate::base::id::Origin;
use crate::base::time::Time;
use crate::consensus::block::Proposal;
use crate::consensus::genesis::Founding;
use crate::consensus::header::Header;
use crate::consensus::ledger::{Evidence, Segment, StoredSegment};
use crate::consensus::simplex::Ballot;
use crate::protocol::deciding::state_sync::StateSync;

impl Deciding {
    /// Begins with a snapshot, before anything else is restored.
    pub(in crate::protocol) fn build_on(
        &mut self,
        rules: &mut Rules,
        snapshot: Snapshot,
        handovers: Vec<Header>,
    ) -> Result<(), Offence> {
        let refused = |problem: &str| Offence::FalseHistory(format!("a snapshot: {problem}"));
        if self.certified() > 0 {
            return Err(refused("it is not at the beginning"));
        }
        snapshot.check(rules).map_err(refused)?;
        let Snapshot { state, heights } = snapshot;
        if let Some(founding) = state.founding() {
            rules.genesis_id = Founding::id(&rules.id, &founding.founders);
        }
        self.gathering = None;
        self.built_on = state.certified();
        self.state = Arc::new(state);
        self.state_sync = StateSync::after(handovers);
        self.past_blobs = self.state.revocable_blobs(rules).collect();
        self.heights.clear();
        self.take_past(rules, &heights).map_err(|problem| refused(&problem))?;
        self.open_heights(rules);
        Ok(())
    }

    /// Remembers a proposal that this node voted for.
    pub(in crate::protocol) fn restore_backed(
        &mut self,
        height: u64,
        set: Arc<Proposal>,
        segments: Vec<(Origin, Arc<StoredSegment>)>,
        evidence: Vec<Evidence>,
    ) -> Result<(), Offence> {
        let Some(state) = self.heights.get_mut(&height) else { return Ok(()) };
        let Some(decision) =
            state.agreement.decision.as_mut().filter(|_| state.certified.is_none())
        else {
            return Ok(());
        };
        if segments.iter().any(|(_, stored)| !stored.segment().fits(state.settings.limits)) {
            let problem = format!("a segment of height {height} that was voted for is malformed");
            return Err(Offence::InvalidStatement(problem));
        }
        for (origin, segment) in segments {
            if origin.index() < state.ledger.roster_len() {
                state.ledger.set_certified(origin, Some(segment.segment().clone()));
            }
        }
        for evidence in evidence {
            state.ledger.restore_evidence(evidence);
        }
        if set.is_held(&state.ledger) && set.fits(&state.ledger) {
            let digest = set.digest();
            state.agreement.backed.insert(digest, state.ledger.clone());
            decision.learn(digest, set);
        }
        Ok(())
    }

    /// Remembers a ballot of this node.
    pub(in crate::protocol) fn restore_said(&mut self, run: &Run, height: u64, ballot: Ballot) {
        let me = self.origin(&run.me);
        let state = self.heights.get_mut(&height).filter(|state| state.certified.is_none());
        if let (Some(me), Some(state)) = (me, state)
            && let Some(decision) = &mut state.agreement.decision
        {
            decision.remember(ballot.view, &ballot.kind);
            decision.hear(me, ballot);
            state.complete_at = Some(Time::ZERO);
        }
    }

    /// Remembers ballots of other voters.
    pub(in crate::protocol) fn restore_heard(
        &mut self,
        height: u64,
        ballots: Vec<(Origin, Ballot)>,
    ) {
        let state = self.heights.get_mut(&height).filter(|state| state.certified.is_none());
        if let Some(decision) = state.and_then(|state| state.agreement.decision.as_mut()) {
            for (voter, ballot) in ballots {
                decision.hear(voter, ballot);
            }
        }
    }

    /// Remembers a signed segment of this node. Returns `false` if it does not continue the one before.
    pub(in crate::protocol) fn restore_own(
        &mut self,
        run: &Run,
        height: u64,
        segment: &Segment,
    ) -> bool {
        let me = self.origin(&run.me);
        let Some(state) = self.heights.get_mut(&height) else { return false };
        let Some(origin) = me.filter(|origin| origin.index() < state.settings.roster_len) else {
            return false;
        };
        if state.certified.is_some() || !segment.fits(state.settings.limits) {
            return false;
        }
        // This program never writes a segment that contradicts an earlier one. In such a log, the first one counts.
        let grows =
            |held: &Segment| !held.contradicts(segment) && held.bytes.len() <= segment.bytes.len();
        if !state.ledger.segment(origin).is_none_or(grows) {
            return false;
        }
        state.ledger.set_own(origin, segment.clone());
        true
    }
}
