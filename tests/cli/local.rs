//! Tests `rumormill local`: graphs, data, models, aggregation rules, and its machine-readable output.

use serde_json::Value;

use crate::support::{
    Ended, Running, assert_learned, assert_real_bytes, clusters, csv, folder, gzip, libsvm,
    rumormill, run, shared, text, usually, write_idx_folder,
};

/// A short run of a small model that still passes every stage.
const SHORT: [&str; 4] = ["--model", "softmax", "--rounds", "16"];

/// Runs `local --json`, and checks everything that holds for all runs.
fn local(args: &[&str]) -> Value {
    let ended = run(&[&["local", "--json", "--timeout", "100"], args].concat());
    let result = identical(&ended);
    check_contract(&result);
    result
}

fn identical(ended: &Ended) -> Value {
    assert_eq!(ended.code, 0, "{ended:#?}");
    let result = ended.json();
    assert_eq!(result["agreement"]["identical"], true, "{result}");
    result
}

/// Keys of an object, in alphabetical order.
fn keys(value: &Value) -> Vec<&str> {
    let mut keys: Vec<&str> = value.as_object().expect("an object").keys().map(|k| &**k).collect();
    keys.sort_unstable();
    keys
}

fn is_hash(value: &Value) -> bool {
    value.as_str().is_some_and(|hash| {
        hash.len() == 64 && hash.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b))
    })
}

fn check_contract(result: &Value) {
    let nodes = result["nodes"].as_u64().expect("nodes is a whole number") as usize;
    assert_eq!(result["honest"], nodes);
    for whole in ["rounds", "probes"] {
        assert!(result[whole].as_u64().is_some_and(|n| n > 0), "{whole}: {result}");
    }
    for number in ["seconds", "idle_fraction"] {
        assert!(result[number].as_f64().is_some_and(|n| n >= 0.0), "{number}: {result}");
    }
    assert!(result["idle_fraction"].as_f64().unwrap() <= 1.0);
    let accuracy = |name: &str| result["accuracy"][name].as_f64().expect("a number");
    assert!(0.0 <= accuracy("min") && accuracy("max") <= 1.0);
    assert!(
        accuracy("min") <= accuracy("mean") + 1e-9 && accuracy("mean") <= accuracy("max") + 1e-9
    );
    assert!(result["loss"]["mean"].as_f64().is_some_and(|loss| loss >= 0.0));
    assert!(result["agreement"]["identical"].is_boolean());
    assert!(is_hash(&result["agreement"]["digest"]) && is_hash(&result["agreement"]["state_hash"]));
    assert_eq!(
        keys(&result["wire"]),
        [
            "application_bytes_per_gradient",
            "payload_bytes_per_gradient",
            "transport_bytes_per_gradient"
        ]
    );
    let lines = result["per_node"].as_array().expect("per_node is a list");
    assert_eq!(lines.len(), nodes);
    for (index, line) in lines.iter().enumerate() {
        assert_eq!(line["index"], index);
        assert!(line["peer_id"].as_str().is_some_and(|id| id.starts_with("12D3KooW")), "{line}");
        assert_eq!(line["faulty"], false);
        assert!(line["accuracy"].is_f64(), "{line}");
        assert_eq!(line["round"], result["rounds"]);
        assert_eq!(line["digest"], result["agreement"]["digest"]);
        for whole in ["probes", "bytes_in", "bytes_out"] {
            assert!(line[whole].is_u64(), "{whole}: {line}");
        }
    }
    let probes = lines.iter().map(|line| line["probes"].as_u64().unwrap()).sum::<u64>();
    assert_eq!(result["probes"], probes);
}

fn accuracy(result: &Value) -> f64 {
    result["accuracy"]["min"].as_f64().unwrap()
}

fn application_bytes(result: &Value) -> f64 {
    result["wire"]["application_bytes_per_gradient"].as_f64().unwrap()
}

#[test]
fn json_is_one_object_with_the_fields_of_the_contract() {
    let result = local(&[&SHORT[..], &["--nodes", "3"]].concat());
    let contract = [
        "accuracy",
        "agreement",
        "honest",
        "idle_fraction",
        "loss",
        "nodes",
        "per_node",
        "probes",
        "rounds",
        "seconds",
        "wire",
    ];
    // More keys are allowed, but none of these may be missing.
    assert!(contract.iter().all(|key| keys(&result).contains(key)), "{:?}", keys(&result));
    for (object, fields) in [
        ("accuracy", &["max", "mean", "min"][..]),
        ("loss", &["before", "mean"]),
        ("agreement", &["digest", "identical", "state_hash"]),
    ] {
        assert_eq!(keys(&result[object]), fields);
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn just_one_byte_is_a_run_of_probes() {
    let result = local(&[&SHORT[..], &["--algorithm", "justonebyte", "--nodes", "4"]].concat());
    assert_eq!(result["algorithm"], "justonebyte");
    assert_real_bytes(&result);
    let lines = result["per_node"].as_array().unwrap();
    assert!(lines.iter().all(|line| line["gradient"] == "probe"), "{result}");
}

/// The run of the README: 8 nodes on a ring with the built-in digits. Chance is 0.1.
#[test]
#[ignore = "processes: takes long"]
fn default_settings_send_one_byte_a_gradient_in_at_most_two_and_learn_the_digits() {
    let result = local(&["--rounds", "200"]);
    assert_eq!(result["nodes"], 8);
    assert_real_bytes(&result);
    usually(application_bytes(&result) <= 2.0);
    assert_learned(&result);
    usually(accuracy(&result) > 0.85);
}

#[test]
fn without_json_stdout_is_a_table_with_one_verdict_line() {
    let ended = run(&[&["local", "--nodes", "3"], &SHORT[..]].concat());
    assert_eq!(ended.code, 0, "{ended:#?}");
    let lines: Vec<&str> = ended.stdout.lines().collect();
    for word in ["gradient", "accuracy", "loss", "records", "bytes in", "bytes out", "model"] {
        assert!(lines[0].contains(word), "{word}: {}", ended.stdout);
    }
    let digest = |line: &str| line.split_whitespace().last().unwrap().to_owned();
    assert!(lines[1..4].iter().all(|line| digest(line) == digest(lines[1])), "{}", ended.stdout);
    let verdicts: Vec<_> = lines.iter().filter(|line| line.contains("IDENTICAL")).collect();
    assert_eq!(verdicts.len(), 1, "{}", ended.stdout);
    assert!(verdicts[0].starts_with("IDENTICAL: all 3 honest nodes"), "{}", verdicts[0]);
    assert!(verdicts[0].contains("MB were sent per node"), "{}", verdicts[0]);
}

#[test]
#[ignore = "processes: takes long"]
fn every_family_ends_identical() {
    for (family, nodes) in
        [("complete", "5"), ("ring", "5"), ("line", "4"), ("star", "5"), ("grid", "6")]
    {
        let result = local(&[&SHORT[..], &["--family", family, "--nodes", nodes]].concat());
        assert_eq!(result["nodes"].to_string(), nodes, "{family}");
        assert_real_bytes(&result);
    }
}

#[test]
fn smoke_one_node_runs_alone_and_sends_nothing() {
    let result = local(&[&SHORT[..], &["--nodes", "1"]].concat());
    assert_eq!(result["wire"]["application_bytes_per_gradient"], Value::Null);
    assert_eq!(result["per_node"][0]["bytes_out"], 0);
    assert_learned(&result);
    usually(accuracy(&result) > 0.2);
}

#[test]
#[ignore = "processes: takes long"]
fn two_and_three_nodes_of_every_family_end_identical() {
    for nodes in ["2", "3"] {
        for family in ["complete", "ring", "star"] {
            let result = local(&[&SHORT[..], &["--family", family, "--nodes", nodes]].concat());
            assert_eq!(result["nodes"].to_string(), nodes, "{family}");
        }
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn graphs_come_from_petgraph_json_and_edge_lists() {
    let folder = folder();
    let json = folder.path().join("graph.json");
    let edges = r#"{"nodes": ["a", "b", "c", "d"], "node_holes": [], "edge_property": "undirected",
        "edges": [[0, 1, null], [1, 2, null], [2, 3, null], [3, 0, null]]}"#;
    std::fs::write(&json, edges).unwrap();
    let list = folder.path().join("graph.edges");
    std::fs::write(&list, "# a triangle and a tail\n0 1\n1 2\n2 0\n2 3\n").unwrap();
    for file in [&json, &list] {
        let result = local(&[&SHORT[..], &["--topology", text(file)]].concat());
        assert_eq!(result["nodes"], 4, "{}", file.display());
        let agreed = local(&[&SHORT[..], &["--topology", text(file), "--nodes", "4"]].concat());
        assert_eq!(agreed["nodes"], 4, "{}", file.display());
    }
}

/// Each end of a link reports it once. So the number of reports that name a node is its degree.
#[test]
#[ignore = "processes: takes long"]
fn nodes_talk_to_their_neighbors_in_the_graph_only() {
    let degrees: [(&str, [usize; 5]); 3] =
        [("star", [4, 1, 1, 1, 1]), ("line", [1, 2, 2, 2, 1]), ("complete", [4; 5])];
    for (family, expected) in degrees {
        let args = ["local", "--json", "--log", "debug", "--nodes", "5", "--family", family];
        let ended = run(&[&args[..], &SHORT[..]].concat());
        let result = identical(&ended);
        let found: Vec<usize> = (0..5)
            .map(|index| {
                let peer = result["per_node"][index]["peer_id"].as_str().unwrap();
                let said = format!(" connected peer={peer}");
                ended.stderr.lines().filter(|line| line.contains(&said)).count()
            })
            .collect();
        assert_eq!(found, expected, "{family}");
    }
}

#[test]
#[ignore = "processes: takes long"]
fn smoke_private_shards_end_identical() {
    for shards in ["public", "iid", "dirichlet:1"] {
        let args = ["--nodes", "4", "--model", "softmax", "--rounds", "48", "--shards", shards];
        let result = local(&args);
        assert_learned(&result);
        usually(accuracy(&result) > 0.3);
    }
}

#[test]
#[ignore = "sweeps: a long sweep"]
fn sweep_of_every_aggregation_rule_ends_identical() {
    for rule in rumormill::aggregation::Rule::all().map(rumormill::aggregation::Rule::name) {
        let args = ["--nodes", "5", "--model", "softmax", "--rounds", "48", "--selection", rule];
        assert_learned(&local(&args));
    }
}

#[test]
fn quic_carries_a_run() {
    let result = local(&[&SHORT[..], &["--nodes", "4", "--quic"]].concat());
    assert_real_bytes(&result);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn child_processes_end_identical_over_tcp_and_quic() {
    for quic in [&[][..], &["--quic"]] {
        let args = ["--nodes", "3", "--processes"];
        let result = local(&[&SHORT[..], &args, quic].concat());
        assert_eq!(result["nodes"], 3);
        assert_real_bytes(&result);
    }
}

#[test]
#[ignore = "processes: takes long"]
fn csv_and_libsvm_tables_are_learned_by_their_suffix_or_by_format() {
    let folder = folder();
    let rows = clusters(400, 0);
    let write = |name: &str, bytes: &[u8]| {
        let path = folder.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        text(&path).to_owned()
    };
    let plain = csv(&rows);
    let headless = plain.split_once('\n').unwrap().1;
    for (data, extra) in [
        (write("a.csv", plain.as_bytes()), &[][..]),
        (write("headless.csv", headless.as_bytes()), &[]),
        (write("a.csv.gz", &gzip(plain.as_bytes())), &[]),
        (write("a.libsvm", libsvm(&rows).as_bytes()), &[]),
        (write("csv.data", plain.as_bytes()), &["--format", "csv"]),
        (write("svm.csv", libsvm(&rows).as_bytes()), &["--format", "libsvm"]),
    ] {
        for model in ["logistic", "softmax", "mlp:4"] {
            let args = ["--nodes", "2", "--rounds", "256", "--model", model, "--data", &data];
            let result = local(&[&args[..], extra].concat());
            assert_learned(&result);
            usually(accuracy(&result) > 0.8);
        }
    }
}

#[test]
fn idx_folders_are_learned_packed_or_not() {
    for gz in [false, true] {
        let folder = folder();
        write_idx_folder(folder.path(), gz);
        let data = text(folder.path());
        let args = ["--nodes", "2", "--rounds", "64", "--model", "softmax", "--data", data];
        let result = local(&args);
        assert_learned(&result);
        usually(accuracy(&result) > 0.6);
    }
}

/// The held-out rows contradict the training rows and outnumber them four to one. A node that trained on them would
/// reach a high score.
#[test]
#[ignore = "processes: depends on the clock"]
fn held_out_rows_are_not_trained_on() {
    let folder = folder();
    let (train, test) = (folder.path().join("train.csv"), folder.path().join("test.csv"));
    std::fs::write(&train, csv(&clusters(200, 0))).unwrap();
    let opposite: Vec<_> = clusters(800, 200).iter().map(|&(x, kind)| (x, !kind)).collect();
    std::fs::write(&test, csv(&opposite)).unwrap();
    let args = ["--data", text(&train), "--test", text(&test)];
    let local = ["local", "--json", "--nodes", "2", "--model", "logistic", "--rounds", "24"];
    let ended = run(&[&local[..], &args].concat());
    let result = ended.json();
    assert!(ended.code == 6 && result["failure"]["kind"] == "worse-than-base", "{ended:#?}");
    assert!(result["accuracy"]["max"].as_f64().unwrap() < 0.2, "{result}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn the_same_seed_makes_the_same_run_and_another_seed_another_base_model() {
    let folder = folder();
    let init = |name: &str, seed: &str| {
        let path = folder.path().join(name);
        let ended = run(&["init", "--out", text(&path), "--model", "mlp:8", "--seed", seed]);
        assert_eq!((ended.code, &*ended.stdout), (0, ""), "{ended:#?}");
        std::fs::read_to_string(path).unwrap()
    };
    let line = |text: &str, key: &str| {
        text.lines()
            .find(|line| line.starts_with(key))
            .unwrap_or_else(|| panic!("{key}"))
            .to_owned()
    };
    let (first, again, other) = (init("a", "7"), init("b", "7"), init("c", "8"));
    // The training is the same, but the run is a different one, because it has its own key.
    let training = |text: &str| -> String {
        let is_of_key =
            |line: &str| line.starts_with("key = ") || line.starts_with("invitation = ");
        text.lines().filter(|line| !is_of_key(line)).collect::<Vec<_>>().join("\n")
    };
    assert_eq!(training(&first), training(&again));
    assert_ne!(line(&first, "key"), line(&again, "key"));
    assert_eq!(line(&first, "data_hash"), line(&other, "data_hash"));
    assert_ne!(line(&first, "base_hash"), line(&other, "base_hash"));
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn the_run_file_has_what_flags_and_defaults_say() {
    let folder = folder();
    let path = folder.path().join("run.toml");
    for (flags, line) in [
        (&[][..], "decay_from_permille = 700"),
        (&["--decay-from", "0"], "decay_from_permille = 0"),
        (&["--decay-from", "12.5"], "decay_from_permille = 125"),
        (&["--members", "2"], "selection = \"nna\""),
        (&["--members", "2"], "redundancy = 3"),
        (&["--members", "4", "--shards", "iid"], "selection = \"nna\""),
        (&["--members", "4", "--shards", "dirichlet:1"], "selection = \"stack\""),
        (&["--members", "4", "--selection", "mean"], "selection = \"mean\""),
    ] {
        let common = ["init", "--force", "--out", text(&path), "--model", "softmax"];
        let ended = run(&[&common[..], flags].concat());
        assert_eq!(ended.code, 0, "{ended:#?}");
        let written = std::fs::read_to_string(&path).unwrap();
        assert!(written.lines().any(|found| found == line), "{line}: {written}");
    }
}

/// Trains for two heights on the real images. The test does not check the accuracy that the README states.
#[test]
#[ignore = "data: needs the reference data"]
fn mnist_is_read_and_learned() {
    let mnist = shared("data/mnist");
    let args = ["--data", text(&mnist), "--model", "mlp:32", "--nodes", "4", "--rounds", "64"];
    let result = local(&args);
    assert_learned(&result);
    usually(accuracy(&result) > 0.4);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_line_of_progress_is_shown_and_an_interrupted_run_reports_what_it_has() {
    let args = ["local", "--json", "--nodes", "3", "--rounds", "100000", "--model", "softmax"];
    let running = Running::start(rumormill().args(args));
    running.wait_for("round ");
    running.wait_for("of 100000");
    running.signal("INT");
    let ended = running.end();
    assert_eq!(ended.code, 5, "it was stopped: {ended:#?}");
    let result = ended.json();
    assert_eq!(result["agreement"]["identical"], false);
    assert!(result["probes"].as_u64().unwrap() > 0);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_run_of_spsa_says_that_its_links_are_the_limit() {
    let home = crate::support::Home::new();
    let edges = ["a b", "b c", "c d", "d a"].map(|ends| format!("{ends} {{'latency_ms': 200}}\n"));
    std::fs::write(home.path("far.edges"), edges.concat()).unwrap();
    let line = "local --method spsa --no-page --data clean.csv --model softmax --rounds 8 --topology far.edges";
    let said = home.run(line, 0).stderr;
    assert!(said.contains("the links are the limit"), "{said}");
}
