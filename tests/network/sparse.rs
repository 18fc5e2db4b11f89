//! Tests the sparse method over real sockets.

use serde_json::Value;

use crate::network::daemon::{address, all_identical, certified, node};
use crate::support::{Home, assert_learned, folder, number, run, text, usually};

fn local(home: &Home, flags: &str) -> Value {
    let summary = home.run(&format!("local --json --no-page {flags}"), 0).json();
    assert_eq!(summary["agreement"]["identical"], true, "{summary}");
    summary
}

#[test]
#[ignore = "rates: takes long"]
fn rate_at_which_four_members_learn_more_than_one_in_as_many_steps() {
    let home = Home::new();
    let [one, four] = [1, 4].map(|nodes| {
        local(
            &home,
            &format!("--method sparse --rounds 400 --batch 8 --local-steps 5 --nodes {nodes}"),
        )
    });
    usually(number(&four["loss"]["mean"]) < 0.9 * number(&one["loss"]["mean"]));
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_built_in_model_learns_more_with_orthogonalized_steps_and_a_run_keeps_that_setting() {
    let (home, model) = (Home::new(), "--model mlp:64,64 --method sparse --rounds 60");
    let [on, off] = ["", "--no-orthogonalize"].map(|flag| {
        let line = format!("local --json --no-page {model} --nodes 1 --local-steps 5 {flag}");
        let ended = home.run(line.trim_end(), 0);
        assert_eq!(ended.stderr.contains("they orthogonalize"), flag.is_empty(), "{ended:#?}");
        number(&ended.json()["loss"]["mean"])
    });
    usually(on < 0.95 * off);
    home.run(&format!("init {model} --members 2"), 0);
    let said = home.run("share --no-orthogonalize", 1).stderr;
    assert!(said.contains("orthogonalize = true"), "{said}");
}

#[test]
fn a_table_of_numbers_keeps_its_optimizers_steps() {
    let home = Home::new();
    let row = |row: u32| (0..40).map(move |column| format!("{}.5,", (row * (column + 3)) % 17));
    let rows = (0..200).map(|number| format!("{}{}\n", String::from_iter(row(number)), number % 2));
    std::fs::write(home.path("table.csv"), String::from_iter(rows)).unwrap();
    let orthogonalizes = |data: &str, run: &str| {
        let line =
            format!("init --model mlp:64,64 --method sparse --members 2 --data {data} --out {run}");
        let ended = home.run(&line, 0);
        (ended.stdout + &ended.stderr).contains("they orthogonalize")
    };
    assert!(!orthogonalizes("table.csv", "table.toml") && orthogonalizes("digits", "images.toml"));
}

#[test]
fn the_model_and_the_flags_choose_the_method() {
    let home = Home::new();
    for (flags, method) in [
        ("mlp:128", "sparse"),
        ("mlp:8", "subspace"),
        ("mlp:8 --group 16", "sparse"),
        ("mlp:128 --redundancy 2", "subspace"),
    ] {
        assert_eq!(
            local(&home, &format!("--nodes 2 --rounds 48 --batch 16 --model {flags}"))["method"],
            method,
            "{flags}"
        );
    }
    for (flags, problem) in [
        ("--method sparse --audits 50", "--audits is not for the sparse method"),
        ("--method sparse --gradient mixed", "needs backward passes"),
        ("--method spsa --group 4", "--group is for the sparse method"),
        ("--group 3", "expected 1, 2, 4"),
        ("--method subspace --faulty 1:apart", "needs --method sparse"),
    ] {
        let said = home.run(&format!("local --no-page --rounds 8 {flags}"), 2).stderr;
        assert!(said.contains(problem), "{flags}: {said}");
    }
}

#[test]
#[ignore = "processes: takes long"]
fn without_monna_two_liars_of_seven_ruin_the_model() {
    let home = Home::new();
    // The rate sets the pace, so the liars miss no round on a busy machine.
    let flags = "--method sparse --nodes 7 --family complete --rounds 200 --batch 32 --local-steps 10 --gradient-rate 25 --faulty 2:scaled-sign-flip";
    let defended = local(&home, flags);
    let mean = crate::support::run_command(
        &mut home.command(&format!("local --json --no-page {flags} --selection mean")),
    )
    .json();
    let [with, without] = [&defended, &mean].map(|summary| number(&summary["accuracy"]["mean"]));
    assert_learned(&defended);
    usually(with > 0.85 && without < with - 0.2);
    let weights = defended["per_node"][0]["weights"].as_array().unwrap();
    usually(weights[5..].iter().all(|weight| number(weight) < 0.1));
}

#[test]
#[ignore = "processes: takes long"]
fn a_run_ends_although_a_member_sends_no_pieces_or_false_ones() {
    let home = Home::new();
    for fault in ["lost-piece", "false-piece"] {
        let summary = local(
            &home,
            &format!(
                "--nodes 4 --family complete --rounds 200 --batch 32 --local-steps 10 --faulty 1:{fault}"
            ),
        );
        assert_learned(&summary);
        usually(number(&summary["accuracy"]["mean"]) > 0.8);
    }
}

#[test]
#[ignore = "processes: takes long"]
fn a_killed_node_and_a_late_one_end_identical_and_old_records_are_deleted() {
    let folder = folder();
    let (file, directory) = (folder.path().join("run.toml"), |name: &str| folder.path().join(name));
    let settings = "init --model mlp:128 --method sparse --members 4 --rounds 400 --batch 16 --local-steps 4 --out";
    assert_eq!(run(&Vec::from_iter(settings.split(' ').chain([text(&file)]))).code, 0);
    let flags = ["--run", text(&file), "--gradient-rate", "40", "--retain-heights", "16"];
    let first = node(&directory("a"), &flags);
    let peer = address(&first);
    let flags = [&flags[..], &["--peer", &peer]].concat();
    let [second, third, killed] = ["b", "c", "killed"].map(|name| node(&directory(name), &flags));
    killed.wait_for(&certified(6));
    killed.signal("KILL");
    killed.end();
    let killed = node(&directory("killed"), &flags);
    killed.wait_for("resumed from the log");
    first.wait_for(&certified(52));
    let late = node(&directory("late"), &flags);
    late.wait_for("fetched the run's newest model");
    let lines = all_identical(vec![first, second, third, killed, late]);
    for name in ["a", "killed", "late"] {
        let verified = run(&["verify", "--json", text(&directory(name))]).json();
        assert_eq!(verified["state_hash"], lines[0]["state_hash"], "{name}");
    }
    let records: Vec<_> = std::fs::read_dir(directory("a").join("records"))
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    assert!(records.len() < 5 * 60, "{}", records.len());
    records.iter().for_each(|path| std::fs::write(path, "damaged").unwrap());
    let ended = run(&["verify", text(&directory("a"))]);
    assert!(ended.code == 1 && ended.stderr.contains("in the folder `records`"), "{ended:#?}");
}
