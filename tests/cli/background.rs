//! Tests `start`, `stop`, `list` and `status --check`.

use std::process::Command;

use crate::support::{Home, run_command, wait_until};

/// The nodes end by themselves if a test fails.
const FLAGS: &str = "--no-mdns --no-page --listen 127.0.0.1:0 --gradient-rate 20 --timeout 120";

#[test]
#[ignore = "processes: depends on the clock"]
fn friends_train_in_the_background_until_they_are_stopped() {
    let home = Home::new();
    let shared = home.run(
        &format!("start share --data clean.csv --with-data --rounds 100000 --data-dir a {FLAGS}"),
        0,
    );
    assert!(home.run("status --check --data-dir a", 4).stdout.contains("first members"));
    let ticket = shared.stdout.split_whitespace().last().unwrap();
    home.run(&format!("start join {ticket} --data-dir b {FLAGS}"), 0);
    let is_checked =
        |code| run_command(&mut home.command("status --check --data-dir b")).code == code;
    wait_until("the friend trains", || is_checked(0));
    assert_eq!(home.run("list", 0).stdout.matches("on clean.csv").count(), 2);
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut arguments = processes
        .filter_map(|process| std::fs::read_to_string(process.path().join("cmdline")).ok());
    assert_eq!(arguments.find(|arguments| arguments.contains(ticket)), None);
    assert!(home.run("stop", 2).stderr.contains("2 nodes run"));
    home.run("stop --data-dir a", 0);
    wait_until("the friend waits", || is_checked(4));
    let predicted = home.run("predict --data noisy.csv --model b", 0);
    assert_eq!(predicted.stdout.lines().count(), 201, "{predicted:#?}");
    home.run("stop", 0);
    assert!(!home.run("status --check --data-dir b", 1).stderr.contains("os error"));
    assert!(is_checked(1) && !home.run("list", 0).stdout.contains("process"));
}

#[test]
fn a_start_that_fails_says_why_and_a_killed_node_is_not_listed() {
    let (home, start) = (Home::new(), format!("start node --data-dir a {FLAGS}"));
    assert!(home.run(&start, 1).stderr.contains("cannot read run.toml"));
    home.run("init --members 1 --data clean.csv --rounds 100000", 0);
    home.run(&start, 0);
    home.run(&start, 1);
    let listed = home.run("list", 0).stdout;
    let process = listed.split_whitespace().skip_while(|word| *word != "process").nth(1).unwrap();
    assert!(Command::new("sh").args(["-c", "kill -KILL $0", process]).status().unwrap().success());
    wait_until("the node is gone", || !home.run("list", 0).stdout.contains("process"));
}

#[test]
fn a_long_data_directory_works_and_flags_win_over_variables() {
    let (home, directory) = (Home::new(), "long-".repeat(30));
    home.run("init --members 1 --data clean.csv --rounds 100000", 0);
    let run = |line: &str| {
        let mut command = home.command(line);
        command.env("RUMORMILL_DATA_DIR", &directory).env("RUMORMILL_PAGE", "127.0.0.1:0");
        run_command(&mut command)
    };
    let started = run(&format!("start node {FLAGS}"));
    assert!(started.code == 0 && !started.stderr.contains("http://"), "{started:#?}");
    wait_until("the node trains", || run("status --check").code == 0);
    let stopped = run("stop --all");
    assert!(stopped.code == 0 && stopped.stderr.contains(&directory), "{stopped:#?}");
    assert!(!home.run("list", 0).stdout.contains("process"));
}
