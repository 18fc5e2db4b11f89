//! What each column of a table holds.
//!
//! A column is judged as a whole ([`Clues`]), never by one cell. The result is a [`Column`]. It
//! says which features the cells become, and how this file writes its numbers and dates.
//! [`numbers`], [`dates`] and [`words`] read single cells.

mod clues;
mod dates;
mod numbers;
#[cfg(test)]
mod tests;
mod words;

use serde::{Deserialize, Serialize};

use super::cells::is_missing;
pub(super) use clues::{Clues, Remark, Unclear};
use dates::{Order, date};
pub use numbers::DecimalMark;
use numbers::{NO_NUMBERS, quantity};
pub(super) use numbers::{is_unit, number};
pub(super) use words::{answer, place_of, plain_word};

/// Maximum number of words of a column that become features.
pub const WORDS_MAX: usize = 100;

/// In a run with own rows, this word stands for all that are [too rare to share](super::withheld).
pub const OTHER: &str = "<other>";

/// What a column holds. It decides which features it becomes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Numbers. Units and currencies are left out.
    Number,
    /// Yes and no: 1 and 0.
    Answer,
    /// Dates: days since 1970.
    Date,
    /// These words. Two are one feature, 1 for the second word. Of more, each is a feature. An
    /// empty word stands for missing ones.
    Words(Vec<String>),
    /// Texts, names, or more than [`WORDS_MAX`] different words. They become no features.
    Text,
    /// The creator of a run has no values in it. So the other founders' rows decide what it holds.
    Empty,
}

impl Kind {
    /// Number of features.
    pub fn features(&self) -> usize {
        match self {
            Kind::Number | Kind::Answer | Kind::Date | Kind::Empty => 1,
            Kind::Words(words) if words.len() > 2 => words.len(),
            Kind::Words(_) => 1,
            Kind::Text => 0,
        }
    }

    /// The number of words that a column knows beside [`OTHER`], if it has that one.
    pub(super) fn words_beside_other(&self) -> Option<usize> {
        let Kind::Words(words) = self else { return None };
        let known = words.iter().filter(|word| !["", OTHER].contains(&word.as_str()));
        words.iter().any(|word| word == OTHER).then(|| known.count())
    }

    /// The names of its features, if the column has this name.
    pub fn names(&self, column: &str) -> Vec<String> {
        match self {
            Kind::Words(words) => {
                let named = words.iter().map(|word| format!("{column}={word}"));
                named.skip(words.len() - self.features()).collect()
            }
            Kind::Text => Vec::new(),
            _ => vec![column.into()],
        }
    }
}

/// A column of a file: what it holds, and how the file writes it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Column {
    pub(super) kind: Kind,
    pub(super) mark: DecimalMark,
    order: Order,
}

impl Column {
    /// A column of plain numbers.
    pub(super) fn plain() -> Column {
        Column { kind: Kind::Number, mark: DecimalMark::Point, order: Order::Year }
    }

    /// Appends the features of a cell, which are NaN if its value is missing. Returns `false` if
    /// the cell holds something else. `typed` is its value if the file marks it as a number.
    pub(super) fn push(&self, cell: &str, typed: Option<f64>, out: &mut Vec<f64>) -> bool {
        let cell = if is_missing(cell) { "" } else { cell };
        let found = match &self.kind {
            Kind::Number | Kind::Empty => typed
                .or_else(|| number(cell, self.mark).map(|(number, _)| number))
                .or_else(|| quantity(cell, self.mark))
                .or_else(|| answer(cell).map(f64::from)),
            Kind::Answer => answer(cell)
                .map(f64::from)
                .or_else(|| cell.parse().ok().filter(|bit| [0.0, 1.0].contains(bit))),
            Kind::Date => date(cell, self.order),
            Kind::Words(words) => {
                let known = place_of(cell, words);
                let other = || words.iter().position(|word| word == OTHER && !cell.is_empty());
                let place = known.or_else(other);
                match words.len() {
                    ..=2 => out.push(place.map_or(f64::NAN, |index| index as f64)),
                    len => {
                        out.extend((0..len).map(|index| f64::from(u8::from(place == Some(index)))))
                    }
                }
                return known.is_some() || cell.is_empty();
            }
            Kind::Text => return true,
        };
        out.push(found.unwrap_or(f64::NAN));
        found.is_some() || cell.is_empty() || NO_NUMBERS.contains(&cell)
    }
}
