//! With few probes, members probe each other's momenta. They have private shards, there are no
//! audits, and liars also lie as judges.

use rumormill::base::id::Round;
use rumormill::base::time::Time;
use rumormill::run::manifest::{Parts, Width};
use rumormill_node::LocalPlan;
use rumormill_simulator::network::Action;

use super::momenta::{left_out, outcome};
use super::spsa::{accuracy, finished, plan};

const ROUNDS: u64 = 480;

/// A run of the digits whose records have 24 probes of 4 rows.
fn short_records(flags: &str) -> LocalPlan {
    plan(&format!(
        "--shards iid --model mlp:96 --probes 24 --batch 16 --rounds {ROUNDS} --rounds-per-height 16 \
         --step 0.03 --decay-from 0 --seed 1 {flags}"
    ))
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn probes_find_a_pull_that_records_do_not_show_and_taking_it_back_mends_more() {
    let mut plan = short_records("--nodes 7 --faulty 2:anchor");
    let mut score = |parts: Parts| {
        plan.prepared.manifest.subspace.overrides.parts = parts;
        outcome(&plan).score
    };
    let whole = score(Parts::default());
    let kept = score(Parts { reach: false, ..Parts::default() });
    let unprobed = score(Parts { slope: false, reach: false, ..Parts::default() });
    assert!(whole > kept + 0.01 && whole > unprobed + 0.03, "{whole} {kept} {unprobed}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn flipped_signs_are_mostly_left_out_and_judging_takes_an_eighth_of_the_time() {
    let network = finished(&short_records("--nodes 7 --faulty 2:sign-flip"), |_| ());
    let rounds = left_out(&network);
    assert_eq!(rounds[..5], [0; 5]);
    assert!(rounds[5..].iter().all(|rounds| *rounds > ROUNDS / 2), "{rounds:?}");
    let stats = network.protocol(0).stats();
    let share = stats.judging.as_secs_f64() / stats.running.as_secs_f64();
    assert!(share > 0.0 && share <= 0.125, "{share}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn honest_members_keep_their_weight_and_a_framed_one_keeps_half() {
    for (flags, honest, least) in
        [("--nodes 4", 4, 0.9), ("--nodes 16", 16, 0.9), ("--nodes 7 --faulty 2:frame", 5, 0.5)]
    {
        let members = &outcome(&short_records(flags)).members[..honest];
        let weights: Vec<f64> = members.iter().map(|member| member.weight.unwrap()).collect();
        let left_out: u64 = members.iter().map(|member| member.rounds_left_out).sum();
        assert!(weights.iter().sum::<f64>() > 0.9 * honest as f64, "{flags}: {weights:?}");
        assert!(weights.iter().all(|weight| *weight > least - 0.1), "{flags}: {weights:?}");
        assert!(100 * left_out <= honest as u64 * ROUNDS, "{flags}: {left_out}");
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn lying_judges_cut_nobody_while_they_are_half_of_the_senders() {
    let mut plan = short_records("--nodes 7 --faulty 2:drift:1");
    plan.abstaining = (2..5).collect();
    let members = outcome(&plan).members;
    assert!(members[..2].iter().all(|member| member.rounds_left_out == 0), "{members:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn with_wide_probes_judges_leave_out_a_liar_and_no_honest_member() {
    let mut plan = short_records("--nodes 7 --faulty 2:ascent");
    plan.prepared.manifest.spsa.as_mut().unwrap().width = Width(-5);
    let rounds = left_out(&finished(&plan, |_| ()));
    assert!(rounds[..5] == [0; 5] && rounds[5..].iter().all(|it| *it > ROUNDS / 2), "{rounds:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn judges_suffice_where_the_bound_has_no_room() {
    let mut plan = short_records("--nodes 7 --faulty 2:ascent");
    plan.prepared.manifest.subspace.parameters = 1 << 20;
    assert!(!plan.prepared.manifest.has_momenta());
    let rounds = left_out(&finished(&plan, |_| ()));
    assert!(rounds[..5] == [0; 5] && rounds[5..].iter().all(|it| *it > ROUNDS / 2), "{rounds:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn nodes_that_return_have_the_same_model_after_records_were_taken_back() {
    let plan = short_records("--nodes 7 --family complete --faulty 2:anchor");
    let uninterrupted = finished(&plan, |_| ());
    let part = |share: f64| Time::from_secs_f64(share * uninterrupted.now.as_secs_f64());
    let network = finished(&plan, |network| {
        network.cache = None;
        for (node, from, to) in [(1, 0.1, 0.5), (2, 0.6, 0.65)] {
            network.plan(part(from), Action::Crash { node, lost_tail: 0 });
            network.plan(part(to), Action::Start(node));
        }
    });
    for node in [1, 2] {
        assert!(network.protocol(node).state() == network.protocol(0).state());
        let weights = |node| network.protocol(node).weights(Round(ROUNDS - 1)).unwrap().weights;
        assert_eq!(weights(node), weights(0));
    }
    assert!(accuracy(&network) > accuracy(&uninterrupted) - 0.1);
}
