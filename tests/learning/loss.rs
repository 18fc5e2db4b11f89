//! What the settings of the library's runs learn.

use rumormill_node::LocalPlan;
use rumormill_node::prepare::prepared::Prepared;
use rumormill_node::study::simulated;
use rumormill_node::verdict::outcome::Outcome;

use crate::library::Regression;

const ROUNDS: u64 = 120;

/// A run with these flags of `local`. Its score is the negative loss, which is about 1 at first.
fn outcome(flags: &str) -> Outcome {
    let flags = format!("--method spsa --model softmax --rounds 8 {flags}");
    let words = Vec::from_iter(flags.split(' ').map(String::from));
    let mut plan = LocalPlan::from_flags(&words, simulated::id, &[]).unwrap();
    let founders = plan.prepared.manifest.founders.clone();
    plan.prepared = Prepared::of_loss(Regression::new(), founders, ROUNDS).unwrap();
    simulated::run(&plan, &|| false).unwrap()
}

#[test]
fn a_loss_is_minimized_by_two_members() {
    let score = outcome("--nodes 2").score;
    assert!(score > -1e-4, "{score}");
}

#[test]
fn a_loss_is_minimized_beside_liars_and_these_are_left_out() {
    let Outcome { score, members, .. } = outcome("--nodes 7 --faulty 2:sign-flip");
    assert!(score > -1e-4, "{score}");
    let left_out = Vec::from_iter(members.iter().map(|member| member.rounds_left_out));
    let (honest, liars) = left_out.split_at(5);
    assert!(honest == [0; 5] && liars.iter().all(|rounds| *rounds > ROUNDS / 2), "{left_out:?}");
}
