//! Empty cells, and rows without a label.

use std::collections::BTreeMap;

use super::choice::ABSENT;
use super::{TableError, TableReader};
use crate::cells::Missing;
use crate::kind::Kind;

impl TableReader<'_> {
    /// Treats missing values as the user wants it, and says so.
    pub(super) fn without_gaps(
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
            let is_meant = self.columns.label.is_some() || missing == Missing::Drop;
            if self.mends() && self.model.is_none() && !is_meant {
                return Err(TableError::FewLabels { column: index + 1, name: self.name(index) });
            }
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
}
