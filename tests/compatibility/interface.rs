//! The documented interface of 0.8.0 is still there.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use super::released::released;
use crate::support::{Home, run, text};

/// Flags by command, routes, metrics, Python functions, and the keys of `local --json` and of
/// `run.toml`. Later lists have only what was new, so together they are the interface of 0.8.0.
fn interfaces() -> [Value; 12] {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/released");
    let read = |version| std::fs::read(fixtures.join(version).join("interface.json")).unwrap();
    [
        "36c5655", "0.2.0", "0.3.0", "0.4.0", "4d73954", "0.5.0", "dae79ac", "0.6.0", "037d562",
        "0.7.0", "25a68e1", "0.8.0",
    ]
    .map(|version| serde_json::from_slice(&read(version)).unwrap())
}

/// The names in a list of an interface, or the keys of a table.
fn names(list: &Value) -> impl Iterator<Item = &str> {
    let keys = list.as_object().into_iter().flat_map(|object| object.keys().map(String::as_str));
    keys.chain(list.as_array().into_iter().flatten().map(|name| name.as_str().unwrap()))
}

/// The names of one kind that 0.8.0 offered.
pub(crate) fn offered(kind: &str) -> BTreeSet<String> {
    let all: BTreeSet<String> = interfaces()
        .iter()
        .flat_map(|interface| names(&interface[kind]))
        .map(str::to_owned)
        .collect();
    assert!(!all.is_empty(), "no release has {kind}");
    all
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn every_released_flag_is_there() {
    // Not every list has flags.
    for (command, flags) in interfaces().iter().filter_map(|all| all["flags"].as_object()).flatten()
    {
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
    let data = folder.path("rows.csv");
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
    let interfaces = interfaces();
    let all = interfaces.iter().filter_map(|interface| interface["python"].as_object()).flatten();
    for (name, parameters) in all {
        if name == "Member" {
            let class = include_str!("../../node/python/src/rumormill/_member.py");
            let has = |name| {
                [format!("def {name}("), format!("self.{name}")].map(|text| class.contains(&text))
            };
            names(parameters).for_each(|name| assert!(has(name).contains(&true), "Member.{name}"));
            continue;
        }
        let definition = package.split_once(&format!("\ndef {name}(")).unwrap().1;
        let signature = definition.split_once(") ->").unwrap().0;
        for parameter in names(parameters) {
            assert!(signature.contains(&format!("{parameter}: ")), "{name}: {parameter}");
        }
    }
}

/// A key that is unknown is refused as such. One that is known is refused for its value, which fits no setting.
#[test]
#[ignore = "longer: takes a few seconds"]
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
