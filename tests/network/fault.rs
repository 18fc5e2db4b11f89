//! Tests of injected faults.
//!
//! Nodes of `local --faulty` lie or break the protocol. A running node gets a fault through its local interface.
//! Impossible faults are refused.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::Value;

use crate::support::{Running, folder, number, rumormill, run, text, usually};

/// A short run of a small model on a complete graph.
const SHORT: [&str; 8] =
    ["local", "--json", "--model", "softmax", "--rounds", "32", "--family", "complete"];

fn local(args: &[&str]) -> Value {
    local_for("32", args)
}

fn local_for(rounds: &str, args: &[&str]) -> Value {
    let short = SHORT.map(|arg| if arg == "32" { rounds } else { arg });
    let ended = run(&[&short[..], &["--timeout", "100"], args].concat());
    assert_eq!(ended.code, 0, "{ended:#?}");
    let result = ended.json();
    assert_eq!(result["agreement"]["identical"], true, "{result}");
    result
}

/// Indices and kinds of the faulty nodes.
fn faulty(result: &Value) -> Vec<(u64, &str)> {
    let lines = result["faulty"].as_array().expect("a list").iter();
    let lines = lines.map(|line| (line["index"].as_u64().unwrap(), line["kind"].as_str().unwrap()));
    lines.collect()
}

#[test]
#[ignore = "processes: takes long"]
fn an_attacker_is_named_with_what_it_did_and_how_often_it_was_selected() {
    let args = ["--nodes", "4", "--faulty", "1:sign-flip", "--selection", "nnm"];
    let result = local(&args);
    assert_eq!(faulty(&result), [(3, "sign-flip")]);
    assert_eq!((&result["nodes"], &result["honest"]), (&4.into(), &3.into()));
    assert!((0.0..=1.0).contains(&number(&result["honest_excluded_fraction"])), "{result}");
    assert_eq!(result["baseline_accuracy"], Value::Null);
    let line = &result["faulty"][0];
    let between = |key: &str, low, high| {
        assert!(line[key].as_f64().is_some_and(|value| (low..high).contains(&value)), "{line}");
    };
    between("selected_fraction", 0.0, 1.2);
    between("trust", -1.0, 1.0);
    assert_eq!(result["per_node"][3]["faulty"], true);
    assert_eq!(result["per_node"][0]["faulty"], false);
}

#[test]
#[ignore = "processes: takes long"]
fn processes_of_their_own_misbehave_as_tasks_do() {
    // Repeated, because three nodes can be far ahead before the fourth has started.
    for _ in 0..4 {
        let result = local_for("320", &["--nodes", "4", "--faulty", "1:sign-flip", "--processes"]);
        assert_eq!(faulty(&result), [(3, "sign-flip")]);
        let line = &result["faulty"][0];
        // Only a member that has measured gets a trust.
        assert!(line["trust"].as_f64().is_some_and(|trust| trust != 0.0), "{line}");
        assert!(line["excluded_from_round"].is_null() || number(&line["audit_score"]) < 0.5);
    }
}

#[test]
#[ignore = "processes: takes long"]
fn a_baseline_run_without_the_fault_is_reported() {
    // Audits are off, because they would exclude the Byzantine member during the run.
    let args = ["--nodes", "4", "--faulty", "@1:scaled-sign-flip", "--baseline", "--rounds", "64"];
    let args = [&args[..], &["--audits", "0"]].concat();
    let args: Vec<&str> =
        SHORT.into_iter().filter(|arg| *arg != "32" && *arg != "--rounds").chain(args).collect();
    let ended = run(&args);
    assert_eq!(ended.code, 0, "{ended:#?}");
    let result = ended.json();
    assert_eq!(faulty(&result), [(1, "scaled-sign-flip")]);
    // What a lie costs depends on timing here. The simulator tests that, in `attack_table`.
    usually(number(&result["baseline_accuracy"]) > 0.5);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn honest_nodes_end_identical_beside_one_that_breaks_the_protocol() {
    for kind in ["equivocation", "silent", "oversize", "slow-reader", "sybil"] {
        let result = local(&["--nodes", "4", "--faulty", &format!("1:{kind}")]);
        assert_eq!(faulty(&result), [(3, kind)]);
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn the_table_says_who_misbehaved() {
    let args = ["local", "--model", "softmax", "--rounds", "16", "--nodes", "4"];
    let ended = run(&[&args[..], &["--faulty", "1:foe:2"]].concat());
    assert_eq!(ended.code, 0, "{ended:#?}");
    for say in ["foe:2", "selected", "trust", "IDENTICAL: all 3 honest nodes"] {
        assert!(ended.stdout.contains(say), "{say}: {}", ended.stdout);
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn casts_that_cannot_be_are_usage_errors_with_the_reason() {
    for (args, says) in [
        (&["--faulty", "1:elie"][..], "known: sign-flip"),
        (&["--faulty", "alie"], "COUNT:KIND"),
        (&["--faulty", "4:alie"], "4 of 4 nodes"),
        (&["--faulty", "2:silent"], "R ≥ 3f + 1"),
        (&["--faulty", "@9:zero"], "no such node"),
        (&["--faulty", "1:attack.py"], "rumormill study"),
        (&["--faulty", "1:zero", "--algorithm", "monna"], "--algorithm rumormill"),
        (&["--baseline"], "--faulty"),
    ] {
        let ended = run(&[&["local", "--nodes", "4", "--rounds", "8"], args].concat());
        assert_eq!((ended.code, &*ended.stdout), (2, ""), "{args:?}: {ended:#?}");
        assert!(ended.stderr.contains(says), "{args:?}: {}", ended.stderr);
        assert_eq!(ended.stderr.lines().count(), 1, "{}", ended.stderr);
    }
}

/// A run of one member. Its node stays up after the last round.
fn solo(folder: &Path, args: &[&str]) -> Running {
    let path = folder.join("run.toml");
    let init = ["init", "--model", "softmax", "--members", "1", "--rounds", "16"];
    let ended = run(&[&init[..], &["--out", text(&path)], args].concat());
    assert_eq!(ended.code, 0, "{ended:#?}");
    let mut command = rumormill();
    command.args(["node", "--json", "--no-mdns", "--stay", "--listen", "/ip4/127.0.0.1/tcp/0"]);
    command.args(["--run", text(&path), "--data-dir", text(&folder.join("data"))]);
    let node = Running::start(&mut command);
    node.wait_for("the run is finished");
    node
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_running_node_of_a_lab_run_is_told_to_misbehave_and_to_behave() {
    let folder = folder();
    let node = solo(folder.path(), &["--lab"]);
    let directory = folder.path().join("data");
    let ask = |args: &[&str]| run(&[args, &["--data-dir", text(&directory)]].concat());
    let status = || ask(&["status", "--json"]).json();
    assert_eq!(status()["fault"], Value::Null);
    assert_eq!(status()["round"], 16);
    let mode = std::fs::metadata(directory.join("control")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    for kind in ["sign-flip", "label-flip", "silent", "connection-flood"] {
        let ended = ask(&["fault", "set", kind]);
        assert_eq!((ended.code, &*ended.stdout), (0, ""), "{ended:#?}");
        assert_eq!(status()["fault"]["kind"], kind);
    }
    assert_eq!(ask(&["fault", "set", "alie", "--factor=-1"]).code, 2);
    let unknown = ask(&["fault", "set", "elie"]);
    assert!(unknown.code == 2 && unknown.stderr.contains("sign-flip"), "{unknown:#?}");
    assert_eq!(ask(&["fault", "clear"]).code, 0);
    assert_eq!(status()["fault"], Value::Null);
    node.signal("INT");
    assert_eq!(node.end().code, 0);
    assert!(!directory.join("control").exists(), "the socket is gone with the node");
    let ended = ask(&["fault", "clear"]);
    assert!(ended.code == 1 && ended.stderr.contains("no node runs"), "{ended:#?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_node_of_any_other_run_refuses_to_misbehave() {
    let folder = folder();
    let node = solo(folder.path(), &[]);
    let directory = folder.path().join("data");
    let ended = run(&["fault", "set", "sign-flip", "--data-dir", text(&directory)]);
    assert_eq!((ended.code, &*ended.stdout), (1, ""), "{ended:#?}");
    assert!(ended.stderr.contains("lab = false"), "{}", ended.stderr);
    node.signal("INT");
    assert_eq!(node.end().code, 0);
    // A fault in its run file is refused, too.
    let path = folder.path().join("run.toml");
    let whole = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, whole + "\n[faults]\nkind = \"silent\"\n").unwrap();
    let ended = run(&["node", "--run", text(&path), "--data-dir", text(&directory)]);
    assert_eq!(ended.code, 1, "{ended:#?}");
    assert!(ended.stderr.contains("lab = true"), "{}", ended.stderr);
}

#[test]
#[ignore = "processes: depends on the clock"]
fn a_run_file_may_make_its_node_misbehave_from_the_start() {
    let folder = folder();
    let path = folder.path().join("run.toml");
    let init = ["init", "--model", "softmax", "--members", "1", "--rounds", "8", "--lab"];
    assert_eq!(run(&[&init[..], &["--out", text(&path)]].concat()).code, 0);
    let whole = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, whole + "\n[faults]\nkind = \"sign-flip\"\nfactor = 1.0\n").unwrap();
    let directory = folder.path().join("data");
    let args = ["node", "--json", "--no-mdns", "--listen", "/ip4/127.0.0.1/tcp/0"];
    let places = ["--run", text(&path), "--data-dir", text(&directory)];
    let ended = run(&[&args[..], &places].concat());
    // The only member lies, so the model gets worse.
    assert_eq!(ended.code, 6, "{ended:#?}");
    assert_eq!(ended.json()["fault"]["kind"], "sign-flip");
    assert_eq!(ended.json()["faulty"], true);
}
