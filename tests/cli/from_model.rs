//! `--from` goes on with the training of its model.

use rumormill::run::manifest::Manifest;
use rumormill_node::config::run_file::RunFile;

use crate::support::{Home, number};

#[test]
fn a_run_from_a_model_begins_at_its_last_learning_rate_and_counts_its_rounds() {
    let home = Home::new();
    let first = "local --json --no-page --nodes 1 --method spsa --data clean.csv --model mlp:4";
    let ended = home.run(&format!("{first} --rounds 64 --export first"), 0).last_json();
    let next = |flags: &str| -> Manifest {
        home.run(&format!("init --force --members 1 --from first {flags}"), 0);
        RunFile::read(&home.path("run.toml")).unwrap().run
    };

    let same_rows = next("--method spsa --data clean.csv --rounds 16");
    assert_eq!(same_rows.earlier_rounds(), 64);
    let ratio = same_rows.first_learning_rate() / number(&ended["step"]);
    assert!((ratio - 1.0).abs() < 0.01, "{same_rows:?} {ended}");

    assert_eq!(next("--method spsa --data other.csv --rounds 64").earlier_rounds(), 64);
    assert_eq!(next("--method spsa --data other.csv --rounds 16").earlier, None);
    let given = next("--method spsa --data clean.csv --rounds 16 --step 0.5");
    assert_eq!(given.first_learning_rate(), 0.5);
    assert_eq!(next("--method sparse --data clean.csv --rounds 16").earlier, None);
}
