//! Each rule for scripts, in an evening that needs it. A *point* is a hundredth of accuracy.

use std::ops::Range;

use super::honest::{Accident, Checked, Friend, HonestEvening};
use super::*;

/// A run with a rule ends at most this number of points below its reference.
const NEAR: f64 = 2.0;

/// A run that is spoiled ends more than this number of points below its reference.
const FAR: f64 = 5.0;

fn below(seed: u64, given: &Variation) -> f64 {
    Evening::draw(seed, given).compare().unwrap().below
}

fn ended(seed: u64, given: &Variation) -> Ended {
    Evening::draw(seed, given).run().unwrap()
}

fn with_defect(members: u8, defect: Defect, presence: Presence) -> Variation {
    let (members, defect, presence) = (Some(members), Some(defect), Some(presence));
    Variation { members, defect, presence, ..Variation::default() }
}

fn with_slow_friends(members: u8, factor: u16, presence: Presence) -> Variation {
    let (members, slow_friends, presence) = (Some(members), Some(factor), Some(presence));
    Variation { members, slow_friends, presence, ..Variation::default() }
}

/// An evening with a rule, and the same one after `switch_off`.
fn on_and_off(given: Variation, switch_off: impl FnOnce(&mut Variation)) -> [Variation; 2] {
    let mut off = given.clone();
    switch_off(&mut off);
    [given, off]
}

#[track_caller]
fn is_spoiled_only_without(seeds: Range<u64>, both: [Variation; 2]) {
    let [with, without] =
        both.map(|given| seeds.clone().map(|seed| below(seed, &given)).fold(f64::MIN, f64::max));
    assert!(with < NEAR && without > FAR, "{with} {without}");
}

/// The harm would need a round in which only the liar has sent. Not every seed has one.
#[test]
#[ignore = "sweeps: takes long"]
fn a_liar_cannot_spoil_the_model_while_the_others_pause() {
    let given = with_defect(4, Defect::Noise, Presence::Together);
    for seed in 3..8 {
        assert!(below(seed, &given) < NEAR, "seed {seed}");
    }
}

#[test]
#[ignore = "sweeps: takes long"]
fn a_liar_spoils_the_model_after_the_others_have_finished_unless_that_ends_the_run() {
    is_spoiled_only_without(
        67..68,
        on_and_off(Variation::default(), |off| off.fit.finished_part = 9.0),
    );
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_friends_accident_costs_only_without_its_bound() {
    let pair = |defect| with_defect(2, defect, Presence::Even);
    let any_length = |off: &mut Variation| (off.fit.long_norm, off.fit.accident_norm) = (1e9, 1e9);
    is_spoiled_only_without(9..13, on_and_off(pair(Defect::Rate), any_length));
    is_spoiled_only_without(
        9..13,
        on_and_off(pair(Defect::Buffers), |off| off.fit.buffer_octaves = 512),
    );
    is_spoiled_only_without(
        9..13,
        on_and_off(pair(Defect::Flip), |off| off.fit.opposed_cosine = -1.0),
    );
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_friend_at_a_tenth_of_the_speed_costs_less_with_shorter_records() {
    let [with, without]: [f64; 2] =
        on_and_off(with_slow_friends(2, 10, Presence::Even), |off| off.fit.behind_power = 0.0)
            .map(|given| (0..16).map(|seed| below(seed, &given)).sum());
    assert!(with < 0.0 && without > with + 2.0, "{with} {without}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn with_overlap_members_learn_as_much_in_less_time() {
    let [with, without] =
        on_and_off(with_defect(4, Defect::Silent, Presence::Even), |off| off.no_overlap = true)
            .map(|given| ended(8, &given));
    assert!(
        with.seconds < 0.95 * without.seconds && with.score > without.score - 0.01,
        "{with:?} {without:?}"
    );
}

#[test]
fn a_member_that_wakes_up_gets_old_records_without_delay() {
    // It hears of the records while they are new, and asks when they have left the others' memory.
    let seconds = ended(1, &with_slow_friends(4, 2, Presence::Sleep)).seconds;
    assert!(seconds < 40.0, "{seconds}");
}

#[test]
fn a_friend_that_trains_to_its_end_while_the_voter_sleeps_costs_nothing() {
    assert!(below(5, &with_slow_friends(2, 2, Presence::Sleep)) < 1.0);
}

#[test]
fn a_run_ends_when_two_of_three_scripts_have_finished_far_ahead_of_it() {
    // They do so in the reference, where the fourth member is silent.
    assert!(below(172, &Variation::default()) < FAR);
}

#[test]
fn a_fast_friend_that_goes_wrong_does_not_use_up_the_run() {
    // In 62, its learning rate rises at step 100. In 312, its buffers break at step 300.
    for seed in [62, 312] {
        assert!(below(seed, &Variation::default()) < 1.0, "seed {seed}");
    }
}

fn friend(step_s: f64, evaluations: &[(u64, f64)]) -> Friend {
    Friend { step_s, evaluations: evaluations.to_vec(), ..Friend::default() }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn honest_friends_lose_nothing_if_some_are_slow_or_late() {
    let (fast, slow) = (friend(0.3, &[]), friend(2.0, &[]));
    let late = Friend { joins_at: 6.0, ..friend(0.3, &[]) };
    for (case, members) in [
        ("a slower friend pauses once", vec![fast.clone(), friend(0.36, &[(15, 2.0)])]),
        ("a friend comes late", vec![friend(0.6, &[]), late]),
        ("one of four is slow", vec![fast.clone(), fast.clone(), fast.clone(), slow.clone()]),
        ("the creator is slow", vec![slow.clone(), fast.clone()]),
        ("three of four are slow", vec![slow.clone(), fast.clone(), slow.clone(), slow.clone()]),
        ("the creator evaluates past the end", vec![friend(0.3, &[(120, 50.0)]), fast.clone()]),
    ] {
        let faults = HonestEvening::of(1, 150, members).check().faults;
        assert!(faults.is_empty(), "{case}: {faults:?}");
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_creator_that_stops_while_its_friend_evaluates_hands_over_without_spinning() {
    let stopped = Friend { accident: Some((20.0, Accident::CtrlC)), ..friend(0.3, &[]) };
    let Checked { members, faults } =
        HonestEvening::of(1, 150, vec![stopped, friend(0.3, &[(60, 40.0)])]).check();
    assert!(faults.is_empty() && members[1].counted > 140, "{faults:?} {members:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_creator_that_wakes_just_before_its_friend_ends_spoils_nothing() {
    for (seed, away_s) in [(1, 26.0), (2, 27.0), (3, 28.0), (4, 22.0)] {
        let sleeper = Friend {
            accident: Some((16.0, Accident::Sleeps(away_s))),
            ..friend(0.19, &[(17, 6.0)])
        };
        let Checked { members, faults } =
            HonestEvening::of(seed, 235, vec![sleeper, friend(0.19, &[])]).check();
        assert!(faults.is_empty(), "seed {seed}: {faults:?} {members:.2?}");
    }
}

/// The only voter withdraws just before the run's last round. A round that cannot count would wait for ten minutes.
#[test]
#[ignore = "sweeps: a long evening of 16 members"]
fn sweep_of_a_last_round_does_not_wait_for_a_member_that_has_withdrawn() {
    let seconds = ended(1033, &Variation::default()).seconds;
    assert!(seconds < 200.0, "{seconds}");
}

/// Each of these drawn evenings has had a fault of this kind, for the reason beside it.
#[test]
#[ignore = "longer: takes a few seconds"]
fn members_that_come_late_return_or_lead_are_no_worse_off() {
    for (seed, kind, case) in [
        (1043, "blame", "the first record of a late script is far behind the run"),
        (1126, "steps", "a slow friend joins a creator whose rounds are a single step"),
        (1032, "steps", "a script does not wait for the pause, and withdraws a second time"),
        (1204, "blame", "the records of a script that leads are short"),
    ] {
        let Checked { members, faults } = HonestEvening::draw(seed).check();
        assert!(!faults.iter().any(|fault| fault.starts_with(kind)), "{case}: {members:.2?}");
    }
}
