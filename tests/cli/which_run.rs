//! Commands without `--data-dir` take the run that ran last, and printed commands name their run.

use crate::support::{Home, Running, run_command};

const NODE: &str = "node --no-mdns --no-page --listen 127.0.0.1:0";

/// A folder with `run.toml` for a softmax, whose run has ended, and `new.toml` for an MLP.
fn two_runs() -> Home {
    let home = Home::new();
    home.run("init --members 1 --rounds 8 --data clean.csv --model softmax", 0);
    home.run(NODE, 0);
    assert!(!home.run("status", 0).stderr.contains("ran last"));
    home.run("init --members 1 --rounds 16 --data other.csv --model mlp:4 --out new.toml", 0);
    home
}

#[test]
fn of_two_runs_commands_take_the_last_one_and_say_so() {
    let home = two_runs();
    let node = Running::start(&mut home.command(&format!("{NODE} --run new.toml --stay")));
    node.wait_for("the run is finished");
    let is_new = |command: &str| {
        let said = home.run(command, 0).stderr;
        assert_eq!(said.matches("taking the run that ran last").count(), 1, "{said}");
        assert!(said.contains("on other.csv"), "{command}: {said}");
        said
    };
    is_new("status");
    is_new("peers");
    node.signal("INT");
    node.end();
    assert!(is_new("export").contains("in 4 tensors"));
}

#[test]
fn a_printed_command_is_about_its_run_although_another_one_ran_later() {
    let home = two_runs();
    let said = home.run(NODE, 0).stderr;
    let export = said.split('`').find(|part| part.starts_with("rumormill export")).unwrap();
    home.run(&format!("{NODE} --run new.toml"), 0);
    let written = home.run(export.strip_prefix("rumormill ").unwrap(), 0).stderr;
    assert!(written.contains("in 2 tensors") && !written.contains("ran last"), "{written}");
}

#[test]
fn a_run_of_this_folder_comes_before_a_later_one_of_another() {
    let home = two_runs();
    std::fs::create_dir(home.path("other")).unwrap();
    let mut node = home.command(&format!("{NODE} --run ../new.toml"));
    assert_eq!(run_command(node.current_dir(home.path("other"))).code, 0);
    assert!(home.run("export", 0).stderr.contains("in 2 tensors"));
}

#[test]
fn a_run_that_is_not_that_of_the_run_file_here_is_named() {
    let home = two_runs();
    std::fs::rename(home.path("new.toml"), home.path("run.toml")).unwrap();
    assert!(home.run("export", 0).stderr.contains("on clean.csv"));
}
