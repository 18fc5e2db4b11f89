//! How this node joins, and the requests of others that it passes on.

use super::super::run::Run;
use super::Deciding;
use crate::base::id::{Height, NodeId};
use crate::consensus::block::{CONTROLS_MAX, Control, ControlKey};
use crate::consensus::ticket::Revocation;
use crate::run::manifest::Admission;

/// Maximum number of strangers' requests that a neighbor can pass on in a height, besides its own.
pub(in crate::protocol) const STRANGERS_PASSED: usize = 2;

/// What this node itself has asked for.
#[derive(Debug, Default)]
pub(super) struct MembershipRequests {
    /// The last height in which it asked to become a member.
    join_asked: Option<u64>,
    /// Whether it wants to give up its vote, and the member that is to get it.
    pub(super) leaves: Option<Option<NodeId>>,
    /// Number of certified heights after which it had given up its vote.
    pub(super) left_at: Option<u64>,
    /// The revocations of its user that are not certified yet.
    revocations: Vec<Revocation>,
}

impl MembershipRequests {
    /// Notes that this node has no vote any more after this number of certified heights.
    pub(super) fn note_left(&mut self, certified: u64) {
        (self.leaves, self.left_at) = (None, Some(certified));
    }
}

impl Deciding {
    /// Takes a control record of an open height. Returns `false` if it is forged.
    pub(in crate::protocol) fn take_control(
        &mut self,
        run: &Run,
        height: u64,
        control: Control,
    ) -> bool {
        let Some(state) = self.heights.get_mut(&height) else { return true };
        let is_known = state.controls.contains_key(&control.key());
        let is_stranger =
            |control: &Control| matches!(control, Control::Join { invitation: None, .. });
        // An invited node takes the place of a stranger.
        let has_room = state.controls.len() < CONTROLS_MAX
            || (!is_stranger(&control) && state.controls.values().any(is_stranger));
        let (roster, voters) = (self.state.roster(), self.state.voters());
        let says_something = match &control {
            Control::Leave { id, .. } | Control::Hand { id, .. } => {
                roster.origin(id).is_some_and(|origin| voters.is_elector(origin))
            }
            Control::Join { id, .. } => roster.origin(id).is_none() && !voters.is_revoked(id),
            Control::Revoke(revocation) => !voters.is_revoked(&revocation.key),
        };
        if is_known || !has_room || !says_something || state.certified.is_some() {
            return true;
        }
        // Signatures of the request, of the ticket, and of the ticket's use.
        self.stats.signatures += 3;
        if !run.rules.is_wish(height, &control) {
            return false;
        }
        if state.controls.len() >= CONTROLS_MAX {
            let stranger = state.controls.iter().find(|(_, control)| is_stranger(control));
            if let Some(key) = stranger.map(|(key, _)| *key) {
                state.controls.remove(&key);
            }
        }
        state.controls.insert(control.key(), control);
        true
    }

    /// Notes the revocations that this node asks for, until they are certified.
    pub(in crate::protocol) fn revoke(&mut self, revocations: Vec<Revocation>) {
        self.wishes.revocations = revocations;
    }

    /// Asks for this node's revocations in the open heights.
    pub(in crate::protocol) fn wish_to_revoke(&mut self, run: &Run) {
        let voters = self.state.voters();
        self.wishes.revocations.retain(|revocation| !voters.is_revoked(&revocation.key));
        for revocation in self.wishes.revocations.clone() {
            for height in self.open() {
                self.take_control(run, height, Control::Revoke(revocation));
            }
        }
    }

    /// Whether this node or another one waits to give up its vote.
    pub(in crate::protocol) fn has_leaving_voter(&self) -> bool {
        let mut wishes = self.open().filter_map(|height| self.controls(height)).flatten();
        self.wishes.leaves.is_some() || wishes.any(|(key, _)| matches!(key, ControlKey::Leave(_)))
    }

    /// Whether a node has asked to join, or is a member only from a later height on.
    pub(in crate::protocol) fn has_newcomer(&self) -> bool {
        let mut wishes = self.open().filter_map(|height| self.controls(height)).flatten();
        let (roster, now) = (self.state.roster(), Some(Height(self.certified())));
        wishes.any(|(_, control)| matches!(control, Control::Join { .. }))
            || roster.ids().any(|(origin, _)| roster.from(origin) > now)
    }

    /// Asks to become a member, in the next height that is not being decided on yet.
    pub(in crate::protocol) fn wish_to_join(&mut self, run: &Run) {
        let rules = &run.rules;
        let height = self.certified() + 1;
        let is_member = self.origin(&run.me).is_some();
        let may_ask =
            rules.manifest.admission != Admission::Closed && self.is_started() && !run.follows;
        if is_member || !may_ask || self.wishes.join_asked.is_some_and(|asked| asked >= height) {
            return;
        }
        // An open run takes a node with a spent ticket as a stranger.
        let guest = run.config.guest.as_ref().filter(|guest| {
            let used = self.state.voters().tickets().get(&guest.ticket.key);
            let terms = guest.ticket.terms;
            let clock = run.config.unix_s.max(self.state.voters().clock());
            rules.manifest.admission != Admission::Open
                || (used < Some(&terms.uses) && !terms.has_expired(clock))
        });
        let invitation = guest.map(|guest| guest.invite(&rules.ticket_id, &run.me));
        let control = Control::join(&rules.genesis_id, Height(height), &run.keys, invitation);
        if let Some(state) = self.heights.get_mut(&height) {
            state.controls.insert(control.key(), control);
            self.wishes.join_asked = Some(height);
        }
    }
}
