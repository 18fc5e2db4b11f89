//! Finds the rows for which a user's loss is not finite. Each spoils every minibatch that has it.

use parking_lot::Mutex;

/// The most searches. A model that has diverged spoils all minibatches, and no row is to blame.
const SEARCHES_MAX: usize = 16;

/// The rows that the user was told of.
#[derive(Debug, Default)]
pub(crate) struct SpoiledRows(Mutex<Searched>);

#[derive(Debug, Default)]
struct Searched {
    times: usize,
    found: Vec<u32>,
}

impl SpoiledRows {
    /// Names the row that has spoiled a `batch`, unless one of its rows was named before. `loss` is that of any rows,
    /// and `number` says what the user calls a row.
    pub(crate) fn search(
        &self,
        batch: &[u32],
        loss: impl FnMut(&[u32]) -> f64,
        number: impl FnOnce(u32) -> u32,
    ) {
        let mut searched = self.0.lock();
        if searched.times >= SEARCHES_MAX || batch.iter().any(|row| searched.found.contains(row)) {
            return;
        }
        searched.times += 1;
        if let Some(row) = culprit(batch, loss) {
            searched.found.push(row);
            let row = number(row);
            say!(
                "warning: your loss is not finite for row {row} (counted from 0), so no minibatch with that row teaches anything; \
                 look for NaN in it, or take it out"
            );
        }
    }
}

/// A row whose loss is not finite twice, while that of others is. Each call has as many rows as the
/// batch, since some layers refuse few.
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
    let mut others = batch.iter().filter(|other| **other != row).take(3);
    (!is_finite(rows) && !is_finite(rows) && others.any(|other| is_finite(&[*other])))
        .then_some(row)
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
    }
}
