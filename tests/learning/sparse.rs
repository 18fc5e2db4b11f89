//! The sparse method on the built-in digits, where chance is 0.1.

use super::simulate;
use crate::support::Home;

#[test]
#[ignore = "longer: takes a few seconds"]
fn default_settings_learn_the_digits() {
    let learned = simulate(&Home::empty(), "--rounds 200");
    assert!(learned.accuracy > 0.85, "{learned:?}");
}

/// Each member misses rounds, and takes another number of steps.
#[test]
#[ignore = "longer: takes a few seconds"]
fn two_members_with_unsteady_speeds_learn() {
    let flags = "--nodes 2 --gradient backprop --gradient-rate 20 --rounds 2000";
    let learned = simulate(&Home::empty(), flags);
    assert!(learned.accuracy > 0.8, "{learned:?}");
}

#[test]
fn four_members_learn_more_than_one_in_as_many_steps() {
    let flags = "--method sparse --rounds 400 --batch 8 --local-steps 5 --nodes";
    let [one, four] = [1, 4].map(|nodes| simulate(&Home::empty(), &format!("{flags} {nodes}")));
    assert!(four.loss < 0.9 * one.loss, "{one:?} {four:?}");
}

#[test]
fn orthogonalized_steps_learn_more() {
    let flags = "--model mlp:64,64 --method sparse --rounds 60 --nodes 1 --local-steps 5";
    let with = simulate(&Home::empty(), flags);
    let without = simulate(&Home::empty(), &format!("{flags} --no-orthogonalize"));
    assert!(with.loss < 0.95 * without.loss, "{with:?} {without:?}");
}

#[test]
fn two_liars_of_seven_ruin_the_model_only_without_monna() {
    let flags = "--method sparse --nodes 7 --family complete --rounds 200 --batch 32 \
                 --local-steps 10 --faulty 2:scaled-sign-flip";
    let with = simulate(&Home::empty(), flags).accuracy;
    let without = simulate(&Home::empty(), &format!("{flags} --selection mean")).accuracy;
    assert!(with > 0.85 && without < with - 0.2, "{with} {without}");
}
