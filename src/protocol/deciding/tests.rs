use std::sync::Arc;

use super::Deciding;
use super::{Situation, agreement};
use crate::base::id::{Height, Origin};
use crate::base::keys::Keys;
use crate::base::time::Time;
use crate::consensus::blob::Blob;
use crate::consensus::block::Proposal;
use crate::consensus::ledger::Ledger;
use crate::consensus::ledger::{Segment, Tag};
use crate::consensus::simplex::Decision;
use crate::consensus::simplex::{Question, View, VoteKind};
use crate::protocol::config::Config;
use crate::protocol::limits::{KEPT_HEIGHTS, SPARE_HEIGHTS};
use crate::protocol::message::Ballots;
use crate::protocol::node::Protocol;
use crate::protocol::output::Entry;
use crate::protocol::output::Output;
use crate::protocol::run::Run;
use crate::protocol::training;
use crate::protocol::training::Commitment;
use crate::run::manifest::Founders;
use crate::run::manifest::Manifest;
use crate::sparse::settings::Sparse;

const CALM: Situation =
    Situation { is_recalling: false, closed: 0, round_trip_s: 0.0, skew_s: 0.0 };

fn run_with(number: u64, manifest: Manifest) -> Run {
    let founders = Founders::Members((0..4).map(|node| Keys::simulated(node).id()).collect());
    let keys = Keys::simulated(number);
    Run::new(
        training::rules(Manifest { founders, ..manifest }, keys.scheme()),
        keys,
        Config::default(),
    )
}

/// The view of a node on a run with members 0 to 3, of this number of rounds. Two rounds are a height.
pub(in crate::protocol) fn run_of_four(number: u64, rounds: u64) -> Run {
    run_with(number, Manifest { rounds, rounds_per_height: 2, ..Manifest::template() })
}

impl Deciding {
    /// The state after this number of heights without records.
    pub(in crate::protocol) fn after(run: &Run, heights: u64) -> Deciding {
        let manifest = run.rules.manifest.clone();
        let mut node = Protocol::new(manifest, run.keys.clone(), Config::default()).unwrap();
        for height in 0..heights {
            let lowest = node.deciding.heights.get_mut(height).expect("the run goes on");
            let block = Arc::new(Proposal::new(&lowest.ledger, Vec::new(), 0));
            let (mut decision, digest) = (Decision::new(vec![Origin(0)], 1), block.digest());
            decision.decide(1, digest, block, Default::default());
            lowest.agreement =
                agreement::Agreement::adopted(decision, digest, lowest.ledger.clone());
            assert!(node.certify(Time::ZERO, &mut Vec::new()));
        }
        node.deciding
    }
}

/// A ballot on the first height that `signer` has signed in the name of member 0.
fn ballot(run: &Run, deciding: &Deciding, signer: u64, view: View, kind: VoteKind) -> Ballots {
    let chain = deciding.state().chain();
    let question = Question { run: &run.rules.genesis_id, height: Height(0), chain: &chain };
    let signature = question.sign(&Keys::simulated(signer), view, kind, None).signature;
    Ballots { height: 0, view, kind, signatures: vec![(0, signature)] }
}

#[test]
fn old_chains_are_known_for_a_while() {
    let run = run_of_four(0, 200);
    let tenth = Deciding::after(&run, 10).state().chain();
    let last = 10 + KEPT_HEIGHTS + SPARE_HEIGHTS;
    for (heights, known) in [(9, None), (11, Some(tenth)), (last, Some(tenth)), (last + 1, None)] {
        assert_eq!(Deciding::after(&run, heights).chain.digest_after(Height(10)), known);
    }
}

/// A state may hold megabytes of momenta.
#[test]
fn only_the_states_of_snapshots_are_kept() {
    let run = run_of_four(0, 200);
    let chain = Deciding::after(&run, 50).chain;
    let kept = |certified: &u64| chain.state_after(Height(*certified)).is_some();
    assert_eq!(Vec::from_iter((0..60).filter(kept)), [32, 48, 50]);
}

/// It has signed ballots in a decision, and its log does not contain them.
#[test]
fn a_voter_that_has_forgotten_its_ballots_casts_no_more_in_that_height() {
    let run = run_of_four(0, 8);
    let votes_after = |signer: Option<u64>| {
        let mut deciding = Deciding::new(&run.rules);
        let heard = signer.map(|signer| ballot(&run, &deciding, signer, 2, VoteKind::Skip));
        let mut intake = deciding.intake(&run, 0).unwrap();
        intake.set_complete(Time::ZERO);
        let is_valid = heard.is_none_or(|heard| intake.take_ballots(heard, false, |_| ()));
        (is_valid, deciding.cast_votes(&run, CALM, Time::ZERO, &mut Vec::new()))
    };
    assert_eq!(
        [None, Some(0), Some(1)].map(votes_after),
        [(true, true), (true, false), (false, true)]
    );
}

/// Whether member 1 votes for the proposal of member 0, which counts the first `counted` of the `held` records.
fn backs(held: u16, counted: u16, has_waited: bool) -> bool {
    let sparse = Sparse::new(vec![10], 100, false);
    let run = run_with(1, Manifest::template().with_sparse(sparse.clone()));
    let (mut deciding, mut proposed) = (Deciding::new(&run.rules), Ledger::new(4));
    for member in 0..held {
        let record = Blob::new(0, vec![member as u8; sparse.record_len(0)]);
        let blank = Commitment::decode(&[0; Commitment::LEN]).unwrap();
        let bytes = Commitment { root: Some(record.id().root), ..blank }.encode();
        let (keys, counts) = (Keys::simulated(member.into()), vec![Commitment::LEN as u16]);
        let segment =
            Segment::sign(&run.rules.context(0), &keys, Tag::default(), counts, bytes, true);
        proposed.set_certified(Origin(member), (member < counted).then(|| segment.clone()));
        deciding.intake(&run, 0).unwrap().set_own(Origin(member), segment);
        deciding.blobs.insert(record);
    }
    let proposal = Proposal::new(&proposed, Vec::new(), 0);
    let voters = deciding.state().voters_digest_after(&run.rules, &proposal);
    let proposal = Arc::new(Proposal { voters, ..proposal });
    let vote = VoteKind::Vote(proposal.digest());
    let leader = ballot(&run, &deciding, 0, 1, vote);
    let mut intake = deciding.intake(&run, 0).unwrap();
    assert!(intake.take_ballots(leader, false, |_| ()) && intake.take_proposal(proposal).is_some());
    if has_waited {
        intake.set_complete(Time::ZERO);
    }
    let mut out = Vec::new();
    deciding.cast_votes(&run, CALM, Time::ZERO, &mut out);
    out.iter().any(|said| matches!(said, Output::Record(Entry::Broadcast { ballot, .. }) if ballot.kind == vote))
}

#[test]
fn a_leader_that_leaves_honest_records_out_gets_no_vote() {
    for (held, counted, has_waited, is_fair) in [
        (4, 4, false, true),
        (4, 3, false, true),
        (4, 2, false, false),
        (4, 2, true, false),
        (4, 1, true, false),
        // The others may really be missing. A voter believes that once it has waited for them itself.
        (2, 2, false, false),
        (2, 2, true, true),
        (2, 1, true, false),
    ] {
        assert_eq!(backs(held, counted, has_waited), is_fair, "{counted} of {held}, {has_waited}");
    }
}
