//! Tests what a run decides by itself: when it ends, which model counts, and where that model goes.

use crate::support::{
    Home, Running, assert_learned, number, run_command, usually, wait_until, write_board,
};

const NODE: &str = "node --json --no-mdns --no-page --listen 127.0.0.1:0 --data-dir a";

#[test]
#[ignore = "processes: takes long"]
fn a_model_that_learns_rows_by_heart_is_stopped_unless_rounds_are_given() {
    let home = Home::new();
    let local = "local --json --no-page --nodes 3 --gradient backprop --data noisy.csv --test clean.csv --model mlp:48,48";
    let [stopped, private, whole] = ["", " --shards iid", " --rounds 800"]
        .map(|flag| home.run(&format!("{local}{flag}"), 0).json());
    assert!(stopped["stopped_early"] == true && stopped["best_round"].is_u64(), "{stopped}");
    assert_eq!(private["stopped_early"], true);
    assert!(whole["rounds"] == 800 && whole["best_round"].is_null(), "{whole}");
    usually(number(&stopped["loss"]["mean"]) < number(&whole["loss"]["mean"]));
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn the_best_model_of_a_node_is_that_of_its_log_and_of_a_restart() {
    let home = Home::new();
    home.run("init --members 1 --data noisy.csv --model mlp:48,48", 0);
    // On these rows, a run can end below its trials, with exit code 6.
    let last_line = |line: &str| run_command(&mut home.command(line)).json();
    let first = last_line(NODE);
    // The run returns to an earlier model: at its end, or by a rollback before that.
    usually(first["length"]["best_round"].is_u64() || first["rollbacks"].as_u64() > Some(0));
    for line in ["verify a --json", "eval --data-dir a --json", NODE] {
        assert_eq!(last_line(line)["state_hash"], first["state_hash"], "{line}");
    }
    assert!(home.run("status --data-dir a", 0).stdout.starts_with("finished"));
    assert_eq!(home.run("models", 0).stdout.lines().count(), 1);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_node_rebuilds_the_smaller_first_layer_from_the_run_file() {
    for method in ["spsa", "sparse"] {
        let home = Home::new();
        write_board(&home);
        home.run(&format!("init --members 1 --data board.csv --rounds 200 --method {method}"), 0);
        let file = std::fs::read_to_string(home.path("run.toml")).unwrap();
        assert!(file.contains("base_halvings = 2"), "{file}");
        let node = home.run(NODE, 0).json();
        usually(number(&node["accuracy"]) > 0.8);
        assert_eq!(home.run("verify a --json", 0).json()["state_hash"], node["state_hash"]);
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_run_with_friends_can_begin_with_an_earlier_model() {
    let home = Home::new();
    let earlier =
        home.run("local --json --no-page --nodes 2 --data other.csv --test clean.csv", 0).json();
    home.run("init --members 1 --from other --data clean.csv --test clean.csv --rounds 2 --step 0.0000001", 0);
    let [before, after] = [&earlier["loss"]["mean"], &home.run(NODE, 0).json()["loss"]]
        .map(|loss| loss.as_f64().unwrap());
    assert!((before - after).abs() < 1e-4, "{before} {after}");

    home.run("local --no-page --nodes 2 --data clean.csv --from other", 0);
    let said = home.run("local --data clean.csv --from other --task regression", 1).stderr;
    assert!(said.contains("is a classifier"), "{said}");
    let share = NODE.replace("node", "share --no-stay");
    home.run(&format!("{share} --from other"), 0);
    assert!(
        home.run(&format!("{share} --from clean"), 1)
            .stderr
            .contains("run.toml has another base model")
    );
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn after_a_killed_run_predict_does_not_take_the_model_before() {
    let home = Home::new();
    home.run("local --no-page --nodes 2 --data other.csv", 0);
    let running =
        Running::start(&mut home.command("local --no-page --data clean.csv --rounds 10000000"));
    running.wait_for("records/s");
    running.signal("KILL");
    running.end();
    assert!(home.run("predict --data clean.csv", 1).stderr.contains("\"clean\", left no model"));
    home.run("predict --data clean.csv --model other", 0);
}

#[test]
#[ignore = "processes: takes long"]
fn a_stopped_node_keeps_its_model_and_replaces_it_when_it_goes_on() {
    let home = Home::new();
    home.run("init --members 1 --data clean.csv --rounds 1000000", 0);
    let models = [(); 2].map(|()| {
        let node = Running::start(&mut home.command(&format!("{NODE} --export model")));
        node.wait_for("INFO round");
        node.signal("HUP");
        assert_eq!(node.end().code, 0);
        assert_eq!(home.run("models", 0).stdout.lines().count(), 1);
        std::fs::read(home.path("rumormill/models/clean/model.safetensors")).unwrap()
    });
    assert!(models[0] != models[1] && !home.path("model").exists());
}

#[test]
#[ignore = "processes: depends on the clock"]
fn stopped_child_processes_leave_their_results_and_a_model() {
    let home = Home::new();
    let line = "local --json --processes --nodes 2 --data clean.csv --rounds 10000000";
    let running = Running::start(&mut home.command(line));
    wait_until("a child has started", || home.path("rumormill/models/clean").exists());
    running.signal("TERM");
    let ended = running.end();
    assert!(ended.code == 5 && ended.json()["per_node"][1]["stopped"] == true, "{ended:#?}");
    home.run("predict --data clean.csv", 0);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn eval_shows_the_classes_of_the_last_local_run_and_of_a_later_node() {
    let home = Home::new();
    let local = home.run("local --json --no-page --nodes 2 --data clean.csv", 0).json();
    let shown = home.run("eval --json", 0).json();
    assert_eq!(shown["state_hash"], local["agreement"]["state_hash"]);
    assert!(home.run("eval", 0).stdout.contains("precision"));

    home.run("init --members 1 --data other.csv --rounds 8", 0);
    let node = home.run("node --json --no-mdns --no-page --listen 127.0.0.1:0", 0).json();
    assert_eq!(home.run("eval --json", 0).json()["state_hash"], node["state_hash"]);
    assert_eq!(home.run("eval --json --model clean", 0).json(), shown);
}

#[test]
fn labels_that_are_numbers_or_texts_get_a_question() {
    let home = Home::new();
    let write = |name: &str, label: fn(usize) -> String| {
        let rows = (0..440).map(|row| {
            format!("{},{}\n", row % 2 + row * usize::from(name == "n.csv"), label(row))
        });
        std::fs::write(home.path(name), rows.fold("x,y\n".to_owned(), |text, row| text + &row))
            .unwrap();
    };
    write("n.csv", |row| (row % 210).to_string());
    write("t.csv", |row| format!("the sentence number {row}"));
    assert!(home.run("local --data n.csv", 1).stderr.contains("did you mean --task regression?"));
    home.run("init --data n.csv --model softmax --rounds 8", 0);
    assert!(home.run("local --data t.csv", 1).stderr.contains("different texts"));
}

/// Each member misses rounds, and takes another number of steps.
#[test]
#[ignore = "processes: takes long"]
fn two_members_with_unsteady_speeds_learn_over_sockets() {
    let line =
        "local --json --no-page --nodes 2 --gradient backprop --gradient-rate 20 --rounds 2000";
    let result = Home::new().run(line, 0).json();
    assert_learned(&result);
    usually(result["accuracy"]["mean"].as_f64() > Some(0.8));
}

#[test]
fn share_names_each_flag_that_contradicts_its_run_file() {
    let home = Home::new();
    home.run("init --members 2 --data clean.csv --rounds 80 --seed 7", 0);
    for (flag, says) in [
        ("--rounds 400", "--rounds is 400, but run.toml has 80"),
        ("--seed 1", "--seed is 1, but run.toml has 7"),
        ("--members 3", "--members is 3, but run.toml has 2"),
        ("--shards iid", "--shards is iid, but run.toml has public"),
        ("--task regression", "--task is regression, but run.toml has "),
    ] {
        let ended = home.run(&format!("share {flag}"), 1);
        assert!(ended.stderr.contains(says), "{ended:#?}");
    }
}

#[test]
#[ignore = "processes: depends on the clock"]
fn the_first_rounds_of_child_processes_count() {
    let result =
        Home::new().run("local --json --processes --nodes 2 --rounds 8 --data clean.csv", 0).json();
    assert!(number(&result["loss"]["mean"]) < number(&result["loss"]["before"]), "{result}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn the_table_names_nodes_as_their_graph_does() {
    let home = Home::new();
    std::fs::write(home.path("town.dot"), "graph { school -- library -- inn }").unwrap();
    let table = home.run("local --no-page --data clean.csv --topology town.dot", 0).stdout;
    assert!(table.contains("\n school  …") && table.contains("\nlibrary  …"), "{table}");
}
