//! Tests several hosts, with cables and routers between them.

use std::time::Instant;

use serde_json::Value;

use super::namespaces::{Network, all_identical, ip};
use crate::support::{Running, folder, run, text, wait_until};

fn status(directory: &str) -> Value {
    let ended = run(&["status", "--json", "--data-dir", directory]);
    assert_eq!(ended.code, 0, "{ended:#?}");
    ended.json()
}

fn certified(directory: &str) -> u64 {
    status(directory)["certified"].as_u64().unwrap()
}

/// A run of several hosts that find each other by mDNS over the cable. It continues while most of them are connected.
struct Run {
    _folder: tempfile::TempDir,
    directories: Vec<String>,
    nodes: Vec<Running>,
}

/// Writes the file of a run that goes on while most members are connected.
fn init(folder: &tempfile::TempDir, members: usize, rounds: &str) -> String {
    let path = folder.path().join("run.toml");
    let args = ["init", "--model", "softmax", "--tolerate", "0", "--slots-per-round", "64"];
    let members = members.to_string();
    let more = ["--rounds-per-height", "4", "--rounds", rounds, "--members", &members];
    let ended = run(&[&args[..], &more, &["--out", text(&path)]].concat());
    assert_eq!(ended.code, 0, "{ended:#?}");
    text(&path).to_owned()
}

fn started(network: &Network, hosts: usize, rounds: &str) -> Run {
    let folder = folder();
    let path = init(&folder, hosts, rounds);
    let directory = |index: usize| text(&folder.path().join(index.to_string())).to_owned();
    let directories: Vec<String> = (0..hosts).map(directory).collect();
    let start = |index: usize| {
        let places = ["--run", &path, "--data-dir", &directories[index]];
        network.node(&format!("h{index}"), &[&places[..], &["--gradient-rate", "12"]].concat())
    };
    let nodes = (0..hosts).map(start).collect();
    Run { _folder: folder, directories, nodes }
}

#[test]
#[ignore = "networks: needs root"]
fn hosts_find_each_other_and_a_cut_network_goes_on_where_the_majority_is() {
    let network = Network::new("c", |network| network.two_switches(5, 3));
    let Run { _folder, directories, nodes } = started(&network, 5, "160");
    for node in &nodes {
        node.wait_for("found a peer");
        node.wait_for("certified height=3 ");
    }
    network.cable("down");
    let (majority, minority) = directories.split_at(3);
    let went = certified(&majority[0]);
    let goes_to = |height: u64| majority.iter().all(|index| certified(index) >= height);
    wait_until("the majority goes on", || goes_to(went + 4));
    let stood: Vec<u64> = minority.iter().map(|index| certified(index)).collect();
    wait_until("the majority goes on", || goes_to(went + 6));
    for (directory, stood) in minority.iter().zip(&stood) {
        assert!(*stood < went + 4, "a minority certified");
        wait_until("it says what it waits for", || status(directory)["stalled"].is_string());
        let now = status(directory);
        assert_eq!(now["certified"], *stood, "a minority certified");
    }
    network.cable("up");
    wait_until("the minority has caught up", || {
        minority.iter().zip(&stood).all(|(index, stood)| certified(index) > stood + 4)
    });
    all_identical(nodes);
}

#[test]
#[ignore = "networks: needs root"]
fn hosts_that_lose_packets_end_identical() {
    let lossy = |network: &mut Network| {
        network.two_switches(3, 2)?;
        (0..3).try_for_each(|index| {
            let rules = "add table inet trouble; \
                         add chain inet trouble arrive { type filter hook input priority 0; }; \
                         add rule inet trouble arrive iifname eth0 numgen random mod 100 < 10 drop";
            network.rules(&format!("h{index}"), rules)
        })
    };
    let network = Network::new("l", lossy);
    let Run { _folder, nodes, .. } = started(&network, 3, "48");
    all_identical(nodes);
}

/// Docker gives every host the same address. Both nodes use the same port, too.
#[test]
#[ignore = "networks: needs root"]
fn a_restarted_node_is_found_where_it_was_although_all_hosts_share_an_address() {
    let with_docker = |network: &mut Network| {
        network.two_switches(2, 1)?;
        for host in ["h0", "h1"] {
            let namespace = network.namespace(host);
            ip(&format!("-n {namespace} link add docker0 type bridge"))?;
            ip(&format!("-n {namespace} addr add 172.17.0.1/16 dev docker0"))?;
            // A bridge is up only if something is connected to it.
            ip(&format!("-n {namespace} link add veth0 type veth peer name veth1"))?;
            ip(&format!("-n {namespace} link set veth0 master docker0 up"))?;
            ip(&format!("-n {namespace} link set veth1 up"))?;
            ip(&format!("-n {namespace} link set docker0 up"))?;
        }
        Ok(())
    };
    let network = Network::new("d", with_docker);
    let folder = folder();
    let path = init(&folder, 2, "240");
    let directories = ["a", "b"].map(|name| text(&folder.path().join(name)).to_owned());
    for directory in &directories {
        std::fs::create_dir(directory).unwrap();
        std::fs::write(format!("{directory}/port"), "24001").unwrap();
    }
    let start = |index: usize, more: &[&str]| {
        let place = ["--no-mdns", "--run", &path, "--data-dir", &directories[index]];
        network.node(&format!("h{index}"), &[&place[..], &["--gradient-rate", "12"], more].concat())
    };
    let first = start(0, &[]);
    let second = start(1, &["--peer", "10.77.0.1:24001"]);
    second.wait_for("certified height=3 ");
    first.signal("KILL");
    first.end();
    let first = start(0, &[]);
    first.wait_for("connected peer");
    second.signal("KILL");
    second.end();
    // It was told no address this time.
    let second = start(1, &[]);
    all_identical(vec![first, second]);
}

#[test]
#[ignore = "networks: needs root"]
fn a_laptop_that_slept_goes_on() {
    let network = Network::new("s", |network| network.two_switches(3, 2));
    // The others go on meanwhile, and must not come to the end.
    let Run { _folder, nodes, .. } = started(&network, 3, "480");
    nodes[2].wait_for("certified height=3 ");
    nodes[2].signal("STOP");
    // It may have found only one of the others so far.
    wait_until("a neighbor drops the link", || {
        nodes[..2].iter().any(|node| node.said("nothing arrived for 5 s"))
    });
    nodes[2].signal("CONT");
    all_identical(nodes);
}

#[test]
#[ignore = "networks: needs root"]
fn hosts_with_ipv6_only_find_each_other() {
    let six = |network: &mut Network| {
        network.switch("sw")?;
        for index in 0..2 {
            network.host(&format!("h{index}"))?;
            network.plug(&format!("h{index}"), "eth0", "sw", &format!("fd77::{}/64", index + 1))?;
        }
        Ok(())
    };
    let network = Network::new("v", six);
    let Run { _folder, nodes, .. } = started(&network, 2, "48");
    all_identical(nodes);
}

#[test]
#[ignore = "networks: needs root"]
fn without_multicast_a_node_says_what_to_do_and_that_works() {
    let silent = |network: &mut Network| {
        network.two_switches(2, 1)?;
        ["h0", "h1"].iter().try_for_each(|host| {
            let rules = "add table inet quiet; \
                         add chain inet quiet leave { type filter hook output priority 0; }; \
                         add rule inet quiet leave ip daddr 224.0.0.0/4 drop; \
                         add rule inet quiet leave ip6 daddr ff00::/8 drop";
            network.rules(host, rules)
        })
    };
    let network = Network::new("m", silent);
    let folder = folder();
    let path = init(&folder, 2, "48");
    let [a, b] = ["a", "b"].map(|name| text(&folder.path().join(name)).to_owned());
    let first = network.node("h0", &["--run", &path, "--data-dir", &a]);
    let says = first.wait_for("give a node that has run.toml --peer ");
    let address = says.split("--peer ").nth(1).unwrap().split(' ').next().unwrap();
    let survey = network.start("h0", &["doctor", "--data-dir", &a]).end().stderr;
    let code = survey.split_whitespace().last().unwrap();
    let compared =
        network.start("h1", &["doctor", "--data-dir", &b, "--compare", code]).end().stdout;
    assert!(
        compared.contains("neither machine hears") && compared.contains("ok       other node"),
        "{compared}"
    );
    let second = network.node("h1", &["--run", &path, "--peer", address, "--data-dir", &b]);
    all_identical(vec![first, second]);
}

/// A run between two homes, with a relay on a public host. The relay may end as soon as the link is direct.
fn two_homes(network: &Network, ends_relay: bool) {
    let folder = folder();
    let path = |name: &str| text(&folder.path().join(name)).to_owned();
    let [run_file, a, b, key] = ["run.toml", "a", "b", "relay"].map(path);
    let relay = network.start("p", &["relay", "--data-dir", &key]);
    let at_relay = relay.first_line();
    let common = ["--json", "--log", "debug", "--gradient-rate", "12", "--timeout", "170"];
    // The records of the sparse method take another path than votes, so a relay must carry both.
    let size = match ends_relay {
        true => ["--model", "softmax", "--slots-per-round", "64", "--rounds-per-height", "4"],
        false => ["--model", "mlp:32", "--method", "sparse", "--local-steps", "2"],
    };
    let place = ["share", "--run", &run_file, "--data-dir", &a, "--relay", &at_relay];
    let mut first =
        network.start("a", &[&place[..], &size, &["--rounds", "160"], &common].concat());
    first.wait_for("This ticket works from every network");
    let line = first.first_line();
    let ticket = line.strip_prefix("rumormill join ").expect("a command");
    let joined = Instant::now();
    let second = network.start("b", &[&["join", ticket, "--data-dir", &b][..], &common].concat());
    second.wait_for("connected peer");
    println!("connected {:.1} s after `join`", joined.elapsed().as_secs_f64());
    let is_direct = |line: &str| line.contains(" connected peer") && !line.contains("p2p-circuit");
    if ends_relay {
        wait_until("the link is direct", || second.log().lines().any(is_direct));
        println!("direct after {:.1} s", joined.elapsed().as_secs_f64());
        relay.signal("KILL");
        relay.end();
    }
    second.wait_for("certified height=12 ");
    assert_eq!(second.log().lines().any(is_direct), ends_relay);
    if !ends_relay {
        // The node remembers the relay.
        first.signal("KILL");
        first.end();
        let again = ["share", "--run", &run_file, "--data-dir", &a];
        first = network.start("a", &[&again[..], &common].concat());
    }
    first.wait_for("the run is finished");
    second.wait_for("the run is finished");
    first.signal("INT");
    all_identical(vec![first, second]);
}

#[test]
#[ignore = "networks: needs root"]
fn two_homes_meet_through_a_relay_and_go_on_without_it() {
    let network = Network::new("h", |network| network.homes(""));
    two_homes(&network, true);
}

/// Each connection gets another port at these routers, so no direct connection is possible.
#[test]
#[ignore = "networks: needs root"]
fn a_relay_carries_a_run_if_no_direct_connection_is_possible() {
    let network = Network::new("r", |network| network.homes("fully-random"));
    two_homes(&network, false);
}
