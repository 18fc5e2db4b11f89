//! Homes behind routers meet through relays of [kubo](super::kubo).

use std::time::Instant;

use super::kubo::Internet;
use super::namespaces::{all_identical, does, ip};
use crate::support::{Running, run, text, wait_until};

/// Routers that keep a machine's port, that choose another one, and that choose one for each connection. Only the last allow no hole.
const KEEPS: &str = "";
const CHANGES: &str = "to :30000-40000";
const NO_HOLE: &str = "fully-random";

const COMMON: &str = "--json --no-page --log debug --gradient-rate 12 --timeout 170";
const SHORT: &str = "--model softmax --slots-per-round 64 --rounds-per-height 4 --rounds 48";
const LONG: &str = "--model softmax --slots-per-round 64 --rounds-per-height 4 --rounds 100000";

fn node(internet: &Internet, home: usize, run: &str, words: &[&str], flags: &str) -> Running {
    let directory = internet.path(&format!("{run}-{home}"));
    let flags = Vec::from_iter(flags.split_whitespace().chain(COMMON.split(' ')));
    internet.start(home, &[words, &["--data-dir", text(&directory)], &flags].concat())
}

/// The creator of a run in the first home, and its ticket.
fn share(internet: &Internet, run: &str, flags: &str) -> (Running, String) {
    let file = internet.path(&format!("{run}.toml"));
    let creator = node(internet, 1, run, &["share", "--no-stay", "--run", text(&file)], flags);
    let ticket =
        creator.first_line().strip_prefix("rumormill join ").expect("a command").to_owned();
    (creator, ticket)
}

fn join(internet: &Internet, home: usize, run: &str, ticket: &str) -> Running {
    node(internet, home, run, &["join", ticket], "")
}

fn has_only_direct_links(node: &Running) -> bool {
    !node.log().lines().any(|line| line.contains("connected peer") && line.contains("p2p-circuit"))
}

/// Waits until a node has certified some more heights.
fn goes_on(node: &Running) {
    let heights = || node.log().matches("certified height=").count();
    let before = heights();
    let began = Instant::now();
    wait_until("the run goes on", || {
        assert!(node.runs() && began.elapsed().as_secs() < 100, "{}", node.log());
        heights() > before + 5
    });
}

#[test]
#[ignore = "networks: needs root, kubo and dnsmasq"]
fn four_homes_meet_through_public_relays_and_train_over_direct_links() {
    let internet = Internet::new("4", 3, &[KEEPS, CHANGES, KEEPS, CHANGES]);
    let no_udp = "add table ip strict; add chain ip strict out { type filter hook forward priority -1; }; \
                  add rule ip strict out udp dport != 53 drop";
    internet.network.rules("h3r", no_udp).unwrap();
    let (creator, ticket) =
        share(&internet, "run", &format!("--public-relays --members 4 {SHORT}"));
    creator.wait_for("This ticket works from most homes");
    creator.wait_for("This run is by invitation");
    let began = Instant::now();
    let mut nodes = Vec::from_iter((2..=4).map(|home| join(&internet, home, "run", &ticket)));
    nodes.iter().for_each(|node| drop(node.wait_for("certified height=1 ")));
    println!("all train {:.1} s after `join`", began.elapsed().as_secs_f64());
    nodes.push(creator);
    assert!(nodes.iter().all(has_only_direct_links));
    all_identical(nodes);
}

/// Gives a home's router another address. All connections of that home break.
fn move_home(internet: &Internet, home: usize, address: &str) {
    let router = internet.network.namespace(&format!("h{home}r"));
    ip(&format!("-n {router} addr flush dev wan")).unwrap();
    ip(&format!("-n {router} addr add {address}/8 dev wan")).unwrap();
}

#[test]
#[ignore = "networks: needs root, kubo and dnsmasq"]
fn a_ticket_and_its_run_outlast_the_relays_and_the_addresses() {
    let mut internet = Internet::new("e", 5, &[CHANGES, CHANGES]);
    let (creator, ticket) = share(&internet, "run", &format!("--public-relays {LONG}"));
    let relays = || {
        let text = std::fs::read_to_string(internet.path("run-1/addresses")).unwrap_or_default();
        Vec::from_iter(
            text.lines().filter_map(|line| Some(line.split_once("/p2p-circuit")?.0.to_owned())),
        )
    };
    wait_until("it has two relays, and the address that names none", || relays().len() == 3);
    // The friend needs a bootstrap node.
    let (used, bootstrap) = (relays().concat(), internet.servers[0].id.clone());
    internet.servers.retain(|server| !used.contains(&server.id) || server.id == bootstrap);
    move_home(&internet, 1, "11.0.1.1");
    let friend = join(&internet, 2, "run", &ticket);
    goes_on(&friend);

    for home in [1, 2] {
        let lost = || creator.log().matches("disconnected peer").count();
        let (before, began) = (lost(), Instant::now());
        move_home(&internet, home, &format!("11.0.2.{home}"));
        wait_until("the link is lost", || lost() > before);
        goes_on(&friend);
        println!("it goes on {:.1} s after a new address", began.elapsed().as_secs_f64());
    }
    internet.servers.clear();
    creator.wait_for("no reservation at a public relay");
    goes_on(&friend);
    assert!([creator, friend].iter().all(has_only_direct_links));
}

#[test]
#[ignore = "networks: needs root, kubo and dnsmasq"]
fn homes_meet_without_the_bootstrap_node_and_a_failure_names_it() {
    let mut internet = Internet::new("g", 5, &[KEEPS, CHANGES, KEEPS]);
    let (creator, _) = share(&internet, "run", &format!("--public-relays {LONG}"));
    creator.wait_for("This ticket works from most homes");
    creator.signal("INT");
    creator.end();
    internet.servers.remove(0);

    // The creator has only the servers that it remembers, and the friend only the ticket's.
    let (creator, ticket) = share(&internet, "run", "");
    creator.wait_for("This ticket works from most homes");
    let friend = join(&internet, 2, "run", &ticket);
    goes_on(&friend);
    let remembered = internet.path("user-2/rumormill/public-servers");
    wait_until("the friend has found servers", || remembered.exists());

    internet.servers.clear();
    let ended = join(&internet, 3, "run", &ticket).end();
    let says = |words| ended.stderr.contains(words);
    assert!(
        ended.code == 4 && says("(bootstrap.example)") && says("RUMORMILL_BOOTSTRAP"),
        "{ended:#?}"
    );
}

#[test]
#[ignore = "networks: needs root, kubo and dnsmasq"]
fn without_a_hole_both_are_told_and_a_vpn_helps() {
    let mut internet = Internet::new("n", 1, &[NO_HOLE, NO_HOLE]);
    let (creator, ticket) = share(&internet, "run", &format!("--public-relays {SHORT}"));
    let began = Instant::now();
    let friend = join(&internet, 2, "run", &ticket);
    creator.wait_for("(1) both machines join a VPN");
    println!("the creator is told after {:.1} s", began.elapsed().as_secs_f64());
    let ended = friend.end();
    println!("the friend ends after {:.1} s", began.elapsed().as_secs_f64());
    assert!(
        ended.code == 4 && ended.stderr.contains("(3) a server runs `rumormill relay`"),
        "{ended:#?}"
    );
    assert!(!creator.said("connected peer"), "no link leads through the relay");
    creator.signal("INT");
    creator.end();

    internet.network.switch("vpn").unwrap();
    for home in [1, 2] {
        internet
            .network
            .plug(&format!("h{home}"), "tailscale0", "vpn", &format!("100.101.0.{home}/10"))
            .unwrap();
    }
    let (creator, ticket) = share(&internet, "run", "--public-relays=false");
    creator.wait_for("for friends in this machine's VPN");
    all_identical(vec![join(&internet, 2, "run", &ticket), creator]);
}

#[test]
#[ignore = "networks: needs root, kubo and dnsmasq"]
fn nothing_public_is_contacted_without_the_flag_and_an_open_run_gets_it_with_a_new_ticket() {
    let internet = Internet::new("q", 1, &[KEEPS, KEEPS]);
    let count = "add table ip count; add chain ip count out { type filter hook forward priority -1; }; \
                 add rule ip count out iifname lan counter";
    internet.network.rules("h1r", count).unwrap();
    let router = internet.network.namespace("h1r");
    let is_quiet = || {
        let table = does("ip", &["netns", "exec", &router, "nft", "list table ip count"]);
        table.unwrap().contains("packets 0 ")
    };
    let (creator, _) = share(&internet, "run", SHORT);
    creator.wait_for("`share --public-relays` meets them");
    creator.signal("INT");
    creator.end();
    assert!(is_quiet());
    let (creator, ticket) = share(&internet, "run", "--public-relays");
    creator.wait_for("This run is by invitation");
    all_identical(vec![join(&internet, 2, "run", &ticket), creator]);
    assert!(!is_quiet());
    let refused = run(&["share", "--public-relays", "--admission", "open"]);
    assert!(refused.code == 2 && refused.stderr.contains("by invitation"), "{refused:#?}");
}

/// A relay that the user has named carries the run, also if it cuts each circuit after some bytes.
#[test]
#[ignore = "networks: needs root, kubo and dnsmasq"]
fn a_run_goes_on_past_the_limit_of_a_named_relay() {
    let limit = serde_json::json!({"ConnectionDataLimit": 2_000_000});
    let internet = Internet::with_relays("b", 1, &[NO_HOLE, NO_HOLE], &limit);
    let relay = &internet.servers[0].address;
    let flags = format!(
        "--relay {relay} --model mlp:256 --method sparse --local-steps 2 --group 1 --rounds 100000"
    );
    let (_creator, ticket) = share(&internet, "run", &flags);
    let friend = join(&internet, 2, "run", &ticket);
    wait_until("two circuits are cut", || friend.log().matches(" disconnected peer").count() >= 2);
    goes_on(&friend);
    assert!(!has_only_direct_links(&friend));
}

/// The figure of the manual: `cargo test sweep_of_pairs -- --ignored --nocapture`.
#[test]
#[ignore = "sweeps: takes minutes"]
fn sweep_of_pairs_in_a_network_of_24_servers() {
    for (pair, ports) in [[KEEPS, KEEPS], [KEEPS, CHANGES], [CHANGES, CHANGES]].iter().enumerate() {
        let mut internet = Internet::new(&format!("s{pair}"), 24, ports);
        // The others still name these.
        internet.servers.truncate(20);
        for run in (0..if pair == 0 { 4 } else { 3 }).map(|run| format!("run{run}")) {
            let began = Instant::now();
            let (creator, ticket) = share(&internet, &run, &format!("--public-relays {SHORT}"));
            let (shared, friend) = (began.elapsed(), join(&internet, 2, &run, &ticket));
            friend.wait_for("certified height=1 ");
            let trains = began.elapsed();
            println!("{ports:?}: a ticket after {shared:.1?}, training after {trains:.1?}");
            assert!(has_only_direct_links(&friend));
            all_identical(vec![friend, creator]);
        }
    }
}
