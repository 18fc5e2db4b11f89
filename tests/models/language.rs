//! Tests pretrained transformers: small random models are made here, trained over sockets and exported.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::learning::simulate;
use crate::network::daemon::{STAYING, address, all_finish_identical, certified, node};
use crate::support::{Home, Running, folder, rumormill, run, text, usually};

const WIDTH: usize = 16;
const WORDS: [&str; 10] =
    ["[CLS]", "[SEP]", "[UNK]", "good", "bad", "film", "a", "it", "was", "very"];

/// Writes a BERT model of one layer as a model folder. The seed decides its weights.
fn write_model(folder: &Path, seed: u32) {
    let config = json!({
        "model_type": "bert", "vocab_size": WORDS.len(), "hidden_size": WIDTH,
        "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 2 * WIDTH,
        "hidden_act": "gelu", "max_position_embeddings": 16, "type_vocab_size": 1,
        "layer_norm_eps": 1e-5
    });
    let layer = "encoder.layer.0";
    let mut shapes = vec![
        ("embeddings.word_embeddings.weight".to_owned(), vec![WORDS.len(), WIDTH]),
        ("embeddings.position_embeddings.weight".to_owned(), vec![16, WIDTH]),
        ("embeddings.token_type_embeddings.weight".to_owned(), vec![1, WIDTH]),
    ];
    for name in ["attention.self.query", "attention.self.key", "attention.self.value"]
        .into_iter()
        .chain(["attention.output.dense", "intermediate.dense", "output.dense"])
    {
        let outputs = if name.starts_with("inter") { 2 * WIDTH } else { WIDTH };
        let inputs = if name == "output.dense" { 2 * WIDTH } else { WIDTH };
        shapes.push((format!("{layer}.{name}.weight"), vec![outputs, inputs]));
        shapes.push((format!("{layer}.{name}.bias"), vec![outputs]));
    }
    for name in
        ["embeddings".to_owned(), format!("{layer}.attention.output"), format!("{layer}.output")]
    {
        shapes.push((format!("{name}.LayerNorm.weight"), vec![WIDTH]));
        shapes.push((format!("{name}.LayerNorm.bias"), vec![WIDTH]));
    }
    let mut header = serde_json::Map::new();
    let mut data = Vec::new();
    let mut state = seed;
    for (name, shape) in shapes {
        let begin = data.len();
        for _ in 0..shape.iter().product() {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let value = (state >> 8) as f32 / (1 << 23) as f32 - 1.0;
            let value = if name.ends_with("LayerNorm.weight") { 1.0 } else { 0.4 * value };
            data.extend(value.to_le_bytes());
        }
        let offsets = [begin, data.len()];
        header.insert(name, json!({ "dtype": "F32", "shape": shape, "data_offsets": offsets }));
    }
    let header = Value::Object(header).to_string();
    let mut file = (header.len() as u64).to_le_bytes().to_vec();
    file.extend(header.bytes());
    file.extend(data);
    let vocabulary: serde_json::Map<String, Value> =
        WORDS.iter().zip(0..).map(|(word, id)| ((*word).to_owned(), json!(id))).collect();
    let mark = |name: &str| json!({ "SpecialToken": { "id": name, "type_id": 0 } });
    let sequence = json!({ "Sequence": { "id": "A", "type_id": 0 } });
    let tokenizer = json!({
        "version": "1.0", "truncation": null, "padding": null, "added_tokens": [], "normalizer": null,
        "pre_tokenizer": { "type": "Whitespace" }, "decoder": null,
        "post_processor": {
            "type": "TemplateProcessing", "single": [mark("[CLS]"), sequence, mark("[SEP]")],
            "pair": [sequence, sequence],
            "special_tokens": {
                "[CLS]": { "id": "[CLS]", "ids": [0], "tokens": ["[CLS]"] },
                "[SEP]": { "id": "[SEP]", "ids": [1], "tokens": ["[SEP]"] }
            }
        },
        "model": { "type": "WordLevel", "vocab": vocabulary, "unk_token": "[UNK]" }
    });
    fs::create_dir_all(folder).unwrap();
    fs::write(folder.join("config.json"), config.to_string()).unwrap();
    fs::write(folder.join("tokenizer.json"), tokenizer.to_string()).unwrap();
    fs::write(folder.join("model.safetensors"), file).unwrap();
}

/// Writes short reviews. Good reviews have label 1.
fn write_reviews(path: &Path) {
    let mut rows = "label\tsentence\n".to_owned();
    for row in 0..120 {
        let word = if row % 2 == 1 { "good" } else { "bad" };
        let fill = ["a film", "it was", "it was a very", "very"][row / 2 % 4];
        let end = ["", " film", " it was"][row / 8 % 3];
        rows += &format!("{}\t{fill} {word}{end} {}\n", row % 2, "film ".repeat(row / 24));
    }
    fs::write(path, rows).unwrap();
}

/// Writes a model and data to a folder. Returns the arguments that name them.
pub(super) fn prepared(folder: &Path, seed: u32) -> Vec<String> {
    let (model, data) = (folder.join(format!("model-{seed}")), folder.join("reviews.tsv"));
    write_model(&model, seed);
    write_reviews(&data);
    ["--weights", text(&model), "--data", text(&data), "--tokens", "16", "--batch", "16"]
        .map(str::to_owned)
        .into()
}

fn with<'a>(before: &[&'a str], args: &'a [String]) -> Vec<&'a str> {
    before.iter().copied().chain(args.iter().map(String::as_str)).collect()
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_language_model_is_trained_over_sockets_and_written_back() {
    let folder = folder();
    let args = prepared(folder.path(), 1);
    let out = folder.path().join("tuned");
    let command = ["local", "--json", "--nodes", "3", "--rounds", "64", "--labels", "0:bad,1:good"];
    let mut command = with(&command, &args);
    command.extend(["--export", text(&out), "--step", "0.02"]);
    let ended = run(&command);
    assert_eq!(ended.code, 0, "{ended:#?}");
    let result = ended.json();
    let loss = |result: &Value| result["loss"]["mean"].as_f64().unwrap();
    usually(loss(&result) < 0.6);
    assert!(ended.stderr.contains("parameters are trained"), "{ended:#?}");
    // Trains again from the tuned weights, with a tiny step.
    let mut again = args.clone();
    again[1] = text(&out).to_owned();
    let command = ["local", "--json", "--nodes", "1", "--rounds", "2", "--step", "0.0000001"];
    let mut command = with(&command, &again);
    command.extend(["--labels", "0:bad,1:good"]);
    let ended = run(&command);
    assert_eq!(ended.code, 0, "{ended:#?}");
    let (tuned, read) = (loss(&result), loss(&ended.json()));
    assert!((tuned - read).abs() < 1e-4, "{tuned} {read}");
    assert!(out.join("tokenizer.json").exists() && out.join("config.json").exists());
    let ended = run(&["predict", "--model", text(&out), "--data", &args[3]]);
    assert_eq!(ended.code, 0, "{ended:#?}");
    assert_eq!(ended.stdout.lines().count(), 121);
    let accuracy: f64 = ended
        .stderr
        .lines()
        .next()
        .unwrap()
        .split_whitespace()
        .rev()
        .nth(1)
        .unwrap()
        .parse()
        .unwrap();
    usually(accuracy > 60.0);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn spsa_trains_a_linear_head_against_a_liar_unless_other_parameters_are_chosen() {
    let home = Home::empty();
    let flags = prepared(&home.path(""), 1).join(" ") + " --method spsa --labels 0:bad,1:good";
    let run = simulate(&home, &format!("{flags} --nodes 4 --rounds 160 --faulty 1:sign-flip"));
    assert!(run.accuracy > 0.85, "{run:?}");
    for (chosen, is_linear) in [("", true), (" --lora 2", false), (" --lora 0", false)] {
        let said = home.run(&format!("local {flags} --nodes 1 --rounds 8{chosen}"), 0).stderr;
        assert_eq!(said.contains("linear probing"), is_linear, "{said}");
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn processes_share_the_standardization_of_a_linear_head_and_export_it() {
    let home = Home::empty();
    let flags = prepared(&home.path(""), 1).join(" ");
    let command = format!("local {flags} --method spsa --nodes 2 --rounds 16 --json");
    assert_eq!(
        home.run(&format!("{command} --processes"), 0).json()["agreement"]["identical"],
        true
    );
    assert_eq!(home.run(&format!("{command} --export tuned"), 0).json()["passes"]["backward"], 0);
    let predicted = home.run("predict --model tuned --data reviews.tsv", 0);
    assert_eq!(predicted.stdout.lines().count(), 121);
}

/// Writes running text to a folder. Returns the flags with which SPSA trains a tiny decoder on it.
fn on_running_text(home: &Home) -> String {
    let line = |line: usize| format!("Before we proceed any further, hear me speak {line}.\n");
    let data = home.path("data.txt");
    fs::write(&data, (0..60).map(line).collect::<String>()).unwrap();
    let model = home.path("qwen2.gguf");
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/language/src");
    fs::copy(sources.join("tests/gguf/qwen2.gguf"), &model).unwrap();
    format!("--method spsa --weights {} --data {} --tokens 16", text(&model), text(&data))
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn spsa_lowers_the_loss_of_running_text_against_a_liar() {
    let home = Home::empty();
    let flags = on_running_text(&home) + " --nodes 4 --faulty 1:sign-flip --rounds";
    let [first, later] = [1, 64].map(|rounds| simulate(&home, &format!("{flags} {rounds}")).loss);
    assert!(later < 0.75 * first, "{first} {later}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn adapters_and_then_a_head_leave_one_export_and_one_summary() {
    let home = Home::empty();
    let flags = on_running_text(&home) + " --rounds 8";
    let ran = home.run(&format!("local {flags} --nodes 2 --stages both --export tuned --json"), 0);
    assert_eq!(ran.json()["passes"]["backward"], 0);
    for said in
        ["along the inputs of the upper", "on the model with its adapters", "linear probing"]
    {
        assert!(ran.stderr.contains(said), "{}", ran.stderr);
    }
    assert!(home.path("tuned/model.safetensors").exists());
    let names = Vec::from_iter(home.path("").read_dir().unwrap().map(|it| it.unwrap().file_name()));
    assert!(!format!("{names:?}").contains("adapters-"), "{names:?}");
    let shared = format!("local {flags} --nodes 2 --stages adapters --processes --json");
    assert_eq!(home.run(&shared, 0).json()["agreement"]["identical"], true);
    let refusal = home.run(&format!("init {flags} --members 2 --stages both"), 2).stderr;
    assert!(refusal.contains("--stages adapters --export"), "{refusal}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_late_node_of_a_linear_head_ends_with_the_same_model() {
    let home = Home::empty();
    let flags = on_running_text(&home) + " --members 2 --rounds 160 --slots-per-round 64";
    home.run(&format!("init {flags}"), 0);
    let file = home.path("run.toml");
    let run = [&["--run", text(&file)], &STAYING[..]].concat();
    let first = node(&home.path("a"), &run);
    let peer = address(&first);
    let follow = [&run[..], &["--peer", &peer]].concat();
    let second = node(&home.path("b"), &follow);
    first.wait_for(&certified(4));
    let late = node(&home.path("late"), &follow);
    all_finish_identical(vec![first, second, late]);
}

#[test]
#[ignore = "sweeps: takes long"]
fn a_language_model_learns_the_reviews_by_either_method() {
    let home = Home::empty();
    let flags = prepared(&home.path(""), 1).join(" ") + " --labels 0:bad,1:good";
    let subspace = simulate(&home, &format!("{flags} --nodes 3 --rounds 64 --step 0.02"));
    assert!(subspace.loss < 0.6 && subspace.accuracy > 0.6, "{subspace:?}");
    let flags = format!("{flags} --nodes 2 --method sparse --rounds 200 --step 0.005");
    let sparse = simulate(&home, &flags);
    assert!(sparse.accuracy > 0.8, "{sparse:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn adapters_and_child_processes_end_identical() {
    let folder = folder();
    let args = prepared(folder.path(), 1);
    let command =
        ["local", "--json", "--nodes", "2", "--rounds", "8", "--lora", "2", "--processes"];
    let mut command = with(&command, &args);
    command.extend(["--head", "linear"]);
    let ended = run(&command);
    assert_eq!(ended.code, 0, "{ended:#?}");
    assert_eq!(ended.json()["agreement"]["identical"], true);
}

#[test]
#[ignore = "processes: takes long"]
fn two_members_with_texts_of_their_own_train_by_the_sparse_method() {
    let folder = folder();
    let args = prepared(folder.path(), 1);
    let (other, reviews) = (folder.path().join("other.csv"), fs::read_to_string(&args[3]).unwrap());
    let swapped = reviews.lines().take(81).filter_map(|line| line.split_once('\t'));
    fs::write(&other, String::from_iter(swapped.map(|(label, text)| format!("{text},{label}\n"))))
        .unwrap();
    let mut command = with(
        &[
            "local", "--json", "--shards", "own", "--method", "sparse", "--rounds", "200",
            "--step", "0.005",
        ],
        &args,
    );
    command.extend(["--data", text(&other), "--labels", "0:bad,1:good"]);
    let ended = run(&command);
    assert_eq!(ended.code, 0, "{ended:#?}");
    let result = ended.json();
    assert!(result["method"] == "sparse" && result["agreement"]["identical"] == true, "{result}");
    usually(crate::support::number(&result["accuracy"]["min"]) > 0.8);
}

/// The adapters belong to the file, so no merged model is written.
#[test]
#[ignore = "processes: takes long"]
fn a_gguf_file_gets_adapters_that_leave_alone() {
    let folder = folder();
    let (data, out) = (folder.path().join("data.txt"), folder.path().join("tuned"));
    let line = |line: usize| format!("Before we proceed any further, hear me speak {line}.\n");
    fs::write(&data, (0..60).map(line).collect::<String>()).unwrap();
    let model =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/language/src/tests/gguf/qwen2.gguf");
    let command =
        ["local", "--json", "--nodes", "2", "--rounds", "8", "--lora", "2", "--tokens", "32"];
    let files = ["--weights", text(&model), "--data", text(&data), "--test", text(&data)];
    let ended = run(&[&command[..], &files, &["--export", text(&out)]].concat());
    assert_eq!(ended.code, 0, "{ended:#?}");
    assert_eq!(ended.json()["agreement"]["identical"], true);
    let names = |folder: &Path| {
        let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<String> = entries.map(|name| name.into_string().unwrap()).collect();
        names.sort_unstable();
        names
    };
    assert_eq!(names(&out), ["adapter", "members.json"]);
    let expected = ["adapter.gguf", "adapter_config.json", "adapter_model.safetensors"];
    assert_eq!(names(&out.join("adapter")), expected);
    let config = fs::read_to_string(out.join("adapter/adapter_config.json")).unwrap();
    assert!(config.contains("\"base_model_name_or_path\": \"qwen2\""), "{config}");
}

#[test]
#[ignore = "processes: takes long"]
fn nodes_with_other_weights_are_refused_with_both_hashes() {
    let folder = folder();
    let init = |seed: u32| {
        let args = prepared(folder.path(), seed);
        let out = folder.path().join(format!("run-{seed}.toml"));
        // The nodes of invitation-only runs do not tell each other how these differ.
        let flags = "init --admission open --members 2 --head linear --rounds 8 --out";
        let command: Vec<&str> = flags.split(' ').chain([text(&out)]).collect();
        let ended = run(&with(&command, &args));
        assert_eq!(ended.code, 0, "{ended:#?}");
        let file = fs::read_to_string(&out).unwrap();
        let hash = file.lines().find_map(|line| line.strip_prefix("base_hash = ")).unwrap();
        (out.clone(), hash.trim_matches('"').to_owned())
    };
    let ((ours, our_hash), (theirs, their_hash)) = (init(1), init(2));
    assert_ne!(our_hash, their_hash);
    // This node's weights are not those of its run.
    let other = folder.path().join("model-2");
    let data_dir = folder.path().join("a");
    let ended = run(&[
        "node",
        "--run",
        text(&ours),
        "--data-dir",
        text(&data_dir),
        "--weights",
        text(&other),
    ]);
    assert_eq!(ended.code, 1, "{ended:#?}");
    for part in [&our_hash, &their_hash, "model-2", "holds other weights"] {
        assert!(ended.stderr.contains(part), "{part}: {ended:#?}");
    }
    // Two nodes whose runs start from different weights.
    let node = |run: &Path, name: &str, extra: &[&str]| {
        let directory = folder.path().join(name);
        let mut command = rumormill();
        command.args(["node", "--no-mdns", "--sync", "votes", "--listen", "/ip4/127.0.0.1/tcp/0"]);
        command.args(["--run", text(run), "--data-dir", text(&directory)]).args(extra);
        Running::start(&mut command)
    };
    let first = node(&ours, "b", &[]);
    let line = first.wait_for("listening on");
    let address = line.split_whitespace().find(|word| word.contains("/p2p/")).unwrap().to_owned();
    let stranger = node(&theirs, "c", &["--peer", &address]);
    let said = stranger.wait_for("takes part in another run");
    assert!(said.contains("run.base_hash") && said.contains(&our_hash[..8]), "{said}");
    assert!(said.contains(&their_hash[..8]), "{said}");
}

#[test]
fn mistakes_with_language_models_are_named() {
    let folder = folder();
    let args = prepared(folder.path(), 1);
    let empty = folder.path().join("empty");
    fs::create_dir(&empty).unwrap();
    let rows = folder.path().join("rows.tsv");
    fs::write(&rows, "label\tsentence\n1\tgood\n0\t\n").unwrap();
    let labels = ["--labels", "0:bad,1:good"];
    let no_gpu = if cfg!(feature = "cuda") { "cannot be used" } else { "--features cuda" };
    for (extra, code, says) in [
        (vec!["--weights", text(&empty)], 1, "no config.json"),
        (vec!["--weights", "hub:model"], 1, "not hub:OWNER/NAME"),
        (vec!["--weights", "hub:owner/model"], 1, "from the hub"),
        (vec!["--data", text(&rows), "--missing", "error"], 1, "line 3: the text is empty"),
        (vec!["--tokens", "17"], 1, "at most 16"),
        (vec!["--train", "decoder.*"], 1, "matches the whole name of no tensor"),
        (vec!["--template", "It was"], 2, "{}"),
        (vec!["--model", "softmax"], 2, "--weights"),
        (vec!["--algorithm", "dadao"], 2, "without gradients"),
        (vec!["--text-column", "review"], 1, "--text-column"),
        (vec!["--labels", "0:bad"], 1, "no word for label \"1\""),
        (vec!["--device", "gpu"], 2, "is no device"),
        (vec!["--device", "cuda:99"], 1, no_gpu),
    ] {
        let mut command = vec!["local", "--nodes", "1", "--rounds", "1"];
        let is_given = |flag: &str| extra.contains(&flag);
        for pair in args.chunks(2).filter(|pair| !is_given(&pair[0])) {
            command.extend([pair[0].as_str(), pair[1].as_str()]);
        }
        command.extend(labels.iter().filter(|_| !is_given("--labels")));
        command.extend(&extra);
        let ended = run(&command);
        assert_eq!(ended.code, code, "{extra:?}: {ended:#?}");
        assert!(ended.stderr.contains(says), "{extra:?}: {ended:#?}");
    }
}

/// Needs a GPU. One node computes on the GPU and one on the CPU, and each repeats some assignments of the other.
#[cfg(feature = "cuda")]
#[test]
#[ignore = "gpu: needs a GPU"]
fn a_gpu_and_a_processor_end_one_run_alike() {
    let folder = folder();
    let args = prepared(folder.path(), 1);
    let run_file = folder.path().join("run.toml");
    let command =
        ["init", "--members", "2", "--rounds", "16", "--labels", "0:bad,1:good", "--audits", "500"];
    let mut command = with(&command, &args);
    command.extend(["--step", "0.02", "--rounds-per-height", "4", "--out", text(&run_file)]);
    let ended = run(&command);
    assert_eq!(ended.code, 0, "{ended:#?}");
    let node = |name: &str, device: &str, extra: &[&str]| {
        let directory = folder.path().join(name);
        let mut command = rumormill();
        command.args(["node", "--no-mdns", "--sync", "votes", "--listen", "/ip4/127.0.0.1/tcp/0"]);
        command.args(["--run", text(&run_file), "--data-dir", text(&directory)]);
        command.args(["--device", device]).args(extra);
        Running::start(&mut command)
    };
    let first = node("a", "cpu", &[]);
    let line = first.wait_for("listening on");
    let address = line.split_whitespace().find(|word| word.contains("/p2p/")).unwrap().to_owned();
    let second = node("b", "cuda", &["--peer", &address]);
    let ends = [first, second].map(|node| {
        node.wait_for("the run is finished");
        let ended = node.end();
        assert_eq!(ended.code, 0, "{ended:#?}");
        ended.stdout.split_once(" model ").unwrap().1[..64].to_owned()
    });
    assert_eq!(ends[0], ends[1]);
}
