//! Columns that only number the rows, or name them.
//!
//! In a table that is sorted by its labels, such a column predicts them, also in held-out rows. It
//! says nothing about new rows.

use std::collections::BTreeMap;

use super::{TableError, TableReader, cell, features_of};
use crate::kind::Kind;

/// Minimum number of different values in a column whose name does not call it an identifier.
const COUNTED_MIN: usize = 20;

/// Maximum number of rows per identifier, on average. With more, a column such as `store_id` holds
/// categories.
const ROWS_PER_ID_MAX: usize = 10;

/// Last words of the names of identifiers.
const IDS: &str = "id uid uuid";

/// Last words that may also end the name of a measurement, as in `atomic number`.
const NUMBERS: &str = "no nr num number nummer";

/// Whole names of columns that number rows. pandas and R may also leave the name empty.
const ROW_NUMBERS: &str = "case customer idx index key lfdnr line no nr number obs observation \
    participant patient record respondent row rowid rownames rownumber sample serial slno sno \
    subject unnamed0";

/// Words in the names of measurements. These may rise by one from row to row, too.
const MEASURES: &str = "age amount area date day days depth distance dose epoch height hour jahr \
    length load mass minute month period price quarter score second size speed step t tag \
    temperature time timestamp week weight width x y year years";

/// What the name and the values of a column say about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Feature,
    Identifier,
    /// Its values could number the rows, but its name does not say so.
    Counter,
}

impl TableReader<'_> {
    /// Takes identifiers out of the `values`. Their columns then count as texts.
    pub(super) fn leave_out_identifiers(
        &mut self,
        values: &mut Vec<f64>,
        kinds: &mut [Kind],
        labels: &[String],
    ) -> Result<(), TableError> {
        let width: usize = kinds.iter().map(Kind::features).sum();
        let mut is_kept = vec![true; width];
        let mut found = Vec::new();
        for (column, features) in features_of(kinds).enumerate() {
            let index = self.choice.features[column];
            let name = self.choice.has_names.then(|| words(cell(&self.names, index)));
            let numbers = || values.iter().copied().skip(features.start).step_by(width);
            let is_alone = features.len() == width;
            let verdict = match &kinds[column] {
                _ if self.trusted.contains(&index) => Verdict::Feature,
                Kind::Number => judge_numbers(name.as_deref(), numbers(), column == 0),
                Kind::Words(all) if !is_alone && names_rows(&name, all.len(), labels.len()) => {
                    Verdict::Identifier
                }
                _ => Verdict::Feature,
            };
            match verdict {
                Verdict::Feature => continue,
                Verdict::Counter if is_alone => continue,
                Verdict::Counter if predicts(numbers(), labels, self.columns.has_targets) => {
                    return Err(TableError::Counter { column: index + 1, name: self.name(index) });
                }
                Verdict::Counter | Verdict::Identifier => {}
            }
            is_kept[features].fill(false);
            found.push(column);
        }
        if found.is_empty() {
            return Ok(());
        }
        let names = self.listed(found.iter().map(|column| self.choice.features[*column]));
        if !is_kept.contains(&true) && !kinds.contains(&Kind::Text) {
            return Err(TableError::OnlyIdentifiers(names));
        }
        self.notes
            .push(format!("left out as row numbers or identifiers (see --trust-columns): {names}"));
        self.is_numbered = self.choice.has_names && self.choice.features[found[0]] == 0;
        let mut keeps = is_kept.iter().cycle();
        values.retain(|_| keeps.next() == Some(&true));
        for column in found {
            kinds[column] = Kind::Text;
        }
        Ok(())
    }
}

/// The words of a name such as `PassengerId` or `order_no`, without capitals.
fn words(name: &str) -> Vec<String> {
    // R calls its row numbers `X`, which must not pass for the measurement `x`.
    if name == "X" {
        return vec![name.into()];
    }
    let letters: Vec<char> = name.chars().collect();
    let words = letters
        .split(|letter| !letter.is_alphanumeric())
        .flat_map(|part| part.chunk_by(|a, b| !(a.is_lowercase() && b.is_uppercase())));
    words.map(|word| word.iter().collect::<String>().to_lowercase()).collect()
}

fn is_among(word: &str, list: &str) -> bool {
    list.split(' ').any(|other| other == word)
}

fn ends_with(name: &[String], endings: &str) -> bool {
    name.last().is_some_and(|word| is_among(word, endings))
}

/// Whether a column with this number of `different` values is called an identifier, and is one.
fn names_rows(name: &Option<impl AsRef<[String]>>, different: usize, rows: usize) -> bool {
    name.as_ref().is_some_and(|name| ends_with(name.as_ref(), IDS))
        && (different == rows || different >= COUNTED_MIN && rows <= ROWS_PER_ID_MAX * different)
}

/// Judges a column of numbers. `name` has the words of its name, if the table has names.
fn judge_numbers(
    name: Option<&[String]>,
    numbers: impl Iterator<Item = f64> + Clone,
    is_first: bool,
) -> Verdict {
    let known = numbers.filter(|number| !number.is_nan());
    let words = name.unwrap_or_default();
    let is_row_number =
        name.is_some_and(|name| name.is_empty() || is_among(&name.concat(), ROW_NUMBERS));
    let is_called_number = ends_with(words, NUMBERS) && is_first;
    let counts = known.clone().zip(known.clone().skip(1)).all(|(before, now)| now == before + 1.0);
    let is_candidate =
        is_first || counts || is_row_number || is_called_number || ends_with(words, IDS);
    if !is_candidate || known.clone().any(|number| number.fract() != 0.0) {
        return Verdict::Feature;
    }
    let mut different: Vec<f64> = known.collect();
    let rows = different.len();
    different.sort_by(f64::total_cmp);
    different.dedup();
    let [first, .., last] = different[..] else { return Verdict::Feature };
    let is_unique = different.len() == rows;
    // Some rows may have been deleted.
    let is_dense = last - first < 1.5 * rows as f64;
    if names_rows(&name, different.len(), rows) || (is_row_number && is_unique && is_dense) {
        return Verdict::Identifier;
    }
    let is_measured = words.iter().any(|word| is_among(word, MEASURES));
    let may_count = is_dense || (is_first && is_row_number) || is_called_number;
    if is_unique && may_count && !is_measured && rows >= COUNTED_MIN {
        Verdict::Counter
    } else {
        Verdict::Feature
    }
}

/// Whether the numbers say clearly more about the labels than chance does.
///
/// The rows are cut into blocks in the order of their numbers. The blocks must explain enough of
/// the labels' variance, where a class counts as its one-hot vector.
fn predicts(numbers: impl Iterator<Item = f64>, labels: &[String], has_targets: bool) -> bool {
    // Each row has its number, and its label as a coordinate with a value.
    let mut rows: Vec<(f64, &str, f64)> = Vec::new();
    for (number, label) in numbers.zip(labels) {
        match label.parse::<f64>() {
            _ if number.is_nan() || label.is_empty() => {}
            Ok(target) if has_targets => rows.push((number, "", target)),
            _ => rows.push((number, label, 1.0)),
        }
    }
    rows.sort_by(|a, b| a.0.total_cmp(&b.0));
    let squares_of_mean = |rows: &[(f64, &str, f64)]| {
        let mut sums = BTreeMap::<&str, f64>::new();
        for (_, coordinate, value) in rows {
            *sums.entry(coordinate).or_default() += value;
        }
        sums.values().map(|sum| sum * sum).sum::<f64>() / rows.len() as f64
    };
    let blocks = (rows.len() / 5).clamp(2, 10);
    let in_blocks = rows.chunks(rows.len().div_ceil(blocks).max(1));
    let common = squares_of_mean(&rows);
    let explained = in_blocks.map(squares_of_mean).sum::<f64>() - common;
    let total = rows.iter().map(|(_, _, value)| value * value).sum::<f64>() - common;
    let by_chance = (blocks - 1) as f64 / rows.len() as f64;
    explained > (0.02 + 2.5 * by_chance) * total
}
