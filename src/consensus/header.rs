//! Headers: certified heights without their records.
//!
//! A proposal names the voters of the next height, and the voters of its own height sign it. So a node that knows the
//! voters of one height can follow headers to the newest model that voters have named. It needs none of the history
//! between. Light clients of blockchains work in the same way.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use rumormill_base::digest::{ChainDigest, ModelDigest};
use rumormill_base::id::{Height, NodeId, RunId};
use rumormill_base::keys::Scheme;

use crate::block::{proposal_digest, signed, voters_digest};
use crate::result::SignedResult;
use crate::simplex::{Question, View, VoteKind, VoteSignature};
use crate::voters::{faulty_of, quorum};

/// A certified height without its records.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Header {
    /// The height.
    pub height: u64,
    /// The history before it.
    pub chain: ChainDigest,
    /// The digest of the proposal without its voters ([`Proposal::body`](crate::block::Proposal::body)).
    pub body: [u8; 32],
    /// The voters of the next height, by seniority.
    pub voters: Vec<(u16, NodeId)>,
    /// The view in which it was decided.
    pub view: View,
    /// The voters' finals, at least a quorum.
    pub finals: Vec<(u16, VoteSignature)>,
}

/// A header that too few voters have signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the header of height {height} has {valid} valid signatures, a quorum is {quorum}")]
pub struct HeaderError {
    /// The height.
    pub height: u64,
    /// Voters whose signature is valid.
    pub valid: usize,
    /// Signatures needed.
    pub quorum: usize,
}

/// The voters that a node knows from the headers it has followed.
#[derive(Clone, Debug)]
pub struct KnownVoters {
    height: u64,
    voters: BTreeMap<u16, NodeId>,
}

impl KnownVoters {
    /// Trusts these voters of a height.
    pub fn new(height: Height, voters: impl IntoIterator<Item = (u16, NodeId)>) -> KnownVoters {
        KnownVoters { height: height.0, voters: voters.into_iter().collect() }
    }

    /// The first height whose header is of use.
    pub fn height(&self) -> Height {
        Height(self.height)
    }

    /// Follows a header, and trusts the voters that it names from now on. Returns the model that more of the present
    /// voters name than can be faulty. It is the model after `header.height - 1` certified heights.
    ///
    /// `run` is the identity that signatures name (`Protocol::genesis_id`).
    /// `tolerance` is the run's limit of Byzantine voters, if it has one.
    ///
    /// # Errors
    /// Too few voters have signed it. Nothing was changed.
    pub fn follow(
        &mut self,
        header: &Header,
        run: &RunId,
        tolerance: Option<u16>,
        scheme: Scheme,
    ) -> Result<Option<ModelDigest>, HeaderError> {
        let question = Question { run, height: Height(header.height), chain: &header.chain };
        let kind = VoteKind::Final(proposal_digest(&header.body, &voters_digest(&header.voters)));
        let finals = header.finals.iter().take(self.voters.len());
        let voter = |origin: u16| self.voters.get(&origin);
        let finals = signed(&question, scheme, header.view, kind, finals, voter);
        let faulty = faulty_of(self.voters.len(), tolerance);
        let quorum = quorum(self.voters.len(), faulty);
        if finals.len() < quorum {
            return Err(HeaderError { height: header.height, valid: finals.len(), quorum });
        }
        let model = named(finals.into_values(), faulty);
        *self = KnownVoters::new(Height(header.height + 1), header.voters.iter().copied());
        Ok(model)
    }

    /// Whether more of these voters have signed a run's result than can be faulty.
    pub fn have_signed(
        &self,
        result: &SignedResult,
        run: &RunId,
        tolerance: Option<u16>,
        scheme: Scheme,
    ) -> bool {
        let digest = result.signed_digest(run);
        let faulty = faulty_of(self.voters.len(), tolerance);
        let signatures = BTreeMap::from_iter(result.signatures.iter().take(faulty + 1).copied());
        signatures.len() > faulty
            && signatures.iter().all(|(voter, signature)| {
                self.voters.get(voter).is_some_and(|id| scheme.verify(id, &digest, signature))
            })
    }
}

/// The model that more voters name than can be faulty. So at least one of these voters is honest.
pub fn named(finals: impl Iterator<Item = VoteSignature>, faulty: usize) -> Option<ModelDigest> {
    let mut count: BTreeMap<ModelDigest, usize> = BTreeMap::new();
    for model in finals.filter_map(|signature| signature.model) {
        *count.entry(model).or_default() += 1;
    }
    count.into_iter().find(|(_, voters)| *voters > faulty).map(|(model, _)| model)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rumormill_base::keys::Keys;

    const RUN: RunId = RunId([3; 32]);

    fn ids(voters: &[u16]) -> Vec<(u16, NodeId)> {
        voters.iter().map(|&voter| (voter, Keys::simulated(voter.into()).id())).collect()
    }

    /// A header that these voters sign. Each of them may name a model.
    fn header(height: u64, next: &[u16], signers: &[(u16, Option<ModelDigest>)]) -> Header {
        let (chain, body, voters) = (ChainDigest([height as u8; 32]), [7; 32], ids(next));
        let question = Question { run: &RUN, height: Height(height), chain: &chain };
        let kind = VoteKind::Final(proposal_digest(&body, &voters_digest(&voters)));
        let sign = |&(voter, model): &(u16, Option<ModelDigest>)| {
            (voter, question.sign(&Keys::simulated(voter.into()), 1, kind, model).signature)
        };
        let finals = signers.iter().map(sign).collect();
        Header { height, chain, body, voters, view: 1, finals }
    }

    fn follow(
        trust: &mut KnownVoters,
        header: &Header,
    ) -> Result<Option<ModelDigest>, HeaderError> {
        trust.follow(header, &RUN, None, Scheme::Simulated)
    }

    #[test]
    fn votes_are_followed_from_hand_to_hand() {
        let mut trust = KnownVoters::new(Height(0), ids(&[0, 1, 2, 3]));
        let unnamed =
            |voters: &[u16]| voters.iter().map(|voter| (*voter, None)).collect::<Vec<_>>();
        let first = header(9, &[1, 2, 3, 7], &unnamed(&[0, 1, 2]));
        assert_eq!(follow(&mut trust, &first), Ok(None));
        assert_eq!(trust.height(), Height(10));
        // Former voters may still sign, but they do not count.
        let stale = header(17, &[0, 1], &unnamed(&[0, 1, 2]));
        let error = HeaderError { height: 17, valid: 2, quorum: 3 };
        assert_eq!(follow(&mut trust, &stale), Err(error));
        // An attacker puts other voters into a signed header.
        let mut forged = header(17, &[1, 2, 3, 7], &unnamed(&[1, 2, 7]));
        assert_eq!(follow(&mut trust.clone(), &forged), Ok(None));
        forged.voters = ids(&[1, 2, 3, 8]);
        assert!(follow(&mut trust, &forged).is_err());
        let twice = header(17, &[1, 2, 3, 7], &unnamed(&[1, 1, 2]));
        assert!(follow(&mut trust, &twice).is_err());
    }

    #[test]
    fn a_model_is_named_by_more_voters_than_can_be_faulty() {
        let named = |models: [Option<ModelDigest>; 3]| {
            let signers: Vec<_> = (0..).zip(models).collect();
            let mut trust = KnownVoters::new(Height(17), ids(&[0, 1, 2, 3]));
            follow(&mut trust, &header(17, &[0], &signers)).unwrap()
        };
        let (one, other) = (Some([1; 32]), Some([2; 32]));
        assert_eq!(named([one, other, None]), None);
        assert_eq!(named([other, one, one]), one);
    }
}
