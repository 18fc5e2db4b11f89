//! Commands without `--data-dir` take the run that ran last, and printed commands name their run.

use crate::support::{Ended, Home, Running, run_command};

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

const LOCAL: &str = "local --no-page --nodes 1 --rounds 8";

/// Runs a command in a folder below the home.
fn run_in(home: &Home, folder: &str, line: &str) -> Ended {
    std::fs::create_dir_all(home.path(folder)).unwrap();
    run_command(home.command(line).current_dir(home.path(folder)))
}

#[test]
fn models_come_from_this_folders_last_run_although_other_runs_came_before_and_after() {
    let home = two_runs();
    home.run(&format!("{LOCAL} --data other.csv --model softmax --export expected"), 0);
    assert_eq!(run_in(&home, "later", &format!("{LOCAL} --data ../clean.csv")).code, 0);
    for line in ["export", "export --format onnx", "predict --data clean.csv", "eval"] {
        let said = home.run(line, 0).stderr;
        assert!(said.contains("using the model \"other\""), "{line}: {said}");
    }
    for name in ["model.safetensors", "model.onnx"] {
        let read = |folder: &str| std::fs::read(home.path(folder).join(name)).unwrap();
        assert!(read(".") == read("expected"), "{name}");
    }
    assert!(home.run("eval --data clean.csv", 1).stderr.contains("\"other\", has none"));

    home.run(&format!("{NODE} --run new.toml"), 0);
    assert!(home.run("export", 0).stderr.contains("in 4 tensors"));
    assert!(home.run("predict --data clean.csv", 0).stderr.contains("mlp:4"));
}

#[test]
fn in_a_folder_without_a_run_no_model_is_taken_unless_it_is_named() {
    let home = two_runs();
    for line in ["export", "predict --data ../clean.csv", "eval", "checkpoint --out saved"] {
        let ended = run_in(&home, "empty", line);
        assert!(ended.code == 1 && ended.stderr.contains("started in this folder"), "{ended:#?}");
    }
    assert_eq!(home.path("empty").read_dir().unwrap().count(), 0);
    assert!(run_in(&home, "empty", "status").stderr.contains("on clean.csv"));
    assert_eq!(run_in(&home, "empty", "export --model clean").code, 0);
}

#[test]
fn a_last_run_that_has_trained_nothing_gives_no_model() {
    let home = two_runs();
    home.run("init --members 2 --data clean.csv --model softmax --out pair.toml", 0);
    let node = Running::start(&mut home.command(&format!("{NODE} --run pair.toml")));
    node.wait_for("listening");
    node.signal("INT");
    node.end();
    for line in ["export", "predict --data clean.csv"] {
        assert!(home.run(line, 1).stderr.contains("has trained nothing yet"), "{line}");
    }
}
