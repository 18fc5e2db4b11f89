//! What a founder tells the run's creator about its own rows. Nothing else of them leaves its machine before training.
//! [`withheld`] says what stays out of it.

use std::collections::BTreeMap;
use std::mem::discriminant;

use ndarray::{Array2, ArrayView1};
use serde::{Deserialize, Serialize};

use super::assembly::{are_targets, different, targets};
use super::cells::{is_among, is_same_unit, plain_name, position};
use super::kind::{Kind, WORDS_MAX};
use super::mismatch::{lost_column, unfilled};
use super::schema::Outline;
use super::source::Content;
use super::withheld::{self, ROWS_MIN, Withheld};
use super::{AssembleError, CLASSES_MAX, ROWS_MAX, Raw, Scaling, Values, excerpt, listed};

/// Maximum length of a summary's JSON, in bytes.
pub const SUMMARY_LEN_MAX: usize = 1 << 20;

/// The summary of a founder's rows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Summary {
    /// The number of rows.
    pub rows: u64,
    /// The rows of each class.
    pub classes: BTreeMap<String, u64>,
    /// The numbers to predict.
    pub target: Option<Moments>,
    /// One entry for each column of the run. Images have one for all pixels, and texts none.
    pub columns: Vec<ColumnSummary>,
    /// The columns that the founder's user calls right as they are.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trusted: Vec<String>,
    /// What was kept out of it. Only the founder's own machine knows that.
    #[serde(skip)]
    pub withheld: Withheld,
}

/// The summary of a column.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ColumnSummary {
    /// Numbers, dates, or yes and no.
    Numbers(Moments),
    /// Dates, in a column that is [empty](Kind::Empty) at the run's creator.
    Dates(Moments),
    /// The rows of each word.
    Words(BTreeMap<String, u64>),
    /// In a sparse table: the least power of two, from 1 on, that no magnitude exceeds.
    Bound(f64),
}

impl ColumnSummary {
    /// The number of cells that are not missing.
    pub fn values(&self) -> u64 {
        match self {
            ColumnSummary::Numbers(own) | ColumnSummary::Dates(own) => own.count,
            ColumnSummary::Words(words) => {
                words.iter().filter(|(word, _)| !word.is_empty()).map(|(_, rows)| rows).sum()
            }
            ColumnSummary::Bound(_) => 1,
        }
    }

    /// This summary of a column that holds `own`, for a run in which it holds `run`.
    fn for_kind(self, own: &Kind, run: Option<&Kind>) -> ColumnSummary {
        match (self, own, run) {
            (ColumnSummary::Numbers(days), Kind::Date, Some(Kind::Empty)) => {
                ColumnSummary::Dates(days)
            }
            (column, ..) => column,
        }
    }
}

/// How many numbers there are, and where. They are rounded to about a hundredth of the deviation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Moments {
    /// How many are not missing.
    pub count: u64,
    /// Their mean.
    pub mean: f64,
    /// Their standard deviation.
    pub deviation: f64,
    /// Whether a few numbers make most of the deviation. It then says nothing about their unit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_outliers: bool,
}

impl Moments {
    pub(super) fn new(count: u64, mean: f64, deviation: f64) -> Moments {
        Moments { count, mean, deviation, has_outliers: false }
    }

    pub(super) fn of(numbers: impl Iterator<Item = f64> + Clone) -> Moments {
        let known = numbers.filter(|number| !number.is_nan());
        Moments::pooled(known.map(|mean| Moments::new(1, mean, 0.0)))
    }

    /// Those of all numbers of some parts.
    pub(super) fn pooled(parts: impl Iterator<Item = Moments> + Clone) -> Moments {
        let parts = parts.filter(|part| part.count > 0);
        let Some(first) = parts.clone().next() else { return Moments::default() };
        let count: u64 = parts.clone().map(|part| part.count).sum();
        let mean_of = |value: &dyn Fn(Moments) -> f64| {
            parts.clone().map(|part| part.count as f64 * value(part)).sum::<f64>() / count as f64
        };
        // Counted from the first mean, equal numbers have no deviation at all.
        let mean = first.mean + mean_of(&|part| part.mean - first.mean);
        let deviation = mean_of(&|part| part.deviation.powi(2) + (part.mean - mean).powi(2)).sqrt();
        if !(deviation > 0.0 && deviation.is_finite()) {
            return Moments::new(count, first.mean, 0.0);
        }
        let digits = (mean.abs() / deviation).log10().ceil().clamp(0.0, 14.0) as usize;
        let rounded =
            |value: f64, digits: usize| format!("{value:.digits$e}").parse().unwrap_or(value);
        Moments::new(count, rounded(mean, digits + 2), rounded(deviation, 2))
    }

    fn is_valid(&self, rows: u64) -> bool {
        self.count <= rows
            && self.mean.is_finite()
            && (0.0..f64::INFINITY).contains(&self.deviation)
    }
}

impl Summary {
    /// The summary of rows that were read for a run with this outline. The user calls the
    /// `trusted` columns right as they are.
    pub(super) fn new(
        raw: &Raw,
        outline: &Outline,
        trusted: &[String],
    ) -> Result<Summary, AssembleError> {
        let (mut classes, mut target) = (BTreeMap::new(), None);
        match outline.content {
            Content::Targets => {
                let moments = withheld::moments(targets(&raw.labels, "training")?.into_iter());
                target = Some(if moments.count < ROWS_MIN { Moments::default() } else { moments });
            }
            // Such labels would be rows themselves, and must not leave the machine.
            _ if are_targets(&raw.labels) => return Err(AssembleError::Numbers),
            _ if different(&raw.labels).is_some() => return Err(AssembleError::Texts),
            _ => {
                raw.labels.iter().for_each(|label| *classes.entry(label.clone()).or_default() += 1)
            }
        }
        if classes.len() > CLASSES_MAX {
            return Err(AssembleError::ManyClasses(classes.len()));
        }
        let mut columns = match &raw.values {
            Values::Texts(_) => Vec::new(),
            Values::Bytes(bytes) => columns(bytes, &raw.head.kinds, outline)?,
            Values::Numbers(numbers) => columns(numbers, &raw.head.kinds, outline)?,
        };
        let withheld = withheld::withhold(&mut columns, raw, trusted);
        let rows = raw.labels.len() as u64;
        Ok(Summary { rows, classes, target, columns, trusted: trusted.to_vec(), withheld })
    }

    /// This summary of a file that was read by its `own` outline, for a run with another one.
    /// Columns are matched by their names. Those that the file lacks are empty.
    ///
    /// # Errors
    /// The file lacks most columns or states another unit, seems to have a column under another
    /// name or of another kind, or its summary has another column as the labels.
    pub fn aligned(mut self, own: &Outline, run: &Outline) -> Result<Summary, String> {
        let names = own.head.names.iter().collect();
        let mut lacking = Vec::new();
        if run.head.names.is_empty() {
            return Ok(self);
        }
        let features = run
            .head
            .names
            .iter()
            .filter_map(|name| Some((name, &own.head.names[position(name, &names)?])));
        for (name, theirs) in features.chain(run.head.label.iter().zip(&own.head.label)) {
            if let Some((unit, run_unit)) = own.head.unit(theirs).zip(run.head.unit(name))
                && !is_same_unit(unit, run_unit)
                && !is_among(theirs, &self.trusted)
            {
                let [theirs, unit, run_unit] = [theirs.as_str(), unit, run_unit].map(excerpt);
                return Err(format!(
                    "column {theirs} is in {unit}, but the run's is in {run_unit}; convert it \
                     and write the summary again, or write it with --trust-columns {theirs:?} if \
                     both are the same"
                ));
            }
        }
        if let (Some(ours), Some(theirs)) = (&run.head.label, &own.head.label) {
            let is_feature = |label: &str, of: &Outline| {
                of.head.names.iter().any(|name| plain_name(name) == plain_name(label))
            };
            if plain_name(ours) != plain_name(theirs)
                && (is_feature(ours, own) || is_feature(theirs, run))
            {
                let [ours, theirs] = [ours, theirs].map(|label| excerpt(label));
                return Err(format!(
                    "its labels are those of column {theirs:?}, but the run's are in {ours:?}; write it again with --label-column"
                ));
            }
        }
        let column = |(index, name): (usize, &String)| {
            let kind = run.head.kinds.get(index).unwrap_or(&Kind::Number);
            let found = position(name, &names).and_then(|place| {
                let held = own.head.kinds.get(place).unwrap_or(&Kind::Number);
                let fits = discriminant(held) == discriminant(kind)
                    || matches!(
                        (held, kind),
                        (_, Kind::Empty)
                            | (Kind::Number | Kind::Answer, Kind::Number | Kind::Answer)
                    );
                Some(self.columns.get(place).filter(|_| fits)?.clone().for_kind(held, Some(kind)))
            });
            found.unwrap_or_else(|| {
                lacking.push(excerpt(name));
                match kind {
                    Kind::Words(_) => ColumnSummary::Words(BTreeMap::new()),
                    _ => ColumnSummary::Numbers(Moments::default()),
                }
            })
        };
        self.columns = run.head.names.iter().enumerate().map(column).collect();
        if lacking.len() > run.head.names.len() / 2 {
            let names = listed(lacking.into_iter());
            return Err(format!("most columns of the run are missing in it: {names}"));
        }
        match lost_column(own, run, &unfilled(run, &self), &self.trusted) {
            Some(problem) => Err(format!("{problem}. Then write the summary again")),
            None => Ok(self),
        }
    }

    /// Reads another founder's summary.
    ///
    /// # Errors
    /// It is malformed, or of other columns than the outline has.
    pub fn decode(json: &str, outline: &Outline) -> Result<Summary, String> {
        let summary: Summary =
            serde_json::from_str(json).map_err(|_| "it is no summary of rows")?;
        summary.checked(outline)
    }

    /// This summary, if it is well-formed.
    ///
    /// # Errors
    /// It is not, or is of other columns than the outline has.
    pub fn checked(self, outline: &Outline) -> Result<Summary, String> {
        let Summary { rows, classes, target, columns, .. } = &self;
        let are_counts = |counts: &BTreeMap<String, u64>, most: usize| {
            counts.len() <= most && counts.values().all(|count| (1..=*rows).contains(count))
        };
        let fits = |(index, column): (usize, &ColumnSummary)| match (
            outline.scaling,
            column,
            outline.head.kinds.get(index),
        ) {
            (Scaling::Magnitude, ColumnSummary::Bound(bound), _) => {
                (1.0..f64::INFINITY).contains(bound)
            }
            (Scaling::Global, ColumnSummary::Numbers(moments), _) => moments.is_valid(*rows),
            (Scaling::PerColumn, ColumnSummary::Dates(days), Some(Kind::Empty)) => {
                days.is_valid(*rows)
            }
            (
                Scaling::PerColumn,
                ColumnSummary::Words(words),
                Some(Kind::Words(_) | Kind::Empty),
            ) => are_counts(words, 2 * WORDS_MAX + 1),
            (Scaling::PerColumn, ColumnSummary::Numbers(moments), kind) => {
                !matches!(kind, Some(Kind::Words(_))) && moments.is_valid(*rows)
            }
            _ => false,
        };
        let is_valid = (1..=ROWS_MAX as u64).contains(rows)
            && are_counts(classes, CLASSES_MAX)
            && classes.is_empty() == (outline.content == Content::Targets)
            && target.is_some_and(|target| target.is_valid(*rows)) == classes.is_empty()
            && (outline.scaling == Scaling::Magnitude || columns.len() == outline.summarized())
            && columns.iter().enumerate().all(fits);
        is_valid.then_some(self).ok_or_else(|| "it does not fit the columns of this run".into())
    }
}

/// The summaries of a table's columns, which hold these `kinds`.
fn columns<T: Copy + Into<f64>>(
    values: &Array2<T>,
    kinds: &[Kind],
    outline: &Outline,
) -> Result<Vec<ColumnSummary>, AssembleError> {
    fn numbers<T: Copy + Into<f64>>(
        column: ArrayView1<'_, T>,
    ) -> impl Iterator<Item = f64> + Clone {
        column.into_iter().map(|value| (*value).into())
    }
    let has_words = !kinds.is_empty();
    if outline.scaling != Scaling::Magnitude
        && !has_words
        && (values.ncols() != outline.features
            || !outline.head.kinds.iter().all(|kind| matches!(kind, Kind::Number | Kind::Empty)))
    {
        return Err(AssembleError::Features { found: values.ncols(), run: outline.features });
    }
    let bound = |column| {
        ColumnSummary::Bound(
            numbers(column).fold(1.0, |most, value| value.abs().max(most)).log2().ceil().exp2(),
        )
    };
    let moments = |column| ColumnSummary::Numbers(withheld::moments(numbers(column)));
    Ok(match outline.scaling {
        Scaling::Magnitude => values.columns().into_iter().map(bound).collect(),
        Scaling::Global => {
            let all = Moments::of(values.iter().map(|value| (*value).into()));
            vec![ColumnSummary::Numbers(Moments { count: values.nrows() as u64, ..all })]
        }
        Scaling::PerColumn if !has_words => values.columns().into_iter().map(moments).collect(),
        Scaling::PerColumn => {
            let mut first = 0;
            let column = |kind: &Kind| {
                first += kind.features();
                let feature = |index: usize| values.column(first - kind.features() + index);
                let Kind::Words(words) = kind else {
                    return if *kind == Kind::Text {
                        ColumnSummary::Numbers(Moments::default())
                    } else {
                        moments(feature(0))
                    };
                };
                let rows = |word: usize| {
                    let (feature, marks) = if words.len() > 2 {
                        (feature(word), 1.0)
                    } else {
                        (feature(0), word as f64)
                    };
                    numbers(feature).filter(|value| *value == marks).count() as u64
                };
                ColumnSummary::Words(
                    words
                        .iter()
                        .cloned()
                        .zip((0..words.len()).map(rows))
                        .filter(|(_, rows)| *rows > 0)
                        .collect(),
                )
            };
            let columns = kinds.iter().map(column).zip(kinds).enumerate();
            columns
                .map(|(index, (column, kind))| column.for_kind(kind, outline.head.kinds.get(index)))
                .collect()
        }
    })
}
