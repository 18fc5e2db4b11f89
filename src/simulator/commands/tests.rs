//! Drawn nights pass, and fail without their safeguards.

use std::ops::Range;

use super::*;

/// Plays these seeds, and returns the troubles that have struck, each with its wait.
fn play(seeds: Range<u64>, safeguards: Safeguards) -> Result<BTreeSet<(String, Trouble)>, String> {
    let mut struck = BTreeSet::new();
    for seed in seeds {
        let mut night = Night::draw(seed, safeguards);
        night.play().map_err(|fault| format!("{fault}; seed {seed}"))?;
        struck.append(&mut night.struck);
    }
    Ok(struck)
}

#[test]
fn commands_end_and_lose_no_work() {
    play(0..40, ALL_SAFEGUARDS).unwrap();
}

#[test]
#[ignore = "sweeps: takes two minutes"]
fn commands_end_and_lose_no_work_after_any_trouble_in_any_wait() {
    let struck = play(0..1_000, ALL_SAFEGUARDS).unwrap();
    for wait in WAITS {
        for trouble in TROUBLES {
            assert!(struck.contains(&(format!("{wait:?}"), trouble)), "no {trouble:?} in {wait:?}");
        }
    }
}

#[test]
fn nights_that_need_a_rare_rule_pass() {
    for (seed, case) in [
        (363, "a script ends alone while the creator still waits for founders"),
        (849, "a long last round is averaged with that of a slower member"),
        (984, "the run clips the record of an unusually long round"),
    ] {
        play(seed..seed + 1, ALL_SAFEGUARDS).expect(case);
    }
}

#[test]
fn without_backups_work_is_lost() {
    let fault = play(0..40, Safeguards { has_backups: false, ..ALL_SAFEGUARDS }).unwrap_err();
    assert!(fault.starts_with("lost"), "{fault}");
}

/// The limit for a standstill would end both other waits, so it is taken out with them.
#[test]
#[ignore = "longer: takes a few seconds"]
fn without_the_limit_of_a_wait_some_command_hangs() {
    let never = Time(u64::MAX);
    let patient = Deadlines { standstill: never, ..DEADLINES };
    for deadlines in
        [Deadlines { first_round: never, ..patient }, Deadlines { last_steps: never, ..patient }]
    {
        let fault = play(0..40, Safeguards { deadlines, ..ALL_SAFEGUARDS }).unwrap_err();
        assert!(fault.starts_with("hang"), "{fault}");
    }
}
