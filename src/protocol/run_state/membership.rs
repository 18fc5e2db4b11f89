//! Who may join, and who decides. A *stranger* is a node that joins without an invitation.

use super::state::RunState;
use crate::base::id::{Height, NodeId, Origin};
use crate::base::sample::KeyedRng;
use crate::consensus::block::{
    CONTROLS_MAX, Control, ControlKey, Electorate, Proposal, voters_digest,
};
use crate::consensus::roster::ROSTER_LEN_MAX;
use crate::consensus::ticket::{Invitation, Revocation};
use crate::consensus::voters::{News, Voters, quorum};
use crate::protocol::rules::Rules;

/// Each height admits one stranger, and one more per this number of working members. Invented members would leave their
/// slots empty, so there is a limit.
const WORKERS_PER_STRANGER: usize = 16;

/// Up to this number of members, those that are away keep their places.
const KEPT_MEMBERS: usize = 32;

/// Up to this number of members, excluded ones keep their places. So they cannot simply join again.
const KEPT_EXCLUDED: usize = ROSTER_LEN_MAX / 4;

/// This number of a height's first leaders take turns by seniority, and the later ones are drawn at
/// random. Machines of one site are neighbors in seniority, and they fail together.
const LEADERS_IN_TURN: usize = 2;

impl Rules {
    /// Whether a request is signed by its node, and fits the run's admission. This does not check whether the ticket is
    /// used up, or whether the node is a member already.
    pub(in crate::protocol) fn is_wish(&self, height: u64, control: &Control) -> bool {
        let (manifest, run) = (&self.manifest, &self.ticket_id);
        let is_signed = || control.is_signed(&self.genesis_id, Height(height), self.scheme);
        match control {
            Control::Revoke(revocation) => {
                manifest.key.is_some_and(|key| revocation.is_valid(run, self.scheme, &key))
            }
            Control::Leave { .. } | Control::Hand { .. } => is_signed(),
            Control::Join { id, invitation, .. } => {
                let is_for = |invitation: &Invitation| {
                    manifest.key.is_some_and(|key| invitation.is_for(run, self.scheme, &key, id))
                };
                let is_admitted = match invitation {
                    Some(invitation) => is_for(invitation),
                    None => manifest.needs_no_ticket_of(id),
                };
                is_signed() && !manifest.is_closed() && is_admitted
            }
        }
    }
}

impl RunState {
    /// The places for new members. No height looks back at the records of their earlier members, or at audits of these.
    fn free_places(&self, rules: &Rules) -> impl Iterator<Item = Origin> + '_ {
        self.roster.free_places(Height(self.certified.saturating_sub(rules.remembered() + 2)))
    }

    /// The nodes that join by a proposal, with their places.
    pub(super) fn newcomers<'a>(
        &self,
        rules: &Rules,
        proposal: &'a Proposal,
    ) -> Vec<(Origin, &'a NodeId, Option<&'a Invitation>)> {
        let joining = proposal.controls.iter().filter_map(|control| match control {
            Control::Join { id, invitation, .. } if self.roster.origin(id).is_none() => {
                Some((id, invitation.as_ref()))
            }
            _ => None,
        });
        // A node that the same proposal removes gets no place.
        let is_revoked =
            |id| proposal.controls.iter().any(|control| control.key() == ControlKey::Revoke(id));
        joining
            .filter(|(id, _)| !is_revoked(**id))
            .zip(self.free_places(rules))
            .map(|((id, invitation), place)| (place, id, invitation))
            .collect()
    }

    /// The members that lose their places now. They have measured nothing in the remembered heights. They are no founders,
    /// and have no claim to a vote.
    pub(super) fn departed(&self, rules: &Rules) -> Vec<Origin> {
        let members = self.roster.members();
        if !rules.manifest.ruleset().reused_places || members <= KEPT_MEMBERS {
            return Vec::new();
        }
        let joined_long_ago = 1..self.certified.saturating_sub(rules.remembered());
        let has_left = |origin: &Origin| {
            self.roster.from(*origin).is_some_and(|from| joined_long_ago.contains(&from.0))
                && self
                    .outcomes
                    .iter()
                    .all(|outcome| outcome.present.get(origin.index()) == Some(&false))
                && !self.voters.is_candidate(*origin)
                && !self.voters.is_elector(*origin)
                && (members > KEPT_EXCLUDED || !self.is_excluded(*origin, self.certified + 1))
        };
        self.roster.ids().map(|(origin, _)| origin).filter(has_left).collect()
    }

    /// The members that a proposal removes.
    pub(super) fn removed<'a>(
        &'a self,
        proposal: &'a Proposal,
    ) -> impl Iterator<Item = Origin> + 'a {
        proposal.controls.iter().filter_map(|control| match control {
            Control::Revoke(revocation) => self.roster.origin(&revocation.key),
            _ => None,
        })
    }

    /// The requests that the next height can grant, sorted by key. `clock` is that of its proposal.
    pub(in crate::protocol) fn admissible(
        &self,
        rules: &Rules,
        mut wishes: Vec<Control>,
        clock: u64,
    ) -> Vec<Control> {
        // Invited members first, if there are too many.
        let is_stranger =
            |control: &Control| matches!(control, Control::Join { invitation: None, .. });
        wishes.sort_by_key(|wish| (is_stranger(wish), wish.key()));
        let (mut tickets, mut strangers) = (self.voters.tickets().clone(), 0);
        let workers =
            self.last().map_or(0, |outcome| outcome.present.iter().filter(|is| **is).count());
        let strangers_max = 1 + workers / WORKERS_PER_STRANGER;
        let mut room = self.free_places(rules).count();
        // One vote changes at a time, and the last one stays. A removal comes first, or a voter could put it off with wishes of its own.
        let can_go = |origin: Origin| {
            self.voters.is_elector(origin)
                && self.voters.may_leave(origin)
                && self.voters.voting() != [origin]
        };
        let removed = wishes.iter().find_map(|wish| match wish {
            Control::Revoke(Revocation { key, .. }) => {
                self.roster.origin(key).filter(|origin| can_go(*origin))
            }
            _ => None,
        });
        wishes.retain(|wish| match wish {
            Control::Revoke(Revocation { key, .. }) => match self.roster.origin(key) {
                Some(origin) if self.voters.is_elector(origin) => removed == Some(origin),
                _ => !self.voters.is_revoked(key),
            },
            Control::Leave { .. } | Control::Hand { .. } if removed.is_some() => false,
            Control::Leave { id, .. } => {
                self.roster.origin(id).is_some_and(|origin| self.voters.may_leave(origin))
            }
            Control::Hand { id, to, .. } if id == to => {
                self.roster.origin(id).is_some_and(|origin| self.voters.may_withdraw(origin))
            }
            Control::Hand { id, to, .. } => {
                let is_elector =
                    |id| self.roster.origin(id).map(|origin| self.voters.is_elector(origin));
                (is_elector(id), is_elector(to)) == (Some(true), Some(false))
            }
            Control::Join { id, .. }
                if self.roster.origin(id).is_some() || self.voters.is_revoked(id) =>
            {
                false
            }
            Control::Join { invitation: Some(invitation), .. } => {
                let used = tickets.entry(invitation.ticket.key).or_insert(0);
                let terms = invitation.ticket.terms;
                let is_left = *used < terms.uses
                    && room > 0
                    && !terms.has_expired(clock.max(self.voters.clock()));
                *used += u16::from(is_left);
                room -= usize::from(is_left);
                is_left
            }
            Control::Join { invitation: None, .. } => {
                // Half of the places are kept for invited members.
                let is_left = strangers < strangers_max && room > ROSTER_LEN_MAX / 2;
                strangers += usize::from(is_left);
                room -= usize::from(is_left);
                is_left
            }
        });
        wishes.truncate(CONTROLS_MAX);
        wishes.sort_by_key(Control::key);
        wishes
    }

    /// Whether a proposal of the next height changes members and voters as the rules demand.
    pub(in crate::protocol) fn is_lawful(&self, rules: &Rules, proposal: &Proposal) -> bool {
        proposal.controls.iter().all(|control| rules.is_wish(self.certified, control))
            && self.admissible(rules, proposal.controls.clone(), proposal.clock)
                == proposal.controls
            && self.voters_digest_after(rules, proposal) == proposal.voters
    }

    /// The digest of the voters after a proposal.
    pub(in crate::protocol) fn voters_digest_after(
        &self,
        rules: &Rules,
        proposal: &Proposal,
    ) -> [u8; 32] {
        voters_digest(&self.names_of(&self.voters_after(rules, proposal)))
    }

    /// The voters after the next height, if this proposal is decided.
    pub(super) fn voters_after(&self, rules: &Rules, proposal: &Proposal) -> Voters {
        let mut voters = self.voters.clone();
        let (mut invited, mut left, mut handed) = (Vec::new(), Vec::new(), Vec::new());
        for (place, _, invitation) in self.newcomers(rules, proposal) {
            if let Some(invitation) = invitation {
                voters.use_ticket(invitation.ticket.key);
                invited.push(place);
            }
        }
        for control in &proposal.controls {
            match control {
                Control::Join { .. } => {}
                Control::Revoke(revocation) => voters.revoke(revocation.key),
                Control::Leave { id, .. } => left.extend(self.roster.origin(id)),
                Control::Hand { id, to, .. } => {
                    handed.extend(self.roster.origin(id).zip(self.roster.origin(to)));
                }
            }
        }
        left.extend(self.removed(proposal));
        let records = proposal.lens.iter().enumerate().filter(|(_, len)| **len > 0);
        let worked: Vec<Origin> = records.map(|(index, _)| Origin(index as u16)).collect();
        let rule = rules.manifest.vote_rule();
        let failed =
            self.failed_audits.keys().filter(|origin| rule.lasts && !invited.contains(origin));
        let convicted: Vec<Origin> = proposal.equivocators.iter().chain(failed).copied().collect();
        let news = News {
            clock: proposal.clock,
            worked: &worked,
            invited: &invited,
            left: &left,
            handed: &handed,
            convicted: &convicted,
        };
        voters.advance(&news, rule);
        voters
    }

    /// Voters with their identities, by seniority.
    fn names_of(&self, voters: &Voters) -> Vec<(u16, NodeId)> {
        let named = |origin: &Origin| Some((origin.0, *self.roster.id(*origin)?));
        voters.voting().iter().filter_map(named).collect()
    }

    /// The present voters with their identities, by seniority.
    pub(in crate::protocol) fn voting(&self) -> Vec<(u16, NodeId)> {
        self.names_of(&self.voters)
    }

    /// The voters that decide on the next height, in the order in which they lead.
    pub(in crate::protocol) fn electorate(&self, rules: &Rules) -> Electorate {
        let all = self.voters.voting().iter().copied();
        let worked = |origin: &Origin| self.was_present(*origin);
        // Absent voters lead last. So a view is lost to them only if others fail, too.
        let (mut voters, absent): (Vec<Origin>, Vec<Origin>) = all.partition(worked);
        let turn = self.certified as usize % voters.len().max(1);
        voters.rotate_left(turn);
        let later = voters.split_off(LEADERS_IN_TURN.min(voters.len()));
        // Neither a block nor a digest enters the draw, so no leader can choose its successors.
        let mut rng = KeyedRng::from_seed("rumormill v26 leaders", self.certified, 0);
        let drawn = rng.permutation(later.len() as u32);
        voters.extend(drawn.into_iter().map(|place| later[place as usize]));
        voters.extend(absent);
        let quorum = quorum(voters.len(), rules.manifest.faulty_of(voters.len()));
        Electorate { voters, quorum }
    }
}
