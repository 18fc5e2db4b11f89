//! Tables of numbers and words, with a label in one column.
//!
//! [`choice`] finds the columns of a [`Sheet`], and [`kind`](super::kind) what each holds. The label is in the last column, unless
//! [`Columns::label`] names another one. Numbers are `f64` until the columns are standardized. So dates, time stamps and
//! identifiers lose nothing. [`tidy`] finds rows and columns that are no data.

mod choice;
mod error;
#[cfg(test)]
mod tests;
mod tidy;

use std::collections::BTreeMap;

use csv::StringRecord;
use ndarray::Array2;

use super::cells::{Columns, Missing, is_missing, other_unit, unit_in_name};
use super::file::{DataFile, FileFormat};
use super::kind::{Clues, Column, DecimalMark, Kind, Unclear};
use super::sheet::{Sheet, repeats};
use super::{CELLS_MAX, ModelInput, Purpose, Raw, Scaling, TableHead, Values, excerpt, listed};
use choice::{ABSENT, ChosenColumns, choose, find, named};
pub use error::TableError;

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
    let places =
        asked.iter().map(|asked| find(asked, &named(&first))).collect::<Result<Vec<usize>, _>>()?;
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
}

impl<'a> TableReader<'a> {
    fn new(
        mut sheet: Sheet<'a>,
        columns: &'a Columns,
        model: Option<ModelInput<'a>>,
    ) -> Result<TableReader<'a>, TableError> {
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
        Ok(TableReader {
            sheet,
            columns,
            model,
            first,
            names,
            choice,
            len: usize::MAX,
            marks,
            units: BTreeMap::new(),
            notes,
        })
    }

    /// Whether each row must get a result, whatever it holds.
    fn predicts(&self) -> bool {
        self.model.is_some_and(|model| model.purpose == Purpose::Prediction)
    }

    /// Whether the rows are to be trained on.
    fn trains(&self) -> bool {
        self.model.is_none_or(|model| matches!(model.purpose, Purpose::Member { .. }))
    }

    /// The rows below the names.
    fn below(&self) -> impl Iterator<Item = StringRecord> + '_ {
        self.sheet
            .rows()
            .skip(usize::from(self.choice.has_names) + usize::from(self.choice.has_units))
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
        self.note_formulas()?;
        let mut plain = self.plain()?;
        self.leave_out_totals(&mut plain);
        let columns = self.judge(&plain)?;
        self.note_other_units();
        let kinds: Vec<Kind> = columns.iter().map(kind_of).collect();
        let width: usize = kinds.iter().map(Kind::features).sum();
        let rows = plain.labels.len();
        if width > kinds.len() && rows.saturating_mul(width) > CELLS_MAX {
            return Err(TableError::ManyWords { rows, features: width });
        }
        let (values, mut labels) = self.values(plain, &columns);
        if width == 0 {
            return Err(TableError::OnlyTexts(self.listed(self.choice.features.iter().copied())));
        }
        self.read_labels(&mut labels)?;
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
        let trains = self.trains();
        raw.notes = self.notes;
        raw.notes.extend(trains.then(|| tidy::codes_for_missing(&raw)).flatten());
        if self.model.is_none() {
            tidy::columns(&mut raw);
        }
        Ok(raw)
    }

    fn note_formulas(&mut self) -> Result<(), TableError> {
        let is_uncomputed = |index: &usize| self.sheet.uncomputed.contains(index);
        if let Some(label) = self.choice.label.filter(is_uncomputed) {
            return Err(TableError::Uncomputed(label + 1));
        }
        let columns = self.listed(self.choice.features.iter().copied().filter(is_uncomputed));
        self.notes.extend((!columns.is_empty()).then(|| {
            format!("warning: the formulas in {columns} have no computed values; open the file in a spreadsheet, and save it")
        }));
        Ok(())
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

    /// What each column of features holds. `None` stands for plain numbers.
    fn judge(&mut self, plain: &Plain) -> Result<Vec<Option<Column>>, TableError> {
        let separator = self.sheet.separator();
        // Between commas, only another column or the user can make a point separate thousands.
        let may_be_open = separator != b','
            || self.columns.decimal.is_some()
            || plain.odd.iter().any(Option::is_some);
        let needs_look = |&index: &usize| {
            plain.odd[index].is_some()
                || (may_be_open && plain.points[index] == (true, true))
                || self.choice.kinds.get(index).is_some_and(|kind| *kind != Kind::Number)
        };
        let looked_at: Vec<usize> = (0..plain.odd.len()).filter(needs_look).collect();
        let mut columns = vec![None; plain.odd.len()];
        let mut evidence = vec![Clues::default(); looked_at.len()];
        for (row, cells) in self.rows().take_while(|_| !looked_at.is_empty()).enumerate() {
            self.sheet.report("the check of other cells", &cells);
            for (evidence, &column) in evidence.iter_mut().zip(&looked_at) {
                let index = self.choice.features[column];
                evidence.add(row, cell(&cells, index), self.sheet.number(&cells, index).is_some());
            }
        }
        if self.columns.decimal.is_none() {
            self.marks = evidence.iter().filter_map(Clues::mark).collect();
            // A point in a date or a text is the last hint, and none between semicolons, where decimal commas are usual.
            let any_counts = self.marks.is_empty() && !b",;".contains(&separator);
            let mut points = plain.points.iter().zip(&plain.odd);
            let has_point = points
                .any(|(points, odd)| *points == (true, false) && (odd.is_none() || any_counts));
            self.marks.extend(has_point.then_some(DecimalMark::Point));
        }
        let learns_words =
            self.model.is_some_and(|model| model.purpose == Purpose::Member { learns_words: true });
        for (evidence, &column) in evidence.iter().zip(&looked_at) {
            let found = match self.choice.kinds.get(column) {
                Some(Kind::Words(known)) if learns_words => evidence.judge_as(
                    &Kind::Words(evidence.with_words(known, &self.marks, separator)),
                    &self.marks,
                    separator,
                ),
                Some(kind) => evidence.judge_as(kind, &self.marks, separator),
                None if self.model.is_some() => {
                    evidence.judge_as(&Kind::Number, &self.marks, separator)
                }
                None => evidence.judge(&self.marks, separator),
            };
            let index = self.choice.features[column];
            let is_foreign = match (&found, self.choice.kinds.get(column)) {
                (Ok(found), run) => found.kind == Kind::Text && run == Some(&Kind::Empty),
                (Err(_), run) => {
                    run.is_none_or(|kind| *kind == Kind::Number)
                        && evidence
                            .judge(&self.marks, separator)
                            .is_ok_and(|own| own.kind != Kind::Number)
                }
            };
            if is_foreign && self.model.is_some() && self.trains() {
                self.notes.push(format!(
                    "warning: column {}{} has no numbers here, but the run has numbers there, so it counts as empty in all rows; \
                     write it as the run's creator does",
                    index + 1,
                    self.name(index)
                ));
                (self.choice.features[column], columns[column]) = (ABSENT, Some(Column::plain()));
                continue;
            }
            let found = found.map_err(|unclear| self.unclear(unclear, index))?;
            let unit = evidence.unit().filter(|_| found.kind == Kind::Number);
            self.units.extend(unit.map(|unit| (index, unit.to_owned())));
            if let Some(doubt) = evidence.doubt(&found.kind).filter(|_| self.model.is_none()) {
                self.notes.push(format!(
                    "warning: column {}{} {doubt}",
                    index + 1,
                    self.name(index)
                ));
            }
            columns[column] = Some(found);
        }
        self.note_columns(&columns);
        Ok(columns)
    }

    /// Warns of columns whose units are not those of the model.
    fn note_other_units(&mut self) {
        let Some(ModelInput { head, .. }) = self.model else { return };
        let features = head.names.iter().zip(&self.choice.features);
        let warning = |(name, index): (&String, &usize)| {
            let own =
                Some(cell(&self.names, *index)).filter(|_| self.choice.has_names).unwrap_or(name);
            let unit = self.units.get(index).map(String::as_str).or_else(|| unit_in_name(own));
            other_unit(own, unit, head.unit(name))
        };
        let label = head.label.iter().zip(&self.choice.label);
        let warnings = Vec::from_iter(features.chain(label).filter_map(warning));
        self.notes.extend(warnings);
    }

    fn unclear(&self, unclear: Unclear, index: usize) -> TableError {
        let (column, name) = (index + 1, self.name(index));
        let has_no_digit = |row: StringRecord| {
            !row.iter().any(|cell| cell.starts_with(|first: char| first.is_ascii_digit()))
        };
        match unclear {
            Unclear::Stray(0, _)
                if self.choice.has_names && self.rows().next().is_some_and(has_no_digit) =>
            {
                TableError::Names(self.line(0))
            }
            Unclear::Stray(row, cell) => {
                TableError::Number { line: self.line(row), column, name, cell: excerpt(&cell) }
            }
            Unclear::Open(cell) => TableError::Mark { column, name, cell: excerpt(&cell) },
            Unclear::Dates(cell) => TableError::Date { column, name, cell: excerpt(&cell) },
        }
    }

    /// Says which columns are more or less than a number.
    fn note_columns(&mut self, columns: &[Option<Column>]) {
        let says = |kind: &Kind| match kind {
            Kind::Words(_) => Some("read as words"),
            Kind::Date => Some("read as dates"),
            Kind::Text => Some("left out, with too many different words"),
            Kind::Number | Kind::Answer | Kind::Empty => None,
        };
        for kind in [Kind::Words(Vec::new()), Kind::Date, Kind::Text]
            .iter()
            .filter(|_| self.model.is_none())
        {
            let is_such = |column: &Option<Column>| {
                column.as_ref().is_some_and(|column| says(&column.kind) == says(kind))
            };
            let found =
                columns.iter().zip(&self.choice.features).filter(|(column, _)| is_such(column));
            let names = self.listed(found.map(|(_, index)| *index));
            self.notes.extend(
                says(kind).filter(|_| !names.is_empty()).map(|says| format!("{says}: {names}")),
            );
        }
    }

    /// The features of all rows.
    fn values(&mut self, plain: Plain, columns: &[Option<Column>]) -> (Vec<f64>, Vec<String>) {
        let Plain { values, labels, .. } = plain;
        if columns.iter().all(Option::is_none) {
            return (values, labels);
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
        for (index, (rows, cell)) in unknown {
            self.notes.push(format!(
                "warning: column {}{} has words that the training rows did not have, in {rows} rows, such as {cell:?}",
                index + 1,
                self.name(index)
            ));
        }
        (all, labels)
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

    /// Treats missing values as the user wants it, and says so.
    fn without_gaps(
        &mut self,
        mut values: Vec<f64>,
        kinds: &[Kind],
        labels: &mut Vec<String>,
    ) -> Result<Vec<f64>, TableError> {
        let places = kinds.iter().zip(&self.choice.features);
        let places = Vec::from_iter(
            places.flat_map(|(kind, index)| std::iter::repeat_n(*index, kind.features())),
        );
        let (width, missing, trains) = (places.len(), self.columns.missing, self.trains());
        // Without any value in a column, no row would be left.
        let counts = |feature: usize| {
            places[feature] != ABSENT
                && (missing != Missing::Drop
                    || values.iter().skip(feature).step_by(width).any(|value| !value.is_nan()))
        };
        let counts = Vec::from_iter((0..width).map(counts));
        let needs_labels = self.choice.label.is_some()
            && !self.predicts()
            && (trains || labels.iter().any(|label| !label.is_empty()));
        let (mut kept, mut filled, mut left_out) =
            (0, BTreeMap::<usize, usize>::new(), BTreeMap::<&str, (usize, usize)>::new());
        for row in 0..labels.len() {
            let cells = &values[row * width..][..width];
            let mut gaps = (0..width)
                .filter(|feature| cells[*feature].is_nan() && counts[*feature])
                .peekable();
            let is_blank =
                cells.iter().all(|value| value.is_nan()) && width > 1 && labels.len() > 2;
            let is_unlabeled = needs_labels && labels[row].is_empty();
            let why = match (missing, gaps.peek()) {
                _ if is_blank && trains => "without any feature",
                (Missing::Error, Some(gap)) if !is_blank => {
                    return Err(TableError::Missing {
                        line: self.line(row),
                        column: places[*gap] + 1,
                    });
                }
                (Missing::Error, _) if is_unlabeled => {
                    let column = self.choice.label.map_or(0, |index| index + 1);
                    return Err(TableError::Label { line: self.line(row), column });
                }
                (Missing::Drop, Some(_)) => "with missing values",
                _ if is_unlabeled => "without a label",
                _ => {
                    gaps.for_each(|gap| *filled.entry(places[gap]).or_default() += 1);
                    values.copy_within(row * width..(row + 1) * width, kept * width);
                    labels.swap(row, kept);
                    kept += 1;
                    continue;
                }
            };
            left_out.entry(why).or_insert((0, row)).0 += 1;
        }
        let unlabeled = left_out.get("without a label").map_or(0, |(rows, _)| *rows);
        if let Some(index) = self.choice.label.filter(|_| unlabeled > kept) {
            if kept == 0 {
                return Err(TableError::Unlabeled(index + 1));
            }
            self.notes.push(format!(
                "warning: most rows have no label in column {}{}; --label-column names another one",
                index + 1,
                self.name(index)
            ));
        }
        values.truncate(kept * width);
        labels.truncate(kept);
        for (why, (rows, first)) in left_out {
            self.notes.push(format!(
                "rows {why} that are left out: {rows}, the first in line {}",
                self.line(first)
            ));
        }
        if !filled.is_empty() {
            let (cells, columns) =
                (filled.values().sum::<usize>(), self.listed(filled.keys().copied()));
            self.notes.push(format!(
                "empty cells that take their column's mean: {cells}, in {columns} (see --missing)"
            ));
        }
        Ok(values)
    }

    /// The names of the columns, and what they hold. Texts are left out if they have names.
    fn head(&self, kinds: Vec<Kind>) -> TableHead {
        let name = |index: usize| cell(&self.names, index).to_owned();
        let label = self.choice.label.filter(|_| self.choice.has_names).map(name);
        let is_plain = kinds.iter().all(|kind| *kind == Kind::Number);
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
            names,
            label,
            units: units.map(|(index, unit)| (name(*index), unit.clone())).collect(),
            kinds: if is_plain { vec![] } else { kinds },
            ..TableHead::default()
        }
    }
}
