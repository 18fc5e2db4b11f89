//! Members with files of their own.

use super::simulate;
use crate::network::own_rows::{friends, unlike_sites};

/// Each file lacks one of three classes, so neither reaches more than 0.67 alone.
#[test]
#[ignore = "longer: takes a few seconds"]
fn two_files_teach_all_classes() {
    let flags = "--shards own --data mine.csv --data theirs.jsonl --test all.csv";
    let learned = simulate(&friends(), flags);
    assert!(learned.accuracy > 0.85, "{learned:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_site_with_one_class_or_without_a_column_does_not_drag_the_model() {
    let home = unlike_sites();
    for [first, second] in [["mine", "class"], ["class", "mine"], ["mine", "column"]] {
        let flags = format!("--shards own --data {first}.csv --data {second}.csv --test new.csv");
        let learned = simulate(&home, &flags);
        assert!(learned.accuracy > 0.93, "{flags}: {learned:?}");
    }
}
