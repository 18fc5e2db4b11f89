//! Tests how a run starts, how nodes join it, which of them vote, and how it continues when voters leave.

use std::path::Path;

use crate::network::daemon::{
    ENDLESS, LONG, PACED, address, all_identical, certified, go_on_together, init, node, start,
    ticket,
};
use crate::support::{Running, clusters, csv, folder, run, text, usually};

/// The ticket in the line that `share` and `invite` print.
fn ticket_in(line: &str) -> String {
    line.trim().strip_prefix("rumormill join ").expect("a command").to_owned()
}

#[test]
#[ignore = "processes: takes long"]
fn an_open_run_with_one_founder_is_joined_by_its_address() {
    let folder = folder();
    let rounds = ["--rounds", "480", "--slots-per-round", "64", "--rounds-per-height", "4"];
    let run = init(folder.path(), 1, &[&rounds[..], &["--admission", "open"]].concat());
    let first = node(&folder.path().join("a"), &[&["--run", text(&run)], &PACED[..]].concat());
    let peer = address(&first);
    first.wait_for(&certified(2));
    let second = start("join", &folder.path().join("b"), &[&[&*peer], &PACED[..]].concat());
    second.wait_for("this node is a member");
    let lines = all_identical(vec![first, second]);
    assert!(lines[1]["probes"].as_u64() > Some(0), "it measures: {}", lines[1]);
}

/// Only one of two founders votes. When it leaves for good, the other one continues to the end.
#[test]
#[ignore = "longer: takes a few seconds"]
fn a_voter_that_leaves_for_good_hands_on_its_vote() {
    let folder = folder();
    let run_file = init(folder.path(), 2, &ENDLESS);
    let args = [&["--run", text(&run_file)], &PACED[..]].concat();
    let directory = folder.path().join("a");
    let first = node(&directory, &args);
    let peer = address(&first);
    let second = node(&folder.path().join("b"), &[&args[..], &["--peer", &peer]].concat());
    second.wait_for(&certified(2));
    let leave = |to: &[&str]| run(&[&["leave", "--data-dir", text(&directory)], to].concat());
    let refused = leave(&["--to", "nobody"]);
    assert!(refused.code == 1 && refused.stderr.contains("is named 'nobody'"), "{refused:#?}");
    let left = leave(&[]);
    assert_eq!(left.code, 0, "{left:#?}");
    let ended = first.end();
    assert!(ended.code == 0 && ended.stderr.contains("has given up its vote"), "{ended:#?}");
    go_on_together(&[second]);
    let late = leave(&[]);
    assert!(late.code == 1 && late.stderr.contains("no node runs"), "{late:#?}");
}

/// Stopping politely is no worse than a power cut: three of four founders go on without the fourth.
#[test]
#[ignore = "processes: takes long"]
fn three_of_four_founders_go_on_after_an_evening() {
    let folder = folder();
    let run_file = init(folder.path(), 4, &ENDLESS);
    let args = [&["--run", text(&run_file)], &PACED[..]].concat();
    let begin = |names: &[&str]| {
        let first = node(&folder.path().join(names[0]), &args);
        let peer = address(&first);
        let follow = [&args[..], &["--peer", &peer]].concat();
        let others = names[1..].iter().map(|name| node(&folder.path().join(name), &follow));
        let others: Vec<Running> = others.collect();
        others.into_iter().chain([first]).collect::<Vec<Running>>()
    };
    let evening = begin(&["a", "b", "c", "d"]);
    evening[0].wait_for(&certified(3));
    for node in evening {
        node.signal("INT");
        let ended = node.end();
        assert!(ended.code == 0 && ended.stderr.contains("goes on from there"), "{ended:#?}");
    }
    go_on_together(&begin(&["d", "b", "c"]));
}

/// A backup of the only voter is put back while its friend is off. The voter must not decide again what its friend has.
#[test]
#[ignore = "longer: takes a few seconds"]
fn a_voter_that_was_restored_from_a_backup_waits_for_its_friend() {
    let folder = folder();
    let run_file = init(folder.path(), 2, &ENDLESS);
    let args = [&["--run", text(&run_file)], &PACED[..]].concat();
    let (directory, friend) = (folder.path().join("a"), folder.path().join("b"));
    let first = node(&directory, &args);
    let second = node(&friend, &[&args[..], &["--peer", &address(&first)]].concat());
    second.wait_for(&certified(2));
    let backup = std::fs::read(directory.join("ledger.log")).unwrap();
    second.wait_for(&certified(12));
    for node in [first, second] {
        node.signal("KILL");
        node.end();
    }
    std::fs::write(directory.join("ledger.log"), backup).unwrap();
    let first = node(&directory, &args);
    first.wait_for("no other member has answered since this node was started again");
    let second = node(&friend, &[&args[..], &["--peer", &address(&first)]].concat());
    go_on_together(&[first, second]);
}

/// The copy stops before it signs anything, and the other members notice nothing.
#[test]
#[ignore = "processes: takes long"]
fn a_copied_machine_stops_while_the_other_one_works() {
    let folder = folder();
    let run_file = init(folder.path(), 2, &ENDLESS);
    let args = [&["--run", text(&run_file)], &PACED[..]].concat();
    let (directory, copy) = (folder.path().join("b"), folder.path().join("copy"));
    let first = node(&folder.path().join("a"), &args);
    let peer = address(&first);
    let follow = [&args[..], &["--peer", &peer]].concat();
    let second = node(&directory, &follow);
    second.wait_for(&certified(3));
    std::fs::create_dir(&copy).unwrap();
    for name in ["identity.key", "ledger.log", "run.toml"] {
        std::fs::copy(directory.join(name), copy.join(name)).unwrap();
    }
    let twin = node(&copy, &follow).end();
    assert_eq!(twin.code, 1, "{twin:#?}");
    assert!(twin.stderr.contains("another machine works with a copy"), "{}", twin.stderr);
    assert!(!first.said("contradicting"), "{}", first.log());
    go_on_together(&[first, second]);
}

/// If the voter is killed, the other founder waits and names it. It continues when the voter is back.
#[test]
#[ignore = "longer: takes a few seconds"]
fn a_friend_says_for_whom_it_waits() {
    let folder = folder();
    let run_file = init(folder.path(), 2, &ENDLESS);
    let args = [&["--run", text(&run_file)], &PACED[..]].concat();
    let directory = folder.path().join("a");
    let first = node(&directory, &args);
    let peer = address(&first);
    let name = &peer[peer.len() - 12..];
    let second = node(&folder.path().join("b"), &[&args[..], &["--peer", &peer]].concat());
    second.wait_for(&certified(2));
    first.signal("KILL");
    first.end();
    let waits = second.wait_for("the only member that votes");
    assert!(waits.contains(name) && waits.contains("away for"), "{waits}");
    assert!(waits.contains("--stay"), "{waits}");
    let peer = address(&second);
    let again = [&args[..], &["--peer", &peer]].concat();
    go_on_together(&[node(&directory, &again), second]);
}

#[test]
#[ignore = "processes: takes long"]
fn an_invited_run_lets_in_who_has_a_ticket_and_each_ticket_once() {
    let folder = folder();
    let path = folder.path().join("run.toml");
    let args = ["init", "--model", "softmax", "--admission", "invited", "--out", text(&path)];
    // Long enough for a busy machine to start the others meanwhile.
    let size = ["--rounds", "480", "--slots-per-round", "64", "--rounds-per-height", "4"];
    let ended = run(&[&args[..], &size].concat());
    assert_eq!(ended.code, 0, "{ended:#?}");
    let directory = folder.path().join("a");
    let invite = |run_file: &Path, directory: &Path| {
        run(&["invite", "--run", text(run_file), "--data-dir", text(directory)])
    };
    let early = invite(&path, &directory);
    assert!(early.code == 1 && early.stderr.contains("start your node first"), "{early:#?}");
    let first = node(&directory, &[&["--run", text(&path), "--stay"], &PACED[..]].concat());
    let peer = address(&first);
    first.wait_for(&certified(1));
    let ticket = ticket_in(&invite(&path, &directory).stdout);
    // An invitation for another run, with the address of this one.
    std::fs::create_dir(folder.path().join("other")).unwrap();
    let other = init(&folder.path().join("other"), 1, &LONG);
    let foreign = ticket_in(&invite(&other, &directory).stdout);
    for (from, says) in
        [(&*peer, "ask the run's creator for a ticket"), (&foreign, "is for another run")]
    {
        let refused = start("join", &folder.path().join("none"), &[from]).end();
        assert_eq!(refused.code, 1, "{refused:#?}");
        assert!(refused.stderr.contains(says), "{}", refused.stderr);
    }
    let guest = [&[&*ticket, "--stay"], &PACED[..]].concat();
    let second = start("join", &folder.path().join("b"), &guest);
    second.wait_for("this node is a member");
    let third = start("join", &folder.path().join("c"), &guest).end();
    assert!(third.code == 1 && third.stderr.contains("ticket is used up"), "{third:#?}");
    first.wait_for(&certified(119));
    second.wait_for(&certified(119));
    let hashes = [first, second].map(|node| {
        node.signal("INT");
        node.end().json()["state_hash"].clone()
    });
    assert_eq!(hashes[0], hashes[1]);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_closed_run_names_who_is_missing_in_it() {
    let folder = folder();
    let path = init(folder.path(), 1, &["--rounds", "16"]);
    let id = |name: &str| {
        let directory = folder.path().join(name);
        run(&["id", "--json", "--data-dir", text(&directory)]).json()["node_id"].clone()
    };
    let (founder, stranger) = (id("a"), id("b"));
    let text_of = std::fs::read_to_string(&path).unwrap();
    let closed = text_of
        .replace("admission = \"invited\"", "admission = \"closed\"")
        .lines()
        .map(|line| match line.starts_with("founders = ") {
            true => format!("founders = {{ members = [{founder}] }}\n"),
            false => format!("{line}\n"),
        })
        .collect::<String>();
    std::fs::write(&path, closed).unwrap();
    let refused = node(&folder.path().join("b"), &["--run", text(&path)]).end();
    assert_eq!(refused.code, 1, "{refused:#?}");
    assert!(refused.stderr.contains(stranger.as_str().unwrap()), "{}", refused.stderr);
    all_identical(vec![node(&folder.path().join("a"), &["--run", text(&path)])]);
}

/// Two of three voters are gone for good. The third one continues alone from the last common model.
#[test]
#[ignore = "processes: takes long"]
fn a_run_that_lost_its_voters_is_continued_as_a_new_one() {
    let folder = folder();
    let path = init(folder.path(), 3, &LONG);
    let args = [&["--run", text(&path)], &PACED[..]].concat();
    let directory = folder.path().join("a");
    let first = node(&directory, &args);
    let peer = address(&first);
    let follow = [&args[..], &["--peer", &peer]].concat();
    let others = ["b", "c"].map(|name| node(&folder.path().join(name), &follow));
    first.wait_for(&certified(12));
    for other in others {
        other.signal("KILL");
        other.end();
    }
    first.signal("INT");
    let ended = first.end();
    let before = ended.json()["accuracy"].as_f64().unwrap();
    let new = folder.path().join("continued.toml");
    let args =
        ["continue", "--data-dir", text(&directory), "--run", text(&path), "--rounds", "400"];
    let args = [&args[..], &["--out", text(&new)]].concat();
    let written = run(&args);
    assert_eq!(written.code, 0, "{written:#?}");
    assert!(written.stderr.contains("goes on from the model after"), "{}", written.stderr);
    let paced = [&["--run", text(&new), "--stay"], &PACED[..]].concat();
    let begun = node(&folder.path().join("new"), &paced);
    let peer = address(&begun);
    begun.wait_for(&certified(1));
    // A new node needs a ticket. A member of the old run follows with its old command.
    let refused = start("join", &folder.path().join("d"), &[&peer]).end();
    assert!(refused.code == 1 && refused.stderr.contains("for invited members"), "{refused:#?}");
    let ticket = ticket(&new, &folder.path().join("new"));
    let joined = start("join", &folder.path().join("d"), &[&[&*ticket], &PACED[..]].concat());
    let old = [&["--run", text(&path)], &PACED[..], &["--peer", &peer]].concat();
    let back = node(&folder.path().join("c"), &old);
    back.wait_for("this node goes on in run");
    back.wait_for("this node is a member");
    let mut lines = all_identical(vec![joined, back]);
    begun.signal("INT");
    lines.push(begun.end().json());
    assert_eq!(lines[2]["state_hash"], lines[0]["state_hash"]);
    let after = lines[0]["accuracy"].as_f64().unwrap();
    let status = run(&["verify", text(&folder.path().join("c")), "--json"]).json();
    assert_eq!(status["state_hash"], lines[0]["state_hash"], "{status}");
    usually(after > before - 0.05 && before > 0.2);
    assert_eq!(run(&args).code, 1, "the file is there");
}

/// A copy of the only voter's directory is started too. Then there are two histories of one run.
#[test]
#[ignore = "processes: takes long"]
fn a_difference_is_said_and_ends_with_3() {
    let folder = folder();
    let path = init(folder.path(), 1, &LONG);
    let args = [&["--run", text(&path), "--stay"], &PACED[..]].concat();
    let (directory, copy) = (folder.path().join("a"), folder.path().join("copy"));
    let first = node(&directory, &args);
    first.wait_for(&certified(3));
    first.signal("KILL");
    first.end();
    std::fs::create_dir(&copy).unwrap();
    for name in ["identity.key", "ledger.log", "run.toml"] {
        std::fs::copy(directory.join(name), copy.join(name)).unwrap();
    }
    let first = node(&directory, &args);
    let friend = folder.path().join("b");
    let second = node(&friend, &[&args[..], &["--peer", &address(&first)]].concat());
    second.wait_for("the run is finished");
    for node in [first, second] {
        node.signal("INT");
        assert_eq!(node.end().code, 0);
    }
    let twin = node(&copy, &args);
    twin.wait_for("the run is finished");
    let second = node(&friend, &[&args[..], &["--peer", &address(&twin)]].concat());
    second.wait_for("has another history of this run after");
    let status = run(&["status", "--data-dir", text(&friend), "--json"]).json();
    assert_eq!(status["differing"].as_array().map(Vec::len), Some(1), "{status}");
    second.signal("INT");
    let ended = second.end();
    assert_eq!(ended.code, 3, "{ended:#?}");
    assert!(ended.stderr.contains("had another history than this node"), "{}", ended.stderr);
    twin.signal("INT");
    twin.end();
}

/// Two commands and one line. The friend gets the data, too, and finds the run again after a restart.
#[test]
#[ignore = "processes: depends on the clock"]
fn a_friend_joins_with_one_line_and_gets_the_data() {
    let folder = folder();
    let data = folder.path().join("table.csv");
    std::fs::write(&data, csv(&clusters(400, 0))).unwrap();
    let run_file = folder.path().join("run.toml");
    let place = ["--run", text(&run_file), "--stay"];
    let what = ["--data", text(&data), "--model", "softmax", "--with-data"];
    let size = ["--rounds", "160", "--rounds-per-height", "4"];
    let args = [&place[..], &what, &size, &PACED].concat();
    let first = start("share", &folder.path().join("a"), &args);
    first.wait_for("Send this line to your friends");
    first.wait_for("This ticket works on");
    let ticket = ticket_in(&first.first_line());
    let friend = folder.path().join("b");
    let second = start("join", &friend, &[&[&*ticket], &PACED[..]].concat());
    second.wait_for(&certified(2));
    second.signal("KILL");
    second.end();
    let second = start("join", &friend, &[&[&*ticket, "--stay"], &PACED[..]].concat());
    second.wait_for("the run is finished");
    first.wait_for("the run is finished");
    let hashes = [first, second].map(|node| {
        node.signal("INT");
        node.end().last_json()["state_hash"].clone()
    });
    assert_eq!(hashes[0], hashes[1]);
    // The same command goes on. Another model would not be what friends get.
    let directory = folder.path().join("a");
    let args =
        ["share", "--run", text(&run_file), "--timeout", "1", "--data-dir", text(&directory)];
    let again = run(&[&args[..], &["--members", "2"]].concat());
    assert!(again.stderr.contains("so the run in that file is resumed"), "{again:#?}");
    let refused = run(&[&args[..], &["--model", "cnn"]].concat());
    assert!(refused.code == 1 && refused.stderr.contains("--model is cnn"), "{refused:#?}");
}
