//! Tables of numbers and words, with a label in one column: `.csv`, `.tsv` and their relatives.
//!
//! They are read in two steps. [`dialect`](super::dialect) finds the cells, and [`kind`](super::kind) what each column holds.
//! The label is in the last column, unless [`Columns::label`] names another one. [`cells`](super::cells) decides whether
//! the first line names the columns. Numbers are `f64` until the columns are standardized. So dates, time stamps and
//! identifiers lose nothing.
//!
//! pandas writes the numbers of the rows into a first column without a name. It is left out.

use std::collections::BTreeMap;

use csv::StringRecord;
use ndarray::{Array2, ArrayView1, Axis};
use thiserror::Error;

use super::cells::{Columns, Missing, is_missing, is_name_of_labels, position};
use super::dialect::{Cells, SAMPLE};
use super::kind::{Clues, Column, DecimalMark, Kind, Unclear};
use super::{CELLS_MAX, ModelInput, Raw, Scaling, TableHead, Values, excerpt};

/// Minimum number of rows to notice that a column only counts them.
const COUNTED_MIN: usize = 20;

/// Why a text is not a table. Lines and columns are counted from 1.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CsvError {
    /// The bytes are not text.
    #[error("{0}")]
    Encoding(String),
    /// No line holds data.
    #[error("no data rows")]
    Empty,
    /// A line of one cell has only a label, or no column becomes a feature.
    #[error(
        "line {line} has no feature columns; cells are separated by commas, semicolons or tabs; if these are texts, name a language \
         model with --weights"
    )]
    NoFeatures {
        /// The line.
        line: usize,
    },
    /// No column becomes a feature.
    #[error(
        "there are only texts, in the columns {0}; a language model learns from them: name one with --weights"
    )]
    OnlyTexts(String),
    /// Columns of words that become more features than fit into memory.
    #[error(
        "the columns of words would become {features} features in {rows} rows, more than {CELLS_MAX} numbers; leave some out \
         with --ignore-columns"
    )]
    ManyWords {
        /// The rows.
        rows: usize,
        /// The features.
        features: usize,
    },
    /// A line with more or fewer cells than the first.
    #[error("line {line} has {cells} columns, the first line has {expected}")]
    Ragged {
        /// The line.
        line: usize,
        /// Its cells.
        cells: usize,
        /// The first line's cells.
        expected: usize,
    },
    /// A quote that is not closed where its cell ends.
    #[error("line {0}: a quoted cell is not closed")]
    Quote(usize),
    /// A cell that is no number, among numbers.
    #[error(
        "line {line}, column {column}{name}: {cell:?} is no number, but other cells of this column are; correct it, or leave \
         the column out with --ignore-columns {column}; if these are the labels, add --label-column {column}"
    )]
    Number {
        /// The line.
        line: usize,
        /// The column of cells.
        column: usize,
        /// The column's name in parentheses, if it has one.
        name: String,
        /// The cell's beginning.
        cell: String,
    },
    /// A number that depends on its decimal mark.
    #[error(
        "column {column}{name}: {cell:?} is another number with a decimal comma than with a decimal point; say --decimal comma or \
         --decimal point"
    )]
    Mark {
        /// The column of cells.
        column: usize,
        /// The column's name in parentheses, if it has one.
        name: String,
        /// A cell.
        cell: String,
    },
    /// Dates that may begin with the day or with the month.
    #[error(
        "column {column}{name}: dates such as {cell:?} can begin with the day or with the month; write them as YYYY-MM-DD, or \
         leave the column out with --ignore-columns {column}"
    )]
    Date {
        /// The column of cells.
        column: usize,
        /// The column's name in parentheses, if it has one.
        name: String,
        /// A cell.
        cell: String,
    },
    /// A missing feature.
    #[error(
        "line {line}, column {column}: the value is missing; --missing drop leaves out such rows, and --missing mean \
         takes the column's mean"
    )]
    Missing {
        /// The line.
        line: usize,
        /// The column of cells.
        column: usize,
    },
    /// A row without a label.
    #[error(
        "line {line}, column {column}: the label is empty; --missing drop leaves out such rows"
    )]
    Label {
        /// The line.
        line: usize,
        /// The column of cells.
        column: usize,
    },
    /// A column that the first line does not have.
    #[error("no column {asked:?}; the first line has {found}")]
    Column {
        /// The requested name or number.
        asked: String,
        /// The beginning of the first line.
        found: String,
    },
    /// A table with other columns than the one that it belongs to.
    #[error("{found} columns; expected {features} features, with or without a label")]
    Width {
        /// Columns of the table.
        found: usize,
        /// Features of the model.
        features: usize,
    },
}

/// Parses a table.
///
/// # Errors
/// At the first cell or line that does not fit.
pub fn parse(bytes: &[u8], is_tsv: bool, columns: &Columns) -> Result<Raw, CsvError> {
    TableReader::new(bytes, is_tsv, columns, None)?.read()
}

/// Parses rows for a model with these columns. The label may be missing. Then all labels are empty.
///
/// # Errors
/// As for [`parse`], or if the model has other columns.
pub fn parse_like(
    bytes: &[u8],
    is_tsv: bool,
    columns: &Columns,
    model: ModelInput<'_>,
) -> Result<Raw, CsvError> {
    TableReader::new(bytes, is_tsv, columns, Some(model))?.read()
}

/// The cells of one column, as they are written, in the last `rows` rows.
///
/// # Errors
/// If the bytes are not text, or there is no such column.
pub fn column(
    bytes: &[u8],
    is_tsv: bool,
    asked: &str,
    rows: usize,
) -> Result<Vec<String>, CsvError> {
    let (text, _) = super::encoding::text(bytes).map_err(CsvError::Encoding)?;
    let cells = Cells::of_numbers(text, is_tsv);
    let first = named(&cells.rows().next().ok_or(CsvError::Empty)?);
    let index = find(asked, &first)?;
    let names = cells.rows().count().saturating_sub(rows);
    Ok(cells.rows().skip(names).map(|row| row.get(index).unwrap_or_default().to_owned()).collect())
}

/// The position of a column that the user names.
fn find(asked: &str, first: &StringRecord) -> Result<usize, CsvError> {
    position(asked, first).ok_or_else(|| absent(asked, first))
}

fn absent(asked: &str, first: &StringRecord) -> CsvError {
    let found = first.iter().take(8).collect::<Vec<_>>().join(", ");
    CsvError::Column { asked: asked.to_owned(), found: excerpt(&found) }
}

/// The first row, in which no two columns have one name. The second `size` becomes `size.1`, as in pandas.
fn named(first: &StringRecord) -> StringRecord {
    let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
    let mut names = StringRecord::new();
    for cell in first {
        let count = seen.entry(cell).or_default();
        match *count {
            0 => names.push_field(cell),
            _ if cell.is_empty() => names.push_field(cell),
            again => names.push_field(&format!("{cell}.{again}")),
        }
        *count += 1;
    }
    names.set_position(first.position().cloned());
    names
}

/// A name without what people change about it: capitals, blanks, and a unit in brackets.
fn plain_name(name: &str) -> String {
    let name = name.split(['(', '[']).next().filter(|name| !name.trim().is_empty()).unwrap_or(name);
    let letters = name.chars().filter(|letter| letter.is_alphanumeric());
    letters.flat_map(char::to_lowercase).collect()
}

/// What a column holds.
fn kind_of(column: &Option<Column>) -> Kind {
    column.as_ref().map_or(Kind::Number, |column| column.kind.clone())
}

/// The columns of a table that are read.
struct ChosenColumns {
    features: Vec<usize>,
    label: Option<usize>,
    has_names: bool,
    /// Whether the line below the names has the units of the columns.
    has_units: bool,
    /// What the columns hold, if a model knows it.
    kinds: Vec<Kind>,
}

/// A table that is being read.
struct TableReader<'a> {
    cells: Cells<'a>,
    columns: &'a Columns,
    first: StringRecord,
    choice: ChosenColumns,
    is_new: bool,
    /// The decimal marks that columns show.
    marks: Vec<DecimalMark>,
    notes: Vec<String>,
}

/// What the first pass over a table finds.
#[derive(Default)]
struct Plain {
    /// The features as numbers. What is no plain number is NaN.
    values: Vec<f64>,
    labels: Vec<String>,
    /// For each column of features, whether a cell is neither a plain number nor missing.
    is_odd: Vec<bool>,
    /// For each column of features, whether it has a decimal point, and whether each stands before exactly three digits.
    points: Vec<(bool, bool)>,
}

impl<'a> TableReader<'a> {
    fn new(
        bytes: &'a [u8],
        is_tsv: bool,
        columns: &'a Columns,
        model: Option<ModelInput<'_>>,
    ) -> Result<TableReader<'a>, CsvError> {
        let (text, note) = super::encoding::text(bytes).map_err(CsvError::Encoding)?;
        let cells = Cells::of_numbers(text, is_tsv);
        if let Some(line) = cells.stray_quote() {
            return Err(CsvError::Quote(line));
        }
        let first = cells.rows().next().ok_or(CsvError::Empty)?;
        let names = named(&first);
        let choice = choose(&cells, &first, &names, columns, model)?;
        let first = if choice.has_names { names } else { first };
        let units =
            choice.has_units.then(|| "the line below the names has units, and is left out".into());
        let notes = note.into_iter().chain(cells.notes.iter().cloned()).chain(units).collect();
        let marks = columns.decimal.into_iter().collect();
        Ok(TableReader { cells, columns, first, choice, is_new: model.is_none(), marks, notes })
    }

    /// The rows without the line of names.
    fn rows(&self) -> impl Iterator<Item = StringRecord> + '_ {
        self.cells
            .rows()
            .skip(usize::from(self.choice.has_names) + usize::from(self.choice.has_units))
    }

    /// The line of a row, which is counted from 0.
    fn line(&self, row: usize) -> usize {
        self.rows().nth(row).map_or(0, |row| self.cells.line_of(&row))
    }

    /// The name of a column in parentheses, for messages. Empty without a name.
    fn name(&self, index: usize) -> String {
        let name = self.first.get(index).filter(|name| self.choice.has_names && !name.is_empty());
        name.map(|name| format!(" ({})", excerpt(name))).unwrap_or_default()
    }

    fn read(mut self) -> Result<Raw, CsvError> {
        let plain = self.plain()?;
        let columns = self.judge(&plain)?;
        let kinds: Vec<Kind> = columns.iter().map(kind_of).collect();
        let width: usize = kinds.iter().map(Kind::features).sum();
        let rows = plain.labels.len();
        if width > kinds.len() && rows.saturating_mul(width) > CELLS_MAX {
            return Err(CsvError::ManyWords { rows, features: width });
        }
        let (values, mut labels) = self.values(plain, &columns);
        self.read_labels(&mut labels);
        if width == 0 {
            let names: Vec<&str> =
                self.choice.features.iter().map(|index| &self.first[*index]).collect();
            return Err(CsvError::OnlyTexts(excerpt(&names.join(", "))));
        }
        let values = self.without_gaps(values, &kinds, &mut labels)?;
        if labels.is_empty() {
            return Err(CsvError::Empty);
        }
        let values = Array2::from_shape_vec((labels.len(), width), values);
        let values = values.expect("every row has all features");
        let mut raw = Raw::new(Values::Numbers(values), labels, Scaling::PerColumn);
        raw.head = self.head(kinds);
        if self.choice.has_names {
            self.notes.push("the first line names the columns".into());
        }
        raw.notes = self.notes;
        if self.is_new {
            leave_out_row_numbers(&mut raw);
        }
        Ok(raw)
    }

    /// Reads everything as plain numbers, in one pass.
    fn plain(&self) -> Result<Plain, CsvError> {
        let ChosenColumns { features, label, .. } = &self.choice;
        let (width, expected) = (features.len(), self.first.len());
        let mut plain = Plain {
            is_odd: vec![false; width],
            points: vec![(false, true); width],
            ..Plain::default()
        };
        let has_open_marks = self.cells.separator != b',';
        for row in self.rows() {
            self.cells.report("the numbers", &row);
            if row.len() != expected {
                let line = self.cells.line_of(&row);
                return Err(CsvError::Ragged { line, cells: row.len(), expected });
            }
            for (column, index) in features.iter().enumerate() {
                let cell = &row[*index];
                let number = cell.parse().ok().filter(|value: &f64| value.is_finite());
                plain.values.push(number.unwrap_or(f64::NAN));
                plain.is_odd[column] |= number.is_none() && !is_missing(cell);
                if has_open_marks && let Some(point) = cell.find('.') {
                    let (has_points, are_open) = &mut plain.points[column];
                    *has_points = true;
                    *are_open &= cell.len() == point + 4
                        && (1..=4).contains(&point)
                        && !cell.starts_with(['0', '.']);
                }
            }
            plain.labels.push(label.map(|index| row[index].to_owned()).unwrap_or_default());
        }
        Ok(plain)
    }

    /// What each column of features holds. `None` stands for plain numbers.
    fn judge(&mut self, plain: &Plain) -> Result<Vec<Option<Column>>, CsvError> {
        let is_open = |index: usize| plain.points[index] == (true, true);
        let looked_at: Vec<usize> = (0..plain.is_odd.len())
            .filter(|&index| plain.is_odd[index] || is_open(index))
            .collect();
        let mut columns = vec![None; plain.is_odd.len()];
        if looked_at.is_empty() {
            return Ok(columns);
        }
        let mut evidence = vec![Clues::default(); looked_at.len()];
        for (row, cells) in self.rows().enumerate() {
            self.cells.report("the check of other cells", &cells);
            for (evidence, &column) in evidence.iter_mut().zip(&looked_at) {
                evidence.add(row, &cells[self.choice.features[column]]);
            }
        }
        let has_point = plain.points.contains(&(true, false));
        if self.columns.decimal.is_none() {
            let marks = evidence.iter().filter_map(Clues::mark);
            self.marks = marks.chain(has_point.then_some(DecimalMark::Point)).collect();
        }
        let marks = self.marks.clone();
        for (evidence, &column) in evidence.iter().zip(&looked_at) {
            let found = match self.choice.kinds.get(column) {
                Some(kind) => evidence.judge_as(kind, &marks, self.cells.separator),
                None => evidence.judge(&marks, self.cells.separator),
            };
            columns[column] = Some(found.map_err(|unclear| self.unclear(unclear, column))?);
        }
        self.note_columns(&columns);
        Ok(columns)
    }

    fn unclear(&self, unclear: Unclear, column: usize) -> CsvError {
        let index = self.choice.features[column];
        let (column, name) = (index + 1, self.name(index));
        match unclear {
            Unclear::Stray(row, cell) => {
                CsvError::Number { line: self.line(row), column, name, cell: excerpt(&cell) }
            }
            Unclear::Open(cell) => CsvError::Mark { column, name, cell: excerpt(&cell) },
            Unclear::Dates(cell) => CsvError::Date { column, name, cell: excerpt(&cell) },
        }
    }

    /// Says which columns are more or less than a number.
    fn note_columns(&mut self, columns: &[Option<Column>]) {
        if !self.is_new {
            return;
        }
        let name = |index: usize| match self.first.get(index).filter(|_| self.choice.has_names) {
            Some(name) if !name.is_empty() => excerpt(name),
            _ => format!("column {}", index + 1),
        };
        let named = |is: &dyn Fn(&Kind) -> bool| {
            let found = columns.iter().map(kind_of).zip(&self.choice.features);
            found
                .filter(|(kind, _)| is(kind))
                .map(|(kind, index)| (name(*index), kind))
                .collect::<Vec<_>>()
        };
        let words = named(&|kind| matches!(kind, Kind::Words(_)));
        let dates = named(&|kind| *kind == Kind::Date);
        let texts = named(&|kind| *kind == Kind::Text);
        let join = |columns: Vec<(String, Kind)>| {
            let more = columns.len().saturating_sub(8);
            let mut names: Vec<String> =
                columns.into_iter().take(8).map(|(name, _)| name).collect();
            names.extend((more > 0).then(|| format!("{more} more")));
            names.join(", ")
        };
        if !words.is_empty() {
            self.notes.push(format!("read as words: {}", join(words)));
        }
        if !dates.is_empty() {
            self.notes.push(format!("read as dates: {}", join(dates)));
        }
        if !texts.is_empty() {
            self.notes.push(format!("left out, with too many different words: {}", join(texts)));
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
            self.cells.report("the words and dates", &cells);
            for (index, column) in columns.iter().enumerate() {
                let Some(column) = column else {
                    all.push(values[row * width + index]);
                    continue;
                };
                let cell = &cells[self.choice.features[index]];
                if !column.push(cell, &mut all) {
                    let found = unknown.entry(index).or_insert((0, excerpt(cell)));
                    found.0 += 1;
                }
            }
        }
        for (index, (rows, cell)) in unknown {
            let column = self.choice.features[index];
            self.notes.push(format!(
                "warning: column {}{} has words that the training rows did not have, in {rows} rows, such as {cell:?}",
                column + 1,
                self.name(column)
            ));
        }
        (all, labels)
    }

    /// Writes labels that are numbers in the plain way, if the file has decimal commas or units. Classes keep their words.
    fn read_labels(&mut self, labels: &mut [String]) {
        if labels.iter().all(|label| label.is_empty() || label.parse::<f64>().is_ok()) {
            return;
        }
        let mut evidence = Clues::default();
        labels.iter().enumerate().for_each(|(row, label)| evidence.add(row, label));
        let Ok(column) = evidence.judge(&self.marks, self.cells.separator) else { return };
        if column.kind != Kind::Number
            || !(evidence.mark() == Some(DecimalMark::Comma) || evidence.has_many_values())
        {
            return;
        }
        let mut number = Vec::new();
        for label in labels.iter_mut().filter(|label| !is_missing(label)) {
            number.clear();
            if column.push(label, &mut number) && !number[0].is_nan() {
                *label = number[0].to_string();
            }
        }
    }

    /// Treats missing values as the user wants it.
    fn without_gaps(
        &mut self,
        mut values: Vec<f64>,
        kinds: &[Kind],
        labels: &mut Vec<String>,
    ) -> Result<Vec<f64>, CsvError> {
        let width = kinds.iter().map(Kind::features).sum::<usize>();
        let missing = self.columns.missing;
        let has_label = self.choice.label.is_some();
        let (mut kept, mut dropped, mut without_features) = (0, 0, Vec::new());
        for row in 0..labels.len() {
            let cells = &values[row * width..][..width];
            let gaps = cells.iter().filter(|value| value.is_nan()).count();
            // Such a row, as a total below a table, teaches nothing.
            let is_blank = gaps == width && width > 1 && labels.len() > 2;
            let is_unlabeled = has_label && labels[row].is_empty();
            if gaps > 0 && missing == Missing::Error && !is_blank {
                let gap = cells.iter().position(|value| value.is_nan()).unwrap_or(0);
                return Err(self.gap(row, gap, kinds));
            }
            if is_unlabeled && missing != Missing::Drop && !is_blank && self.is_new {
                let column = self.choice.label.map_or(0, |index| index + 1);
                return Err(CsvError::Label { line: self.line(row), column });
            }
            if is_blank && self.is_new {
                without_features.push(row);
            } else if missing == Missing::Drop && (gaps > 0 || is_unlabeled) {
                dropped += 1;
            } else {
                values.copy_within(row * width..(row + 1) * width, kept * width);
                labels.swap(row, kept);
                kept += 1;
            }
        }
        values.truncate(kept * width);
        labels.truncate(kept);
        if dropped > 0 {
            self.notes.push(format!("rows with missing values that are left out: {dropped}"));
        }
        if let Some(first) = without_features.first() {
            let (rows, line) = (without_features.len(), self.line(*first));
            self.notes.push(format!(
                "rows without any feature that are left out: {rows}, the first in line {line}"
            ));
        }
        Ok(values)
    }

    /// Names a missing value by the number of its feature.
    fn gap(&self, row: usize, feature: usize, kinds: &[Kind]) -> CsvError {
        let mut end = 0;
        let ends = kinds.iter().map(|kind| {
            end += kind.features();
            end
        });
        let column = ends.zip(&self.choice.features).find(|(end, _)| feature < *end);
        CsvError::Missing { line: self.line(row), column: column.map_or(0, |(_, index)| index + 1) }
    }

    /// The names of the columns, and what they hold. Texts are left out if they have names.
    fn head(&self, kinds: Vec<Kind>) -> TableHead {
        let name = |index: usize| self.first[index].to_owned();
        let label = self.choice.label.filter(|_| self.choice.has_names).map(name);
        let is_plain = kinds.iter().all(|kind| *kind == Kind::Number);
        if !self.choice.has_names {
            return TableHead {
                label,
                kinds: if is_plain { vec![] } else { kinds },
                ..TableHead::default()
            };
        }
        let columns =
            self.choice.features.iter().zip(kinds).filter(|(_, kind)| *kind != Kind::Text);
        let (names, kinds): (Vec<String>, Vec<Kind>) =
            columns.map(|(index, kind)| (name(*index), kind)).unzip();
        TableHead {
            names,
            label,
            kinds: if is_plain { vec![] } else { kinds },
            ..TableHead::default()
        }
    }
}

/// Chooses the columns of features and labels. `names` is the first line with different names.
fn choose(
    cells: &Cells<'_>,
    first: &StringRecord,
    names: &StringRecord,
    columns: &Columns,
    model: Option<ModelInput<'_>>,
) -> Result<ChosenColumns, CsvError> {
    let asked = columns.label.as_ref().map(|label| find(label, names)).transpose()?;
    let ignored = columns.ignored.iter().map(|name| find(name, names));
    let ignored = ignored.collect::<Result<Vec<usize>, _>>()?;
    let read: Vec<usize> = (0..first.len()).filter(|index| !ignored.contains(index)).collect();
    let below: Vec<StringRecord> = cells.rows().skip(1).take(SAMPLE).collect();
    let known = model.map(|model| model.head);
    let kinds = known.map(|head| head.kinds.clone()).unwrap_or_default();
    if let Some(head) = known.filter(|head| !head.names.is_empty())
        && let Some((features, label)) = by_name(head, names)?
    {
        let (label, has_units) = (asked.or(label), has_units(&below, &read));
        return Ok(ChosenColumns { features, label, has_names: true, has_units, kinds });
    }
    // With names of its own, a table of other columns would be read in the wrong order.
    if let Some(head) = known.filter(|head| !head.names.is_empty())
        && columns.header != Some(false)
        && names_columns(first, &below, &read)
    {
        return Err(absent(&head.names[0], first));
    }
    let label = match model {
        Some(ModelInput { features, .. }) => {
            let expected = if kinds.is_empty() { features } else { kinds.len() };
            match read.len() {
                found if found == expected => None,
                found if found == expected + 1 => asked.or(read.last().copied()),
                found => return Err(CsvError::Width { found, features: expected }),
            }
        }
        None => asked.or(read.last().copied()),
    };
    let features: Vec<usize> = read.iter().copied().filter(|index| Some(*index) != label).collect();
    if features.is_empty() {
        return Err(CsvError::NoFeatures { line: cells.line_of(first) });
    }
    let has_names = columns.header.unwrap_or_else(|| {
        let asked = columns.ignored.iter().filter(|name| name.parse::<usize>().is_err());
        let is_named =
            asked.chain(&columns.label).any(|name| names.iter().any(|other| other == name));
        is_named
            || names_columns(first, &below, &features)
            || label.is_some_and(|index| {
                is_name_of_labels(&first[index], below.iter().filter_map(|row| row.get(index)))
            })
    });
    let has_units = has_names && has_units(&below, &read);
    Ok(ChosenColumns { features, label, has_names, has_units, kinds })
}

/// Where the features are, and the labels.
type Places = (Vec<usize>, Option<usize>);

/// The columns with the names that a model knows, and that of the labels. `None` if the line has none of the names.
fn by_name(head: &TableHead, first: &StringRecord) -> Result<Option<Places>, CsvError> {
    let plain: Vec<String> = first.iter().map(plain_name).collect();
    let place = |name: &String| {
        let exact = first.iter().position(|cell| cell == name);
        exact.or_else(|| {
            let name = plain_name(name);
            let mut found =
                (0..plain.len()).filter(|index| plain[*index] == name && !name.is_empty());
            // Two similar names could be exchanged.
            found.next().filter(|_| found.next().is_none())
        })
    };
    let features: Vec<Option<usize>> = head.names.iter().map(place).collect();
    match features.iter().position(Option::is_none) {
        None => Ok(Some((
            features.into_iter().flatten().collect(),
            head.label.as_ref().and_then(place),
        ))),
        Some(index) if features.iter().any(Option::is_some) => {
            Err(absent(&head.names[index], first))
        }
        Some(_) => Ok(None),
    }
}

/// Whether the first of these rows has the units of the columns below: no number, and a unit above numbers.
fn has_units(rows: &[StringRecord], read: &[usize]) -> bool {
    let Some((first, rest)) = rows.split_first().filter(|(_, rest)| rest.len() > 1) else {
        return false;
    };
    let is_number = |cell: &str| cell.parse::<f64>().is_ok_and(f64::is_finite);
    let mut above_numbers = 0;
    for &index in read {
        let cell = first.get(index).unwrap_or_default();
        let has_numbers = rest
            .iter()
            .filter_map(|row| row.get(index))
            .all(|cell| is_number(cell) || is_missing(cell));
        let unit = cell.trim_matches(['(', ')', '[', ']']);
        if is_number(cell)
            || !(has_numbers || cell.is_empty())
            || !(super::kind::is_unit(unit) || unit == "-")
        {
            return false;
        }
        above_numbers += usize::from(has_numbers && !is_missing(cell));
    }
    above_numbers > 0
}

/// Whether the first line names the columns, by what stands in these columns.
///
/// Names are words, and no cells like those below.
fn names_columns(first: &StringRecord, below: &[StringRecord], read: &[usize]) -> bool {
    let is_number = |cell: &str| {
        super::kind::number(cell, DecimalMark::Point).is_some()
            || super::kind::number(cell, DecimalMark::Comma).is_some()
    };
    let is_word = |index: &&usize| !is_number(&first[**index]) && !is_missing(&first[**index]);
    if read.iter().any(|index| is_number(&first[*index]))
        || !read.iter().any(|index| is_word(&index))
    {
        return false;
    }
    // In a table of words, a line of names has words of its own.
    let cells = |index: usize| below.iter().filter_map(move |row| row.get(index));
    let has_numbers = read.iter().any(|&index| cells(index).next().is_some_and(is_number));
    let recurs = read
        .iter()
        .filter(is_word)
        .filter(|index| cells(**index).any(|cell| cell == &first[**index]))
        .count();
    has_numbers || 2 * recurs < read.len()
}

/// Leaves out a first column of row numbers without a name. Says if another column only counts the rows.
fn leave_out_row_numbers(raw: &mut Raw) {
    let Values::Numbers(values) = &mut raw.values else { return };
    let TableHead { names, kinds, .. } = &mut raw.head;
    let is_nameless = names.first().is_some_and(|name| name.is_empty() || name == "Unnamed: 0");
    let is_nameless = is_nameless && kinds.first().is_none_or(|kind| *kind == Kind::Number);
    if is_nameless && values.ncols() > 1 && are_numbers_of_rows(values.column(0)) {
        let rest: Vec<usize> = (1..values.ncols()).collect();
        *values = values.select(Axis(1), &rest);
        names.remove(0);
        kinds.drain(..kinds.len().min(1));
        raw.notes.push(
            "the first column has no name and only numbers the rows, so it is left out".into(),
        );
    }
    let counts = |column: &ArrayView1<'_, f64>| {
        column.len() >= COUNTED_MIN && column.windows(2).into_iter().all(|w| w[1] == w[0] + 1.0)
    };
    if let Some(index) = values.columns().into_iter().position(|column| counts(&column)) {
        let name =
            names.get(index).map_or_else(|| format!("{}", index + 1), |name| format!("{name:?}"));
        raw.notes.push(format!(
            "warning: column {name} only counts the rows; if it is no measurement, leave it out with --ignore-columns"
        ));
    }
}

/// Whether all numbers are whole and different.
fn are_numbers_of_rows(column: ArrayView1<'_, f64>) -> bool {
    let mut sorted = column.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.iter().all(|value| value.fract() == 0.0) && sorted.windows(2).all(|w| w[0] < w[1])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn raw(text: &str, columns: &Columns) -> Result<Raw, CsvError> {
        parse(text.as_bytes(), false, columns)
    }

    fn parsed(text: &str) -> (Vec<f64>, Vec<String>) {
        let raw = raw(text, &Columns::default()).unwrap();
        let Values::Numbers(values) = raw.values else { panic!("cells are numbers") };
        (values.into_raw_vec_and_offset().0, raw.labels)
    }

    fn error(text: &str) -> CsvError {
        raw(text, &Columns::default()).unwrap_err()
    }

    #[test]
    fn header_is_detected_by_its_words() {
        let rows = (vec![1.0, -2.5, 3.0, 4e3], vec!["cat".to_owned(), "dog".to_owned()]);
        assert_eq!(parsed("a,\"b\",label\n1,-2.5,cat\r\n\n3, 4e3 ,\"dog\"\n"), rows);
        assert_eq!(parsed("1,-2.5,cat\n3,4e3,dog"), rows);
        assert_eq!(parsed("a;b;label\n1;-2,5;cat\n3;4.000;dog\n"), rows);
        let rows = parsed("1,2,\"cat, or \"\"dog\"\"\"\r\n3,4,\"two\nlines\"\r\n");
        assert_eq!(rows.1, ["cat, or \"dog\"", "two\nlines"]);
    }

    #[test]
    fn a_line_of_units_is_no_row() {
        let rows = "1,2,cat\n3,4,dog\n";
        for units in ["cm,kg,", "[m/s],%,\"\"", "cm,,", "-,,"] {
            assert_eq!(parsed(&format!("x,y,kind\n{units}\n{rows}")), parsed(rows), "{units}");
        }
        for row in ["cm,5,", "cm,kg,cat"] {
            assert!(
                raw(&format!("x,y,kind\n{row}\n{rows}"), &Columns::default()).is_err(),
                "{row}"
            );
        }
    }

    /// pandas names columns without names 0, 1, 2, …. Spectra have wavelengths, and surveys years.
    #[test]
    fn numbers_can_be_names_of_columns() {
        let rows: String = (0..9).map(|row| format!("{row},{row},{}\n", row % 2)).collect();
        for names in ["0,1,kind", "400.5,401.0,kind", "name2020,2021,kind", "0,1,2"] {
            assert_eq!(parsed(&format!("{names}\n{rows}")).1.len(), 9, "{names}");
        }
        assert_eq!(parsed(&rows).1.len(), 9);
        let columns = Columns { header: Some(false), ..Columns::default() };
        assert_eq!(raw(&format!("0,1,2\n{rows}"), &columns).unwrap().labels.len(), 10);
    }

    #[test]
    fn the_label_can_be_in_any_column() {
        let columns = |label: &str| Columns { label: Some(label.into()), ..Columns::default() };
        for label in ["kind", "1"] {
            let raw = raw("kind,x,y\nb,1,2\na,3,4\n", &columns(label)).unwrap();
            assert_eq!(
                (raw.labels, raw.head.names),
                (vec!["b".into(), "a".into()], vec!["x".to_owned(), "y".into()])
            );
        }
        let error = raw("kind,x\nb,1\n", &columns("sort")).unwrap_err().to_string();
        assert!(error.contains("kind, x"), "{error}");
    }

    #[test]
    fn columns_can_be_left_out_by_name_or_number() {
        let columns = |ignored: &[&str]| Columns {
            ignored: ignored.iter().map(|name| (*name).into()).collect(),
            ..Columns::default()
        };
        for ignored in [["id", "city"], ["1", "3"]] {
            let raw = raw("id,x,city,kind\n7,1,Oslo,a\n8,3,Rome,b\n", &columns(&ignored)).unwrap();
            assert_eq!((raw.head.names.concat(), raw.labels.concat()), ("x".into(), "ab".into()));
        }
        let last = raw("1,5,a,9\n2,6,b,9\n", &columns(&["1", "4"])).unwrap();
        assert_eq!((last.values.columns(), last.labels.concat()), (1, "ab".into()));
        let none = raw("x,kind\n1,a\n", &columns(&["x"])).unwrap_err();
        assert_eq!(none, CsvError::NoFeatures { line: 1 });
        let unknown = raw("x,kind\n1,a\n", &columns(&["y"])).unwrap_err().to_string();
        assert!(unknown.contains("\"y\""), "{unknown}");
    }

    /// `pandas.DataFrame.to_csv` writes such a column. `read_csv` needs `index_col=0` to leave it out.
    #[test]
    fn row_numbers_without_a_name_are_left_out() {
        let rows: String =
            (0..30).map(|row| format!("{},{},{}\n", 30 - row, row * row, row % 2)).collect();
        let raw = raw(&format!(",x,kind\n{rows}"), &Columns::default()).unwrap();
        assert_eq!(raw.head.names, ["x"]);
        assert!(raw.notes.iter().any(|note| note.contains("left out")), "{:?}", raw.notes);
        let rows: String =
            (1..30).map(|row| format!("{row},{},{}\n", row * row, row % 2)).collect();
        let raw = super::parse(format!("id,x,kind\n{rows}").as_bytes(), false, &Columns::default());
        let raw = raw.unwrap();
        assert!(
            raw.notes.iter().any(|note| note.contains("\"id\" only counts")),
            "{:?}",
            raw.notes
        );
    }

    #[test]
    fn a_word_among_numbers_is_an_error_and_no_header() {
        for (text, line, column) in [("1,x,0\n1,2,0\n", 1, 2), ("a,b,c\n1,2,0\nx,2,0\n", 3, 1)] {
            let CsvError::Number { line: found_line, column: found_column, cell, .. } = error(text)
            else {
                panic!("{text}")
            };
            assert_eq!((found_line, found_column, &*cell), (line, column, "x"));
        }
        assert!(matches!(error("1,2,a\n1,inf,b\n"), CsvError::Number { line: 2, column: 2, .. }));
    }

    /// 900 rows of 3,100 columns with 100 words each would need 2 GiB.
    #[test]
    fn words_that_would_fill_the_memory_are_refused() {
        let row = |row: usize| {
            format!("w{}", row % 100) + &format!(",w{}", row % 100).repeat(3100) + "\n"
        };
        let text: String = (0..900).map(row).collect();
        assert!(matches!(error(&text), CsvError::ManyWords { rows: 900, features: 310_000 }));
    }

    #[test]
    fn missing_values_are_refused_dropped_or_averaged() {
        for cell in ["nan", "", "NA", "?"] {
            let text = format!("1,2,a\n1,{cell},b\n3,4,a\n");
            assert_eq!(error(&text), CsvError::Missing { line: 2, column: 2 });
            let with = |missing| {
                let raw = raw(&text, &Columns { missing, ..Columns::default() }).unwrap();
                let Values::Numbers(values) = raw.values else { panic!("numbers") };
                values
            };
            assert_eq!(with(Missing::Drop), ndarray::array![[1.0, 2.0], [3.0, 4.0]]);
            assert!(with(Missing::Mean)[[1, 1]].is_nan(), "the mean is that of the training rows");
        }
    }

    #[test]
    fn ragged_empty_and_unlabelled_tables_are_refused() {
        assert_eq!(error("1,2,a\n1,b\n"), CsvError::Ragged { line: 2, cells: 2, expected: 3 });
        let text = "\u{feff}1,2,a\r\n \r\n\r\n1,b\r\n";
        assert_eq!(error(text), CsvError::Ragged { line: 4, cells: 2, expected: 3 });
        assert_eq!(error(" \n"), CsvError::Empty);
        assert_eq!(error("a,b,c\n"), CsvError::Empty);
        assert_eq!(error("\n1\n"), CsvError::NoFeatures { line: 2 });
        assert_eq!(error("1,2,\n"), CsvError::Label { line: 1, column: 3 });
        let encoding = parse(b"1,2,a\n\x01\xff,2,b\n", false, &Columns::default());
        assert!(matches!(encoding, Err(CsvError::Encoding(problem)) if problem.contains("line 2")));
    }

    #[test]
    fn rows_for_a_model_have_its_columns_in_any_order() {
        let names = vec!["x".into(), "y".into()];
        let model = TableHead { names, label: Some("kind".into()), ..TableHead::default() };
        let read = |text: &str| {
            let raw = parse_like(
                text.as_bytes(),
                false,
                &Columns::default(),
                ModelInput { head: &model, features: 2 },
            )?;
            let Values::Numbers(values) = raw.values else { panic!("numbers") };
            Ok::<_, CsvError>((values, raw.labels.concat()))
        };
        let rows = ndarray::array![[1.0, 2.0]];
        assert_eq!(read("id,y,kind,x\n7,2,a,1\n"), Ok((rows.clone(), "a".into())));
        assert_eq!(read("1,2,a\n"), Ok((rows.clone(), "a".into())));
        assert_eq!(read("1,2\n"), Ok((rows, String::new())));
        assert_eq!(read("X (cm),Y\n1,2\n"), read("1,2\n"));
        assert!(matches!(read("z,y\n1,2\n"), Err(CsvError::Column { asked, .. }) if asked == "x"));
        assert_eq!(read("1\n"), Err(CsvError::Width { found: 1, features: 2 }));
        let id = |asked| column(b"id,x\n a7 ,1\nb8,2\n", false, asked, 2);
        assert_eq!(id("id").unwrap(), ["a7", "b8"]);
        assert_eq!(id("1"), id("id"));
        assert!(id("y").is_err());
    }

    proptest! {
        /// Numbers, words, dates and labels are the same, whatever program has written them.
        #[test]
        fn a_table_reads_the_same_in_any_dialect(
            rows in proptest::collection::vec((-99_999i32..99_999, 0usize..3, 0i32..20_000, any::<bool>()), 12..40),
            separator in 0usize..4, has_commas: bool, is_quoted: bool, ends: bool, is_wide: bool, has_title: bool, has_end: bool, is_german: bool,
        ) {
            let write = |separator: char, has_commas: bool, is_quoted: bool, is_german: bool| {
                let cell = |cell: String| {
                    if is_quoted || cell.contains(separator) { format!("\"{cell}\"") } else { cell }
                };
                let line = |cells: [String; 4]| cells.map(cell).join(&separator.to_string()) + "\n";
                let names = line(["size", "city", "day", "kind"].map(String::from));
                let row = |&(size, city, day, kind): &(i32, usize, i32, bool)| {
                    let size = format!("{:.2}", f64::from(size) / 100.0);
                    let day = time::Date::from_julian_day(2_440_588 + day).unwrap();
                    let (year, month, day) = (day.year(), u8::from(day.month()), day.day());
                    line([
                        if has_commas { size.replace('.', ",") } else { size },
                        ["Köln", "Oslo", "Rome"][city].into(),
                        match is_german {
                            true => format!("{day:02}.{month:02}.{year}"),
                            false => format!("{year}-{month:02}-{day:02}"),
                        },
                        if kind { "a" } else { "b" }.into(),
                    ])
                };
                names + &rows.iter().map(row).collect::<String>()
            };
            let plain = parse(write(',', false, false, false).as_bytes(), false, &Columns::default());
            let mut text = write([',', ';', '\t', '|'][separator], has_commas, is_quoted, is_german);
            if has_end {
                text = text.replace('\n', &format!("{}\n", [',', ';', '\t', '|'][separator]));
            }
            if has_title {
                text = format!("Values of May\n\n{text}");
            }
            if ends {
                text = text.replace('\n', "\r\n");
            }
            let bytes = match is_wide {
                true => [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect(),
                false => text.clone().into_bytes(),
            };
            let (plain, other) = (plain.unwrap(), parse(&bytes, false, &Columns::default()).unwrap());
            prop_assert_eq!(&plain.values, &other.values, "{}", text);
            prop_assert_eq!((plain.labels, plain.head), (other.labels, other.head), "{}", text);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>, text in "[a0-9.,;\"\n -]{0,60}") {
            for missing in [Missing::Error, Missing::Drop, Missing::Mean] {
                let columns = Columns { missing, ..Columns::default() };
                let _ = parse(&bytes, false, &columns);
                let _ = parse(text.as_bytes(), text.len() % 2 == 0, &columns);
            }
        }
    }

    #[test]
    fn a_reader_says_how_far_it_came_while_it_is_observed() {
        use crate::base::progress::{Meter, Progress, report};
        let text = "1,2,a\n".repeat(750) + &"1,b\n".repeat(375);
        let meter = Meter::default();
        assert!(meter.observe(|| parse(text.as_bytes(), false, &Default::default())).is_err());
        report("other work", 1, 2);
        assert_eq!(meter.last(), Some(Progress { part: "the numbers", percent: 75 }));
    }
}
