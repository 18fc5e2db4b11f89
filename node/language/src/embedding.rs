//! The tables from which the inputs of the first layer are read.

use candle_core::{Result, Tensor};

use super::batch::Batch;
use super::op;
use super::weights::{Table, TableRows};

/// The table of words, and that of positions if the model learns its positions.
pub(super) struct Embedding {
    words: Table,
    positions: Option<Positions>,
}

/// A table of positions.
pub(super) struct Positions {
    pub(super) table: Table,
    /// The row of a sequence's first token.
    pub(super) first: u32,
}

impl Embedding {
    pub(super) fn new(words: Table, positions: Option<Positions>) -> Embedding {
        Embedding { words, positions }
    }

    /// The tables: words, then positions.
    pub(super) fn tables(&self) -> Vec<&Table> {
        let positions = self.positions.iter().map(|positions| &positions.table);
        [&self.words].into_iter().chain(positions).collect()
    }

    /// The rows that these sequences read from each table, in ascending order.
    pub(super) fn rows_of(&self, sequences: &[&[u32]]) -> Vec<Vec<u32>> {
        let mut words = sequences.concat();
        words.sort_unstable();
        words.dedup();
        let longest = sequences.iter().map(|sequence| sequence.len()).max().unwrap_or(0) as u32;
        let positions =
            self.positions.iter().map(|table| (table.first..table.first + longest).collect());
        [words].into_iter().chain(positions).collect()
    }

    /// The row that each token reads from each table.
    pub(super) fn rows_read(&self, batch: &Batch) -> Vec<Vec<u32>> {
        let row = |first: u32| batch.positions.iter().map(|position| position + first).collect();
        let positions = self.positions.iter().map(|positions| row(positions.first));
        [batch.ids.clone()].into_iter().chain(positions).collect()
    }

    /// The sum of the rows that each token reads: tokens × hidden. `rows` holds rows of each table.
    pub(super) fn read(&self, batch: &Batch, rows: &[TableRows]) -> Result<Tensor> {
        let numbers = self.rows_read(batch);
        let mut tables = rows.iter().zip(&numbers).map(|(rows, numbers)| rows.read(numbers));
        let words = tables.next().expect("a table of words")?;
        tables.try_fold(words, |sum, rows| op::add(sum, &rows?))
    }
}
