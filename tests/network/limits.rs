//! Tests nodes on slow lines, and with limits on traffic and writes.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

use serde_json::Value;

use crate::support::{Home, Running, clusters, csv, run_command, wait_until};

const FLAGS: &str = "--json --no-mdns --no-page --listen 127.0.0.1:0";

fn start(home: &Home, line: &str) -> Running {
    Running::start(&mut home.command(&format!("{line} {FLAGS}")))
}

fn port(node: &Running) -> u16 {
    node.wait_for("listening on").split('/').nth(4).unwrap().parse().unwrap()
}

fn status(home: &Home, directory: &str) -> Value {
    let ended = run_command(&mut home.command(&format!("status --json --data-dir {directory}")));
    serde_json::from_str(&ended.stdout).unwrap_or_default()
}

/// A port that leads to another one, at 100 kbit/s in each direction.
fn slow_line(port: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let near = listener.local_addr().unwrap().port();
    let carry = |mut from: TcpStream, mut to: TcpStream| {
        std::thread::spawn(move || {
            let mut packet = [0; 1250];
            while let Ok(len @ 1..) = from.read(&mut packet)
                && to.write_all(&packet[..len]).is_ok()
            {
                std::thread::sleep(Duration::from_micros(80 * len as u64));
            }
            let _ = to.shutdown(Shutdown::Both);
        })
    };
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(("127.0.0.1", port)) else { return };
            carry(near.try_clone().unwrap(), far.try_clone().unwrap());
            carry(far, near);
        }
    });
    near
}

#[test]
#[ignore = "processes: takes long"]
fn a_friend_gets_data_and_a_late_model_at_100_kbit_per_second() {
    let home = Home::new();
    std::fs::write(home.path("long.csv"), csv(&clusters(6500, 0))).unwrap();
    let creator = start(
        &home,
        "share --members 1 --admission open --data long.csv --with-data --model mlp:8 --rounds 400 --data-dir a",
    );
    creator.wait_for("the run is finished");
    let line = slow_line(port(&creator));
    let friend =
        start(&home, &format!("join 127.0.0.1:{line} --catch-up checkpoint --data-dir b")).end();
    assert!(
        friend.stderr.contains("have arrived")
            && friend.stderr.contains("fetched the run's newest model"),
        "{friend:#?}"
    );
    assert_eq!(
        friend.json()["state_hash"],
        home.run("eval --json --data-dir a", 0).json()["state_hash"]
    );
}

#[test]
#[ignore = "processes: takes long"]
fn a_second_friend_gets_a_part_of_the_data_from_the_first() {
    let home = Home::new();
    std::fs::write(home.path("long.csv"), csv(&clusters(170_000, 0))).unwrap();
    let share = "share --members 1 --admission open --data long.csv --with-data --model softmax --rounds 100000 --gradient-rate 5";
    let creator = start(&home, &format!("{share} --up-limit 8Mbit/s --data-dir a"));
    let join = format!("join 127.0.0.1:{} --gradient-rate 5 --log debug", port(&creator));
    let first = start(&home, &format!("{join} --data-dir b"));
    first.wait_for("this node is a member");
    let second = start(&home, &format!("{join} --data-dir c"));
    second.wait_for("this node is a member");
    let (log, name) = (second.log(), status(&home, "b")["node"].as_str().unwrap().to_owned());
    let is_from_first = |line: &str| line.contains("a piece has arrived") && line.contains(&name);
    assert!(log.lines().any(is_from_first), "{log}");
}

#[test]
#[ignore = "processes: takes long"]
fn a_node_without_traffic_follows_and_decides_also_after_a_restart() {
    follows_without_traffic("subspace");
    follows_without_traffic("sparse");
}

fn follows_without_traffic(method: &str) {
    let home = Home::new();
    home.run(&format!("init --members 2 --data clean.csv --rounds 100000 --method {method}"), 0);
    let thrifty =
        "node --data-dir a --gradient-rate 100 --traffic-per-month 30kB --up-limit 1Mbit/s";
    let creator = start(&home, thrifty);
    creator.wait_for("this whole run costs this machine");
    let _friend = start(
        &home,
        &format!("node --data-dir b --gradient-rate 100 --peer 127.0.0.1:{}", port(&creator)),
    );
    creator.wait_for("only follows until");
    home.run("stop --data-dir a", 0);
    let before = status(&home, "b")["certified"].as_u64().unwrap();

    let _creator = start(&home, thrifty);
    wait_until("the run goes on", || status(&home, "a")["certified"].as_u64() > Some(before + 6));
    let status = status(&home, "a");
    assert!(
        status["follows_until"].is_string()
            && status["voters"][0] == status["node"]
            && status["probes"] == 0,
        "{status}"
    );
    assert!(
        status["neighbors"][0]["relayed"] == false
            && status["neighbors"][0]["bytes_received"].as_u64() > Some(0),
        "{status}"
    );
}

#[test]
#[ignore = "processes: takes long"]
fn a_run_without_end_rests_and_says_so_before() {
    let home = Home::new();
    home.run("init --members 1 --data clean.csv --rounds 1000000000", 0);
    let node = start(&home, "node --data-dir a");
    assert!(node.wait_for("a month of this run").contains("at most 1.0 GB per day"));
    wait_until("the node rests", || status(&home, "a")["resting"] == true);
    home.run("status --check --data-dir a", 0);
}

#[test]
fn a_restored_node_finds_its_data_beside_its_run_file() {
    let (old, new) = (Home::new(), Home::new());
    old.run("init --members 1 --data clean.csv --rounds 8", 0);
    for file in ["run.toml", "run.key"] {
        std::fs::rename(old.path(file), new.path(file)).unwrap();
    }
    drop(old);
    new.run(&format!("node {FLAGS}"), 0);
}
