//! An unfinished run of a released program goes on in one successor, by the commands that started
//! it. [`super::released`] describes the fixtures.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rumormill::run::manifest::{Admission, Manifest, PROTOCOL_VERSION};
use rumormill_node::config::run_file::RunFile;
use rumormill_node::storage::log;
use serde_json::Value;

use super::released::{FLAGS, copy_of, fixture, released};
use crate::network::daemon::{address, agree_after};
use crate::support::{Home, Running, number, shared, usually, wait_until};

const AHEAD: &str = "this node had certified one height more than the voters have agreed on";

/// A copy of an old run, and what its data directories had before any node started.
struct OldRun {
    home: Home,
    nodes: Vec<String>,
    files: BTreeMap<PathBuf, Vec<u8>>,
    /// The hash of the model at each node's last height.
    models: BTreeMap<u64, String>,
}

impl OldRun {
    fn new(home: Home) -> OldRun {
        let mut run = OldRun { home, nodes: Vec::new(), files: [].into(), models: [].into() };
        for entry in std::fs::read_dir(run.home.path("")).unwrap().map(Result::unwrap) {
            if entry.path().join("ledger.log").exists() {
                // Its ports may be those of other programs now.
                let _ = std::fs::remove_file(entry.path().join("peers"));
                run.nodes.push(entry.file_name().into_string().unwrap());
                read_files(&entry.path(), &mut run.files);
            }
        }
        run.nodes.sort();
        run
    }

    /// The run of a fixture, whose nodes have stopped at these heights.
    fn stopped_at(path: &str, heights: &[usize]) -> OldRun {
        let home = released(path);
        for (index, height) in heights.iter().enumerate() {
            cut_log(&home.path(&format!("n{}", index + 1)), *height);
        }
        let mut run = OldRun::new(home);
        run.verify();
        run
    }

    /// Notes each node's last model. Returns what `verify` says of each node.
    fn verify(&mut self) -> BTreeMap<String, String> {
        let mut all = BTreeMap::new();
        for name in &self.nodes {
            let said = self.home.run(&format!("verify {name}"), 0).stdout;
            let word = |key: &str| {
                let line = said.lines().find(|line| line.starts_with(key)).unwrap();
                line.split_whitespace().nth(1).unwrap().to_owned()
            };
            self.models.insert(word("certified").parse().unwrap(), word("state"));
            all.insert(name.clone(), said);
        }
        all
    }

    /// Starts a node that knows these `peers`. In its last `words`, `#` is the node's number.
    fn start(&self, name: &str, peers: &[Running], words: &str) -> Running {
        let peers: String = peers.iter().map(|peer| format!(" --peer {}", address(peer))).collect();
        let words = words.replace('#', &name[1..]);
        let line = format!("node {FLAGS} --log debug --data-dir {name}{peers}{words}");
        Running::start(&mut self.home.command(&line))
    }

    fn start_first(&self, count: usize, words: &str) -> Vec<Running> {
        let mut running = Vec::new();
        for name in &self.nodes[..count] {
            running.push(self.start(name, &running, words));
        }
        running
    }

    fn start_all(&self, words: &str) -> Vec<Running> {
        self.start_first(self.nodes.len(), words)
    }

    fn manifest(&self, folder: &str) -> Manifest {
        RunFile::read(&self.home.path(folder).join("run.toml")).unwrap().run
    }

    /// Checks that all nodes have one successor, which begins with a model of the old run, and that
    /// no old file has changed. Returns the height of that model.
    fn check_successor(&self) -> u64 {
        let old = self.manifest(&self.nodes[0]);
        let next = self.manifest(&format!("{}/continued", self.nodes[0]));
        let from = next.continues.unwrap();
        assert_eq!((next.version, next.admission), (PROTOCOL_VERSION, Admission::Invited));
        assert_eq!((from.run, next.key), (old.run_id(), old.key));
        assert_eq!(next.ticket_id(), old.ticket_id());
        assert_eq!(next.graph, old.graph);
        for name in &self.nodes {
            assert_eq!(self.manifest(&format!("{name}/continued")), next, "{name}");
            let base = std::fs::read(self.home.path(name).join("continued/base.safetensors"));
            let model = &self.models[&from.height];
            assert!(String::from_utf8_lossy(&base.unwrap()).contains(model), "{name}");
        }
        self.check_files();
        from.height
    }

    fn check_files(&self) {
        for (path, bytes) in &self.files {
            assert!(std::fs::read(path).unwrap() == *bytes, "{} has changed", path.display());
        }
    }
}

fn read_files(folder: &Path, files: &mut BTreeMap<PathBuf, Vec<u8>>) {
    for path in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            read_files(&path, files);
        } else {
            files.insert(path.clone(), std::fs::read(path).unwrap());
        }
    }
}

/// Makes a data directory that of a node which was killed after this number of heights.
fn cut_log(directory: &Path, heights: usize) {
    let run = RunFile::read(&directory.join("run.toml")).unwrap().run.run_id();
    let (entries, _) = log::read(directory, run).unwrap();
    let mut blocks = entries.iter().filter(|logged| logged.entry.block().is_some());
    let end = blocks.nth(heights).expect("the log is longer").offset;
    let file = std::fs::File::options().write(true).open(directory.join("ledger.log"));
    file.unwrap().set_len(end).unwrap();
}

/// Each of these endless runs must have the history and the exports that its release has computed,
/// and its successor must certify some heights.
fn verify_and_go_on(release: &Path, runs: &[&str]) {
    let expected = std::fs::read_to_string(release.join("expected.txt")).unwrap();
    for name in runs {
        let mut run = OldRun::new(copy_of(&release.join(name)));
        // Release 0.1.0 has its table beside its runs.
        let _ = std::fs::copy(release.join("fruit.csv"), run.home.path("fruit.csv"));
        for (node, said) in run.verify() {
            let titles = [format!("## {name}/{node}\n"), format!("## {node}\n")];
            let (_, lines) = titles.iter().find_map(|title| expected.split_once(title)).unwrap();
            let is_pinned = |line: &&str| {
                ["certified", "chain", "state"].iter().any(|key| line.starts_with(key))
            };
            for line in lines.lines().filter(is_pinned).take(3) {
                assert!(said.contains(line), "{name}/{node}: {said}");
            }
            if let Ok(model) = std::fs::read(run.home.path(&format!("expected-{node}.safetensors")))
            {
                run.home.run(&format!("export --data-dir {node} --out {node}.safetensors"), 0);
                let exported = std::fs::read(run.home.path(&format!("{node}.safetensors")));
                assert!(exported.unwrap() == model, "{name}/{node} exports another file");
            }
        }
        let words = match *name {
            "rows" => " --data #.csv",
            "script" => " -- python3 client.py 0.02",
            "box" => " -- python3 bowl.py",
            _ => "",
        };
        agree_after(&run.start_all(words), 1);
        assert!(run.check_successor() + 1 >= *run.models.keys().last().unwrap(), "{name}");
    }
}

#[test]
#[ignore = "data: needs the reference data"]
fn the_unfinished_runs_of_0_1_0_to_0_3_0_verify_and_go_on() {
    verify_and_go_on(&shared("released/36c5655"), &["trio"]);
    verify_and_go_on(&shared("released/b139a35"), &["."]);
    verify_and_go_on(&shared("released/b0ea23a"), &["rows", "script", "sparse"]);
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
#[ignore = "data: needs the reference data"]
fn the_unfinished_runs_of_0_8_0_verify_and_go_on() {
    let runs = ["box", "graph", "head", "rows", "script", "sparse", "spsa"];
    verify_and_go_on(&shared("released/00d77cf"), &runs);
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

/// Runs the successor of a fixture to its end, at which all nodes must have one model. Returns its
/// manifest, and the last line of a node.
fn finish(path: &str, words: &str) -> (Manifest, Value) {
    let mut run = OldRun::new(released(path));
    run.verify();
    let has_script = words.contains("client.py");
    // Nodes that stay cannot leave a slow one behind.
    let running = run.start_all(&format!("{}{words}", if has_script { "" } else { " --stay" }));
    if !has_script {
        for node in &running {
            node.wait_for("the run is finished");
        }
        for node in &running {
            node.signal("INT");
        }
    }
    let ended: Vec<_> = running.into_iter().map(Running::end).collect();
    for node in &ended {
        assert_eq!(node.code, 0, "{path}: {node:#?}");
        assert_eq!(node.json()["state_hash"], ended[0].json()["state_hash"], "{path}");
    }
    run.check_successor();
    (run.manifest("a/continued"), ended[0].json())
}

#[test]
#[ignore = "longer: takes a minute"]
fn a_successor_takes_the_steps_that_were_left() {
    for (path, steps_left) in [
        ("36c5655", 304),
        ("0.2.0", 824),
        ("0.3.0/sparse", 280),
        ("0.3.0/rows", 285),
        ("0.3.0/subspace", 260),
        ("0.4.0/sparse", 270),
        ("0.4.0/subspace", 576),
        ("4d73954/spsa", 104),
        ("4d73954/rows", 275),
        ("0.5.0/sparse", 575),
    ] {
        let (next, line) = finish(path, "");
        let steps = next.rounds * u64::from(next.local_steps());
        assert_eq!(next.sparse.map_or(steps, |sparse| sparse.steps), steps_left, "{path}");
        assert!(number(&line["accuracy"]) > 0.55, "{path}: {line}");
        usually(number(&line["accuracy"]) > 0.75);
    }
}

/// The fixture's script fails at any line that program protocol 2 did not have.
#[test]
#[ignore = "tools: needs Python"]
fn an_old_script_finishes_its_run_and_starts_a_new_one() {
    let (next, line) = finish("0.3.0/script", " -- python3 client.py 0.02");
    assert_eq!(next.sparse.unwrap().steps, 135);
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
        let (_, line) = finish(path, " -- python3 client.py 0.001");
        assert!(number(&line["loss"]) < 1e-3, "{line}");
    }
    let new = "local --nodes 2 --no-page -- python3 client.py 0";
    assert_eq!(released("0.4.0/script").run(new, 0).stdout, "y = 3.0 x + 1.0, 7.0\n");
}

#[test]
#[ignore = "tools: needs Python"]
fn an_old_black_box_makes_the_calls_that_were_left() {
    let (next, line) = finish("0.5.0/black-box", " -- python3 pig.py");
    let calls = next.black_box.unwrap().evaluations;
    assert!((3_500..3_900).contains(&calls), "{calls}");
    assert!(line["round"].as_u64() > Some(40), "{line}");
}

/// Newer regressions begin with other weights, so the successor needs the old base model.
#[test]
fn the_creator_of_a_run_that_never_started_signs_its_successor() {
    let home = released("0.2.0/regression");
    assert_eq!(home.run(&format!("node {FLAGS} --data-dir a"), 0).json()["round"], 8);
    let [old, next] = ["run.toml", "a/continued/run.toml"]
        .map(|path| RunFile::read(&home.path(path)).unwrap().run);
    assert!(next.is_next_of(&old) && next.base_hash == old.base_hash, "{next:?}");
    std::fs::remove_file(home.path("run.key")).unwrap();
    let said = home.run(&format!("node {FLAGS} --data-dir b"), 1).stderr;
    assert!(said.contains("ask the run's creator for a ticket, and join with a new"), "{said}");
}

#[test]
fn members_at_different_heights_and_a_late_one_go_on_from_one_model() {
    let run = OldRun::stopped_at("0.7.0/spsa", &[6, 5, 2, 6]);
    let mut running = run.start_first(3, "");
    agree_after(&running, 0);
    running.push(run.start("n4", &running[2..], ""));
    agree_after(&running, 1);
    assert_eq!(run.check_successor(), 5);
    let are_told: Vec<bool> = running.iter().map(|node| node.said(AHEAD)).collect();
    assert_eq!(are_told, [true, false, false, true]);
}

#[test]
fn an_old_copy_decides_only_if_told_to_and_a_member_that_would_lose_two_heights_stays() {
    let run = OldRun::stopped_at("0.8.0/rows", &[4, 6]);
    let running = run.start_first(2, "");
    running[0].wait_for("has later heights of this run, so this data directory is an old copy");
    assert!(!run.home.path("n1/continued").exists());
    drop(running);
    let ended = run.start("n2", &run.start_first(1, " --alone"), "").end();
    let remedy = "`rumormill continue --data-dir n2` begins a new run from its own model";
    assert!(ended.code == 1 && ended.stderr.contains(remedy), "{ended:#?}");
    assert!(!run.home.path("n2/continued").exists());
    run.check_files();
}

#[test]
fn a_vote_stands_after_a_restart_although_the_log_has_grown() {
    let mut run = OldRun::stopped_at("0.8.0/rows", &[5, 5]);
    run.start("n1", &[], " --alone").wait_for("goes on as run");
    let voted = run.manifest("n1/continued");
    // The node was killed after its vote, and the old release has certified one more height.
    std::fs::remove_dir_all(run.home.path("n1/continued")).unwrap();
    let log = run.home.path("n1/ledger.log");
    std::fs::write(&log, std::fs::read(fixture("0.8.0/rows/n1/ledger.log")).unwrap()).unwrap();
    cut_log(&run.home.path("n1"), 6);
    run.files.remove(&log);
    let running = run.start_all("");
    agree_after(&running, 0);
    assert_eq!((run.check_successor(), run.manifest("n1/continued")), (5, voted));
    assert!(running[0].said(AHEAD));
}

/// In the last height of this run, the script of n5 has ended, and n6 has got its vote.
fn before_a_hand_over_at(name: &str) -> OldRun {
    let home = copy_of(&shared("released/4d73954/script"));
    let directory = home.path(name);
    let run = RunFile::read(&directory.join("run.toml")).unwrap().run.run_id();
    let (entries, _) = log::read(&directory, run).unwrap();
    let heights = entries.iter().filter(|logged| logged.entry.block().is_some()).count();
    cut_log(&directory, heights - 1);
    let _ = std::fs::remove_file(directory.join("checkpoint.safetensors"));
    let mut run = OldRun::new(home);
    run.verify();
    run
}

#[test]
#[ignore = "data: needs the reference data"]
fn a_member_that_has_missed_getting_the_vote_agrees_with_the_one_that_gave_it() {
    let run = before_a_hand_over_at("n6");
    for node in &run.start_all(" -- python3 client.py 0.02") {
        node.wait_for("goes on as run");
    }
    run.check_successor();
}

#[test]
#[ignore = "data: needs the reference data"]
fn a_voter_that_has_lost_its_hand_over_makes_no_second_successor() {
    let run = before_a_hand_over_at("n5");
    let script = " -- python3 client.py 0.02";
    let running = vec![run.start("n5", &[], script)];
    running[0].wait_for("its folder may be an old copy, so it waits for other members");
    let heir = run.start("n6", &running, script);
    heir.wait_for("goes on as run");
    running[0].wait_for("has later heights of this run");
    assert!(!run.home.path("n5/continued").exists());
}

#[test]
fn a_restored_voter_that_decides_alone_waits_for_all_members() {
    let home = released("0.8.0/three");
    std::fs::write(home.path("n1/instance"), "the note of another key file").unwrap();
    let mut run = OldRun::new(home);
    run.verify();
    let mut running = run.start_first(2, "");
    running[0].wait_for("so it waits for other members: …3xWSVpPw9TjH. If it is");
    assert!(!run.home.path("n1/continued").exists());
    running.push(run.start("n3", &running, ""));
    agree_after(&running, 0);
    run.check_successor();
}

#[test]
fn verify_takes_the_old_run_until_the_successor_has_a_log() {
    let mut run = OldRun::stopped_at("0.8.0/rows", &[5, 5]);
    let before = run.models.clone();
    run.start("n1", &[], " --alone").wait_for("goes on as run");
    let _ = std::fs::remove_file(run.home.path("n1/continued/ledger.log"));
    run.verify();
    assert_eq!(run.models, before);
}

#[test]
fn kills_during_an_upgrade_lose_nothing() {
    let run = OldRun::stopped_at("0.8.0/spsa", &[6, 6, 6, 3]);
    for file in ["n3/upgrade", "n1/continued", "n4/continued", "n4/continued/run.toml"] {
        let _killed = run.start_all("");
        wait_until(file, || run.home.path(file).exists());
    }
    agree_after(&run.start_all(""), 1);
    assert_eq!(run.check_successor(), 6);
}

#[test]
fn without_a_quorum_a_node_names_the_missing_voters_and_the_way_out() {
    let run = OldRun::new(released("0.8.0/spsa"));
    let running = run.start_first(2, "");
    let line = running[0].wait_for("these voters must update and start their nodes: n3, n4.");
    assert!(line.contains("`rumormill continue --data-dir n1` goes on without them"), "{line}");
    let status = run.home.run("status --data-dir n1", 1).stderr;
    assert!(status.contains("for the members that decide which updates count"), "{status}");
    run.home.run("stop --data-dir n1", 0);
    drop(running);
    let line = "node --no-mdns --no-page --listen 127.0.0.1:0 --timeout 0.5 --data-dir n1";
    let ended = crate::support::run_command(&mut run.home.command(line));
    assert!(ended.code != 0 && ended.stderr.contains("time is up"), "{ended:#?}");
    assert!(!run.home.path("n1/continued").exists());
    run.check_files();
    run.home.run("continue --data-dir n1 --without n3,n4", 0);
}

#[test]
fn share_and_join_keep_their_flags_after_an_upgrade() {
    let mut run = OldRun::new(released("037d562/spsa"));
    run.verify();
    let start = |line: String| Running::start(&mut run.home.command(&line));
    let flags = "--no-mdns --no-page --listen 127.0.0.1:0 --log debug --rounds 100000";
    // The second start finds the successor.
    for _ in 0..2 {
        let mut running = vec![start(format!("share {flags} --members 4 --data-dir n1"))];
        for name in &run.nodes[1..] {
            running.push(start(format!("join {} {flags} --data-dir {name}", address(&running[0]))));
        }
        agree_after(&running, 0);
    }
    run.check_successor();
}
