//! A mistake in a table is fixed or refused by each command, and a run keeps its reading.

use std::fs;

use crate::support::Home;

const LOCAL: &str = "local --no-page --nodes 1 --rounds 8 --model softmax";

/// Writes a table that is sorted by its classes, which have several spellings. Its rows are
/// numbered, and some weights are -999.
fn write(home: &Home, name: &str, unit: &str, factor: f64) {
    let row = |row: usize| {
        let weight = factor * (60 + row * 7 % 10 + row / 50 * 30) as f64;
        let weight = if row % 25 == 3 { -999.0 } else { weight };
        let label = [["no", "No", "NO"], ["yes", "Yes", "YES"]][row / 50][row % 3];
        format!("{row},{},{weight},{label}\n", 20 + row * 13 % 47)
    };
    let rows: String = (0..100).map(row).collect();
    fs::write(home.path(name), format!("id,age,weight ({unit}),ill\n{rows}")).unwrap();
}

#[test]
fn a_model_reads_new_rows_as_it_read_its_own() {
    let home = Home::empty();
    write(&home, "kg.csv", "kg", 1.0);
    write(&home, "lb.csv", "lb", 2.2);
    home.run(&format!("{LOCAL} --data kg.csv --export model"), 0);
    let rows = "age,weight,ill\n40,62,NO\n40,95,Y\n40,95,NA\n40,-999,\n40,,\n";
    fs::write(home.path("new.csv"), rows).unwrap();
    let ended = home.run("predict --model model --data new.csv", 0);
    let lines: Vec<&str> = ended.stdout.lines().collect();
    assert!(lines[1].starts_with("no,") && lines[2].starts_with("yes,"), "{ended:#?}");
    assert_eq!(lines[4], lines[5], "the code is an empty cell");
    assert!(ended.stderr.contains("2 rows, accuracy 100.00 %"), "{ended:#?}");

    let ended = home.run("predict --model model --data lb.csv", 1);
    assert!(ended.stdout.is_empty() && ended.stderr.contains("--trust-columns 3"), "{ended:#?}");
    home.run("predict --model model --data lb.csv --trust-columns 3", 0);
}

#[test]
fn a_node_takes_the_reading_from_its_run_file_and_eval_refuses_other_units() {
    let home = Home::empty();
    write(&home, "kg.csv", "kg", 1.0);
    write(&home, "lb.csv", "lb", 2.2);
    let flags = "--trust-columns id --missing-values -1,age=20 --spellings keep";
    home.run(&format!("init --members 1 --rounds 8 --model softmax --data kg.csv {flags}"), 0);
    let ended = home.run("node --no-mdns --no-page --listen 127.0.0.1:0 --data-dir node", 0);
    assert!(ended.stderr.contains("3 features, 6 classes"), "{ended:#?}");
    let eval = "eval --data-dir node --data lb.csv";
    assert!(home.run(eval, 1).stderr.contains("is in lb, but the model's is in kg"));
    home.run(&format!("{eval} --trust-columns 3"), 0);
}

#[test]
fn labels_that_may_be_no_classes_need_a_named_model() {
    let home = Home::empty();
    let numbers = |row: usize| (row % 110).to_string();
    let tags = |row: usize| ["red", "big", "red|big"][row % 3].to_owned();
    let names = |row: usize| format!("name{}", row % 400);
    for (label, says) in [
        (numbers as fn(usize) -> String, "--task regression"),
        (tags, "joins other labels"),
        (names, "only one or two rows"),
    ] {
        let rows: String = (0..660).map(|row| format!("{row}.5,{}\n", label(row))).collect();
        fs::write(home.path("a.csv"), format!("x,y\n{rows}")).unwrap();
        let ended = home.run("init --members 1 --data a.csv", 1);
        assert!(ended.stderr.contains(says) && ended.stderr.contains("--model"), "{ended:#?}");
    }
}
