//! The examples of `node/examples`, as processes.

use std::assert_matches;
use std::path::Path;
use std::process::Command;

use crate::support::{Home, Running, run_command};

/// `cargo test` builds the examples beside the program.
fn example(home: &Home, name: &str) -> Command {
    let path = Path::new(env!("CARGO_BIN_EXE_rumormill")).with_file_name("examples").join(name);
    // In the background or under `nohup`, the tests ignore signals, and a child would inherit that.
    // Only GNU's `env` can undo it.
    let mut command = home.command_of("env");
    command.args(cfg!(target_os = "linux").then_some("--default-signal")).arg(path);
    command
}

#[test]
fn the_first_example_is_short_and_the_library_prints_and_leaves_nothing() {
    assert!(include_str!("../../node/examples/embed.rs").lines().count() <= 60);
    let home = Home::empty();
    let ended = run_command(example(&home, "embed").env("TMPDIR", home.path("")));
    assert_eq!((ended.code, &*ended.stderr), (0, ""));
    let lines = Vec::from_iter(ended.stdout.lines().filter(|line| !line.starts_with("round ")));
    assert_matches!(lines[..], [line] if line.starts_with("all 4 nodes have the same weights"));
    assert_eq!(std::fs::read_dir(home.path("")).unwrap().count(), 0);
}

#[test]
fn the_library_takes_no_signals() {
    for signal in ["INT", "TERM", "HUP"] {
        let home = Home::empty();
        let creator = Running::start(example(&home, "resume").arg("anna"));
        creator.first_line();
        // Its stderr has the library's events.
        creator.wait_for("gradients: SPSA");
        creator.signal(signal);
        assert_eq!(creator.end().code, -1, "{signal}");
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn both_processes_of_the_second_example_go_on_after_a_kill() {
    let home = Home::empty();
    let start = |args: &[&str]| Running::start(example(&home, "resume").args(args));
    let creator = start(&["anna"]);
    let friend = start(&["ben", &creator.first_line()]);
    friend.wait_for("takes part");
    drop(friend);
    drop(creator);

    let creator = start(&["anna"]);
    let friend = start(&["ben"]).end();
    assert!(friend.code == 0 && friend.stderr.contains("resumed from the log"), "{friend:#?}");
    assert!(friend.stdout.starts_with("final gains: "), "{friend:#?}");
    creator.wait_for("staying until Ctrl-C");
    crate::support::wait_until("the creator prints", || creator.stdout().ends_with(&friend.stdout));
}
