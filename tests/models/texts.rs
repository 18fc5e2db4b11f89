//! Texts and labels as people have them, and new rows for a trained model.

use std::fs;

use super::language::prepared;
use crate::support::{Home, number};

const RUN: &str =
    "local --method spsa --nodes 1 --no-page --weights model-1 --tokens 12 --rounds 96 --json";

/// A folder with a model, and a table whose rows follow from their number and their word, `good` or `bad`.
fn with_rows(header: &str, row: impl Fn(usize, &str) -> String) -> Home {
    let home = Home::empty();
    prepared(&home.path(""), 1);
    let rows = (0..120).map(|number| row(number, ["good", "bad"][number % 2]) + "\n");
    fs::write(home.path("rows.csv"), header.to_owned() + &String::from_iter(rows)).unwrap();
    home
}

/// One of 64 texts of six words.
fn filler(number: usize) -> String {
    Vec::from_iter((1..7).map(|bit| ["film", "it"][number >> bit & 1])).join(" ")
}

#[test]
fn a_model_keeps_the_short_text_of_a_pair_and_reads_new_rows_by_the_same_columns() {
    let home = with_rows("question,answer,label\n", |row, word| {
        format!("{0} {0} {0},{word} {word},{word}", filler(row))
    });
    let ended =
        home.run(&format!("{RUN} --data rows.csv --text-column question,answer --export pairs"), 0);
    assert!(number(&ended.json()["accuracy"]["min"]) > 0.9, "{ended:#?}");
    let predicted = |name: &str, rows: &str, more: &str| {
        fs::write(home.path(name), rows.replace("LONG", &format!("{0} {0} {0}", filler(5))))
            .unwrap();
        let ended = home.run(&format!("predict --model pairs --data {name}{more}"), 0);
        Vec::from_iter(
            ended.stdout.lines().skip(1).map(|line| line.rsplit_once(',').unwrap().0.to_owned()),
        )
    };
    let table = "id,answer,question\n1,bad bad,LONG\n2,,\n,,\n4,good good,LONG\n,,\n";
    assert_eq!(predicted("new.csv", table, " --keep id"), ["1,bad", "2,", ",", "4,good", ","]);
    let objects = r#"{"question": null}
{"answer": "good good", "question": "LONG"}
{"answer": "", "question": ""}
{"answer": "bad bad", "question": "LONG"}"#;
    assert_eq!(predicted("new.jsonl", objects, ""), ["", "good", "", "bad"]);
    let joined = "ID,Answer,Question\n1,bad bad,LONG\n,,\nID,Answer,Question\n3,good good,LONG\n";
    assert_eq!(predicted("joined.csv", joined, " --keep ID"), ["1,bad", ",", "3,good"]);
    let capitals = "Answer,QUESTION\ngood good,LONG\n";
    assert_eq!(predicted("capitals.csv", capitals, ""), ["good"]);
    let lines = predicted("new.txt", "good, good\n\nbad\n", " --keep 1");
    let kept = Vec::from_iter(lines.iter().map(|line| line.rsplit_once(',').unwrap().0));
    assert_eq!(kept, ["\"good, good\"", "", "bad"]);
    fs::write(home.path("one.csv"), "question\nfilm\n").unwrap();
    assert!(home.run("predict --model pairs --data one.csv", 1).stderr.contains("question,answer"));
}

#[test]
fn a_table_gets_a_line_for_a_row_without_any_value() {
    let home = Home::new();
    home.run(
        "local --nodes 1 --no-page --model softmax --rounds 16 --data clean.csv --export model",
        0,
    );
    let table = fs::read_to_string(home.path("clean.csv")).unwrap();
    let mut lines = Vec::from_iter(table.lines().take(12));
    let empty = ",".repeat(lines[0].matches(',').count());
    let count = |lines: &[&str]| {
        fs::write(home.path("new.csv"), lines.join("\n")).unwrap();
        home.run("predict --model model --data new.csv", 0).stdout
    };
    let mut expected = Vec::from_iter(count(&lines).lines().map(String::from));
    lines.insert(10, &empty);
    expected.insert(expected.len() - 2, ",".into());
    assert_eq!(Vec::from_iter(count(&lines).lines()), expected);
}

#[test]
fn labels_that_are_no_classes_are_refused_with_advice_that_leads_on() {
    let says = |home: Home, flags: &str, code, advice: &str| {
        let ended = home.run(&format!("{RUN} --data {flags}"), code);
        assert!(
            ended.stderr.contains(advice) && !ended.stderr.contains("add --task regression"),
            "{ended:#?}"
        );
    };
    let tags = with_rows("text,label\n", |row, word| {
        format!(r#"{},"[""{word}"", ""plot""]""#, filler(row))
    });
    says(tags, "rows.csv", 1, "train a run for each");
    let scores =
        || with_rows("text,label\n", |row, _| format!("{},{}", filler(row), row as f64 / 7.0));
    says(scores(), "rows.csv", 1, "round the scores");
    says(scores(), "rows.csv --task regression", 2, "round the scores");
    let fast_text = with_rows("", |row, word| format!("__label__{word} {}", filler(row)));
    fs::rename(fast_text.path("rows.csv"), fast_text.path("rows.txt")).unwrap();
    says(fast_text, "rows.txt", 1, "labels of fastText");
}

#[test]
fn a_label_of_the_test_rows_alone_counts_as_wrong_and_unknown_tokens_are_named() {
    let home = with_rows("text,label\n", |row, word| format!("{word} {word} ภาษา{row},{word}"));
    fs::write(
        home.path("test.csv"),
        "text,label\ngood good ภาษา,good\nbad bad ภาษา,bad\ngood good ไทย,good\nbad bad ไทย,new\n",
    )
    .unwrap();
    let ended = home.run(&format!("{RUN} --data rows.csv --test test.csv"), 0);
    assert_eq!(number(&ended.json()["accuracy"]["min"]), 0.75);
    for warning in ["they count as wrong: \"new\"", "tokens are unknown to this model's tokenizer"]
    {
        assert!(ended.stderr.contains(warning), "{ended:#?}");
    }
}

#[test]
fn texts_that_the_tokenizer_cannot_read_are_refused() {
    // Each text is one token, between two marks that the tokenizer knows.
    let home = with_rows("text,label\n", |row, word| format!("ภาษา{row},{word}"));
    for flags in ["", " --lora 2"] {
        let said = home.run(&format!("{RUN} --data rows.csv{flags}"), 1).stderr;
        assert!(said.contains("100 % of the training rows' tokens are unknown"), "{said}");
    }
}

#[test]
fn a_graph_in_a_file_of_numpy_is_refused_by_that_name() {
    let home = Home::empty();
    fs::write(home.path("graph.npy"), b"\x93NUMPY\x01\x00v\x00{'descr': '<f8'}").unwrap();
    assert!(home.run("topology check graph.npy", 1).stderr.contains("is a NumPy file"));
}
