//! Rows and columns of a table that are no data: totals, the numbers of the rows, and columns that never change.

use csv::StringRecord;
use ndarray::{ArrayView1, Axis};

use crate::kind::Kind;
use crate::{Raw, TableHead, Values, excerpt, listed};

/// Minimum number of rows to notice that a column only counts them, or never changes.
const COUNTED_MIN: usize = 20;

/// Minimum number of rows above a total. With fewer, a sum may be chance.
const SUMMED_MIN: usize = 8;

/// What people and spreadsheets write into a row of totals.
const TOTALS: [&str; 8] =
    ["total", "totals", "grand total", "sum", "summe", "gesamt", "ergebnis", "totale"];

/// What often stands for a missing number, with either sign.
const CODES: [f64; 5] = [99.0, 999.0, 9999.0, 99_999.0, 999_999.0];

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

/// Leaves out a first column of row numbers without a name, as pandas writes it. Says if other columns only count the rows, or never change.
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
    let counts = |column: &ArrayView1<'_, f64>| {
        column.len() >= COUNTED_MIN && column.windows(2).into_iter().all(|w| w[1] == w[0] + 1.0)
    };
    if let Some(index) = values.columns().into_iter().position(|column| counts(&column)) {
        let name =
            names.get(index).map_or_else(|| format!("{}", index + 1), |name| format!("{name:?}"));
        raw.notes.push(format!(
            "warning: column {name} only counts the rows; if it is no measurement, leave it out with --ignore-columns"
        ));
    }
}

/// Warns of numbers such as -999, if several rows have one that is far from all others of its column.
pub(super) fn codes_for_missing(raw: &Raw) -> Option<String> {
    let Values::Numbers(values) = &raw.values else { return None };
    let mut codes = vec![None; values.ncols()];
    for row in values.rows() {
        let found = codes.iter_mut().zip(row).filter(|(_, value)| CODES.contains(&value.abs()));
        found.for_each(|(code, value)| {
            *code = Some(*value).filter(|value| value.abs() > code.map_or(0.0, f64::abs)).or(*code)
        });
    }
    let names = raw.head.features();
    let named = |(index, code): (usize, Option<f64>)| {
        let (code, column) = (code?, values.column(index));
        let rows = column.iter().filter(|value| **value == code).count();
        let others = || column.iter().copied().filter(|value| *value != code);
        let (low, high) = (others().reduce(f64::min)?, others().reduce(f64::max)?);
        let name =
            names.get(index).map_or_else(|| format!("column {}", index + 1), |name| excerpt(name));
        (rows > 1 && low < high && (low - code).max(code - high) > high - low)
            .then(|| format!("{code} in {name}"))
    };
    let found = listed(codes.into_iter().enumerate().filter_map(named));
    (!found.is_empty()).then(|| {
        format!("warning: some numbers are far from all others: {found}; if they stand for missing values, empty these cells")
    })
}

/// Whether all numbers are whole and different.
fn are_numbers_of_rows(column: ArrayView1<'_, f64>) -> bool {
    let mut sorted = column.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.iter().all(|value| value.fract() == 0.0) && sorted.windows(2).all(|w| w[0] < w[1])
}
