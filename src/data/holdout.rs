//! Holding out a fifth of the rows where no test set is given.

use std::collections::BTreeMap;

use ndarray::{Array2, Axis};

use super::cells::canonical;
use super::text::JOINT;
use super::{Raw, Values, slice};

/// At most one row in this many is held out.
const PART: u64 = 5;

/// About the largest number of texts that are held out. A language model evaluates ten times as many in a minute. With this
/// number, its accuracy is known to one point.
const TEXTS_MAX: usize = 2000;

/// Of a smaller table, no row is held out unless its hash says so.
const ROWS_MIN: usize = 20;

/// With this many copies of a row on average, a table has few kinds of rows. Fewer copies may come
/// from a file that was appended to itself, or from oversampling.
const COPIES_MIN: usize = 5;

/// Up to this number of different rows, a table of categories has few kinds of rows in any case.
const KINDS_MAX: usize = 100;

/// Splits a table into rows to train on and rows to hold out, or `None` when either is empty.
///
/// The BLAKE3 hash of a row's values decides. A row is held out if the first eight bytes of the hash, as a
/// little-endian number, are a multiple of five, or of a larger number if there are 12,000 texts or more. So the split
/// does not depend on the order of the rows. Rows of equal values are not on both sides, unless the
/// table [has few kinds of rows](has_few_kinds). Then a fifth of each kind is held out.
///
/// If `has_classes`, no class is held out as a whole. Of such a class, the row with the smallest hash stays in training.
/// If a table has so few different rows that none is chosen, those with the largest hash are.
pub fn split(raw: Raw, has_classes: bool) -> Option<(Raw, Raw)> {
    let [train, test] = by_hash(&raw, has_classes)?;
    Some((select(&raw, &train), select(&raw, &test)))
}

/// Splits a member's own rows. If [`split`] cannot, the last row is held out: the run may have been made with this member.
pub(super) fn split_own(raw: &Raw, has_classes: bool) -> Option<(Raw, Raw)> {
    let last = raw.labels.len().checked_sub(1).filter(|last| *last > 0)?;
    let [train, test] =
        by_hash(raw, has_classes).unwrap_or_else(|| [(0..last).collect(), vec![last]]);
    Some((select(raw, &train), select(raw, &test)))
}

/// The rows to train on, and those to hold out.
fn by_hash(raw: &Raw, has_classes: bool) -> Option<[Vec<usize>; 2]> {
    let rows =
        rumormill_base::progress::through("the choice of held-out rows", 0..raw.labels.len());
    let mut hashes: Vec<u64> = rows.map(|row| hash(&raw.values, row)).collect();
    if raw.head.is_mended && has_few_kinds(&raw.values, &hashes) {
        count_copies(&mut hashes, &raw.labels);
    }
    let part = match &raw.values {
        Values::Texts(texts) => PART.max((texts.len() / TEXTS_MAX) as u64),
        _ => PART,
    };
    let mut kept = std::collections::BTreeSet::new();
    if has_classes {
        let mut first: BTreeMap<String, (bool, u64)> = BTreeMap::new();
        for (label, &hash) in raw.labels.iter().zip(&hashes) {
            // Rows to train on come first.
            let row = (hash.is_multiple_of(part), hash);
            let least = first.entry(canonical(label)).or_insert(row);
            *least = row.min(*least);
        }
        kept.extend(first.into_values().map(|(_, hash)| hash));
    }
    let free = || hashes.iter().filter(|hash| !kept.contains(hash));
    let only = free()
        .max()
        .filter(|_| !free().any(|hash| hash.is_multiple_of(part)) && hashes.len() >= ROWS_MIN);
    let is_held =
        |hash: &u64| (hash.is_multiple_of(part) && !kept.contains(hash)) || Some(hash) == only;
    let rows = |out: bool| -> Vec<usize> {
        (0..hashes.len()).filter(|&row| is_held(&hashes[row]) == out).collect()
    };
    Some([rows(false), rows(true)]).filter(|parts| !parts.iter().any(Vec::is_empty))
}

/// Whether most rows repeat because few different ones are possible. New rows will then be of the
/// same kinds, so a model must see each kind.
fn has_few_kinds(values: &Values, hashes: &[u64]) -> bool {
    let mut sorted = hashes.to_vec();
    sorted.sort_unstable();
    let kinds = sorted.chunk_by(u64::eq).count();
    let singles = sorted.chunk_by(u64::eq).filter(|copies| copies.len() == 1).count();
    let are_categories = match values {
        Values::Texts(_) => return false,
        Values::Bytes(_) => true,
        Values::Numbers(numbers) => numbers.iter().all(|n| n.is_nan() || n.fract() == 0.0),
    };
    2 * singles < hashes.len()
        && (hashes.len() >= COPIES_MIN * kinds || (are_categories && kinds <= KINDS_MAX))
}

/// Adds 0, 1, 2, … to the hashes of equal rows, in the order of their labels.
fn count_copies(hashes: &mut [u64], labels: &[String]) {
    let mut rows: Vec<(u64, &String, usize)> =
        (0..hashes.len()).map(|row| (hashes[row], &labels[row], row)).collect();
    rows.sort_unstable();
    for copies in rows.chunk_by(|a, b| a.0 == b.0) {
        for (copy, (hash, _, row)) in (0..).zip(copies) {
            hashes[*row] = hash.wrapping_add(copy);
        }
    }
}

/// Splits running text: its last fifth is held out. So both parts stay whole. A text of one row is not split.
pub fn end(raw: Raw) -> (Raw, Option<Raw>) {
    let rows = raw.labels.len();
    let held = (rows / PART as usize).max(1);
    if rows <= held {
        return (raw, None);
    }
    let part = |rows: std::ops::Range<usize>| select(&raw, &rows.collect::<Vec<_>>());
    (part(0..rows - held), Some(part(rows - held..rows)))
}

fn hash(values: &Values, row: usize) -> u64 {
    let mut hasher = blake3::Hasher::new_derive_key("rumormill v1 holdout");
    match values {
        Values::Bytes(values) => hasher.update(slice(values.row(row))),
        Values::Numbers(values) => {
            let row: Vec<u8> = values.row(row).iter().flat_map(|v| v.to_le_bytes()).collect();
            hasher.update(&row)
        }
        // A pair is held out however its texts are joined, so that a continued run has the same rows.
        Values::Texts(texts) => hasher.update(texts[row].replace(JOINT, "\n").as_bytes()),
    };
    let hash = hasher.finalize();
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

pub(super) fn select(raw: &Raw, rows: &[usize]) -> Raw {
    fn pick<T: Copy>(values: &Array2<T>, rows: &[usize]) -> Array2<T> {
        values.select(Axis(0), rows)
    }
    let values = match &raw.values {
        Values::Bytes(values) => Values::Bytes(pick(values, rows)),
        Values::Numbers(values) => Values::Numbers(pick(values, rows)),
        Values::Texts(texts) => Values::Texts(rows.iter().map(|&row| texts[row].clone()).collect()),
    };
    let labels = rows.iter().map(|&row| raw.labels[row].clone()).collect();
    let (head, notes) = (raw.head.clone(), raw.notes.clone());
    Raw { values, labels, scaling: raw.scaling, head, notes }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Scaling;

    fn table(rows: usize, distinct: usize) -> Raw {
        let values = Array2::from_shape_fn((rows, 2), |(row, column)| {
            (row % distinct) as f64 + column as f64 / 2.0
        });
        let labels = (0..rows).map(|row| (row % 2).to_string()).collect();
        Raw::new(Values::Numbers(values), labels, Scaling::PerColumn)
    }

    #[test]
    fn about_a_fifth_is_held_out() {
        let (train, test) = split(table(10_000, 10_000), true).unwrap();
        assert_eq!(train.labels.len() + test.labels.len(), 10_000);
        // Standard deviation 40; five of them is one in a million.
        assert!(test.labels.len().abs_diff(2000) < 200, "{}", test.labels.len());
    }

    #[test]
    fn of_many_texts_some_thousands_are_held_out() {
        let texts = (0..40_000).map(|row| row.to_string()).collect();
        let labels = vec![String::new(); 40_000];
        let raw = Raw::new(Values::Texts(texts), labels, Scaling::PerColumn);
        let (_, test) = split(raw, false).unwrap();
        assert!(test.labels.len().abs_diff(2000) < 200, "{}", test.labels.len());
    }

    #[test]
    fn equal_rows_are_never_on_both_sides() {
        let (train, test) = split(table(1000, 40), true).unwrap();
        let (Values::Numbers(train), Values::Numbers(test)) = (train.values, test.values) else {
            panic!("the kind of values does not change");
        };
        assert!(
            test.rows().into_iter().all(|held| train.rows().into_iter().all(|row| row != held))
        );
    }

    /// scikit-learn's `train_test_split` refuses to stratify such tables. Here a class with one row is trained on.
    #[test]
    fn every_class_is_trained_on() {
        let mut raw = table(200, 200);
        raw.labels = (0..200).map(|row| (row.max(100)).to_string()).collect();
        let (train, test) = split(raw, true).unwrap();
        assert_eq!(train.labels.iter().collect::<std::collections::BTreeSet<_>>().len(), 100);
        assert!(test.labels.iter().all(|label| label == "100"));
    }

    #[test]
    fn rows_that_are_all_equal_cannot_be_split() {
        assert_eq!(split(table(10, 1), true), None);
    }
}
