//! A member's own rows, with the columns, classes and scales of its run.
//!
//! A member's classes may be far more or less common than the run's. Its gradients would then pull the model away from those of the
//! others. So it adds the logarithm of that ratio to its logits in training (Menon et al. 2021, *logit adjustment*).

use super::Schema;
use crate::assembly::{numbered, scaled, targets, to_numbers, widen};
use crate::cells::canonical;
use crate::kind::Kind;
use crate::summary::Moments;
use crate::{
    AssembleError, CELLS_MAX, Dataset, Features, Raw, Scaling, Table, Values, excerpt, holdout,
    listed, respell,
};

/// A member is warned if the numbers of a column are spread this many times as far as the run's, or lie so far apart.
const UNUSUAL: f64 = 8.0;

impl Schema {
    /// The dataset of a member. Without a test table, a fifth of its rows is held out.
    pub(crate) fn dataset(
        &self,
        name: String,
        train: Raw,
        test: Option<Raw>,
    ) -> Result<Dataset, AssembleError> {
        let mut notes = train.notes.clone();
        let texts = train.head.texts.clone();
        let class_names = Vec::from_iter(self.classes.iter().map(|(name, _)| name.clone()));
        let train = self.with_known_classes(train, &class_names, &mut notes)?;
        let (train, test) = match test {
            Some(test) => (train, self.with_known_classes(test, &class_names, &mut Vec::new())?),
            None => {
                let rows = train.labels.len();
                holdout::split_own(&train, self.target.is_none())
                    .ok_or(AssembleError::Holdout(rows))?
            }
        };
        let is_compact = self.scales.len() == 1
            && [&train, &test].iter().all(|raw| matches!(raw.values, Values::Bytes(_)));
        let scales =
            self.scales.iter().cycle().take(self.outline.features).map(|scale| affine(*scale));
        let (columns, target) = (Vec::from_iter(scales), self.target.map(affine));
        let numbers = numbered(&class_names);
        let mut table = |mut raw: Raw, set| {
            self.fit_width(&mut raw, &mut notes)?;
            if !is_compact {
                to_numbers(&mut raw.values);
            }
            let features = match raw.values {
                Values::Texts(texts) => Features::Text(texts),
                Values::Bytes(values) => {
                    Features::U8 { values, scale: columns[0].0 as f32, offset: columns[0].1 as f32 }
                }
                Values::Numbers(values) => scaled(&values, &columns),
            };
            let class = |label: &String| numbers.get(&canonical(label)).copied().unwrap_or(0);
            let targets = match target {
                Some((scale, offset)) => targets(&raw.labels, set)?
                    .iter()
                    .map(|number| (number * scale + offset) as f32)
                    .collect(),
                None => Vec::new(),
            };
            Ok(Table { features, labels: raw.labels.iter().map(class).collect(), targets })
        };
        let (train, test) = (table(train, "training")?, table(test, "test")?);
        notes.dedup();
        notes.extend(self.unusual_columns(&train));
        Ok(Dataset {
            name,
            features: self.outline.features,
            classes: class_names.len(),
            class_names,
            columns: if is_compact { Vec::new() } else { columns },
            target,
            logit_offsets: self.logit_offsets(&train.labels),
            head: crate::TableHead { texts, ..self.outline.head.clone() },
            notes,
            train,
            test,
        })
    }

    /// Leaves out the rows of classes that no founder had.
    fn with_known_classes(
        &self,
        mut raw: Raw,
        names: &[String],
        notes: &mut Vec<String>,
    ) -> Result<Raw, AssembleError> {
        notes.extend(self.target.is_none().then(|| respell(&mut raw.labels, names)).flatten());
        let numbers = numbered(names);
        let is_known = |row: &usize| {
            self.target.is_some() || numbers.contains_key(&canonical(&raw.labels[*row]))
        };
        let (known, unknown): (Vec<usize>, Vec<usize>) = (0..raw.labels.len()).partition(is_known);
        if known.is_empty() {
            return Err(AssembleError::NoClass(listed(names.iter().map(|name| excerpt(name)))));
        }
        if unknown.is_empty() {
            return Ok(raw);
        }
        let new = std::collections::BTreeSet::from_iter(
            unknown.iter().map(|row| excerpt(&raw.labels[*row])),
        );
        notes.push(format!(
            "warning: {} rows are left out, because the run began without their classes: {}; a new run can have them",
            unknown.len(),
            listed(new.into_iter())
        ));
        Ok(holdout::select(&raw, &known))
    }

    /// A sparse file leaves out columns of zeros at its end, and may have some that no founder had.
    fn fit_width(&self, raw: &mut Raw, notes: &mut Vec<String>) -> Result<(), AssembleError> {
        let (found, run) = (raw.values.columns(), self.outline.features);
        if found == run && raw.head.kinds == self.outline.head.kinds {
            return Ok(());
        }
        if raw.scaling != Scaling::Magnitude
            || !self.outline.head.kinds.is_empty()
            || raw.labels.len().saturating_mul(run) > CELLS_MAX
        {
            return Err(AssembleError::Features { found, run });
        }
        notes.extend((found > run).then(|| format!("warning: features after the first {run} are left out, because the run began without them")));
        widen(&mut raw.values, run);
        Ok(())
    }

    /// A warning of columns whose numbers are far from those of the other members.
    fn unusual_columns(&self, train: &Table) -> Option<String> {
        let (Features::F32(values), head) = (&train.features, &self.outline.head) else {
            return None;
        };
        let is_number = |kind: &Kind| std::iter::repeat_n(*kind == Kind::Number, kind.features());
        let are_numbers = head.kinds.iter().flat_map(is_number).chain(std::iter::repeat(true));
        let is_unusual = |column: ndarray::ArrayView1<'_, f32>| {
            let Moments { mean, deviation, .. } =
                Moments::of(column.iter().map(|value| f64::from(*value)));
            mean.hypot(deviation) > UNUSUAL
                || (deviation > 0.0
                    && deviation * UNUSUAL < 1.0
                    && mean.abs() > UNUSUAL * deviation)
        };
        let columns = head.features().into_iter().zip(are_numbers).zip(values.columns());
        let target = (
            (head.label.clone().unwrap_or_else(|| "the labels".into()), true),
            train.targets[..].into(),
        );
        let unusual = columns
            .chain([target])
            .filter(|((_, is_number), column)| *is_number && is_unusual(*column));
        let names = listed(unusual.map(|((name, _), _)| excerpt(&name)));
        (!names.is_empty()).then(|| format!("warning: the numbers in {names} are far from those of other members; do all have the same units?"))
    }

    fn logit_offsets(&self, labels: &[u16]) -> Vec<f32> {
        let mut own = vec![0.0; self.classes.len()];
        labels.iter().for_each(|class| own[usize::from(*class)] += 1.0 / labels.len() as f64);
        let smoothing = self.smoothing;
        let offset = |((_, rows), own): (&(String, u64), f64)| {
            (smoothing + (1.0 - smoothing) * own * self.rows as f64 / *rows as f64).ln() as f32
        };
        self.classes.iter().zip(own).map(offset).filter(|_| self.classes.len() > 1).collect()
    }
}

/// A mean and a deviation as `(scale, offset)`. A constant becomes zero.
fn affine((mean, deviation): (f64, f64)) -> (f64, f64) {
    Some((1.0 / deviation, -mean / deviation))
        .filter(|(scale, offset)| scale.is_finite() && offset.is_finite())
        .unwrap_or_default()
}
