//! Tests that no run ends ruined in silence, that MoNNA protects SPSA, and that strangers and backups do no harm.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use rumormill::run::manifest::Manifest;
use rumormill_node::LocalPlan;
use rumormill_node::config::run_file::RunFile;
use rumormill_node::study::simulated::id;

use crate::network::daemon::{LONG, PACED, address, all_identical, certified, init, node, start};
use crate::support::{
    Home, Running, assert_learned, assert_real_bytes, clusters, csv, folder, number, run, text,
    usually, write_houses,
};

#[test]
fn spsa_with_a_liar_ends_identical_on_a_petgraph_file() {
    let home = Home::new();
    home.run("topology generate ring --nodes 5 --out ring.json", 0);
    let line = "local --json --no-page --method spsa --topology ring.json --faulty 1:sign-flip \
                --data clean.csv --model softmax --rounds 48";
    let summary = home.run(line, 0).json();
    assert_eq!(summary["agreement"]["identical"], true, "{summary}");
    assert_eq!(summary["faulty"][0]["kind"], "sign-flip", "{summary}");
    assert_eq!(summary["passes"]["backward"], 0, "{summary}");
    assert_real_bytes(&summary);
}

#[test]
#[ignore = "processes: takes long"]
fn spsa_on_a_ring_from_a_petgraph_file_gives_liars_little_weight() {
    let home = Home::new();
    home.run("topology generate ring --nodes 7 --out ring.json", 0);
    let line = "local --method spsa --topology ring.json --faulty 2:sign-flip --rounds 400";
    let ended = home.run(&format!("{line} --json --no-page"), 0);
    let summary = ended.json();
    assert!(ended.stderr.contains("Poisson clocks"), "{}", ended.stderr);
    assert!(
        summary["agreement"]["identical"] == true && summary["passes"]["backward"] == 0,
        "{summary}"
    );
    assert_learned(&summary);
    usually(summary["accuracy"]["min"].as_f64() > Some(0.94));
    usually(number(&summary["wire"]["transport_bytes_per_gradient"]) <= 1.5);
    let attackers = summary["faulty"].as_array().unwrap();
    assert_eq!(attackers.len(), 2, "{summary}");
    usually(attackers.iter().all(|attacker| number(&attacker["selected_fraction"]) < 0.3));
}

#[test]
fn init_makes_the_same_run_of_spsa_as_local_except_for_its_audits() {
    let home = Home::empty();
    let flags = "--method spsa --model mlp:8";
    let said = home.run(&format!("init {flags} --members 4"), 0).stderr;
    assert!(said.contains("audit each other") && !said.contains("backward"), "{said}");
    let mut made = RunFile::read(&home.path("run.toml")).unwrap().run;
    assert!(std::mem::take(&mut made.subspace.audit_permille) > 0 && made.spsa.is_some());
    let words = Vec::from_iter(format!("{flags} --nodes 4").split(' ').map(String::from));
    let local = LocalPlan::from_flags(&words, id, &[]).unwrap().prepared.manifest;
    let Manifest { founders, key, early_s, baseline, admission, .. } = made.clone();
    assert_eq!(made, Manifest { founders, key, early_s, baseline, admission, ..local });
}

#[test]
fn spsa_says_if_backward_passes_choose_its_model_and_refuses_impossible_probes() {
    let home = Home::new();
    let said = home.run("init --method spsa --data clean.csv", 0).stderr;
    assert!(said.contains("trials with backward passes choose the model"), "{said}");
    for (flags, remedy) in [("", "add --method spsa"), (" --method spsa", "use at most that many")]
    {
        let line = format!("local --data clean.csv --model softmax --probes 5000{flags}");
        let said = home.run(&line, 2).stderr;
        assert!(said.contains(remedy), "{said}");
    }
}

#[test]
fn a_rule_that_cannot_compare_members_says_so() {
    let home = Home::new();
    let local = "local --no-page --data clean.csv --model softmax --rounds 16 --selection nna";
    for (flags, says) in
        [("--nodes 3", "it takes four"), ("--nodes 4 --redundancy 1", "--redundancy")]
    {
        let said = home.run(&format!("{local} {flags}"), 0).stderr;
        assert!(said.contains("cannot compare members") && said.contains(says), "{said}");
    }
    assert!(!home.run(&format!("{local} --nodes 4"), 0).stderr.contains("cannot compare"));
}

#[test]
#[ignore = "processes: takes long"]
fn steps_that_are_far_too_long_are_rolled_back() {
    let home = Home::new();
    write_houses(&home);
    let local = "local --json --no-page --nodes 3 --data houses.csv --task regression";
    for (flags, has_rollbacks) in [("", None), ("--step 50 --rounds 600", Some(true))] {
        let summary = home.run(format!("{local} {flags}").trim(), 0).json();
        usually(summary["accuracy"]["min"].as_f64() > Some(0.9));
        assert!(has_rollbacks.is_none_or(|has| has == (summary["rollbacks"] != 0)), "{summary}");
    }
}

#[test]
#[ignore = "processes: depends on the clock"]
fn a_failed_run_says_so_and_is_not_the_default_of_predict() {
    let home = Home::new();
    write_houses(&home);
    let local = "local --no-page --nodes 2 --data houses.csv --task regression";
    home.run(local, 0);
    // The first run ends before any loss is certified.
    for (flags, says) in
        [("--step 50 --rounds 8", "worse than its base model"), ("--step 0.000001", "but trials")]
    {
        let ended = home.run(&format!("{local} {flags}"), 6);
        for last in [&ended.stdout, &ended.stderr].map(|text| text.lines().last().unwrap()) {
            assert!(last.contains("training has failed") && last.contains(says), "{last}");
        }
    }
    for line in ["predict --data houses.csv", "export"] {
        assert!(home.run(line, 1).stderr.contains("has failed"), "{line}");
        home.run(&format!("{line} --model houses"), 0);
    }
    assert_eq!(home.run("models", 0).stdout.matches("FAILED").count(), 2);
    home.run("init --members 1 --data houses.csv --task regression --step 0.000001", 0);
    let ended = home.run("node --no-mdns --no-page --listen 127.0.0.1:0 --data-dir a", 6);
    assert!(ended.stderr.lines().last().unwrap().contains("training has failed"), "{ended:#?}");
}

#[test]
#[ignore = "processes: takes long"]
fn a_run_by_invitation_gives_strangers_nothing_and_its_members_find_each_other() {
    let folder = folder();
    let path = |name: &str| folder.path().join(name);
    std::fs::write(path("secret.csv"), csv(&clusters(300, 0))).unwrap();
    let (run_file, data) = (path("run.toml"), path("secret.csv"));
    let flags =
        ["--admission", "invited", "--with-data", "--run", text(&run_file), "--data", text(&data)];
    let creator = start(
        "share",
        &path("a"),
        &[&flags[..], &["--model", "softmax", "--rounds", "100000"], &PACED].concat(),
    );
    let ticket = creator.first_line().trim().strip_prefix("rumormill join ").unwrap().to_owned();
    creator.wait_for("nodes without the ticket learn nothing");
    assert!(creator.said("needs at least four training members"), "{}", creator.log());

    let peer = address(&creator);
    let refused = start("join", &path("stranger"), &[&peer]).end();
    assert!(refused.code == 1 && refused.stderr.contains("for invited members"), "{refused:#?}");
    assert!(!refused.stderr.contains("secret") && !path("stranger").exists(), "{refused:#?}");
    // A node of another run would hear how this one differs.
    std::fs::create_dir(path("other")).unwrap();
    let other = init(&path("other"), 1, &LONG);
    let ended =
        node(&path("other/a"), &[&["--run", text(&other), "--peer", &peer], &PACED[..]].concat())
            .end();
    assert!(ended.code == 0 && !ended.stderr.contains(" here and "), "{ended:#?}");

    let friends =
        ["b", "c", "d"].map(|name| start("join", &path(name), &[&[&*ticket], &PACED[..]].concat()));
    creator.wait_for("withstands 1 lying member, by MoNNA and audits");
    let status = |name: &str| run(&["status", "--json", "--data-dir", text(&path(name))]).json();
    friends[2].wait_for("this node is a member");
    crate::support::wait_until("the friends to meet", || {
        status("d")["peers"].as_array().unwrap().len() == 3
    });
    for name in ["a", "b"] {
        assert_eq!(path(name).metadata().unwrap().permissions().mode() & 0o077, 0, "{name}");
    }
}

/// Friend `b` goes off, the creator is backed up and goes on with `c`. Then the backup is put back. Returns the creator's flags.
fn restore_an_old_backup(folder: &Path) -> Vec<String> {
    let size = ["--rounds", "800", "--slots-per-round", "64", "--rounds-per-height", "4"];
    let run_file = init(folder, 2, &size);
    let args = [&["--run", text(&run_file)], &PACED[..]].concat();
    let stop = |node: Running| {
        node.signal("INT");
        assert_eq!(node.end().code, 0);
    };
    let friend = |name: &str, creator: &Running| {
        node(&folder.join(name), &[&args[..], &["--peer", &address(creator)]].concat())
    };
    let creator = node(&folder.join("a"), &args);
    let first = friend("b", &creator);
    first.wait_for(&certified(1));
    let second = friend("c", &creator);
    second.wait_for("this node is a member");
    let height = |name: &str| {
        run(&["status", "--json", "--data-dir", text(&folder.join(name))]).json()["certified"]
            .as_u64()
            .unwrap()
    };
    second.wait_for(&certified(height("a") + 5));
    stop(first);
    let backed_up = height("a");
    stop(creator);
    let copy = |from: &str, to: &str| {
        assert!(
            Command::new("cp")
                .args(["-a", from, to])
                .current_dir(folder)
                .status()
                .unwrap()
                .success()
        )
    };
    copy("a", "backup");
    let creator = node(&folder.join("a"), &[&args[..], &["--peer", &address(&second)]].concat());
    second.wait_for(&certified(backed_up + 20));
    [second, creator].into_iter().for_each(stop);
    std::fs::remove_dir_all(folder.join("a")).unwrap();
    copy("backup", "a");
    args.into_iter().map(String::from).collect()
}

#[test]
#[ignore = "processes: takes long"]
fn a_restored_creator_waits_for_the_friend_that_has_seen_later_heights() {
    let folder = folder();
    let args = restore_an_old_backup(folder.path());
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let creator = node(&folder.path().join("a"), &args);
    let peer = address(&creator);
    let friend =
        |name: &str| node(&folder.path().join(name), &[&args[..], &["--peer", &peer]].concat());
    let first = friend("b");
    creator.wait_for("its folder is a backup or a copy");
    all_identical(vec![friend("c"), first, creator]);
}

#[test]
#[ignore = "processes: takes long"]
fn a_member_with_another_history_is_told_why_and_rejoins() {
    let folder = folder();
    let args = restore_an_old_backup(folder.path());
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let creator = node(&folder.path().join("a"), &[&args[..], &["--alone", "--stay"]].concat());
    let peer = address(&creator);
    let finished = creator.wait_for("the last height is certified");
    let friend = |more: &[&str]| {
        node(&folder.path().join("c"), &[&args[..], &["--peer", &peer], more].concat())
    };
    // A node that is far behind may also take the voters' checkpoint, and then needs no help.
    let stranded = friend(&["--catch-up", "history"]);
    let said = stranded.wait_for("another history");
    assert!(said.contains("restored from a backup") && said.contains("--rejoin"), "{said}");
    stranded.signal("INT");
    stranded.end();
    let lines = all_identical(vec![friend(&["--rejoin"])]);
    assert!(finished.contains(lines[0]["digest"].as_str().unwrap()), "{finished} {}", lines[0]);
}
