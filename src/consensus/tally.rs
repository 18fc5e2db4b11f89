//! What a node has heard of a decision, in a few bytes.
//!
//! A ballot is as long as its signature, and with many voters a node would hear each one from several neighbors. So it
//! says first which ones it has, and neighbors send the others.

use bincode::{Decode, Encode};
use rumormill_base::digest::ProposalDigest;
use rumormill_base::id::Origin;

use crate::simplex::{Broadcast, Decision, VoteKind};

/// What a node wants to be told of its decision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum VoteRequest {
    /// Everything that was said.
    #[default]
    Everything,
    /// What is not in this tally.
    Rest(Tally),
    /// Nothing for now, because another neighbor has been asked.
    Nothing,
}

impl VoteRequest {
    /// The same request with room for this number of members. A neighbor may send any number of bits.
    pub fn within(&self, members: usize) -> VoteRequest {
        let within = |heard: &[u8]| heard[..heard.len().min(members.div_ceil(8))].to_vec();
        match self {
            VoteRequest::Rest(Tally { value, votes, finals }) => {
                let (votes, finals) = (within(votes), within(finals));
                VoteRequest::Rest(Tally { value: *value, votes, finals })
            }
            other => other.clone(),
        }
    }
}

/// The ballots that a node has heard about the value that the first leader proposed.
///
/// A decision can need more than the first view, for instance if a voter is faulty. Then nothing is counted, and every
/// ballot is told.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Tally {
    /// Whether the node holds the value.
    value: bool,
    /// One bit for each voter, in the order of the roster: whether its vote for the value was heard.
    votes: Vec<u8>,
    /// One bit for each voter: whether its *final* was heard.
    finals: Vec<u8>,
}

/// A node's own tally. It reads each vote of a decision once.
#[derive(Clone, Debug, Default)]
pub struct Teller {
    tally: Tally,
    /// Number of votes that were read.
    read: usize,
}

impl Teller {
    /// What was heard in a decision, which must be the same in all calls. `None` if the node needs everything.
    pub fn count<V>(&mut self, decision: &Decision<V>) -> Option<&Tally> {
        let is_usual = |said: &Broadcast| match said {
            Broadcast::Ballot(_, ballot) => ballot.view == 1 && ballot.kind != VoteKind::Skip,
            Broadcast::Value(_) => true,
        };
        let news = decision.said().get(self.read..)?;
        if !news.iter().all(is_usual) {
            return None;
        }
        if let Some(proposed) = decision.first_proposal() {
            for said in news {
                self.tally.add(decision, proposed, said, None);
            }
            self.read += news.len();
        }
        Some(&self.tally)
    }
}

/// Number of bits that are set.
fn ones(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks::<8>();
    let words = words.iter().map(|kind| u64::from_le_bytes(*kind).count_ones());
    words.chain(rest.iter().map(|byte| byte.count_ones())).sum::<u32>() as usize
}

impl Tally {
    /// Notes that a node with this tally is told something. Returns `false` if the node does not need it: it knows it,
    /// or a quorum that says the same. `to` is the node's place in the roster. Votes that the node said itself are always
    /// needed, because it may have lost them.
    pub fn add<V>(
        &mut self,
        decision: &Decision<V>,
        proposed: ProposalDigest,
        said: &Broadcast,
        to: Option<Origin>,
    ) -> bool {
        let (voter, heard) = match said {
            Broadcast::Value(digest) if *digest == proposed => {
                return !std::mem::replace(&mut self.value, true);
            }
            Broadcast::Ballot(voter, ballot) if ballot.view == 1 => match ballot.kind {
                VoteKind::Vote(digest) if digest == proposed => (voter, &mut self.votes),
                VoteKind::Final(digest) if digest == proposed => (voter, &mut self.finals),
                _ => return true,
            },
            _ => return true,
        };
        let Some(position) = decision.position(*voter) else { return true };
        let (byte, bit) = (position / 8, 1 << (position % 8));
        let is_known = heard.get(byte).is_some_and(|byte| byte & bit != 0);
        if is_known || (to != Some(*voter) && ones(heard) >= decision.quorum()) {
            return false;
        }
        if heard.len() <= byte {
            heard.resize(byte + 1, 0);
        }
        heard[byte] |= bit;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simplex::{Ballot, VoteSignature};
    use rumormill_base::keys::Signature;

    const VALUE: ProposalDigest = [7; 32];

    fn ballot(view: u32, kind: VoteKind) -> Ballot {
        Ballot {
            view,
            kind,
            signature: VoteSignature { model: None, signature: Signature([0; 64]) },
        }
    }

    /// A decision of ten voters, seven of which make a quorum. These have voted for the value.
    fn decision(votes: &[u16]) -> Decision<()> {
        let mut decision = Decision::new((0..10).map(Origin).collect(), 7);
        for &voter in votes {
            decision.hear(Origin(voter), ballot(1, VoteKind::Vote(VALUE)));
        }
        decision
    }

    /// The voters of which a node is told, after it has named its tally.
    fn voters_sent(from: &Decision<()>, mut tally: Tally, to: u16) -> Vec<u16> {
        let is_told = |said: &&Broadcast| tally.add(from, VALUE, said, Some(Origin(to)));
        let voter = |said: &Broadcast| match said {
            Broadcast::Ballot(Origin(voter), _) => *voter,
            Broadcast::Value(_) => u16::MAX,
        };
        from.said().iter().filter(is_told).map(voter).collect()
    }

    fn tally(votes: &[u16]) -> Tally {
        Teller::default().count(&decision(votes)).cloned().unwrap()
    }

    #[test]
    fn a_node_is_told_what_it_lacks() {
        let ours = decision(&[0, 1, 2, 9]);
        assert_eq!(voters_sent(&ours, tally(&[0, 2, 3]), 5), [1, 9]);
        assert_eq!(voters_sent(&ours, tally(&[]), 5), [0, 1, 2, 9]);
    }

    #[test]
    fn a_quorum_is_enough_but_a_voter_always_hears_its_own_words() {
        let ours = decision(&[0, 1, 2, 3, 4, 5, 9]);
        let theirs = tally(&[0, 1, 2, 6, 7]);
        assert_eq!(voters_sent(&ours, theirs.clone(), 8), [3, 4]);
        assert_eq!(voters_sent(&ours, theirs, 9), [3, 4, 9]);
    }

    #[test]
    fn a_long_tally_is_cut_to_the_number_of_members() {
        let tally = |len: usize| Tally { value: true, votes: vec![1; len], finals: vec![2; len] };
        assert_eq!(VoteRequest::Rest(tally(1 << 20)).within(10), VoteRequest::Rest(tally(2)));
        assert_eq!(VoteRequest::Rest(tally(1)).within(10), VoteRequest::Rest(tally(1)));
    }

    /// Two proposals of a faulty leader could make tallies misleading. A voter that waits in vain says *skip*. From then
    /// on everything is told.
    #[test]
    fn a_decision_with_trouble_has_no_tally() {
        for trouble in [ballot(1, VoteKind::Skip), ballot(2, VoteKind::Vote(VALUE))] {
            let mut decision = decision(&[0, 1]);
            decision.hear(Origin(4), trouble);
            assert_eq!(Teller::default().count(&decision).cloned(), None);
        }
    }
}
