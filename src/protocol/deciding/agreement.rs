//! The decision on one height, as this node has heard it and spoken in it. Its rules are in [`crate::consensus::simplex`].

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::id::Origin;
use crate::base::time::Time;
use crate::consensus::block::{Electorate, Proposal, ProposalDigest};
use crate::consensus::ledger::Ledger;
use crate::consensus::simplex::{Ballot, Broadcast, Decision, Heard, View};
use crate::protocol::output::{Entry, Output};

/// Maximum number of proposals that are kept before a vote for them is known.
const UNNAMED_MAX: usize = 8;

/// The decision on which records of a height count.
#[derive(Clone, Debug, Default)]
pub(in crate::protocol) struct Agreement {
    /// It begins when all heights before this one are certified.
    decision: Option<Decision<Arc<Proposal>>>,
    /// Number of things that were said in it and are in the log.
    logged: usize,
    /// When its present view began.
    view_since: Option<(View, Time)>,
    /// The records of the proposals that this node voted for.
    backed: BTreeMap<ProposalDigest, Ledger>,
    /// A proposal that counts other records than this node holds, so an origin has contradicted itself. With it is the version of the
    /// ledger when this was found.
    disputed: Option<(ProposalDigest, usize)>,
    /// This node has signed ballots that it does not remember. So it signs no more ballots.
    pub(super) is_mute: bool,
    /// The decision came as history.
    pub(super) is_adopted: bool,
}

impl Agreement {
    /// A decision that came as history, with its records. Their segments have no signatures, so neighbors must not get them yet.
    pub(super) fn adopted(
        decision: Decision<Arc<Proposal>>,
        digest: ProposalDigest,
        ledger: Ledger,
    ) -> Agreement {
        let (decision, backed) = (Some(decision), [(digest, ledger)].into());
        Agreement { decision, backed, is_mute: true, is_adopted: true, ..Agreement::default() }
    }

    /// Begins the decision, unless it has begun.
    pub(super) fn begin(&mut self, Electorate { voters, quorum }: Electorate) {
        self.decision.get_or_insert_with(|| Decision::new(voters, quorum));
    }

    /// Drops the records of all proposals, once the height is certified.
    pub(super) fn end(&mut self) {
        self.backed.clear();
    }

    pub(in crate::protocol) fn decision(&self) -> Option<&Decision<Arc<Proposal>>> {
        self.decision.as_ref()
    }

    /// The decided block, and a ledger with its records: the `held` one, or that of this node's vote.
    pub(super) fn decided<'a>(
        &'a self,
        held: &'a Ledger,
    ) -> Option<(&'a Arc<Proposal>, &'a Ledger)> {
        let (_, digest) = self.decision()?.decided()?;
        let block = self.decision()?.value(&digest)?;
        // Evidence that came since may have removed records that the block counts.
        let held = || (block.is_held(held) && block.fits(held)).then_some(held);
        Some((block, self.backed.get(&digest).or_else(held)?))
    }

    /// The records of the proposals that this node voted for.
    pub(super) fn backed(&self) -> impl Iterator<Item = &Ledger> {
        self.backed.values()
    }

    /// Keeps a proposal and its records, before this node votes for it.
    pub(super) fn back(&mut self, digest: ProposalDigest, proposal: Arc<Proposal>, ledger: Ledger) {
        if let Some(decision) = &mut self.decision {
            self.backed.insert(digest, ledger);
            decision.learn(digest, proposal);
        }
    }

    /// Takes a proposal that ballots may name. Returns its place in the decision, if it is kept.
    pub(super) fn learn(&mut self, proposal: Arc<Proposal>) -> Option<usize> {
        let (decision, digest) = (self.decision.as_mut()?, proposal.digest());
        (decision.is_named(&digest) || decision.values() < UNNAMED_MAX)
            .then(|| decision.learn(digest, proposal))
    }

    /// The proposal with this digest, if the ledger holds exactly its records and it `is_lawful`.
    pub(super) fn check(
        &mut self,
        digest: ProposalDigest,
        ledger: &Ledger,
        is_lawful: impl FnOnce(&Proposal) -> bool,
    ) -> Option<Arc<Proposal>> {
        let proposal = Arc::clone(self.decision()?.value(&digest)?);
        let disputed = Some((digest, ledger.version()));
        if !proposal.is_held(ledger) || self.disputed == disputed || !is_lawful(&proposal) {
            return None;
        }
        if !proposal.fits(ledger) {
            self.disputed = disputed;
            return None;
        }
        Some(proposal)
    }

    /// The proposal that counts other records than this node holds.
    pub(in crate::protocol) fn disputed(&self) -> Option<&Proposal> {
        self.decision()?.value(&self.disputed?.0).map(Arc::as_ref)
    }

    /// Counts a voter's ballot, whose signature is checked.
    pub(super) fn hear(&mut self, voter: Origin, ballot: Ballot) -> Option<Heard> {
        Some(self.decision.as_mut()?.hear(voter, ballot))
    }

    /// Counts a ballot of this node. Returns `false` if no decision is under way.
    pub(super) fn remember(&mut self, me: Origin, ballot: Ballot) -> bool {
        let Some(decision) = &mut self.decision else { return false };
        decision.remember(ballot.view, &ballot.kind);
        decision.hear(me, ballot);
        true
    }

    /// Logs a new ballot of this node, after those of others from which it follows, and counts it.
    pub(super) fn cast(&mut self, height: u64, me: Origin, ballot: Ballot, out: &mut Vec<Output>) {
        let said = self.decision.as_ref().expect("a decision is under way").said();
        let heard = |said: &Broadcast| match said {
            Broadcast::Ballot(voter, ballot) if *voter != me => Some((*voter, *ballot)),
            _ => None,
        };
        let ballots: Vec<_> = said[self.logged..].iter().filter_map(heard).collect();
        self.logged = said.len();
        if !ballots.is_empty() {
            out.push(Output::Record(Entry::Heard { height, ballots }));
        }
        out.push(Output::Record(Entry::Broadcast { height, ballot }));
        self.remember(me, ballot);
    }

    /// Notes the time, if a new view has begun.
    pub(super) fn time_view(&mut self, now: Time) {
        let view = self.decision().map(Decision::view);
        if self.view_since.map(|(timed, _)| timed) != view {
            self.view_since = view.map(|view| (view, now));
        }
    }

    /// Gives the leader of the present view its whole time again.
    pub(super) fn restart_view_clock(&mut self) {
        self.view_since = None;
    }

    /// The present view, and since when this node waits for it.
    pub(super) fn view_began(&self, complete_at: Option<Time>) -> Option<(View, Time)> {
        match self.decision()?.view() {
            // The leader of the first view can only be late once the height is complete and the one before is decided.
            1 => Some((1, complete_at?.max(self.view_since?.1))),
            view => self.view_since.filter(|(timed, _)| *timed == view),
        }
    }
}
