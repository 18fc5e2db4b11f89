//! Finds the rows for which a user's loss is not finite. Each spoils every minibatch that has it.

use parking_lot::Mutex;

/// The most searches. A model that has diverged spoils all minibatches, and no row is to blame.
const SEARCHES_MAX: usize = 16;

/// The rows that were found so far.
#[derive(Debug, Default)]
pub(crate) struct SpoiledRows(Mutex<Searched>);

#[derive(Debug, Default)]
struct Searched {
    times: usize,
    found: Vec<u32>,
}

impl SpoiledRows {
    /// The row that has spoiled a `batch`, unless one of its rows was found before. `loss` is that
    /// of any rows.
    pub(crate) fn search(&self, batch: &[u32], loss: impl FnMut(&[u32]) -> f64) -> Option<u32> {
        let mut searched = self.0.lock();
        if searched.times >= SEARCHES_MAX || batch.iter().any(|row| searched.found.contains(row)) {
            return None;
        }
        searched.times += 1;
        let row = culprit(batch, loss)?;
        searched.found.push(row);
        Some(row)
    }
}

/// Whether a `row` that has spoiled a `batch` also does so at the initial weights, which have this
/// `loss`. Then training did not cause it, and no rollback fixes it.
pub(crate) fn always_spoils(row: u32, batch: &[u32], mut loss: impl FnMut(&[u32]) -> f64) -> bool {
    let alone = vec![row; batch.len()];
    !loss(&alone).is_finite() && !loss(batch).is_finite()
}

/// Names a row that has spoiled a minibatch, by the user's number for it.
pub(crate) fn warn_of(row: u32) {
    say!(
        "warning: with the present weights, your loss is not finite for row {row} (counted from 0), so minibatches with that \
         row are useless; look for NaN, an overflow or a logarithm of zero"
    );
}

/// A row whose loss is not finite, both alone and together with a row whose loss is finite. Each
/// call has as many rows as the batch, since some layers refuse small batches.
fn culprit(batch: &[u32], mut loss: impl FnMut(&[u32]) -> f64) -> Option<u32> {
    let mut is_finite = |rows: &[u32]| {
        loss(&Vec::from_iter(rows.iter().copied().cycle().take(batch.len()))).is_finite()
    };
    let mut rows = batch;
    while rows.len() > 1 {
        let (first, second) = rows.split_at(rows.len() / 2);
        rows = if is_finite(first) { second } else { first };
    }
    let row = *rows.first()?;
    if is_finite(rows) {
        return None;
    }
    let mut others = batch.iter().filter(|other| **other != row).take(3);
    let sound = *others.find(|other| is_finite(&[**other]))?;
    (!is_finite(&[row, sound])).then_some(row)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_blamed_only_if_it_always_spoils_and_others_do_not() {
        let batch = Vec::from_iter(10..23);
        let with = |bad: &'static [u32]| {
            move |rows: &[u32]| {
                if rows.iter().any(|row| bad.contains(row)) { f64::NAN } else { 1.0 }
            }
        };
        assert_eq!(culprit(&batch, with(&[17])), Some(17));
        assert_eq!(culprit(&batch, with(&[10, 22])), Some(10));
        assert_eq!(culprit(&batch, with(&[])), None);
        assert_eq!(culprit(&batch, |_| f64::NAN), None);
        // A mean over labeled rows has no value for an unlabeled row alone.
        let labeled = |rows: &[u32]| if rows.contains(&11) { 1.0 } else { f64::NAN };
        assert_eq!(culprit(&batch, labeled), None);
    }
}
