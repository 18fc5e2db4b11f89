//! What users say about the columns of a file ([`Columns`]), and what labels are.

use std::collections::BTreeMap;

use csv::StringRecord;
use serde::Deserialize;
use unicode_normalization::UnicodeNormalization;

use super::kind::DecimalMark;
use super::labels::Spellings;
use super::sheet::SAMPLE;

/// Minimum number of rows below a line of names that nothing but its label gives away.
const ROWS_BELOW_NAMES: usize = 8;

/// Cells that stand for a missing value, as pandas reads them.
const MISSING: [&str; 12] =
    ["", "#N/A", "<NA>", "N/A", "NA", "NULL", "NaN", "None", "n/a", "nan", "null", "?"];

/// What the user says about the columns of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Columns {
    /// The sheet of a workbook: a name, or a number from 1. `None` if the file decides.
    pub sheet: Option<String>,
    /// The column of texts, or its key in a JSON object, in the same way. Commas separate columns that are joined.
    pub text: Option<String>,
    /// The column of labels, in the same way.
    pub label: Option<String>,
    /// Whether the first line names the columns. `None` if the file decides.
    pub header: Option<bool>,
    /// What becomes of missing numbers.
    pub missing: Missing,
    /// Columns that are left out, by name or by number from 1.
    pub ignored: Vec<String>,
    /// What separates the decimals of numbers. `None` if the file decides.
    pub decimal: Option<DecimalMark>,
    /// What settles doubts about single columns.
    pub hints: Hints,
    /// The same for a file of held-out rows that is new to its run, in addition.
    pub of_new_test: Option<Hints>,
    /// Whether labels that are nearly the same are one class. `None` if the labels decide.
    pub spellings: Option<Spellings>,
    /// Whether a table is read as releases up to 0.8.0 did it: row numbers are features, -999 is a
    /// number, each spelling is a class, and equal rows are always held out together. The keys in a
    /// conversation are sorted, Parquet's durations have their file's unit, and text has few encodings.
    pub is_literal: bool,
    /// Labels that are read as others, each as `OLD=NEW`.
    pub renamed_labels: Vec<String>,
    /// Whether the labels are numbers to predict.
    pub has_targets: bool,
    /// Whether a summary of the rows leaves this machine. Then a file is refused if an ignored column would be in it.
    pub is_summarized: bool,
    /// Whether a folder is read as release 0.4.0 did it: all splits are one table, and a Delta table's partitions come first.
    pub is_one_table: bool,
    /// Whether columns are read as release 0.7.0 did it: a cell of the first line wins over a column's number, and nothing
    /// marks where the texts of a pair meet.
    pub prefers_names: bool,
    /// The columns of texts that a model was trained on
    /// ([`TableHead::texts`](crate::TableHead::texts)). They count unless `text` names others.
    pub trained_texts: Vec<String>,
}

/// What the user says about columns that look like a mistake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hints {
    /// Columns that are right as they are, by name or by number from 1.
    pub trusted: Vec<String>,
    /// Cells that stand for a missing value: `VALUE` in all columns, or `COLUMN=VALUE`.
    pub missing_values: Vec<String>,
}

impl Hints {
    /// The hints in two lists whose entries are separated by commas.
    pub fn new(trusted: Option<&str>, missing_values: Option<&str>) -> Hints {
        let entries = |list: Option<&str>| {
            let entries = list.unwrap_or_default().split(',').map(str::trim);
            entries.filter(|entry| !entry.is_empty()).map(String::from).collect()
        };
        Hints { trusted: entries(trusted), missing_values: entries(missing_values) }
    }
}

impl Columns {
    /// The position of a column that the user names by its number from 1, or by its header.
    pub(super) fn position(&self, asked: &str, first: &StringRecord) -> Option<usize> {
        match self.prefers_names {
            true => position(asked, first),
            false => numbered(asked, first).or_else(|| position(asked, first)),
        }
    }

    /// Whether the user has named a column by its cell in the first line, which is then a header.
    pub(super) fn is_header_cell(&self, asked: &str, first: &StringRecord) -> bool {
        first.iter().any(|cell| cell == asked)
            && (self.prefers_names || numbered(asked, first).is_none())
    }

    /// A warning if a number that the user gave is also the name of another column, as in the files of pandas.
    pub(super) fn ambiguity(&self, first: &StringRecord, has_names: bool) -> Option<String> {
        let counts_from_zero =
            first.iter().enumerate().all(|(place, cell)| cell.parse() == Ok(place));
        let texts = self.text.iter().flat_map(|asked| asked.split(','));
        let mut asked = texts.chain(self.label.iter().chain(&self.ignored).map(String::as_str));
        let asked = asked.find(|asked| self.position(asked, first) != position(asked, first))?;
        let other = position(asked, first)? + 1;
        (has_names || counts_from_zero).then(|| {
            format!("warning: {asked} means column {asked}, counted from 1; for the column that is called {asked}, write {other}")
        })
    }

    /// The name of an ignored column among those that are `read`, if the rows are summarized.
    pub(super) fn leaked(&self, first: &StringRecord, read: &[usize]) -> Option<String> {
        let is_read =
            |name: &&String| self.position(name, first).is_some_and(|at| read.contains(&at));
        self.ignored.iter().find(is_read).filter(|_| self.is_summarized).cloned()
    }
}

/// What becomes of a row with a missing number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Missing {
    /// The file is refused.
    Error,
    /// The row is left out.
    Drop,
    /// The mean of its column in the training rows takes its place. A row without a label is left out.
    #[default]
    Mean,
}

rumormill_base::named!(Missing, "way to treat missing values");

/// Whether a cell stands for a missing value.
pub(super) fn is_missing(cell: &str) -> bool {
    // Most cells are numbers.
    !cell.starts_with(|first: char| first.is_ascii_digit() || first == '-')
        && MISSING.contains(&cell)
}

/// Whether the first line names the columns, by its cell in the column of labels.
///
/// It does if it is a word and all labels below are numbers. It also does if it occurs once, and every other label
/// occurs several times.
pub(super) fn is_name_of_labels<'a>(first: &str, below: impl Iterator<Item = &'a str>) -> bool {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for label in below.take(SAMPLE).filter(|label| !is_missing(label)) {
        *counts.entry(label).or_default() += 1;
    }
    let is_number = |text: &str| text.parse::<f64>().is_ok();
    if counts.is_empty() || counts.contains_key(first) {
        return false;
    }
    let is_word_among_numbers = !is_number(first) && counts.keys().all(|label| is_number(label));
    let rows: usize = counts.values().sum();
    is_word_among_numbers || (rows >= ROWS_BELOW_NAMES && counts.values().all(|count| *count > 1))
}

/// The position of the column with this number from 1, if there is one.
pub(super) fn numbered(asked: &str, first: &StringRecord) -> Option<usize> {
    asked.parse::<usize>().ok()?.checked_sub(1).filter(|place| *place < first.len())
}

/// The position of the column with this name, or else with this number from 1.
pub(super) fn position(asked: &str, first: &StringRecord) -> Option<usize> {
    let exact = first.iter().position(|cell| cell == asked);
    exact.or_else(|| numbered(asked, first)).or_else(|| {
        let name = plain_name(asked);
        let mut found =
            (0..first.len()).filter(|index| !name.is_empty() && plain_name(&first[*index]) == name);
        // Two similar names could be exchanged.
        let place = found.next()?;
        found.next().is_none().then_some(place)
    })
}

/// A name without what people change about it: capitals, blanks, the code of accents, and a unit in brackets.
pub(super) fn plain_name(name: &str) -> String {
    let name = name.split(['(', '[']).next().filter(|name| !name.trim().is_empty()).unwrap_or(name);
    name.nfc().filter(|letter| letter.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// The unit in a name such as `load (kg)`.
pub(super) fn unit_in_name(name: &str) -> Option<&str> {
    let unit = name.split_once(['(', '['])?.1.trim_end().strip_suffix([')', ']'])?.trim();
    Some(unit).filter(|unit| !unit.is_empty())
}

/// Whether these are two ways to write one unit.
pub(super) fn is_same_unit(a: &str, b: &str) -> bool {
    let plain = |unit: &str| unit.replace(['°', ' ', '.'], "").to_lowercase();
    plain(a) == plain(b)
}

/// Whether the user has named a column among the `asked` ones.
pub(super) fn is_among(name: &str, asked: &[String]) -> bool {
    asked.iter().any(|asked| plain_name(asked) == plain_name(name))
}

/// A label in one form, so that `1`, `01`, `+1` and `1.0` are one class, and so are `true` and `True`. Accents have one code. Other numbers may be
/// codes, such as versions, and stay as they are.
pub fn canonical(label: &str) -> String {
    let whole = match label.split_once('.') {
        Some((whole, zeros)) if zeros.bytes().all(|byte| byte == b'0') => whole,
        _ => label,
    };
    match whole.parse::<i128>() {
        Ok(number) => number.to_string(),
        _ if ["true", "false"].iter().any(|truth| label.eq_ignore_ascii_case(truth)) => {
            label.to_ascii_lowercase()
        }
        _ if label.is_ascii() => label.to_owned(),
        _ => label.nfc().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_names_is_known_by_its_label() {
        let is_name = |first: &str, below: &str| is_name_of_labels(first, below.split(' '));
        assert!(is_name("stars", "5 1 5"));
        assert!(is_name("kind", "a b a b a b a b"));
        assert!(!is_name("a", "a b a b a b a b"));
        assert!(!is_name("c", "a b a b a b a d"), "d is a class with one row, so c may be one");
        assert!(!is_name("1.5", "2 3 4 5 6 7 8 9 10"), "targets of a regression");
    }

    #[test]
    fn one_class_has_one_label() {
        for (label, is) in
            [("1", "1"), ("01", "1"), ("+1", "1"), ("1.0", "1"), ("-0.0", "0"), ("True", "true")]
        {
            assert_eq!(canonical(label), is);
        }
        for label in ["nan", "inf", "a", "0.5", "3.10", "1E5", "."] {
            assert_eq!(canonical(label), label);
        }
    }
}
