//! No command destroys what it did not write.

use std::fs;

use crate::support::{Home, run_command};

const NODE: &str = "node --no-mdns --no-page --listen 127.0.0.1:0";
const LOCAL: &str = "local --no-page --nodes 1 --rounds 8 --model softmax";

/// A folder with the finished run of `run.toml` in the data directory `d`, and a graph.
fn with_a_run() -> Home {
    let home = Home::new();
    home.run("init --members 1 --rounds 8 --data clean.csv --model softmax", 0);
    home.run(&format!("{NODE} --data-dir d"), 0);
    home.run("topology generate ring --nodes 4 --out ring.json", 0);
    home
}

/// Asserts that a command is refused with these words, before any work, and leaves a file as it is.
#[track_caller]
fn keeps(home: &Home, file: &str, line: &str, says: &str) {
    let before = fs::read(home.path(file)).unwrap();
    let ended = home.run(line, 1);
    let last = ended.stderr.lines().last().unwrap();
    assert!(last.contains(says) && ended.stdout.is_empty(), "{line}: {ended:#?}");
    assert!(fs::read(home.path(file)).unwrap() == before, "{line} has changed {file}");
}

#[test]
fn a_foreign_file_needs_force_and_an_unchanged_output_does_not() {
    let home = with_a_run();
    let trace = format!("{LOCAL} --data clean.csv --trace trace.csv");
    for (file, line) in [
        ("out.csv", "predict --data clean.csv --out out.csv"),
        ("model.safetensors", "export"),
        ("model.onnx", "export --format onnx"),
        ("saved", "checkpoint --out saved"),
        ("line.json", "topology generate line --nodes 3 --out line.json"),
        ("ring.dot", "topology convert ring.json ring.dot"),
        ("ring.svg", "topology draw ring.json --out ring.svg"),
        ("trace.csv", &trace),
    ] {
        fs::write(home.path(file), "mine").unwrap();
        keeps(&home, file, line, "--force");
        home.run(&format!("{line} --force"), 0);
        let mut written = fs::read(home.path(file)).unwrap();
        assert_ne!(written, b"mine", "{line}");
        home.run(line, 0);
        written.push(b'!');
        fs::write(home.path(file), written).unwrap();
        keeps(&home, file, line, "was changed");
    }
    keeps(&home, "ring.json", "predict --data clean.csv --out ring.json", "not an earlier output");
}

#[test]
fn the_files_next_to_a_run_file_are_outputs_too() {
    let home = with_a_run();
    for (line, stem) in [
        ("continue --data-dir d --rounds 8", "continued"),
        ("init --model softmax --out new.toml", "new"),
        ("share --model softmax --run new.toml --no-mdns", "new"),
    ] {
        for suffix in ["key", "start", "base.safetensors"] {
            let file = format!("{stem}.{suffix}");
            fs::write(home.path(&file), "mine").unwrap();
            keeps(&home, &file, line, &file);
            assert!(!home.path(&format!("{stem}.toml")).exists(), "{line}");
            fs::remove_file(home.path(&file)).unwrap();
        }
    }
    assert!(home.run("init --out new.key", 1).stderr.contains("name a .toml file"));
}

#[test]
fn an_input_is_never_replaced() {
    let home = with_a_run();
    home.run(&format!("{LOCAL} --data clean.csv --export model"), 0);
    let trace = format!("{LOCAL} --data clean.csv --test other.csv --trace other.csv");
    for (file, line) in [
        ("other.csv", "predict --data other.csv --out other.csv"),
        ("other.csv", "predict --data other.csv --out d/../other.csv"),
        ("model/model.onnx", "predict --model model --data other.csv --out model/model.onnx"),
        ("other.csv", &trace),
        ("clean.csv", "export --data-dir d --out clean.csv"),
        ("d/ledger.log", "checkpoint --data-dir d --out d/ledger.log"),
        ("ring.json", "topology convert ring.json ./ring.json"),
        ("clean.csv", "init --data clean.csv --out clean.csv"),
        ("run.key", "continue --data-dir d --rounds 8 --out run.next"),
    ] {
        keeps(&home, file, &format!("{line} --force"), "an input of this command");
    }
}

#[test]
#[cfg(unix)]
fn links_and_standard_input_do_not_hide_an_input() {
    use std::os::unix::fs::symlink;
    let home = with_a_run();
    symlink("other.csv", home.path("soft.csv")).unwrap();
    fs::hard_link(home.path("other.csv"), home.path("hard.csv")).unwrap();
    symlink(".", home.path("here")).unwrap();
    for [data, out] in [
        ["soft.csv", "other.csv"],
        ["other.csv", "soft.csv"],
        ["other.csv", "hard.csv"],
        ["other.csv", "here/other.csv"],
    ] {
        keeps(&home, out, &format!("predict --data {data} --out {out} --force"), "an input");
    }
    symlink("../noisy.csv", home.path("d/linked")).unwrap();
    keeps(&home, "noisy.csv", "export --out noisy.csv --force", "an input");
    keeps(&home, "soft.csv", "predict --data clean.csv --out soft.csv --force", "is a link");
    let mut piped = home.command("predict --data - --out other.csv --force");
    let ended = run_command(piped.stdin(fs::File::open(home.path("other.csv")).unwrap()));
    assert!(ended.code == 1 && ended.stderr.contains("an input"), "{ended:#?}");
}

#[test]
fn an_export_is_replaced_only_while_its_model_has_another_copy() {
    let home = with_a_run();
    home.run("export", 0);
    home.run(&format!("{LOCAL} --data other.csv"), 0);
    home.run("export", 0);
    home.run("models rm other", 0);
    // This model gets the same name.
    home.run(&format!("{LOCAL} --data other.csv --seed 2"), 0);
    keeps(&home, "model.safetensors", "export", "last copy");

    home.run("export --data-dir d --force", 0);
    fs::remove_dir_all(home.path("d")).unwrap();
    keeps(&home, "model.safetensors", "export", "last copy");
}

#[test]
fn a_node_takes_no_folder_in_which_it_would_replace_files() {
    let home = Home::new();
    home.run("init --members 1 --rounds 8 --data clean.csv --model softmax", 0);
    fs::create_dir(home.path("out")).unwrap();
    let file = "out/checkpoint.safetensors";
    let node = format!("{NODE} --data-dir out");
    fs::write(home.path(file), "mine").unwrap();
    keeps(&home, file, &node, "checkpoint.safetensors");

    fs::rename(home.path(file), home.path("out/run.toml")).unwrap();
    home.run(&node, 0);
    let mut files = home.path("out").read_dir().unwrap().flatten();
    assert!(files.any(|file| fs::read(file.path()).is_ok_and(|bytes| bytes == b"mine")));
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_repeated_study_keeps_a_table_that_the_user_has_edited() {
    let home = Home::new();
    let study = "study --nodes 4 --seeds 1 --rounds 8 --data clean.csv --model softmax \
                 --faulty 1:silent --out result";
    home.run(study, 0);
    home.run(study, 0);
    fs::write(home.path("result/runs.csv"), "with my notes").unwrap();
    keeps(&home, "result/runs.csv", study, "--force");
    home.run(&format!("{study} --force"), 0);
    assert!(fs::read_to_string(home.path("result/runs.csv")).unwrap().lines().count() > 1);
}

#[test]
fn a_local_run_whose_model_would_be_lost_does_not_begin() {
    let home = Home::new();
    fs::write(home.path("rumormill"), "a file instead of the folder").unwrap();
    let local = format!("{LOCAL} --data clean.csv");
    let refused = home.run(&local, 1);
    assert!(refused.stderr.contains("--export") && refused.stdout.is_empty(), "{refused:#?}");
    home.run(&format!("{local} --export model"), 0);
    assert!(home.path("model/model.safetensors").exists());
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_local_run_keeps_the_adapters_of_a_gguf_file_without_export() {
    let home = Home::empty();
    let model = super::manual::root().join("node/language/src/tests/gguf/qwen2.gguf");
    fs::copy(model, home.path("qwen2.gguf")).unwrap();
    let texts: String = (0..60).map(|number| format!("the film {number} is good\n")).collect();
    fs::write(home.path("texts.txt"), texts).unwrap();
    let flags = "--weights qwen2.gguf --data texts.txt --lora 2 --rounds 4";
    // Such a short run may fail, but it keeps its model even then.
    run_command(&mut home.command(&format!("local --no-page --nodes 1 {flags}")));
    home.run("export --model texts --out tuned", 0);
    assert!(home.path("tuned/adapter/adapter.gguf").exists());
    assert!(!home.path("tuned/about.json").exists());
}
