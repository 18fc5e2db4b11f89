//! Datasets: readers of files, the built-in digits, shards, and the rows that members bring.
//!
//! ```text
//! file ─► sheet (a typed table) ─► tabular, text ─► Raw ─► Dataset
//!      └► idx, libsvm, conversation ───────────────┘
//! ```
//!
//! [`Dataset::assemble`] makes a dataset of one or two [`Raw`] tables. Labels become class numbers, or numbers to predict. Without a
//! test table, rows are held out by their hash. Features are scaled by statistics of the training rows alone. If members have rows of
//! their own, a [`schema`] has these instead, from the founders' [`summary`]. [`source`] knows which files belong to a dataset.

// Only the readers of Parquet and workbooks use some of what a sheet has.
#![cfg_attr(not(feature = "tables"), allow(dead_code, unused_imports))]

use std::collections::BTreeMap;

use ndarray::{Array2, ArrayView1, Axis, Slice};
use serde::{Deserialize, Serialize};

use rumormill_base::progress::through;

mod archive;
mod assembly;
pub mod balance;
pub mod cells;
mod classes;
pub mod conversation;
pub mod digits;
mod encoding;
pub mod extract;
pub mod file;
pub mod folder;
pub mod founders;
pub mod holdout;
pub mod idx;
pub mod json;
pub mod kind;
pub mod labels;
pub mod libsvm;
pub mod mismatch;
mod released;
mod renaming;
pub mod schema;
pub mod shard;
mod sheet;
pub mod source;
pub mod start;
pub mod summary;
pub mod tabular;
pub mod text;
pub mod withheld;

pub use archive::{Unpacked, unpack};
pub use assembly::{AssembleError, SCORES};
pub use classes::{are_hardly_classes, respell};

/// Maximum number of classes. With more, the labels are probably the target of a regression.
pub const CLASSES_MAX: usize = 1000;

/// Maximum number of cells in a sparse table, which is stored densely: 2 GiB.
pub const CELLS_MAX: usize = 1 << 28;

/// Maximum number of rows of a table; rows are counted in 32 bits.
pub const ROWS_MAX: usize = u32::MAX as usize;

/// A training and a test table with the same features and classes.
#[derive(Clone, Debug, PartialEq)]
pub struct Dataset {
    /// The name that users see; not part of the hash.
    pub name: String,
    /// The number of columns.
    pub features: usize,
    /// The number of classes: at least two. One for texts without labels, and for regression.
    pub classes: usize,
    /// The text of every class's label, in order of class number.
    pub class_names: Vec<String>,
    /// How each column of a table was scaled: `scale · number + offset`. Empty for bytes and texts.
    pub columns: Vec<(f64, f64)>,
    /// How the targets of a regression were scaled, in the same way. `None` for classification.
    pub target: Option<(f64, f64)>,
    /// What is added to each class's logit in training rows. Empty, unless these are a member's own rows ([`schema`]).
    pub logit_offsets: Vec<f32>,
    /// The names of the columns, if the file has them.
    pub head: TableHead,
    /// How the file was understood, for people.
    pub notes: Vec<String>,
    /// The rows to train on.
    pub train: Table,
    /// The rows that are never trained on.
    pub test: Table,
}

/// Rows of features with a class each.
#[derive(Clone, Debug, PartialEq)]
pub struct Table {
    /// The rows' features.
    pub features: Features,
    /// The rows' classes.
    pub labels: Vec<u16>,
    /// The scaled targets of a regression. Empty for classification.
    pub targets: Vec<f32>,
}

/// A matrix of one row per example, as compact as its source.
#[derive(Clone, Debug, PartialEq)]
pub enum Features {
    /// Bytes, as images are: a feature is `scale · byte + offset`.
    U8 {
        /// The bytes, a row per example, in standard layout.
        values: Array2<u8>,
        /// The difference in the feature per step of a byte.
        scale: f32,
        /// The feature of a zero byte.
        offset: f32,
    },
    /// The features themselves, in standard layout.
    F32(Array2<f32>),
    /// One text per row, for language models.
    Text(Vec<String>),
}

/// What a parser makes of one file. Numbers are not yet scaled, and labels are still text.
#[derive(Clone, Debug, PartialEq)]
pub struct Raw {
    /// A row per example.
    pub values: Values,
    /// The label of every row.
    pub labels: Vec<String>,
    /// How the columns are scaled.
    pub scaling: Scaling,
    /// The names of the columns, if the file has them.
    pub head: TableHead,
    /// How the file was understood, for people.
    pub notes: Vec<String>,
}

/// The cells of a file, in standard layout.
#[derive(Clone, Debug, PartialEq)]
pub enum Values {
    /// Bytes, as images are.
    Bytes(Array2<u8>),
    /// Numbers, which may be missing (NaN).
    Numbers(Array2<f64>),
    /// One text per row.
    Texts(Vec<String>),
}

/// What a trained model expects of rows.
#[derive(Clone, Copy, Debug)]
pub struct ModelInput<'a> {
    /// The columns of its training rows.
    pub head: &'a TableHead,
    /// The number of features that they became.
    pub features: usize,
    /// What the rows are read for.
    pub purpose: Purpose,
    /// Its classes, if they are known.
    pub classes: &'a [String],
    /// The mean and the standard deviation of each feature in its training rows, if they are known.
    /// A single pair stands for all features.
    pub scales: &'a [(f64, f64)],
}

impl ModelInput<'_> {
    /// The mean and the standard deviation of a feature, unless it was constant.
    fn scale(&self, feature: usize) -> Option<(f64, f64)> {
        let scale = self.scales.get(if self.scales.len() == 1 { 0 } else { feature })?;
        Some(*scale).filter(|(_, deviation)| deviation.is_normal())
    }
}

/// Why rows are read with the columns of a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The model says something about each of them.
    Prediction,
    /// It is evaluated on them.
    HeldOut,
    /// A member trains it on them. Some columns may be missing.
    Member {
        /// Whether words that the model does not know become features, too.
        learns_words: bool,
    },
}

/// The names of a table's columns.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableHead {
    /// The features, in order. Empty if they have no names.
    pub names: Vec<String>,
    /// The labels.
    pub label: Option<String>,
    /// What each column holds. Empty if all are numbers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kinds: Vec<kind::Kind>,
    /// The units that stand in the cells of columns, by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub units: BTreeMap<String, String>,
    /// The features that a founder of a run with own rows had no values of. Rows to predict may lack them, too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub optional: Vec<String>,
    /// Whether the indices of a LIBSVM file start at 0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub from_zero: bool,
    /// Whether mistakes in the table were mended or refused. Models and runs of releases up to
    /// 0.8.0 lack this mark, and their tables are read [literally](cells::Columns::is_literal).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_mended: bool,
    /// Whether the first column was left out as row numbers or identifiers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_numbered: bool,
    /// The cells that are codes for missing values, or that only look so.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub codes: Vec<Code>,
    /// The columns of texts: their names, or their numbers from 1. They are no part of a run's schema.
    #[serde(skip)]
    pub texts: Vec<String>,
}

/// A cell that may stand for a missing value, such as -999.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Code {
    /// The name of its column, or the column's number from 1. `None` for all columns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub column: Option<String>,
    /// The cell.
    pub value: String,
    /// Whether it stands for a missing value. Otherwise it is a number like any other.
    pub is_missing: bool,
}

impl TableHead {
    /// The unit of a column: in its cells, or in brackets after its name.
    fn unit<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.units.get(name).map(String::as_str).or_else(|| cells::unit_in_name(name))
    }

    /// The name of the column at a place, or its number from 1.
    fn name_of(&self, place: usize) -> String {
        self.names.get(place).cloned().unwrap_or_else(|| (place + 1).to_string())
    }

    /// Whether its columns become this number of features. It may come from a peer.
    fn has_features(&self, features: usize) -> bool {
        let TableHead { names, kinds, .. } = self;
        let columns = if kinds.is_empty() { features } else { kinds.len() };
        (names.is_empty() || names.len() == columns)
            && (kinds.is_empty()
                || kinds.iter().map(kind::Kind::features).sum::<usize>() == features)
    }

    /// For each of the model's `features`, the numbers that stand for a missing value. `None` if no
    /// column of numbers has a [`Code`] for one. A code that is a word adds no number.
    pub fn missing_values(&self, features: usize) -> Option<Vec<Vec<f64>>> {
        let columns = if self.kinds.is_empty() { features } else { self.kinds.len() };
        let mut by_feature = Vec::new();
        let mut has_codes = false;
        for place in 0..columns {
            let kind = self.kinds.get(place).unwrap_or(&kind::Kind::Number);
            let name = self.names.get(place).filter(|name| !name.is_empty());
            let key = name.cloned().unwrap_or_else(|| (place + 1).to_string());
            let mut numbers = Vec::new();
            for code in &self.codes {
                let is_of_column = code.column.as_ref().is_none_or(|column| *column == key);
                if code.is_missing && is_of_column && *kind == kind::Kind::Number {
                    has_codes = true;
                    numbers.extend(code.value.parse::<f64>().ok().filter(|code| code.is_finite()));
                }
            }
            by_feature.extend(std::iter::repeat_n(numbers, kind.features()));
        }
        has_codes.then_some(by_feature)
    }

    /// The names of the features. A column of words has several. Empty if the columns have no names.
    pub fn features(&self) -> Vec<String> {
        match self.kinds.is_empty() {
            true => self.names.clone(),
            false => self
                .names
                .iter()
                .zip(&self.kinds)
                .flat_map(|(name, kind)| kind.names(name))
                .collect(),
        }
    }
}

/// How features are scaled to a common size, by statistics of the training rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scaling {
    /// One mean and one standard deviation for all columns, for images.
    ///
    /// Pixels share a unit, and per-column scaling would blow up the noise at the border.
    Global,
    /// Every column to mean 0 and standard deviation 1; a constant column becomes 0.
    ///
    /// For tables whose columns have different units. Bytes share one scale, so they are scaled as with
    /// [`Scaling::Global`].
    PerColumn,
    /// Every column divided by its largest magnitude where that exceeds 1.
    ///
    /// For sparse data: zeros stay zeros, and binary or already scaled columns stay as they are.
    Magnitude,
}

impl Dataset {
    /// The same data with class `c` called `C − 1 − c` in training, or with negative targets. A node that flips labels learns from them.
    pub fn with_flipped_labels(&self) -> Dataset {
        let mut flipped = self.clone();
        let last = self.classes.saturating_sub(1) as u16;
        flipped.train.labels.iter_mut().for_each(|label| *label = last.saturating_sub(*label));
        flipped.logit_offsets.reverse();
        flipped.train.targets.iter_mut().for_each(|target| *target = -*target);
        flipped
    }

    /// Adds the [`Dataset::logit_offsets`] to the logits of a training row.
    pub fn offset_logits(offsets: &[f32], logits: &mut [f32]) {
        logits.iter_mut().zip(offsets).for_each(|(logit, offset)| *logit += offset);
    }

    /// The same dataset with only the first row of each table.
    pub fn first_rows(&self) -> Dataset {
        let first = |table: &Table| Table {
            features: table.features.first_row(),
            labels: table.labels[..1].to_vec(),
            targets: table.targets.iter().take(1).copied().collect(),
        };
        let (columns, logit_offsets) = (self.columns.clone(), self.logit_offsets.clone());
        let (class_names, head) = (self.class_names.clone(), self.head.clone());
        let (name, notes) = (self.name.clone(), self.notes.clone());
        let (train, test) = (first(&self.train), first(&self.test));
        Dataset { name, class_names, columns, logit_offsets, head, notes, train, test, ..*self }
    }

    /// How the data were understood: one line about them, then notes of their own.
    pub fn notes(&self) -> Vec<String> {
        if self.name == source::DIGITS || self.features == 0 {
            return self.notes.clone();
        }
        let is_text = matches!(self.train.features, Features::Text(_));
        if is_text && self.classes < 2 {
            return self.notes.clone();
        }
        let rows = self.train.rows() + self.test.rows();
        let column = self.head.label.as_ref().map(|name| format!(" in column {name:?}"));
        let column = column.unwrap_or_default();
        let goal = match self.target {
            Some(_) => format!("numbers to predict{column}"),
            None => {
                let names = classes::shown(&self.class_names, &self.class_rows());
                format!("{} classes{column}: {names}", self.classes)
            }
        };
        let about = match is_text {
            true => format!("{rows} rows, {goal}"),
            false => format!("{rows} rows, {} features, {goal}", self.features),
        };
        let (warnings, notes): (Vec<String>, Vec<String>) =
            self.notes.iter().cloned().partition(|note| note.starts_with("warning"));
        let about = [vec![about], notes].concat().join("; ");
        std::iter::once(about).chain(warnings).collect()
    }

    /// Whether its training rows have only one of several classes, as a member's own rows may.
    pub fn has_one_class(&self) -> bool {
        self.classes > 1 && self.train.labels.windows(2).all(|pair| pair[0] == pair[1])
    }

    /// Number of rows of each class.
    fn class_rows(&self) -> Vec<usize> {
        let mut rows = vec![0; self.classes];
        self.train
            .labels
            .iter()
            .chain(&self.test.labels)
            .for_each(|class| rows[usize::from(*class)] += 1);
        rows
    }

    /// The hash of everything except names, notes and former scales. Datasets with equal hashes give the same training.
    ///
    /// BLAKE3 under the context `rumormill v1 data set`, all numbers little-endian.
    pub fn hash(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key("rumormill v1 data set");
        hasher.update(&(self.classes as u64).to_le_bytes());
        for name in &self.class_names {
            hasher.update(&(name.len() as u64).to_le_bytes());
            hasher.update(name.as_bytes());
        }
        self.train.update(&mut hasher);
        self.test.update(&mut hasher);
        hasher.finalize().into()
    }
}

impl Table {
    /// The number of rows.
    pub fn rows(&self) -> usize {
        self.labels.len()
    }

    fn update(&self, hasher: &mut blake3::Hasher) {
        hasher.update(&(self.rows() as u64).to_le_bytes());
        hasher.update(&(self.features.columns() as u64).to_le_bytes());
        match &self.features {
            Features::U8 { values, scale, offset } => {
                hasher.update(&[0]);
                hasher.update(&scale.to_le_bytes());
                hasher.update(&offset.to_le_bytes());
                through("the rows", values.rows().into_iter()).for_each(|row| {
                    hasher.update(slice(row));
                });
            }
            Features::F32(values) => {
                hasher.update(&[1]);
                let mut bytes = Vec::with_capacity(4 * values.ncols());
                for row in through("the rows", values.rows().into_iter()) {
                    bytes.clear();
                    bytes.extend(row.iter().flat_map(|value| value.to_le_bytes()));
                    hasher.update(&bytes);
                }
            }
            Features::Text(texts) => {
                hasher.update(&[2]);
                for text in through("the rows", texts.iter()) {
                    hasher.update(&(text.len() as u64).to_le_bytes());
                    hasher.update(text.as_bytes());
                }
            }
        }
        let labels: Vec<u8> = self.labels.iter().flat_map(|label| label.to_le_bytes()).collect();
        hasher.update(&labels);
        let targets: Vec<u8> =
            self.targets.iter().flat_map(|target| target.to_le_bytes()).collect();
        hasher.update(&targets);
    }
}

impl Features {
    /// The number of rows.
    pub fn rows(&self) -> usize {
        match self {
            Features::U8 { values, .. } => values.nrows(),
            Features::F32(values) => values.nrows(),
            Features::Text(texts) => texts.len(),
        }
    }

    /// The number of columns.
    pub fn columns(&self) -> usize {
        match self {
            Features::U8 { values, .. } => values.ncols(),
            Features::F32(values) => values.ncols(),
            Features::Text(_) => 1,
        }
    }

    fn first_row(&self) -> Features {
        fn first<T: Clone>(values: &Array2<T>) -> Array2<T> {
            values.slice_axis(Axis(0), Slice::from(..1)).to_owned()
        }
        match self {
            Features::U8 { values, scale, offset } => {
                Features::U8 { values: first(values), scale: *scale, offset: *offset }
            }
            Features::F32(values) => Features::F32(first(values)),
            Features::Text(texts) => Features::Text(texts[..1].to_vec()),
        }
    }

    /// The common offset of all features: the feature of a zero byte.
    pub fn offset(&self) -> f32 {
        match *self {
            Features::U8 { offset, .. } => offset,
            Features::F32(_) | Features::Text(_) => 0.0,
        }
    }

    /// Writes a row's features.
    ///
    /// # Panics
    /// If there is no such row, `out` is not as long as a row, or the rows are texts.
    pub fn write_row(&self, row: usize, out: &mut [f32]) {
        match self {
            Features::U8 { values, scale, offset } => {
                let row = slice(values.row(row));
                assert_eq!(row.len(), out.len(), "one value per column");
                for (out, &byte) in out.iter_mut().zip(row) {
                    *out = scale * f32::from(byte) + offset;
                }
            }
            Features::F32(values) => out.copy_from_slice(slice(values.row(row))),
            Features::Text(_) => panic!("a text has no numbers"),
        }
    }
}

impl Raw {
    /// A table without names and notes.
    pub fn new(values: Values, labels: Vec<String>, scaling: Scaling) -> Raw {
        Raw { values, labels, scaling, head: TableHead::default(), notes: Vec::new() }
    }
}

impl Values {
    /// The number of rows.
    pub fn rows(&self) -> usize {
        match self {
            Values::Bytes(values) => values.nrows(),
            Values::Numbers(values) => values.nrows(),
            Values::Texts(texts) => texts.len(),
        }
    }

    /// The number of columns.
    pub fn columns(&self) -> usize {
        match self {
            Values::Bytes(values) => values.ncols(),
            Values::Numbers(values) => values.ncols(),
            Values::Texts(_) => 1,
        }
    }
}

/// The bytes of a file as text, whatever program wrote it.
///
/// # Errors
/// If they are no text. The message names the remedy.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    encoding::text(bytes).map(|(text, _)| text.into_owned())
}

/// A row of a matrix in standard layout as a slice.
pub fn slice<T>(row: ArrayView1<'_, T>) -> &[T] {
    row.to_slice().expect("features are in standard layout")
}

/// The beginning of a text, short enough for a message.
pub fn excerpt(text: &str) -> String {
    const LENGTH_MAX: usize = 40;
    let mut characters = text.chars();
    let mut excerpt: String = characters.by_ref().take(LENGTH_MAX).collect();
    if characters.next().is_some() {
        excerpt.push('…');
    }
    printable(&excerpt)
}

/// A text that cannot control a terminal: its control characters become `�`, except for tabs and the ends of lines.
pub fn printable(text: &str) -> String {
    text.replace(|letter: char| letter.is_control() && !['\n', '\t'].contains(&letter), "\u{fffd}")
}

/// The first of some names, and how many more there are.
pub fn listed(mut names: impl Iterator<Item = String>) -> String {
    const SHOWN: usize = 8;
    let mut shown: Vec<String> = names.by_ref().take(SHOWN).collect();
    shown.extend(Some(names.count()).filter(|more| *more > 0).map(|more| format!("{more} more")));
    shown.join(", ")
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    fn unpacked(path: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        let root =
            std::env::var("RUMORMILL_SHARED").expect("RUMORMILL_SHARED names the reference data");
        let packed = std::fs::read(format!("{root}/data/{path}.gz")).unwrap();
        flate2::read::GzDecoder::new(&packed[..]).read_to_end(&mut bytes).unwrap();
        bytes
    }

    fn assembled(train: &str, test: Option<&str>) -> Result<Dataset, AssembleError> {
        let parse =
            |text: &str| tabular::parse(text.as_bytes(), false, &Default::default()).unwrap();
        Dataset::assemble("some", parse(train), test.map(parse))
    }

    #[test]
    fn numeric_labels_are_ordered_by_value_and_others_as_text() {
        let names = |text: &str| assembled(text, Some(text)).unwrap().class_names;
        assert_eq!(names("1,10\n2,9\n3,-1\n"), ["-1", "9", "10"]);
        assert_eq!(names("1,b\n2,a\n3,10\n"), ["10", "a", "b"]);
    }

    /// pandas writes `1.0` as soon as a label was missing anywhere.
    #[test]
    fn spellings_of_a_number_are_one_class() {
        let dataset = assembled("1,1.0\n2,0.0\n3,1.0\n4,1\n", Some("5,1\n6,0\n")).unwrap();
        assert_eq!(dataset.class_names, ["0.0", "1.0"]);
        assert_eq!((dataset.train.labels, dataset.test.labels), (vec![1, 0, 1, 1], vec![1, 0]));
    }

    /// In `f32` these seconds would be one number. scikit-learn's logistic regression separates them.
    #[test]
    fn time_stamps_lose_nothing() {
        let row = |second: u64| format!("{},{}\n", 1_766_000_000 + second, second / 60);
        let rows: String = (0..120).map(row).collect();
        let Features::F32(values) = assembled(&rows, Some(&rows)).unwrap().train.features else {
            panic!("numbers")
        };
        let different: std::collections::BTreeSet<u32> =
            values.iter().map(|v| v.to_bits()).collect();
        assert_eq!(different.len(), 120);
    }

    #[test]
    fn targets_are_standardized_numbers() {
        let parse =
            |text: &str| tabular::parse(text.as_bytes(), false, &Default::default()).unwrap();
        let rows = "1,10\n2,30\n";
        let dataset = Dataset::with_targets("some", parse(rows), Some(parse("3,20\n"))).unwrap();
        assert_eq!((dataset.train.targets, dataset.test.targets), (vec![-1.0, 1.0], vec![0.0]));
        assert_eq!((dataset.classes, dataset.target), (1, Some((0.1, -2.0))));
        let error = Dataset::with_targets("some", parse("1,a\n2,b\n"), Some(parse("3,a\n")));
        assert!(error.unwrap_err().to_string().contains("is no number"));
    }

    #[test]
    fn columns_are_standardized_by_the_training_rows() {
        let dataset = assembled("1,5,a\n3,5,b\n", Some("5,6,a\n")).unwrap();
        assert_eq!(dataset.train.features, Features::F32(ndarray::array![[-1.0, 0.0], [1.0, 0.0]]));
        assert_eq!(dataset.test.features, Features::F32(ndarray::array![[3.0, 0.0]]));
        assert_eq!((dataset.train.labels, dataset.test.labels), (vec![0, 1], vec![0]));
    }

    #[test]
    fn sparse_tables_of_different_width_and_kind_fit() {
        let parse = |text: &str| libsvm::parse(text.as_bytes()).unwrap();
        let dataset = Dataset::assemble("some", parse("1 1:1\n0 2:1\n"), Some(parse("1 3:-4\n")));
        let dataset = dataset.unwrap();
        assert_eq!(dataset.features, 3);
        let train = ndarray::array![[1.0, 0.0, 0.0], [0.0, 1.0, 0.0]];
        assert_eq!(dataset.train.features, Features::F32(train));
        assert_eq!(dataset.test.features, Features::F32(ndarray::array![[0.0, 0.0, -4.0]]));
    }

    #[test]
    fn tables_that_do_not_fit_are_refused() {
        let rows = "1,2,a\n1,3,b\n";
        let error = |train, test| assembled(train, Some(test)).unwrap_err();
        assert_eq!(error(rows, "1,a\n"), AssembleError::Columns { train: 2, test: 1 });
        let unknown = AssembleError::UnknownLabel { label: "c".to_owned(), row: 1 };
        assert_eq!(error(rows, "1,2,a\n1,2,c\n"), unknown);
        assert_eq!(error("1,2,a\n", "1,2,a\n"), AssembleError::OneClass("a".to_owned()));
        assert_eq!(assembled("1,a\n1,b\n", None), Err(AssembleError::Holdout(2)));
        let regression: String = (0..1001).map(|row| format!("1,{row}\n")).collect();
        assert_eq!(error(&regression, "1,1\n"), AssembleError::Numbers);
        let words = regression.replace("1,", "1,no") + &regression.replace("1,", "2,no");
        assert_eq!(error(&words, rows), AssembleError::Columns { train: 1, test: 2 });
        assert_eq!(error(&words, "1,1\n"), AssembleError::ManyClasses(1001));
    }

    #[test]
    fn labels_and_images_must_be_equally_many() {
        let raw = idx::table(Array2::zeros((3, 4)), &[0, 1]);
        let error = Dataset::assemble("some", raw, None).unwrap_err();
        assert_eq!(error, AssembleError::Labels { set: "training", rows: 3, labels: 2 });
    }

    #[test]
    fn hash_sees_rows_and_labels_and_not_the_name() {
        let mut dataset = assembled("1,2,a\n1,3,b\n", Some("1,2,a\n")).unwrap();
        let hash = dataset.hash();
        dataset.name.push('x');
        assert_eq!(dataset.hash(), hash);
        dataset.test.labels[0] = 1;
        assert_ne!(dataset.hash(), hash);
    }

    #[test]
    #[ignore = "data: needs the reference data"]
    fn mnist_has_its_published_mean_and_deviation() {
        let images = |name: &str| unpacked(&format!("mnist/{name}-images-idx3-ubyte"));
        let labels = |name: &str| unpacked(&format!("mnist/{name}-labels-idx1-ubyte"));
        let (a, b, c, d) = (images("train"), labels("train"), images("t10k"), labels("t10k"));
        let table = |images: &[u8], labels: &[u8]| {
            idx::table(idx::parse_images(images).unwrap(), &idx::parse_labels(labels).unwrap())
        };
        let mnist = Dataset::assemble("mnist", table(&a, &b), Some(table(&c, &d))).unwrap();
        assert_eq!((mnist.train.rows(), mnist.test.rows(), mnist.features), (60_000, 10_000, 784));
        let count = |class| mnist.train.labels.iter().filter(|&&label| label == class).count();
        assert_eq!((count(0), count(5), count(9)), (5923, 5421, 5949));
        let Features::U8 { scale, offset, .. } = mnist.train.features else { panic!("bytes") };
        let (mean, deviation) = (-offset / scale / 255.0, 1.0 / scale / 255.0);
        assert!((mean - 0.1307).abs() < 5e-5 && (deviation - 0.3081).abs() < 5e-5);
    }

    #[test]
    #[ignore = "data: needs the reference data"]
    fn a9a_is_read_as_described() {
        let (train, test) = (unpacked("libsvm/a9a"), unpacked("libsvm/a9a.t"));
        let parse = |bytes: &[u8]| libsvm::parse(bytes).unwrap();
        let a9a = Dataset::assemble("a9a", parse(&train), Some(parse(&test))).unwrap();
        assert_eq!((a9a.train.rows(), a9a.test.rows(), a9a.features), (32_561, 16_282, 123));
        assert_eq!(a9a.class_names, ["-1", "+1"]);
        let ones = |table: &Table| table.labels.iter().filter(|&&label| label == 1).count();
        assert_eq!((ones(&a9a.train), ones(&a9a.test)), (7841, 3847));
        let Features::U8 { values, .. } = a9a.train.features else { panic!("bytes") };
        assert_eq!(values.iter().filter(|&&byte| byte == 1).count(), 451_592);
    }
}
