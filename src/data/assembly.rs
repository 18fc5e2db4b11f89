//! How parsed files become a dataset: held-out rows, classes or targets, and numbers of a common size.

use std::collections::{BTreeMap, BTreeSet};

use ndarray::{Array2, ArrayView1, Axis, Slice};
use thiserror::Error;

use super::cells::canonical;
use super::{
    CLASSES_MAX, Dataset, Features, Raw, Scaling, Table, Values, excerpt, holdout, listed,
};

/// What helps if texts have scores.
pub const SCORES: &str = "language models learn classes here, and no numbers: round the scores to a few levels, such as 1 to 5";

/// Why tables cannot form a dataset.
#[derive(Clone, Debug, PartialEq, Error)]
pub enum AssembleError {
    /// A table without rows.
    #[error("the {0} set has no rows")]
    Empty(&'static str),
    /// Features and labels differ in number; they probably come from files that do not belong together.
    #[error("{rows} rows but {labels} labels in the {set} set")]
    Labels {
        /// Training or test.
        set: &'static str,
        /// Rows of features.
        rows: usize,
        /// Labels.
        labels: usize,
    },
    /// The test rows are of another width or kind.
    #[error("the test set has {test} columns of features, the training set {train}")]
    Columns {
        /// Columns of the training set.
        train: usize,
        /// Columns of the test set.
        test: usize,
    },
    /// The rows hold a single class.
    #[error("every row has the label {0:?}; at least two classes are needed")]
    OneClass(String),
    /// There are too many different labels; they are probably not classes.
    #[error(
        "{0} different labels; at most {CLASSES_MAX} classes are supported; if the labels are numbers to predict, add \
         --task regression"
    )]
    ManyClasses(usize),
    /// A label that the training set does not have.
    #[error(
        "label {label:?} of test row {row} does not occur in the training set; {}",
        if label.parse::<f64>().is_ok() { "if the labels are numbers to predict, add --task regression" } else { "write it as there" }
    )]
    UnknownLabel {
        /// The label.
        label: String,
        /// The row, counted from 0.
        row: usize,
    },
    /// Labels that are numbers to predict, and no classes.
    #[error(
        "most labels are different numbers; to predict numbers, add --task regression; otherwise name the column of \
         labels with --label-column"
    )]
    Numbers,
    /// Texts whose labels are numbers to predict.
    #[error(
        "most labels are different numbers, but {SCORES}; otherwise name the column of labels with --label-column"
    )]
    Scores,
    /// Held-out rows without labels.
    #[error("the test set has no labels; `rumormill predict` finds them with a trained model")]
    Unlabeled,
    /// A target of a regression that is not a number.
    #[error(
        "label {label:?} is no number, in row {row} of the {set} set; is --label-column right?"
    )]
    Target {
        /// Training or test.
        set: &'static str,
        /// The label.
        label: String,
        /// The row, counted from 1, without a line of names.
        row: usize,
    },
    /// Labels that are texts of their own, and no classes.
    #[error(
        "most labels are different texts; a language model learns from texts: name one with --weights; otherwise name the \
         column of labels with --label-column"
    )]
    Texts,
    /// A member's rows have none of the run's classes.
    #[error(
        "none of its labels is a class of the run, which has {0}; rename them with \
         --rename-labels OLD=NEW, or name their column with --label-column"
    )]
    NoClass(String),
    /// A member's rows have another form than the run's.
    #[error(
        "its rows have {found} features, but those of the run {run}; bring a file of the same kind"
    )]
    Features {
        /// Those of the file.
        found: usize,
        /// Those of the run.
        run: usize,
    },
    /// No row fell into one of the two parts.
    #[error(
        "the rows ({0}) are too few, or too alike, to hold some out; name a file of held-out rows with --test"
    )]
    Holdout(usize),
}

impl Dataset {
    /// A dataset for classification. Without a test table, a fifth of the rows is held out.
    ///
    /// Classes are numbered in the order of their labels: by value where all are numbers, as text
    /// otherwise. A test table of fewer columns than the training table is filled with zeros where
    /// the format leaves zeros out (LIBSVM).
    ///
    /// # Errors
    /// If a table is empty, the tables do not fit together, or the labels are not classes.
    pub fn assemble(
        name: impl Into<String>,
        train: Raw,
        test: Option<Raw>,
    ) -> Result<Dataset, AssembleError> {
        if are_targets(&train.labels) {
            return Err(AssembleError::Numbers);
        }
        let mut parts = ScaledTables::new(train, test, true)?;
        let is_text = matches!(parts.train.0, Features::Text(_));
        if is_text && parts.train.1.iter().chain(&parts.test.1).all(String::is_empty) {
            // Texts without labels have one class without a name.
            let labels = |table: &(Features, Vec<String>)| vec![0; table.1.len()];
            let (train, test) = (labels(&parts.train), labels(&parts.test));
            return Ok(parts.into_dataset(name.into(), vec![String::new()], train, test));
        }
        if parts.test.1.iter().all(String::is_empty) {
            return Err(AssembleError::Unlabeled);
        }
        let classes = classes(parts.train.1.iter().map(|label| (label, 1)))?;
        let mut class_names = Vec::from_iter(classes.into_iter().map(|(name, _)| name));
        parts.about.notes.extend(add_test_classes(&mut class_names, &parts.test.1));
        let numbers = numbered(&class_names);
        let known = |label: &String| numbers.get(&canonical(label)).copied();
        let train = parts.train.1.iter().filter_map(known).collect();
        let test = std::mem::take(&mut parts.test.1)
            .into_iter()
            .enumerate()
            .map(|(row, label)| known(&label).ok_or(AssembleError::UnknownLabel { label, row }));
        let test = test.collect::<Result<_, _>>()?;
        Ok(parts.into_dataset(name.into(), class_names, train, test))
    }

    /// A dataset for regression: the labels are numeric targets. They are scaled to mean 0 and standard deviation 1.
    ///
    /// # Errors
    /// As for [`Dataset::assemble`], or if a label is no number.
    pub fn with_targets(
        name: impl Into<String>,
        train: Raw,
        test: Option<Raw>,
    ) -> Result<Dataset, AssembleError> {
        let parts = ScaledTables::new(train, test, false)?;
        let (train, test) = (targets(&parts.train.1, "training")?, targets(&parts.test.1, "test")?);
        let (scale, offset) = standardization(train.iter().copied());
        let scaled = |numbers: Vec<f64>| -> Vec<f32> {
            numbers.into_iter().map(|number| (number * scale + offset) as f32).collect()
        };
        let zeros = |numbers: &[f64]| vec![0; numbers.len()];
        let (zeros_train, zeros_test) = (zeros(&train), zeros(&test));
        let mut dataset =
            parts.into_dataset(name.into(), vec![String::new()], zeros_train, zeros_test);
        dataset.target = Some((scale, offset));
        dataset.train.targets = scaled(train);
        dataset.test.targets = scaled(test);
        Ok(dataset)
    }
}

/// Adds a class for each label that only `test` rows have, and returns a warning. No training row teaches it, so these rows
/// count as wrong. If they are half of all, the file has other labels, and nothing is added.
fn add_test_classes(class_names: &mut Vec<String>, test: &[String]) -> Option<String> {
    let known = numbered(class_names);
    let is_new = |label: &&String| !label.is_empty() && !known.contains_key(&canonical(label));
    let rows = Vec::from_iter(test.iter().filter(is_new));
    let new = BTreeMap::from_iter(rows.iter().map(|label| (canonical(label), *label)));
    if new.is_empty() || 2 * rows.len() >= test.len() || known.len() + new.len() > CLASSES_MAX {
        return None;
    }
    class_names.extend(new.values().copied().cloned());
    Some(format!(
        "warning: no training row has the label of {} test rows, so the model cannot learn it, and they count as wrong: {}",
        rows.len(),
        listed(new.values().map(|label| format!("{:?}", excerpt(label))))
    ))
}

/// The labels of the training or the test set as numbers.
pub(super) fn targets(labels: &[String], set: &'static str) -> Result<Vec<f64>, AssembleError> {
    let number = |(row, label): (usize, &String)| {
        let number = label.parse().ok().filter(|number: &f64| number.is_finite());
        number.ok_or_else(|| AssembleError::Target { set, label: label.clone(), row: row + 1 })
    };
    labels.iter().enumerate().map(number).collect()
}

/// Whether most labels are different numbers.
pub(super) fn are_targets(labels: &[String]) -> bool {
    different(labels).is_some_and(|all| all.iter().all(|label| label.parse::<f64>().is_ok()))
}

/// The different labels, if they are more than half of all.
pub(super) fn different(labels: &[String]) -> Option<BTreeSet<&String>> {
    const ROWS_MIN: usize = 20;
    let distinct: BTreeSet<&String> = labels.iter().collect();
    (labels.len() >= ROWS_MIN && 2 * distinct.len() > labels.len()).then_some(distinct)
}

/// Both tables with scaled features, and with labels as text.
struct ScaledTables {
    train: (Features, Vec<String>),
    test: (Features, Vec<String>),
    columns: Vec<(f64, f64)>,
    /// The training table without its rows, for what it says of itself.
    about: Raw,
}

impl ScaledTables {
    fn new(
        train: Raw,
        test: Option<Raw>,
        has_classes: bool,
    ) -> Result<ScaledTables, AssembleError> {
        check_rows(&train, "training")?;
        let (train, test) = match test {
            Some(test) => {
                check_rows(&test, "test")?;
                align_columns(train, test)?
            }
            None => {
                let rows = train.labels.len();
                let failure = match has_classes && different(&train.labels).is_some() {
                    true => AssembleError::Texts,
                    false => AssembleError::Holdout(rows),
                };
                holdout::split(train, has_classes).ok_or(failure)?
            }
        };
        let about = Raw {
            head: train.head.clone(),
            notes: train.notes.clone(),
            ..Raw::new(Values::Texts(Vec::new()), Vec::new(), train.scaling)
        };
        let (features, test_features, columns) = scale(train.values, test.values, train.scaling);
        let (train, test) = ((features, train.labels), (test_features, test.labels));
        Ok(ScaledTables { train, test, columns, about })
    }

    fn into_dataset(
        self,
        name: String,
        class_names: Vec<String>,
        train: Vec<u16>,
        test: Vec<u16>,
    ) -> Dataset {
        let table = |features, labels| Table { features, labels, targets: Vec::new() };
        Dataset {
            name,
            features: self.train.0.columns(),
            classes: class_names.len(),
            class_names,
            columns: self.columns,
            target: None,
            logit_offsets: Vec::new(),
            head: self.about.head,
            notes: self.about.notes,
            train: table(self.train.0, train),
            test: table(self.test.0, test),
        }
    }
}

fn check_rows(raw: &Raw, set: &'static str) -> Result<(), AssembleError> {
    let (rows, labels) = (raw.values.rows(), raw.labels.len());
    if rows != labels {
        return Err(AssembleError::Labels { set, rows, labels });
    }
    if rows == 0 || raw.values.columns() == 0 {
        return Err(AssembleError::Empty(set));
    }
    Ok(())
}

/// Gives both tables the same columns and the same kind of numbers.
fn align_columns(mut train: Raw, mut test: Raw) -> Result<(Raw, Raw), AssembleError> {
    let columns = (train.values.columns(), test.values.columns());
    if columns.0 != columns.1 {
        if train.scaling != Scaling::Magnitude {
            return Err(AssembleError::Columns { train: columns.0, test: columns.1 });
        }
        let widest = columns.0.max(columns.1);
        widen(&mut train.values, widest);
        widen(&mut test.values, widest);
    }
    match (&train.values, &test.values) {
        (Values::Bytes(_), Values::Numbers(_)) => to_numbers(&mut train.values),
        (Values::Numbers(_), Values::Bytes(_)) => to_numbers(&mut test.values),
        _ => {}
    }
    Ok((train, test))
}

/// Gives a table this number of columns. New ones are zeros.
pub(super) fn widen(values: &mut Values, columns: usize) {
    fn wide<T: Clone + Default>(values: &Array2<T>, columns: usize) -> Array2<T> {
        let mut wide = Array2::default((values.nrows(), columns));
        let common = Slice::from(..values.ncols().min(columns));
        wide.slice_axis_mut(Axis(1), common).assign(&values.slice_axis(Axis(1), common));
        wide
    }
    match values {
        Values::Bytes(values) => *values = wide(values, columns),
        Values::Numbers(values) => *values = wide(values, columns),
        Values::Texts(_) => {}
    }
}

pub(super) fn to_numbers(values: &mut Values) {
    if let Values::Bytes(bytes) = values {
        *values = Values::Numbers(bytes.mapv(f64::from));
    }
}

/// The classes in order, with their rows. `labels` come with theirs. A class has the name that most of its rows have.
pub(super) fn classes<'a>(
    labels: impl Iterator<Item = (&'a String, u64)>,
) -> Result<Vec<(String, u64)>, AssembleError> {
    let mut spellings: BTreeMap<&String, u64> = BTreeMap::new();
    for (label, rows) in labels {
        *spellings.entry(label).or_default() += rows;
    }
    // By the canonical form: the rows of its usual spelling, that spelling, and all its rows.
    let mut usual: BTreeMap<String, (u64, &String, u64)> = BTreeMap::new();
    for (label, rows) in spellings {
        let (most, name, all) = usual.entry(canonical(label)).or_insert((rows, label, 0));
        if rows > *most {
            (*most, *name) = (rows, label);
        }
        *all += rows;
    }
    let mut classes = Vec::from_iter(usual);
    match &classes[..] {
        [(_, (_, only, _))] => return Err(AssembleError::OneClass((*only).clone())),
        many if many.len() > CLASSES_MAX => return Err(AssembleError::ManyClasses(many.len())),
        _ => {}
    }
    if classes.iter().all(|(class, _)| class.parse::<f64>().is_ok()) {
        let value = |class: &String| class.parse().unwrap_or(0.0);
        classes.sort_by(|a, b| f64::total_cmp(&value(&a.0), &value(&b.0)));
    }
    Ok(classes.into_iter().map(|(_, (_, name, rows))| (name.clone(), rows)).collect())
}

/// The number of each class, by its [canonical] form.
pub(super) fn numbered(names: &[String]) -> BTreeMap<String, u16> {
    names.iter().map(|name| canonical(name)).zip(0..).collect()
}

/// Scales both tables by statistics of the training rows. Returns how each column of numbers was scaled.
fn scale(train: Values, test: Values, scaling: Scaling) -> (Features, Features, Vec<(f64, f64)>) {
    match (train, test) {
        (Values::Texts(train), Values::Texts(test)) => {
            (Features::Text(train), Features::Text(test), Vec::new())
        }
        (Values::Bytes(train), Values::Bytes(test)) => {
            let (scale, offset) = match scaling {
                // Bytes here are zeros and ones, and stay as they are.
                Scaling::Magnitude => (1.0, 0.0),
                Scaling::Global | Scaling::PerColumn => byte_standardization(&train),
            };
            let features_of = |values| Features::U8 { values, scale, offset };
            (features_of(train), features_of(test), Vec::new())
        }
        (Values::Numbers(train), Values::Numbers(test)) => {
            let columns: Vec<(f64, f64)> = rumormill_base::progress::through(
                "the columns' scales",
                train.columns().into_iter(),
            )
            .map(|column| match scaling {
                Scaling::Magnitude => (1.0 / largest(column).max(1.0), 0.0),
                _ => standardization(column.iter().copied()),
            })
            .collect();
            (scaled(&train, &columns), scaled(&test, &columns), columns)
        }
        _ => unreachable!("both tables hold the same kind of values"),
    }
}

/// The features of numbers, by the `(scale, offset)` of each column.
pub(super) fn scaled(values: &Array2<f64>, columns: &[(f64, f64)]) -> Features {
    let scaled = |((_, column), value): ((usize, usize), &f64)| {
        let (scale, offset) = columns[column];
        // A missing number is the mean, which becomes zero.
        if value.is_nan() { 0.0 } else { (value * scale + offset) as f32 }
    };
    let scaled = Array2::from_shape_vec(values.dim(), values.indexed_iter().map(scaled).collect());
    Features::F32(scaled.expect("the numbers of the same array"))
}

fn largest(column: ArrayView1<'_, f64>) -> f64 {
    column.iter().fold(0.0, |largest, value| value.abs().max(largest))
}

/// `(scale, offset)` that give all bytes together mean 0 and standard deviation 1.
fn byte_standardization(values: &Array2<u8>) -> (f32, f32) {
    // Integer sums are exact, so all platforms agree. They have room for 2^47 bytes.
    let (sum, squares) = values.iter().fold((0u64, 0u64), |(sum, squares), &byte| {
        let byte = u64::from(byte);
        (sum + byte, squares + byte * byte)
    });
    let count = values.len() as f64;
    let mean = sum as f64 / count;
    let deviation = (squares as f64 / count - mean * mean).max(0.0).sqrt();
    if deviation == 0.0 {
        return (1.0, -mean as f32);
    }
    ((1.0 / deviation) as f32, (-mean / deviation) as f32)
}

/// `(scale, offset)` that give numbers mean 0 and standard deviation 1. Missing numbers do not count.
pub(super) fn standardization(numbers: impl Iterator<Item = f64> + Clone) -> (f64, f64) {
    let known = numbers.filter(|number| !number.is_nan());
    let count = known.clone().count().max(1) as f64;
    let mean = known.clone().sum::<f64>() / count;
    let deviation =
        (known.clone().map(|number| (number - mean).powi(2)).sum::<f64>() / count).sqrt();
    // A constant column is useless in training, and has no deviation by which to scale it in the test rows. Its computed
    // deviation may be a rounding error.
    let first = known.clone().next();
    let is_constant = known.clone().all(|number| Some(number) == first);
    if !is_constant && deviation > 0.0 && deviation.is_finite() {
        (1.0 / deviation, -mean / deviation)
    } else {
        (0.0, 0.0)
    }
}
