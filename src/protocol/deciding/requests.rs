//! What this node asks of the voters: to join, to give up its vote, or to revoke tickets and members.

use super::chain::Chain;
use super::heights::Heights;
use crate::base::id::{Height, NodeId};
use crate::consensus::block::{Control, ControlKey};
use crate::consensus::ticket::Revocation;
use crate::protocol::run::Run;

/// What this node itself has asked for.
#[derive(Debug, Default)]
pub(in crate::protocol) struct Requests {
    /// The last height in which it asked to become a member.
    join_asked: Option<u64>,
    /// Whether it wants to give up its vote, and the member that is to get it.
    leaves: Option<Option<NodeId>>,
    /// Number of certified heights after which it had given up its vote.
    left_at: Option<u64>,
    /// The revocations of its user that are not certified yet.
    revocations: Vec<Revocation>,
}

impl Requests {
    /// Notes the revocations that this node asks for, until they are certified.
    pub(in crate::protocol) fn revoke(&mut self, revocations: Vec<Revocation>) {
        self.revocations = revocations;
    }

    /// The revocations that are not certified yet.
    pub(super) fn revocations(&mut self, chain: &Chain) -> Vec<Revocation> {
        self.revocations.retain(|revocation| !chain.state().voters().is_revoked(&revocation.key));
        self.revocations.clone()
    }

    /// Notes that this node wants to give up its vote, and to hand it to this member if one is named.
    pub(in crate::protocol) fn leave(&mut self, to: Option<NodeId>) {
        // It may have left before, and have got its vote back since.
        (self.leaves, self.left_at) = (Some(to), None);
    }

    /// Whether this node waits to give up its vote.
    pub(in crate::protocol) fn is_leaving(&self) -> bool {
        self.leaves.is_some()
    }

    /// Whether this node hands its vote to itself, so that it rests.
    pub(in crate::protocol) fn withdraws(&self, run: &Run) -> bool {
        self.leaves == Some(Some(run.me))
    }

    /// Asks to give up this node's vote in the open heights, if it wants to.
    pub(super) fn ask_to_leave(&self, run: &Run, chain: &Chain, heights: &mut Heights) {
        let Some(to) = self.leaves else { return };
        for height in chain.open() {
            let Some(open) = heights.get_mut(height) else { continue };
            let signed = || Control::leave(&run.rules.genesis_id, Height(height), &run.keys, to);
            open.controls.entry(ControlKey::Leave(run.me)).or_insert_with(signed);
        }
    }

    /// Notes that this node has no vote any more after this number of certified heights.
    pub(super) fn note_left(&mut self, certified: u64) {
        (self.leaves, self.left_at) = (None, Some(certified));
    }

    /// Whether this node has given up its vote and a voter among its neighbors knows this. `None` if it has not given it
    /// up. The neighbors come with their numbers of certified heights.
    pub(in crate::protocol) fn has_left<'a>(
        &self,
        chain: &Chain,
        mut neighbors: impl Iterator<Item = (&'a NodeId, u64)>,
    ) -> Option<bool> {
        let left_at = self.left_at?;
        Some(neighbors.any(|(id, certified)| chain.is_elector(id) && certified >= left_at))
    }

    /// Asks to become a member, in the next height that is not being decided on yet.
    pub(super) fn ask_to_join(&mut self, run: &Run, chain: &Chain, heights: &mut Heights) {
        let rules = &run.rules;
        let height = chain.certified() + 1;
        let is_member = chain.origin(&run.me).is_some();
        let may_ask = !rules.manifest.is_closed() && !run.follows;
        if is_member || !may_ask || self.join_asked.is_some_and(|asked| asked >= height) {
            return;
        }
        // A node that needs no ticket joins without a spent one, and gets no vote.
        let guest = run.config.guest.as_ref().filter(|guest| {
            let used = chain.state().voters().tickets().get(&guest.ticket.key);
            let terms = guest.ticket.terms;
            let clock = run.config.unix_s.max(chain.state().voters().clock());
            !rules.manifest.needs_no_ticket_of(&run.me)
                || (used < Some(&terms.uses) && !terms.has_expired(clock))
        });
        let invitation = guest.map(|guest| guest.invite(&rules.ticket_id, &run.me));
        let control = Control::join(&rules.genesis_id, Height(height), &run.keys, invitation);
        if let Some(state) = heights.get_mut(height) {
            state.controls.insert(control.key(), control);
            self.join_asked = Some(height);
        }
    }
}
