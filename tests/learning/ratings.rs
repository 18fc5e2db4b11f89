//! Ratings, the defense of runs whose momenta do not fit, against liars that know it.
//! Members have private shards, and there are no audits.

use std::sync::Arc;

use rumormill::aggregation::Opposition;
use rumormill::base::id::Origin;
use rumormill::base::time::Time;
use rumormill::fault::own::{Knowledge, OwnAttack};
use rumormill::run::attendance::MemberAttendance;
use rumormill_node::LocalPlan;
use rumormill_node::study::simulated::{Network, network};
use rumormill_simulator::network::Action;

use super::spsa::{accuracy, finished, plan};
use crate::support::Home;

const FORTY: &str = "--nodes 40 --family ring --shards iid --probes 96 --seed 31";
const SEVEN: &str = "--nodes 7 --shards iid --rounds 200";

/// A plan without momenta.
pub(super) fn with_ratings(flags: &str) -> LocalPlan {
    let mut plan = plan(flags);
    plan.prepared.manifest.subspace.parameters = 0;
    plan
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
fn ratings_find_a_clique_that_momenta_do_not_show() {
    let mut plan = with_ratings(&format!("{SEVEN} --probes 96 --faulty 2:clique"));
    let rated = finished(&plan, |_| ());
    let usual = plan.prepared.manifest.clone();
    plan.prepared.manifest.subspace.overrides.rule = Some(Arc::new(Opposition));
    assert!(plan.prepared.manifest != usual, "another rule makes another run");
    let unrated = finished(&plan, |_| ());
    let scores = [&rated, &unrated].map(accuracy);
    assert!(scores[0] > scores[1] + 0.03, "{scores:?}");
    let rounds = left_out(&rated);
    assert!(rounds[..5] == [0; 5] && rounds[5..].iter().all(|rounds| *rounds > 100), "{rounds:?}");
    let stats = rated.protocol(0).stats();
    let share = stats.rating.as_secs_f64() / stats.running.as_secs_f64();
    assert!(share > 0.0 && share < 0.1, "{share}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn members_that_send_pure_noise_are_left_out_early_and_stay_out() {
    let flags = "--nodes 10 --family complete --shards iid --rounds 200 --probes 96";
    let rounds = left_out(&finished(&with_ratings(&format!("{flags} --faulty 3:random")), |_| ()));
    assert!(rounds[..7] == [0; 7] && rounds[7..].iter().all(|rounds| *rounds > 160), "{rounds:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn among_forty_members_flipped_signs_are_found_before_any_rating() {
    let flags = format!("{FORTY} --rounds 16 --faulty 13:sign-flip");
    let rounds = left_out(&finished(&with_ratings(&flags), |_| ()));
    assert!(rounds[27..].iter().sum::<u64>() > 13 * 16 / 2, "{rounds:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_verdict_against_many_liars_causes_no_rollback() {
    let flags = format!("{FORTY} --rounds 112 --decay-from 100 --faulty 13:label-flip");
    let network = finished(&with_ratings(&flags), |_| ());
    assert_eq!(network.protocol(0).state().guard().unwrap().rollbacks(), 0);
    assert!(left_out(&network)[27..].iter().all(|rounds| *rounds >= 48));
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn liars_that_behave_while_they_are_left_out_do_not_get_back_in() {
    let flags = |seed: u64| format!("{SEVEN} --probes 96 --seed {seed} --faulty 2:relapse");
    // When they are first found differs by some heights from run to run.
    let runs = [4, 5, 6, 7].map(|seed| left_out(&finished(&with_ratings(&flags(seed)), |_| ())));
    let mean = |member: usize| runs.iter().map(|rounds| rounds[member]).sum::<u64>() / 4;
    assert!(runs.iter().all(|rounds| rounds[..5] == [0; 5]), "{runs:?}");
    assert!(mean(5) > 160 && mean(6) > 160, "{runs:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn honest_members_count_although_tiny_shards_disagree_at_the_optimum() {
    let home = Home::new();
    home.run("example", 0);
    let data = home.path("mine.csv");
    let flags = format!("--data {} --model softmax --shards iid --nodes 5", data.display());
    let lost = |rules: fn(&str) -> LocalPlan, seed: u64| -> u64 {
        left_out(&finished(&rules(&format!("{flags} --rounds 400 --seed {seed}")), |_| ()))
            .iter()
            .sum()
    };
    let most = 5 * 400 / 100;
    for rules in [with_ratings, plan] {
        let rounds = Vec::from_iter((4..10).map(|seed| lost(rules, seed)));
        assert!(rounds.iter().sum::<u64>() <= 6 * most, "{rounds:?}");
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_steady_push_is_found_although_each_record_helps() {
    let network =
        finished(&with_ratings(&format!("{SEVEN} --batch 128 --faulty 2:inflate")), |_| ());
    let rounds = left_out(&network);
    assert!(rounds[..5] == [0; 5] && rounds[5..].iter().all(|rounds| *rounds > 140), "{rounds:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn liars_among_unlike_rows_stay_out_when_the_honest_members_no_longer_agree() {
    let flags = "--nodes 7 --shards dirichlet:1 --rounds 200 --probes 96 --faulty 2:alie";
    let rounds = left_out(&finished(&with_ratings(flags), |_| ()));
    assert!(rounds[..5].iter().all(|rounds| *rounds < 20), "{rounds:?}");
    assert!(rounds[5..].iter().all(|rounds| *rounds > 140), "{rounds:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn honest_members_count_even_if_they_are_slow_or_late() {
    let flags = format!("{SEVEN} --family complete --model softmax --batch 64");
    slow_and_late_members_count(&with_ratings(&flags));
    slow_and_late_members_count(&plan(&flags));
}

fn slow_and_late_members_count(plan: &LocalPlan) {
    let network = finished(plan, |network| {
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
    for plan in [with_ratings(&flags), plan(&flags)] {
        let rounds = left_out(&finished(&plan, |_| ()));
        assert!(rounds.iter().sum::<u64>() <= 16, "{rounds:?}");
    }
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
    follow_interlude(with_ratings(flags));
    follow_interlude(plan(flags));
}

fn follow_interlude(mut plan: LocalPlan) {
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
