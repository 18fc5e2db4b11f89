//! Codes for missing values: those that the user names, and numbers such as -999 that are far from
//! the rest of their column. A model keeps the codes of its training rows.

use csv::StringRecord;
use unicode_normalization::UnicodeNormalization;

use super::choice::ABSENT;
use super::{TableError, TableReader, cell, features_of};
use crate::kind::{self, DecimalMark, Kind};
use crate::{Code, listed};

/// The magnitudes of usual codes, the largest first.
const CODES: [f64; 8] = [999_999.0, 99_999.0, 9999.9, 9999.0, 999.9, 999.0, 99.9, 99.0];

/// Minimum number of other values that show where the values of a column lie.
const OTHERS_MIN: usize = 8;

/// A number is unusual for a model if it is this many standard deviations from the mean.
const UNUSUAL: f64 = 6.0;

/// What a number means that looks like a code, and lies apart from the rest of its column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Meaning {
    Number,
    Missing,
    Unclear,
}

/// A cell that counts as empty.
pub(super) struct Blank {
    /// Its column, or `None` for all.
    index: Option<usize>,
    text: String,
    /// The text in Unicode's normal form C, which the cells of a mended table have.
    composed: String,
    number: Option<f64>,
}

impl Blank {
    fn new(index: Option<usize>, text: &str) -> Blank {
        Blank {
            index,
            text: text.to_owned(),
            composed: text.nfc().collect(),
            number: text.parse().ok(),
        }
    }

    fn is(&self, index: usize, cell: &str) -> bool {
        let is_number = |code: f64| match cell.parse::<f64>() {
            Ok(number) => number == code,
            Err(_) => [DecimalMark::Point, DecimalMark::Comma]
                .iter()
                .any(|mark| kind::number(cell, *mark).is_some_and(|(number, _)| number == code)),
        };
        self.index.is_none_or(|column| column == index)
            && (cell == self.text || cell == self.composed || self.number.is_some_and(is_number))
    }
}

impl TableReader<'_> {
    /// The name under which a model knows a column of this file, or else its number there.
    fn key(&self, index: usize) -> Option<String> {
        let Some(column) = self.choice.features.iter().position(|other| *other == index) else {
            return (self.choice.label == Some(index)).then(|| "the labels".into());
        };
        let name = match self.model {
            Some(model) => model.head.names.get(column).map_or("", String::as_str),
            None if self.choice.has_names => cell(&self.names, index),
            None => "",
        };
        Some(if name.is_empty() { (column + 1).to_string() } else { name.to_owned() })
    }

    /// Takes the codes that the model knows, and those that the user names.
    pub(super) fn take_known_codes(&mut self) {
        self.codes = self.model.map(|model| model.head.codes.clone()).unwrap_or_default();
        let mut keys = Vec::new();
        if !self.codes.is_empty() {
            let read = self.choice.features.iter().copied().chain(self.choice.label);
            keys.extend(read.filter(|at| *at != ABSENT).map(|at| (at, self.key(at))));
        }
        for code in self.codes.iter().filter(|code| code.is_missing) {
            let index = keys.iter().find(|(_, key)| *key == code.column).map(|(index, _)| *index);
            if code.column.is_none() || index.is_some_and(|index| !self.trusted.contains(&index)) {
                self.blanks.push(Blank::new(index, &code.value));
            }
        }
        for named in &self.columns.hints.missing_values {
            let of_column = named.split_once('=').and_then(|(column, value)| {
                Some((Some(self.columns.position(column, &self.names)?), value))
            });
            let (index, value) = of_column.unwrap_or((None, named));
            self.blanks.push(Blank::new(index, value));
            let column = index.and_then(|index| self.key(index));
            if column.is_some() == index.is_some() {
                self.codes.push(Code { column, value: value.to_owned(), is_missing: true });
            }
        }
    }

    /// The row with empty cells in place of the known codes.
    pub(super) fn without_codes(&self, row: StringRecord) -> StringRecord {
        if self.blanks.is_empty() {
            return row;
        }
        let is_code = |index, cell| self.blanks.iter().any(|blank| blank.is(index, cell));
        let cells = row.iter().enumerate();
        let mut blanked: StringRecord =
            cells.map(|(index, cell)| if is_code(index, cell) { "" } else { cell }).collect();
        blanked.set_position(row.position().cloned());
        blanked
    }

    /// Finds further codes among the features and the numbers to predict, and makes them missing.
    pub(super) fn find_codes(
        &mut self,
        values: &mut [f64],
        kinds: &[Kind],
        labels: &mut [String],
    ) -> Result<(), TableError> {
        let width: usize = kinds.iter().map(Kind::features).sum();
        let mut has_code = vec![false; width];
        for row in values.chunks(width) {
            for (has_code, value) in has_code.iter_mut().zip(row) {
                *has_code |= value.abs() >= 99.0 && CODES.contains(&value.abs());
            }
        }
        let mut found = Vec::new();
        for (column, features) in features_of(kinds).enumerate() {
            if kinds[column] != Kind::Number || !has_code[features.start] {
                continue;
            }
            let mut numbers: Vec<f64> =
                values.iter().copied().skip(features.start).step_by(width).collect();
            let trained = self.model.and_then(|model| model.scale(features.start));
            self.blank_codes(self.choice.features[column], &mut numbers, trained, &mut found)?;
            for (value, number) in
                values.iter_mut().skip(features.start).step_by(width).zip(numbers)
            {
                *value = number;
            }
        }
        if self.columns.has_targets
            && let Some(index) = self.choice.label
        {
            let target = |label: &String| label.parse().unwrap_or(f64::NAN);
            let mut targets: Vec<f64> = labels.iter().map(target).collect();
            self.blank_codes(index, &mut targets, None, &mut found)?;
            for (label, left) in labels.iter_mut().zip(targets) {
                if left.is_nan() && !target(label).is_nan() {
                    label.clear();
                }
            }
        }
        if !found.is_empty() {
            let found = listed(found.into_iter());
            self.notes.push(format!("read as missing values (see --trust-columns): {found}"));
        }
        Ok(())
    }

    /// Makes the codes among the `numbers` of a column NaN, and adds them to those that were
    /// `found`. `trained` has the mean and the standard deviation of that column in a model's
    /// training rows.
    fn blank_codes(
        &mut self,
        index: usize,
        numbers: &mut [f64],
        trained: Option<(f64, f64)>,
        found: &mut Vec<String>,
    ) -> Result<(), TableError> {
        let column = self.key(index);
        for code in CODES.into_iter().flat_map(|code| [-code, code]) {
            let value = code.to_string();
            let is_known = |known: &Code| known.column == column && known.value == value;
            if !numbers.contains(&code) || self.codes.iter().any(is_known) {
                continue;
            }
            let meaning = match trained {
                Some(trained) => meaning_for_model(code, numbers, trained),
                None => meaning(code, numbers),
            };
            let is_missing = match meaning {
                None => continue,
                Some(_) if self.trusted.contains(&index) => false,
                Some(Meaning::Unclear) => {
                    let name = self.name(index);
                    return Err(TableError::Code { column: index + 1, name, code: value });
                }
                Some(meaning) => meaning == Meaning::Missing,
            };
            if is_missing {
                for number in numbers.iter_mut().filter(|number| **number == code) {
                    *number = f64::NAN;
                }
                found.push(format!("{code} in {}", self.listed([index].into_iter())));
            }
            self.codes.push(Code { column: column.clone(), value, is_missing });
        }
        Ok(())
    }
}

/// The values of a column that are neither missing nor this code, nor another negative one.
fn others(code: f64, numbers: &[f64]) -> impl Iterator<Item = f64> + Clone {
    let is_code = move |number: f64| number == code || (code < 0.0 && CODES.contains(&-number));
    numbers.iter().copied().filter(move |number| !number.is_nan() && !is_code(*number))
}

/// What a code means among the `numbers` of its column. `None` if nothing sets it apart.
fn meaning(code: f64, numbers: &[f64]) -> Option<Meaning> {
    let others = others(code, numbers);
    let count = others.clone().count();
    let low = others.clone().reduce(f64::min)?;
    let high = others.clone().reduce(f64::max)?;
    if count < OTHERS_MIN || low == high {
        return None;
    }
    let distance = (low - code).max(code - high);
    // The distance from the other values, in units of their range.
    let gap = distance / (high - low);
    // The year 99 is near the years 92 to 95, however narrow their range is.
    if 3.0 * distance < code.abs() {
        return None;
    }
    if code < 0.0 {
        return (gap > 1.0 || low >= 0.0).then_some(Meaning::Missing);
    }
    // A positive one may be real: a price, or the cap of a column with a long tail.
    let rows = numbers.iter().filter(|number| **number == code).count();
    let mean = others.clone().sum::<f64>() / count as f64;
    let variance = others.map(|number| (number - mean).powi(2)).sum::<f64>() / count as f64;
    let is_plausible = rows == 1 || high - low > 10.0 * variance.sqrt();
    match gap {
        ..=1.0 => None,
        _ if rows > count => Some(Meaning::Unclear),
        10.0.. => Some(Meaning::Missing),
        _ if is_plausible => Some(Meaning::Number),
        3.0.. => Some(Meaning::Missing),
        _ => Some(Meaning::Unclear),
    }
}

/// What a code means that a model's training rows did not show. Their values had this mean and
/// standard deviation.
fn meaning_for_model(code: f64, numbers: &[f64], (mean, deviation): (f64, f64)) -> Option<Meaning> {
    let distance = (code - mean).abs();
    let is_unusual = distance > UNUSUAL * deviation && 3.0 * distance > code.abs();
    let has_others = others(code, numbers).count() >= OTHERS_MIN;
    if has_others && (is_unusual || code < 0.0) {
        meaning(code, numbers)
    } else if is_unusual && code < 0.0 {
        Some(Meaning::Missing)
    } else {
        // With few rows, only a number far beyond the long tail of a column stands out.
        (is_unusual && distance > UNUSUAL * UNUSUAL * deviation).then_some(Meaning::Unclear)
    }
}
