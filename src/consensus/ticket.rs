//! Tickets: a node that has one may join a run for invited members.
//!
//! A ticket is a new key that the run's key has signed, for one member or for several. A node that joins signs its own
//! identity with the ticket's key. So a node that sees this signature cannot use the ticket itself.

use std::num::NonZeroU64;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode, impl_borrow_decode};
use rumormill_base::id::{NodeId, RunId};
use rumormill_base::keys::{Keys, Scheme, Signature};

/// What a ticket names instead of a run if it counts for every run of the key that has signed it.
///
/// The ticket in a run file is of this kind, because users change the file before the start.
pub const ANY_RUN: RunId = RunId([0; 32]);

/// The public part of a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Ticket {
    /// The ticket's own key.
    pub key: NodeId,
    /// How often and how long it counts.
    pub terms: Terms,
    /// The signature of the run's key.
    pub signature: Signature,
}

/// How often and how long a ticket counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    /// Number of members that may join with it.
    pub uses: u16,
    /// When it expires, in seconds since 1970.
    pub expires: Option<NonZeroU64>,
}

impl Terms {
    /// Those of a ticket that never expires.
    pub fn lasting(uses: u16) -> Terms {
        Terms { uses, expires: None }
    }

    /// Whether the ticket has expired at this time, in seconds since 1970.
    pub fn has_expired(self, clock: u64) -> bool {
        self.expires.is_some_and(|expires| expires.get() <= clock)
    }

    /// The bytes that hashes cover.
    pub(crate) fn bytes(self) -> Vec<u8> {
        let expires = self.expires.iter().flat_map(|expires| expires.get().to_le_bytes());
        self.uses.to_le_bytes().into_iter().chain(expires).collect()
    }
}

/// Both are one number. So the terms of a lasting ticket have the bytes that stored tickets have.
impl Encode for Terms {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.expires.map_or(0, NonZeroU64::get) << 16 | u64::from(self.uses)).encode(encoder)
    }
}

impl<Context> Decode<Context> for Terms {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Terms, DecodeError> {
        let both = u64::decode(decoder)?;
        Ok(Terms { uses: both as u16, expires: NonZeroU64::new(both >> 16) })
    }
}

impl_borrow_decode!(Terms);

/// The word of the run's key that a ticket or a member no longer counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Revocation {
    /// The key of the ticket, or the identity of the member.
    pub key: NodeId,
    /// The signature of the run's key.
    pub signature: Signature,
}

impl Revocation {
    /// Revokes a key.
    pub fn new(run: &RunId, run_key: &Keys, key: NodeId) -> Revocation {
        Revocation { key, signature: run_key.sign(&revocation_statement(run, &key)) }
    }

    /// Whether the run's key signed it.
    pub fn is_valid(&self, run: &RunId, scheme: Scheme, run_key: &NodeId) -> bool {
        scheme.verify(run_key, &revocation_statement(run, &self.key), &self.signature)
    }
}

fn revocation_statement(run: &RunId, key: &NodeId) -> [u8; 32] {
    blake3::derive_key("rumormill v20 revocation", &[run.0, key.0].concat())
}

/// A ticket that was used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Invitation {
    /// The ticket.
    pub ticket: Ticket,
    /// The signature of the ticket's key over the identity of the node that joins.
    pub signature: Signature,
}

/// What a node shows before a run that is not open tells it anything. It names no run, because the node may not know that yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Pass {
    /// The ticket.
    pub ticket: Ticket,
    /// The signature of the ticket's key over the identity of the node that shows it.
    signature: Signature,
}

impl Pass {
    /// Whether it is of this run, and was made for this node.
    pub fn is_for(&self, run: &RunId, scheme: Scheme, run_key: &NodeId, bearer: &NodeId) -> bool {
        self.ticket.is_valid(run, scheme, run_key) && self.is_signed_for(scheme, bearer)
    }

    /// Whether the ticket's key has made it for this node. That says nothing about the ticket.
    pub fn is_signed_for(&self, scheme: Scheme, bearer: &NodeId) -> bool {
        scheme.verify(&self.ticket.key, &pass_statement(bearer), &self.signature)
    }

    /// Whether it claims to come from [a member](Guest::of_member), whose id is the ticket's key.
    pub fn is_of_member(&self) -> bool {
        self.ticket.terms.uses == 0
    }
}

fn pass_statement(bearer: &NodeId) -> [u8; 32] {
    blake3::derive_key("rumormill v20 pass", &bearer.0)
}

/// A ticket with its secret key, as the node that joins has it.
#[derive(Clone, Debug)]
pub struct Guest {
    /// The ticket.
    pub ticket: Ticket,
    /// Its key.
    pub keys: Keys,
}

fn ticket_statement(run: &RunId, key: &NodeId, terms: Terms) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("rumormill v3 ticket");
    hasher.update(&run.0).update(&key.0).update(&terms.bytes());
    *hasher.finalize().as_bytes()
}

fn guest_statement(run: &RunId, guest: &NodeId) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("rumormill v3 guest");
    hasher.update(&run.0).update(&guest.0);
    *hasher.finalize().as_bytes()
}

impl Guest {
    /// A new ticket of a run.
    pub fn new(run: &RunId, run_key: &Keys, keys: Keys, terms: Terms) -> Guest {
        let key = keys.id();
        let signature = run_key.sign(&ticket_statement(run, &key, terms));
        Guest { ticket: Ticket { key, terms, signature }, keys }
    }

    /// A member's own key in place of a ticket. It lets the member ask questions under another
    /// identity after its ticket is spent, and lets nobody join.
    pub fn of_member(keys: Keys) -> Guest {
        let signature = Signature([0; 64]);
        Guest { ticket: Ticket { key: keys.id(), terms: Terms::lasting(0), signature }, keys }
    }

    /// The pass of a node that has this ticket.
    pub fn pass(&self, bearer: &NodeId) -> Pass {
        Pass { ticket: self.ticket, signature: self.keys.sign(&pass_statement(bearer)) }
    }

    /// Uses the ticket for a node.
    pub fn invite(&self, run: &RunId, guest: &NodeId) -> Invitation {
        Invitation { ticket: self.ticket, signature: self.keys.sign(&guest_statement(run, guest)) }
    }
}

impl Ticket {
    /// Whether the run's key signed it, for this run or for [`ANY_RUN`].
    pub fn is_valid(&self, run: &RunId, scheme: Scheme, run_key: &NodeId) -> bool {
        [run, &ANY_RUN].into_iter().any(|run| {
            scheme.verify(run_key, &ticket_statement(run, &self.key, self.terms), &self.signature)
        })
    }
}

impl Invitation {
    /// Whether it invites this node.
    pub fn is_for(&self, run: &RunId, scheme: Scheme, run_key: &NodeId, guest: &NodeId) -> bool {
        self.ticket.is_valid(run, scheme, run_key)
            && scheme.verify(&self.ticket.key, &guest_statement(run, guest), &self.signature)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_invites_only_who_holds_its_key() {
        let (run, run_key) = (RunId([3; 32]), Keys::simulated(0));
        let guest = Guest::new(&run, &run_key, Keys::simulated(1), Terms::lasting(2));
        let (friend, other) = (Keys::simulated(2).id(), Keys::simulated(3).id());
        let invitation = guest.invite(&run, &friend);
        let is_for = |invitation: &Invitation, run: &RunId, id| {
            invitation.is_for(run, Scheme::Simulated, &run_key.id(), id)
        };
        assert!(is_for(&invitation, &run, &friend));
        assert!(
            !is_for(&invitation, &run, &other) && !is_for(&invitation, &RunId([4; 32]), &friend)
        );
        let more = Invitation {
            ticket: Ticket { terms: Terms::lasting(9), ..guest.ticket },
            ..invitation
        };
        assert!(!is_for(&more, &run, &friend));
        let forged = Guest::new(&run, &Keys::simulated(9), Keys::simulated(1), Terms::lasting(2));
        assert!(!is_for(&forged.invite(&run, &friend), &run, &friend));
    }

    #[test]
    fn a_ticket_for_any_run_needs_the_runs_key_and_a_members_key_is_no_ticket() {
        let run = RunId([3; 32]);
        let run_key = Keys::simulated(0);
        let friend = Keys::simulated(2).id();
        let invites = |guest: Guest| {
            guest.invite(&run, &friend).is_for(&run, Scheme::Simulated, &run_key.id(), &friend)
        };
        let of_key = |key: &Keys| Guest::new(&ANY_RUN, key, Keys::simulated(1), Terms::lasting(2));
        assert!(invites(of_key(&run_key)));
        assert!(!invites(of_key(&Keys::simulated(9))));
        assert!(!invites(Guest::of_member(Keys::simulated(1))));
    }
}
