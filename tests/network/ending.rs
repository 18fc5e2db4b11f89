//! The end of a run of SPSA: who has missed it, who has hardly counted, and a second start of its file.

use crate::network::daemon::{address, all_identical, certified, init, node};
use crate::support::{Home, Running, clusters, csv, folder, run, text};

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_site_that_is_away_is_named_to_all_and_gets_the_model_from_a_node_that_stays() {
    let folder = folder();
    let flags = "--method spsa --shards iid --rounds 400 --probes 32";
    let run_file = init(folder.path(), 4, &Vec::from_iter(flags.split(' ')));
    let begin = |names: &[&str], more: &[&str]| {
        let one = |name: &str, peer: &[&str]| {
            let args = [&["--run", text(&run_file), "--member-name", name], more, peer].concat();
            node(&folder.path().join(name), &args)
        };
        let mut nodes = vec![one(names[0], &[])];
        let peer = address(&nodes[0]);
        nodes.extend(names[1..].iter().map(|name| one(name, &["--peer", &peer])));
        nodes
    };
    let stop = |nodes: Vec<Running>| {
        nodes.iter().for_each(|node| node.signal("INT"));
        Vec::from_iter(nodes.into_iter().map(Running::end))
    };
    let all = begin(&["a", "b", "c", "d"], &["--gradient-rate", "2"]);
    all[3].wait_for(&certified(0));
    stop(all);

    let three = begin(&["a", "b", "c"], &["--stay"]);
    three.iter().for_each(|node| drop(node.wait_for("the run is finished")));
    for ended in stop(three) {
        let named = &ended.json()["hardly_counted"];
        let is_away = |member: &serde_json::Value| member["name"] == "d";
        assert!(named.as_array().is_some_and(|all| all.iter().any(is_away)), "{ended:#?}");
        assert!(ended.stderr.contains("the rows of d have hardly counted"), "{ended:#?}");
        // It also names a member that was stopped before it had told of its end.
        let hint = " may lack the final model; `rumormill node --stay --data-dir";
        let lacking = ended.stderr.lines().find_map(|line| Some(line.split_once(hint)?.0));
        let is_named = lacking.is_some_and(|all| all.split(", ").any(|name| name == "d"));
        assert!(is_named, "{ended:#?}");
    }

    let pair = begin(&["a", "d"], &["--stay"]);
    pair[1].wait_for("the run is finished");
    pair.iter().for_each(|node| node.signal("INT"));
    all_identical(pair);
    let verified = run(&["verify", text(&folder.path().join("d"))]);
    assert_eq!(verified.code, 0, "{verified:#?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_run_file_that_has_started_with_other_nodes_says_at_once_what_to_do() {
    let folder = folder();
    let run_file = init(folder.path(), 1, &["--method", "spsa", "--rounds", "8"]);
    let args = ["--run", text(&run_file)];
    let first = node(&folder.path().join("a"), &args).end();
    assert!(first.code == 0 && !first.stderr.contains("has started before"), "{first:#?}");
    let told = node(&folder.path().join("b"), &args).wait_for("has started before");
    assert!(told.contains("run.start") && told.contains("init --force"), "{told}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_class_that_is_never_predicted_is_named() {
    let home = Home::empty();
    // The rows of a third class look like all others.
    let rows = csv(&clusters(2000, 0));
    let relabel = |(row, line): (usize, &str)| match line.rsplit_once(',') {
        Some((cells, _)) if row % 23 == 1 => format!("{cells},third\n"),
        _ => format!("{line}\n"),
    };
    let rows: String = rows.lines().enumerate().map(relabel).collect();
    std::fs::write(home.path("rows.csv"), rows).unwrap();
    let flags = "local --nodes 1 --data rows.csv --model softmax --rounds 400 --json";
    let ended = home.run(flags, 0);
    assert_eq!(ended.json()["per_node"][0]["never_predicted"], serde_json::json!(["third"]));
    assert!(ended.stderr.contains("never predicts the class \"third\""), "{ended:#?}");
}
