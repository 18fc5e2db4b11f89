//! What each column of a table holds.
//!
//! A column is judged as a whole ([`Clues`]), never by one cell. The result says which features it becomes, and how this file
//! writes its numbers and dates.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use time::{Date, Month};
use unicode_normalization::UnicodeNormalization;

use super::cells::is_missing;

/// Maximum number of words of a column that become features.
pub const WORDS_MAX: usize = 100;

/// In a run with own rows, this word stands for all that are [too rare to share](super::withheld).
pub const OTHER: &str = "<other>";

/// What stands for a missing number, besides the words for any missing value.
const NO_NUMBERS: [&str; 20] = [
    "-", "--", "–", "—", ".", "..", "n.a.", "N.A.", "#DIV/0!", "#VALUE!", "#REF!", "#NV", "#N/V",
    "missing", "unknown", "n.d.", "N.D.", "#NAME?", "#NUM!", "#NULL!",
];

/// With this number of different cells, a column in which some are limits such as `<30` holds measurements, and no categories.
const MEASURED_MIN: usize = 20;

/// Words for yes and no.
const ANSWERS: [(&str, &str); 7] = [
    ("true", "false"),
    ("yes", "no"),
    ("y", "n"),
    ("t", "f"),
    ("on", "off"),
    ("ja", "nein"),
    ("oui", "non"),
];

/// What may stand before an amount.
const CURRENCIES: [&str; 16] =
    ["$", "€", "£", "¥", "₹", "₽", "₺", "₩", "US$", "R$", "USD", "EUR", "GBP", "CHF", "JPY", "INR"];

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
    /// These words. Two are one feature, 1 for the second word. Of more, each is a feature. An empty word stands for missing
    /// ones.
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

/// What separates the decimals of a number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DecimalMark {
    /// As in 1,234.5
    #[default]
    Point,
    /// As in 1.234,5
    Comma,
}

rumormill_base::named!(DecimalMark, "decimal mark");

/// The order of a date's parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Year,
    Day,
    Month,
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

    /// Appends the features of a cell, which are NaN if its value is missing. Returns `false` if the cell holds something
    /// else. `typed` is its value if the file marks it as a number.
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

/// What the cells of a column are like.
#[derive(Clone, Debug, Default)]
pub(super) struct Clues {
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

const ORDERS: [Order; 3] = [Order::Year, Order::Day, Order::Month];

/// What people should know of a column whose cells are no plain numbers.
pub(super) enum Remark {
    /// How it is read.
    Note(String),
    /// Why its numbers cannot be read, and what helps.
    Loss(String),
}

/// Why a column cannot be read. Cells are given with their rows, counted from 0.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Unclear {
    /// Nearly all cells are numbers, but not this one.
    Stray(usize, String),
    /// The cells are different numbers with either mark.
    Open(String),
    /// These dates could begin with the day or with the month.
    Dates(String),
}

impl Clues {
    /// Looks at a cell. The file may say that it `is_number`.
    pub(super) fn add(&mut self, row: usize, cell: &str, is_number: bool) {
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
    pub(super) fn unit(&self) -> Option<&str> {
        self.units.first().filter(|_| self.units.len() == 1).map(String::as_str)
    }

    /// The mark that the cells show without doubt.
    pub(super) fn mark(&self) -> Option<DecimalMark> {
        match [&self.only[0], &self.only[1]].map(|(count, _)| *count > 0) {
            [true, false] => Some(DecimalMark::Point),
            [false, true] => Some(DecimalMark::Comma),
            _ => None,
        }
    }

    /// Whether there are more different cells than classes usually are.
    pub(super) fn has_many_values(&self) -> bool {
        self.words.len() > WORDS_MAX || 2 * self.words.len() > self.cells
    }

    /// Whether nearly all cells are numbers.
    fn holds_numbers(&self) -> bool {
        self.units.len() <= 1
            && self.strays < self.cells
            // Codes such as tickets are often numbers, but not always.
            && (self.strays == 0 || 20 * self.strays <= self.cells || (2 * self.strays <= self.cells && self.stray_words.len() < 4))
    }

    /// What the column holds. `marks` are those that other columns of the file show, and `separator` separates its cells.
    pub(super) fn judge(&self, marks: &[DecimalMark], separator: u8) -> Result<Column, Unclear> {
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

    /// What people should know if the column is read as this kind: which of its cells are no plain numbers, and what follows.
    pub(super) fn remark(&self, kind: &Kind) -> Option<Remark> {
        let is_letter =
            |unit: &str| matches!(unit.as_bytes(), [byte] if byte.is_ascii_alphabetic());
        let stray = self.stray.as_ref().map(|(_, cell)| super::excerpt(cell));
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
                let units = super::listed(self.units.iter().cloned());
                Some(Remark::Loss(format!("has numbers in several units ({units}); convert them")))
            }
            _ => None,
        }
    }

    /// Whether a column with other cells among its numbers holds measurements. Codes such as tickets
    /// have no decimals, and their other cells have digits, too.
    fn has_measurements(&self) -> bool {
        let has_digit = |cell: &String| cell.contains(|letter: char| letter.is_ascii_digit());
        let decimals = self.only[0].0 + self.only[1].0 + self.open.0;
        4 * decimals > self.cells
            || (2 * self.strays <= self.cells && !self.stray_words.iter().any(has_digit))
    }

    /// The column, if it holds numbers.
    pub(super) fn as_numbers(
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
        match is_few {
            true => Kind::Words(missing.into_iter().chain(words).collect()),
            false => Kind::Text,
        }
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

    /// These words, and the column's other ones, in order. They will leave this machine. So numbers and texts stay unknown, whatever
    /// another node says of their column.
    pub(super) fn with_words(
        &self,
        known: &[String],
        marks: &[DecimalMark],
        separator: u8,
    ) -> Vec<String> {
        let has_words =
            self.judge(marks, separator).is_ok_and(|column| matches!(column.kind, Kind::Words(_)));
        let own = self.different_words().into_iter().filter(|_| has_words);
        let new = own
            .chain((self.missing > 0).then(String::new))
            .filter(|word| place_of(word, known).is_none());
        let mut words: Vec<String> = known.iter().cloned().chain(new).collect();
        words.sort_unstable();
        words
    }

    /// The column as a model knows it.
    pub(super) fn judge_as(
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

/// The place of a cell among known words. Another spelling fits if it fits only one of them.
pub(super) fn place_of(cell: &str, words: &[String]) -> Option<usize> {
    words.iter().position(|word| word == cell).or_else(|| {
        let plain = plain_word(cell);
        let mut found = (0..words.len()).filter(|index| plain_word(&words[*index]) == plain);
        found.next().filter(|_| found.next().is_none() && !plain.is_empty())
    })
}

/// A word without what differs from one keyboard or program to the next: capitals, blanks, a full stop at the end, and the
/// code of accents. Words of up to three letters are often codes, such as the genotypes `Aa` and `aa`. They keep their case.
pub(super) fn plain_word(word: &str) -> String {
    let words: Vec<&str> = word.trim_end_matches('.').split_whitespace().collect();
    let plain: String = words.join(" ").nfkc().collect();
    if plain.chars().count() < 4 { plain } else { plain.to_lowercase() }
}

/// Whether a word says yes. Capitals do not matter.
pub(super) fn answer(cell: &str) -> Option<bool> {
    ANSWERS.iter().find_map(|(yes, no)| match cell {
        _ if cell.eq_ignore_ascii_case(yes) => Some(true),
        _ if cell.eq_ignore_ascii_case(no) => Some(false),
        _ => None,
    })
}

/// Where the mark of a number is that has one mark, and else only digits and maybe a minus.
fn only_mark(cell: &str) -> Option<usize> {
    let digits = cell.strip_prefix('-').unwrap_or(cell);
    let (whole, part) = digits.split_once([',', '.'])?;
    let are_digits =
        |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    (are_digits(whole) && are_digits(part)).then(|| cell.len() - part.len() - 1)
}

/// A number as people write it, with this decimal mark, and its unit.
///
/// The other mark, blanks, apostrophes and underscores may separate thousands. An amount in parentheses is negative. `true` and
/// `false` are 1 and 0.
pub(super) fn number(cell: &str, mark: DecimalMark) -> Option<(f64, &str)> {
    if let Some(plain) = cell.parse().ok().filter(|value: &f64| value.is_finite()) {
        // `1.250` is a thousand and a quarter with the other mark.
        if mark == DecimalMark::Point || !cell.contains('.') {
            return Some((plain, ""));
        }
    }
    if mark == DecimalMark::Comma
        && let Some(index) =
            only_mark(cell).filter(|index| cell.as_bytes()[*index] == b',' && cell.len() < 32)
    {
        let mut plain = [0; 32];
        plain[..cell.len()].copy_from_slice(cell.as_bytes());
        plain[index] = b'.';
        let plain = std::str::from_utf8(&plain[..cell.len()]).expect("digits and marks");
        return plain.parse().ok().map(|number| (number, ""));
    }
    if ["true", "false"].iter().any(|truth| cell.eq_ignore_ascii_case(truth)) {
        return Some((f64::from(u8::from(cell.len() == 4)), ""));
    }
    let (cell, is_negative) = match cell.strip_circumfix('(', ')') {
        Some(inner) => (inner, true),
        None => (cell, false),
    };
    let is_digit = |letter: char| letter.is_ascii_digit();
    let first = cell.find(is_digit)?;
    let last = cell.rfind(is_digit)? + 1;
    let (before, digits, after) = (&cell[..first], &cell[first..last], cell[last..].trim());
    let (before, sign) = match before.strip_suffix([',', '.']) {
        Some(rest) => (rest, &before[rest.len()..]),
        None => (before, ""),
    };
    let is_minus = before.contains(['-', '−']);
    let before = before.trim_matches(['+', '-', '−', ' ', '\u{a0}']);
    if !(before.is_empty() || CURRENCIES.contains(&before)) || !is_unit(after) {
        return None;
    }
    let (decimal, thousands) = match mark {
        DecimalMark::Point => ('.', ','),
        DecimalMark::Comma => (',', '.'),
    };
    let (whole, part) = match sign.is_empty() {
        true => digits.split_once(decimal).unwrap_or((digits, "")),
        false if sign.starts_with(decimal) => ("0", digits),
        false => return None,
    };
    if !part.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let separators = [thousands, ' ', '\u{a0}', '\u{202f}', '\'', '’', '_'];
    let mut groups = whole.split(separators);
    let head = groups.next()?;
    let is_grouped = whole.len() > head.len();
    let three = |group: &str| group.len() == 3 && group.bytes().all(|byte| byte.is_ascii_digit());
    if !head.bytes().all(|byte| byte.is_ascii_digit())
        || (is_grouped
            && !((1..=3).contains(&head.len()) && !head.starts_with('0') && groups.all(three)))
    {
        return None;
    }
    let whole: String = whole.chars().filter(|letter| !separators.contains(letter)).collect();
    let value: f64 = format!("{whole}.{part}").parse().ok()?;
    let unit = if before.is_empty() { after } else { before };
    Some((if is_negative || is_minus { -value } else { value }, unit))
}

/// The number in a limit such as `<30`, or a time of day as a part of the day.
fn quantity(cell: &str, mark: DecimalMark) -> Option<f64> {
    match cell.strip_prefix(['<', '>', '≤', '≥']) {
        Some(limit) => Some(number(limit.trim_start_matches(['=', ' ']), mark)?.0),
        None => cell.contains(':').then(|| time_of_day(cell)).flatten(),
    }
}

/// Whether this can follow a number: `%`, `kg`, `km/h`, `°C`, `EUR`.
pub(super) fn is_unit(text: &str) -> bool {
    text.chars().count() <= 8
        && text.chars().all(|letter| letter.is_alphabetic() || "%°/²³$€£¥₹µ".contains(letter))
}

/// A date with an optional time, in days since 1970.
fn date(cell: &str, order: Order) -> Option<f64> {
    if cell.bytes().any(|byte| byte.is_ascii_alphabetic() && byte != b'T' && byte != b'Z') {
        return date_in_words(cell);
    }
    let (day, clock) = match cell.split_once(['T', ' ']) {
        Some((day, clock)) => (day, time_of_day(clock)?),
        None => (cell, 0.0),
    };
    let separator = day.chars().find(|letter| !letter.is_ascii_digit())?;
    if !['-', '/', '.'].contains(&separator) {
        return None;
    }
    let mut parts = day.split(separator).map(|part| {
        part.parse::<u16>()
            .ok()
            .filter(|_| part.len() <= 4 && part.bytes().all(|b| b.is_ascii_digit()))
    });
    let [first, second, third] = [parts.next()??, parts.next()??, parts.next()??];
    let (year, month, day) = match order {
        Order::Year => (first, second, third),
        Order::Day => (third, second, first),
        Order::Month => (third, first, second),
    };
    // Where a month comes first, slashes or dashes separate the parts.
    if parts.next().is_some() || year < 1000 || (order == Order::Month && separator == '.') {
        return None;
    }
    let month = Month::try_from(u8::try_from(month).ok()?).ok()?;
    Some(days(year, month, day)? + clock)
}

/// A date with an English month, such as `5 Mar 2026` or `March 5, 2026`.
fn date_in_words(cell: &str) -> Option<f64> {
    let parts =
        cell.split(|letter: char| !letter.is_alphanumeric()).filter(|part| !part.is_empty());
    let [first, second, third] = parts.collect::<Vec<_>>().try_into().ok()?;
    let (month, day) = match first.parse() {
        Ok(day) => (second, day),
        Err(_) => (first, second.parse().ok()?),
    };
    let is_name = |candidate: &Month| {
        let name = candidate.to_string();
        (month.len() == 3 || month.len() == name.len())
            && name.get(..month.len()).is_some_and(|start| start.eq_ignore_ascii_case(month))
    };
    let january = std::iter::successors(Some(Month::January), |month| Some(month.next()));
    let month = january.take(12).find(is_name)?;
    days(third.parse().ok().filter(|year| *year >= 1000)?, month, day)
}

/// Days since 1970.
fn days(year: u16, month: Month, day: u16) -> Option<f64> {
    /// The Julian day of 1 January 1970.
    const EPOCH: i32 = 2_440_588;
    let date = Date::from_calendar_date(year.into(), month, u8::try_from(day).ok()?).ok()?;
    Some(f64::from(date.to_julian_day() - EPOCH))
}

/// A time such as `10:30`, `10:30:15.5` or `10:30:00+02:00`, as a part of a day.
fn time_of_day(clock: &str) -> Option<f64> {
    let clock = clock.trim_end_matches('Z');
    let zone = clock.find(['+', '-']);
    let (clock, zone) = clock.split_at(zone.unwrap_or(clock.len()));
    let hours = |text: &str| -> Option<f64> {
        let mut sum = 0.0;
        for (part, size) in text.split(':').zip([24.0, 1440.0, 86400.0, f64::NAN]) {
            let part: f64 = part.parse().ok().filter(|part| (0.0..60.0).contains(part))?;
            sum += part / size;
        }
        Some(sum).filter(|sum| sum.is_finite())
    };
    let shift = match zone.split_at_checked(1) {
        Some(("-", zone)) => -hours(zone)?,
        Some((_, zone)) => hours(zone)?,
        None => 0.0,
    };
    Some(hours(clock)? - shift)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn judged(cells: &str, marks: &[DecimalMark], separator: u8) -> Result<Column, Unclear> {
        let mut evidence = Clues::default();
        cells.split('|').enumerate().for_each(|(row, cell)| evidence.add(row, cell, false));
        evidence.judge(marks, separator)
    }

    fn values(cells: &str) -> Vec<f64> {
        let column = judged(cells, &[], b';').unwrap();
        let mut out = Vec::new();
        cells.split('|').for_each(|cell| assert!(column.push(cell, None, &mut out), "{cell}"));
        out
    }

    #[test]
    fn numbers_are_read_as_people_write_them() {
        for (cells, is) in [
            ("1,5|2|1.234,5", [1.5, 2.0, 1234.5]),
            ("1.5|2|1,234.5", [1.5, 2.0, 1234.5]),
            ("950|1,250|2,5", [950.0, 1.25, 2.5]),
            ("984|658|2,607", [984.0, 658.0, 2607.0]),
            ("15.0%|7 %|20%", [15.0, 7.0, 20.0]),
            ("$1,250.50|$-3|-$4", [1250.5, -3.0, -4.0]),
            ("(12)|1 234 567|12'000", [-12.0, 1_234_567.0, 12_000.0]),
            ("5 kg|12kg|.5", [5.0, 12.0, 0.5]),
            ("1e3|true|−2", [1000.0, 1.0, -2.0]),
        ] {
            assert_eq!(values(cells), is, "{cells}");
        }
        let gaps = values("1.5|-|n.a.|2|3|4");
        assert!(gaps[1].is_nan() && gaps[2].is_nan() && gaps[3] == 2.0);
    }

    #[test]
    fn an_open_mark_is_decided_by_the_file_or_refused() {
        let mark = |cells, marks: &[DecimalMark], separator| {
            judged(cells, marks, separator).map(|column| column.mark)
        };
        assert_eq!(mark("1.250|2.500", &[], b','), Ok(DecimalMark::Point));
        assert_eq!(mark("1.250|2.500", &[DecimalMark::Comma], b';'), Ok(DecimalMark::Comma));
        assert_eq!(mark("1.250|2.500", &[], b';'), Err(Unclear::Open("1.250".into())));
        assert_eq!(mark("1.250|0.500", &[], b';'), Ok(DecimalMark::Point));
        assert_eq!(mark("1,250|2,500", &[], b','), Ok(DecimalMark::Point));
        assert_eq!(mark("1,250|2,500", &[], b';'), Err(Unclear::Open("1,250".into())));
        assert_eq!(mark("1.250,5|2,250.5", &[], b';'), Err(Unclear::Open("1.250,5".into())));
    }

    #[test]
    fn dates_are_days() {
        assert_eq!(values("1970-01-02|1970-01-03T12:00:00|1970-01-01 06:00"), [1.0, 2.5, 0.25]);
        assert_eq!(values("02.01.1970|31.01.1970"), [1.0, 30.0]);
        assert_eq!(values("1/31/1970|1/2/1970"), [30.0, 1.0]);
        assert_eq!(values("1970-01-01T02:00:00+02:00"), [0.0]);
        assert_eq!(values("2 Jan 1970|31-Jan-1970|January 5, 1970"), [1.0, 30.0, 4.0]);
        assert_matches!(judged("1/2/1970|3/4/1970", &[], b','), Err(Unclear::Dates(_)));
        assert_eq!(judged("1.2.3|1.2.4|1.2.3|1.2.4", &[], b',').unwrap().kind.features(), 1);
    }

    #[test]
    fn words_become_features() {
        assert_eq!(values("yes|No|YES"), [1.0, 0.0, 1.0]);
        assert_eq!(values("male|female|male"), [1.0, 0.0, 1.0]);
        assert_eq!(values("a|b|c|a|b|c")[..6], [1.0, 0.0, 0.0, 0.0, 1.0, 0.0]);
        let typed = "Oslo|Rome|Oslo|Rome|oslo|ROME.|K\u{f6}ln|Ko\u{308}ln|A|a";
        let kind = judged(typed, &[], b',').unwrap().kind;
        assert_eq!(
            kind,
            Kind::Words(["A", "Ko\u{308}ln", "Oslo", "Rome", "a"].map(String::from).into())
        );
        assert_eq!(values(typed)[7 * 5..8 * 5], [0.0, 1.0, 0.0, 0.0, 0.0]);
        let ids: String = (0..200).map(|row| format!("A{row}B|")).collect();
        assert_eq!(judged(ids.trim_end_matches('|'), &[], b',').unwrap().kind, Kind::Text);
        let city = Kind::Words(["Oslo", "Rome", "Wien"].map(String::from).into());
        assert_eq!(city.names("city"), ["city=Oslo", "city=Rome", "city=Wien"]);
        let mut out = Vec::new();
        let column = Column { kind: city, ..Column::plain() };
        assert!(!column.push("Paris", None, &mut out) && column.push("Rome", None, &mut out));
        assert_eq!(out, [0.0, 0.0, 0.0, 0.0, 1.0, 0.0]);
    }

    #[test]
    fn one_word_among_numbers_is_an_error() {
        let is = Err(Unclear::Stray(1, "x".into()));
        assert_eq!(judged("1|x", &[], b','), is);
        assert_eq!(judged("1|x|3|4|5|6|7|8", &[], b','), is);
        let codes = "A5|7|B9|12|C1|3|A5|7|B9|12|C1|3|A5|7|B9|12|C1|3|Z|7";
        assert_matches!(judged(codes, &[], b',').unwrap().kind, Kind::Words(_));
    }
}
