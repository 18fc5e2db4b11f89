//! What commands say about a damaged or suspended node is true, and helps.

use std::fs;

use crate::support::{Home, Running};

const NODE: &str = "node --no-mdns --no-page --listen 127.0.0.1:0 --data-dir d";

#[test]
#[ignore = "longer: takes a few seconds"]
fn following_the_advice_of_verify_about_a_damaged_base_makes_it_pass() {
    let home = Home::new();
    let run = "--data clean.csv --model softmax --method spsa --rounds 120 --rounds-per-height 2";
    home.run(&format!("init --members 1 {run}"), 0);
    let node = home.run(&format!("{NODE} --json --retain-heights 16"), 0).json();
    let first = &home.run("verify d --json", 0).json()["from_height"];
    let [base, checkpoint] = [format!("base-{first}"), "checkpoint".into()]
        .map(|name| home.path(&format!("d/{name}.safetensors")));
    let mut damaged = fs::read(&base).unwrap();
    *damaged.last_mut().unwrap() ^= 1;
    fs::write(&base, damaged).unwrap();

    let aside = home.path("aside");
    fs::rename(&checkpoint, &aside).unwrap();
    assert!(!home.run("verify d", 1).stderr.contains("delete"), "it is the only model");
    fs::rename(&aside, &checkpoint).unwrap();
    assert!(home.run("verify d", 1).stderr.contains("or delete it"));
    home.run("export", 0);
    fs::remove_file(&base).unwrap();
    assert_eq!(home.run("verify d --json", 0).json()["state_hash"], node["state_hash"]);
    assert!(home.run("verify d", 0).stdout.contains("replayed only from there"));
}

#[test]
#[cfg(unix)]
#[ignore = "processes: takes long"]
fn status_does_not_call_a_suspended_node_stopped() {
    let home = Home::new();
    home.run("init --members 1 --data clean.csv --rounds 8", 0);
    let node = Running::start(&mut home.command(&format!("{NODE} --stay")));
    node.wait_for("the run is finished");
    node.signal("STOP");
    let said = home.run("status", 1).stderr;
    assert!(said.contains("does not answer") && !said.contains("no node runs"), "{said}");
    node.signal("CONT");
    home.run("status", 0);
}
