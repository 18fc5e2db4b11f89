//! What `predict` prints.

use std::collections::BTreeSet;

use anyhow::Result;
use rumormill::data::cells::canonical;
use rumormill::data::{excerpt, listed};

use super::args::PredictArgs;
use crate::storage::file::write_atomically;

/// The result, as CSV.
pub(super) struct Lines(csv::Writer<Vec<u8>>);

impl Default for Lines {
    fn default() -> Lines {
        Lines(csv::Writer::from_writer(Vec::new()))
    }
}

impl Lines {
    /// Adds a line.
    pub(super) fn push<'a>(&mut self, cells: impl IntoIterator<Item = &'a str>) -> Result<()> {
        Ok(self.0.write_record(cells.into_iter().map(crate::console::spreadsheet_cell))?)
    }

    /// Writes it to where the user wants it.
    pub(super) fn write(self, args: &PredictArgs) -> Result<()> {
        let text = String::from_utf8(self.0.into_inner()?)?;
        match &args.out {
            Some(path) => write_atomically(path, text),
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
