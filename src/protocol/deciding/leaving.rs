//! How this node gives up its vote for good.

use super::super::run::Run;
use super::Deciding;
use crate::base::id::{Height, NodeId};
use crate::consensus::block::{Control, ControlKey};

impl Deciding {
    /// Notes that this node wants to give up its vote, and to hand it to this member if one is named.
    pub(in crate::protocol) fn leave(&mut self, to: Option<NodeId>) {
        self.wishes.leaves = Some(to);
    }

    /// Asks to give up this node's vote, while one of these neighbors can take over.
    pub(in crate::protocol) fn wish_to_leave<'a>(
        &mut self,
        run: &Run,
        neighbors: impl Iterator<Item = &'a NodeId>,
    ) {
        let Some(to) = self.wishes.leaves.filter(|_| self.can_leave(run, neighbors)) else {
            return;
        };
        for height in self.open() {
            let key = ControlKey::Leave(run.me);
            let Some(state) = self.heights.get_mut(&height) else { continue };
            if state.certified.is_none() && !state.controls.contains_key(&key) {
                let control = Control::leave(&run.rules.genesis_id, Height(height), &run.keys, to);
                state.controls.insert(key, control);
            }
        }
    }

    /// Whether this node has a vote that it can give up, and one of these neighbors could take over.
    pub(in crate::protocol) fn can_leave<'a>(
        &self,
        run: &Run,
        mut neighbors: impl Iterator<Item = &'a NodeId>,
    ) -> bool {
        let (rule, voters) = (run.rules.manifest.vote_rule(), self.state.voters());
        let takes_over = |id: &NodeId| match rule.lasts {
            true => self.origin(id).is_some(),
            false => self.is_elector(id),
        };
        self.origin(&run.me).is_some_and(|me| voters.may_leave(me, rule))
            && neighbors.any(takes_over)
    }

    /// Whether a node has a vote, or gets one when more senior voters leave.
    fn is_elector(&self, id: &NodeId) -> bool {
        self.origin(id).is_some_and(|origin| self.state.voters().is_elector(origin))
    }

    /// Whether this node decides alone and wants to leave. Then no other node could end the height.
    pub(in crate::protocol) fn ends_height_early<'a>(
        &self,
        run: &Run,
        neighbors: impl Iterator<Item = &'a NodeId>,
    ) -> bool {
        self.wishes.leaves.is_some() && self.decides_alone(run) && self.can_leave(run, neighbors)
    }

    /// Whether this node is the only voter.
    pub(in crate::protocol) fn decides_alone(&self, run: &Run) -> bool {
        self.origin(&run.me).is_some_and(|me| self.state.voters().voting() == [me])
    }

    /// Whether this node has given up its vote and a voter among its neighbors knows this. `None` if it has not given it
    /// up. The neighbors come with their numbers of certified heights.
    pub(in crate::protocol) fn has_left<'a>(
        &self,
        mut neighbors: impl Iterator<Item = (&'a NodeId, u64)>,
    ) -> Option<bool> {
        let left_at = self.wishes.left_at?;
        Some(neighbors.any(|(id, certified)| self.is_elector(id) && certified >= left_at))
    }
}
