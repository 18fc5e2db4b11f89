//! The default defense of SPSA against liars that know it. Members have private shards, and there are no audits.

use std::sync::Arc;

use rumormill::base::id::{Origin, Round};
use rumormill::base::time::Time;
use rumormill::fault::own::{Knowledge, OwnAttack};
use rumormill::protocol::Test;
use rumormill::run::attendance::MemberAttendance;
use rumormill::run::manifest::Parts;
use rumormill_node::LocalPlan;
use rumormill_node::study::simulated::{self, Network, network};
use rumormill_node::verdict::outcome::Outcome;
use rumormill_simulator::link::LinkModel;
use rumormill_simulator::network::Action;

use super::spsa::{finished, plan};
use crate::support::Home;

const SEVEN: &str = "--nodes 7 --family ring --rounds 200 --seed 1";
const FORTY: &str = "--nodes 40 --family ring --shards iid --probes 96 --seed 31";

pub(super) fn outcome(plan: &LocalPlan) -> Outcome {
    simulated::run(plan, &|| false).unwrap()
}

/// The rounds in which each member was left out.
pub(super) fn left_out(network: &Network) -> Vec<u64> {
    let credits = network.protocol(0).state().credits(&network.manifest);
    credits.iter().map(|credit| credit.left_out).collect()
}

fn attendance(network: &Network, member: u16) -> MemberAttendance {
    network.protocol(0).state().attendance_of(Origin(member))
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn liars_that_undo_the_progress_cost_little_with_the_bound() {
    let mut plan = plan(&format!("{SEVEN} --shards iid --faulty 2:credit"));
    let judged = outcome(&plan);
    let parts = Parts { bound: false, panels: false, ..Parts::default() };
    plan.prepared.manifest.subspace.overrides.parts = parts;
    let free = outcome(&plan);
    assert!(judged.score > 0.92 && free.score < 0.87, "{} {}", judged.score, free.score);
    for (node, member) in judged.members.iter().enumerate() {
        let by_judges = member.left_out_by.iter().find(|failed| failed.test == Test::Judges);
        assert_eq!(by_judges.is_some_and(|failed| failed.rounds > 100), node >= 5, "{member:?}");
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn honest_members_count_also_with_unlike_rows() {
    for shards in ["iid", "dirichlet:1"] {
        let clean = outcome(&plan(&format!("{SEVEN} --shards {shards}")));
        assert!(clean.members.iter().map(|member| member.rounds_left_out).sum::<u64>() <= 14);
        assert!(
            clean.members.iter().all(|member| member.weight > Some(0.9)),
            "{:?}",
            clean.members
        );
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_distant_member_costs_no_near_one_its_weight() {
    let network = finished(&plan("--nodes 4 --family complete --rounds 240 --seed 1"), |network| {
        let link = LinkModel { latency: Time::from_millis(75), ..LinkModel::default() };
        network.links.edges.extend((0..3).map(|other| ((other, 3), link.clone())));
    });
    assert!(left_out(&network).iter().sum::<u64>() <= 16, "{:?}", left_out(&network));
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_fast_member_counts_although_it_could_always_be_ahead() {
    let plan = plan("--nodes 4 --family complete --rounds 200 --batch 512 --seed 1");
    let network = finished(&plan, |network| network.nodes[1].pass_time.0 /= 3);
    assert!(left_out(&network).iter().sum::<u64>() <= 16, "{:?}", left_out(&network));
}

#[test]
fn flipped_signs_are_named_within_a_height() {
    let mut network = network(&plan("--nodes 7 --faulty 2:sign-flip")).unwrap();
    let mut times = (1..10_000).map(Time::from_millis);
    while network.protocol(0).certified() == 0 {
        network.run(times.next().unwrap());
    }
    let protocol = network.protocol(0);
    for member in (0..7).map(Origin) {
        assert_eq!(protocol.state().attendance_of(member).lasting().is_some(), member.0 >= 5);
    }
    let found = protocol.weights(Round(7)).unwrap().left_out;
    assert_eq!(found, [(Origin(5), Test::Cosines), (Origin(6), Test::Cosines)]);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_node_that_returns_derives_the_same_weights_by_itself() {
    let flags = "--nodes 7 --family complete --model softmax --batch 64 --shards iid --rounds 160";
    let network = finished(&plan(&format!("{flags} --faulty 1:pump")), |network| {
        network.cache = None;
        network.plan(Time::from_millis(300), Action::Crash { node: 2, lost_tail: 0 });
        network.plan(Time::from_millis(900), Action::Start(2));
    });
    assert!(network.protocol(2).state() == network.protocol(0).state());
    let weights = network.protocol(2).weights(Round(159)).unwrap().weights;
    assert!(weights[6] < 0.9 && weights[2] > 0.9, "{weights:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn without_audits_the_subspace_method_withstands_a_steady_push_by_its_momenta() {
    let flags = "--method subspace --nodes 7 --shards iid --rounds 200 --seed 11 --faulty 2:push";
    let words = Vec::from_iter(flags.split(' ').map(String::from));
    let mut plan = LocalPlan::from_flags(&words, simulated::id, &[]).unwrap();
    let with = outcome(&plan).score;
    plan.prepared.manifest.subspace.parameters = 0;
    let without = outcome(&plan).score;
    assert!(with > without + 0.05, "{with} {without}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_member_that_comes_late_counts_from_its_first_round() {
    let plan = plan("--nodes 7 --family complete --rounds 240 --seed 1");
    let network = finished(&plan, |network| {
        network.plan(Time::from_millis(5), Action::Crash { node: 6, lost_tail: 0 });
        network.plan(Time::from_millis(1000), Action::Start(6));
    });
    let counted = network.protocol(0).counted_steps().unwrap();
    assert!((20..200).contains(&counted[6]), "{counted:?}");
    assert_eq!(left_out(&network), [0; 7]);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn flipped_signs_stay_out_although_a_linear_model_soon_has_little_to_learn() {
    let home = Home::new();
    home.run("example", 0);
    let data = home.path("mine.csv");
    let flags = format!("{SEVEN} --shards iid --model softmax --data {}", data.display());
    let rounds = left_out(&finished(&plan(&format!("{flags} --faulty 2:sign-flip")), |_| ()));
    assert!(rounds[5..].iter().all(|rounds| *rounds > 160), "{rounds:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn among_forty_members_flipped_signs_are_found_in_the_first_height() {
    let flags = format!("{FORTY} --rounds 16 --faulty 13:sign-flip");
    let rounds = left_out(&finished(&plan(&flags), |_| ()));
    assert!(rounds[27..].iter().sum::<u64>() > 13 * 16 / 2, "{rounds:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn honest_members_count_although_tiny_shards_disagree_at_the_optimum() {
    let home = Home::new();
    home.run("example", 0);
    let data = home.path("mine.csv");
    let flags = format!("--data {} --model softmax --shards iid --nodes 5", data.display());
    let lost = |seed: u64| -> u64 {
        left_out(&finished(&plan(&format!("{flags} --rounds 400 --seed {seed}")), |_| ()))
            .iter()
            .sum()
    };
    let rounds: Vec<u64> = (4..10).map(lost).collect();
    assert!(rounds.iter().sum::<u64>() <= 6 * 5 * 400 / 100, "{rounds:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn honest_members_count_even_if_they_are_slow_or_late() {
    let flags = "--nodes 7 --shards iid --rounds 200 --family complete --model softmax --batch 64";
    let network = finished(&plan(flags), |network| {
        network.nodes[5].pass_time.0 *= 30;
        network.plan(Time::from_millis(20), Action::Crash { node: 6, lost_tail: 0 });
        network.plan(Time::from_millis(400), Action::Start(6));
    });
    assert!(left_out(&network).iter().all(|rounds| *rounds <= 2), "{:?}", left_out(&network));
    let counted = network.protocol(0).counted_steps().unwrap();
    assert!(counted.iter().all(|rounds| *rounds > 50), "{counted:?}");
    for member in 0..7 {
        let attended = attendance(&network, member);
        assert!(attended.judged > 0 && attended.named().is_none(), "{member}: {attended:?}");
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn honest_members_count_while_a_tiny_model_overfits() {
    let home = Home::new();
    home.run("example", 0);
    let data = home.path("mine.csv");
    let flags = format!("--data {} --model mlp:16 --nodes 4 --rounds 400", data.display());
    let rounds = left_out(&finished(&plan(&flags), |_| ()));
    assert!(rounds.iter().sum::<u64>() <= 16, "{rounds:?}");
}

/// Sends an honest member's values, and their opposite in heights 10 to 19.
struct Interlude;

impl OwnAttack for Interlude {
    fn forge(&self, honest: &[Vec<f64>], known: &Knowledge<'_>) -> Vec<f64> {
        let sign = if (80..160).contains(&known.round.0) { -1.0 } else { 1.0 };
        honest[0].iter().map(|value| sign * value).collect()
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_member_that_turns_is_named_within_eight_heights_and_counts_again_afterwards() {
    let flags = "--nodes 7 --shards iid --rounds 280 --probes 96 --faulty 1:sign-flip";
    let mut plan = plan(flags);
    plan.own_attacks.insert(6, Arc::new(Interlude));
    let mut network = network(&plan).unwrap();
    let mut after = |heights| {
        while network.protocol(0).certified() < heights {
            assert!(network.now < Time::from_millis(60_000));
            network.run(network.now + Time::from_millis(5));
        }
        attendance(&network, 6)
    };
    assert_eq!(after(10).flagged, 0);
    assert!(after(18).lasting().is_some());
    assert!(!after(32).is_left_out());
}
