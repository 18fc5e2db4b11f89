//! Tests of members that send their votes and small records to each other directly.

use rumormill::base::keys::Keys;
use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::fault::FaultKind;
use rumormill::fault::wire::ProtocolAttack;
use rumormill::protocol::Config;
use rumormill::run::manifest::Manifest;
use rumormill::sparse::fit::Fit;
use rumormill::sparse::settings::Sparse;

use super::{Action, Simulation, founders};
use crate::bookkeeper::Bookkeeper;
use crate::link::LinkModel;

const MEMBERS: usize = 4;
const ROUNDS: u64 = 40;
const RECORD_LEN: u64 = 2_000;

const COMPLETE: &[(usize, usize)] = &[(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)];
const STAR: &[(usize, usize)] = &[(0, 1), (0, 2), (0, 3)];

/// What an average round has cost the first member.
#[derive(Debug)]
struct Cost {
    seconds: f64,
    /// What it has sent to each neighbor.
    bytes: u64,
    has_all_records: bool,
}

/// Members take a step of 0.1 s, and wait for the exchange. The last one has the `fault`.
fn run(
    edges: &[(usize, usize)],
    fault: Option<FaultKind>,
    direct_neighbors_max: u8,
) -> Simulation<Bookkeeper> {
    let tensors = vec![RECORD_LEN];
    let sparse = Sparse {
        fit: Fit { direct_neighbors_max, ..Fit::default() },
        ..Sparse::new(tensors.clone(), ROUNDS, false).fixed(Some(1), Some(1))
    };
    let manifest =
        Manifest { founders: founders(0..MEMBERS), ..Manifest::template() }.with_sparse(sparse);
    let config = |node| Config { clock_seed: [node as u8 + 1; 32], ..Config::default() };
    let mut network = Simulation::new(
        manifest.clone(),
        (0..MEMBERS).map(config).collect(),
        edges.to_vec(),
        LinkModel { latency: Time::from_millis(20), upload: 36e3, ..LinkModel::default() },
        1,
        Bookkeeper { tensors, ..Bookkeeper::new(MEMBERS) },
    );
    for node in &mut network.nodes {
        node.set_step_time(Time::from_millis(100));
    }
    network.nodes[3].saboteur = fault.map(|fault| {
        let rng = KeyedRng::from_seed("direct", 1, 0);
        ProtocolAttack::new(fault, manifest.clone(), manifest.run_id(), Keys::simulated(3), rng)
    });
    network.start_all();
    network
}

fn round(mut network: Simulation<Bookkeeper>) -> Cost {
    network.run(Time::from_millis(600_000));
    let first = network.protocol(0);
    assert!(first.is_finished(), "{}", first.missing());
    assert!((1..3).all(|node| network.protocol(node).digest() == first.digest()));
    let stats = first.stats();
    Cost {
        seconds: stats.running.as_secs_f64() / ROUNDS as f64,
        bytes: stats.bytes_sent / ROUNDS / 3,
        has_all_records: stats.accepted_bytes >= 3 * (ROUNDS - 2) * RECORD_LEN,
    }
}

#[test]
fn friends_that_all_hear_each_other_need_less_time_and_fewer_bytes_than_with_gossip() {
    let [direct, gossip] = [16, 0].map(|most| round(run(COMPLETE, None, most)));
    let overhead = |cost: &Cost| (cost.bytes - RECORD_LEN) as f64;
    assert!(direct.has_all_records, "{direct:?}");
    assert!(overhead(&direct) < 0.8 * overhead(&gossip), "{direct:?} {gossip:?}");
    assert!(direct.seconds < 0.95 * gossip.seconds, "{direct:?} {gossip:?}");
}

#[test]
fn a_hub_still_passes_news_on_to_members_that_hear_only_it() {
    let [direct, gossip] = [16, 0].map(|most| round(run(STAR, None, most)));
    assert!(direct.seconds < 1.05 * gossip.seconds, "{direct:?} {gossip:?}");
}

#[test]
fn a_member_that_pushes_to_only_some_or_to_nobody_slows_the_others_little() {
    for fault in [FaultKind::Withhold, FaultKind::LostPiece, FaultKind::FalsePiece] {
        let [direct, gossip] = [16, 0].map(|most| round(run(COMPLETE, Some(fault), most)));
        assert!(direct.seconds < 1.25 * gossip.seconds, "{fault}: {direct:?} {gossip:?}");
    }
}

#[test]
fn a_member_that_restarts_trains_again_at_once() {
    let mut network = run(COMPLETE, None, 16);
    network.plan(Time::from_millis(2_000), Action::Crash { node: 2, lost_tail: 0 });
    network.plan(Time::from_millis(2_200), Action::Start(2));
    network.run(Time::from_millis(4_500));
    let restarted = network.protocol(2);
    assert!(restarted.stats().backward > 0, "{:?}", restarted.training().stalled());
}

#[test]
fn a_member_plans_for_its_upload_limit_while_its_friend_misses_the_rounds() {
    const LIMIT: f64 = 4e3;
    let tensors = vec![100_000];
    let sparse = Sparse::new(tensors.clone(), 600, false);
    let manifest =
        Manifest { founders: founders(0..2), ..Manifest::template() }.with_sparse(sparse);
    let config = |node: u8| Config {
        clock_seed: [node + 1; 32],
        up_limit_bytes_per_s: Some(LIMIT),
        ..Config::default()
    };
    let configs = (0..2).map(config).collect();
    let link = LinkModel { upload: LIMIT, ..LinkModel::default() };
    let trainer = Bookkeeper { tensors, ..Bookkeeper::new(2) };
    let mut network = Simulation::new(manifest, configs, vec![(0, 1)], link, 1, trainer);
    network.nodes[0].set_step_time(Time::from_millis(100));
    network.nodes[1].set_step_time(Time::from_millis(3_600_000));
    network.start_all();
    network.run(Time::from_millis(600_000));
    let plan = network.protocol(0).state().last_plan().unwrap();
    assert!(f64::from(plan.timing.byte_s) > 0.9 / LIMIT && plan.group_log2 >= 5, "{plan:?}");
}
