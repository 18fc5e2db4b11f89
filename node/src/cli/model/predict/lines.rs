//! What `predict` prints.

use std::collections::{BTreeSet, VecDeque};

use anyhow::{Context, Result, bail, ensure};
use rumormill::data::cells::canonical;
use rumormill::data::file::{DataFile, FileFormat};
use rumormill::data::source::Content;
use rumormill::data::{Values, excerpt, listed, tabular, text};

use super::args::PredictArgs;

/// The result, as CSV. It has a line for each row of the data, also for those that have no prediction.
pub(super) struct Lines {
    writer: csv::Writer<Vec<u8>>,
    /// The number of cells of a prediction.
    width: usize,
    /// The cells of `--keep` for each row that is still to come.
    kept: VecDeque<Vec<String>>,
    kept_width: usize,
    /// For each row without any value that is still to come, the number of other rows after it.
    gaps: VecDeque<usize>,
    /// The number of lines without a prediction.
    empty: usize,
}

/// The cells of `--keep` in each row. The one column of a plain text is its whole line.
fn kept_cells(
    file: &DataFile,
    content: Content,
    args: &PredictArgs,
    rows: usize,
) -> Result<Vec<Vec<String>>> {
    if !(content.is_text() && file.format == Some(FileFormat::Plain)) {
        return Ok(tabular::cells(file, &args.columns(), &args.keep, rows)?);
    }
    ensure!(args.keep == ["1"], "a plain text has one column, its lines; write --keep 1");
    let Values::Texts(lines) = text::read_unlabeled(file, &args.columns())?.values else {
        bail!("no texts")
    };
    Ok(lines.into_iter().map(|line| vec![line]).collect())
}

impl Lines {
    /// The lines for this number of `rows` of a table, or of other data. `names` are those of a prediction's cells.
    pub(super) fn new(
        args: &PredictArgs,
        names: &[&str],
        table: Option<(&DataFile, Content)>,
        rows: usize,
    ) -> Result<Lines> {
        let mut kept = vec![Vec::new(); rows];
        if !args.keep.is_empty() {
            let (file, content) = table.context("--keep needs a table")?;
            kept = kept_cells(file, content, args, rows).with_context(|| args.data.clone())?;
        }
        let gaps =
            table.map(|(file, content)| file.gaps(&args.columns(), !content.is_text(), rows));
        let mut lines = Lines {
            writer: csv::Writer::from_writer(Vec::new()),
            width: names.len(),
            kept: kept.into(),
            kept_width: args.keep.len(),
            gaps: gaps.into_iter().flatten().filter(|after| *after <= rows).collect(),
            empty: 0,
        };
        lines.write_line(args.keep.iter().map(String::as_str).chain(names.iter().copied()))?;
        Ok(lines)
    }

    fn write_line<'a>(&mut self, cells: impl Iterator<Item = &'a str>) -> Result<()> {
        Ok(self.writer.write_record(cells.map(crate::console::spreadsheet_cell))?)
    }

    fn fill_gaps(&mut self) -> Result<()> {
        while self.gaps.pop_front_if(|after| *after >= self.kept.len()).is_some() {
            self.empty += 1;
            self.write_line(std::iter::repeat_n("", self.kept_width + self.width))?;
        }
        Ok(())
    }

    /// Adds the line of the next row. Without any `cells`, it has no prediction.
    pub(super) fn push(&mut self, cells: &[String]) -> Result<()> {
        self.fill_gaps()?;
        self.empty += usize::from(cells.is_empty());
        let kept = self.kept.pop_front().unwrap_or_default();
        let cells = kept.iter().chain(cells).map(String::as_str).chain(std::iter::repeat(""));
        self.write_line(cells.take(self.kept_width + self.width))
    }

    /// Writes it to where the user wants it.
    pub(super) fn write(mut self, args: &PredictArgs) -> Result<()> {
        self.fill_gaps()?;
        if self.empty > 0 {
            say!(
                "warning: {} rows of {} are empty, so their lines have no prediction",
                self.empty,
                args.data
            );
        }
        let text = String::from_utf8(self.writer.into_inner()?)?;
        match args.output() {
            Some(output) => output.write(text),
            None => crate::terminal::print(&text),
        }
    }
}

/// Names the labels that are none of a model's classes.
pub(super) fn warn_of_unknown(classes: &[String], labels: &[String]) {
    let known = BTreeSet::from_iter(classes.iter().map(|class| canonical(class)));
    let unknown = Vec::from_iter(
        labels.iter().filter(|label| !label.is_empty() && !known.contains(&canonical(label))),
    );
    if !unknown.is_empty() && !classes.is_empty() {
        let names = |labels: BTreeSet<&String>| {
            listed(labels.into_iter().map(|label| format!("{:?}", excerpt(label))))
        };
        say!(
            "warning: {} rows count as wrong, because the model does not know their labels: {}; its classes are {}",
            unknown.len(),
            names(unknown.iter().copied().collect()),
            names(classes.iter().collect())
        );
    }
}
