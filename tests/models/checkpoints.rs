//! Tests `checkpoint`, `export`, `eval`, `verify` and `node --catch-up`, also with damaged or foreign files.

use std::fs;
use std::path::{Path, PathBuf};

use crate::network::daemon::{
    LONG, PACED, STAYING, address, all_finish_identical, all_identical, certified, init, node,
};
use crate::support::{Ended, clusters, csv, folder, python, run, text, usually};

/// Runs two nodes in folders `a` and `b` to the end, with softmax on the digits. Returns the last line of the first.
fn finished(folder: &Path, args: &[&str]) -> serde_json::Value {
    let file = init(folder, 2, args);
    let run = ["--run", text(&file)];
    let first = node(&folder.join("a"), &run);
    let peer = address(&first);
    let second = node(&folder.join("b"), &[&run[..], &["--peer", &peer]].concat());
    all_identical(vec![first, second]).swap_remove(0)
}

const SHORT: [&str; 6] = ["--rounds", "32", "--slots-per-round", "64", "--rounds-per-height", "4"];

fn verify(directory: &Path) -> Ended {
    run(&["verify", text(directory), "--json"])
}

fn checkpoint_of(directory: &Path) -> PathBuf {
    directory.join("checkpoint.safetensors")
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_finished_run_verifies_evaluates_and_exports_as_its_nodes_ended() {
    let folder = folder();
    let line = finished(folder.path(), &SHORT);
    let directory = folder.path().join("a");
    let verified = verify(&directory);
    assert_eq!(verified.code, 0, "{verified:#?}");
    let verified = verified.json();
    assert_eq!(verified["state_hash"], line["state_hash"]);
    assert_eq!(verified["chain"], line["digest"]);
    assert_eq!(verified["decisions_checked"], true);
    assert_eq!((&verified["certified"], &verified["checkpoint_height"]), (&8.into(), &8.into()));
    let said = run(&["verify", text(&directory)]);
    assert!(said.stdout.contains("VERIFIED"), "{said:#?}");

    let evaluated = run(&["eval", "--data-dir", text(&directory), "--json"]).json();
    assert_eq!(evaluated["accuracy"], line["accuracy"]);
    assert_eq!(evaluated["state_hash"], line["state_hash"]);

    // The digits are built in and have their own held-out rows, so a data file is refused.
    let other = folder.path().join("other.csv");
    fs::write(&other, "1,2,first\n3,4,second\n").unwrap();
    let refused = run(&["eval", "--data-dir", text(&directory), "--data", text(&other)]);
    assert_eq!((refused.code, &*refused.stdout), (1, ""), "{refused:#?}");
    assert!(refused.stderr.contains("held-out rows of its own"), "{refused:#?}");

    let out = folder.path().join("weights.safetensors");
    let ended = run(&["export", "--data-dir", text(&directory), "--out", text(&out)]);
    assert_eq!(ended.code, 0, "{ended:#?}");
    let bytes = fs::read(&out).unwrap();
    let weights = safetensors::SafeTensors::deserialize(&bytes).unwrap();
    let len: usize = weights.iter().map(|(_, view)| view.data().len()).sum();
    assert_eq!(len, 4 * 2_570, "softmax on 256 pixels and 10 classes, f32");

    // A checkpoint made from the log alone must equal the one that the node wrote.
    let rebuilt = folder.path().join("made.safetensors");
    fs::remove_file(checkpoint_of(&directory)).unwrap();
    let ended =
        run(&["checkpoint", "--data-dir", text(&directory), "--out", text(&rebuilt), "--json"]);
    assert_eq!((ended.code, &ended.json()["height"]), (0, &8.into()));
    let of_file =
        ["eval", "--data-dir", text(&directory), "--checkpoint", text(&rebuilt), "--json"];
    assert_eq!(run(&of_file).json()["state_hash"], line["state_hash"]);
}

#[test]
#[ignore = "processes: takes long"]
fn damage_and_foreign_files_are_named_with_their_place_and_both_values() {
    let folder = folder();
    finished(folder.path(), &SHORT);
    let directory = folder.path().join("a");
    let log = directory.join("ledger.log");
    let whole = fs::read(&log).unwrap();
    let damaged = |offset: usize| {
        let mut bytes = whole.clone();
        bytes[offset] ^= 1;
        fs::write(&log, bytes).unwrap();
        let ended = verify(&directory);
        assert_eq!(ended.code, 1, "byte {offset}: {ended:#?}");
        ended.stderr
    };
    let middle = damaged(whole.len() / 2);
    assert!(middle.contains("ledger.log") && middle.contains("at byte"), "{middle}");
    let of_run = damaged(20);
    assert!(of_run.contains("belongs to run"), "{of_run}");
    assert!(damaged(3).contains("not a ledger log"));
    // An entry that a crash cut short is ignored.
    fs::write(&log, &whole[..whole.len() - 5]).unwrap();
    let kept = checkpoint_of(&directory);
    let checkpoint = fs::read(&kept).unwrap();
    fs::remove_file(&kept).unwrap();
    let cut = verify(&directory);
    assert_eq!(cut.code, 0, "{cut:#?}");
    assert!(cut.json()["unfinished_bytes"].as_u64() > Some(0), "{cut:#?}");
    fs::write(&log, &whole).unwrap();

    let mut bytes = checkpoint;
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    fs::write(&kept, &bytes).unwrap();
    let said = verify(&directory).stderr;
    assert!(said.contains("checkpoint.safetensors") && said.contains("has hash"), "{said}");
    let said = run(&["eval", "--data-dir", text(&directory), "--checkpoint", text(&kept)]).stderr;
    assert!(said.contains("damaged"), "{said}");

    let other = folder.path().join("other");
    fs::create_dir(&other).unwrap();
    finished(&other, &[&SHORT[..], &["--seed", "2"]].concat());
    fs::copy(checkpoint_of(&other.join("a")), &kept).unwrap();
    let said = verify(&directory).stderr;
    assert!(said.contains("it is of run"), "{said}");
    let nowhere = run(&["verify", text(&folder.path().join("nowhere"))]);
    assert!(nowhere.stderr.contains("no data directory"), "{nowhere:#?}");
}

#[test]
#[ignore = "processes: takes long"]
fn a_running_node_writes_a_checkpoint_and_goes_on_from_it_after_a_kill() {
    let folder = folder();
    let file = init(folder.path(), 3, &LONG);
    let run_args = [&["--run", text(&file)], &STAYING[..]].concat();
    let first = node(&folder.path().join("a"), &run_args);
    let peer = address(&first);
    let follow = [&run_args[..], &["--peer", &peer]].concat();
    let second = node(&folder.path().join("b"), &follow);
    let directory = folder.path().join("killed");
    let killed = node(&directory, &follow);
    killed.wait_for(&certified(6));
    let written = run(&["checkpoint", "--data-dir", text(&directory), "--json"]);
    assert_eq!(written.code, 0, "{written:#?}");
    assert!(written.json()["height"].as_u64() >= Some(6), "{written:#?}");
    killed.signal("KILL");
    killed.end();
    let killed = node(&directory, &follow);
    let said = killed.wait_for("resumed from the log");
    assert!(said.contains("model_from=\"checkpoint\""), "{said}");
    all_finish_identical(vec![first, second, killed]);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_damaged_checkpoint_is_said_and_costs_nothing_but_time() {
    let folder = folder();
    let line = finished(folder.path(), &SHORT);
    let directory = folder.path().join("a");
    fs::write(checkpoint_of(&directory), b"no checkpoint").unwrap();
    let file = folder.path().join("run.toml");
    let again = node(&directory, &["--run", text(&file)]);
    let ended = again.end();
    assert!(ended.stderr.contains("replayed without it"), "{}", ended.stderr);
    assert_eq!(ended.json()["state_hash"], line["state_hash"]);
}

/// Part of the message of a node that begins with the voters' model.
const BEGINS: &str = "fetched the run's newest model";

/// Runs a late node in folder `name`, which fetches from `peers`, and waits for its end.
fn late(folder: &Path, name: &str, peers: &[String], source: &str) -> Ended {
    let file = folder.join("run.toml");
    let mut args = vec!["--run", text(&file), "--catch-up", source];
    peers.iter().for_each(|peer| args.extend(["--peer", peer]));
    node(&folder.join(name), &args).end()
}

#[test]
#[ignore = "processes: takes long"]
fn a_late_node_takes_the_model_that_members_have_signed_and_no_other() {
    let folder = folder();
    let rounds = ["--rounds", "80", "--slots-per-round", "64", "--rounds-per-height", "4"];
    let file = init(folder.path(), 2, &rounds);
    // A height must take longer than writing a model. Otherwise nobody signs it.
    let run = ["--run", text(&file), "--stay", "--gradient-rate", "50"];
    let first = node(&folder.path().join("a"), &run);
    let peer = address(&first);
    let second = node(&folder.path().join("b"), &[&run[..], &["--peer", &peer]].concat());
    let peers = [peer, address(&second)];
    for node in [&first, &second] {
        node.wait_for("the run is finished");
    }
    let model = |name: &str| folder.path().join(name).join("model-16.safetensors");
    crate::support::wait_until("both wrote the model after 16 heights", || {
        model("a").exists() && model("b").exists()
    });

    let fetched = late(folder.path(), "fetched", &peers, "checkpoint");
    assert!(fetched.stderr.contains(BEGINS), "{}", fetched.stderr);
    let began = verify(&folder.path().join("fetched")).json();
    assert_eq!((&began["from_height"], &began["certified"]), (&16.into(), &20.into()), "{began}");
    let replayed = late(folder.path(), "replayed", &peers, "history");
    assert!(!replayed.stderr.contains(BEGINS), "{}", replayed.stderr);

    // A node that serves a damaged model is detected, and another node is asked.
    let mut bytes = fs::read(model("a")).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(model("a"), bytes).unwrap();
    let warned = late(folder.path(), "warned", &peers, "checkpoint");
    assert!(warned.stderr.contains(BEGINS), "{}", warned.stderr);
    // Now no node has the model.
    fs::remove_file(model("a")).unwrap();
    fs::remove_file(model("b")).unwrap();
    let without = late(folder.path(), "without", &peers, "checkpoint");
    assert!(!without.stderr.contains(BEGINS), "{}", without.stderr);

    for node in [&first, &second] {
        node.signal("INT");
    }
    let line = first.end().json();
    for ended in [fetched, replayed, warned, without] {
        assert_eq!(ended.code, 0, "{ended:#?}");
        let result = ended.json();
        assert_eq!(
            (&result["state_hash"], &result["digest"]),
            (&line["state_hash"], &line["digest"])
        );
    }
}

/// The older history of the log was dropped. Selection over a window and audits need data from before its start.
#[test]
#[ignore = "processes: takes long"]
fn a_node_that_drops_old_history_resumes_verifies_and_says_what_it_lacks() {
    let folder = folder();
    let settings =
        ["--selection", "stack", "--redundancy", "3", "--audits", "60", "--rounds", "320"];
    let rounds = ["--slots-per-round", "64", "--rounds-per-height", "2", "--window", "9"];
    let file = init(folder.path(), 4, &[&settings[..], &rounds].concat());
    let run_file = ["--run", text(&file)];
    let paced = [&run_file[..], &PACED].concat();
    let first = node(&folder.path().join("a"), &[&paced[..], &["--stay"]].concat());
    let peer = address(&first);
    let follow = [&paced[..], &["--peer", &peer]].concat();
    let others = ["b", "c"].map(|name| node(&folder.path().join(name), &follow));
    let short = folder.path().join("short");
    let retaining = [&follow[..], &["--retain-heights", "16"]].concat();
    let killed = node(&short, &retaining);
    killed.wait_for("the history before this height was dropped height=16");
    killed.wait_for(&certified(37));
    killed.signal("KILL");
    killed.end();
    let resumed = node(&short, &retaining);
    resumed.wait_for("resumed from the log");
    let mut lines = all_identical(others.into_iter().chain([resumed]).collect());
    let line = lines.pop().unwrap();

    let verified = verify(&short);
    assert_eq!(verified.code, 0, "{verified:#?}");
    let verified = verified.json();
    assert_eq!(
        (&verified["state_hash"], &verified["chain"]),
        (&line["state_hash"], &line["digest"])
    );
    let first_height = verified["from_height"].as_u64().unwrap();
    assert!(first_height >= 64 && first_height.is_multiple_of(16), "{verified}");
    assert!(
        fs::metadata(short.join("ledger.log")).unwrap().len()
            < fs::metadata(folder.path().join("b/ledger.log")).unwrap().len() * 2 / 3
    );

    // A new node cannot get the beginning of the history from this node. It begins with the voters' model.
    let serving = node(&short, &[&run_file[..], &["--stay"]].concat());
    let short_peer = address(&serving);
    let only = [&run_file[..], &["--peer", &short_peer, "--only-peers"]].concat();
    let all = node(&folder.path().join("all"), &[&only[..], &["--catch-up", "history"]].concat());
    all.wait_for(&format!("keeps the history from height {first_height} on only"));
    all.signal("KILL");
    all.end();
    let newcomer = node(&folder.path().join("new"), &only);
    newcomer.wait_for(BEGINS);
    let ended = newcomer.end().json();
    assert_eq!(ended["state_hash"], line["state_hash"]);
    for node in [first, serving] {
        node.signal("INT");
        assert_eq!(node.end().code, 0);
    }

    // The checkpoint may be missing if the model with which the log begins is there.
    fs::remove_file(checkpoint_of(&short)).unwrap();
    assert_eq!(verify(&short).json()["state_hash"], line["state_hash"]);
    fs::remove_file(short.join(format!("base-{first_height}.safetensors"))).unwrap();
    let said = verify(&short);
    assert_eq!(said.code, 1);
    let begins = format!("begins at height {first_height}");
    assert!(said.stderr.contains(&begins), "{}", said.stderr);
}

/// The member abstains while it takes over the model. Afterwards it measures and votes as before.
#[test]
#[ignore = "processes: takes long"]
fn a_member_that_was_away_for_long_takes_the_model_and_goes_on() {
    let folder = folder();
    let rounds = ["--rounds", "240", "--slots-per-round", "64", "--rounds-per-height", "4"];
    let file = init(folder.path(), 4, &rounds);
    let run = ["--run", text(&file), "--gradient-rate", "40", "--catch-up", "checkpoint"];
    let first = node(&folder.path().join("a"), &run);
    let peer = address(&first);
    let follow = [&run[..], &["--peer", &peer]].concat();
    let others = ["b", "c"].map(|name| node(&folder.path().join(name), &follow));
    let directory = folder.path().join("away");
    let away = node(&directory, &follow);
    away.wait_for(&certified(2));
    away.signal("KILL");
    away.end();
    first.wait_for(&certified(30));
    let back = node(&directory, &follow);
    back.wait_for(BEGINS);
    let lines = all_identical([first].into_iter().chain(others).chain([back]).collect());
    assert!(lines[3]["probes"].as_u64() > Some(0), "{}", lines[3]);
    usually(lines[3]["probes"].as_u64() > Some(40));
}

/// The Python program in `node/docs/guides/own-data.md` reads the exported model and finds the accuracy of the run.
#[test]
#[ignore = "tools: needs Python"]
fn the_python_in_the_manual_reproduces_the_accuracy() {
    let folder = folder();
    let path = |name: &str| folder.path().join(name);
    fs::write(path("table.csv"), csv(&clusters(600, 0))).unwrap();
    fs::write(path("held.csv"), csv(&clusters(500, 600))).unwrap();
    let data =
        ["--data", text(&path("table.csv")), "--test", text(&path("held.csv"))].map(String::from);
    let args = ["local", "--json", "--nodes", "2", "--model", "mlp:32", "--rounds", "80"];
    let out = text(&path("model")).to_owned();
    let args = args.map(String::from).into_iter().chain(data).chain(["--export".into(), out]);
    let ended = run(&args.collect::<Vec<String>>());
    assert_eq!(ended.code, 0, "{ended:#?}");
    let accuracy = ended.json()["accuracy"]["mean"].as_f64().unwrap();
    let readme = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guides/own-data.md");
    let readme = fs::read_to_string(readme).unwrap();
    let program = readme.split("```python\n").nth(1).unwrap().split("```").next().unwrap();
    let said = python(program, folder.path());
    let found: f64 = said.trim().strip_prefix("accuracy ").unwrap().parse().unwrap();
    assert!((found - accuracy).abs() < 1e-9, "{found} in Python, {accuracy} here");
    usually(accuracy > 0.7);

    let program = "import csv, json, numpy as np, onnxruntime\n\
        header, *rows = csv.reader(open('held.csv'))\n\
        model = onnxruntime.InferenceSession('model/model.onnx')\n\
        x = np.array([row[:-1] for row in rows], np.float32)\n\
        scores, = model.run(None, {'rows': x})\n\
        classes = np.array(json.loads(model.get_modelmeta().custom_metadata_map['classes']))\n\
        assert np.allclose(scores.sum(1), 1, atol=1e-4)\n\
        print(np.mean(classes[scores.argmax(1)] == [row[-1] for row in rows]))";
    let found: f64 = python(program, folder.path()).trim().parse().unwrap();
    assert!((found - accuracy).abs() < 0.003, "{found} with ONNX, {accuracy} here");
}

/// ONNX Runtime and the program of the manual read codes and empty cells as `predict` does.
#[test]
#[ignore = "tools: needs Python"]
fn an_exported_model_knows_the_codes_for_missing_values() {
    // Seconds since 1970 need an input of 64 bits.
    for (first_time, element) in [(0, "float32"), (1_700_000_000, "float64")] {
        let folder = folder();
        let path = |name: &str| text(&folder.path().join(name)).to_owned();
        let mut table = String::from("weight,level,time,kind\n");
        for row in 0..300 {
            let number = 50 + row * 37 % 41;
            let weight = match row % 13 {
                0 => "-999".into(),
                1 => "999.9".into(),
                2 => String::new(),
                _ => number.to_string(),
            };
            // Here, -999 is a number like any other, and -1 is the code.
            let level = if row % 7 == 0 { -1 } else { row * 11 % 20 * 200 - 1999 };
            let time = first_time + row * 17 % 50;
            let kind = if number > 70 { "heavy" } else { "light" };
            table += &format!("{weight},{level},{time},{kind}\n");
        }
        let data = path("held.csv");
        fs::write(&data, table).unwrap();
        let model = path("model");
        let train = ["local", "--nodes", "2", "--model", "mlp:8", "--rounds", "20"];
        let codes = ["--missing-values", "level=-1,weight=999.9"];
        let ended = run(&[&train[..], &codes, &["--data", &data, "--export", &model]].concat());
        assert_eq!(ended.code, 0, "{ended:#?}");
        let out = path("predicted.csv");
        let ended = run(&["predict", "--model", &model, "--data", &data, "--out", &out]);
        assert_eq!(ended.code, 0, "{ended:#?}");

        let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guides/own-data.md");
        let manual = fs::read_to_string(manual).unwrap();
        let program = manual.split("```python\n").nth(1).unwrap().split("```").next().unwrap();
        let comparison = format!(
            "import onnxruntime\n\
            assert json.loads(about['missing_values']) == [[999.9, -999], [-1], []]\n\
            cells = np.array([[cell or 'nan' for cell in row[:-1]] for row in rows], np.{element})\n\
            scores, = onnxruntime.InferenceSession('model/model.onnx').run(None, {{'rows': cells}})\n\
            assert np.allclose(scores, np.exp(x) / np.exp(x).sum(1, keepdims=True), atol=1e-4)\n\
            predicted = list(csv.DictReader(open('predicted.csv')))\n\
            assert np.allclose(scores.max(1), [float(row['probability']) for row in predicted], atol=1e-3)\n\
            print('the same')"
        );
        let said = python(&format!("{program}{comparison}"), folder.path());
        assert!(said.trim().ends_with("the same"), "{said}");
    }
}

/// scikit-learn's `LinearRegression` finds the plane, so R² is nearly 1.
#[test]
fn numbers_are_learned_and_predicted() {
    let folder = folder();
    let path = |name: &str| folder.path().join(name);
    let price = |row: usize| 3 * (row * 37 % 101) + 50 * (row % 7);
    // As a German spreadsheet saves it: semicolons, decimal commas, and the label is not last.
    let line = |row: usize| format!("{};{},5;{}\n", price(row), row * 37 % 101, row % 7);
    let rows: String = (0..400).map(line).collect();
    fs::write(path("houses.csv"), format!("\u{feff}price;area;rooms\n{rows}")).unwrap();
    let (data, out) = (path("houses.csv"), path("model"));
    let args = ["local", "--json", "--nodes", "2", "--task", "regression", "--rounds", "200"];
    let files = ["--label-column", "price", "--data", text(&data), "--export", text(&out)];
    let ended = run(&[&args[..], &files].concat());
    assert_eq!(ended.code, 0, "{ended:#?}");
    let share = ended.json()["accuracy"]["mean"].as_f64().unwrap();
    assert!(share > 0.5, "{ended:#?}");
    usually(share > 0.9);

    // Without labels, and with the columns in another order.
    fs::write(path("new.csv"), "rooms,area\n3,40.5\n1,10.5\n").unwrap();
    let predicted = run(&["predict", "--model", text(&out), "--data", text(&path("new.csv"))]);
    let found: Vec<f64> =
        predicted.stdout.lines().skip(1).map(|line| line.parse().unwrap()).collect();
    assert_eq!(found.len(), 2, "{predicted:#?}");
    usually((found[0] - 270.0).abs() < 60.0 && (found[1] - 80.0).abs() < 60.0);
    let scored = run(&["predict", "--model", text(&out), "--data", text(&data)]);
    let share = scored.stderr.strip_prefix("400 rows, R² ").and_then(|rest| rest.get(..6));
    usually(share.expect(&scored.stderr).parse::<f64>().unwrap() > 0.9);

    let refused = run(&["local", "--data", text(&data), "--label-column", "price"]);
    assert!(refused.stderr.contains("--task regression"), "{refused:#?}");
}
