//! A run reads all of its rows, and keeps what it has trained.

use std::fs;

use crate::support::{Home, run_command};

/// A folder with `tiny.gguf`, a decoder that reads 4096 tokens.
fn with_decoder() -> Home {
    let mut model = include_bytes!("../../node/language/src/tests/gguf/qwen2.gguf").to_vec();
    let key = b"context_length";
    // The value follows its key and its type.
    let at = model.windows(key.len()).position(|bytes| bytes == key).unwrap() + key.len() + 4;
    model[at..at + 4].copy_from_slice(&4096u32.to_le_bytes());
    let home = Home::empty();
    fs::write(home.path("tiny.gguf"), model).unwrap();
    home
}

/// Writes short conversations, and some whose answer has this number of digits. Each is a token.
fn write_conversations(home: &Home, digits: usize) {
    let row = |number: usize| {
        let answer = "7".repeat(if number.is_multiple_of(10) { digits } else { 3 });
        format!("{{\"prompt\": \"Say {number}\", \"completion\": \"{answer}\"}}\n")
    };
    fs::write(home.path("chat.jsonl"), (0..40).map(row).collect::<String>()).unwrap();
}

const RUN: &str = "--weights tiny.gguf --data chat.jsonl --batch 2 --rounds 2 --step 0.0001";

#[test]
fn long_conversations_are_read_whole_or_need_a_choice() {
    let home = with_decoder();
    let init = format!("init --members 1 --force --lora 2 {RUN}");
    let has_limit = || fs::read_to_string(home.path("run.toml")).unwrap().contains(";tokens=");
    write_conversations(&home, 20);
    home.run(&init, 0);
    assert!(!has_limit());
    write_conversations(&home, 600);
    let said = home.run(&init, 0).stderr;
    assert!(has_limit() && said.contains("reads up to 6") && !said.contains("were cut"), "{said}");
    write_conversations(&home, 2100);
    assert!(home.run(&init, 1).stderr.contains("read them with --tokens 21"));
    home.run(&format!("{init} --tokens 32"), 0);
}

#[test]
fn a_local_run_without_an_export_keeps_the_model_of_a_gguf_file() {
    let home = with_decoder();
    write_conversations(&home, 20);
    fs::write(home.path("new.txt"), "Say 3\n").unwrap();
    let local = format!("local --nodes 1 --no-page {RUN}");
    let said = home.run(&format!("{local} --lora 2"), 0).stderr;
    let adapter = home.path("rumormill/models/chat/adapter");
    let flag = format!("--adapter {}", adapter.display());
    assert!(said.contains(&format!("rumormill chat tiny.gguf {flag}")), "{said}");
    assert!(home.run("models", 0).stdout.contains("chat"));
    assert!(home.run("predict --data new.txt", 1).stderr.contains(&flag));
    let mut predict = home.command("predict --data new.txt --max-tokens 2 --model tiny.gguf");
    assert_eq!(run_command(predict.arg("--adapter").arg(adapter)).code, 0);
    home.run(&format!("{local} --train model.norm.weight"), 0);
    assert!(home.run("predict --data new.txt --max-tokens 2", 0).stderr.contains("chat-2"));
}

#[test]
fn a_local_run_without_a_place_for_its_model_needs_an_export() {
    let home = Home::new();
    fs::write(home.path("rumormill"), "a file where the folder would be").unwrap();
    let local = "local --nodes 1 --no-page --model softmax --rounds 16 --data clean.csv";
    let ended = home.run(local, 1);
    assert!(ended.stderr.contains("could not be kept") && ended.stdout.is_empty(), "{ended:#?}");
    home.run(&format!("{local} --export out"), 0);
    assert!(home.path("out/model.safetensors").is_file());
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn an_algorithm_for_comparison_keeps_its_model() {
    let home = Home::new();
    home.run("local --algorithm gossip --nodes 2 --model softmax --rounds 16 --data clean.csv", 0);
    assert!(home.run("predict --data clean.csv", 0).stderr.contains("using the model \"clean\""));
}
