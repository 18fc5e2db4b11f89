//! What released programs have written opens with this one, and their unfinished runs go on.
//!
//! `fixtures/released/36c5655` has the folders of two nodes, which were killed after 12 of 50 heights. That program made
//! them with `init --data rows.csv --model softmax --rounds 400 --slots-per-round 8 --rounds-per-height 8 --members 2`.
//!
//! Those of `fixtures/released/0.2.0` were killed after 10 of 113 heights. Their run has local steps, validation rows and a column
//! of words: `init --data rows.csv --model mlp:8 --local-steps 4 --members 2`. Its folder `regression` has a run that
//! has not started: `init --data r.csv --task regression --model mlp:4 --rounds 8 --members 1`.
//!
//! `fixtures/released/0.3.0` has four runs that were killed after three or four heights. They were made by `init --local-steps 5` with:
//!
//! | folder | flags |
//! |---|---|
//! | `sparse` | `--data rows.csv --model mlp:8 --method sparse --rounds 300 --members 4 --lab` |
//! | `rows` | `--shards own --data a.csv --summary FILE --method sparse --model softmax --rounds 300 --admission open` |
//! | `subspace` | the same without `--method` |
//! | `script` | `--max-steps 150 --members 2 -- python3 client.py 0` |
//!
//! `fixtures/released/0.4.0` has three more that were killed early, all by `init --members 2`:
//!
//! | folder | flags |
//! |---|---|
//! | `sparse` | `--data rows.csv --model mlp:8 --method sparse --rounds 600` |
//! | `subspace` | the same without `--method` |
//! | `script` | `-- python3 client.py 0`, a script of program protocol 3 that states its length |
//!
//! The program of `4d73954` has made those of `fixtures/released/4d73954`. Their run files have no comments:
//!
//! | folder | flags |
//! |---|---|
//! | `spsa` | `--data rows.csv --model softmax --method spsa --rounds 120 --members 4` |
//! | `rows` | `--shards own --data a.csv --summary FILE --model softmax --rounds 300 --admission open` |
//! | `liar` | `--members 4` with scripts, of which one learns another line. It is one node's folder, after the scripts' end |
//!
//! `fixtures/released/0.5.0` has logs of format 05. Its runs were killed early:
//!
//! | folder | flags of `init` |
//! |---|---|
//! | `sparse` | `--data rows.csv --model mlp:8 --method sparse --rounds 600 --members 4` |
//! | `script` | `--members 2 -- python3 client.py 0` |
//! | `black-box` | `--minimize pig.csv --evaluations 4000 --members 2 -- python3 pig.py` |
//!
//! The program of `dae79ac` has made those of `fixtures/released/dae79ac`, and its `verify` has
//! written `expected.txt`. Both have `--model softmax --rounds 100000`:
//!
//! | folder | flags of `init` |
//! |---|---|
//! | `spsa` | `--data rows.csv --method spsa --members 4` |
//! | `rows` | `--shards own --data 1.csv --summary FILE --admission open` |
//!
//! `fixtures/released/0.6.0` has an `expected.txt`, too. Its runs have `--members 2`:
//!
//! | folder | flags of `init` |
//! |---|---|
//! | `script` | `-- python3 client.py 0.02`, with short rounds and direct delivery |
//! | `box` | `--minimize start.csv --evaluations 1000000 -- python3 bowl.py`, with bounds |
//!
//! The program of `037d562` has made `fixtures/released/037d562/spsa`, with the flags of `dae79ac/spsa`.
//!
//! `fixtures/released/0.7.0/spsa` has these flags, too, and so has sized rounds and ratings. `loss` beside it is a run of
//! the library, which `tests/library` opens.
//!
//! The program of `25a68e1` has made `fixtures/released/25a68e1/rows`, with the flags of `dae79ac/rows` and `--method spsa`.
//!
//! `fixtures/released/0.8.0/rows` has these flags, too. `spsa` beside it has those of `dae79ac/spsa`, but
//! `--topology` with a ring of `n1` to `n4` instead of `--members`. `loss` is a run of the library
//! with own and held-out rows.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rumormill::run::manifest::PROTOCOL_VERSION;
use rumormill_node::config::run_file::RunFile;
use serde_json::Value;

use crate::network::daemon::{address, agree_after, certified};
use crate::support::{Home, Running, number, shared, usually};

const FLAGS: &str = "--json --no-mdns --no-page --timeout 110 --listen 127.0.0.1:0";

fn fixture(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/released").join(path)
}

/// A copy of a fixture, with keys that only their owner can read.
pub(crate) fn released(path: &str) -> Home {
    copy_of(&fixture(path))
}

fn copy_of(folder: &Path) -> Home {
    fn copy(from: &Path, to: &Path) {
        std::fs::create_dir_all(to).unwrap();
        for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
            let (from, to) = (entry.path(), to.join(entry.file_name()));
            if from.is_dir() {
                copy(&from, &to);
            } else {
                std::fs::copy(from, &to).unwrap();
                std::fs::set_permissions(to, Permissions::from_mode(0o600)).unwrap();
            }
        }
    }
    let home = Home::empty();
    copy(folder, &home.path(""));
    home
}

/// The data directories of a fixture.
fn nodes(home: &Home) -> impl Iterator<Item = &str> {
    ["a", "b", "c", "d"].into_iter().filter(|name| home.path(name).exists())
}

#[test]
fn an_old_log_has_the_same_history_and_the_same_model() {
    // What the old programs say: the heights, and the beginnings of the run's id, the chain digest and the model's hash.
    for (path, heights, digests) in [
        ("36c5655", "12 of 50", ["cea5bac9976b62c7", "74c76f694dcf7c0b", "0f001f88ac221b4c"]),
        ("0.2.0", "10 of 113", ["3d0a01fab3b9cca1", "2d6ba88b0fd506e8", "f503342ea98de586"]),
        ("0.3.0/sparse", "4 of 60", ["02033903dbb21f7a", "23d12d1e8347a39c", "884bc2afb15ba6b2"]),
        ("0.3.0/rows", "3 of 60", ["37fc12c156434316", "bc2d15c2a21b4406", "1e5e2bca5d4928f0"]),
        ("0.3.0/subspace", "4 of 30", ["8c53b37f7fd3704c", "a8ef9e90cc507d64", "af5d10b4da37bb72"]),
        ("0.3.0/script", "3 of 30", ["5b567110994e7252", "31c7f58b80c8f9c1", "f6a4d88751b0c3d2"]),
        ("0.4.0/sparse", "9 of 15", ["f77f3215ab05f981", "bac23483ac18b912", "8ccb1a6ff904efd6"]),
        (
            "0.4.0/script",
            "8 of 858993460",
            ["4ff4e166002db9b1", "9b4943a1a7c4fdae", "8367b3267ccf4834"],
        ),
        ("4d73954/spsa", "4 of 30", ["7e65f3604eac710e", "fcfce0f2fb715a19", "c0d9804c58d14485"]),
        ("4d73954/rows", "5 of 60", ["8c0c828fb4ce51f1", "e1d8f4577a841493", "62a2a5336da9e691"]),
        (
            "4d73954/liar",
            "16 of 6448917",
            ["7431552236aa0ec4", "6d57418ec2ece23d", "00d16dff1c30164d"],
        ),
        ("0.5.0/sparse", "5 of 87", ["30881b969c84ba05", "f1bebe73836cb642", "df5e4f43abad9c77"]),
        (
            "0.5.0/script",
            "7 of 1431655763",
            ["1f783a25cb4a3965", "d8e8cfb64ce37afc", "2a03210867eafd93"],
        ),
        (
            "0.5.0/black-box",
            "6 of 88",
            ["709c0222f236f535", "37086e2ab1fc31f5", "c4e1e059e3ffb1b8"],
        ),
    ] {
        let home = released(path);
        for name in nodes(&home) {
            let said = home.run(&format!("verify {name}"), 0).stdout;
            assert!(said.contains(&format!("certified  {heights} heights")), "{path}: {said}");
            assert!(digests.iter().all(|digest| said.contains(digest)), "{path}: {said}");
        }
    }
}

/// Starts all nodes of a fixture's run, with these last words.
fn start_all(home: &Home, words: &str) -> Vec<Running> {
    let mut running = Vec::new();
    let mut peers = String::new();
    for name in nodes(home) {
        let line = format!("node {FLAGS} --run {name}/run.toml --data-dir {name}{peers}{words}");
        let node = Running::start(&mut home.command(&line));
        peers += &format!(" --peer {}", address(&node));
        running.push(node);
    }
    running
}

/// Finishes a fixture's run. Returns the last line of a node.
fn finish(path: &str, script: &str) -> Value {
    let has_end = !["0.4.0/script", "0.5.0/script"].contains(&path);
    let home = released(path);
    last_line(start_all(&home, script), has_end)
}

/// Waits until these nodes have ended with one model.
fn last_line(running: Vec<Running>, has_end: bool) -> Value {
    let ended = Vec::from_iter(running.into_iter().map(Running::end));
    for own in &ended {
        assert!(own.code == 0 && own.json()["certified"] == has_end, "{own:#?}");
        assert_eq!(own.json()["state_hash"], ended[0].json()["state_hash"]);
    }
    ended[0].json()
}

#[test]
#[ignore = "longer: takes a minute"]
fn an_unfinished_old_run_goes_on_to_its_end() {
    // A run with validation rows may end early.
    for (path, rounds) in [
        ("36c5655", 400..=400),
        ("0.2.0", 22..=226),
        ("0.3.0/sparse", 60..=60),
        ("0.3.0/rows", 60..=60),
        ("0.3.0/subspace", 60..=60),
        ("0.4.0/sparse", 10..=120),
        ("0.4.0/subspace", 20..=600),
        ("4d73954/spsa", 120..=120),
        ("4d73954/rows", 60..=60),
        ("0.5.0/sparse", 10..=120),
    ] {
        let home = released(path);
        // Nodes that stay cannot leave a slow one behind.
        let running = start_all(&home, " --stay --log debug");
        for node in &running {
            node.wait_for("the run is finished");
        }
        for node in &running {
            node.signal("INT");
        }
        let line = last_line(running, true);
        assert!(rounds.contains(&line["round"].as_u64().unwrap()), "{path}: {line}");
        assert!(number(&line["accuracy"]) > 0.55, "{path}: {line}");
        usually(number(&line["accuracy"]) > 0.75);
    }
}

#[test]
#[ignore = "data: needs the reference data"]
fn the_unfinished_runs_of_0_4_0_verify_and_go_on() {
    verify_and_go_on(&shared("released/4d73954"), &["rows", "script", "sparse", "spsa"]);
}

#[test]
#[ignore = "data: needs the reference data"]
fn the_unfinished_runs_of_0_5_0_verify_and_go_on() {
    verify_and_go_on(&shared("released/dae79ac"), &["box", "rows", "script", "sparse", "spsa"]);
}

#[test]
#[ignore = "data: needs the reference data"]
fn the_unfinished_runs_of_0_6_0_verify_and_go_on() {
    verify_and_go_on(&shared("released/037d562"), &["box", "rows", "script", "sparse", "spsa"]);
}

#[test]
#[ignore = "data: needs the reference data"]
fn the_unfinished_runs_of_0_7_0_verify_and_go_on() {
    let runs = ["box", "head", "rows", "script", "sparse", "spsa"];
    verify_and_go_on(&shared("released/25a68e1"), &runs);
}

#[test]
fn small_unfinished_runs_of_0_5_0_verify_and_go_on() {
    verify_and_go_on(&fixture("dae79ac"), &["rows", "spsa"]);
}

#[test]
#[ignore = "tools: needs Python"]
fn small_unfinished_runs_of_0_6_0_verify_and_go_on() {
    verify_and_go_on(&fixture("0.6.0"), &["box", "script"]);
}

#[test]
fn a_small_unfinished_run_of_spsa_from_0_6_0_verifies_and_goes_on() {
    verify_and_go_on(&fixture("037d562"), &["spsa"]);
}

#[test]
fn small_unfinished_runs_of_spsa_from_0_7_0_verify_and_go_on() {
    verify_and_go_on(&fixture("0.7.0"), &["spsa"]);
    verify_and_go_on(&fixture("25a68e1"), &["rows"]);
}

#[test]
fn small_unfinished_runs_of_spsa_from_0_8_0_verify_and_go_on() {
    verify_and_go_on(&fixture("0.8.0"), &["rows", "spsa"]);
}

/// Each of these endless runs must have the history that its release has computed, and go on for
/// some heights.
fn verify_and_go_on(release: &Path, names: &[&str]) {
    let expected = std::fs::read_to_string(release.join("expected.txt")).unwrap();
    let mut runs = BTreeMap::<&str, Vec<(&str, &str)>>::new();
    for (path, lines) in expected.split("## ").filter_map(|node| node.split_once('\n')) {
        let (run, node) = path.split_once('/').unwrap();
        runs.entry(run).or_default().push((node, lines));
    }
    assert_eq!(Vec::from_iter(runs.keys().copied()), names);
    for (run, nodes) in runs {
        let (home, mut running, mut peers) =
            (copy_of(&release.join(run)), Vec::new(), String::new());
        for (name, lines) in &nodes {
            let said = home.run(&format!("verify {name}"), 0).stdout;
            assert!(said.contains(lines), "{run}/{name}: {said}");
            let own = match run {
                "rows" => format!(" --data {}.csv", &name[1..]),
                "script" => " -- python3 client.py 0.02".into(),
                "box" => " -- python3 bowl.py".into(),
                _ => String::new(),
            };
            let line = format!("node {FLAGS} --log debug --data-dir {name}{peers}{own}");
            running.push(Running::start(&mut home.command(&line)));
            peers += &format!(" --peer {}", address(running.last().unwrap()));
        }
        let before: u64 = nodes[0].1.split_whitespace().nth(1).unwrap().parse().unwrap();
        agree_after(&running, before + 3);
    }
}

/// A new run has the newest rules, whichever release has made the model with which it begins.
#[test]
#[ignore = "processes: needs Python, and takes long"]
fn a_run_that_continues_an_old_one_has_the_newest_rules() {
    for (path, script) in [
        ("36c5655", ""),
        ("0.2.0", ""),
        ("0.3.0/sparse", ""),
        ("0.3.0/rows", ""),
        ("0.3.0/subspace", ""),
        ("0.3.0/script", " -- python3 client.py 0"),
    ] {
        let home = released(path);
        let said = home.run("continue --data-dir a --run a/run.toml", 0).stderr;
        assert!(said.contains(&format!("rules of protocol {PROTOCOL_VERSION}")), "{path}: {said}");
        let [old, new] = ["a/run.toml", "continued.toml"]
            .map(|name| RunFile::read(&home.path(name)).unwrap().run);
        assert!(new.version == PROTOCOL_VERSION && new.guard && new.early_s > 0, "{path}: {new:?}");
        assert_eq!(new.has_references(), old.compares_members(), "{path}");
        assert_eq!(new.validation_rows, old.validation_rows, "{path}");
        // Minibatches follow from the key. With a random one, the loss on a few held-out rows can rise by chance.
        std::fs::create_dir(home.path("new")).unwrap();
        std::fs::copy(home.path("a/identity.key"), home.path("new/identity.key")).unwrap();
        let line = home
            .run(&format!("node {FLAGS} --run continued.toml --data-dir new{script}"), 0)
            .json();
        let has_learned = match script {
            "" => number(&line["accuracy"]) > 0.75,
            _ => number(&line["loss"]) < 1e-3,
        };
        assert!(line["round"].as_u64() > Some(0), "{path}: {line}");
        usually(has_learned);
    }
}

#[test]
#[ignore = "processes: depends on the clock"]
fn a_continued_run_keeps_validation_rows_and_time_limit_or_says_so() {
    let home = Home::new();
    home.run("init --members 1 --data noisy.csv --model mlp:8 --seconds 500", 0);
    let old = RunFile::read(&home.path("run.toml")).unwrap().run;
    assert!(old.validation_rows > 0 && old.time_limit_ms > 0, "{old:?}");
    let node = Running::start(
        &mut home.command(&format!("node {FLAGS} --log debug --gradient-rate 20 --data-dir a")),
    );
    node.wait_for(&certified(0));
    drop(node);
    home.run("continue --data-dir a", 0);
    let new = RunFile::read(&home.path("continued.toml")).unwrap().run;
    assert_eq!((new.validation_rows, new.time_limit_ms), (old.validation_rows, old.time_limit_ms));
    let said = home.run("continue --data-dir a --rounds 40 --out short.toml", 0).stderr;
    assert!(said.contains("validation rows") && said.contains("limit of 8 min"), "{said}");
}

/// The fixture's script fails at any line that program protocol 2 did not have.
#[test]
#[ignore = "tools: needs Python"]
fn an_old_script_finishes_its_run_and_starts_a_new_one() {
    let line = finish("0.3.0/script", " -- python3 client.py 0");
    assert_eq!(line["round"], 30, "{line}");
    assert!(number(&line["loss"]) < 1e-3, "{line}");
    let new = "local --nodes 2 --no-page --max-steps 150 -- python3 client.py 0";
    let said = released("0.3.0/script").run(new, 0).stdout;
    assert_eq!(said, "step 150: y = 3.0 x + 1.0, 7.0\n");
}

/// The fixture's script fails at any line that program protocol 3 did not have.
#[test]
#[ignore = "tools: needs Python"]
fn a_script_of_protocol_3_finishes_its_run_and_starts_a_new_one() {
    for path in ["0.4.0/script", "0.5.0/script"] {
        let line = finish(path, " -- python3 client.py 0.001");
        assert!(number(&line["loss"]) < 1e-3, "{line}");
    }
    let new = "local --nodes 2 --no-page -- python3 client.py 0";
    assert_eq!(released("0.4.0/script").run(new, 0).stdout, "y = 3.0 x + 1.0, 7.0\n");
}

#[test]
#[ignore = "tools: needs Python"]
fn an_old_black_box_finishes_its_run() {
    let line = finish("0.5.0/black-box", " -- python3 pig.py");
    assert!(line["round"].as_u64() > Some(40), "{line}");
}

/// Newer regressions begin with other weights. A node refuses a run whose base model it cannot rebuild.
#[test]
fn an_old_regression_keeps_its_base_model() {
    let line = "node --json --no-mdns --no-page --listen 127.0.0.1:0 --data-dir a";
    assert_eq!(released("0.2.0/regression").run(line, 0).json()["round"], 8);
}
