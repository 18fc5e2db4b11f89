//! Runs that go on from others: their members follow, and keep their keys, names and graph.

use std::process::Command;

use rumormill_node::config::run_file::RunFile;
use serde_json::Value;

use super::daemon::{address, all_identical, certified};
use crate::support::{Home, Running, number, wait_until};

const FLAGS: &str = "--json --log debug --no-mdns --no-page --timeout 110";

const FINISHED: &str = "the run is finished";

/// A folder with a new run of these flags. `line.dot` has the graph a -- b -- c -- d.
fn init(flags: &str) -> Home {
    let home = Home::empty();
    std::fs::write(home.path("line.dot"), "graph { a -- b -- c -- d }").unwrap();
    home.run(&format!("init --method spsa --model softmax --probes 32 {flags}"), 0);
    // Only the creator has the key beside its file.
    std::fs::copy(home.path("run.toml"), home.path("copy.toml")).unwrap();
    home
}

fn command(home: &Home, directory: &str, flags: &str) -> Command {
    let listen = if flags.contains("--listen") { "" } else { " --listen 127.0.0.1:0" };
    home.command(&format!("node {FLAGS} --data-dir {directory} {flags}{listen}"))
}

fn start(home: &Home, directory: &str, flags: &str) -> Running {
    Running::start(&mut command(home, directory, flags))
}

/// The hosts of the line. They know only the address of a, which has the run's key. Host d has its
/// name from the environment.
fn start_line(home: &Home, flags: &str) -> [Running; 4] {
    let a = start(home, "a", &format!("--as a {flags}"));
    let member = format!("--run copy.toml --peer {} {flags}", address(&a));
    let b = start(home, "b", &format!("--as b {member}"));
    let c = start(home, "c", &format!("--as c {member}"));
    let d = Running::start(command(home, "d", &member).env("RUMORMILL_AS", "d"));
    [a, b, c, d]
}

fn stop(node: Running) {
    node.signal("INT");
    node.end();
}

fn kill(node: Running) {
    node.signal("KILL");
    node.end();
}

fn ask(home: &Home, command: &str, directory: &str) -> Value {
    home.run(&format!("{command} --json --data-dir {directory}"), 0).json()
}

fn run_file(home: &Home, path: &str) -> RunFile {
    RunFile::read(&home.path(path)).unwrap()
}

/// Waits until these staying nodes have finished the run that they have followed, and stops them.
/// They must have one model.
fn finish_together(nodes: Vec<Running>) {
    for node in &nodes {
        wait_until("it has finished the new run", || {
            let log = node.log();
            assert!(node.runs(), "{log}");
            log.rsplit("this node goes on in run").next().unwrap().contains(FINISHED)
        });
    }
    for node in &nodes {
        node.signal("INT");
    }
    all_identical(nodes);
}

/// Host b waits. Hosts d and c have ended, and neither is a neighbor of the creator.
#[test]
#[ignore = "longer: takes a few seconds"]
fn a_graph_trains_on_with_its_hosts_whether_they_wait_or_have_ended() {
    let home = init("--topology line.dot --rounds 16");
    let [a, b, c, d] = start_line(&home, "--stay");
    for node in [&a, &b, &c, &d] {
        node.wait_for(FINISHED);
    }
    for node in [a, c, d] {
        stop(node);
    }
    let a = start(&home, "a", "--as a --stay --train-on --rounds 32");
    let peer = address(&a);
    b.wait_for("this node goes on in run");
    // Without --stay, it would end at once if it did not look for the new run.
    let d = start(&home, "d", &format!("--run copy.toml --as d --peer {peer} --export model"));
    d.wait_for("this node goes on in run");
    // The creator's command is repeated without its flags for one start.
    kill(a);
    let a = Running::start(&mut home.command("resume a"));
    assert!(!a.wait_for("rumormill node").contains("--rounds"));
    address(&a);
    let c = Running::start(&mut home.command("resume c"));
    c.wait_for("this node goes on in run");
    let d = d.end();
    assert_eq!((d.code, &d.json()["round"]), (0, &Value::from(32)), "{d:#?}");
    let exported = std::fs::read(home.path("model/model.safetensors")).unwrap();
    let hash = d.json()["state_hash"].as_str().unwrap().to_owned();
    assert!(String::from_utf8_lossy(&exported).contains(&hash), "it is the old run's model");
    finish_together(vec![a, b, c]);

    let old = run_file(&home, "run.toml").run;
    for name in ["a", "b", "c", "d"] {
        let new = run_file(&home, &format!("{name}/continued/run.toml")).run;
        assert_eq!((&new.graph, new.ticket_id()), (&old.graph, old.ticket_id()));
        let key = |folder: &str| std::fs::read(home.path(&format!("{folder}/identity.key")));
        assert_eq!(key(name).unwrap(), key(&format!("{name}/continued")).unwrap());
        assert!(!home.path(&format!("{name}/continued/continued")).exists());
    }
}

/// The creator corrects the length before b has seen the first successor, and later repeats its
/// command while that run is unfinished.
#[test]
#[ignore = "longer: takes a few seconds"]
fn a_member_follows_past_a_run_that_it_has_missed_and_a_repeated_command_resumes() {
    let home = init("--members 2 --rounds 8");
    let a = start(&home, "a", "--stay");
    let b = start(&home, "b", &format!("--run copy.toml --stay --peer {}", address(&a)));
    for node in [&a, &b] {
        node.wait_for(FINISHED);
    }
    stop(a);
    stop(b);
    let a = start(&home, "a", "--train-on --rounds 16");
    address(&a);
    stop(a);

    let endless = "--train-on --rounds 1000000";
    let a = start(&home, "a", endless);
    let b = start(&home, "b", &format!("--run copy.toml --stay --peer {}", address(&a)));
    b.wait_for("this node goes on in run");
    wait_until("the new run has trained", || number(&ask(&home, "status", "a")["certified"]) > 0.0);
    kill(a);
    let a = start(&home, "a", endless);
    a.wait_for("so it is resumed");
    assert!(!home.path("a/continued/continued/continued").exists());
    stop(a);
    kill(b);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn share_trains_on_with_the_graph() {
    let home = init("--topology line.dot --rounds 8");
    let [a, b, c, d] = start_line(&home, "--stay");
    for node in [&a, &b, &c, &d] {
        node.wait_for(FINISHED);
    }
    stop(a);
    let share = format!("share {FLAGS} --listen 127.0.0.1:0 --data-dir a --as a --train-on");
    let refused = home.run(&format!("{share} --members 3"), 2);
    assert!(refused.stderr.contains("the 4 hosts of its graph"), "{refused:#?}");
    let a = Running::start(&mut home.command(&share));
    for node in [&b, &c, &d] {
        node.wait_for("this node goes on in run");
    }
    a.wait_for(FINISHED);
    finish_together(vec![b, c, d]);
    stop(a);
    let new = run_file(&home, "d/continued/run.toml").run;
    assert_eq!(new.graph, run_file(&home, "run.toml").run.graph);
}

#[test]
fn only_the_creator_trains_on_and_a_length_needs_that_flag() {
    let home = init("--members 2 --rounds 8");
    let says = |line: &str, code, words: &str| {
        let ended = home.run(line, code);
        assert!(ended.stderr.contains(words), "{line}: {ended:#?}");
    };
    for length in ["--rounds 8", "--seconds 8", "--evaluations 80"] {
        says(&format!("node {length}"), 2, "need --train-on");
    }
    says("node --run copy.toml --train-on", 1, "only the run's creator can train on");
    says("node --data-dir new --train-on", 1, "needs the --data-dir of the run's node");
    if cfg!(unix) {
        says("service install --print node --train-on", 2, "give it once by hand");
        says("service install --print node --rounds 8", 2, "need --train-on");
    }
}

/// Host b cuts the line, and is gone for good.
#[test]
#[ignore = "longer: takes a few seconds"]
fn a_continued_run_has_the_graph_of_the_hosts_that_are_left() {
    let home = init("--topology line.dot --rounds 100000");
    let [a, b, c, d] = start_line(&home, "--gradient-rate 20");
    for node in [&a, &b, &c, &d] {
        node.wait_for(&certified(2));
    }
    kill(b);
    // Only c and d can have certified more than a, and hosts that are ahead do not follow.
    a.wait_for("without b, the graph has no path");
    let height = |name| number(&ask(&home, "status", name)["certified"]);
    wait_until("c and d have the same height", || height("c") == height("d"));
    let (own, other) = if height("a") >= height("c") { ("a", "c") } else { ("c", "a") };
    // A slow host may have had no part in the last heights.
    let line = format!("continue --data-dir {own} --rounds 16 --with {other},d");
    for (flags, words) in [
        (" --without e".to_owned(), "its names are a, b, c, d"),
        (format!(" --without {own}"), "that host's data directory"),
        (" --members 2".to_owned(), "the 3 hosts of its graph"),
    ] {
        let refused = home.run(&(line.clone() + &flags), 2);
        assert!(refused.stderr.contains(words), "{refused:#?}");
    }
    let said = home.run(&line, 0).stderr;
    for words in ["are there: a, c, d\n", "later: b\n", "new edges: a -- c\n"] {
        assert!(said.contains(words), "{said}");
    }
    assert!(said.contains(&format!("--run continued.toml --as {own}")), "{said}");

    let (replaced, follower) = if own == "a" { (a, c) } else { (c, a) };
    stop(replaced);
    let peers = format!("--peer {} --peer {}", address(&follower), address(&d));
    // The new run cannot start while d is suspended.
    d.signal("STOP");
    let new = start(&home, "new", &format!("--run continued.toml {peers} --stay"));
    follower.wait_for("this node goes on in run");
    kill(follower);
    let follower = Running::start(&mut home.command(&format!("resume {other}")));
    d.signal("CONT");
    let ends = all_identical(vec![follower, d]);
    new.wait_for(FINISHED);
    assert_eq!(ask(&home, "status", "new")["members"], 3);
    new.signal("INT");
    assert_eq!(new.end().json()["state_hash"], ends[0]["state_hash"]);
}

/// The first successor waits for d, which nobody has missed.
#[test]
#[ignore = "longer: takes a few seconds"]
fn a_successor_that_waits_for_a_host_is_continued_without_it() {
    let home = init("--topology line.dot --rounds 8");
    let [a, b, c, d] = start_line(&home, "--stay");
    for node in [&a, &b, &c, &d] {
        node.wait_for(FINISHED);
    }
    kill(d);
    stop(a);
    let a = start(&home, "a", "--as a --train-on");
    for node in [&b, &c] {
        node.wait_for("this node goes on in run");
    }
    a.wait_for("the run waits for d:");
    stop(a);
    let said = home.run("continue --data-dir a --without d", 0).stderr;
    assert!(said.contains("are there: a, b, c\n") && !said.contains("new edges"), "{said}");
    let new = start(&home, "new", &format!("--run continued.toml --stay --peer {}", address(&b)));
    for node in [&b, &c] {
        wait_until("it follows again", || node.log().matches("goes on in run").count() == 2);
    }
    finish_together(vec![new, b, c]);

    // A single host needs no graph, and keeps its flag.
    let alone =
        "continue --data-dir new --run continued.toml --rounds 8 --without b,c --out a.toml";
    assert!(home.run(alone, 0).stderr.contains("the new run has no graph"));
    assert_eq!(start(&home, "alone", "--run a.toml --as a").end().code, 0);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_member_follows_a_new_node_at_the_address_that_it_was_given() {
    let home = init("--members 2 --rounds 8");
    let creator = start(&home, "a", "--stay");
    let with_id = address(&creator);
    let (place, _) = with_id.split_once("/p2p/").unwrap();
    let member = start(&home, "b", &format!("--run copy.toml --stay --peer {place}"));
    for node in [&creator, &member] {
        node.wait_for(FINISHED);
    }
    stop(creator);
    home.run("continue --data-dir a --rounds 8 --members 2", 0);
    let new = start(&home, "new", &format!("--run continued.toml --stay --listen {place}"));
    member.wait_for("this node goes on in run");
    assert!(!member.said("correct the id"), "{}", member.log());
    finish_together(vec![new, member]);
}
