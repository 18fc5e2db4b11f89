//! What can be wrong with a table of features.

use thiserror::Error;

use crate::CELLS_MAX;

/// Why a file is no table of features. Lines and columns are counted from 1.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TableError {
    /// The file cannot be read as cells.
    #[error("{0}")]
    File(String),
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
    /// A second row without any number, above numbers.
    #[error("line {0} is a second line of names; keep one of them")]
    Names(usize),
    /// Labels that are formulas without values.
    #[error(
        "the labels in column {0} are formulas without computed values; open the file in a spreadsheet, and save it"
    )]
    Uncomputed(usize),
    /// A member's table that lacks most columns of the run.
    #[error(
        "{lacking} of the run's {all} columns are missing here: {names}; columns are matched by their names in the first line"
    )]
    Lacking {
        /// The number of missing columns.
        lacking: usize,
        /// The number of the run's columns.
        all: usize,
        /// Some of the missing names.
        names: String,
    },
    /// A member's table without the run's labels.
    #[error(
        "the run's labels are in a column {0:?}, which is missing here; name yours with --label-column"
    )]
    NoLabels(String),
    /// The column of labels is ignored.
    #[error(
        "column {0:?} has the labels, so --ignore-columns cannot leave it out; name another one with --label-column"
    )]
    IgnoredLabels(String),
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
    /// A column that may number the rows, and that predicts the labels.
    #[error(
        "column {column}{name} counts the rows, and the labels follow their order; if it is a row \
         number, add --ignore-columns {column}; if it is a measurement, add --trust-columns \
         {column}"
    )]
    Counter {
        /// The column of cells.
        column: usize,
        /// The column's name in parentheses, if it has one.
        name: String,
    },
    /// No column is left besides row numbers or identifiers.
    #[error(
        "there are only row numbers or identifiers, in {0}; if they are measurements, name them \
         with --trust-columns"
    )]
    OnlyIdentifiers(String),
    /// A number that may be a code for a missing value.
    #[error(
        "column {column}{name}: {code} is far from the other values; if it stands for a missing \
         one, add --missing-values {column}={code}; if it is real, add --trust-columns {column}"
    )]
    Code {
        /// The column of cells.
        column: usize,
        /// The column's name in parentheses, if it has one.
        name: String,
        /// The number.
        code: String,
    },
    /// A column with another unit than the model's.
    #[error(
        "column {column}{name} is in {own}, but the model's is in {trained}; convert it, or add \
         --trust-columns {column} if both are the same"
    )]
    Unit {
        /// The column of cells.
        column: usize,
        /// The column's name in parentheses, if it has one.
        name: String,
        /// Its unit.
        own: String,
        /// The model's unit.
        trained: String,
    },
    /// A column whose numbers are on another scale than the model's.
    #[error(
        "column {column}{name} has values around {own}, but the training rows had {trained}; if \
         its unit differs, convert it; if the values are right, add --trust-columns {column}"
    )]
    Scale {
        /// The column of cells.
        column: usize,
        /// The column's name in parentheses, if it has one.
        name: String,
        /// Its median.
        own: String,
        /// The mean and the standard deviation of the training rows.
        trained: String,
    },
    /// A column in which most words are new to the model.
    #[error(
        "column {column}{name}: most rows have values that the training rows did not have, such as \
         {cell:?}; write them as there, or add --trust-columns {column} if they are really new"
    )]
    NewWords {
        /// The column of cells.
        column: usize,
        /// The column's name in parentheses, if it has one.
        name: String,
        /// One of them.
        cell: String,
    },
    /// A column whose numbers would be lost.
    #[error("column {column}{name} {problem}, or leave it out with --ignore-columns {column}")]
    Unreadable {
        /// The column of cells.
        column: usize,
        /// The column's name in parentheses, if it has one.
        name: String,
        /// What is wrong, and what helps.
        problem: String,
    },
    /// Most rows have no label.
    #[error(
        "most rows have no label in column {column}{name}; name the column of labels with \
         --label-column, or leave these rows out with --missing drop"
    )]
    FewLabels {
        /// The column of cells.
        column: usize,
        /// The column's name in parentheses, if it has one.
        name: String,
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
    /// No row has a label.
    #[error("column {0} has no labels; name the column that has them with --label-column")]
    Unlabeled(usize),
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
