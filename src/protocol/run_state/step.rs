//! The first state of a run, and the step from each state to the next.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::state::RunState;
use crate::base::digest::ChainDigest;
use crate::base::id::{Height, NodeId, Origin};
use crate::consensus::block::Proposal;
use crate::consensus::genesis::Founding;
use crate::consensus::roster::Roster;
use crate::consensus::voters::Voters;
use crate::protocol::agreed::height::{Conclusion, Exclusions};
use crate::protocol::rules::Rules;

/// The run after one more height.
#[derive(Clone, Debug)]
pub(in crate::protocol) struct NextState {
    pub(in crate::protocol) state: Arc<RunState>,
    pub(in crate::protocol) exclusions: Exclusions,
    /// See [`StoredHeight::verdict`](crate::protocol::StoredHeight::verdict).
    pub(in crate::protocol) verdict: Arc<[u8]>,
}

impl RunState {
    /// The state at the start of a run.
    pub(in crate::protocol) fn first(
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
    pub(in crate::protocol) fn next(
        &self,
        rules: &Rules,
        block: &Proposal,
        concluded: &Conclusion,
    ) -> RunState {
        let (mut next, mut outcome) = (self.clone(), concluded.outcome.clone());
        let effective = self.certified + 2;
        next.certified += 1;
        next.chains.push_back(self.chain().next(&block.digest(), &concluded.update));
        next.decisions.push_back(Arc::clone(&concluded.decision));
        next.failed_audits
            .extend(concluded.exclusions.iter().map(|(origin, _)| (*origin, effective)));
        next.voters = self.voters_after(rules, block);
        for (place, id, _) in self.newcomers(rules, block) {
            Arc::make_mut(&mut next.roster).seat(*id, place, Height(effective));
            next.equivocators.remove(&place);
            next.failed_audits.remove(&place);
            outcome.forget(place);
        }
        next.drop_large_parts();
        next.outcomes.push_back(Arc::new(outcome));
        for origin in self.removed(block).chain(next.departed(rules)) {
            Arc::make_mut(&mut next.roster).retire(origin, Height(effective));
        }
        next.forget(rules);
        next
    }

    /// The same state, in which these members contradicted themselves at the height that is being certified. Then their
    /// records no longer count.
    pub(in crate::protocol) fn without(&self, equivocators: &[Origin]) -> RunState {
        let mut next = self.clone();
        for origin in equivocators {
            next.equivocators.entry(*origin).or_insert(self.certified);
        }
        next
    }

    /// Drops what only the next height needs from the last outcome, such as the members' momenta.
    pub(super) fn drop_large_parts(&mut self) {
        if let Some(last) = self.outcomes.back_mut().filter(|last| last.has_large_parts()) {
            Arc::make_mut(last).drop_large_parts();
        }
    }

    /// Drops what neither later heights nor a snapshot need.
    fn forget(&mut self, rules: &Rules) {
        let back = rules.looked_back() as usize;
        while self.chains.len() > back + 1 {
            self.chains.pop_front();
        }
        while self.decisions.len() > back.max(rules.revocable() as usize) {
            self.decisions.pop_front();
        }
        while self.outcomes.len() > rules.remembered() as usize {
            self.outcomes.pop_front();
        }
    }
}
