//! The cells of a file that has types. Only cells with a value take memory.

use std::collections::BTreeMap;
use std::fmt::Write;

use csv::{Position, StringRecord};

use super::COLUMNS_MAX;
use crate::CELLS_MAX;
use crate::file::FILE_LEN_MAX;

/// The value of a cell.
#[derive(Clone, Copy)]
pub(super) enum Value<'a> {
    /// A number, in the digits that its type has.
    Number(&'a dyn std::fmt::Display),
    Text(&'a str),
    Truth(bool),
    /// A point in time, in microseconds since 1970.
    Time(i64),
}

#[derive(Clone, Copy)]
pub(super) struct Cell {
    /// Where it is in the grid's text.
    start: u32,
    len: u32,
    column: u32,
    is_number: bool,
}

#[derive(Default)]
pub(super) struct Grid {
    text: String,
    /// Row by row, and in the order of their columns.
    cells: Vec<Cell>,
    /// Where the cells of each row end, and its line in the file.
    rows: Vec<(usize, usize)>,
    /// The columns by their names, if the format has any.
    names: BTreeMap<String, usize>,
    /// For each column with a name, the number of rows whose last key it is.
    endings: BTreeMap<usize, usize>,
    /// The columns of the table are those from `left` to `width`, and its rows those from `top` on.
    left: usize,
    width: usize,
    top: usize,
    /// For each row without any value, the number of other rows before it.
    pub(super) empty_rows: Vec<usize>,
}

/// The place of a row in its grid.
pub(super) fn index_of(row: &StringRecord) -> usize {
    row.position().map_or(usize::MAX, |position| position.record() as usize)
}

impl Grid {
    /// The columns of a row with these keys.
    pub(super) fn columns<'a>(&mut self, keys: impl Iterator<Item = &'a str>) -> Vec<usize> {
        let columns = Vec::from_iter(keys.map(|key| self.column(key)));
        columns.last().inspect(|last| *self.endings.entry(**last).or_default() += 1);
        columns
    }

    /// The column with this name. A new name gets the next one.
    fn column(&mut self, name: &str) -> usize {
        let next = self.names.len();
        self.names.get(name).copied().unwrap_or_else(|| {
            self.width = self.width.max(next + 1);
            *self.names.entry(name.to_owned()).or_insert(next)
        })
    }

    /// Adds a cell to the row that is not ended yet.
    pub(super) fn push(&mut self, column: usize, value: Value<'_>) -> Result<(), String> {
        let start = self.text.len();
        // Writing into memory cannot fail.
        let _ = match value {
            Value::Number(number) => write!(self.text, "{number}"),
            Value::Text(text) => self.text.write_str(text),
            Value::Truth(truth) => write!(self.text, "{truth}"),
            Value::Time(microseconds) => write_time(&mut self.text, microseconds),
        };
        let text = &self.text[start..];
        if text.trim().is_empty() {
            return Ok(());
        }
        self.width = self.width.max(column + 1);
        check_size(self.rows.len() as u64 + 1, self.width)?;
        if self.text.len() as u64 >= FILE_LEN_MAX {
            return Err(format!(
                "its cells have more than {FILE_LEN_MAX} bytes; take a part of its rows"
            ));
        }
        let is_number =
            matches!(value, Value::Number(_)) && text.ends_with(|last: char| last.is_ascii_digit());
        self.cells.push(Cell {
            start: start as u32,
            len: text.len() as u32,
            column: column as u32,
            is_number,
        });
        Ok(())
    }

    /// Repeats a cell in the row that is not ended yet.
    pub(super) fn repeat(&mut self, cell: Cell) {
        self.cells.push(cell);
    }

    /// The cell that was added last, if it is in this column.
    pub(super) fn last_in(&self, column: u32) -> Option<Cell> {
        let start = self.rows.last().map_or(0, |(end, _)| *end);
        self.cells[start..].last().copied().filter(|cell| cell.column == column)
    }

    /// Ends a row, which is in this line of the file. Of two cells in one column, the first one counts.
    pub(super) fn end_row(&mut self, line: usize) {
        let start = self.rows.last().map_or(0, |(end, _)| *end);
        if !self.cells[start..].is_sorted_by(|a, b| a.column < b.column) {
            let mut row = self.cells.split_off(start);
            row.sort_by_key(|cell| cell.column);
            row.dedup_by_key(|cell| cell.column);
            self.cells.extend(row);
        }
        if self.cells.len() > start {
            self.rows.push((self.cells.len(), line));
        } else {
            self.empty_rows.push(self.rows.len());
        }
    }

    /// Makes the key with which rows end the last column, since that has the labels. A key that the first row lacks, or that few
    /// rows have, would come after it.
    pub(super) fn keep_last_key_last(&mut self) {
        let rows: usize = self.endings.values().sum();
        let usual = self.endings.iter().rfind(|(_, endings)| 10 * **endings >= rows);
        let Some((&usual, _)) = usual.filter(|(column, _)| **column + 1 < self.width) else {
            return;
        };
        let last = self.width - 1;
        let moved = |column: usize| {
            if column == usual { last } else { column - usize::from(column > usual) }
        };
        self.names.values_mut().for_each(|column| *column = moved(*column));
        self.cells.iter_mut().for_each(|cell| cell.column = moved(cell.column as usize) as u32);
        let mut start = 0;
        for &(end, _) in &self.rows {
            self.cells[start..end].sort_by_key(|cell| cell.column);
            start = end;
        }
    }

    /// Leaves out titles above the table, and empty columns before it. Returns the numbers of both.
    pub(super) fn find_table(&mut self) -> (usize, usize) {
        let left = |grid: &Grid| {
            (grid.top..grid.rows.len())
                .map(|row| grid.row(row)[0].column as usize)
                .min()
                .unwrap_or(0)
        };
        let is_title = |row: &usize| matches!(self.row(*row), [cell] if !cell.is_number && self.text_of(cell).chars().any(char::is_alphabetic));
        let titles = (0..self.rows.len()).take_while(is_title).count();
        if self.rows.len() > 2 && titles < self.rows.len() && self.width > left(self) + 2 {
            self.top = titles;
        }
        self.left = left(self);
        (self.top, self.left)
    }

    /// For each row without any value, the number of other rows after it.
    pub(super) fn gaps(&self) -> Vec<usize> {
        self.empty_rows.iter().map(|before| self.rows.len() - before).collect()
    }

    pub(super) fn has_names(&self) -> bool {
        !self.names.is_empty()
    }

    /// The number of rows.
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// The number of columns.
    pub(super) fn width(&self) -> usize {
        self.width - self.left
    }

    fn row(&self, index: usize) -> &[Cell] {
        let Some((end, _)) = self.rows.get(index) else { return &[] };
        &self.cells[index.checked_sub(1).map_or(0, |before| self.rows[before].0)..*end]
    }

    fn text_of(&self, cell: &Cell) -> &str {
        &self.text[cell.start as usize..][..cell.len as usize]
    }

    fn cell(&self, row: &StringRecord, column: usize) -> Option<&Cell> {
        let (cells, wanted) = (self.row(index_of(row)), self.left.checked_add(column)?);
        // Most rows have all their cells.
        let direct = cells.get(column).filter(|cell| cell.column as usize == wanted);
        direct.or_else(|| {
            Some(&cells[cells.binary_search_by_key(&wanted, |cell| cell.column as usize).ok()?])
        })
    }

    pub(super) fn is_number(&self, row: &StringRecord, column: usize) -> bool {
        self.cell(row, column).is_some_and(|cell| cell.is_number)
    }

    pub(super) fn whole(&self, row: &StringRecord, column: usize) -> &str {
        self.cell(row, column).map_or("", |cell| self.text_of(cell))
    }

    /// The names, if there are any, and then the rows.
    pub(super) fn rows(&self) -> impl Iterator<Item = StringRecord> + '_ {
        let mut names = vec![""; self.names.len()];
        self.names.iter().for_each(|(name, column)| names[*column] = name.trim());
        let names = self.has_names().then(|| StringRecord::from(names));
        names.into_iter().chain((self.top..self.rows.len()).map(|index| {
            let (mut cells, mut row) = (
                self.row(index).iter().peekable(),
                StringRecord::with_capacity(8 * self.width(), self.width()),
            );
            for column in self.left..self.width {
                let cell = cells.next_if(|cell| cell.column as usize == column);
                row.push_field(cell.map_or("", |cell| self.text_of(cell).trim()));
            }
            let mut position = Position::new();
            position.set_record(index as u64).set_line(self.rows[index].1.max(1) as u64);
            row.set_position(Some(position));
            row
        }))
    }
}

/// Refuses a table that would not fit into the memory.
pub(super) fn check_size(rows: u64, columns: usize) -> Result<(), String> {
    match () {
        () if columns > COLUMNS_MAX => Err(format!("it has more than {COLUMNS_MAX} columns")),
        () if rows.saturating_mul(columns as u64) > CELLS_MAX as u64 => Err(format!(
            "its table has more than {CELLS_MAX} cells; take a part of its rows or columns"
        )),
        () => Ok(()),
    }
}

/// Writes a point in time as ISO 8601 has it, to the second. One beyond the calendar is missing.
fn write_time(text: &mut String, microseconds: i64) -> std::fmt::Result {
    let Ok(time) = time::OffsetDateTime::from_unix_timestamp(microseconds.div_euclid(1_000_000))
    else {
        return Ok(());
    };
    write!(text, "{:04}-{:02}-{:02}", time.year(), u8::from(time.month()), time.day())?;
    match time.to_hms() {
        (0, 0, 0) => Ok(()),
        (hour, minute, second) => write!(text, "T{hour:02}:{minute:02}:{second:02}"),
    }
}
