//! Rows and columns of a table that are no data: totals, the numbers of the rows, and columns that never change.

use std::collections::BTreeSet;

use csv::StringRecord;
use ndarray::{ArrayView1, Axis};

use crate::kind::Kind;
use crate::{Raw, TableHead, Values, excerpt, listed};

/// Minimum number of rows to notice that a column never changes.
const COUNTED_MIN: usize = 20;

/// Minimum number of rows above a total. With fewer, a sum may be chance.
const SUMMED_MIN: usize = 8;

/// What people and spreadsheets write into a row of totals.
const TOTALS: [&str; 8] =
    ["total", "totals", "grand total", "sum", "summe", "gesamt", "ergebnis", "totale"];

/// What they write into a row of subtotals, besides those words.
const SUBTOTALS: [&str; 3] = ["subtotal", "zwischensumme", "teilergebnis"];

/// Whether the `last` row of a table has totals: half of its numbers are the sums of their columns, or its first cell says so.
///
/// `values` are the features, row by row. `is_single` tells whether no other row has the last one's cell in a column.
pub(super) fn ends_with_totals(
    values: &[f64],
    labels: &[String],
    last: &StringRecord,
    is_single: impl Fn(usize) -> bool,
) -> bool {
    if labels.len() <= SUMMED_MIN {
        return false;
    }
    let width = values.len() / labels.len();
    let (above, totals) = values.split_at(values.len() - width);
    let features = totals
        .iter()
        .enumerate()
        .map(|(column, total)| is_sum(*total, above.iter().skip(column).step_by(width).copied()));
    let mut targets = labels.iter().map(|label| label.parse().unwrap_or(f64::NAN));
    let target = targets.next_back().and_then(|total| is_sum(total, targets));
    let sums = Vec::from_iter(features.flatten().chain(target));
    let first = last.iter().position(|cell| !cell.is_empty());
    let says_so = |column: usize| {
        TOTALS.contains(&last[column].trim_end_matches(':').to_lowercase().as_str())
            && is_single(column)
    };
    (sums.contains(&true) && 2 * sums.iter().filter(|is| **is).count() >= sums.len())
        || first.is_some_and(says_so)
}

/// Whether a cell has a word for a total, as `Subtotal` and `North total` do.
pub(super) fn mentions_total(cell: &str) -> bool {
    cell.split(|letter: char| !letter.is_alphabetic()).any(|word| {
        let mut words = TOTALS.iter().chain(&SUBTOTALS);
        words.any(|total| total.eq_ignore_ascii_case(word))
    })
}

/// The rows with subtotals: those of the `mentioned` ones in which half of the numbers are the sums
/// of the rows since the last subtotal. `values` are the features, row by row.
pub(super) fn subtotals(values: &[f64], labels: &[String], mentioned: &[usize]) -> BTreeSet<usize> {
    let mut found = BTreeSet::new();
    let Some(&last) = mentioned.last() else { return found };
    let width = values.len() / labels.len();
    let mut sums = vec![0.0; width + 1];
    let mut summed = 0;
    for row in 0..=last {
        let target = labels[row].parse().unwrap_or(f64::NAN);
        let numbers = values[row * width..][..width].iter().copied().chain([target]);
        let known = numbers.enumerate().filter(|(_, number)| number.is_normal());
        let is_sum =
            |(column, number): &(usize, f64)| (number - sums[*column]).abs() <= 1e-4 * number.abs();
        let matches = known.clone().filter(is_sum).count();
        let is_total = summed > 0 && matches > 0 && 2 * matches >= known.clone().count();
        if is_total && mentioned.binary_search(&row).is_ok() {
            found.insert(row);
            sums.fill(0.0);
            summed = 0;
        } else {
            for (column, number) in known {
                sums[column] += number;
            }
            summed += 1;
        }
    }
    // A category may be called so, too. Then few of its rows are sums.
    if 2 * found.len() < mentioned.len() {
        found.clear();
    }
    found
}

/// Whether a number is the sum of others, and far larger than each of them. `None` if it is missing.
fn is_sum(total: f64, above: impl Iterator<Item = f64>) -> Option<bool> {
    if total.is_nan() {
        return None;
    }
    let known = above.filter(|value| !value.is_nan());
    let (sum, largest) =
        known.fold((0.0, 0.0_f64), |(sum, largest), value| (sum + value, largest.max(value.abs())));
    Some(total.abs() > 2.0 * largest && (total - sum).abs() <= 1e-4 * total.abs())
}

/// Leaves out a first column of row numbers without a name, as pandas writes it. Says if other
/// columns never change.
pub(super) fn columns(raw: &mut Raw) {
    let Values::Numbers(values) = &mut raw.values else { return };
    let TableHead { names, kinds, .. } = &mut raw.head;
    let is_nameless = names.first().is_some_and(|name| name.is_empty() || name == "Unnamed: 0");
    let is_nameless = is_nameless && kinds.first().is_none_or(|kind| *kind == Kind::Number);
    if is_nameless && values.ncols() > 1 && are_numbers_of_rows(values.column(0)) {
        let rest: Vec<usize> = (1..values.ncols()).collect();
        *values = values.select(Axis(1), &rest);
        names.remove(0);
        kinds.drain(..kinds.len().min(1));
        raw.notes.push(
            "the first column has no name and only numbers the rows, so it is left out".into(),
        );
    }
    let features = raw.head.features();
    let names = &features;
    let is_constant = |column: ArrayView1<'_, f64>| {
        let mut known = column.into_iter().filter(|value| !value.is_nan());
        column.len() >= COUNTED_MIN
            && known.next().is_none_or(|first| known.all(|value| value == first))
    };
    let constant = names.iter().zip(values.columns()).filter(|(_, column)| is_constant(*column));
    let constant = listed(constant.map(|(name, _)| excerpt(name)));
    raw.notes.extend(
        (!constant.is_empty())
            .then(|| format!("the same in all rows, so nothing is learned from: {constant}")),
    );
}

/// Whether all numbers are whole and different.
fn are_numbers_of_rows(column: ArrayView1<'_, f64>) -> bool {
    let mut sorted = column.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.iter().all(|value| value.fract() == 0.0) && sorted.windows(2).all(|w| w[0] < w[1])
}
