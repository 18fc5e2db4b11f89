//! Tests of the signed result, with which a member that is behind gets the final model.

use rumormill::base::keys::Keys;
use rumormill::base::time::Time;
use rumormill::consensus::result::SignedResult;
use rumormill::protocol::message::Frame;
use rumormill::protocol::{Config, Entry, GradientClock, Input, Output};
use rumormill::run::manifest::{Manifest, MethodKind};
use rumormill::spsa::size;

use super::{Action, Simulation, founders};
use crate::bookkeeper::Bookkeeper;
use crate::link::LinkModel;

const MEMBERS: usize = 4;
const LATE: usize = 3;

/// A run of SPSA that three of four members have finished, while the fourth was cut off.
fn missed() -> Simulation<Bookkeeper> {
    let mut manifest = Manifest {
        founders: founders(0..MEMBERS),
        method: MethodKind::Spsa,
        rounds: 320,
        ..Manifest::template()
    };
    manifest.spsa = Some(size::settings(&manifest, None, Some(16)));
    let config = |node| Config {
        clock_seed: [node as u8 + 1; 32],
        clock: GradientClock::of(MethodKind::Spsa),
        ..Config::default()
    };
    let configs = (0..MEMBERS).map(config).collect();
    let edges = (0..MEMBERS).flat_map(|a| (0..a).map(move |b| (b, a))).collect();
    let trainer = Bookkeeper::new(MEMBERS);
    let mut network = Simulation::new(manifest, configs, edges, LinkModel::default(), 1, trainer);
    network.start_all();
    network.plan(Time::from_millis(100), Action::Partition([LATE].into()));
    network.run(Time::from_millis(600_000));
    assert!(network.protocol(0).is_finished() && !network.protocol(LATE).is_finished());
    network
}

#[test]
fn a_member_on_a_slow_line_skips_to_the_final_model() {
    let mut network = missed();
    let link = LinkModel { latency: Time::from_millis(1_000), ..LinkModel::default() };
    network.links.edges.extend((0..LATE).map(|other| ((other, LATE), link.clone())));
    network.plan(network.now, Action::Heal);
    assert!(network.run(Time::from_millis(1_200_000)));
    assert_eq!(network.protocol(LATE).digest(), network.protocol(0).digest());
    assert_eq!(network.trainer.models[LATE], network.trainer.models[0]);
    let Entry::Snapshot(snapshot, _) = &network.nodes[LATE].log[0] else { panic!("no snapshot") };
    assert_eq!((snapshot.certified(), snapshot.heights().len()), (network.manifest.heights(), 0));
}

#[test]
fn a_result_counts_only_with_the_signatures_of_more_voters_than_can_be_faulty() {
    // Each signature has a voter's number, and the node whose key has made it.
    let is_fetched = |signatures: &[(u16, u64)]| {
        let mut network = missed();
        let certified = network.manifest.heights();
        let now = network.now;
        let mut late = network.nodes[LATE].protocol.take().unwrap();
        let mut result = SignedResult { certified, model: [7; 32], signatures: Vec::new() };
        let digest = result.signed_digest(&late.rules().genesis_id);
        let sign = |&(voter, node): &(u16, u64)| (voter, Keys::simulated(node).sign(&digest));
        result.signatures = signatures.iter().map(sign).collect();
        let manifest = Box::new(network.manifest.clone());
        let frames = [
            Frame::Hello { manifest, start: late.start(), answer: false },
            Frame::Result { result, handovers: Vec::new() },
        ];
        let from = Keys::simulated(0).id();
        let mut out = Vec::new();
        late.handle(Input::Connected(from), now, &mut out);
        for frame in frames {
            late.handle(Input::Frame { from, bytes: frame.encode() }, now, &mut out);
        }
        late.handle(Input::Wake, now + Time::from_millis(5_000), &mut out);
        out.iter().any(|output| matches!(output, Output::Skip { model: [7, ..], .. }))
    };
    assert!(is_fetched(&[(0, 0), (1, 1)]));
    for false_ones in [&[(0, 0)][..], &[(0, 0), (0, 0)], &[(0, 0), (1, 0)], &[(0, 0), (9, 9)]] {
        assert!(!is_fetched(false_ones), "{false_ones:?}");
    }
}
