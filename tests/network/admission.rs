//! Tests who gets into a run: holders of its file or of a ticket, and nobody else.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::daemon::{
    ENDLESS, PACED, address, certified, go_on_together, init, node, start, ticket,
};
use crate::support::{Ended, Running, folder, run, text, wait_until};

/// Hosts that are folders. Each has a copy of the run file, if it was given one.
struct Hosts {
    folder: tempfile::TempDir,
}

impl Hosts {
    /// The host `creator` has a new run with these flags.
    fn new(members: usize, flags: &[&str]) -> Hosts {
        let hosts = Hosts { folder: folder() };
        init(&hosts.home("creator"), members, flags);
        hosts
    }

    fn home(&self, host: &str) -> PathBuf {
        let home = self.folder.path().join(host);
        std::fs::create_dir_all(&home).unwrap();
        home
    }

    fn run_file(&self, host: &str) -> PathBuf {
        self.home(host).join("run.toml")
    }

    fn directory(&self, host: &str) -> PathBuf {
        self.home(host).join("node")
    }

    fn copy_run_file(&self, from: &str, to: &str) {
        std::fs::copy(self.run_file(from), self.run_file(to)).unwrap();
    }

    fn node(&self, host: &str, flags: &[&str]) -> Running {
        let run_file = self.run_file(host);
        node(&self.directory(host), &[&["--run", text(&run_file)], &PACED[..], flags].concat())
    }

    fn join(&self, host: &str, line: &[&str]) -> Running {
        start("join", &self.directory(host), &[line, &PACED[..]].concat())
    }

    /// Runs a command of the creator about its run.
    fn as_creator(&self, words: &[&str]) -> Ended {
        let run_file = self.run_file("creator");
        let directory = self.directory("creator");
        let place = ["--run", text(&run_file), "--data-dir", text(&directory)];
        let ended = run(&[words, &place].concat());
        assert_eq!(ended.code, 0, "{ended:#?}");
        ended
    }

    fn status(&self, host: &str) -> Value {
        run(&["status", "--json", "--data-dir", text(&self.directory(host))]).json()
    }

    fn ticket(&self) -> String {
        ticket(&self.run_file("creator"), &self.directory("creator"))
    }
}

fn peer_id(node: &Running) -> String {
    address(node).rsplit_once('/').unwrap().1.to_owned()
}

#[track_caller]
fn assert_refused(node: Running, reason: &str) {
    let ended = node.end();
    assert!(ended.code == 1 && ended.stderr.contains(reason), "{ended:#?}");
}

/// The files at or below a path that contain a text.
fn files_with(path: &Path, needle: &str) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|it| files_with(&it.unwrap().path(), needle)).collect(),
        Err(_) => {
            let bytes = std::fs::read(path).unwrap_or_default();
            let has_it = String::from_utf8_lossy(&bytes).contains(needle);
            has_it.then(|| path.to_owned()).into_iter().collect()
        }
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn the_run_file_admits_its_holders_and_its_secret_goes_nowhere_else() {
    let hosts = Hosts::new(2, &["--rounds", "16", "--name", "confidential"]);
    let whole = std::fs::read_to_string(hosts.run_file("creator")).unwrap();
    let file: toml::Table = whole.parse().unwrap();
    let secret = file["invitation"].as_str().unwrap();
    let export = hosts.home("creator").join("model");
    let creator = hosts.node("creator", &["--stay", "--export", text(&export)]);
    let peer = address(&creator);

    assert_refused(hosts.join("stranger", &[&peer]), "for invited members");
    // The manifest alone is not an invitation, and an error does not show a damaged one.
    std::fs::write(hosts.run_file("reader"), whole.replace(secret, "")).unwrap();
    assert_refused(hosts.node("reader", &["--peer", &peer]), "for invited members");
    std::fs::write(hosts.run_file("reader"), whole.replace(secret, &secret[..90])).unwrap();
    let damaged = hosts.node("reader", &["--peer", &peer]).end();
    assert!(damaged.stderr.contains("the invitation is damaged"), "{damaged:#?}");
    assert!(!damaged.stderr.contains(&secret[..20]), "{damaged:#?}");
    // A node of another run learns only that it is another one.
    init(&hosts.home("neighbor"), 2, &["--rounds", "32"]);
    let neighbor = hosts.node("neighbor", &["--peer", &peer]);
    neighbor.wait_for("takes part in another run, which is invitation-only");
    assert!(!neighbor.said("confidential"), "{}", neighbor.log());
    for host in ["stranger", "neighbor"] {
        assert_eq!(files_with(&hosts.home(host), "confidential"), Vec::<PathBuf>::new());
    }
    assert_eq!(hosts.status("creator")["members"], 0, "the run has not started");

    hosts.copy_run_file("creator", "friend");
    let friend = hosts.node("friend", &["--peer", &peer]).end();
    assert_eq!(friend.json()["certified"], true, "{friend:#?}");
    creator.signal("INT");
    let creator = creator.end();
    assert!(export.join("model.safetensors").exists(), "{creator:#?}");
    assert!(!creator.stderr.contains(secret) && !friend.stderr.contains(secret));
    for host in ["creator", "friend"] {
        let mut files = files_with(&hosts.home(host), secret);
        files.sort();
        assert_eq!(files, [hosts.directory(host).join("invitation"), hosts.run_file(host)]);
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn strangers_that_come_first_to_an_open_run_get_no_vote() {
    let hosts = Hosts::new(3, &[&ENDLESS[..], &["--admission", "open"]].concat());
    let creator = hosts.node("creator", &[]);
    let peer = address(&creator);
    let strangers = ["one", "other"].map(|host| hosts.join(host, &[&peer]));
    strangers[0].wait_for("gets no vote");
    wait_until("the strangers are there", || {
        hosts.status("creator")["peers"].as_array().is_some_and(|peers| peers.len() == 2)
    });
    hosts.copy_run_file("creator", "friend");
    let friend = hosts.node("friend", &["--peer", &peer]);
    let guest = hosts.join("guest", &[&hosts.ticket()]);
    for stranger in &strangers {
        stranger.wait_for("this node is a member");
    }
    let mut invited = [&creator, &friend, &guest].map(peer_id);
    let mut voters: Vec<String> =
        serde_json::from_value(hosts.status("creator")["voters"].clone()).unwrap();
    invited.sort();
    voters.sort();
    assert_eq!(voters, invited);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_stranger_takes_no_name_of_an_open_runs_graph() {
    let graph = folder();
    let pair = graph.path().join("pair.dot");
    std::fs::write(&pair, "graph { oak -- yew }").unwrap();
    let flags = ["--admission", "open", "--topology", text(&pair)];
    let hosts = Hosts::new(2, &[&ENDLESS[..], &flags].concat());
    let creator = hosts.node("creator", &["--as", "oak"]);
    let peer = address(&creator);
    let stranger = hosts.join("stranger", &[&peer, "--as", "yew"]);
    stranger.wait_for("connected peer");
    hosts.copy_run_file("creator", "friend");
    let friend = hosts.node("friend", &["--as", "yew", "--peer", &peer]);
    assert_refused(stranger, "yew");
    go_on_together(&[creator, friend]);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_removed_member_comes_back_neither_with_the_run_file_nor_with_a_ticket() {
    let hosts = Hosts::new(3, &ENDLESS);
    let with_history = ["--retain-heights", "0", "--catch-up", "history"];
    let creator = hosts.node("creator", &with_history);
    let peer = address(&creator);
    let [friend, foe] = ["friend", "foe"].map(|host| {
        hosts.copy_run_file("creator", host);
        hosts.node(host, &["--peer", &peer])
    });
    let old_ticket = hosts.ticket();
    foe.wait_for(&certified(2));
    hosts.as_creator(&["remove", &peer_id(&foe)]);
    assert_refused(foe, "this member was removed");
    wait_until("the friend knows it", || {
        hosts.status("friend")["voters"].as_array().is_some_and(|voters| voters.len() == 1)
    });

    hosts.copy_run_file("foe", "again");
    assert_refused(hosts.node("again", &["--peer", &address(&friend)]), "was withdrawn");
    assert_refused(hosts.join("guest", &[&old_ticket]), "was withdrawn");
    hosts.copy_run_file("creator", "newcomer");
    let newcomer = hosts.node("newcomer", &[&["--peer", &peer], &with_history[..]].concat());
    newcomer.wait_for("this node is a member");
    // A member without its history learns the members from one whose invitation is withdrawn.
    hosts.as_creator(&["withdraw"]);
    let newest = hosts.status("creator")["certified"].as_u64().unwrap() + 4;
    newcomer.wait_for(&certified(newest));
    drop((creator, friend));
    let flags = ["--rejoin", "--catch-up", "history", "--peer", &address(&newcomer)];
    hosts.node("friend", &flags).wait_for(&certified(newest));
}

/// No decision can spread a withdrawal any more.
#[test]
#[ignore = "longer: takes a few seconds"]
fn a_withdrawal_after_the_end_reaches_the_members_that_stay() {
    let hosts = Hosts::new(2, &["--rounds", "16"]);
    let creator = hosts.node("creator", &["--stay"]);
    hosts.copy_run_file("creator", "friend");
    let friend = hosts.node("friend", &["--stay", "--peer", &address(&creator)]);
    for node in [&creator, &friend] {
        node.wait_for("the run is finished");
    }
    hosts.as_creator(&["withdraw"]);
    wait_until("the friend knows it", || hosts.directory("friend").join("revoked").exists());
    hosts.copy_run_file("friend", "thief");
    assert_refused(hosts.node("thief", &["--peer", &address(&friend)]), "was withdrawn");
}

/// The friend's ticket is withdrawn, and it has none for the last run.
#[test]
#[ignore = "longer: takes a few seconds"]
fn members_follow_into_later_runs_by_their_keys() {
    let hosts = Hosts::new(2, &["--rounds", "16"]);
    let finish = |creator: Running, friend: Running| {
        let friend = friend.end();
        creator.wait_for("the run is finished");
        creator.signal("INT");
        assert_eq!(friend.json()["state_hash"], creator.end().last_json()["state_hash"]);
    };
    let creator = hosts.node("creator", &["--stay"]);
    let ticket = hosts.ticket();
    finish(creator, hosts.join("friend", &[&ticket]));
    hosts.as_creator(&["withdraw"]);

    let run_file = hosts.run_file("creator");
    let train_on = ["--run", text(&run_file), "--train-on"];
    let creator = start("share", &hosts.directory("creator"), &train_on);
    address(&creator);
    let friend = hosts.join("friend", &[&ticket]);
    friend.wait_for("trains the model further, and this node follows");
    finish(creator, friend);

    let continued = hosts.run_file("successor");
    hosts.as_creator(&["continue", "--rounds", "16", "--members", "2", "--out", text(&continued)]);
    let successor = hosts.node("successor", &["--stay"]);
    let directory = hosts.directory("friend");
    let friend = node(&directory, &["--stay", "--peer", &address(&successor)]);
    friend.wait_for("this node goes on in run");
    successor.wait_for("the run is finished");
    assert_eq!(hosts.status("successor")["members"], 2);
    friend.signal("INT");
    friend.end();
    // Its first command still works, although the ticket was signed by another key.
    let again = hosts.join("friend", &[&ticket, "--stay"]);
    again.wait_for("resumed from the log");
}
