//! The subspace method. On the built-in digits, chance is 0.1.

use super::simulate;
use crate::support::{Home, clusters, csv, libsvm, write_board, write_houses, write_idx_folder};

#[test]
#[ignore = "longer: takes a few seconds"]
fn audits_exclude_a_liar_and_nobody_else() {
    let flags = "--nodes 5 --family complete --data clean.csv --model mlp:8 --rounds 400 \
                 --faulty 1:sign-flip --audits 300";
    assert_eq!(simulate(&Home::new(), flags).excluded, [4]);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn public_and_private_shards_are_learned() {
    for shards in ["public", "iid", "dirichlet:1"] {
        let flags = format!("--nodes 4 --model softmax --rounds 48 --shards {shards}");
        let learned = simulate(&Home::empty(), &flags);
        assert!(learned.accuracy > 0.6, "{shards}: {learned:?}");
    }
}

#[test]
fn each_small_model_learns_a_table_in_csv_or_libsvm() {
    let home = Home::empty();
    std::fs::write(home.path("a.csv"), csv(&clusters(400, 0))).unwrap();
    std::fs::write(home.path("a.libsvm"), libsvm(&clusters(400, 0))).unwrap();
    for data in ["a.csv", "a.libsvm"] {
        for model in ["logistic", "softmax", "mlp:4"] {
            let flags = format!("--nodes 2 --rounds 256 --model {model} --data {data}");
            let learned = simulate(&home, &flags);
            assert!(learned.accuracy > 0.8, "{flags}: {learned:?}");
        }
    }
}

#[test]
fn a_folder_of_images_is_learned() {
    let home = Home::empty();
    write_idx_folder(&home.path(""), false);
    let learned = simulate(&home, "--nodes 2 --rounds 64 --model softmax --data .");
    assert!(learned.accuracy > 0.6, "{learned:?}");
}

/// The held-out rows contradict the training rows, and outnumber them four to one.
#[test]
fn held_out_rows_are_not_trained_on() {
    let home = Home::new();
    let opposite = Vec::from_iter(clusters(1200, 800).iter().map(|&(x, kind)| (x, !kind)));
    std::fs::write(home.path("test.csv"), csv(&opposite)).unwrap();
    let flags = "--nodes 2 --model logistic --rounds 24 --data clean.csv --test test.csv";
    let learned = simulate(&home, flags);
    assert!(learned.accuracy < 0.2, "{learned:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn early_stopping_beats_a_model_that_learns_rows_by_heart() {
    let home = Home::new();
    let flags = "--nodes 3 --gradient backprop --data noisy.csv --test clean.csv --model mlp:48,48";
    let stopped = simulate(&home, flags);
    let whole = simulate(&home, &format!("{flags} --rounds 800"));
    assert!(stopped.has_earlier_best && !whole.has_earlier_best, "{stopped:?} {whole:?}");
    assert!(stopped.loss < whole.loss, "{stopped:?} {whole:?}");
}

/// If each member reports the loss of its own shard, this run is rolled back 22 times.
#[test]
#[ignore = "longer: takes a few seconds"]
fn missing_reports_do_not_roll_back_a_run_with_shards() {
    let home = Home::new();
    let edges = "a b\nb c {'loss': 0.3}\na c {'loss': 0.3}\n";
    std::fs::write(home.path("lossy.edges"), edges).unwrap();
    let flags = "--topology lossy.edges --shards dirichlet:1 --seed 3 --gradient backprop \
                 --data noisy.csv --test clean.csv --model mlp:48,48";
    let learned = simulate(&home, flags);
    assert!(learned.rollbacks == 0 && learned.has_earlier_best, "{learned:?}");
}

#[test]
fn a_chessboard_is_learned_from_the_smaller_first_layer() {
    let home = Home::empty();
    write_board(&home);
    for method in ["spsa", "sparse"] {
        let flags = format!("--nodes 1 --data board.csv --rounds 200 --method {method}");
        let learned = simulate(&home, &flags);
        assert!(learned.accuracy > 0.8, "{method}: {learned:?}");
    }
}

#[test]
fn a_regression_is_learned_also_with_steps_that_are_far_too_long() {
    let home = Home::empty();
    write_houses(&home);
    let flags = "--nodes 3 --data houses.csv --task regression";
    let usual = simulate(&home, flags);
    assert!(usual.accuracy > 0.9, "{usual:?}");
    let long = simulate(&home, &format!("{flags} --step 50 --rounds 600"));
    assert!(long.accuracy > 0.9 && long.rollbacks > 0, "{long:?}");
}
