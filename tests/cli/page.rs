//! Tests the page about a running node, over HTTP and in a browser, and the file with its metrics history.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::compatibility::interface::offered;
use crate::network::daemon::{init, node};
use crate::support::{
    Home, PATIENCE, Running, folder, number, run_command, text, usually, wait_until,
};

/// Sends a request to the page. Returns the status line and the body.
fn get(port: &str, path: &str, host: &str) -> (String, String) {
    let mut stream = TcpStream::connect(format!("127.0.0.1:{port}")).expect("the page is there");
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").expect("an answer");
    (head.lines().next().unwrap().to_owned(), body.to_owned())
}

/// Starts a node that outlasts the test. Returns it and its page's port once it has a curve.
fn node_with_page(folder: &Path) -> (Running, String) {
    let run = init(folder, 1, &["--rounds", "80000", "--slots-per-round", "64"]);
    let args = ["--run", text(&run), "--gradient-rate", "200", "--page", "127.0.0.1:0"];
    let running = node(&folder.join("a"), &args);
    let line = running.wait_for("watch it at http://127.0.0.1:");
    let port = line.trim_end_matches('/').rsplit(':').next().unwrap().to_owned();
    wait_until("the page has two points", || {
        let view = serde_json::from_str::<Value>(&get(&port, "/view.json", "localhost").1);
        view.is_ok_and(|view| view["points"][1].is_object())
    });
    (running, port)
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_node_shows_its_run_to_its_own_machine_only() {
    let folder = folder();
    let (running, port) = node_with_page(folder.path());
    let (status, body) = get(&port, "/view.json", "localhost");
    assert!(status.contains("200"), "{status}");
    let view: Value = serde_json::from_str(&body).unwrap();
    assert_eq!(view["rounds"], 80_000);
    assert_eq!(view["members"][0]["state"], "working", "{view}");
    assert!(view["points"][0]["eval/loss"].as_f64().unwrap() > 0.0, "{view}");
    let (_, metrics) = get(&port, "/metrics", &format!("node1.lan:{port}"));
    assert!(metrics.contains("rumormill_accuracy 0."), "{metrics}");
    // This one exists only while a member is left out. `metrics.rs` tests it.
    for name in offered("metrics").iter().filter(|name| *name != "rumormill_member_left_out") {
        assert!(metrics.contains(&format!("# TYPE {name} ")), "{name}: {metrics}");
    }
    for route in offered("routes") {
        assert!(get(&port, &route, "localhost").0.contains("200"), "{route}");
    }
    // A foreign site could point its own name to this machine.
    let (status, body) = get(&port, "/view.json", "evil.example");
    assert!(status.contains("403") && !body.contains("points"), "{status} {body}");
    assert!(get(&port, "/other", "localhost").0.contains("404"));
    running.signal("INT");
    assert_eq!(running.end().code, 0);
    let course = std::fs::read_to_string(folder.path().join("a/metrics.jsonl")).unwrap();
    let points: Vec<Value> =
        course.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    // The node measures at most once per second, except at its end.
    let seconds: Vec<f64> = points.iter().map(|point| number(&point["seconds"])).collect();
    assert!(
        seconds[..seconds.len() - 1].windows(2).all(|pair| pair[1] - pair[0] >= 1.0),
        "{course}"
    );
    let loss = |index: usize| points[index]["eval/loss"].as_f64().unwrap();
    usually(loss(points.len() - 1) < loss(0));
}

/// The page after a browser has run its script.
fn rendered(home: &Home, port: &str) -> String {
    let url = &format!("http://127.0.0.1:{port}/");
    let profile = folder();
    let mut command = home.command_of("chromium");
    command.args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run"]);
    command.args(["--disable-background-networking", "--disable-component-update"]);
    command.args(["--disable-sync", "--virtual-time-budget=3000", "--dump-dom", url]);
    command.arg(format!("--user-data-dir={}", text(profile.path())));
    // Chromium does not start as root otherwise.
    if Command::new("id").arg("-u").output().is_ok_and(|id| id.stdout == b"0\n") {
        command.arg("--no-sandbox");
    }
    run_command(&mut command).stdout
}

#[test]
#[ignore = "tools: needs Chromium"]
fn a_browser_marks_injected_faults_and_has_the_graphs_names() {
    let home = Home::new();
    std::fs::write(home.path("line.edges"), "a b\nb c\nc <i>d").unwrap();
    let line = "local --topology line.edges --faulty @<i>d:zero --data clean.csv --model softmax \
                --rounds 80000 --gradient-rate 5 --page 127.0.0.1:0";
    let running = Running::start(&mut home.command(line));
    let line = running.wait_for("watch it at http://127.0.0.1:");
    let page = rendered(&home, line.trim_end_matches('/').rsplit(':').next().unwrap());
    assert!(page.contains("&lt;i&gt;d</bdi><span class=\"fault\">fault: zero"), "{page}");
    assert_eq!(page.matches("stroke-dasharray=\"4 3\"").count(), 1, "{page}");
    assert!(page.contains(">b</text>") && page.contains("would cut it"), "{page}");
}

#[test]
#[ignore = "tools: needs Chromium"]
fn a_browser_draws_members_curves_and_classes() {
    let home = Home::empty();
    let (_running, port) = node_with_page(&home.path(""));
    let page = rendered(&home, &port);
    assert!(page.contains("softmax on digits"), "{page}");
    assert!(page.contains("<circle") && page.contains("<polyline"), "{page}");
    assert!(page.contains("<th>recall</th>") && page.contains(" %</td>"), "{page}");
    let place = |text| page.find(text).unwrap_or_else(|| panic!("{text}: {page}"));
    assert!(place("(this node)</td>") < place("<polyline"), "members come first: {page}");
}
