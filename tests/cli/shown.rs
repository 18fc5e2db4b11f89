//! What a run shows is true, and stays text.

use serde_json::Value;

use crate::network::daemon::address;
use crate::support::{Ended, Home, Running, number};

const FLAGS: &str = "--no-mdns --no-page --listen 127.0.0.1:0 --timeout 110";

#[test]
#[ignore = "processes: depends on the clock"]
fn with_one_step_per_round_members_have_their_rounds_as_steps() {
    for method in ["spsa", "subspace --local-steps 1"] {
        let home = Home::new();
        home.run(
            &format!(
                "init --members 2 --data clean.csv --model softmax --rounds 16 --method {method}"
            ),
            0,
        );
        let start =
            |more: &str| Running::start(&mut home.command(&format!("node {FLAGS} --json {more}")));
        let first = start("--data-dir a");
        let second = start(&format!("--data-dir b --peer {}", address(&first)));
        let given = |ended: Ended| {
            let all = ended.json()["members"].as_array().unwrap().clone();
            let cells = |own: &Value| (number(&own["steps"]), number(&own["share"]));
            Vec::from_iter(all.iter().map(cells))
        };
        let [first, second] = [first.end(), second.end()].map(given);
        let [steps, shares] = [first[0].0 + first[1].0, first[0].1 + first[1].1];
        assert!(
            (16.0..=32.0).contains(&steps) && (shares - 1.0).abs() < 1e-3,
            "{method}: {first:?}"
        );
        assert_eq!(first, second);
        assert_eq!(given(start("--data-dir a").end()), first, "after a restart");
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn the_name_of_a_file_controls_no_terminal_also_at_a_friend() {
    let (home, friend, name) = (Home::new(), Home::empty(), "\x1b[31m\rrows.csv");
    std::fs::rename(home.path("clean.csv"), home.path(name)).unwrap();
    let run = format!("--data {name} --model softmax --rounds 16");
    let mut all = vec![home.run(&format!("local --nodes 1 --no-page {run}"), 0)];
    let share = Running::start(&mut home.command(&format!("share {FLAGS} --with-data {run}")));
    let line = share.first_line();
    all.push(friend.run(&format!("join {} {FLAGS}", line.rsplit(' ').next().unwrap()), 0));
    share.signal("INT");
    all.push(share.end());
    for home in [&home, &friend] {
        all.extend(["models", "eval", "list", "status", "export"].map(|line| home.run(line, 0)));
    }
    let shown = String::from_iter(all.into_iter().map(|ended| ended.stdout + &ended.stderr));
    let raw = Vec::from_iter(shown.split('\n').filter(|line| line.contains(['\x1b', '\r'])));
    assert!(raw.is_empty() && shown.contains("rows.csv"), "{raw:?}");
}

#[test]
fn a_new_run_has_no_line_break_in_its_name_and_a_stored_one_still_opens() {
    let home = Home::new();
    let init = "init --members 1 --rounds 8 --data clean.csv --model softmax";
    assert!(home.run(&format!("{init} --name a\nforged"), 2).stderr.contains("--name"));
    home.run(init, 0);
    let text = std::fs::read_to_string(home.path("run.toml")).unwrap();
    let text = text.replace("name = \"rumormill\"", "name = \"a\\nforged\"");
    let text = text.replace("data = \"clean.csv\"", "data = \"b\\nforged\"");
    std::fs::write(home.path("run.toml"), text).unwrap();
    let node = format!("node {FLAGS}");
    let all = [&node, "list", "models", "export", "eval"].map(|line| home.run(line, 0));
    let shown: String = all.into_iter().map(|ended| ended.stdout + &ended.stderr).collect();
    assert!(shown.contains("b forged") && !shown.contains("\nforged"), "{shown}");
}
