//! The table of parameters with which a black box starts. It has a row for each.
//!
//! It is a [`Sheet`] like any other table. A header names its `columns`. Without one, they are name, value and sigma, or those of
//! an engine tuner's list.

mod columns;
mod foreign;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use csv::StringRecord;

pub use columns::Tuner;
use columns::{Role, Roles, role_of};

use crate::cells::{Columns, plain_name};
use crate::file::{DataFile, FileFormat};
use crate::kind::{self, Clues, DecimalMark, Unclear};
use crate::sheet::{Sheet, repeats};
use crate::{encoding, excerpt};

/// A row of that table.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Parameter {
    /// Its name.
    pub name: String,
    /// Its first value.
    pub value: f64,
    /// The width of its probes, if the row has one. Zero fixes it.
    pub sigma: Option<f64>,
    /// Its lowest value.
    pub min: Option<f64>,
    /// Its highest value.
    pub max: Option<f64>,
    /// Whether it is a whole number.
    pub is_whole: bool,
    /// Whether it is searched by its logarithm.
    pub is_log: bool,
    /// The distance between its values, if they are on a grid.
    pub grid: Option<f64>,
    /// The names among which it chooses, if it does. Its value is the index of one.
    pub choices: Vec<String>,
    /// The last cell of an engine tuner's row.
    pub rate: Option<f64>,
}

/// A table of parameters.
#[derive(Clone, Debug, PartialEq)]
pub struct Parameters {
    /// Its rows.
    pub rows: Vec<Parameter>,
    /// The tuner whose list it is.
    pub tuner: Option<Tuner>,
    /// What the user should know about how it was read.
    pub notes: Vec<String>,
}

const FORM: &str =
    "write a row for each parameter: its name, its first value, and perhaps its sigma";

const NUMBERS: [Role; 6] = [Role::Value, Role::Sigma, Role::Min, Role::Max, Role::Grid, Role::Rate];

/// Cells that give no sigma, and no bound.
const NOTHING: [&str; 7] = ["", "-", "–", "none", "null", "na", "n/a"];

/// What OpenBench takes for a whole parameter whose digest shows a `c_end` of zero.
const OPEN_BENCH_WHOLE_SIGMA: f64 = 0.5;

/// Names of a last row that adds the others up.
const TOTALS: [&str; 6] = ["total", "totals", "grandtotal", "sum", "summe", "gesamt"];

/// Reads the table from a text, a workbook, JSON or Parquet.
///
/// # Errors
/// What is wrong, and in which line.
pub fn parameters(bytes: &[u8]) -> Result<Parameters, String> {
    let mut file = DataFile::new(bytes.to_vec(), None);
    if matches!(file.format, None | Some(FileFormat::Jsonl)) {
        let text = encoding::text(bytes)?.0;
        if let Some(rows) = foreign::rows_of_object(&text) {
            file = DataFile::new(rows.into_bytes(), None);
        } else if file.format.is_none() {
            let text = without_remarks(&text);
            foreign::refuse(&text)?;
            file.bytes = text.into_bytes();
        }
    }
    let sheet = file.sheet(&Columns::default(), true)?;
    let mut rows = Vec::from_iter(sheet.rows().map(split_at_blanks).skip_while(is_title));
    let first = rows.first().cloned().ok_or(format!("has no parameter; {FORM}"))?;
    let in_line = |row: &StringRecord, problem| format!("line {}: {problem}", sheet.line_of(row));
    let roles = if is_header(&first) {
        rows.retain(|row| !repeats(row, &first));
        let has_numbers = |column| rows.iter().any(|row| row.get(column).is_some_and(is_number));
        Roles::by_name(&first, has_numbers)
    } else {
        Roles::by_place(&first, used_cells(&first))
    };
    let roles = roles.map_err(|problem| in_line(&first, problem))?;
    let reader =
        Reader { mark: decimal_mark(&sheet, &roles, &rows)?, sheet: &sheet, roles: &roles };
    let mut notes = roles.notes.clone();
    if reader.ends_with_total(&rows) {
        rows.pop();
        notes.push("its last row adds the others up, so it is left out".into());
    }
    let mut names = BTreeSet::new();
    let mut found = Vec::new();
    for row in &rows {
        let parameter = match reader.parameter(row) {
            Ok(parameter) => parameter,
            Err(_)
                if found.is_empty()
                    && is_header(&first)
                    && roles.column(Role::Choices).is_none()
                    && is_header(row) =>
            {
                let problem = "has no number, like a second header or a row of units; leave one header above the parameters";
                return Err(in_line(row, problem.into()));
            }
            Err(problem) => return Err(in_line(row, problem)),
        };
        if !names.insert(parameter.name.clone()) {
            return Err(in_line(
                row,
                format!("{:?} has two rows; remove one", excerpt(&parameter.name)),
            ));
        }
        found.push(parameter);
    }
    if found.is_empty() {
        return Err(format!("has no parameter; {FORM}"));
    }
    let fractions = Vec::from_iter(found.iter().filter(|row| !row.is_whole));
    if roles.tuner == Some(Tuner::Fishtest) && !fractions.is_empty() {
        let names = crate::listed(fractions.iter().map(|row| format!("{:?}", excerpt(&row.name))));
        notes
            .push(format!("these are read as fractions: {names}; a column type can say otherwise"));
    }
    Ok(Parameters { rows: found, tuner: roles.tuner, notes })
}

/// Whether a row in Fishtest's form is an option of an engine, which is whole. Fishtest's results have decimals, and other tuners
/// copy its form for fractions.
fn is_engine_option(row: &Parameter) -> bool {
    let range = row.max.zip(row.min).map_or(0.0, |(max, min)| max - min);
    let sigma = row.sigma.unwrap_or_default();
    // Stockfish prints a twentieth of the range.
    let is_of_stockfish = range >= 2.0 && (20.0 * sigma - range).abs() < 1e-6;
    row.min.iter().chain(&row.max).all(|bound| bound.fract() == 0.0)
        && (row.value.fract() == 0.0 || sigma >= 1.0 || is_of_stockfish)
}

/// The text with empty lines in place of those that begin with `#`. Such a line stays if it is a header, as numpy writes them.
fn without_remarks(text: &str) -> String {
    let kept = text.split_inclusive('\n').map(|line| {
        let Some(remark) = line.trim_start().strip_prefix('#') else { return line };
        let mut words =
            remark.split([',', ';', '|', '\t', ' ', '\r', '\n']).filter(|word| !word.is_empty());
        let is_header = words.clone().count() > 1 && words.all(|word| role_of(word).is_some());
        if is_header { remark.trim_start() } else { "\n" }
    });
    kept.collect()
}

/// If rows have unequal numbers of cells, a sheet does not see that blanks separate them.
fn split_at_blanks(row: StringRecord) -> StringRecord {
    let words = StringRecord::from_iter(row.iter().flat_map(str::split_whitespace));
    if row.len() > 1 || !words.iter().skip(1).all(is_number) || words.len() > 3 {
        return row;
    }
    let mut words = words;
    words.set_position(row.position().cloned());
    words
}

fn is_title(row: &StringRecord) -> bool {
    used_cells(row) == 1 && row[0].contains(' ')
}

fn used_cells(row: &StringRecord) -> usize {
    Vec::from_iter(row).iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1)
}

fn is_number(cell: &str) -> bool {
    cell.contains(|letter: char| letter.is_ascii_digit())
        && [DecimalMark::Point, DecimalMark::Comma]
            .iter()
            .any(|mark| plain_number(cell, *mark).is_some())
}

/// A number without a unit. `5%` could mean 5 or 0.05.
fn plain_number(cell: &str, mark: DecimalMark) -> Option<f64> {
    let with_point = cell.replace(',', ".");
    let scientific = || {
        with_point.parse().ok().filter(|_| mark == DecimalMark::Comma && cell.contains(['e', 'E']))
    };
    let found =
        kind::number(cell, mark).filter(|(_, unit)| unit.is_empty()).map(|(number, _)| number);
    found.or_else(scientific).filter(|number| number.is_finite())
}

fn is_header(row: &StringRecord) -> bool {
    let is_word = |cell: &str| !is_number(cell) && cell.parse::<f64>().is_err();
    used_cells(row) > 1 && row.iter().all(is_word)
}

/// The decimal mark of all numbers in the table.
fn decimal_mark(
    sheet: &Sheet<'_>,
    roles: &Roles,
    rows: &[StringRecord],
) -> Result<DecimalMark, String> {
    let mut clues = Clues::default();
    for (index, row) in rows.iter().enumerate() {
        for column in NUMBERS.into_iter().filter_map(|role| roles.column(role)) {
            if let Some(cell) = row.get(column).filter(|cell| is_number(cell)) {
                clues.add(index, cell, sheet.number(row, column).is_some());
            }
        }
    }
    match clues.as_numbers(&[], sheet.separator()) {
        Ok(column) => Ok(column.mark),
        Err(Unclear::Open(cell) | Unclear::Stray(_, cell) | Unclear::Dates(cell)) => Err(format!(
            "it is unclear whether the mark in {:?} separates thousands or decimals; write all numbers like 1200 or 1.25",
            excerpt(&cell)
        )),
    }
}

/// What the column `type` can say.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Float,
    Whole,
    Log,
    Choice,
}

/// Reads the rows of a table whose columns are known.
struct Reader<'a> {
    sheet: &'a Sheet<'a>,
    roles: &'a Roles,
    mark: DecimalMark,
}

impl Reader<'_> {
    fn cell<'a>(&self, row: &'a StringRecord, role: Role) -> &'a str {
        self.roles.column(role).and_then(|column| row.get(column)).unwrap_or_default()
    }

    fn number(&self, row: &StringRecord, role: Role) -> Result<Option<f64>, String> {
        let cell = self.cell(row, role);
        let is_endless = match (role, cell.parse::<f64>()) {
            (Role::Min, Ok(bound)) => bound == f64::NEG_INFINITY,
            (Role::Max, Ok(bound)) => bound == f64::INFINITY,
            _ => false,
        };
        if is_endless || NOTHING.contains(&cell.to_lowercase().as_str()) {
            return Ok(None);
        }
        let typed = self.roles.column(role).and_then(|column| self.sheet.number(row, column));
        let written = || plain_number(cell, self.mark).filter(|_| is_number(cell));
        match typed.filter(|number| number.is_finite()).or_else(written) {
            Some(number) => Ok(Some(number)),
            None => Err(format!("{:?} is no finite number; {FORM}", excerpt(cell))),
        }
    }

    fn answer(&self, row: &StringRecord, role: Role) -> Result<bool, String> {
        match self.cell(row, role) {
            "" | "0" => Ok(false),
            "1" | "x" | "X" => Ok(true),
            cell => kind::answer(cell).ok_or(format!("{:?} is neither yes nor no", excerpt(cell))),
        }
    }

    fn kind(&self, row: &StringRecord) -> Result<Kind, String> {
        match self.cell(row, Role::Type).to_lowercase().as_str() {
            "" if !self.cell(row, Role::Choices).is_empty() => Ok(Kind::Choice),
            "int" | "integer" | "whole" | "spin" => Ok(Kind::Whole),
            "" | "float" | "double" | "real" | "continuous" => Ok(Kind::Float),
            "log" | "loguniform" => Ok(Kind::Log),
            "choice" | "categorical" => Ok(Kind::Choice),
            other => {
                Err(format!("the type {:?} is unknown; write int, float or choice", excerpt(other)))
            }
        }
    }

    fn is_log(&self, row: &StringRecord) -> Result<bool, String> {
        match self.cell(row, Role::Log).to_lowercase().as_str() {
            "log" | "logarithmic" => Ok(true),
            "lin" | "linear" => Ok(false),
            _ => self.answer(row, Role::Log).map_err(|problem| problem + "; write log or linear"),
        }
    }

    /// A row that chooses among names. Without a value, it begins with the first one.
    fn choice(&self, row: &StringRecord, name: &str) -> Result<Parameter, String> {
        let list = self.cell(row, Role::Choices).trim_matches(['[', ']', '{', '}', '(', ')']);
        let separators: &[char] = if list.contains(['|', ';']) { &['|', ';'] } else { &[','] };
        let word = |word: &str| word.trim().trim_matches(['\'', '"']).to_owned();
        let choices: Vec<String> = list.split(separators).map(word).collect();
        if choices.iter().any(|it| it.is_empty() || it.contains(char::is_whitespace)) {
            return Err(format!(
                "{:?} needs a column choices with words like greedy|beam|exact, each without blanks",
                excerpt(name)
            ));
        }
        let value = self.cell(row, Role::Value);
        let index = choices.iter().position(|it| value.is_empty() || *it == word(value));
        let index = index.ok_or(format!("{:?} is none of the choices", excerpt(value)))?;
        let sigma = self.answer(row, Role::Fixed)?.then_some(0.0);
        let sigma = sigma.or(self.number(row, Role::Sigma)?);
        Ok(Parameter {
            name: name.into(),
            value: index as f64,
            sigma,
            choices,
            ..Parameter::default()
        })
    }

    fn parameter(&self, row: &StringRecord) -> Result<Parameter, String> {
        let (cells, columns) = (used_cells(row), self.roles.of_columns.len());
        if cells > columns || (self.roles.tuner.is_some() && cells < columns) {
            return Err(format!(
                "has {cells} cells, but the table has {columns} columns; put a cell with a separator in quotes"
            ));
        }
        let name = self.cell(row, Role::Name);
        if name.is_empty() || name.parse::<f64>().is_ok_and(f64::is_finite) {
            return Err(format!("does not begin with a name; {FORM}"));
        }
        let kind = self.kind(row)?;
        if kind == Kind::Choice {
            return self.choice(row, name);
        }
        let is_log = kind == Kind::Log || self.is_log(row)?;
        let (min, max) = (self.number(row, Role::Min)?, self.number(row, Role::Max)?);
        let middle = min.zip(max).map(|(min, max)| {
            if is_log && min > 0.0 {
                (min.sqrt() * max.sqrt()).max(min).min(max)
            } else {
                min / 2.0 + max / 2.0
            }
        });
        let value = self.number(row, Role::Value)?.or(middle);
        let value = value.ok_or(format!("{:?} has no value; {FORM}", excerpt(name)))?;
        let sigma =
            if self.answer(row, Role::Fixed)? { Some(0.0) } else { self.number(row, Role::Sigma)? };
        let is_whole = kind == Kind::Whole || self.answer(row, Role::Whole)?;
        let rate = self.number(row, Role::Rate)?;
        let grid = self.number(row, Role::Grid)?;
        let mut parameter = Parameter {
            name: name.into(),
            value,
            sigma,
            min,
            max,
            is_whole,
            is_log,
            grid,
            choices: Vec::new(),
            rate,
        };
        match self.roles.tuner {
            Some(Tuner::Fishtest) => parameter.is_whole = is_engine_option(&parameter),
            Some(Tuner::OpenBench) => {
                // A digest has no types, but writes the bounds of fractions with decimals.
                let has_decimals = |role| self.cell(row, role).contains(['.', ',']);
                if self.roles.column(Role::Type).is_none() {
                    parameter.is_whole = !has_decimals(Role::Min) && !has_decimals(Role::Max);
                    if parameter.is_whole && sigma == Some(0.0) {
                        parameter.sigma = Some(OPEN_BENCH_WHOLE_SIGMA);
                    }
                }
            }
            None => {}
        }
        Ok(parameter)
    }

    /// Whether the last row is called a total, and has the sum of a column.
    fn ends_with_total(&self, rows: &[StringRecord]) -> bool {
        let Some((last, others)) = rows.split_last().filter(|(_, others)| !others.is_empty())
        else {
            return false;
        };
        let is_sum = |role: Role| {
            let number = |row| self.number(row, role).ok().flatten();
            let sum: f64 = others.iter().filter_map(number).sum();
            number(last).is_some_and(|total| (total - sum).abs() <= 0.005 + 1e-9 * sum.abs())
        };
        last.iter().any(|cell| TOTALS.contains(&plain_name(cell).as_str()))
            && NUMBERS.into_iter().any(is_sum)
    }
}
