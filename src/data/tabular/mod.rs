//! Tables of numbers and words, with a label in one column.
//!
//! [`choice`] finds the columns of a [`Sheet`], [`kinds`] what each holds, and [`gaps`] what is
//! missing. The label is in the last column, unless [`Columns::label`] names another one. Numbers
//! are `f64` until the columns are standardized. So dates, time stamps and identifiers lose
//! nothing. [`tidy`] and [`identifiers`] find rows and columns that are no data, and [`codes`]
//! cells that stand for missing values. [`units`] compares a table with its model.

mod choice;
mod codes;
mod error;
mod gaps;
mod identifiers;
mod kinds;
#[cfg(test)]
mod mistakes;
#[cfg(test)]
mod tests;
mod tidy;
mod units;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use csv::StringRecord;
use ndarray::Array2;

use super::cells::{Columns, is_missing};
use super::file::{DataFile, FileFormat};
use super::kind::{Clues, Column, DecimalMark, Kind, Unclear};
use super::sheet::{Sheet, repeats};
use super::{
    CELLS_MAX, Code, ModelInput, Purpose, Raw, Scaling, TableHead, Values, excerpt, listed,
};
use choice::{ABSENT, ChosenColumns, choose, find, named};
use codes::Blank;
pub use error::TableError;

/// With this number of rows, a column of mostly unknown words is written differently.
const NEW_WORDS_ROWS_MIN: usize = 5;

/// Reads a table. For a `model`, it has that model's columns, and maybe no labels. Then all labels are empty.
///
/// # Errors
/// At the first cell or line that does not fit, or if the model has other columns.
pub fn read(
    file: &DataFile,
    columns: &Columns,
    model: Option<ModelInput<'_>>,
) -> Result<Raw, TableError> {
    TableReader::new(file.sheet(columns, true).map_err(TableError::File)?, columns, model)?.read()
}

/// Reads the table of a text. `is_tsv` says that tabs separate its cells.
///
/// # Errors
/// As for [`read`].
pub fn parse(bytes: &[u8], is_tsv: bool, columns: &Columns) -> Result<Raw, TableError> {
    let format = if is_tsv { FileFormat::Tsv } else { FileFormat::Csv };
    read(&DataFile::new(bytes.to_vec(), Some(format)), columns, None)
}

/// The cells of some columns, as they are written, in the `rows` rows that a model has read.
///
/// # Errors
/// If the file is no table, or lacks one of the columns.
pub fn cells(
    file: &DataFile,
    columns: &Columns,
    asked: &[String],
    rows: usize,
) -> Result<Vec<Vec<String>>, TableError> {
    let sheet = file.sheet(columns, true).map_err(TableError::File)?;
    let first = sheet.rows().next().ok_or(TableError::Empty)?;
    let places = asked
        .iter()
        .map(|asked| find(asked, &named(&first), columns))
        .collect::<Result<Vec<usize>, _>>()?;
    let has_names = sheet.rows().count() > rows;
    let cells =
        |row: StringRecord| places.iter().map(|place| cell(&row, *place).to_owned()).collect();
    let mut all: Vec<_> =
        sheet.rows().filter(|row| !(has_names && repeats(row, &first))).map(cells).collect();
    Ok(all.split_off(all.len().saturating_sub(rows)))
}

/// A cell of a row. That of a column which the table lacks is empty.
fn cell(row: &StringRecord, column: usize) -> &str {
    if column == ABSENT { "" } else { row.get(column).unwrap_or_default() }
}

/// What a column holds.
fn kind_of(column: &Option<Column>) -> Kind {
    column.as_ref().map_or(Kind::Number, |column| column.kind.clone())
}

/// The features of each column.
fn features_of(kinds: &[Kind]) -> impl Iterator<Item = Range<usize>> {
    kinds.iter().scan(0, |next, kind| {
        let first = std::mem::replace(next, *next + kind.features());
        Some(first..*next)
    })
}

/// A table that is being read.
struct TableReader<'a> {
    sheet: Sheet<'a>,
    columns: &'a Columns,
    model: Option<ModelInput<'a>>,
    /// The first row as it is, and with different names.
    first: StringRecord,
    names: StringRecord,
    choice: ChosenColumns,
    /// The number of rows that count, once it is known.
    len: usize,
    /// The rows with subtotals, once they are known.
    subtotals: BTreeSet<usize>,
    /// The columns that the user calls right as they are.
    trusted: BTreeSet<usize>,
    /// The codes for missing values, as a model keeps them, and as cells of this file.
    codes: Vec<Code>,
    blanks: Vec<Blank>,
    /// Whether the first column is left out as row numbers.
    is_numbered: bool,
    /// The decimal marks that columns show.
    marks: Vec<DecimalMark>,
    /// The units that stand in cells, by the place of their column.
    units: BTreeMap<usize, String>,
    notes: Vec<String>,
}

/// What the first pass over a table finds.
#[derive(Default)]
struct Plain {
    /// The features as numbers. What is no plain number is NaN.
    values: Vec<f64>,
    labels: Vec<String>,
    /// For each column of features, the first row whose cell is neither a plain number nor missing.
    odd: Vec<Option<usize>>,
    /// For each column of features, whether it has a decimal point, and whether each stands before exactly three digits.
    points: Vec<(bool, bool)>,
    last: StringRecord,
    /// The number of times that the line of names comes again.
    repeated: usize,
    /// The rows with a word for a total.
    totals: Vec<usize>,
}

impl<'a> TableReader<'a> {
    fn new(
        mut sheet: Sheet<'a>,
        columns: &'a Columns,
        model: Option<ModelInput<'a>>,
    ) -> Result<TableReader<'a>, TableError> {
        // Features are in the order of their words, which must not depend on the code of accents.
        sheet.composes_accents = !columns.is_literal;
        let first = sheet.rows().next().ok_or(TableError::Empty)?;
        let names = named(&first);
        let mut choice = choose(&sheet, &first, &names, columns, model)?;
        if let Some(name) = columns.leaked(&names, choice.label.as_slice()) {
            return Err(TableError::IgnoredLabels(name));
        }
        let mut notes = std::mem::take(&mut sheet.notes);
        notes.extend(
            choice.has_units.then(|| "the line below the names has units, and is left out".into()),
        );
        notes.append(&mut choice.notes);
        let marks = columns.decimal.into_iter().collect();
        let mut trusted = BTreeSet::new();
        for name in &columns.hints.trusted {
            match find(name, &names, columns) {
                Ok(index) => drop(trusted.insert(index)),
                // The name may be meant for the training rows, or for another member's file.
                Err(_) if model.is_some() || columns.is_summarized => {}
                Err(error) => return Err(error),
            }
        }
        Ok(TableReader {
            sheet,
            columns,
            model,
            first,
            names,
            choice,
            len: usize::MAX,
            subtotals: BTreeSet::new(),
            trusted,
            codes: Vec::new(),
            blanks: Vec::new(),
            is_numbered: false,
            marks,
            units: BTreeMap::new(),
            notes,
        })
    }

    /// Whether mistakes in the table are mended or refused.
    fn mends(&self) -> bool {
        !self.columns.is_literal
    }

    /// Whether each row must get a result, whatever it holds.
    fn predicts(&self) -> bool {
        self.model.is_some_and(|model| model.purpose == Purpose::Prediction)
    }

    /// Whether the rows are to be trained on.
    fn trains(&self) -> bool {
        self.model.is_none_or(|model| matches!(model.purpose, Purpose::Member { .. }))
    }

    /// The rows below the names, without subtotals.
    fn below(&self) -> impl Iterator<Item = StringRecord> + '_ {
        self.sheet
            .rows()
            .skip(usize::from(self.choice.has_names) + usize::from(self.choice.has_units))
            .enumerate()
            .filter(|(line, _)| !self.subtotals.contains(line))
            .map(|(_, row)| self.without_codes(row))
    }

    fn is_repeated(&self, row: &StringRecord) -> bool {
        self.choice.has_names && repeats(row, &self.first)
    }

    /// The rows that count.
    fn rows(&self) -> impl Iterator<Item = StringRecord> + '_ {
        self.below().filter(|row| !self.is_repeated(row)).take(self.len)
    }

    /// The line of a row, which is counted from 0.
    fn line(&self, row: usize) -> usize {
        self.rows().nth(row).map_or(0, |row| self.sheet.line_of(&row))
    }

    fn name_of(&self, index: usize) -> Option<String> {
        Some(cell(&self.names, index))
            .filter(|name| self.choice.has_names && !name.is_empty())
            .map(excerpt)
    }

    /// The name of a column in parentheses, for messages. Empty without a name.
    fn name(&self, index: usize) -> String {
        self.name_of(index).map(|name| format!(" ({name})")).unwrap_or_default()
    }

    /// Some columns in a note, each by its name or else by its number.
    fn listed(&self, columns: impl Iterator<Item = usize>) -> String {
        listed(
            columns.map(|index| {
                self.name_of(index).unwrap_or_else(|| format!("column {}", index + 1))
            }),
        )
    }

    fn read(mut self) -> Result<Raw, TableError> {
        self.check_formulas()?;
        self.check_intervals()?;
        self.take_known_codes();
        let mut plain = self.plain_without_subtotals()?;
        self.leave_out_totals(&mut plain);
        let columns = self.judge(&plain)?;
        self.check_units()?;
        let mut kinds: Vec<Kind> = columns.iter().map(kind_of).collect();
        let width: usize = kinds.iter().map(Kind::features).sum();
        let rows = plain.labels.len();
        if width > kinds.len() && rows.saturating_mul(width) > CELLS_MAX {
            return Err(TableError::ManyWords { rows, features: width });
        }
        let (mut values, mut labels) = self.values(plain, &columns)?;
        if width > 0 {
            self.read_labels(&mut labels)?;
            if self.mends() {
                self.find_codes(&mut values, &kinds, &mut labels)?;
            }
            if self.mends() && self.model.is_none() {
                self.leave_out_identifiers(&mut values, &mut kinds, &labels)?;
            }
        }
        let width: usize = kinds.iter().map(Kind::features).sum();
        if width == 0 {
            return Err(TableError::OnlyTexts(self.listed(self.choice.features.iter().copied())));
        }
        self.check_scales(&values, &kinds)?;
        let values = self.without_gaps(values, &kinds, &mut labels)?;
        if labels.is_empty() {
            return Err(TableError::Empty);
        }
        let values = Array2::from_shape_vec((labels.len(), width), values);
        let values = values.expect("every row has all features");
        let mut raw = Raw::new(Values::Numbers(values), labels, Scaling::PerColumn);
        raw.head = self.head(kinds);
        if self.choice.has_names && !self.sheet.has_names {
            self.notes.push("the first line names the columns".into());
        }
        raw.notes = self.notes;
        if self.model.is_none() {
            tidy::columns(&mut raw);
        }
        Ok(raw)
    }

    fn check_formulas(&self) -> Result<(), TableError> {
        let is_uncomputed = |index: &usize| self.sheet.uncomputed.contains(index);
        if let Some(label) = self.choice.label.filter(is_uncomputed) {
            return Err(TableError::Uncomputed(label + 1));
        }
        match self.choice.features.iter().copied().find(is_uncomputed) {
            Some(index) if self.mends() => Err(TableError::Unreadable {
                column: index + 1,
                name: self.name(index),
                problem: "has formulas without computed values; save the file in a spreadsheet"
                    .into(),
            }),
            _ => Ok(()),
        }
    }

    fn check_intervals(&self) -> Result<(), TableError> {
        let mut read = self.choice.features.iter().copied().chain(self.choice.label);
        match read.find(|index| self.sheet.intervals.contains(index)) {
            Some(index) => Err(TableError::Unreadable {
                column: index + 1,
                name: self.name(index),
                problem: "has the type INTERVAL, which cannot be read; write it as numbers, such \
                          as seconds"
                    .into(),
            }),
            None => Ok(()),
        }
    }

    /// Reads everything as plain numbers. If some rows are subtotals, it does so again without
    /// them.
    fn plain_without_subtotals(&mut self) -> Result<Plain, TableError> {
        let plain = self.plain()?;
        if !self.mends() || self.predicts() {
            return Ok(plain);
        }
        let found = tidy::subtotals(&plain.values, &plain.labels, &plain.totals);
        // A last row of totals needs no second pass.
        let is_above_last = |first: &&usize| **first + 1 < plain.labels.len();
        let Some(&first) = found.first().filter(is_above_last) else { return Ok(plain) };
        self.notes.push(format!(
            "rows with totals that are left out: {}, the first in line {}",
            found.len(),
            self.line(first)
        ));
        let rows = self.below().enumerate().filter(|(_, row)| !self.is_repeated(row)).enumerate();
        let rows = rows.filter(|(row, _)| found.contains(row));
        self.subtotals = rows.map(|(_, (below, _))| below).collect();
        drop(plain);
        self.plain()
    }

    /// Reads everything as plain numbers, in one pass.
    fn plain(&self) -> Result<Plain, TableError> {
        let ChosenColumns { features, label, .. } = &self.choice;
        let (width, expected) = (features.len(), self.first.len());
        let mut plain = Plain {
            odd: vec![None; width],
            points: vec![(false, true); width],
            ..Plain::default()
        };
        for row in self.below() {
            self.sheet.report("the numbers", &row);
            if row.len() != expected {
                let line = self.sheet.line_of(&row);
                return Err(TableError::Ragged { line, cells: row.len(), expected });
            }
            if self.is_repeated(&row) {
                plain.repeated += 1;
                continue;
            }
            for (column, index) in features.iter().enumerate() {
                let cell = cell(&row, *index);
                let number = cell.parse().ok().filter(|value: &f64| value.is_finite());
                plain.values.push(number.unwrap_or(f64::NAN));
                if number.is_none() && !is_missing(cell) {
                    plain.odd[column].get_or_insert(plain.labels.len());
                }
                if let (has_points, are_open @ true) = &mut plain.points[column]
                    && let Some(point) = cell.find('.')
                    && self.sheet.number(&row, *index).is_none()
                {
                    *has_points = true;
                    *are_open = cell.len() == point + 4
                        && (1..=4).contains(&point)
                        && !cell.starts_with(['0', '.']);
                }
            }
            let starts_with_letter = |cell: &&str| cell.starts_with(char::is_alphabetic);
            if row.iter().take(3).filter(starts_with_letter).any(tidy::mentions_total) {
                plain.totals.push(plain.labels.len());
            }
            plain.labels.push(label.map(|index| row[index].to_owned()).unwrap_or_default());
            plain.last = row;
        }
        Ok(plain)
    }

    /// Leaves out a last row of totals, and says which rows do not count.
    fn leave_out_totals(&mut self, plain: &mut Plain) {
        if plain.repeated > 0 {
            self.notes
                .push(format!("lines that repeat the names and are left out: {}", plain.repeated));
        }
        let is_named =
            |column| self.rows().filter(|row| row[column] == plain.last[column]).count() == 1;
        if self.predicts()
            || !tidy::ends_with_totals(&plain.values, &plain.labels, &plain.last, is_named)
        {
            return;
        }
        self.notes
            .push(format!("line {} has totals, and is left out", self.sheet.line_of(&plain.last)));
        plain.labels.pop();
        self.len = plain.labels.len();
        plain.values.truncate(self.len * plain.odd.len());
        plain.odd.iter_mut().for_each(|odd| *odd = odd.filter(|row| *row < self.len));
    }

    /// The features of all rows.
    fn values(
        &mut self,
        plain: Plain,
        columns: &[Option<Column>],
    ) -> Result<(Vec<f64>, Vec<String>), TableError> {
        let Plain { values, labels, .. } = plain;
        if columns.iter().all(Option::is_none) {
            return Ok((values, labels));
        }
        let width = columns.len();
        let mut all = Vec::with_capacity(values.len());
        let mut unknown: BTreeMap<usize, (usize, String)> = BTreeMap::new();
        for (row, cells) in self.rows().enumerate() {
            self.sheet.report("the words and dates", &cells);
            for (column, (found, &index)) in columns.iter().zip(&self.choice.features).enumerate() {
                match found {
                    None => all.push(values[row * width + column]),
                    Some(found) if index == ABSENT => {
                        all.extend(std::iter::repeat_n(f64::NAN, found.kind.features()))
                    }
                    Some(found) => {
                        if !found.push(&cells[index], self.sheet.number(&cells, index), &mut all) {
                            unknown
                                .entry(index)
                                .or_insert_with(|| (0, excerpt(&cells[index])))
                                .0 += 1;
                        }
                    }
                }
            }
        }
        // Rare words are expected in a column that has a feature for them, unless no other one
        // occurs.
        for (found, index) in columns.iter().zip(&self.choice.features) {
            let known = found.as_ref().and_then(|found| found.kind.words_beside_other());
            let has_known = unknown.get(index).is_none_or(|(rows, _)| *rows < labels.len());
            if known.is_some_and(|known| known < 2 || has_known) {
                unknown.remove(index);
            }
        }
        for (index, (rows, cell)) in unknown {
            let is_most = rows >= NEW_WORDS_ROWS_MIN && 2 * rows > labels.len();
            if is_most && !self.trains() && self.is_compared(index) {
                return Err(TableError::NewWords {
                    column: index + 1,
                    name: self.name(index),
                    cell,
                });
            }
            self.notes.push(format!(
                "warning: column {}{} has words that the training rows did not have, in {rows} rows, such as {cell:?}",
                index + 1,
                self.name(index)
            ));
        }
        Ok((all, labels))
    }

    /// Writes labels that are numbers in the plain way, if the file has decimal commas or units. Classes keep their words.
    fn read_labels(&mut self, labels: &mut [String]) -> Result<(), TableError> {
        let (Some(index), has_targets) = (self.choice.label, self.columns.has_targets) else {
            return Ok(());
        };
        labels.iter_mut().filter(|label| has_targets && is_missing(label)).for_each(String::clear);
        let has_commas = has_targets && self.marks == [DecimalMark::Comma];
        if !has_commas
            && labels.iter().all(|label| label.is_empty() || label.parse::<f64>().is_ok())
        {
            return Ok(());
        }
        let typed = Vec::from_iter(self.rows().map(|row| self.sheet.number(&row, index)));
        let mut evidence = Clues::default();
        labels
            .iter()
            .enumerate()
            .for_each(|(row, label)| evidence.add(row, label, typed[row].is_some()));
        let column = match evidence.judge(&self.marks, self.sheet.separator()) {
            Err(open @ Unclear::Open(_)) if has_targets => return Err(self.unclear(open, index)),
            Ok(column) if column.kind == Kind::Number => column,
            _ => return Ok(()),
        };
        if has_targets || evidence.mark() == Some(DecimalMark::Comma) || evidence.has_many_values()
        {
            let mut number = Vec::new();
            for (label, typed) in
                labels.iter_mut().zip(typed).filter(|(label, _)| !is_missing(label))
            {
                number.clear();
                if column.push(label, typed, &mut number) && !number[0].is_nan() {
                    *label = number[0].to_string();
                }
            }
        }
        Ok(())
    }

    /// The names of the columns, and what they hold. Texts are left out if they have names.
    fn head(&self, kinds: Vec<Kind>) -> TableHead {
        let name = |index: usize| cell(&self.names, index).to_owned();
        let label = self.choice.label.filter(|_| self.choice.has_names).map(name);
        let is_left_out = |kind: &Kind| {
            *kind == Kind::Text && self.choice.has_names && self.model.is_none() && self.mends()
        };
        let is_plain = kinds.iter().all(|kind| *kind == Kind::Number || is_left_out(kind));
        let (names, kinds): (Vec<String>, Vec<Kind>) = match self.model {
            Some(model) => (model.head.names.clone(), kinds),
            None if self.choice.has_names => {
                let columns =
                    self.choice.features.iter().zip(kinds).filter(|(_, kind)| *kind != Kind::Text);
                columns.map(|(index, kind)| (name(*index), kind)).unzip()
            }
            None => (Vec::new(), kinds),
        };
        let units = self.units.iter().filter(|_| self.choice.has_names);
        TableHead {
            texts: Vec::new(),
            names,
            label,
            units: units.map(|(index, unit)| (name(*index), unit.clone())).collect(),
            kinds: if is_plain { vec![] } else { kinds },
            optional: self.model.map(|model| model.head.optional.clone()).unwrap_or_default(),
            is_mended: self.mends(),
            is_numbered: self.is_numbered,
            codes: self.codes.clone(),
            ..TableHead::default()
        }
    }
}
