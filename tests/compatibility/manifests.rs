//! The manifests that flags make. Only a change of a default may change them.

use std::collections::BTreeMap;

use crate::support::Home;

/// What is drawn, timed, or computed with floating-point numbers.
const MEASURED: [&str; 6] =
    ["key", "baseline", "step_24", "scale_exponent", "scales", "time_limit_ms"];

/// The table `[run]` that `init` writes with these flags.
fn manifest(home: &Home, flags: &str) -> toml::Table {
    home.run(format!("init --force {flags}").trim(), 0);
    let file: toml::Table =
        std::fs::read_to_string(home.path("run.toml")).unwrap().parse().unwrap();
    let mut run = file["run"].as_table().unwrap().clone();
    run.retain(|key, _| !MEASURED.contains(&key));
    run
}

/// The fixture has the whole manifest without flags, and for other flags the keys that differ from it.
#[test]
#[ignore = "longer: takes a few seconds"]
fn the_flags_of_init_make_the_pinned_manifests() {
    let pins: BTreeMap<String, toml::Table> =
        toml::from_str(include_str!("../fixtures/manifests.toml")).unwrap();
    let home = Home::empty();
    home.run("example", 0);
    assert!(pins.len() > 30);
    for (flags, changes) in &pins {
        let mut expected = pins[""].clone();
        expected.extend(changes.clone());
        expected.retain(|_, value| value.as_str() != Some("absent"));
        assert_eq!(manifest(&home, flags), expected, "init {flags}");
    }
}
