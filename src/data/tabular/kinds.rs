//! What each column of a table holds, by [all its cells](crate::kind), and what people should know of that.

use csv::StringRecord;

use super::choice::ABSENT;
use super::{Plain, TableError, TableReader, cell};
use crate::kind::{Clues, Column, DecimalMark, Kind, Remark, Unclear};
use crate::{Purpose, excerpt};

impl TableReader<'_> {
    /// What each column of features holds. `None` stands for plain numbers.
    pub(super) fn judge(&mut self, plain: &Plain) -> Result<Vec<Option<Column>>, TableError> {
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
            let remark = if self.model.is_none() { evidence.remark(&found.kind) } else { None };
            match remark {
                Some(Remark::Note(note)) => {
                    self.notes.push(format!("column {}{} {note}", index + 1, self.name(index)));
                }
                Some(Remark::Loss(problem)) if self.mends() => {
                    let name = self.name(index);
                    return Err(TableError::Unreadable { column: index + 1, name, problem });
                }
                _ => {}
            }
            columns[column] = Some(found);
        }
        self.note_columns(&columns);
        Ok(columns)
    }

    pub(super) fn unclear(&self, unclear: Unclear, index: usize) -> TableError {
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
}
