//! A graph's file drives separate nodes, and each host can make its own node lie.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::daemon::{address, all_identical, certified, node};
use super::namespaces::{self, Network};
use crate::support::{Home, Running, number, text, usually, wait_until};

const NAMES: [&str; 5] = ["ash", "elm", "fir", "oak", "yew"];

/// A folder with a run on a ring of the first `nodes` names, or on a line of them.
fn run_on(nodes: usize, is_ring: bool, flags: &str) -> Home {
    let home = Home::empty();
    let edges =
        (0..nodes - usize::from(!is_ring)).map(|node| json!([node, (node + 1) % nodes, null]));
    let graph = json!({
        "nodes": NAMES[..nodes], "node_holes": [], "edge_property": "undirected", "edges": Vec::from_iter(edges),
    });
    std::fs::write(home.path("graph.json"), graph.to_string()).unwrap();
    home.run(
        &format!("init --topology graph.json --method spsa --model softmax --probes 32 {flags}"),
        0,
    );
    home
}

fn start(home: &Home, directory: &str, flags: &[&str]) -> Running {
    node(&home.path(directory), &[&["--run", text(&home.path("run.toml"))], flags].concat())
}

/// Nodes with these names, which all know only the first one's address.
fn start_all(home: &Home, names: &[&str], flags: &[&str]) -> Vec<Running> {
    let mut nodes = vec![start(home, names[0], &[&["--as", names[0]], flags].concat())];
    let peer = address(&nodes[0]);
    for name in &names[1..] {
        nodes.push(start(home, name, &[&["--as", name, "--peer", &peer], flags].concat()));
    }
    nodes
}

fn ask(home: &Home, command: &str, name: &str) -> Value {
    home.run(&format!("{command} --json --data-dir {name}"), 0).json()
}

/// The names of the nodes with which one has links.
fn links(home: &Home, name: &str) -> BTreeSet<&'static str> {
    let peers = ask(home, "status", name)["peers"].to_string();
    let is_linked = |other: &&str| {
        home.path(other).exists()
            && peers.contains(ask(home, "id", other)["peer_id"].as_str().unwrap())
    };
    NAMES.into_iter().filter(is_linked).collect()
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn nodes_that_know_one_address_gossip_only_along_the_edges_and_a_taken_name_is_refused() {
    let home = run_on(5, true, "--rounds 64");
    let mut nodes = start_all(&home, &NAMES[..4], &["--stay"]);
    nodes[0].wait_for("the run waits for yew:");
    let peer = address(&nodes[0]);
    nodes.push(start(&home, "yew", &["--as", "yew", "--peer", &peer, "--stay"]));
    for (place, node) in nodes.iter().enumerate() {
        node.wait_for("with DADAO's rates");
        node.wait_for("the run is finished");
        let neighbors = BTreeSet::from([NAMES[(place + 1) % 5], NAMES[(place + 4) % 5]]);
        wait_until("it has the links of the ring", || links(&home, NAMES[place]) == neighbors);
    }
    let twin = start(&home, "twin", &["--as", "oak", "--peer", &peer]).end();
    assert!(twin.code == 1 && twin.stderr.contains("the name oak is taken"), "{twin:#?}");
    for node in &nodes {
        node.signal("INT");
    }
    all_identical(nodes);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_host_that_cuts_the_graph_is_named_and_returns_without_its_flag() {
    let home = run_on(3, false, "--rounds 100000");
    let mut nodes = start_all(&home, &NAMES[..3], &["--gradient-rate", "20"]);
    nodes[2].wait_for(&certified(1));
    let middle = nodes.remove(1);
    middle.signal("KILL");
    middle.end();
    nodes[0].wait_for("without elm, the graph has no path from here to fir");
    let before = number(&ask(&home, "status", "fir")["certified"]);
    let _middle = start(&home, "elm", &[]);
    wait_until("the run goes on", || {
        number(&ask(&home, "status", "fir")["certified"]) > before + 2.0
    });
}

/// A ring of hosts with these names, each of which knows only the one that was started before it.
fn ring_in_order(
    order: &[usize],
    run: &str,
    flags: impl Fn(usize) -> Vec<&'static str>,
) -> (Home, Vec<Running>) {
    let home = Home::empty();
    let edge = |host: usize| format!("h{host} h{}\n", (host + 1) % order.len());
    std::fs::write(home.path("ring.txt"), (0..order.len()).map(edge).collect::<String>()).unwrap();
    home.run(
        &format!("init --topology ring.txt --method spsa --model softmax --probes 32 {run}"),
        0,
    );
    let mut nodes: Vec<Running> = Vec::new();
    for &host in order {
        let name = format!("h{host}");
        let peer = nodes.last().map(address);
        let mut words = vec!["--as", &name];
        words.extend(peer.iter().flat_map(|peer| ["--peer", peer]));
        words.extend(flags(host));
        nodes.push(start(&home, &name, &words));
    }
    (home, nodes)
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn hosts_find_neighbors_that_their_peers_have_not_met_and_their_directories_make_a_report() {
    let flags = |host| {
        if host == 3 {
            vec!["--gradient-rate", "20", "--faulty", "sign-flip"]
        } else {
            vec!["--gradient-rate", "20"]
        }
    };
    let (home, nodes) =
        ring_in_order(&[0, 3, 6, 2, 5, 1, 4], "--rounds 96 --lab --audits 0", flags);
    let ended: Vec<_> = nodes.into_iter().map(Running::end).collect();
    assert!(ended.iter().all(|node| node.code == 0), "{ended:#?}");

    let found = home.run("study --hosts h0 h1 h2 h3 h4 h5 h6 h0 --json", 0).json();
    let note = found["notes"][0].as_str().unwrap();
    assert!(note.contains("from 7 of its hosts") && found["runs"] == 1, "{found}");
    let read = |name: &str| std::fs::read_to_string(home.path(name)).unwrap();
    assert!(read("hosts/curves.csv").lines().count() > 20);
    let members: Value = serde_json::from_str(&read("h0/members.json")).unwrap();
    let liar = members.as_array().unwrap().iter().find(|member| member["name"] == "h3").unwrap();
    let rounds = number(&liar["rounds_left_out"]);
    usually(rounds > 0.0 && read("hosts/left-out.csv").contains(",h3,"));
    assert_eq!(note.contains(&format!("h3 was left out in {rounds} of")), rounds > 0.0, "{note}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn two_nodes_with_one_name_hold_up_the_start() {
    let home = run_on(2, false, "--rounds 8");
    let first = start(&home, "a", &["--as", "ash"]);
    let second = start(&home, "b", &["--as", "ash", "--peer", &address(&first)]);
    for node in [first, second] {
        node.wait_for("several nodes were started --as ash");
    }
}

#[test]
fn wrong_names_graphs_and_faults_get_a_sentence() {
    let home = run_on(3, true, "--rounds 8");
    let says = |line: &str, code, words: &str| {
        let ended = home.run(line, code);
        assert!(ended.stderr.contains(words), "{line}: {ended:#?}");
    };
    let node = "node --no-mdns --no-page --listen 127.0.0.1:0";
    says(node, 2, "say with --as which one this is: ash, elm, fir");
    says(&format!("{node} --as pine"), 2, "no such node; its names are ash, elm, fir");
    says(&format!("{node} --as ash --faulty sign-flip"), 2, "init --lab");
    says(&format!("{node} --as elm"), 1, "stands for the node ash");
    says("init --force --topology graph.json --members 4", 2, "has 3 nodes");
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    std::io::Write::write_all(&mut packed, b"graph { a -- \"b, c\" }").unwrap();
    std::fs::write(home.path("packed.dot.gz"), packed.finish().unwrap()).unwrap();
    says("init --force --topology packed.dot.gz --model softmax", 0, "each of a, \"b, c\";");
    std::fs::write(home.path("apart.txt"), "a b\nc d\n").unwrap();
    says("init --force --topology apart.txt", 1, "apart.txt");
    home.run("init --force --lab --model softmax", 0);
    says(&format!("{node} --as ash"), 2, "this run has none");
    says(&format!("{node} --faulty missing.py"), 2, "there is no such file");
    says("fault set attack.py", 2, "node --faulty attack.py");
}

#[test]
#[ignore = "tools: needs Python with NumPy"]
fn a_host_runs_its_own_attack_and_stops_if_that_fails() {
    let home = run_on(4, true, "--rounds 100000 --lab --audits 0");
    let attack = |name: &str, body: &str| {
        std::fs::write(
            home.path(name),
            format!("def attack(honest, lift, project):\n    {body}\n"),
        )
        .unwrap();
        text(&home.path(name)).to_owned()
    };
    let honest = start_all(&home, &NAMES[..3], &["--gradient-rate", "20"]);
    let flags = ["--as", "oak", "--peer", &address(&honest[0]), "--faulty"];
    let broken =
        start(&home, "oak", &[&flags[..], &[&attack("broken.py", "return 1 / 0")]].concat()).end();
    assert!(broken.code == 1 && broken.stderr.contains("ZeroDivisionError"), "{broken:#?}");
    let body = "assert len(honest) == 3 and project(lift(honest[0])).any(); return -honest.mean(0)";
    let liar = start(&home, "oak", &[&flags[..], &[&attack("reverse.py", body)]].concat());
    liar.wait_for("reverse.py");
    honest[1].wait_for("oak is left out");
}

#[test]
#[ignore = "networks: needs root"]
fn five_hosts_find_their_neighbors_by_mdns_and_survive_a_kill() {
    let network = Network::new("g", |network| network.two_switches(5, 3));
    let home = run_on(5, true, "--rounds 400 --lab");
    let start = |host: usize, more: &[&str]| {
        let places = [home.path("run.toml"), home.path(NAMES[host])];
        let flags =
            ["--run", text(&places[0]), "--data-dir", text(&places[1]), "--gradient-rate", "12"];
        network.node(&format!("h{host}"), &[&flags[..], more].concat())
    };
    let mut nodes = Vec::from_iter((0..4).map(|host| start(host, &["--as", NAMES[host]])));
    nodes.push(start(4, &["--as", "yew", "--faulty", "sign-flip"]));
    // Audits always end in this line. They may be so quick that no warning comes before it.
    nodes[0].wait_for("yew is excluded");
    nodes[2].wait_for("yew is excluded");
    nodes[2].signal("KILL");
    nodes.remove(2).end();
    let before = number(&ask(&home, "status", "oak")["certified"]);
    wait_until("the others go on", || {
        number(&ask(&home, "status", "oak")["certified"]) > before + 2.0
    });
    nodes.push(start(2, &[]));
    nodes[4].wait_for("resumed from the log");
    wait_until("it has its links", || links(&home, "fir") == BTreeSet::from(["elm", "oak"]));
    namespaces::all_identical(nodes);
}
