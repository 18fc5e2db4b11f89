//! The columns, classes and scales of a run in which each member has rows of its own.
//!
//! The run's creator names the columns in an [`Outline`]. Each founder answers with a [`Summary`]. From these, the [`Schema`] is
//! settled once, and stands in the manifest. So the same row becomes the same features at every member.

mod member;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::assembly::classes;
use super::balance::{Balance, SMOOTHING_MIN, smoothing};
use super::cells::{Columns, canonical, plain_name};
use super::founders::Founder;
use super::kind::{Kind, WORDS_MAX, place_of};
use super::mismatch::{Mismatch, mismatches};
use super::source::Content;
use super::summary::{ColumnSummary, Moments, Summary};
use super::{AssembleError, Raw, Scaling, TableHead};

/// Of three founders or more, one does not count for a column's scale if it is this many usual deviations from the others.
const OUTLYING: f64 = 100.0;

/// Maximum number of features. A member keeps a scale for each.
const FEATURES_MAX: usize = 1 << 22;

/// The largest founder counts for at most this many times the rows of the next one.
const LEAD_MAX: u64 = 4;

/// What the rows of a run are like, by the file of its creator.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Outline {
    /// What they are for.
    pub content: Content,
    /// The columns.
    pub head: TableHead,
    /// The number of features that they become.
    pub features: usize,
    /// How these are scaled.
    pub scaling: Scaling,
    /// The name of the column of texts, if the creator has given one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text_column: Option<String>,
    /// The name of the column of their labels, in the same way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label_column: Option<String>,
}

impl Outline {
    pub(super) fn new(rows: &Raw, content: Content, columns: &Columns) -> Outline {
        let name = |column: &Option<String>| {
            column.clone().filter(|name| content.is_text() && name.contains(char::is_alphabetic))
        };
        let (text_column, label_column) = (name(&columns.text), name(&columns.label));
        Outline {
            content,
            head: TableHead { texts: Vec::new(), ..rows.head.clone() },
            features: rows.values.columns(),
            scaling: rows.scaling,
            text_column,
            label_column,
        }
    }

    /// Takes out what the creator's summary has [withheld](super::withheld): rare words, and the
    /// columns of identifiers and free text. The summary loses these columns, too.
    pub(super) fn narrow_to(&mut self, summary: &mut Summary) {
        let private = &summary.withheld.private;
        let TableHead { names, kinds, units, codes, .. } = &mut self.head;
        if kinds.is_empty() && private.is_empty() {
            return;
        }
        kinds.resize(summary.columns.len(), Kind::Number);
        for (kind, column) in kinds.iter_mut().zip(&summary.columns) {
            if let Kind::Words(words) = kind
                && let ColumnSummary::Words(shared) = column
            {
                words.retain(|word| shared.contains_key(word));
            }
        }
        for &place in private.iter().rev() {
            if names.is_empty() {
                // Without names, columns are found by their places.
                kinds[place] = Kind::Text;
                summary.columns[place] = ColumnSummary::Numbers(Moments::default());
            } else {
                let name = names.remove(place);
                units.remove(&name);
                codes.retain(|code| code.column.as_ref() != Some(&name));
                kinds.remove(place);
                summary.columns.remove(place);
            }
        }
        self.features = kinds.iter().map(Kind::features).sum();
        if kinds.iter().all(|kind| *kind == Kind::Number) {
            kinds.clear();
        }
    }

    /// Marks the columns in which the creator has no values, by its summary.
    pub(super) fn leave_open(&mut self, summary: &Summary) {
        let is_empty = |column: &ColumnSummary| matches!(column, ColumnSummary::Numbers(own) if own.count == 0);
        if self.scaling == Scaling::PerColumn && summary.columns.iter().any(is_empty) {
            self.head.kinds.resize(summary.columns.len(), Kind::Number);
            let empty = self
                .head
                .kinds
                .iter_mut()
                .zip(&summary.columns)
                .filter(|(kind, own)| **kind == Kind::Number && is_empty(own));
            empty.for_each(|(kind, _)| *kind = Kind::Empty);
        }
    }

    /// The number of columns in a summary, unless the table is sparse.
    pub(super) fn summarized(&self) -> usize {
        match self.scaling {
            _ if self.content.is_text() => 0,
            Scaling::Global => 1,
            _ if self.head.kinds.is_empty() => self.features,
            _ => self.head.kinds.len(),
        }
    }

    /// Adds the named columns that only another table has, as empty ones. Returns whether there are any.
    pub fn widen(&mut self, other: &Outline) -> bool {
        let TableHead { names, kinds, label, .. } = &mut self.head;
        let known = BTreeSet::from_iter(names.iter().chain(&*label).map(|name| plain_name(name)));
        let is_new = |name: &&String| !name.is_empty() && !known.contains(&plain_name(name));
        let added = Vec::from_iter(other.head.names.iter().filter(is_new).cloned());
        // A member must have half of the columns.
        if self.scaling != Scaling::PerColumn || !(1..=names.len() / 2).contains(&added.len()) {
            return false;
        }
        kinds.resize(names.len(), Kind::Number);
        kinds.resize(names.len() + added.len(), Kind::Empty);
        self.features += added.len();
        names.extend(added);
        true
    }

    /// Whether its numbers fit each other. It may come from a peer.
    pub fn is_valid(&self) -> bool {
        (1..=FEATURES_MAX).contains(&self.features)
            && self.head.has_features(self.features)
            && (self.head.kinds.is_empty() || self.scaling == Scaling::PerColumn)
    }
}

/// What all members of a run with own rows agree on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Schema {
    /// The columns, with the words of all founders.
    pub outline: Outline,
    /// The founders' rows.
    pub rows: u64,
    /// A member with this many rows takes all steps of a round.
    pub full_rows: u64,
    /// The classes in order, with the founders' rows of each.
    pub classes: Vec<(String, u64)>,
    /// The part of the run's class shares in those by which a member adjusts its logits. With 1, it adjusts nothing.
    pub smoothing: f64,
    /// What is subtracted from each feature, and what it is then divided by. A single pair stands for all features.
    pub scales: Vec<(f64, f64)>,
    /// The same for the numbers to predict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<(f64, f64)>,
    /// The names of some columns that may not mean the same at all [founders](super::founders).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub doubtful: Vec<String>,
    /// The columns in which the founders really differ. Later members are not
    /// [compared](super::mismatch) in these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trusted: Vec<String>,
}

impl Schema {
    /// Settles the schema. Each summary must [fit](Summary::checked) the outline.
    ///
    /// # Errors
    /// The founders have only one class together, or too many.
    pub fn settle(mut outline: Outline, summaries: &[Summary]) -> Result<Schema, AssembleError> {
        let summaries = &mut super::classes::united(summaries.iter())[..];
        close_open_columns(&mut outline.head.kinds, summaries);
        let is_lacked = |index: usize| {
            let mut columns = summaries.iter().filter_map(|summary| summary.columns.get(index));
            outline.scaling == Scaling::PerColumn && columns.any(|column| column.values() == 0)
        };
        let lacked = outline.head.names.iter().enumerate().filter(|(index, _)| is_lacked(*index));
        outline.head.optional = lacked.map(|(_, name)| name.clone()).collect();
        let rows = summaries.iter().map(|summary| summary.rows).sum();
        let labels = summaries
            .iter()
            .flat_map(|summary| &summary.classes)
            .map(|(label, rows)| (label, *rows));
        let classes = match labels.clone().all(|(label, _)| label.is_empty()) {
            true => vec![(String::new(), rows)],
            false => classes(labels)?,
        };
        let target = Vec::from_iter(summaries.iter().filter_map(|summary| summary.target));
        let target = (!target.is_empty()).then(|| scale_of(target));
        let width = summaries.iter().map(|summary| summary.columns.len()).max().unwrap_or(0);
        let mut scales = Vec::new();
        for index in 0..width {
            let (mut moments, mut words, mut bound) = (Vec::new(), Vec::new(), 1.0);
            for column in summaries.iter().filter_map(|summary| summary.columns.get(index)) {
                match column {
                    ColumnSummary::Numbers(own) | ColumnSummary::Dates(own) => moments.push(*own),
                    ColumnSummary::Words(own) => words.push(own),
                    ColumnSummary::Bound(own) => bound = own.max(bound),
                }
            }
            match outline.head.kinds.get_mut(index) {
                _ if outline.scaling == Scaling::Magnitude => scales.push((0.0, bound)),
                Some(Kind::Words(known)) => scales.extend(merge_words(known, &words)),
                Some(Kind::Text) => {}
                _ => scales.push(scale_of(moments)),
            }
        }
        if outline.scaling != Scaling::Global {
            outline.features = scales.len();
        }
        if scales.windows(2).all(|pair| pair[0] == pair[1]) {
            scales.truncate(1);
        }
        let full_rows = full_rows(summaries);
        let smoothing = smoothing(&class_counts(&classes, summaries));
        Ok(Schema {
            outline,
            rows,
            full_rows,
            classes,
            smoothing,
            scales,
            target,
            doubtful: Vec::new(),
            trusted: Vec::new(),
        })
    }

    /// Whether the founders have shared enough to scale some feature, and the numbers to predict.
    pub fn has_scales(&self) -> bool {
        let varies = |(_, deviation): &(f64, f64)| *deviation > 0.0;
        (self.outline.content.is_text() || self.scales.iter().any(varies))
            && self.target.iter().all(varies)
    }

    /// The columns in which a member does not fit the founders together.
    pub fn mismatches(&self, member: &Founder) -> Vec<Mismatch> {
        let moments = |(mean, deviation): (f64, f64)| Moments::new(self.rows, mean, deviation);
        let mut feature = 0;
        let mut columns = Vec::new();
        for place in 0..self.outline.summarized() {
            let kind = self.outline.head.kinds.get(place).unwrap_or(&Kind::Number);
            columns.push(match kind {
                Kind::Words(words) => ColumnSummary::Words(self.rows_of_words(words, feature)),
                _ => ColumnSummary::Numbers(self.scale(feature).map(moments).unwrap_or_default()),
            });
            feature += kind.features();
        }
        let classes = if self.target.is_some() { &[] } else { &self.classes[..] };
        let summary = Summary {
            rows: self.rows,
            classes: classes.iter().cloned().collect(),
            target: self.target.map(moments),
            columns,
            trusted: self.trusted.clone(),
            ..Summary::default()
        };
        mismatches(&self.outline, member, &[Founder { name: "the run's founders".into(), summary }])
    }

    /// The mean and the deviation of a feature.
    fn scale(&self, feature: usize) -> Option<(f64, f64)> {
        self.scales.get(if self.scales.len() == 1 { 0 } else { feature }).copied()
    }

    /// About how many of the founders' rows have each word of the column with this `first` feature.
    fn rows_of_words(&self, words: &[String], first: usize) -> BTreeMap<String, u64> {
        let mean = |feature| self.scale(feature).map_or(0.0, |(mean, _)| mean.clamp(0.0, 1.0));
        let share = |index: usize| match (words.len(), index) {
            // Two words are one feature, which marks the second one.
            (2, 0) => 1.0 - mean(first),
            (2, _) => mean(first),
            _ => mean(first + index),
        };
        let rows = (0..words.len()).map(|index| (share(index) * self.rows as f64) as u64);
        words.iter().cloned().zip(rows).collect()
    }

    /// The balanced draws of the founders whose `summaries` have settled it.
    pub fn balance(&self, summaries: &[Summary]) -> Balance {
        if self.target.is_some() {
            return Balance::new(&Vec::from_iter(
                summaries.iter().map(|summary| vec![summary.rows]),
            ));
        }
        Balance::new(&class_counts(&self.classes, &super::classes::united(summaries.iter())))
    }

    /// The part of a round's steps that a member with this many rows takes. So each row counts about the same, and a few rows are not
    /// learned by heart.
    pub fn share(&self, rows: usize) -> f64 {
        (rows as f64 / self.full_rows.max(1) as f64).min(1.0)
    }

    /// Whether its numbers fit each other. It may come from a peer.
    pub fn is_valid(&self) -> bool {
        let Outline { content, features, .. } = self.outline;
        let is_scale = |(mean, deviation): &(f64, f64)| {
            mean.is_finite() && (0.0..f64::INFINITY).contains(deviation)
        };
        self.outline.is_valid()
            && !self.outline.head.kinds.contains(&Kind::Empty)
            && (SMOOTHING_MIN..=1.0).contains(&self.smoothing)
            && (1..=super::CLASSES_MAX).contains(&self.classes.len())
            && self.classes.iter().all(|(_, rows)| (1..=self.rows).contains(rows))
            && (content.is_text() || [1, features].contains(&self.scales.len()))
            && self.target.is_some() == (content == Content::Targets)
            && self.scales.iter().chain(&self.target).all(is_scale)
    }
}

/// Gives each column that is empty at the creator the kind of the founder with the most values there. At founders with another kind, it
/// is empty.
fn close_open_columns(kinds: &mut Vec<Kind>, summaries: &mut [Summary]) {
    let kind_of = |column: &ColumnSummary| match column {
        ColumnSummary::Words(_) => Kind::Words(Vec::new()),
        ColumnSummary::Dates(_) => Kind::Date,
        _ => Kind::Number,
    };
    for (index, kind) in kinds.iter_mut().enumerate().filter(|(_, kind)| **kind == Kind::Empty) {
        let columns = summaries.iter().filter_map(|own| own.columns.get(index));
        *kind = columns
            .filter(|own| own.values() > 0)
            .max_by_key(|own| own.values())
            .map_or(Kind::Number, kind_of);
        for Summary { rows, columns, .. } in &mut *summaries {
            if let Some(column) = columns.get_mut(index).filter(|own| kind_of(own) != *kind) {
                *column = match kind {
                    Kind::Words(_) => ColumnSummary::Words([(String::new(), *rows)].into()),
                    _ => ColumnSummary::Numbers(Moments::default()),
                };
            }
        }
    }
    if kinds.iter().all(|kind| *kind == Kind::Number) {
        kinds.clear();
    }
}

/// The rows of each founder in each of the run's `classes`.
fn class_counts(classes: &[(String, u64)], united: &[Summary]) -> Vec<Vec<u64>> {
    let places = BTreeMap::from_iter(classes.iter().map(|(name, _)| canonical(name)).zip(0..));
    let of_founder = |summary: &Summary| {
        let mut counts = vec![0; classes.len()];
        for (name, rows) in &summary.classes {
            if let Some(&place) = places.get(&canonical(name)) {
                counts[place] += rows;
            }
        }
        counts
    };
    united.iter().map(of_founder).collect()
}

/// The training rows of the largest founder. One that boasts cannot make the others idle.
fn full_rows(summaries: &[Summary]) -> u64 {
    let mut rows = Vec::from_iter(summaries.iter().map(|summary| summary.rows));
    rows.sort_unstable();
    let largest = rows.pop().unwrap_or(0);
    rows.pop().map_or(largest, |second| largest.min(LEAD_MAX * second)) * 4 / 5
}

/// The mean and the deviation of the founders' numbers.
fn scale_of(mut founders: Vec<Moments>) -> (f64, f64) {
    founders.retain(|own| own.count > 0);
    let median = |value: &dyn Fn(&Moments) -> f64| {
        let mut values = Vec::from_iter(founders.iter().map(value));
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied().unwrap_or(0.0)
    };
    let middle = median(&|own| own.mean);
    let distance = |own: &Moments| libm::hypot(own.mean - middle, own.deviation);
    let usual = median(&distance);
    let counts =
        |own: &Moments| founders.len() < 3 || usual == 0.0 || distance(own) <= OUTLYING * usual;
    let Moments { mean, deviation, .. } = Moments::pooled(founders.iter().copied().filter(counts));
    (mean, deviation)
}

/// Adds the founders' words to the `known` ones, as far as there is room for the most common. Returns the scales of their features.
fn merge_words(known: &mut Vec<String>, founders: &[&BTreeMap<String, u64>]) -> Vec<(f64, f64)> {
    let mut rows = vec![0; known.len()];
    for (word, count) in founders.iter().copied().flatten() {
        let place = place_of(word, known).unwrap_or_else(|| {
            known.push(word.clone());
            rows.push(0);
            rows.len() - 1
        });
        rows[place] += count;
    }
    let all: u64 = rows.iter().sum();
    let mut words = Vec::from_iter(known.drain(..).zip(rows));
    words.sort_by_key(|(_, rows)| std::cmp::Reverse(*rows));
    words.truncate(WORDS_MAX + 1);
    words.sort();
    let scale = |(_, rows): &(String, u64)| {
        let part = |count, mean| Moments::new(count, mean, 0.0);
        let Moments { mean, deviation, .. } =
            Moments::pooled([part(all - rows, 0.0), part(*rows, 1.0)].into_iter());
        (mean, deviation)
    };
    known.extend(words.iter().map(|(word, _)| word.clone()));
    // Two words are one feature, which marks the second one.
    let scales = words.iter().skip(usize::from(words.len() == 2)).map(scale);
    scales.chain(words.is_empty().then_some((0.0, 0.0))).collect()
}

#[cfg(test)]
mod tests;
