//! The typed table that every file becomes. Numbers, texts and labels are read from it, so they mean the same in each format.
//!
//! A text has no types: [`dialect`] finds its cells. Workbooks, Parquet and JSON fill a [`Grid`], whose numbers are marked. So
//! nobody guesses at their decimal marks. Dates and truth values have one spelling there.

mod dialect;
mod grid;
pub(super) mod json;
#[cfg(feature = "tables")]
pub(super) mod parquet;
#[cfg(test)]
mod tests;
#[cfg(feature = "tables")]
mod time_units;
#[cfg(feature = "tables")]
pub(super) mod workbook;

use std::panic::{AssertUnwindSafe, catch_unwind};

use csv::StringRecord;
use unicode_normalization::{UnicodeNormalization, is_nfc};

use crate::cells::is_name_of_labels;
use dialect::Cells;
use grid::Grid;

/// Rows that are looked at to find out how a file is written.
pub(super) const SAMPLE: usize = 4096;

/// Maximum number of columns.
const COLUMNS_MAX: usize = 1 << 20;

/// The rows of a file.
pub(super) struct Sheet<'a> {
    source: Source<'a>,
    /// The number of the source's first rows that are titles.
    titles: usize,
    /// Whether the format says that the first row names the columns.
    pub(super) has_names: bool,
    /// The columns whose formulas have no computed values.
    pub(super) uncomputed: Vec<usize>,
    /// The columns of Parquet's type INTERVAL. Their cells cannot be read, and are empty.
    pub(super) intervals: Vec<usize>,
    /// Whether its rows have Unicode's normal form C, in which `é` is one character.
    pub(super) composes_accents: bool,
    /// What is unusual about the file, for people.
    pub(super) notes: Vec<String>,
}

enum Source<'a> {
    Text(Cells<'a>),
    Typed(Grid),
}

impl<'a> Sheet<'a> {
    /// The cells of a text. In a table `of_numbers`, blanks can separate them.
    pub(super) fn of_text(
        bytes: &'a [u8],
        is_tsv: bool,
        of_numbers: bool,
    ) -> Result<Sheet<'a>, String> {
        let (text, note) = super::encoding::text(bytes)?;
        dialect::check_lines(&text)?;
        let cells =
            if of_numbers { Cells::of_numbers(text, is_tsv) } else { Cells::new(text, is_tsv) };
        if let Some(line) = cells.stray_quote() {
            return Err(format!("line {line}: a quoted cell is not closed"));
        }
        let notes = note.into_iter().chain(cells.notes.iter().cloned()).collect();
        Ok(Sheet {
            source: Source::Text(cells),
            titles: 0,
            has_names: false,
            uncomputed: Vec::new(),
            intervals: Vec::new(),
            composes_accents: false,
            notes,
        })
    }

    fn of_grid(mut grid: Grid, mut notes: Vec<String>) -> Sheet<'a> {
        grid.keep_last_key_last();
        // In a workbook, an empty row is only space.
        if grid.has_names() && !grid.empty_rows.is_empty() {
            notes.push(format!("rows without any value are left out: {}", grid.empty_rows.len()));
        }
        Sheet {
            has_names: grid.has_names(),
            source: Source::Typed(grid),
            titles: 0,
            uncomputed: Vec::new(),
            intervals: Vec::new(),
            composes_accents: false,
            notes,
        }
    }

    /// Leaves out titles above a table of two columns. Such a line could also be a row with an
    /// empty cell, so it is a title only if a line of names follows.
    pub(super) fn without_narrow_titles(mut self) -> Sheet<'a> {
        if self.has_names || self.rows().next().is_none_or(|first| first.len() != 2) {
            return self;
        }
        let is_word =
            |cell: &str| cell.contains(char::is_alphabetic) && cell.parse::<f64>().is_err();
        let rows: Vec<StringRecord> = self.rows().take(SAMPLE).collect();
        let is_title =
            |row: &&StringRecord| is_word(&row[0]) && row.iter().skip(1).all(str::is_empty);
        let titles = rows.iter().take_while(is_title).count();
        let [names, below @ ..] = &rows[titles..] else { return self };
        let names_column = |column: usize| {
            let cells = || below.iter().filter_map(move |row| row.get(column));
            is_name_of_labels(&names[column], cells())
                || (cells().all(|cell| cell.is_empty() || cell.contains(char::is_numeric))
                    && !names[column].contains(char::is_numeric))
        };
        let is_new = |column: usize| below.iter().all(|row| row.get(column) != names.get(column));
        if titles > 0
            && names.len() == 2
            && below.len() > 1
            && names.iter().all(is_word)
            && (0..2).all(is_new)
            && (0..2).any(names_column)
        {
            self.titles = titles;
            self.notes.push(format!("lines above the table that are left out: {titles}"));
        }
        self
    }

    /// The rows that have any content, without blanks around their cells.
    pub(super) fn rows(&self) -> Box<dyn Iterator<Item = StringRecord> + '_> {
        let compose = |row| if self.composes_accents { composed(row) } else { row };
        match &self.source {
            Source::Text(cells) => Box::new(cells.rows().skip(self.titles).map(compose)),
            Source::Typed(grid) => Box::new(grid.rows().skip(self.titles).map(compose)),
        }
    }

    /// For each row without any value, how many of the `read` rows follow. In a workbook, an empty row is only space.
    pub(super) fn gaps(&self, read: usize) -> Vec<usize> {
        let gaps = match &self.source {
            Source::Text(cells) => cells.gaps(),
            Source::Typed(grid) if self.has_names => grid.gaps(),
            Source::Typed(_) => Vec::new(),
        };
        if gaps.is_empty() {
            return gaps;
        }
        let Some(first) = self.rows().next() else { return gaps };
        let is_names = Vec::from_iter(self.rows().map(|row| repeats(&row, &first)));
        if is_names.len() <= read + 1 {
            return gaps;
        }
        // The rest of the rows repeat the names, and were not read.
        let mut read_of_last = vec![0];
        for is_names in is_names[1..].iter().rev() {
            read_of_last.push(read_of_last[read_of_last.len() - 1] + usize::from(!is_names));
        }
        gaps.into_iter().filter_map(|after| read_of_last.get(after).copied()).collect()
    }

    /// The rows after the first one that help to tell whether it names the columns. Files that were joined have a few copies of it.
    pub(super) fn sample(&self, first: &StringRecord) -> Vec<StringRecord> {
        let mut rows: Vec<StringRecord> = self.rows().skip(1).take(SAMPLE).collect();
        if 20 * rows.iter().filter(|row| repeats(row, first)).count() <= rows.len() {
            rows.retain(|row| !repeats(row, first));
        }
        rows
    }

    /// The value of a cell that the file marks as a number.
    pub(super) fn number(&self, row: &StringRecord, column: usize) -> Option<f64> {
        let Source::Typed(grid) = &self.source else { return None };
        grid.is_number(row, column).then(|| row[column].parse().ok()).flatten()
    }

    /// A cell with the blanks that a string of JSON has around it.
    pub(super) fn whole<'b>(&'b self, row: &'b StringRecord, column: usize) -> &'b str {
        match &self.source {
            Source::Text(_) => &row[column],
            Source::Typed(grid) => grid.whole(row, column),
        }
    }

    /// What separates the cells. It hints at the decimal mark of numbers that are written as text.
    pub(super) fn separator(&self) -> u8 {
        match &self.source {
            Source::Text(cells) => cells.separator,
            Source::Typed(_) => b',',
        }
    }

    /// The line where a row begins, from 1. Parquet and lists of JSON count rows.
    pub(super) fn line_of(&self, row: &StringRecord) -> usize {
        match &self.source {
            Source::Text(cells) => cells.line_of(row),
            Source::Typed(_) => row.position().map_or(0, |position| position.line() as usize),
        }
    }

    /// Reports that a pass over the table has come to this row.
    pub(super) fn report(&self, pass: &'static str, row: &StringRecord) {
        match &self.source {
            Source::Text(cells) => cells.report(pass, row),
            Source::Typed(grid) => {
                rumormill_base::progress::report(pass, grid::index_of(row), grid.len())
            }
        }
    }
}

/// A row in Unicode's normal form C.
fn composed(row: StringRecord) -> StringRecord {
    if row.as_slice().is_ascii() || row.iter().all(is_nfc) {
        return row;
    }
    let mut composed: StringRecord =
        row.iter().map(|cell| cell.nfc().collect::<String>()).collect();
    composed.set_position(row.position().cloned());
    composed
}

/// Whether a row is the first one again. A file that was joined to another one may have brought its byte order mark.
pub(super) fn repeats(row: &StringRecord, first: &StringRecord) -> bool {
    row.iter().map(|cell| cell.trim_start_matches('\u{feff}')).eq(first)
}

/// Runs a library that may panic on a damaged file. That must not end the program.
fn guarded<T>(read: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(read))
        .unwrap_or_else(|_| Err("its reader gave up; the file is damaged".into()))
}
