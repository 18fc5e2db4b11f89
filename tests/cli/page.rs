//! Tests the page about a running node, over HTTP and in a browser, and the file with its metrics history.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use serde_json::Value;

use crate::compatibility::released::offered;
use crate::network::daemon::{certified, init, node};
use crate::support::{Running, folder, number, skip, text};

/// Sends a request to the page. Returns the status line and the body.
fn get(port: &str, path: &str, host: &str) -> (String, String) {
    let mut stream = TcpStream::connect(format!("127.0.0.1:{port}")).expect("the page is there");
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").expect("an answer");
    (head.lines().next().unwrap().to_owned(), body.to_owned())
}

/// The port in the line that says where the page is.
fn port_of(running: &Running) -> String {
    let line = running.wait_for("watch it at http://127.0.0.1:");
    line.trim_end_matches('/').rsplit(':').next().unwrap().to_owned()
}

#[test]
fn a_node_shows_its_run_to_its_own_machine_only() {
    let folder = folder();
    let args = ["--rounds", "8000", "--slots-per-round", "64"];
    let run = init(folder.path(), 1, &args);
    let directory = folder.path().join("a");
    let args = ["--run", text(&run), "--gradient-rate", "200", "--page", "127.0.0.1:0"];
    let running = node(&directory, &args);
    let port = port_of(&running);
    running.wait_for(&certified(20));
    let (status, body) = get(&port, "/view.json", "localhost");
    assert!(status.contains("200"), "{status}");
    let view: Value = serde_json::from_str(&body).unwrap();
    assert_eq!(view["rounds"], 8000);
    assert_eq!(view["members"][0]["state"], "working", "{view}");
    assert!(view["points"][0]["eval/loss"].as_f64().unwrap() > 0.0, "{view}");
    let (_, metrics) = get(&port, "/metrics", &format!("node1.lan:{port}"));
    assert!(metrics.contains("rumormill_accuracy 0."), "{metrics}");
    for name in offered("metrics") {
        assert!(metrics.contains(&format!("# TYPE {name} ")), "{name}: {metrics}");
    }
    for route in offered("routes") {
        assert!(get(&port, &route, "localhost").0.contains("200"), "{route}");
    }
    // A foreign site could point its own name to this machine.
    let (status, body) = get(&port, "/view.json", "evil.example");
    assert!(status.contains("403") && !body.contains("points"), "{status} {body}");
    assert!(get(&port, "/other", "localhost").0.contains("404"));
    in_browser(&format!("http://127.0.0.1:{port}/"));
    running.signal("INT");
    assert_eq!(running.end().code, 0);
    let course = std::fs::read_to_string(directory.join("metrics.jsonl")).unwrap();
    let points: Vec<Value> =
        course.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    // The node measures at most once per second, except at its end.
    let seconds: Vec<f64> = points.iter().map(|point| number(&point["seconds"])).collect();
    assert!(
        seconds[..seconds.len() - 1].windows(2).all(|pair| pair[1] - pair[0] >= 1.0),
        "{course}"
    );
    let loss = |index: usize| points[index]["eval/loss"].as_f64().unwrap();
    assert!(points.len() > 1 && loss(points.len() - 1) < loss(0), "{course}");
}

/// Opens the page in Chromium, if this machine has it.
fn in_browser(url: &str) {
    let profile = folder();
    let mut command = Command::new("chromium");
    command.args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run"]);
    command.args(["--disable-background-networking", "--disable-component-update"]);
    command.args(["--disable-sync", "--virtual-time-budget=3000", "--dump-dom", url]);
    command.arg(format!("--user-data-dir={}", text(profile.path())));
    // Chromium does not start as root otherwise.
    if Command::new("id").arg("-u").output().is_ok_and(|id| id.stdout == b"0\n") {
        command.arg("--no-sandbox");
    }
    let Ok(output) = command.output() else {
        skip("the package chromium");
        return;
    };
    let page = String::from_utf8_lossy(&output.stdout);
    assert!(page.contains("softmax on digits"), "{page}");
    assert!(page.contains("<circle") && page.contains("<polyline"), "{page}");
    assert!(page.contains("<th>recall</th>") && page.contains(" %</td>"), "{page}");
    let place = |text| page.find(text).unwrap_or_else(|| panic!("{text}: {page}"));
    assert!(place("(this node)</td>") < place("<polyline"), "members come first: {page}");
}
