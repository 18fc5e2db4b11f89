//! The default defense of SPSA against liars that know it. Members have private shards, and there are no audits.

use rumormill::base::id::{Origin, Round};
use rumormill::base::time::Time;
use rumormill::protocol::Test;
use rumormill::run::manifest::Parts;
use rumormill_node::LocalPlan;
use rumormill_node::study::simulated::{self, network};
use rumormill_node::verdict::outcome::Outcome;
use rumormill_simulator::link::LinkModel;
use rumormill_simulator::network::Action;

use super::ratings::{left_out, with_ratings};
use super::spsa::{finished, plan};
use crate::support::Home;

const SEVEN: &str = "--nodes 7 --family ring --rounds 200 --seed 1";

fn outcome(plan: &LocalPlan) -> Outcome {
    simulated::run(plan, &|| false).unwrap()
}

/// The scores against an attack: with the whole defense, and after a `change` of its parts.
fn with_and_without(attack: &str, change: fn(&mut Parts)) -> [f64; 2] {
    let mut plan = plan(&format!("{SEVEN} --shards iid --faulty 2:{attack}"));
    let whole = outcome(&plan).score;
    change(&mut plan.prepared.manifest.subspace.overrides.parts);
    [whole, outcome(&plan).score]
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn liars_that_undo_the_progress_cost_little_although_they_pass_ratings() {
    let flags = format!("{SEVEN} --shards iid --faulty 2:credit");
    let judged = outcome(&plan(&flags));
    let rated = outcome(&with_ratings(&flags));
    assert!(judged.score > 0.92 && rated.score < 0.9, "{} {}", judged.score, rated.score);
    for (node, member) in judged.members.iter().enumerate() {
        let by_judges = member.left_out_by.iter().find(|failed| failed.test == Test::Judges);
        assert_eq!(by_judges.is_some_and(|failed| failed.rounds > 100), node >= 5, "{member:?}");
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn the_bound_limits_liars_that_no_judge_has_found() {
    let mut plan = plan(&format!("{SEVEN} --shards iid --faulty 2:credit"));
    let parts = &mut plan.prepared.manifest.subspace.overrides.parts;
    *parts = Parts { earlier_judges: false, later_judges: false, ..*parts };
    let bounded = outcome(&plan);
    plan.prepared.manifest.subspace.overrides.parts.bound = false;
    let free = outcome(&plan);
    assert!(bounded.score > free.score + 0.05, "{} {}", bounded.score, free.score);
    assert!(bounded.members[6].weight < Some(0.6), "{:?}", bounded.members[6]);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn without_the_earlier_judges_a_gentle_pull_costs_more() {
    let [with, without] = with_and_without("anchor:0.25", |parts| parts.earlier_judges = false);
    assert!(with > without + 0.01, "{with} {without}");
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
