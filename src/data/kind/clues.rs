//! Judges what a column holds, by counting what its cells could be.

use std::collections::{BTreeMap, BTreeSet};

use super::dates::{ORDERS, Order, date};
use super::numbers::{DecimalMark, NO_NUMBERS, number, only_mark, quantity};
use super::words::{answer, place_of, plain_word};
use super::{Column, Kind, WORDS_MAX};
use crate::cells::is_missing;
use crate::{excerpt, listed};

/// With this number of different cells, a column in which some are limits such as `<30` holds
/// measurements, and no categories.
const MEASURED_MIN: usize = 20;

/// What the cells of a column are like.
#[derive(Clone, Debug, Default)]
pub(crate) struct Clues {
    /// Number of cells with a value.
    cells: usize,
    missing: usize,
    /// Cells that are numbers with either mark, the same ones.
    numbers: usize,
    /// Cells that are numbers only with this mark, as in `2.5` or `1,234.5`, and the first of them.
    only: [(usize, String); 2],
    /// Cells that are two different numbers, as `1,234` is, and the first of them.
    open: (usize, String),
    /// The largest whole number without a mark.
    largest: f64,
    /// Cells without a number that may stand for a missing one.
    gaps: usize,
    /// The first cell that is neither, and its row.
    stray: Option<(usize, String)>,
    strays: usize,
    /// Those of them that are limits or times of day.
    quantities: usize,
    /// Up to four of them.
    stray_words: BTreeSet<String>,
    /// What stands before or after the numbers.
    units: BTreeSet<String>,
    answers: usize,
    dates: [usize; 3],
    /// The different cells with their numbers, up to one more than [`WORDS_MAX`].
    words: BTreeMap<String, usize>,
}

/// What people should know of a column whose cells are no plain numbers.
pub(crate) enum Remark {
    /// How it is read.
    Note(String),
    /// Why its numbers cannot be read, and what helps.
    Loss(String),
}

/// Why a column cannot be read. Cells are given with their rows, counted from 0.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Unclear {
    /// Nearly all cells are numbers, but not this one.
    Stray(usize, String),
    /// The cells are different numbers with either mark.
    Open(String),
    /// These dates could begin with the day or with the month.
    Dates(String),
}

impl Clues {
    /// Looks at a cell. The file may say that it `is_number`.
    pub(crate) fn add(&mut self, row: usize, cell: &str, is_number: bool) {
        if is_missing(cell) {
            self.missing += 1;
            return;
        }
        self.cells += 1;
        if self.words.len() <= WORDS_MAX {
            match self.words.get_mut(cell) {
                Some(count) => *count += 1,
                None => drop(self.words.insert(cell.to_owned(), 1)),
            }
        }
        if is_number {
            self.numbers += 1;
            return;
        }
        // Most cells of large tables are such numbers.
        if let Some(index) = only_mark(cell).filter(|index| cell.len() - index != 4) {
            let (count, first) = &mut self.only[usize::from(cell.as_bytes()[index] == b',')];
            *count += 1;
            if first.is_empty() {
                *first = cell.to_owned();
            }
            return;
        }
        // Only a column without any other cell holds answers or dates.
        let before = self.cells - 1;
        if self.answers == before {
            self.answers += usize::from(answer(cell).is_some());
        }
        for (count, order) in
            self.dates.iter_mut().zip(ORDERS).filter(|(count, _)| **count == before)
        {
            *count += usize::from(date(cell, order).is_some());
        }
        match [DecimalMark::Point, DecimalMark::Comma].map(|mark| number(cell, mark)) {
            [None, None] if NO_NUMBERS.contains(&cell) => self.gaps += 1,
            [None, None] => {
                self.strays += 1;
                let is_quantity = quantity(cell, DecimalMark::Point)
                    .or(quantity(cell, DecimalMark::Comma))
                    .is_some();
                self.quantities += usize::from(is_quantity);
                // A cell that cannot be read says more than a limit before it.
                if self.stray.is_none() || (!is_quantity && self.strays == self.quantities + 1) {
                    self.stray = Some((row, cell.to_owned()));
                }
                if self.stray_words.len() < 4 {
                    self.stray_words.insert(cell.to_owned());
                }
            }
            [Some((a, unit)), Some((b, _))] if a == b => {
                self.numbers += 1;
                self.largest = self.largest.max(a.abs());
                self.note_unit(unit);
            }
            [Some((_, unit)), Some(_)] => {
                self.open.0 += 1;
                if self.open.1.is_empty() {
                    self.open.1 = cell.to_owned();
                }
                self.note_unit(unit);
            }
            [point, comma] => {
                let (count, first) = &mut self.only[usize::from(point.is_none())];
                *count += 1;
                if first.is_empty() {
                    *first = cell.to_owned();
                }
                self.note_unit(point.or(comma).map_or("", |(_, unit)| unit));
            }
        }
    }

    fn note_unit(&mut self, unit: &str) {
        // Two different ones say enough.
        if !unit.is_empty() && self.units.len() < 2 {
            self.units.insert(unit.to_owned());
        }
    }

    /// The unit of its numbers, if they have one.
    pub(crate) fn unit(&self) -> Option<&str> {
        if self.units.len() == 1 { self.units.first().map(String::as_str) } else { None }
    }

    /// The mark that the cells show without doubt.
    pub(crate) fn mark(&self) -> Option<DecimalMark> {
        match [&self.only[0], &self.only[1]].map(|(count, _)| *count > 0) {
            [true, false] => Some(DecimalMark::Point),
            [false, true] => Some(DecimalMark::Comma),
            _ => None,
        }
    }

    /// Whether there are more different cells than classes usually are.
    pub(crate) fn has_many_values(&self) -> bool {
        self.words.len() > WORDS_MAX || 2 * self.words.len() > self.cells
    }

    /// Whether nearly all cells are numbers.
    fn holds_numbers(&self) -> bool {
        // Codes such as tickets are often numbers, but not always.
        let has_few_strays = 20 * self.strays <= self.cells
            || (2 * self.strays <= self.cells && self.stray_words.len() < 4);
        self.units.len() <= 1 && self.strays < self.cells && has_few_strays
    }

    /// What the column holds. `marks` are those that other columns of the file show, and
    /// `separator` separates its cells.
    pub(crate) fn judge(&self, marks: &[DecimalMark], separator: u8) -> Result<Column, Unclear> {
        let column = |kind| Column { kind, ..Column::plain() };
        if self.cells == 0 {
            return Ok(column(Kind::Number));
        }
        let is_number = self.strays == 0 && self.units.len() <= 1 && self.gaps < self.cells;
        if self.answers == self.cells && !is_number {
            return Ok(column(Kind::Answer));
        }
        let dates = self.dates.map(|count| count == self.cells);
        if dates.contains(&true) && !is_number {
            return match dates {
                [true, ..] => Ok(Column { order: Order::Year, ..column(Kind::Date) }),
                [_, true, true] if self.has_open_dates() => {
                    let first = self.words.keys().next().cloned();
                    Err(Unclear::Dates(first.unwrap_or_default()))
                }
                [_, true, _] => Ok(Column { order: Order::Day, ..column(Kind::Date) }),
                _ => Ok(Column { order: Order::Month, ..column(Kind::Date) }),
            };
        }
        // A few times of day are categories, as shifts are.
        let is_measured = self.strays > 0
            && self.has_only_quantities()
            && self.words.len() >= MEASURED_MIN
            && (2 * self.strays <= self.cells || self.words() == Kind::Text);
        if !is_measured && (!self.holds_numbers() || self.gaps == self.cells) {
            return Ok(column(self.words()));
        }
        match &self.stray {
            Some((row, cell)) if !is_measured => Err(Unclear::Stray(*row, cell.clone())),
            _ => self.as_numbers(marks, separator),
        }
    }

    /// Whether each cell is a number in one unit, a limit or a time of day.
    fn has_only_quantities(&self) -> bool {
        self.strays == self.quantities && self.units.len() <= 1
    }

    /// What people should know if the column is read as this kind: which of its cells are no plain
    /// numbers, and what follows.
    pub(crate) fn remark(&self, kind: &Kind) -> Option<Remark> {
        let is_letter =
            |unit: &str| matches!(unit.as_bytes(), [byte] if byte.is_ascii_alphabetic());
        let stray = self.stray.as_ref().map(|(_, cell)| excerpt(cell));
        match (kind, stray) {
            (Kind::Number, Some(cell)) if !cell.contains(':') => Some(Remark::Note(format!(
                "has limits such as {cell:?}, which count as their numbers"
            ))),
            (Kind::Text, Some(cell)) if is_list_of_numbers(&cell) => Some(Remark::Loss(format!(
                "is nested, with cells such as {cell:?}; give each element a column of its own"
            ))),
            (Kind::Text, Some(cell)) if self.has_measurements() => Some(Remark::Loss(format!(
                "has numbers, but also cells such as {cell:?}; correct these, or list them with \
                 --missing-values"
            ))),
            // Single letters after a number are codes, as in the seat 12A.
            (Kind::Text, None) if !self.units.iter().all(|unit| is_letter(unit)) => {
                let units = listed(self.units.iter().cloned());
                Some(Remark::Loss(format!("has numbers in several units ({units}); convert them")))
            }
            _ => None,
        }
    }

    /// Whether a column with other cells among its numbers holds measurements. Codes such as
    /// tickets have no decimals, and their other cells have digits, too.
    fn has_measurements(&self) -> bool {
        let has_digit = |cell: &String| cell.contains(|letter: char| letter.is_ascii_digit());
        let decimals = self.only[0].0 + self.only[1].0 + self.open.0;
        4 * decimals > self.cells
            || (2 * self.strays <= self.cells && !self.stray_words.iter().any(has_digit))
    }

    /// The column, if it holds numbers.
    pub(crate) fn as_numbers(
        &self,
        marks: &[DecimalMark],
        separator: u8,
    ) -> Result<Column, Unclear> {
        let mark = match self.mark() {
            Some(mark) => mark,
            // Some cells have one mark, and some the other.
            None if self.only[0].0 > 0 => return Err(Unclear::Open(self.only[1].1.clone())),
            None if self.open.0 > 0 => self.open_mark(marks, separator)?,
            None => DecimalMark::Point,
        };
        Ok(Column { mark, ..Column::plain() })
    }

    /// The decimal mark of a column in which each mark stands before exactly three digits.
    fn open_mark(&self, marks: &[DecimalMark], separator: u8) -> Result<DecimalMark, Unclear> {
        let has = |mark: DecimalMark| marks.contains(&mark);
        let is_comma = self.open.1.contains(',');
        match (has(DecimalMark::Point), has(DecimalMark::Comma)) {
            (true, false) => Ok(DecimalMark::Point),
            (false, true) => Ok(DecimalMark::Comma),
            // Numbers from 1,000 on have a comma, and smaller ones have none.
            _ if is_comma && (100.0..1000.0).contains(&self.largest) => Ok(DecimalMark::Point),
            _ if is_comma && separator == b',' => Ok(DecimalMark::Point),
            _ if !is_comma && separator != b';' => Ok(DecimalMark::Point),
            _ => Err(Unclear::Open(self.open.1.clone())),
        }
    }

    /// Whether the same dates could be written with the day or with the month first.
    fn has_open_dates(&self) -> bool {
        self.words.keys().any(|cell| date(cell, Order::Day) != date(cell, Order::Month))
    }

    /// The words of the column, or a text if there are too many.
    fn words(&self) -> Kind {
        let words = self.different_words();
        let count = words.len();
        let is_few = count <= WORDS_MAX && (2 * count <= self.cells || count <= 2);
        let missing = (self.missing > 0).then(String::new);
        if is_few { Kind::Words(missing.into_iter().chain(words).collect()) } else { Kind::Text }
    }

    /// The words, each in its most common spelling.
    fn different_words(&self) -> Vec<String> {
        if self.words.len() > WORDS_MAX {
            return self.words.keys().cloned().collect();
        }
        let mut usual: BTreeMap<String, (&String, usize)> = BTreeMap::new();
        for (word, &count) in &self.words {
            let found = usual.entry(plain_word(word)).or_insert((word, count));
            if count > found.1 {
                *found = (word, count);
            }
        }
        let mut words: Vec<String> = usual.into_values().map(|(word, _)| word.clone()).collect();
        words.sort_unstable();
        words
    }

    /// These words, and the column's other ones, in order. They will leave this machine. So numbers
    /// and texts stay unknown, whatever another node says of their column.
    pub(crate) fn with_words(
        &self,
        known: &[String],
        marks: &[DecimalMark],
        separator: u8,
    ) -> Vec<String> {
        let has_words =
            self.judge(marks, separator).is_ok_and(|column| matches!(column.kind, Kind::Words(_)));
        let found = if has_words { self.different_words() } else { Vec::new() };
        let new = found
            .into_iter()
            .chain((self.missing > 0).then(String::new))
            .filter(|word| place_of(word, known).is_none());
        let mut words: Vec<String> = known.iter().cloned().chain(new).collect();
        words.sort_unstable();
        words
    }

    /// The column as a model knows it.
    pub(crate) fn judge_as(
        &self,
        kind: &Kind,
        marks: &[DecimalMark],
        separator: u8,
    ) -> Result<Column, Unclear> {
        let column = Column { kind: kind.clone(), ..Column::plain() };
        match (kind, self.judge(marks, separator)) {
            (Kind::Empty, found) => found,
            (Kind::Number, Ok(found)) if found.kind == Kind::Number => Ok(found),
            (Kind::Number, Ok(found)) if found.kind == Kind::Answer => Ok(column),
            (Kind::Number, _) if self.has_only_quantities() => self.as_numbers(marks, separator),
            (Kind::Number, Err(unclear)) => Err(unclear),
            // All cells are words, or one of the others does not fit.
            (Kind::Number, Ok(_)) => match &self.stray {
                Some((row, cell)) => Err(Unclear::Stray(*row, cell.clone())),
                None => Ok(column),
            },
            (Kind::Date, Ok(found)) if found.kind == Kind::Date => Ok(found),
            (Kind::Date, Err(unclear)) => Err(unclear),
            _ => Ok(column),
        }
    }
}

/// Whether a cell begins like `[0.5, 2]`.
fn is_list_of_numbers(cell: &str) -> bool {
    let first = cell.strip_prefix('[').and_then(|list| list.split([',', ' ', ']']).next());
    first.is_some_and(|first| first.parse::<f64>().is_ok()) && !cell.ends_with(')')
}
