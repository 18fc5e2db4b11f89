//! Tests runs in which each member has a file of its own: who takes part, what each is told, and how they come back.

use std::time::Instant;

use serde_json::Value;

use crate::support::{
    Home, Running, assert_learned, clusters, csv, number, run_command, usually, wait_until,
};

/// The nodes end by themselves if a test fails.
const FLAGS: &str = "--no-mdns --no-page --listen 127.0.0.1:0 --timeout 110 --log debug";

/// A run that lasts longer than any test.
const ENDLESS: &str = "--rounds 1000000 --gradient-rate 200";

/// Rows of some of three classes, which lie along `x`. `row` writes one from its `x`, a number without meaning, and its class.
fn table(names: &str, classes: &[usize], row: impl Fn(f64, f64, &str) -> String) -> String {
    let line = |(index, (noise, _)): (usize, ([f64; 6], bool))| {
        let class = classes[index % classes.len()];
        row(4.0 * class as f64 + noise[5], noise[4], ["low", "middle", "high"][class]) + "\n"
    };
    format!("{names}\n{}", String::from_iter(clusters(240, 0).into_iter().enumerate().map(line)))
}

/// Each friend lacks a class, and their files differ in format and in the order of the columns.
pub(crate) fn friends() -> Home {
    let (home, plain) = (Home::new(), |x, y, class: &str| format!("{x:.3},{y:.3},{class}"));
    let json = |x, y, class: &str| format!(r#"{{"kind": "{class}", "Y": {y:.3}, "x": {x:.3}}}"#);
    for (name, text) in [
        ("mine.csv", table("x,y,kind", &[0, 1], plain)),
        ("theirs.jsonl", table("", &[1, 2], json).trim_start().to_owned()),
        ("all.csv", table("x,y,kind", &[0, 1, 2], plain)),
        ("other.csv", csv(&clusters(50, 0)).replace("kind", "sort")),
    ] {
        std::fs::write(home.path(name), text).unwrap();
    }
    home
}

pub(super) fn start(home: &Home, line: &str) -> Running {
    Running::start(&mut home.command(&format!("{line} {FLAGS}")))
}

pub(super) fn ticket_in(line: &str) -> String {
    line.split_whitespace().last().expect("a ticket").to_owned()
}

/// A creator and a friend whose run has begun, and their ticket.
fn begin(home: &Home) -> (Running, Running, String) {
    let creator =
        start(home, &format!("share --shards own --data mine.csv --data-dir a {ENDLESS}"));
    let ticket = ticket_in(&creator.first_line());
    let friend = start(home, &format!("join {ticket} --data theirs.jsonl --data-dir b"));
    friend.wait_for("certified height=1 ");
    (creator, friend, ticket)
}

#[test]
#[ignore = "processes: takes long"]
fn two_files_teach_all_classes_and_each_alone_does_not() {
    let line =
        "local --json --no-page --shards own --data mine.csv --data theirs.jsonl --test all.csv";
    let ended = friends().run(line, 0);
    let result = ended.json();
    assert_eq!(result["agreement"]["identical"], true);
    for node in result["per_node"].as_array().unwrap() {
        usually(number(&node["accuracy"]) > 0.85);
        assert!(number(&node["accuracy_alone"]) < 0.7, "{ended:#?}");
    }
}

/// Rows whose class follows from `x` and `y` together. `row` writes one from these and its class, or leaves it out.
fn diagonal(home: &Home, name: &str, first: usize, row: impl Fn(f64, f64, bool) -> Option<String>) {
    let rows =
        clusters(600, first).into_iter().filter_map(|([.., x, y], _)| row(x, y, x + y > 0.0));
    std::fs::write(home.path(name), format!("x,y,fails\n{}\n", Vec::from_iter(rows).join("\n")))
        .unwrap();
}

/// A whole file, one with a single class, one without a column, and held-out rows in `new.csv`.
pub(crate) fn unlike_sites() -> Home {
    let (home, plain) = (Home::new(), |x, y, class| Some(format!("{x:.3},{y:.3},{class}")));
    diagonal(&home, "mine.csv", 0, plain);
    diagonal(&home, "new.csv", 600, plain);
    diagonal(&home, "class.csv", 1200, |x, y, class| plain(x, y, class).filter(|_| class));
    diagonal(&home, "column.csv", 1800, |x, _, class| Some(format!("{x:.3},,{class}")));
    home
}

#[test]
#[ignore = "processes: takes long"]
fn unlike_sites_train_together_over_sockets() {
    let home = unlike_sites();
    for [first, second] in [["mine", "class"], ["class", "mine"], ["mine", "column"]] {
        let line = format!(
            "local --json --no-page --shards own --data {first}.csv --data {second}.csv --test new.csv"
        );
        let ended = home.run(&line, 0);
        assert_learned(&ended.json());
        usually(number(&ended.json()["per_node"][0]["accuracy"]) > 0.93);
    }
}

#[test]
#[ignore = "processes: takes long"]
fn the_order_of_the_files_changes_neither_columns_nor_model() {
    let home = Home::new();
    diagonal(&home, "all.csv", 0, |x, y, class| Some(format!("{x:.3},{y:.3},{class}")));
    diagonal(&home, "new.csv", 600, |x, y, class| Some(format!("{x:.3},{y:.3},{class}")));
    let rows =
        clusters(700, 1200).into_iter().map(|([.., x, y], _)| format!("{x:.3},{}\n", x + y > 0.0));
    std::fs::write(home.path("lacks.csv"), format!("x,fails\n{}", String::from_iter(rows)))
        .unwrap();
    let models = [["all", "lacks"], ["lacks", "all"]].map(|[first, second]| {
        let line = format!(
            "local --json --no-page --shards own --data {first}.csv --data {second}.csv --test new.csv"
        );
        let ended = home.run(&line, 0);
        assert_learned(&ended.json());
        usually(number(&ended.json()["per_node"][0]["accuracy"]) > 0.93);
        ended.stderr.split_once("edges; ").unwrap().1.split(' ').next().unwrap().to_owned()
    });
    assert_eq!(models[0], models[1]);
}

#[test]
#[ignore = "processes: takes long"]
fn each_site_keeps_a_column_that_only_it_has_and_predicts_without_the_other_one() {
    let home = Home::new();
    for (name, last, from) in [("a.csv", "y", 0), ("b.csv", "z", 1200), ("new.csv", "y", 600)] {
        let rows = clusters(400, from).into_iter();
        let rows = rows.map(|([.., w, x, y], _)| format!("{w:.3},{x:.3},{y:.3},{}\n", x + y > 0.0));
        std::fs::write(home.path(name), format!("w,x,{last},fails\n{}", String::from_iter(rows)))
            .unwrap();
    }
    for files in ["a.csv --data b.csv", "b.csv --data a.csv"] {
        home.run(&format!("local --no-page --shards own --data {files}"), 0);
        let said = home.run("predict --data new.csv", 0).stderr;
        let accuracy = said.split_once("400 rows, accuracy ").expect(&said).1;
        assert!(said.contains("in all rows: z"), "{said}");
        usually(accuracy[..2] > *"90");
    }
}

#[test]
#[ignore = "processes: takes long"]
fn a_member_is_warned_if_the_common_model_is_worse_than_its_own() {
    let home = Home::new();
    diagonal(&home, "mine.csv", 0, |x, y, class| Some(format!("{x:.3},{y:.3},{class}")));
    diagonal(&home, "other.csv", 600, |x, y, _| Some(format!("{x:.3},{y:.3},{}", x > y)));
    let line = "local --no-page --shards own --data mine.csv --data";
    let is_warned = |file: &str| {
        run_command(&mut home.command(&format!("{line} {file}"))).stderr.contains("clearly worse")
    };
    assert_eq!(["other.csv", "mine.csv"].map(is_warned), [true, false]);
}

#[test]
#[ignore = "processes: takes long"]
fn four_founders_that_differ_are_told_what_the_defense_costs() {
    let home = friends();
    std::fs::write(
        home.path("large.csv"),
        std::fs::read_to_string(home.path("all.csv")).unwrap().repeat(3),
    )
    .unwrap();
    let is_told = |more: &str| {
        let files = "--data all.csv --data all.csv --data all.csv --data";
        let line = format!("local --no-page --rounds 20 --shards own {files} {more}");
        home.run(&line, 0).stderr.contains("differ much in size")
    };
    let cases = ["large.csv", "all.csv", "large.csv --method sparse --selection mean"];
    assert_eq!(cases.map(is_told), [true, false, false]);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn both_founders_hear_of_far_numbers_before_they_train() {
    let home = Home::new();
    diagonal(&home, "mine.csv", 0, |x, y, class| Some(format!("{x:.3},{y:.3},{class}")));
    diagonal(&home, "theirs.csv", 600, |x, y, class| {
        Some(format!("{:.3},{y:.3},{class}", 100.0 + x))
    });
    let creator = start(&home, "share --shards own --data mine.csv --data-dir a");
    let friend = start(
        &home,
        &format!("join {} --data theirs.csv --data-dir b", ticket_in(&creator.first_line())),
    );
    assert!(creator.wait_for("the numbers in x are about").contains("the friend with 600 rows"));
    friend.wait_for("the members' files differ in x");
}

#[test]
#[ignore = "processes: depends on the clock"]
fn a_founder_keeps_its_timeout_if_the_creator_is_gone() {
    let home = friends();
    let creator = start(&home, "share --shards own --data mine.csv --members 3 --data-dir a");
    let join = format!(
        "join {} --data theirs.jsonl --data-dir b --timeout 8",
        ticket_in(&creator.first_line())
    );
    let friend = Running::start(&mut home.command(&join));
    friend.wait_for("has a summary of your rows");
    creator.signal("KILL");
    let ended = friend.end();
    assert!(ended.code == 4 && ended.stderr.contains("or it is gone"), "{ended:#?}");
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "longer: takes a few seconds"]
fn the_creator_works_on_nfs_and_on_a_drive_without_modes() {
    for drive in ["NFS", "MODES"] {
        let (home, source) =
            (Home::new(), concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/drive.c"));
        // Rust needs this compiler, too.
        let built = home
            .command_of("cc")
            .args(["-shared", "-fPIC", "-o", "drive.so", "-D", drive, source])
            .status();
        assert!(built.unwrap().success());
        let mut share = home
            .command(&format!("share --data clean.csv --members 1 --rounds 40 --no-stay {FLAGS}"));
        let ended = run_command(share.env("LD_PRELOAD", home.path("drive.so")));
        assert!(
            ended.code == 0 && ended.stderr.contains("keeps no modes") == (drive == "MODES"),
            "{ended:#?}"
        );
    }
}

#[test]
#[ignore = "processes: takes long"]
fn friends_end_with_one_model_and_read_what_it_has_brought() {
    let home = friends();
    let creator = start(&home, "share --shards own --data mine.csv --data-dir a");
    let ticket = ticket_in(&creator.first_line());
    let refused = start(&home, &format!("join {ticket} --data other.csv --data-dir c")).end();
    assert!(refused.code == 1 && refused.stderr.contains("other.csv"), "{refused:#?}");
    creator.wait_for("lacks the run's columns");
    let friend = start(&home, &format!("join {ticket} --json --data theirs.jsonl --data-dir b"));
    let friend = friend.end();
    creator.wait_for("its rows alone has");
    creator.signal("INT");
    let ended = [creator.end(), friend];
    for ended in &ended {
        assert!(ended.code == 0 && ended.stderr.contains("its rows alone has"), "{ended:#?}");
    }
    let [first, second] = ["a", "b"]
        .map(|node| home.run(&format!("verify --json {node}"), 0).json()["state_hash"].clone());
    assert!(first != Value::Null && first == second);
    let predicted = home.run("predict --data all.csv", 0).stdout;
    usually(["low", "middle", "high"].iter().all(|class| predicted.contains(class)));
}

#[test]
#[ignore = "processes: takes long"]
fn founders_of_init_pass_their_summaries_as_files() {
    let home = friends();
    let summary = home.run("look theirs.jsonl --label-column kind --summary", 0).stdout;
    std::fs::write(home.path("theirs.json"), summary).unwrap();
    home.run("init --shards own --data mine.csv --summary theirs.json --admission open", 0);
    let first = start(&home, "node --json --data-dir a");
    let peer = super::daemon::address(&first);
    let second =
        start(&home, &format!("node --json --data theirs.jsonl --data-dir b --peer {peer}"));
    let [first, second] = [first, second].map(Running::end);
    assert_eq!((first.code, second.code), (0, 0), "{first:#?}\n{second:#?}");
    assert_eq!(first.json()["state_hash"], second.json()["state_hash"]);
    usually(home.run("predict --data all.csv", 0).stdout.contains("high"));
}

/// The friend's log has all messages that it sends, before encryption.
#[test]
#[ignore = "longer: takes a few seconds"]
fn no_word_of_an_ignored_column_leaves_the_machine() {
    let home = Home::new();
    for (name, owner) in [("mine.csv", "mine"), ("theirs.csv", "theirs")] {
        let row = |x: f64, y: f64, class: &str| {
            let word = ["north", "south", "west"][(10.0 * y.abs()) as usize % 3];
            format!("secret-{owner}-{word},open-{owner}-{word},{x:.3},{class}")
        };
        std::fs::write(home.path(name), table("branch,site,x,kind", &[0, 1], row)).unwrap();
    }
    let share = "share --shards own --data mine.csv --trust-columns site --data-dir a --rounds 40";
    let creator = start(&home, share);
    let flags = FLAGS.replace("debug", "info,sent=trace");
    let join = format!("join {} --data theirs.csv {flags}", ticket_in(&creator.first_line()));
    let refused = home.run(&format!("{join} --data-dir c --ignore-columns kind"), 1).stderr;
    assert!(refused.contains("has the labels") && !refused.contains("middle"), "{refused}");
    let log = home.run(&format!("{join} --data-dir b --ignore-columns branch"), 0).stderr;
    let sent = |kind: &str, word: &str| {
        log.lines().any(|line| line.contains(&format!("sends a {kind}")) && line.contains(word))
    };
    assert!(sent("request", "open-theirs-north") && sent("frame", "open-theirs-north"), "{log}");
    assert!(!sent("", "secret-theirs"));
    let run = std::fs::read_to_string(home.path("run.toml")).unwrap();
    assert!(run.contains("open-theirs") && !run.contains("secret-theirs"), "{run}");
}

#[test]
#[ignore = "processes: depends on the clock"]
fn a_founder_gives_up_if_the_others_do_not_come_in_time() {
    let home = friends();
    let creator = start(&home, "share --shards own --data mine.csv --members 3 --data-dir a");
    let join =
        format!("join {} --data theirs.jsonl --data-dir b", ticket_in(&creator.first_line()));
    let said = home.run(&format!("{join} --timeout 1"), 4).stderr;
    assert!(said.contains("time is up while waiting for the first members"), "{said}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_friend_adds_rows_and_comes_back_without_the_ticket() {
    let home = friends();
    let (_creator, friend, _) = begin(&home);
    friend.signal("KILL");
    friend.end();
    assert!(home.run("list", 0).stdout.contains("b  stopped"));
    let rows = std::fs::read_to_string(home.path("theirs.jsonl")).unwrap();
    let more = r#"{"kind": "high", "Y": 0.1, "x": 8.1}"#;
    std::fs::write(home.path("theirs.jsonl"), format!("{rows}{more}\n")).unwrap();
    let friend = Running::start(&mut home.command("resume"));
    friend.wait_for("it had 240 rows, and this node goes on with its 241");
    friend.wait_for("certified height=");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn the_creator_withdraws_tickets_and_removes_a_member() {
    let home = friends();
    let (creator, friend, ticket) = begin(&home);
    let join = |ticket: &str, directory: &str| {
        start(&home, &format!("join {ticket} --data all.csv --data-dir {directory}"))
    };
    let is_refused = |ticket: &str, directory: &str, reason: &str| {
        let ended = join(ticket, directory).end();
        assert!(ended.code != 0 && ended.stderr.contains(reason), "{ended:#?}");
        creator.wait_for(reason);
    };
    let short = ticket_in(&home.run("invite --data-dir a --expires 1s", 0).stdout);
    // Tickets expire by the clock, in whole seconds.
    let made = Instant::now();
    wait_until("the ticket has expired", || made.elapsed().as_secs() >= 3);
    is_refused(&short, "c", "has expired");
    home.run(&format!("withdraw {ticket} --data-dir a"), 0);
    let name = home.run("id --data-dir b", 0).stdout;
    home.run(&format!("remove {} --data-dir a", name.split_whitespace().nth(2).unwrap()), 0);
    let removed = friend.end();
    assert!(removed.code != 0 && removed.stderr.contains("removed"), "{removed:#?}");
    is_refused(&ticket, "d", "was withdrawn");
    let late = join(&ticket_in(&home.run("invite --data-dir a", 0).stdout), "e");
    late.wait_for("this node is a member");
}

#[test]
fn an_edited_file_of_a_common_table_leaves_the_copy_that_fits() {
    let home = Home::new();
    let line = format!("share --data clean.csv --with-data --members 1 --data-dir a {ENDLESS}");
    let creator = start(&home, &line);
    creator.wait_for("certified height=1 ");
    creator.signal("INT");
    creator.end();
    std::fs::write(home.path("clean.csv"), csv(&clusters(310, 500))).unwrap();
    let creator = Running::start(&mut home.command("resume a"));
    creator.wait_for("clean.csv has changed since this run began, so this node reads the copy");
    let trains = || run_command(&mut home.command("status --check --data-dir a")).code == 0;
    wait_until("the node trains", trains);
}
