use super::*;
use crate::bookkeeper::Bookkeeper;
use rumormill::aggregation::Rule;
use rumormill::base::id::Round;
use rumormill::protocol::EdgeCount;
use rumormill::run::manifest::Subspace;

const RUN_KEY: u64 = 9_999;

fn ring(n: usize) -> Vec<(usize, usize)> {
    match n {
        1 => Vec::new(),
        2 => vec![(0, 1)],
        _ => (0..n).map(|i| (i, (i + 1) % n)).collect(),
    }
}

fn manifest(n: usize, rounds: u64) -> Manifest {
    Manifest {
        rounds,
        rounds_per_height: 4,
        founders: founders(0..n),
        subspace: Subspace { slots_per_round: 48, scale_exponent: -2, ..Subspace::default() },
        ..Manifest::template()
    }
}

fn network(n: usize, manifest: Manifest, link: LinkModel, seed: u64) -> Simulation<Bookkeeper> {
    let configs = (0..n)
        .map(|i| Config {
            clock_seed: [i as u8 + 1; 32],
            run_key: (i == 0).then(|| Keys::simulated(RUN_KEY)),
            gradient: if i % 2 == 0 { Gradient::Backprop } else { Gradient::Probe },
            linger: Time::from_millis(600_000),
            ..Config::default()
        })
        .collect();
    Simulation::new(manifest, configs, ring(n), link, seed, Bookkeeper::new(n))
}

/// A run whose founders are not named. The first node has the run's key.
fn open(minimum: u16, manifest: Manifest) -> Manifest {
    let key = Some(Keys::simulated(RUN_KEY).id());
    Manifest { founders: Founders::Minimum(minimum), key, ..manifest }
}

/// Runs until the limit. Then all nodes that are up must have finished with the same history and model.
fn assert_ends_identical(network: &mut Simulation<Bookkeeper>, limit_ms: u64, seed: u64) {
    network.run(Time::from_millis(limit_ms));
    let up: Vec<usize> =
        (0..network.nodes.len()).filter(|&i| network.nodes[i].protocol.is_some()).collect();
    let models = &network.trainer.models;
    for &i in &up {
        let protocol = network.protocol(i);
        assert!(
            protocol.is_finished(),
            "seed {seed}: node {i} is not finished at {:?}: {}; {:?}",
            network.now,
            protocol.missing(),
            protocol.training().stalled()
        );
        assert_eq!(protocol.digest(), network.protocol(up[0]).digest(), "seed {seed}: node {i}");
        assert!(models[i] == models[up[0]], "seed {seed}: model of node {i}");
    }
    assert!(!models[up[0]].is_empty());
}

/// Two finished runs whose loss is lowest after 16 heights: without local steps, and with them.
fn runs_with_a_rising_loss(single: Manifest) -> [Simulation<Bookkeeper>; 2] {
    let mut local = single.clone();
    local.subspace =
        Subspace { staleness: 1, local_steps: 5, local_steps_max: 5, ..local.subspace };
    [single, local].map(|manifest| {
        let mut network = network(4, manifest, LinkModel::default(), 1);
        network.trainer.best_round = 4 * 16;
        network.nodes.iter_mut().for_each(|node| node.config.gradient = Gradient::Backprop);
        network.start_all();
        assert_ends_identical(&mut network, 600_000, 1);
        network
    })
}

/// Five nodes end identical, and none contradicts itself, after six short crashes. `crash` gives the node of each, and the
/// number of entries that its log loses.
fn assert_crashes_do_no_harm(seed: u64, crash: impl Fn(u64) -> (usize, usize)) {
    let mut network = network(5, manifest(5, 24), LinkModel::default(), seed);
    network.start_all();
    for k in 0..6 {
        let (node, lost_tail) = crash(k);
        let time = Time::from_millis(300 + 350 * k + 13 * seed);
        network.plan(time, Action::Crash { node, lost_tail });
        network.plan(time + Time::from_millis(200), Action::Start(node));
    }
    assert_ends_identical(&mut network, 3_600_000, seed);
    let mut events = network.nodes.iter().flat_map(|node| &node.events);
    assert!(!events.any(|(_, event)| matches!(event, Event::Equivocation { .. })), "seed {seed}");
}

#[test]
fn nodes_on_a_ring_end_identical() {
    for n in [1, 2, 3, 8] {
        let mut network = network(n, manifest(n, 24), LinkModel::default(), 1);
        network.start_all();
        assert_ends_identical(&mut network, 600_000, 1);
        for node in &network.nodes {
            assert_eq!(node.complaints, Vec::<String>::new());
        }
    }
}

/// Seven members with MoNNA and local steps, of which the first `voters` vote. Those from `first_paused` to the fifth pause for a while.
/// Returns the weight that the last two have had meanwhile, and the number of heights of the run.
fn two_work_on(version: u16, voters: usize, first_paused: usize) -> (f64, u64) {
    let mut manifest = Manifest { version, ..manifest(voters, 400) };
    manifest.subspace = Subspace {
        selection: Rule::Nna,
        redundancy: 3,
        staleness: 1,
        local_steps: 5,
        local_steps_max: 5,
        ..manifest.subspace
    };
    let mut network = network(7, manifest, LinkModel::default(), 1);
    network.nodes.iter_mut().for_each(|node| node.config.gradient = Gradient::Backprop);
    network.start_all();
    let has_begun = |tenths: u64| {
        network.run(Time::from_millis(100 * tenths));
        network.protocol(0).certified() >= 30
    };
    assert!((1..6000).any(has_begun));
    let (length, first) =
        (Time::from_millis(120_000), network.protocol(6).training().round().0 + 2);
    (first_paused..5).for_each(|node| network.plan(network.now, Action::Pause { node, length }));
    let (end, mut weight) = (network.now + length, 0.0);
    for time in (network.now.0..end.0).step_by(Time::from_millis(100).0 as usize) {
        network.run(Time(time));
        let round = network.protocol(6).training().round().0 - 1;
        let weights = network.protocol(6).weights(Round(round)).filter(|_| round >= first);
        let me = network.protocol(6).state().roster().origin(&network.protocol(6).id()).unwrap();
        weight += weights.and_then(|own| own.weights.get(me.index()).copied()).unwrap_or(0.0);
    }
    assert_ends_identical(&mut network, 3_600_000, 1);
    (weight, network.protocol(0).certified())
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn two_of_seven_have_no_weight_beside_the_only_voter() {
    assert_eq!(two_work_on(21, 1, 1), (0.0, 100));
    assert!(two_work_on(20, 1, 1).0 > 0.0);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn the_rounds_of_two_of_seven_voters_neither_count_nor_use_up_the_run() {
    let (weight, heights) = two_work_on(21, 7, 0);
    assert!(weight == 0.0 && heights > 100, "{weight} {heights}");
    let (weight, heights) = two_work_on(20, 7, 0);
    assert!(weight > 0.0 && heights == 100, "{weight} {heights}");
}

#[test]
fn a_rising_validation_loss_ends_a_run_with_its_best_model() {
    let networks = runs_with_a_rising_loss(Manifest { validation_rows: 1, ..manifest(4, 4000) });
    // With one step per round, a run waits longer for a lower loss.
    for (network, heights) in networks.iter().zip([44, 36]) {
        assert_eq!(network.protocol(0).certified(), heights);
        assert!(network.trainer.models[0] == network.trainer.kept[&16]);
    }
}

#[test]
fn a_rising_loss_is_rolled_back_to_the_same_model_everywhere() {
    let mut manifest = Manifest { guard: true, ..manifest(4, 4 * 40) };
    manifest.subspace.audit_permille = 200;
    for network in runs_with_a_rising_loss(manifest) {
        let guard = network.protocol(0).state().guard().unwrap();
        assert!(guard.rollbacks() > 1, "{guard:?}");
        // Only the heights after the last rollback are left of those after the best model.
        let resumed = Round(4 * guard.last().unwrap().resumes());
        let mut model = network.trainer.models[0].clone();
        model.retain(|(round, _), _| *round < resumed);
        assert!(model == network.trainer.kept[&16]);
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_run_keeps_its_time_limit_when_its_machines_become_slower() {
    let manifest = Manifest { time_limit_ms: 60_000, ..manifest(4, 1 << 20) };
    let mut network = network(4, manifest, LinkModel::default(), 1);
    network.start_all();
    network.run(Time::from_millis(40_000));
    network.nodes.iter_mut().for_each(|node| node.pass_time = Time(5 * node.pass_time.0));
    assert_ends_identical(&mut network, 600_000, 1);
    let took_s = network.protocol(0).stats().running.as_secs_f64();
    assert!((54.0..66.0).contains(&took_s), "{took_s}");
}

#[test]
fn waiting_for_the_only_other_member_does_not_use_up_a_time_limit() {
    let manifest = Manifest { time_limit_ms: 60_000, ..manifest(2, 1 << 20) };
    let mut network = network(2, manifest, LinkModel::default(), 1);
    network.start_all();
    network.plan(Time::from_millis(10_000), Action::Crash { node: 0, lost_tail: 0 });
    network.plan(Time::from_millis(200_000), Action::Start(0));
    assert_ends_identical(&mut network, 600_000, 1);
    let again_s = network.protocol(0).stats().running.as_secs_f64();
    assert!((35.0..55.0).contains(&again_s), "{again_s}");
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let trace = || {
        let mut network = network(5, manifest(5, 16), LinkModel::default(), 3);
        network.start_all();
        network.run(Time::from_millis(600_000));
        let events: Vec<_> = network.nodes.into_iter().map(|node| node.events).collect();
        (network.now, events)
    };
    assert_eq!(trace(), trace());
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn shared_results_and_passed_frames_change_nothing() {
    let trace = |shares: bool, passes: bool, selection, audit_permille| {
        let link = LinkModel { loss: 0.1, ..LinkModel::default() };
        let redundancy = if selection == Rule::Mean { 1 } else { 3 };
        let mut manifest = manifest(6, 24);
        manifest.subspace = Subspace { selection, redundancy, audit_permille, ..manifest.subspace };
        let mut network = network(6, manifest, link, 3);
        network.cache = shares.then(Cache::default);
        network.passes_frames = passes;
        network.start_all();
        network.plan(Time::from_millis(500), Action::Crash { node: 1, lost_tail: 0 });
        network.plan(Time::from_millis(900), Action::Start(1));
        network.run(Time::from_millis(600_000));
        let events: Vec<_> = network.nodes.into_iter().map(|node| node.events).collect();
        (network.now, network.links.bytes, events, network.trainer.models)
    };
    for (rule, audits) in [(Rule::Mean, 0), (Rule::Mean, 200), (Rule::Nnm, 0)] {
        let plain = trace(false, false, rule, audits);
        assert!(trace(true, false, rule, audits) == plain, "{rule}, {audits}: shared results");
        assert!(trace(false, true, rule, audits) == plain, "{rule}, {audits}: passed frames");
        assert!(trace(true, true, rule, audits) == plain, "{rule}, {audits}: both");
    }
}

/// Checks trailing models through late records, partitions and a crash. A trailing model holds exactly what was
/// certified before some round two heights ago.
#[test]
#[ignore = "sweeps: takes long"]
fn trailing_models_are_those_of_a_round_two_heights_ago() {
    let mut checked = 0;
    for seed in crate::seeds(8) {
        let link = LinkModel { loss: 0.3, ..LinkModel::default() };
        let mut manifest = manifest(6, 96);
        manifest.subspace.audit_permille = 1000;
        let mut network = network(6, manifest, link, seed);
        network.start_all();
        network.plan(Time::from_millis(500), Action::Crash { node: 1, lost_tail: 0 });
        network.plan(Time::from_millis(900), Action::Start(1));
        for step in 1..300 {
            network.run(Time::from_secs_f64(2.0 * f64::from(step)));
            for node in 0..6 {
                let Some(protocol) = &network.nodes[node].protocol else { continue };
                let certified = 4 * protocol.certified();
                let mut rounds = certified.saturating_sub(16)..certified;
                let fits = rounds.any(|round| {
                    let mut model = network.trainer.models[node].clone();
                    let changes = protocol.take_back_from(Round(round)).unwrap_or_default();
                    Bookkeeper::book(&mut model, &changes);
                    model == network.trainer.trailing[node]
                });
                checked += usize::from(fits);
                let audits = protocol.stats().audits;
                assert!(fits || audits == 0, "seed {seed}, {step}, node {node}");
            }
        }
        assert_ends_identical(&mut network, 3_000_000, seed);
    }
    assert!(checked as u64 > 625 * crate::seeds(8).end, "{checked}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn lost_doubled_and_reordered_frames_do_not_divide_the_nodes() {
    for seed in crate::seeds(60) {
        let link = LinkModel { loss: 0.3, duplication: 0.2, reorder: 0.2, ..LinkModel::default() };
        let mut network = network(6, manifest(6, 16), link, seed);
        network.start_all();
        assert_ends_identical(&mut network, 3_600_000, seed);
    }
}

/// A node that is a height ahead must not assume that its neighbor holds the records that the neighbor ignored.
#[test]
fn records_of_a_height_that_is_not_open_yet_are_sent_later() {
    for seed in crate::seeds(40) {
        let link = LinkModel {
            latency: Time::from_millis(4),
            jitter: Time::from_millis(12),
            ..LinkModel::default()
        };
        let n = 2 + seed as usize % 2;
        let mut short = Manifest { rounds_per_height: 2, ..manifest(n, 64) };
        short.subspace.staleness = 4;
        let mut network = network(n, short, link, seed);
        network.start_all();
        network.nodes[0].pass_time = Time::from_millis(1 + seed % 5);
        network.nodes[1].pass_time = Time::from_millis(1 + seed % 7);
        assert_ends_identical(&mut network, 3_600_000, seed);
        let full_minutes = network.now.as_secs_f64() / 60.0;
        assert!(full_minutes < 10.0, "seed {seed}: only patience ended it");
    }
}

#[test]
fn a_late_starter_catches_up() {
    let mut network = network(5, manifest(5, 32), LinkModel::default(), 1);
    for node in 0..4 {
        network.start(node);
    }
    network.plan(Time::from_millis(5_000), Action::Start(4));
    assert_ends_identical(&mut network, 3_600_000, 1);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn crashed_nodes_resume_and_never_contradict_themselves() {
    for seed in crate::seeds(60) {
        assert_crashes_do_no_harm(seed, |k| (((seed + k * 7) % 5) as usize, 0));
    }
}

/// The log loses its end if a backup is put back or the disk loses its last writes. The node then asks its
/// neighbors first. One node of five forgets, which is the tolerated number. A node that has forgotten an ack
/// abstains in that height.
#[test]
#[ignore = "longer: takes a few seconds"]
fn nodes_whose_logs_lost_their_ends_never_contradict_themselves() {
    for seed in crate::seeds(60) {
        assert_crashes_do_no_harm(seed, |k| {
            let node = ((seed + k / 2 * 7) % 5) as usize;
            let forgetful = node == (seed % 5) as usize;
            (node, usize::from(forgetful) * (1 + (seed + 3 * k) as usize % 12))
        });
    }
}

#[test]
fn a_minority_stalls_and_is_identical_after_healing() {
    let mut network = network(7, manifest(7, 40), LinkModel::default(), 1);
    network.start_all();
    network.plan(Time::from_millis(500), Action::Partition(BTreeSet::from([0, 1])));
    network.plan(Time::from_millis(20_000), Action::Heal);
    assert_ends_identical(&mut network, 3_600_000, 1);
}

/// A node that joins and measures for a while has no vote, so no node waits for it.
#[test]
fn visitors_that_go_for_good_stop_nobody() {
    for seed in crate::seeds(10) {
        let mut network = network(7, manifest(2, 160), LinkModel::default(), seed);
        network.edges = (0..7).flat_map(|a| (a + 1..7).map(move |b| (a, b))).collect();
        network.start_all();
        for visitor in 2..7 {
            let time = Time::from_millis(1_500 + 300 * visitor as u64 + 37 * seed);
            network.plan(time, Action::Crash { node: visitor, lost_tail: 0 });
        }
        assert_ends_identical(&mut network, 3_600_000, seed);
        assert!(network.protocol(0).state().roster().len() > 2, "nobody joined");
        let last = network.nodes[0]
            .events
            .iter()
            .rfind(|(_, event)| matches!(event, Event::Finished { .. }));
        let ended = last.expect("it has finished").0;
        assert!(ended < Time::from_millis(60_000), "seed {seed}: {ended:?}");
    }
}

/// Only one of two founders votes. When it leaves, the other continues alone. When it comes back, it follows the
/// other.
#[test]
fn a_voter_that_leaves_hands_on_its_vote() {
    for seed in crate::seeds(10) {
        let mut network = network(2, manifest(2, 80), LinkModel::default(), seed);
        network.start_all();
        network.plan(Time::from_millis(700 + 50 * seed), Action::Leave { node: 0, gone: None });
        network.plan(Time::from_millis(60_000), Action::Start(0));
        network.run(Time::from_millis(50_000));
        let friend = network.protocol(1);
        assert!(friend.is_finished(), "seed {seed}: {}", friend.missing());
        assert_ends_identical(&mut network, 600_000, seed);
        let has_left =
            |node: usize| network.nodes[node].events.iter().any(|(_, event)| *event == Event::Left);
        assert!(has_left(0) && !has_left(1));
    }
}

/// If the founder without a vote is away, the voter continues. If the voter is away, the other founder waits until
/// it is back.
#[test]
fn a_friend_that_sleeps_is_not_waited_for() {
    for (sleeper, goes_on) in [(1, true), (0, false)] {
        let mut network = network(2, manifest(2, 80), LinkModel::default(), 1);
        network.start_all();
        network.plan(Time::from_millis(700), Action::Crash { node: sleeper, lost_tail: 0 });
        network.plan(Time::from_millis(3_000_000), Action::Start(sleeper));
        network.run(Time::from_millis(2_900_000));
        let awake = network.protocol(1 - sleeper);
        assert_eq!(awake.is_finished(), goes_on);
        assert_ends_identical(&mut network, 3_600_000, 1);
    }
}

/// Guards against a defect: an exchange that began before the other node knew the founders was never answered, and
/// blocked further exchanges for ten seconds.
#[test]
fn an_exchange_that_meets_a_node_before_its_start_is_answered() {
    for seed in crate::seeds(32) {
        let open = open(3, manifest(3, 16));
        let mut network = network(3, open, LinkModel::default(), seed);
        network.start_all();
        assert_ends_identical(&mut network, 3_600_000, seed);
        for node in &network.nodes {
            for EdgeCount { fired, completed, .. } in
                node.protocol.as_ref().unwrap().neighbors().edges()
            {
                assert!(2 * completed > fired, "seed {seed}: {completed} of {fired}");
            }
        }
    }
}

#[test]
fn founders_wait_quietly_and_start_as_soon_as_the_last_one_comes() {
    for seed in crate::seeds(8) {
        let mut network = network(4, open(4, manifest(4, 16)), LinkModel::default(), seed);
        // News of the last founder must pass all others, and the list of founders must come back.
        network.edges = vec![(0, 1), (1, 2), (2, 3)];
        (0..3).for_each(|node| network.start(node));
        let comes = Time::from_millis(600_000);
        network.plan(comes, Action::Start(3));
        network.run(Time::from_millis(599_000));
        let sent = network.protocol(0).stats().bytes_sent;
        assert!(sent < 100_000, "seed {seed}: {sent} bytes");
        assert_ends_identical(&mut network, 3_600_000, seed);
        for node in &network.nodes {
            let started =
                node.events.iter().find(|(_, event)| matches!(event, Event::Started { .. }));
            let after = started.unwrap().0.since(comes);
            assert!(after < Time::from_millis(1_500), "seed {seed}: {after:?}");
        }
    }
}

#[test]
fn founders_that_find_each_other_start_and_a_joiner_becomes_a_member() {
    let open = open(4, manifest(4, 40));
    let mut network = network(5, open, LinkModel::default(), 1);
    for node in 0..4 {
        network.start(node);
    }
    network.plan(Time::from_millis(1_000), Action::Start(4));
    assert_ends_identical(&mut network, 3_600_000, 1);
    assert_eq!(network.protocol(0).state().roster().len(), 5);
    let joined = |(_, event): &(Time, Event)| matches!(event, Event::Joined { .. });
    assert!(network.nodes[4].events.iter().any(joined));
    assert!(network.protocol(4).stats().slots > 0);
}

/// Some visitors return with their logs after they were retired. The late ones begin with a snapshot.
#[test]
#[ignore = "sweeps: takes long"]
fn visitors_take_the_places_of_those_that_left() {
    const NODES: usize = 64;
    let mut manifest = manifest(4, 2400);
    manifest.subspace = Subspace {
        selection: Rule::Stack,
        redundancy: 3,
        audit_permille: 50,
        window: 4,
        ..manifest.subspace
    };
    let mut network = network(NODES, open(4, manifest), LinkModel::default(), 1);
    network.edges = ring(4).into_iter().chain((4..NODES).map(|node| (node, node % 4))).collect();
    network.retained = Some(40);
    (0..4).for_each(|node| network.start(node));
    for node in (4..NODES).chain(4..8) {
        network.start(node);
        let id = network.nodes[node].keys.id();
        while network.protocol(node).stats().slots == 0
            || network.protocol(0).state().roster().origin(&id).is_none()
        {
            assert!(!network.run(network.now + Time::from_millis(700)), "node {node} did not join");
        }
        if node >= 8 || network.nodes[NODES - 1].life == 0 {
            network.act(Action::Crash { node, lost_tail: 0 });
        }
    }
    assert_ends_identical(&mut network, 3_600_000, 1);
    assert!(network.nodes.iter().all(|node| node.complaints.is_empty()));
    assert_eq!(network.protocol(0).state().excluded(), BTreeMap::new());
    let places = network.protocol(0).state().roster().len();
    assert!(places < NODES - 8, "{places}");
}

#[test]
fn a_follower_measures_nothing_and_keeps_its_vote() {
    let mut network =
        network(5, Manifest { lapse_s: 3, ..manifest(5, 200) }, LinkModel::default(), 1);
    network.start_all();
    network.handle(2, Input::Follow(true));
    assert_ends_identical(&mut network, 600_000, 1);
    let follower = network.protocol(2);
    assert_eq!((follower.stats().backward, follower.state().voters().voting().len()), (1, 5));
    assert!(follower.state().voters().time() > 3);
}

/// The follower decides alone. The other member is a founder that was away, or a newcomer.
#[test]
#[ignore = "longer: takes a few seconds"]
fn a_follower_saves_the_rounds_for_a_member_that_measures_and_goes_on_with_it_at_once() {
    for seed in crate::seeds(24) {
        let (founders, staleness) = (1 + seed as u16 % 2, [1, 2, 16][seed as usize % 3]);
        let mut manifest = open(founders, manifest(founders.into(), 400));
        manifest.subspace.staleness = staleness;
        let mut network = network(2, manifest, LinkModel::default(), seed);
        for node in &mut network.nodes {
            node.config.gradient = Gradient::Backprop;
            node.config.quarantine = Time::from_millis(5_000);
        }
        (0..founders as usize).for_each(|node| network.start(node));
        network.run(Time::from_millis(200 + 40 * seed));
        let voter = network.protocol(0).state().clone();
        let voter = voter.roster().id(voter.voters().voting()[0]).copied();
        let follower = usize::from(Some(network.nodes[0].keys.id()) != voter);
        network.handle(follower, Input::Follow(true));
        network.act(Action::Crash { node: 1 - follower, lost_tail: 0 });
        network.run(Time::from_millis(10_000));
        let round =
            |network: &Simulation<Bookkeeper>| network.protocol(follower).training().round().0;
        let before = round(&network);
        network.run(Time::from_millis(60_000));
        assert_eq!(round(&network), before, "seed {seed}");

        network.start(1 - follower);
        network.run(Time::from_millis(120_000));
        assert_eq!(round(&network), 400, "seed {seed}");
        let measured = network.protocol(1 - follower).stats().backward;
        assert!(measured + before + 50 > 400, "seed {seed}: {measured} after {before}");
    }
}

#[test]
fn a_rest_of_the_voters_costs_time_but_no_round() {
    let mut network = network(3, manifest(3, 24), LinkModel::default(), 1);
    network.start_all();
    (0..3).for_each(|node| network.handle(node, Input::Rest(Time::from_millis(60_000))));
    network.run(Time::from_millis(59_000));
    assert_eq!(network.protocol(0).certified(), 0);
    assert_ends_identical(&mut network, 70_000, 1);
    assert_eq!(network.protocol(0).stats().impatient, 0);
}

#[test]
fn a_round_of_local_steps_waits_for_records_that_arrive_hop_by_hop() {
    let mut manifest = manifest(24, 8);
    manifest.subspace =
        Subspace { staleness: 1, local_steps: 5, local_steps_max: 5, ..manifest.subspace };
    let link = LinkModel { latency: Time::from_millis(150), ..LinkModel::default() };
    let mut network = network(24, manifest, link, 1);
    for node in &mut network.nodes {
        node.config.gradient = Gradient::Backprop;
    }
    network.start_all();
    assert_ends_identical(&mut network, 600_000, 1);
    assert!((0..24).all(|node| network.protocol(node).stats().impatient == 0));
}
