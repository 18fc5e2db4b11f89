//! Neighbors that hear every member directly.
//!
//! Gossip passes each commitment and vote on, because a neighbor may have no link to its author.
//! Among a few friends, all have such links, and that traffic would fill much of a slow uplink. So
//! a node with a link to every member says so at each height. Its neighbors then send it their own
//! votes at once, and begin no extra exchange for the news of others. The Poisson clocks go on, and
//! bring whatever was lost or withheld.

use super::state::Neighbors;
use crate::base::id::{NodeId, Origin};
use crate::base::time::Time;
use crate::protocol::deciding::Deciding;
use crate::protocol::message::Frame;
use crate::protocol::output::Output;
use crate::protocol::run::Run;
use crate::protocol::run_state::state::RECENT_HEIGHTS;

impl Neighbors {
    /// Tells the neighbors at each height if this node has a link to every member, and at once if
    /// it no longer has.
    pub(in crate::protocol) fn ask_for_direct_news(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        out: &mut Vec<Output>,
    ) {
        let is_direct = (1..=run.rules.shape.direct_neighbors_max).contains(&self.all.len())
            && !self.is_recalling()
            && self.hears_all_members(run, deciding);
        let height = is_direct.then_some(deciding.certified());
        if self.direct_at == height {
            return;
        }
        self.direct_at = height;
        for peer in Vec::from_iter(self.greeted().map(|(peer, _)| *peer)) {
            self.send_frame(peer, &Frame::Direct { height }, out);
        }
    }

    /// Whether news need no exchange with this neighbor: both ends hear every member, and no frame
    /// was lost between them.
    pub(super) fn needs_no_gossip(&self, peer: &NodeId) -> bool {
        let link = &self.all[peer];
        self.direct_at.is_some_and(|height| link.is_direct(height)) && !link.frames.send_full
    }

    /// Begins the exchanges that direct delivery has spared, for news that it does not carry.
    pub(in crate::protocol) fn gossip_anyway(&mut self, now: Time) {
        if self.direct_at.is_some() {
            self.hurry_all(now);
        }
    }

    /// Notes a new segment. Neighbors may have no link to a member that has been away.
    pub(in crate::protocol) fn note_author(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        author: Origin,
        now: Time,
    ) {
        if self.direct_at.is_some() && !expected_members(run, deciding).contains(&author) {
            self.hurry_all(now);
        }
    }

    /// Whether this node has asked for the news of a height directly.
    pub(in crate::protocol) fn is_direct_at(&self, height: u64) -> bool {
        self.direct_at == Some(height)
    }

    /// Takes a neighbor's [`Frame::Direct`], and sends the votes that this node has cast already.
    pub(in crate::protocol) fn note_direct(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        peer: NodeId,
        height: Option<u64>,
        out: &mut Vec<Output>,
    ) {
        let link = self.link_mut(peer);
        let Some(certified) = height else {
            self.has_news |= link.news.direct_at.take().is_some();
            return;
        };
        // Only an exchange shows whether the neighbor has the same history.
        if link.has_exchanged() && certified >= link.history.certified {
            link.history.certified = certified;
            link.news.direct_at = Some(certified);
            self.send_own_words(run, deciding, peer, out);
        }
    }

    /// Notes that a neighbor has sent a segment of its own.
    pub(in crate::protocol) fn note_own_segment(&mut self, peer: NodeId, height: u64) {
        let last = &mut self.link_mut(peer).news.own_segment_at;
        *last = Some(height).max(*last);
    }

    /// Whether a neighbor has worked lately, but only others have brought its segments.
    fn withholds(&self, deciding: &Deciding, member: Origin, id: &NodeId) -> bool {
        let first = deciding.certified().saturating_sub(RECENT_HEIGHTS as u64);
        let has_sent = self.all[id].news.own_segment_at.is_some_and(|height| height >= first);
        deciding.state().has_worked_lately(member) && !has_sent
    }

    fn hears_all_members(&self, run: &Run, deciding: &Deciding) -> bool {
        let state = deciding.state();
        let is_heard = |origin: Origin| {
            let id = state.roster().id(origin);
            id.is_some_and(|id| {
                *id == run.me || (self.has_exchanged(id) && !self.withholds(deciding, origin, id))
            })
        };
        let Some(ledger) = deciding.ledger(deciding.certified()) else { return false };
        let origins = (0..ledger.roster_len() as u16).map(Origin);
        let signers = origins.filter(|origin| ledger.len_of(*origin) > 0);
        expected_members(run, deciding).into_iter().chain(signers).all(is_heard)
    }
}

/// The members of which news are expected at the lowest open height.
fn expected_members(run: &Run, deciding: &Deciding) -> Vec<Origin> {
    let mut members = deciding.state().active(&run.rules.manifest);
    members.extend(deciding.state().voters().voting());
    members
}
