//! Heights: which records count.
//!
//! `E` rounds form a height. Its [`Proposal`] says which prefix of each origin's segment counts. It also names the
//! origins that contradicted themselves, and the control records. The voters decide on one proposal per height
//! ([`crate::simplex`]), and the decision is final. A quorum of their signatures makes a [`CertifiedBlock`].

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};
use rumormill_base::id::{Height, NodeId, Origin, RunId};
use rumormill_base::keys::{Keys, Scheme, Signature};

use crate::ledger::{Ledger, Segment, SegmentLimits, Tag};
use crate::roster::Roster;
use crate::simplex::{Ballot, Question, View, VoteKind, VoteSignature};
use crate::ticket::{Invitation, Revocation};

pub use rumormill_base::digest::{ChainDigest, ModelDigest, ProposalDigest};

/// Voters name their model each time this number of heights has been certified. A new node can then begin with that
/// model, whichever node sends it.
pub const MODEL_EVERY: u64 = 16;

/// The digest by which voters name a model after some certified heights. `snapshot` is the encoded
/// snapshot after the same heights.
pub fn model_digest(snapshot: &[u8], state_hash: &[u8; 32]) -> ModelDigest {
    let mut hasher = blake3::Hasher::new_derive_key("rumormill v4 model");
    hasher.update(blake3::hash(snapshot).as_bytes()).update(state_hash);
    *hasher.finalize().as_bytes()
}

/// Maximum number of control records in a height.
pub const CONTROLS_MAX: usize = 64;

/// A record that changes the members or the voters.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Control {
    /// A node asks to become a member from the height after next on.
    Join {
        /// The node.
        id: NodeId,
        /// The node's invitation, if it has one.
        invitation: Option<Invitation>,
        /// The node's signature over run, height and its request.
        signature: Signature,
    },
    /// A member leaves, and gives up its vote.
    Leave {
        /// The node.
        id: NodeId,
        /// The node's signature over run, height and its request.
        signature: Signature,
    },
    /// A member leaves, and hands its vote to another one.
    Hand {
        /// The node.
        id: NodeId,
        /// The member that gets the vote.
        to: NodeId,
        /// The node's signature over run, height and its request.
        signature: Signature,
    },
    /// The run's creator withdraws a ticket, or removes a member. Runs of versions 15 and 19 have no such records.
    Revoke(Revocation),
}

/// The kind of a control record, and its node. A height has at most one record with the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum ControlKey {
    /// The key of a [`Control::Join`].
    Join(NodeId),
    /// The key of a [`Control::Leave`] or a [`Control::Hand`].
    Leave(NodeId),
    /// The key of a [`Control::Revoke`].
    Revoke(NodeId),
}

impl Control {
    /// A signed request to join.
    pub fn join(
        run: &RunId,
        height: Height,
        keys: &Keys,
        invitation: Option<Invitation>,
    ) -> Control {
        let signature = keys.sign(&wish(b"join ", run, height, &[&keys.id()]));
        Control::Join { id: keys.id(), invitation, signature }
    }

    /// A signed request to leave, and to hand the vote to another member if one is named.
    pub fn leave(run: &RunId, height: Height, keys: &Keys, to: Option<NodeId>) -> Control {
        let id = keys.id();
        match to {
            None => {
                let signature = keys.sign(&wish(b"leave", run, height, &[&id]));
                Control::Leave { id, signature }
            }
            Some(to) => {
                let signature = keys.sign(&wish(b"hand ", run, height, &[&id, &to]));
                Control::Hand { id, to, signature }
            }
        }
    }

    /// Feeds all of it to a hash.
    fn hash(&self, hasher: &mut blake3::Hasher) {
        match self {
            Control::Join { id, invitation, signature } => {
                hasher.update(b"join ").update(&id.0).update(&signature.0);
                if let Some(Invitation { ticket, signature }) = invitation {
                    hasher.update(&ticket.key.0).update(&ticket.terms.bytes());
                    hasher.update(&ticket.signature.0).update(&signature.0);
                }
            }
            Control::Leave { id, signature } => {
                hasher.update(b"leave").update(&id.0).update(&signature.0);
            }
            Control::Hand { id, to, signature } => {
                hasher.update(b"hand ").update(&id.0).update(&to.0).update(&signature.0);
            }
            Control::Revoke(Revocation { key, signature }) => {
                hasher.update(b"revok").update(&key.0).update(&signature.0);
            }
        }
    }

    /// The key of the record.
    pub fn key(&self) -> ControlKey {
        match self {
            Control::Join { id, .. } => ControlKey::Join(*id),
            Control::Leave { id, .. } | Control::Hand { id, .. } => ControlKey::Leave(*id),
            Control::Revoke(revocation) => ControlKey::Revoke(revocation.key),
        }
    }

    /// Whether the node that the record names has signed it. No node signs a revocation.
    pub fn is_signed(&self, run: &RunId, height: Height, scheme: Scheme) -> bool {
        let (kind, ids, signature) = match self {
            Control::Join { id, signature, .. } => (b"join ", &[id][..], signature),
            Control::Leave { id, signature } => (b"leave", &[id][..], signature),
            Control::Hand { id, to, signature } => (b"hand ", &[id, to][..], signature),
            Control::Revoke(_) => return false,
        };
        scheme.verify(ids[0], &wish(kind, run, height, ids), signature)
    }
}

fn wish(kind: &[u8; 5], run: &RunId, height: Height, ids: &[&NodeId]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("rumormill v3 wish");
    hasher.update(kind).update(&run.0).update(&height.0.to_le_bytes());
    for id in ids {
        hasher.update(&id.0);
    }
    *hasher.finalize().as_bytes()
}

/// The records of a height that count.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Proposal {
    /// Number of bytes that count, by origin. It is zero for an origin that contradicted itself.
    pub lens: Vec<u32>,
    /// Origins that contradicted themselves in this height, in order.
    pub equivocators: Vec<Origin>,
    /// Control records, in the order of their keys.
    pub controls: Vec<Control>,
    /// The clock of the leader that proposed it, in seconds since 1970.
    pub clock: u64,
    /// BLAKE3 of the records.
    pub records: [u8; 32],
    /// [`voters_digest`] of the next height's voters.
    pub voters: [u8; 32],
}

/// BLAKE3 of a list of voters, by seniority.
pub fn voters_digest(voters: &[(u16, NodeId)]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("rumormill v4 voters");
    for (origin, id) in voters {
        hasher.update(&origin.to_le_bytes()).update(&id.0);
    }
    *hasher.finalize().as_bytes()
}

/// The digest of a proposal, from [`Proposal::body`] and its voters.
pub fn proposal_digest(body: &[u8; 32], voters: &[u8; 32]) -> ProposalDigest {
    let mut hasher = blake3::Hasher::new_derive_key("rumormill v4 record set");
    hasher.update(body).update(voters);
    *hasher.finalize().as_bytes()
}

/// BLAKE3 of the first `lens` bytes of a ledger's segments.
fn records_digest(ledger: &Ledger, lens: &[u32]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    for (index, &len) in lens.iter().enumerate().filter(|(_, len)| **len > 0) {
        if let Some(segment) = ledger.held(Origin(index as u16)) {
            hasher
                .update(&(index as u16).to_le_bytes())
                .update(&segment.hash_of_prefix(len as usize));
        }
    }
    *hasher.finalize().as_bytes()
}

impl Proposal {
    /// The proposal of everything in a ledger. It names no voters yet.
    pub fn new(ledger: &Ledger, controls: Vec<Control>, clock: u64) -> Proposal {
        let origins = (0..ledger.roster_len() as u16).map(Origin);
        let lens: Vec<u32> = origins.map(|origin| ledger.len_of(origin) as u32).collect();
        let equivocators = ledger.evidence().keys().copied().collect();
        let records = records_digest(ledger, &lens);
        Proposal { lens, equivocators, controls, clock, records, voters: [0; 32] }
    }

    /// BLAKE3 of the whole proposal.
    pub fn digest(&self) -> ProposalDigest {
        proposal_digest(&self.body(), &self.voters)
    }

    /// BLAKE3 of all but the voters.
    pub fn body(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key("rumormill v4 record set body");
        let mut count = |len: usize| {
            hasher.update(&(len as u64).to_le_bytes());
        };
        count(self.lens.len());
        count(self.equivocators.len());
        count(self.controls.len());
        self.lens.iter().for_each(|len| {
            hasher.update(&len.to_le_bytes());
        });
        for origin in &self.equivocators {
            hasher.update(&origin.0.to_le_bytes());
        }
        for control in &self.controls {
            control.hash(&mut hasher);
        }
        hasher.update(&self.clock.to_le_bytes()).update(&self.records);
        *hasher.finalize().as_bytes()
    }

    /// Whether the proposal has the right form for a roster of `roster_len` members. Voters never vote for a malformed proposal,
    /// because other nodes could not read it back.
    pub fn is_well_formed(&self, roster_len: usize) -> bool {
        let counts_not = |origin: &Origin| self.lens.get(origin.index()) == Some(&0);
        self.lens.len() == roster_len
            && self.equivocators.windows(2).all(|pair| pair[0] < pair[1])
            && self.equivocators.iter().all(counts_not)
            && are_in_order(&self.controls)
    }

    /// Whether a ledger holds everything that the proposal counts, judged by lengths alone.
    pub fn is_held(&self, ledger: &Ledger) -> bool {
        let holds =
            |(index, len): (usize, &u32)| ledger.len_of(Origin(index as u16)) >= *len as usize;
        self.lens.len() == ledger.roster_len()
            && self.lens.iter().enumerate().all(holds)
            && self.equivocators.iter().all(|origin| ledger.evidence().contains_key(origin))
    }

    /// Whether a ledger that [holds](Self::is_held) the proposal has exactly the records that it counts.
    pub fn fits(&self, ledger: &Ledger) -> bool {
        records_digest(ledger, &self.lens) == self.records
    }

    /// Number of records.
    pub fn len(&self) -> u64 {
        self.lens.iter().map(|&len| u64::from(len)).sum()
    }

    /// Whether no record counts.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The records of one origin in a certified height. The certificate covers them instead of the origin's signature.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CertifiedSegment {
    /// The origin.
    pub origin: u16,
    /// How they were measured.
    pub tag: Tag,
    /// Bytes per round.
    pub counts: Vec<u16>,
    /// LB8 codes.
    pub bytes: Vec<u8>,
}

/// A certified height with everything that a new node needs to check it and to replay it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CertifiedBlock {
    /// The height.
    pub height: u64,
    /// Records, by origin.
    pub segments: Arc<Vec<CertifiedSegment>>,
    /// Origins that contradicted themselves.
    pub equivocators: Vec<u16>,
    /// Control records.
    pub controls: Vec<Control>,
    /// The clock of the leader that proposed it ([`Proposal::clock`]).
    pub clock: u64,
    /// The digest of the next height's voters ([`Proposal::voters`]).
    pub voters: [u8; 32],
    /// The view in which it was decided.
    pub view: View,
    /// The voters' finals, at least a quorum.
    pub finals: Vec<(u16, VoteSignature)>,
}

/// Why a certified height was not accepted. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// It is not the height that was asked for.
    #[error("certified height {found} where {expected} was expected")]
    Height {
        /// The height asked for.
        expected: u64,
        /// The height in the message.
        found: u64,
    },
    /// Segments, origins or control records break a limit or repeat.
    #[error("certified height {0} is malformed")]
    Malformed(u64),
    /// Fewer valid signatures than a quorum.
    #[error("certified height {height} has {valid} valid signatures, a quorum is {quorum}")]
    Quorum {
        /// The height.
        height: u64,
        /// Distinct members whose signature is valid.
        valid: usize,
        /// Signatures needed.
        quorum: usize,
    },
}

impl CertifiedBlock {
    /// The records in the height, and the proposal that counts them.
    ///
    /// # Errors
    /// Segments, origins or control records break a limit or repeat.
    pub fn open(
        &self,
        roster_len: usize,
        limits: SegmentLimits,
    ) -> Result<(Ledger, Proposal), CertificateError> {
        let malformed = || CertificateError::Malformed(self.height);
        let mut ledger = Ledger::new(roster_len);
        let mut before = None;
        for segment in self.segments.iter() {
            let in_order = before.is_none_or(|before| before < segment.origin);
            before = Some(segment.origin);
            let whole = Segment {
                counts: segment.counts.clone(),
                bytes: segment.bytes.clone(),
                closed: true,
                tag: segment.tag,
                signature: Signature([0; 64]),
            };
            if !in_order
                || usize::from(segment.origin) >= roster_len
                || whole.bytes.is_empty()
                || !whole.fits(limits)
            {
                return Err(malformed());
            }
            ledger.set_certified(Origin(segment.origin), Some(whole));
        }
        let equivocators = &self.equivocators;
        let is_sorted = equivocators.windows(2).all(|pair| pair[0] < pair[1]);
        if !is_sorted
            || equivocators.last().is_some_and(|&origin| usize::from(origin) >= roster_len)
        {
            return Err(malformed());
        }
        for &origin in equivocators {
            ledger.mark_equivocator(Origin(origin), self.height);
        }
        if !are_in_order(&self.controls) {
            return Err(malformed());
        }
        let proposal = Proposal::new(&ledger, self.controls.clone(), self.clock);
        Ok((ledger, Proposal { voters: self.voters, ..proposal }))
    }

    /// Checks the height's signatures against its voters, and returns its contents.
    ///
    /// # Errors
    /// The height is malformed, or fewer voters than a quorum have signed it.
    pub fn check(
        &self,
        question: &Question<'_>,
        scheme: Scheme,
        roster: &Roster,
        electorate: &Electorate,
        limits: SegmentLimits,
    ) -> Result<VerifiedHeight, CertificateError> {
        let (ledger, proposal) = self.open(roster.len_at(question.height), limits)?;
        let voter = |origin: u16| {
            let origin = Origin(origin);
            roster.id(origin).filter(|_| electorate.voters.contains(&origin))
        };
        let (kind, most) = (VoteKind::Final(proposal.digest()), electorate.voters.len());
        let finals = self.finals.iter().take(most);
        let finals = signed(question, scheme, self.view, kind, finals, voter);
        if finals.len() < electorate.quorum {
            let (height, valid, quorum) = (self.height, finals.len(), electorate.quorum);
            return Err(CertificateError::Quorum { height, valid, quorum });
        }
        Ok(VerifiedHeight { ledger, proposal, finals })
    }
}

/// The finals with valid signatures.
pub fn signed<'a>(
    question: &Question<'_>,
    scheme: Scheme,
    view: View,
    kind: VoteKind,
    finals: impl Iterator<Item = &'a (u16, VoteSignature)>,
    voter: impl Fn(u16) -> Option<&'a NodeId>,
) -> BTreeMap<Origin, VoteSignature> {
    let is_signed = |(origin, signature): &&(u16, VoteSignature)| {
        let ballot = Ballot { view, kind, signature: *signature };
        voter(*origin).is_some_and(|id| question.is_signed(scheme, id, &ballot))
    };
    finals.filter(is_signed).map(|&(origin, signature)| (Origin(origin), signature)).collect()
}

/// Whether there are at most [`CONTROLS_MAX`] control records, sorted by key and without duplicates.
pub fn are_in_order(controls: &[Control]) -> bool {
    controls.len() <= CONTROLS_MAX && controls.windows(2).all(|pair| pair[0].key() < pair[1].key())
}

/// The voters that decide on a height.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Electorate {
    /// The voters, in the order in which they lead.
    pub voters: Vec<Origin>,
    /// Number of voters that make a quorum.
    pub quorum: usize,
}

/// A certified height whose signatures have been checked.
#[derive(Debug)]
pub struct VerifiedHeight {
    /// Its records.
    pub ledger: Ledger,
    /// What was decided.
    pub proposal: Proposal,
    /// The finals with valid signatures, at least a quorum. Other finals in the message are ignored.
    pub finals: BTreeMap<Origin, VoteSignature>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node that serves history may add forged finals to a quorum of genuine ones.
    #[test]
    fn words_that_nobody_signed_are_not_taken_with_a_certificate() {
        let (run, chain) = (RunId([3; 32]), ChainDigest([4; 32]));
        let question = Question { run: &run, height: Height(17), chain: &chain };
        let ids: Vec<NodeId> = (0..4).map(|voter| Keys::simulated(voter).id()).collect();
        let proposal = Proposal::new(&Ledger::new(4), Vec::new(), 9);
        let kind = VoteKind::Final(proposal.digest());
        let sign = |voter: u64| question.sign(&Keys::simulated(voter), 2, kind, None).signature;
        let forged =
            |voter: u16| (voter, VoteSignature { model: Some([9; 32]), ..sign(u64::from(voter)) });
        let mut finals: Vec<(u16, VoteSignature)> =
            (0..3).map(|voter| (voter as u16, sign(voter))).collect();
        finals.extend([forged(3), forged(0), forged(1), forged(2)]);
        let certified = CertifiedBlock {
            height: 17,
            segments: Arc::default(),
            equivocators: Vec::new(),
            controls: Vec::new(),
            clock: 9,
            voters: [0; 32],
            view: 2,
            finals,
        };
        let limits = SegmentLimits { rounds: 2, bytes_per_round: 8, report: 0 };
        let scheme = Keys::simulated(0).scheme();
        let electorate = Electorate { voters: (0..4).map(Origin).collect(), quorum: 3 };
        let check = |certified: &CertifiedBlock| {
            certified.check(&question, scheme, &Roster::new(&ids), &electorate, limits)
        };
        let genuine: BTreeMap<Origin, VoteSignature> =
            (0..3).map(|voter| (Origin(voter as u16), sign(voter))).collect();
        assert_eq!(check(&certified).unwrap().finals, genuine);
        assert!(check(&CertifiedBlock { view: 1, ..certified.clone() }).is_err());
        assert!(check(&CertifiedBlock { voters: [1; 32], ..certified.clone() }).is_err());
        assert!(check(&CertifiedBlock { clock: 8, ..certified }).is_err());
    }
}
