//! A loss that gets cheaper as a cache fills, like that of a linear head on a frozen model.

use rumormill::base::id::{NodeId, Round};
use rumormill::base::time::Time;

/// The hidden states that a node has kept of its rows.
#[derive(Clone, Debug)]
pub struct RowCache {
    rows: f64,
    /// The time of a row that is not in the cache.
    pub(super) row_time: Time,
    /// The expected number of rows that are not in it yet.
    lacking: f64,
    /// The record whose minibatch was drawn last. Its later probes use the same rows.
    last: Option<(Round, NodeId)>,
}

impl RowCache {
    /// The empty cache of a node with this number of `rows`, each of which takes `row_time` once.
    pub fn new(rows: usize, row_time: Time) -> RowCache {
        RowCache { rows: rows as f64, row_time, lacking: rows as f64, last: None }
    }

    /// The time that the new ones among the `drawn` rows of a record take.
    pub(super) fn fill(&mut self, record: (Round, NodeId), drawn: u32) -> Time {
        if self.last.replace(record) == Some(record) {
            return Time::ZERO;
        }
        let missed = (0..drawn).fold(1.0, |chance, _| chance * (1.0 - 1.0 / self.rows));
        let new = self.lacking * (1.0 - missed);
        self.lacking -= new;
        Time::from_secs_f64(new * self.row_time.as_secs_f64())
    }
}
