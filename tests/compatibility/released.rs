//! What released programs have written opens with this one, and their unfinished runs go on.
//!
//! `fixtures/released/36c5655` has the folders of two nodes, which were killed after 12 of 50 heights. That program made
//! them with `init --data rows.csv --model softmax --rounds 400 --slots-per-round 8 --rounds-per-height 8 --members 2`.
//!
//! Those of `fixtures/released/0.2.0` were killed after 10 of 113 heights. Their run has local steps, validation rows and a column
//! of words: `init --data rows.csv --model mlp:8 --local-steps 4 --members 2`. Its folder `regression` has a run that
//! has not started: `init --data r.csv --task regression --model mlp:4 --rounds 8 --members 1`.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::Value;
use tempfile::TempDir;

use crate::network::daemon::{address, all_identical, node};
use crate::support::{Home, folder, run, text};

/// What each release offered: flags by command, routes, metrics, Python functions, and the keys of `local --json` and of `run.toml`.
fn interfaces() -> [Value; 2] {
    let first = include_str!("../fixtures/released/36c5655/interface.json");
    let second = include_str!("../fixtures/released/0.2.0/interface.json");
    [first, second].map(|text| serde_json::from_str(text).unwrap())
}

/// The names in a list of an interface, or the keys of a table.
fn names(list: &Value) -> impl Iterator<Item = &str> {
    let keys = list.as_object().into_iter().flat_map(|object| object.keys().map(String::as_str));
    keys.chain(list.as_array().into_iter().flatten().map(|name| name.as_str().unwrap()))
}

/// The names of one kind that any release offered.
pub(crate) fn offered(kind: &str) -> BTreeSet<String> {
    let all: BTreeSet<String> = interfaces()
        .iter()
        .flat_map(|interface| names(&interface[kind]))
        .map(str::to_owned)
        .collect();
    assert!(!all.is_empty(), "no release has {kind}");
    all
}

/// A copy of a version's fixture, with keys that only their owner can read.
fn released(version: &str) -> TempDir {
    let folder = folder();
    let from =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/released").join(version);
    std::fs::copy(from.join("rows.csv"), folder.path().join("rows.csv")).unwrap();
    for node in ["a", "b"] {
        std::fs::create_dir(folder.path().join(node)).unwrap();
        for name in ["run.toml", "ledger.log", "identity.key"] {
            let to = folder.path().join(node).join(name);
            std::fs::copy(from.join(node).join(name), &to).unwrap();
            std::fs::set_permissions(&to, Permissions::from_mode(0o600)).unwrap();
        }
        let file = folder.path().join(node).join("run.toml");
        let toml = std::fs::read_to_string(&file).unwrap();
        let (shared, own) = toml.split_once("\n[node]\n").unwrap();
        let own = own.replace("rows.csv", text(&folder.path().join("rows.csv")));
        std::fs::write(&file, format!("{shared}\n[node]\n{own}")).unwrap();
    }
    folder
}

#[test]
fn an_old_log_has_the_same_history_and_the_same_model() {
    // What the old programs say.
    let versions = [
        (
            "36c5655",
            [
                "cea5bac9976b62c79098540d4a6496ed6018567a3d37dbc39e603bb359f8bc01",
                "certified  12 of 50 heights",
                "74c76f694dcf7c0b98e26feb8a97b4c540438ae35fe5ec1882d23aa31b724b03",
                "0f001f88ac221b4c606812da208b1a56bf0d7df9afda3e1cdef4120972796758",
            ],
        ),
        (
            "0.2.0",
            [
                "3d0a01fab3b9cca1658c73fab5f00393f5c3767bd93d8f60e72064720e753d03",
                "certified  10 of 113 heights",
                "2d6ba88b0fd506e87c921c2019ff37b223052986d85d8ed9c078d97e389139ba",
                "f503342ea98de586ef3b63764dd858e311034ccd27b06fe019b419683c701b8f",
            ],
        ),
    ];
    for (version, lines) in versions {
        let folder = released(version);
        for name in ["a", "b"] {
            let verified = run(&["verify", text(&folder.path().join(name))]);
            assert_eq!(verified.code, 0, "{verified:?}");
            for expected in lines {
                assert!(verified.stdout.contains(expected), "{expected}: {verified:?}");
            }
        }
    }
}

/// Finishes a version's run. Returns the last line of a node.
fn finish(version: &str) -> Value {
    let folder = released(version);
    let start = |name: &str, more: &[&str]| {
        let directory = folder.path().join(name);
        let file = directory.join("run.toml");
        node(&directory, &[&["--run", text(&file)], more].concat())
    };
    let first = start("a", &[]);
    let second = start("b", &["--peer", &address(&first)]);
    all_identical(vec![first, second]).remove(0)
}

#[test]
fn an_unfinished_old_run_goes_on_to_its_end() {
    // A run with validation rows may end early.
    for (version, rounds) in [("36c5655", 400..=400), ("0.2.0", 22..=226)] {
        let line = finish(version);
        assert!(rounds.contains(&line["round"].as_u64().unwrap()), "{line}");
        assert!(line["accuracy"].as_f64().unwrap() > 0.8, "{line}");
    }
}

/// Newer regressions begin with other weights. A node refuses a run whose base model it cannot rebuild.
#[test]
fn an_old_regression_keeps_its_base_model() {
    let home = Home::new();
    let fixture =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/released/0.2.0/regression");
    for name in ["r.csv", "run.toml", "run.key"] {
        std::fs::copy(fixture.join(name), home.path(name)).unwrap();
        std::fs::set_permissions(home.path(name), Permissions::from_mode(0o600)).unwrap();
    }
    let line = "node --json --no-mdns --no-page --listen 127.0.0.1:0 --data-dir a";
    assert_eq!(home.run(line, 0).json()["round"], 8);
}

#[test]
fn every_released_flag_is_there() {
    for (command, flags) in interfaces().iter().flat_map(|all| all["flags"].as_object().unwrap()) {
        let words = command.split(' ').filter(|word| *word != "rumormill");
        let help = run(&words.chain(["--help"]).collect::<Vec<_>>());
        assert_eq!(help.code, 0, "{command}: {help:?}");
        let offered: Vec<&str> =
            help.stdout.split(|letter: char| letter != '-' && !letter.is_alphanumeric()).collect();
        for flag in names(flags) {
            assert!(offered.contains(&flag), "{command} {flag}");
        }
    }
}

#[test]
fn every_released_key_is_there() {
    let folder = released("36c5655");
    let data = folder.path().join("rows.csv");
    let args = ["--nodes", "2", "--model", "softmax", "--rounds", "20", "--no-page", "--json"];
    let ended = run(&[&["local", "--data", text(&data)], &args[..]].concat());
    let object = ended.json();
    for path in offered("local --json") {
        let mut value = &object;
        for key in path.split('.') {
            value = if key == "[]" {
                &value[0]
            } else {
                value.get(key).unwrap_or_else(|| panic!("{path}: {object}"))
            };
        }
    }
}

#[test]
fn every_released_python_function_is_there() {
    let package = include_str!("../../node/python/src/rumormill/__init__.py");
    for (name, parameters) in interfaces()[1]["python"].as_object().unwrap() {
        let definition = package.split_once(&format!("\ndef {name}(")).unwrap().1;
        let signature = definition.split_once(") ->").unwrap().0;
        for parameter in names(parameters) {
            assert!(signature.contains(&format!("{parameter}: ")), "{name}: {parameter}");
        }
    }
}

/// A key that is unknown is refused as such. One that is known is refused for its value, which fits no setting.
#[test]
fn every_released_key_of_the_run_file_is_known() {
    let home = Home::new();
    home.run("init --members 1 --data clean.csv", 0);
    let valid = std::fs::read_to_string(home.path("run.toml")).unwrap();
    let is_known = |key: &str| {
        ["[run]", "[node]"].iter().any(|table| {
            let others = valid.lines().filter(|line| !line.starts_with(&format!("{key} =")));
            let text = others.collect::<Vec<_>>().join("\n");
            let text =
                text.replace(&format!("\n{table}\n"), &format!("\n{table}\n{key} = [[1]]\n"));
            std::fs::write(home.path("changed.toml"), text).unwrap();
            !home.run("node --run changed.toml --data-dir a", 1).stderr.contains("unknown")
        })
    };
    assert!(!is_known("batsch"));
    for key in offered("run.toml") {
        assert!(is_known(&key), "{key}");
    }
}
