//! What `local` says and keeps about its graph and its faults.

use std::fs;

use serde_json::Value;

use crate::support::{Home, number};

const QUICK: &str = "local --no-page --data clean.csv --model softmax --rounds 32";

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_run_with_faults_ends_with_a_verdict_and_keeps_its_settings_and_both_curves() {
    for more in ["", " --processes"] {
        let home = Home::new();
        fs::write(home.path("line.edges"), "a b\nb c\nc d").unwrap();
        let flags = "--topology line.edges --method spsa --faulty @b:mimic --baseline --seed 7";
        let ended = home.run(&format!("{QUICK} {flags}{more}"), 0);
        for says in ["b misbehaves on request", "warning: The faults exceed what this graph"] {
            assert!(ended.stderr.contains(says), "{says}: {ended:#?}");
        }
        for says in ["Faulty b (mimic) was", "is within the 1 that MoNNA can tolerate"] {
            assert!(ended.stdout.contains(says), "{says}: {ended:#?}");
        }
        let read =
            |name: &str| fs::read_to_string(home.path("rumormill/local").join(name)).expect(name);
        let kept: Value = serde_json::from_str(&read("experiment.json")).unwrap();
        assert!(kept["method"] == "spsa" && kept["seed"] == 7 && kept["faulty"] == "@b:mimic");
        let verdict = &kept["verdict"];
        assert!(ended.stdout.trim_end().ends_with(verdict["reason"].as_str().unwrap()));
        assert!(
            verdict["baseline"]["curve"][0].is_array()
                && verdict["attacked"]["curve"][0].is_array()
        );
        assert!(
            read("graph.json").contains("\"d\"")
                && read("comparison.svg").contains("without faults")
        );
        assert!(home.run("models", 0).stdout.contains("with faults @b:mimic"));
    }
}

#[test]
#[ignore = "longer: waits for a standstill"]
fn a_silent_hub_stalls_the_run_and_that_is_a_verdict() {
    let said =
        Home::new().run(&format!("{QUICK} --nodes 4 --family star --faulty @0:silent"), 3).stdout;
    assert!(said.contains("STALLED at round") && said.contains("into 3 groups"), "{said}");
    assert!(said.lines().last().unwrap().starts_with("DEFENSE FAILS"), "{said}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn edges_delay_messages_and_attributes_without_effect_are_named() {
    let home = Home::new();
    let edges = "source,target,latency_ms,rate,bandwidth\na,b,200,5,10\nb,c,200,5,10\nc,d,200,5,10";
    fs::write(home.path("slow.edges"), edges).unwrap();
    let ended = home.run(&format!("{QUICK} --topology slow.edges --json"), 0);
    // Each of four heights needs at least a round trip.
    assert!(number(&ended.json()["seconds"]) > 4.0 * 0.4, "{ended:#?}");
    for says in ["no effect: \"bandwidth\"", "rate has no effect without --rates file"] {
        assert!(ended.stderr.contains(says), "{says}: {ended:#?}");
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn each_method_says_what_it_is_and_writes_a_trace() {
    for (flags, gradients, rest) in [
        ("spsa", "SPSA", "DADAO's rates; defense: MoNNA"),
        ("spsa --rates uniform --selection krum", "SPSA", "uniform rates; defense: the rule krum"),
        ("subspace", "backward passes at 2 of 4", "uniform rates; defense: only clipping"),
        ("sparse", "backward passes;", "uniform rates; defense: MoNNA"),
    ] {
        let home = Home::new();
        let said = home.run(&format!("{QUICK} --nodes 4 --trace t.csv --method {flags}"), 0).stderr;
        let line = said.lines().find_map(|line| line.strip_prefix("gradients: ")).expect(&said);
        assert!(line.starts_with(gradients) && line.ends_with(rest), "{line}");
        let trace = fs::read_to_string(home.path("t.csv")).unwrap();
        assert!(trace.starts_with("seconds,round,") && trace.lines().count() > 1, "{trace}");
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn one_run_without_a_baseline_never_says_that_the_defense_holds() {
    for (faults, says) in [("3:scaled-sign-flip", "UNCLEAR"), ("1:silent", "CONSENSUS HOLDS")] {
        let line = format!("{QUICK} --nodes 7 --family complete --method spsa --faulty {faults}");
        let ended = crate::support::run_command(&mut Home::new().command(&line));
        assert!(ended.stdout.lines().last().unwrap().starts_with(says), "{ended:#?}");
    }
}
