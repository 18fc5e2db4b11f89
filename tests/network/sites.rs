//! Sites that write the same thing in different codes or units stop before they train.

use super::own_rows::{start, ticket_in};
use crate::support::{Home, clusters, run_command};

/// `base.csv` has kilograms and the labels 0 and 1. `ones.csv` has 1 and 2, and `pounds.csv`
/// pounds.
fn clinics() -> Home {
    let home = Home::empty();
    for (name, first, factor, lowest) in
        [("base.csv", 0, 1.0, 0), ("ones.csv", 200, 1.0, 1), ("pounds.csv", 400, 2.2, 0)]
    {
        let row = |([.., age, weight], _): ([f64; 6], bool)| {
            let ill = lowest + u8::from(age + weight > 0.0);
            format!("{:.2},{:.2},{ill}\n", 50.0 + 12.0 * age, factor * (80.0 + 12.0 * weight))
        };
        let rows: String = clusters(200, first).into_iter().map(row).collect();
        std::fs::write(home.path(name), format!("age,weight,ill\n{rows}")).unwrap();
    }
    home
}

const SHORT: &str = "--shards own --model softmax --rounds 20";

#[test]
fn local_stops_with_the_flag_that_settles_it() {
    let home = clinics();
    for (file, flag, says) in [
        ("ones.csv", "--rename-labels 0=1,1=2", "2 classes"),
        ("ones.csv", "--trust-columns ill", "3 classes"),
        ("pounds.csv", "--ignore-columns weight", "1 features"),
        ("pounds.csv", "--trust-columns weight", "2 features"),
    ] {
        let line = format!("local --no-page {SHORT} --data base.csv --data {file}");
        let refused = home.run(&line, 1).stderr;
        assert!(refused.contains(flag) && refused.contains(file), "{refused}");
        let settled = run_command(&mut home.command(&format!("{line} {flag}")));
        assert!(settled.stderr.contains(says), "{settled:#?}");
    }
}

#[test]
fn a_founder_is_refused_and_joins_again_while_the_creator_waits() {
    let home = clinics();
    let creator = start(&home, &format!("share {SHORT} --data base.csv --data-dir a --no-stay"));
    let join = format!("join {} --data-dir b", ticket_in(&creator.first_line()));
    for (file, flag) in [("pounds", "--ignore-columns weight"), ("ones", "--rename-labels 1=0,2=1")]
    {
        let refused = start(&home, &format!("{join} --data {file}.csv")).end();
        assert!(refused.code == 1 && refused.stderr.contains(flag), "{refused:#?}");
        creator.wait_for(flag);
    }
    let friend = start(&home, &format!("{join} --data ones.csv --rename-labels 1=0,2=1")).end();
    assert!(friend.code == 0 && friend.stderr.contains("2 classes"), "{friend:#?}");
    assert_eq!(creator.end().code, 0);
}

#[test]
fn init_and_later_members_stop_too() {
    let home = clinics();
    for (file, flag) in [("ones", "--rename-labels"), ("pounds", "--ignore-columns weight")] {
        let summary = home.run(&format!("look {file}.csv --summary"), 0).stdout;
        std::fs::write(home.path("theirs.json"), summary).unwrap();
        let refused = home.run(&format!("init {SHORT} --data base.csv --summary theirs.json"), 1);
        assert!(refused.stderr.contains(flag) && !home.path("run.toml").exists(), "{refused:#?}");
    }
    home.run(&format!("init {SHORT} --data base.csv"), 0);
    for (file, flag) in [("ones", "--rename-labels 1=0,2=1"), ("pounds", "--trust-columns weight")]
    {
        let line = format!("node --data {file}.csv --data-dir {file}");
        let refused = start(&home, &line).end();
        assert!(refused.code == 1 && refused.stderr.contains(flag), "{refused:#?}");
        start(&home, &format!("{line} {flag}")).wait_for("200 rows, 2 features, 2 classes");
    }
}

#[test]
fn a_misspelled_column_stops_each_way_to_begin_a_run() {
    let home = clinics();
    let base = std::fs::read_to_string(home.path("base.csv")).unwrap();
    std::fs::write(home.path("typo.csv"), base.replace("weight", "wieght")).unwrap();
    let flag = "--trust-columns weight";
    let local = format!("local --no-page {SHORT} --data base.csv --data typo.csv");
    assert!(home.run(&local, 1).stderr.contains(flag));

    let init = format!("init {SHORT} --data base.csv --summary theirs.json");
    let write_summary = |flags: &str| {
        let summary = home.run(&format!("look typo.csv {flags}"), 0).stdout;
        std::fs::write(home.path("theirs.json"), summary).unwrap();
    };
    write_summary("--summary");
    assert!(home.run(&init, 1).stderr.contains(flag));
    write_summary(&format!("--summary {flag}"));
    home.run(&init, 0);

    let node = "node --data typo.csv --data-dir typo";
    let refused = start(&home, node).end();
    assert!(refused.code == 1 && refused.stderr.contains(flag), "{refused:#?}");
    start(&home, &format!("{node} {flag}")).wait_for("200 rows, 2 features, 2 classes");
}

#[test]
fn sites_without_ten_rows_make_no_run() {
    let home = Home::empty();
    std::fs::write(home.path("few.csv"), "x,ill\n1.5,a\n2.5,b\n0.5,a\n4.5,b\n").unwrap();
    let refused = home.run(&format!("init {SHORT} --data few.csv"), 1).stderr;
    assert!(refused.contains("one member needs more rows"), "{refused}");
}
