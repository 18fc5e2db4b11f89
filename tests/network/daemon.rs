//! Tests `rumormill node`: processes that find each other and train together.
//!
//! Some are killed, stopped, started late or disturbed. All end with the same model.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use rumormill::base::sample::KeyedRng;
use serde_json::Value;

use crate::support::{Running, folder, rumormill, run, text, usually, wait_until};

/// A gradient rate at which a run of [`LONG`] takes some seconds on any machine. So a test can interrupt the run.
pub(crate) const PACED: [&str; 2] = ["--gradient-rate", "50"];

/// The pace of [`PACED`] for nodes that stay after the end. So a node that starts late finds them.
pub(crate) const STAYING: [&str; 3] = ["--gradient-rate", "50", "--stay"];

/// A run that lasts longer than any test.
pub(crate) const ENDLESS: [&str; 6] =
    ["--rounds", "100000", "--slots-per-round", "64", "--rounds-per-height", "4"];

/// A run with many short heights.
pub(crate) const LONG: [&str; 6] =
    ["--rounds", "160", "--slots-per-round", "64", "--rounds-per-height", "4"];

/// Writes a run file for `members` founders.
pub(crate) fn init(folder: &Path, members: usize, args: &[&str]) -> PathBuf {
    let path = folder.join("run.toml");
    let members = members.to_string();
    let common = ["init", "--model", "softmax", "--members", &members, "--out", text(&path)];
    let ended = run(&[&common[..], args].concat());
    assert_eq!((ended.code, &*ended.stdout), (0, ""), "{ended:#?}");
    path
}

/// Starts a node on a free port of the loopback interface. It finds other nodes only through `--peer`.
pub(crate) fn node(directory: &Path, args: &[&str]) -> Running {
    start("node", directory, args)
}

/// Starts a node by `join` or `share`, in the same way.
pub(crate) fn start(how: &str, directory: &Path, args: &[&str]) -> Running {
    let common = [how, "--json", "--log", "debug", "--no-mdns", "--timeout", "110"];
    let listens = args.contains(&"--listen");
    let listen = if listens { &[][..] } else { &["--listen", "/ip4/127.0.0.1/tcp/0"] };
    let mut command = rumormill();
    command.args(common).args(["--data-dir", text(directory)]).args(listen).args(args);
    Running::start(&mut command)
}

/// The address where a node listens, with its peer id.
pub(crate) fn address(node: &Running) -> String {
    let line = node.wait_for("listening on /");
    let address = line.split_once("listening on ").expect("just found").1;
    address.split_whitespace().next().expect("an address").to_owned()
}

/// The TCP port in a multiaddress.
fn port(address: &str) -> u16 {
    let digits = address.split("/tcp/").nth(1).expect("a TCP address").split('/').next();
    digits.unwrap().parse().expect("a port")
}

/// A new ticket of a run, which leads to the node of a data directory.
pub(crate) fn ticket(run_file: &Path, directory: &Path) -> String {
    let invite = || run(&["invite", "--run", text(run_file), "--data-dir", text(directory)]);
    wait_until("the node has an address", || directory.join("addresses").exists());
    let ended = invite();
    let ticket = ended.stdout.trim().strip_prefix("rumormill join ");
    ticket.unwrap_or_else(|| panic!("{ended:#?}")).to_owned()
}

pub(crate) fn certified(height: u64) -> String {
    format!("certified height={height} ")
}

/// The chain digest of each height that a node has certified since its start.
fn digests(node: &Running) -> BTreeMap<u64, String> {
    let parse = |line: &str| {
        let (height, rest) = line.split_once("certified height=")?.1.split_once(' ')?;
        Some((height.parse().ok()?, rest.split_once("digest=")?.1.to_owned()))
    };
    node.log().lines().filter_map(parse).collect()
}

/// Waits until all nodes have certified one height after this one. They must agree on it.
pub(crate) fn agree_after(nodes: &[Running], height: u64) {
    wait_until("all nodes certify a later height", || {
        for node in nodes {
            assert!(node.runs() && !node.said("contradicting"), "{}", node.log());
        }
        let all = Vec::from_iter(nodes.iter().map(digests));
        let mut later = all[0].range(height + 1..);
        let common = later.find(|(height, _)| all.iter().all(|node| node.contains_key(height)));
        let Some((height, digest)) = common else { return false };
        assert!(all.iter().all(|node| node[height] == *digest), "height {height}: {all:?}");
        true
    });
}

/// Waits until the nodes of an [`ENDLESS`] run agree on a height that none has begun yet.
pub(crate) fn go_on_together(nodes: &[Running]) {
    let newest = nodes.iter().flat_map(|node| digests(node).into_keys()).max();
    agree_after(nodes, newest.unwrap_or(0) + 3);
}

/// Stops [`STAYING`] nodes when all have finished. They must have one model. Returns their result
/// lines.
pub(crate) fn all_finish_identical(nodes: Vec<Running>) -> Vec<Value> {
    for node in &nodes {
        node.wait_for("the run is finished");
    }
    for node in &nodes {
        node.signal("INT");
    }
    all_identical(nodes)
}

/// Waits until all nodes have ended without error and with one model. Returns their result lines.
pub(crate) fn all_identical(nodes: Vec<Running>) -> Vec<Value> {
    let mut lines: Vec<Value> = Vec::new();
    for node in nodes {
        let ended = node.end();
        assert_eq!(ended.code, 0, "{}\n{}", ended.stdout, ended.stderr);
        assert!(!ended.stderr.contains("contradicting"), "equivocation: {}", ended.stderr);
        lines.push(ended.json());
        let (line, first) = (&lines[lines.len() - 1], &lines[0]);
        assert_eq!(line["certified"], true, "{line}");
        for same in ["digest", "state_hash", "round", "accuracy"] {
            assert_eq!(line[same], first[same], "{same}:\n{line}\n{first}");
        }
    }
    lines
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn three_nodes_that_know_one_address_end_identical() {
    let folder = folder();
    let run = init(folder.path(), 3, &["--rounds", "32"]);
    let run = ["--run", text(&run)];
    let first = node(&folder.path().join("a"), &run);
    let peer = address(&first);
    let follow = [&run[..], &["--peer", &peer]].concat();
    let second = node(&folder.path().join("b"), &follow);
    let third = node(&folder.path().join("c"), &follow);
    let lines = all_identical(vec![first, second, third]);
    assert_eq!(lines[0]["round"], 32);
    usually(lines.iter().all(|line| line["probes"].as_u64().unwrap() > 0));
    usually(lines[0]["accuracy"].as_f64().unwrap() > 0.2);
}

#[test]
#[ignore = "processes: takes long"]
fn quic_addresses_work_as_peers() {
    let folder = folder();
    let run = init(folder.path(), 2, &["--rounds", "16"]);
    let quic = ["--run", text(&run), "--listen", "/ip4/127.0.0.1/udp/0/quic-v1"];
    let first = node(&folder.path().join("a"), &quic);
    let peer = address(&first);
    assert!(peer.contains("/quic-v1/"), "{peer}");
    let second = node(&folder.path().join("b"), &[&quic[..], &["--peer", &peer]].concat());
    all_identical(vec![first, second]);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_node_that_starts_late_catches_up_and_ends_identical() {
    let folder = folder();
    let run = init(folder.path(), 3, &LONG);
    let run = [&["--run", text(&run)], &STAYING[..]].concat();
    let first = node(&folder.path().join("a"), &run);
    let peer = address(&first);
    let follow = [&run[..], &["--peer", &peer]].concat();
    let second = node(&folder.path().join("b"), &follow);
    let third = node(&folder.path().join("c"), &follow);
    first.wait_for(&certified(8));
    let late = node(&folder.path().join("late"), &follow);
    late.wait_for("catching up");
    all_finish_identical(vec![first, second, third, late]);
}

/// Four members tolerate one fault, so the other three continue while one is away.
#[test]
#[ignore = "longer: takes a few seconds"]
fn a_killed_node_resumes_as_itself_and_nobody_sees_it_contradict_itself() {
    let folder = folder();
    let run = init(folder.path(), 4, &LONG);
    let run = [&["--run", text(&run)], &STAYING[..]].concat();
    let first = node(&folder.path().join("a"), &run);
    let peer = address(&first);
    let follow = [&run[..], &["--peer", &peer]].concat();
    let second = node(&folder.path().join("b"), &follow);
    let third = node(&folder.path().join("c"), &follow);
    let directory = folder.path().join("killed");
    let mut killed = node(&directory, &follow);
    let name = address(&killed).rsplit_once('/').unwrap().1.to_owned();
    for height in [2, 6] {
        wait_until("it has come so far", || {
            digests(&killed).range(height..).next().is_some() || killed.said("the run is finished")
        });
        killed.signal("KILL");
        let ended = killed.end();
        assert_eq!(ended.code, -1, "{ended:#?}");
        killed = node(&directory, &follow);
        killed.wait_for("resumed from the log");
    }
    let lines = all_finish_identical(vec![first, second, third, killed]);
    assert_eq!(lines[3]["peer_id"], *name);
}

#[test]
#[ignore = "processes: takes long"]
fn the_node_all_others_began_with_may_be_killed_and_come_back_on_its_port() {
    let folder = folder();
    let run = init(folder.path(), 3, &LONG);
    let run = [&["--run", text(&run)], &STAYING[..]].concat();
    let directory = folder.path().join("a");
    let first = node(&directory, &run);
    let peer = address(&first);
    let follow = [&run[..], &["--peer", &peer]].concat();
    let second = node(&folder.path().join("b"), &follow);
    let third = node(&folder.path().join("c"), &follow);
    first.wait_for(&certified(3));
    first.signal("KILL");
    first.end();
    let again = format!("/ip4/127.0.0.1/tcp/{}", port(&peer));
    let first = node(&directory, &[&run[..], &["--listen", &again]].concat());
    first.wait_for("resumed from the log");
    all_finish_identical(vec![first, second, third]);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn an_interrupted_node_ends_cleanly_and_the_same_command_goes_on() {
    let folder = folder();
    let run = init(folder.path(), 3, &ENDLESS);
    let run = [&["--run", text(&run)], &PACED[..]].concat();
    let first = node(&folder.path().join("a"), &run);
    let peer = address(&first);
    let follow = [&run[..], &["--peer", &peer]].concat();
    let second = node(&folder.path().join("b"), &follow);
    let directory = folder.path().join("c");
    let third = node(&directory, &follow);
    third.wait_for(&certified(3));
    third.signal("INT");
    let ended = third.end();
    assert_eq!(ended.code, 0, "{ended:#?}");
    assert!(ended.stderr.contains("the same command goes on from there"), "{}", ended.stderr);
    assert_eq!(ended.json()["certified"], false);
    let third = node(&directory, &follow);
    third.wait_for("resumed from the log");
    go_on_together(&[first, second, third]);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_node_with_a_changed_run_file_is_refused_on_both_sides_with_the_field_that_differs() {
    let folder = folder();
    let other_folder = folder.path().join("other");
    std::fs::create_dir(&other_folder).unwrap();
    let run = init(folder.path(), 2, &["--rounds", "16"]);
    let other_run = other_folder.join("run.toml");
    let changed = std::fs::read_to_string(&run).unwrap().replace("batch = 256", "batch = 32");
    std::fs::write(&other_run, changed).unwrap();
    let first = node(&folder.path().join("a"), &["--run", text(&run)]);
    let peer = ["--peer", &address(&first)];
    let args = [&["--run", text(&other_run)], &peer[..]].concat();
    let stranger = node(&folder.path().join("stranger"), &args);
    let said = stranger.wait_for("takes part in another run");
    assert!(said.contains("run.batch is 32 here and 256 there"), "{said}");
    let said = first.wait_for("takes part in another run");
    assert!(said.contains("run.batch is 256 here and 32 there"), "{said}");
    let args = [&["--run", text(&run)], &peer[..]].concat();
    let second = node(&folder.path().join("b"), &args);
    all_identical(vec![first, second]);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_node_may_fetch_the_run_from_another_one() {
    let folder = folder();
    let run = init(folder.path(), 3, &["--rounds", "16"]);
    let first = node(&folder.path().join("a"), &["--run", text(&run)]);
    let peer = address(&first);
    let second = node(&folder.path().join("b"), &["--run", text(&run), "--peer", &peer]);
    let joined = folder.path().join("joined");
    let third = start("join", &joined, &[&ticket(&run, &folder.path().join("a"))]);
    all_identical(vec![first, second, third]);
    let manifest = |path: &Path| {
        let text = std::fs::read_to_string(path).unwrap();
        text.split_once("\n[run]\n").unwrap().1.split("[node]").next().unwrap().to_owned()
    };
    assert_eq!(manifest(&joined.join("run.toml")), manifest(&run));
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn garbage_on_the_port_does_not_disturb_a_run() {
    let folder = folder();
    let run = init(folder.path(), 2, &ENDLESS);
    let run = [&["--run", text(&run)], &PACED[..]].concat();
    let first = node(&folder.path().join("a"), &run);
    let peer = address(&first);
    let second = node(&folder.path().join("b"), &[&run[..], &["--peer", &peer]].concat());
    first.wait_for(&certified(1));
    let mut rng = KeyedRng::from_seed("rumormill test garbage", 1, 0);
    let mut held = Vec::new();
    for attempt in 0..24 {
        let mut stream = TcpStream::connect(("127.0.0.1", port(&peer))).expect("it listens");
        let garbage: Vec<u8> = (0..1000).map(|_| rng.next_u32() as u8).collect();
        // The node may refuse the rest. That is what it should do.
        let _ = match attempt % 3 {
            0 => stream.write_all(&garbage),
            // Negotiates the encryption correctly, then sends garbage instead of a handshake.
            1 => stream
                .write_all(b"\x13/multistream/1.0.0\n\x07/noise\n")
                .and_then(|()| stream.write_all(&garbage)),
            _ => Ok(()),
        };
        held.push(stream);
    }
    go_on_together(&[first, second]);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_node_that_meets_nobody_says_so_and_ends_with_4() {
    let folder = folder();
    let run = init(folder.path(), 2, &["--rounds", "16"]);
    // No other test's node can get this port.
    let peer = "/ip4/127.0.0.1/tcp/1";
    let directory = folder.path().join("a");
    let args = ["--run", text(&run), "--peer", peer, "--timeout", "1", "--listen", "127.0.0.1:0"];
    let mut command = rumormill();
    command.args(["node", "--log", "error", "--no-mdns", "--data-dir", text(&directory)]);
    let ended = Running::start(command.args(args)).end();
    assert_eq!((ended.code, &*ended.stdout), (4, ""), "{ended:#?}");
    assert_eq!(ended.stderr.lines().count(), 1, "{}", ended.stderr);
    assert!(
        ended.stderr.contains("no peer") && ended.stderr.contains("--peer"),
        "{}",
        ended.stderr
    );
}

#[test]
fn a_node_keeps_its_identity_and_a_finished_run() {
    let folder = folder();
    let run_file = init(folder.path(), 1, &["--rounds", "16"]);
    let directory = folder.path().join("a");
    let lines: Vec<Value> = (0..2)
        .map(|_| all_identical(vec![node(&directory, &["--run", text(&run_file)])]).remove(0))
        .collect();
    for same in ["digest", "state_hash", "peer_id", "accuracy"] {
        assert_eq!(lines[0][same], lines[1][same], "{same}");
    }
    assert_eq!(lines[1]["probes"], 0, "nothing is measured twice");
    let ended = run(&["id", "--data-dir", text(&directory), "--json"]);
    assert_eq!(ended.code, 0, "{ended:#?}");
    assert_eq!(ended.json()["peer_id"], lines[0]["peer_id"]);
}
