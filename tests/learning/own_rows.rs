//! Members with files of their own.

use std::collections::BTreeSet;

use super::simulate;
use crate::network::own_rows::{friends, unlike_sites};
use crate::support::{Home, clusters};

/// Each file lacks one of three classes, so neither reaches more than 0.67 alone.
#[test]
#[ignore = "longer: takes a few seconds"]
fn two_files_teach_all_classes() {
    let flags = "--shards own --data mine.csv --data theirs.jsonl --test all.csv";
    let learned = simulate(&friends(), flags);
    assert!(learned.accuracy > 0.85, "{learned:?}");
}

/// Seven classes around the axes, in a file for each of these lists of classes, and in `new.csv`.
fn sites(lists: &[&[usize]]) -> (Home, String) {
    let home = Home::empty();
    let write = |name: &str, classes: &[usize], first: usize| {
        let row = |(index, ([.., a, b], _)): (usize, ([f64; 6], bool))| {
            let class = classes[index % classes.len()];
            let (sine, cosine) = (class as f64 * std::f64::consts::TAU / 7.0).sin_cos();
            format!("{:.3},{:.3},c{class}\n", a + 3.0 * sine, b + 3.0 * cosine)
        };
        let rows: String = clusters(280, first).into_iter().enumerate().map(row).collect();
        std::fs::write(home.path(name), format!("x,y,class\n{rows}")).unwrap();
    };
    let mut flags = "--shards own --model softmax --test new.csv".to_owned();
    for (site, classes) in lists.iter().enumerate() {
        write(&format!("{site}.csv"), classes, 300 * site);
        flags += &format!(" --data {site}.csv");
    }
    let all: BTreeSet<usize> = lists.concat().into_iter().collect();
    let all: Vec<usize> = all.into_iter().collect();
    write("new.csv", &all, 3000);
    (home, flags)
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn sites_with_a_class_of_their_own_are_not_left_out() {
    let common = &[0, 1, 2, 3];
    let (home, flags) = sites(&[common, common, common, common, &[4], &[5], &[6]]);
    let default = simulate(&home, &flags);
    let mean = simulate(&home, &format!("{flags} --method sparse --selection mean"));
    let judged = simulate(&home, &format!("{flags} --method sparse --selection nna"));
    assert!(default.left_out.is_empty() && !judged.left_out.is_empty(), "{default:?} {judged:?}");
    assert!(default.accuracy > mean.accuracy - 0.01, "{default:?} {mean:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_liar_with_long_records_does_not_ruin_sites_with_other_classes() {
    let common = &[0, 1, 2, 3];
    let (home, flags) = sites(&[common, common, common, &[4]]);
    let flags = flags.replace(" --model softmax", "");
    let attacked = simulate(&home, &format!("{flags} --faulty @0:largest-opposing"));
    assert!(attacked.accuracy > 0.7 && attacked.left_out == [0], "{attacked:?}");
}

#[test]
fn a_method_that_would_leave_out_sites_with_other_classes_asks_for_a_choice() {
    let common = &[0, 1, 2, 3];
    let (home, flags) = sites(&[common, common, common, &[4]]);
    let refused = home.run(&format!("local {flags} --method spsa"), 1);
    assert!(refused.stderr.contains("--selection mean if all members trust"), "{refused:#?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_liar_among_alike_sites_is_left_out() {
    let (home, flags) = sites(&[&[0, 1, 2, 3][..]; 4]);
    assert_eq!(simulate(&home, &format!("{flags} --faulty 1:sign-flip")).left_out.len(), 1);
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
