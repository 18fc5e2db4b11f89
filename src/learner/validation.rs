//! The validation rows: training rows that no member trains on. Their loss says when to stop ([`crate::run::stopping`]).
//!
//! In a run without them, the guard ([`crate::run::guard`]) watches the loss of some rows that members do train on.

use std::sync::Arc;

use crate::base::sample::KeyedRng;
use crate::run::manifest::Manifest;
use crate::run::relative_loss::Reference;

/// The validation rows of a run, and those that a member holds.
pub(super) struct Validation {
    /// In increasing order. They are at most half of the training table.
    all: Vec<u32>,
    /// Number of training rows that stand in for them, if there are none.
    watched: usize,
    /// The rows whose loss this member reports.
    pub(super) own: Vec<u32>,
    /// With own rows, a member reports its loss relative to this one.
    pub(super) reference: Option<Reference>,
}

/// The guard watches two minibatches of training rows, and at least this number. With fewer, their loss is too noisy.
const WATCHED_MIN: usize = 64;

/// At most one of this many own rows is for validation.
const OWN_PART: usize = 10;

impl Validation {
    pub(super) fn new(manifest: &Manifest, population: usize) -> Validation {
        let part = if manifest.has_own_rows() { OWN_PART } else { 2 };
        let count = (manifest.validation_rows as usize).min(population / part);
        let mut rng = KeyedRng::new("rumormill v17 validation", &manifest.draws(), &[]);
        let mut all = std::collections::BTreeSet::new();
        while all.len() < count {
            all.insert(rng.index(population as u32));
        }
        let watched = if manifest.guard { WATCHED_MIN.max(2 * manifest.batch as usize) } else { 0 };
        Validation {
            all: all.into_iter().collect(),
            watched,
            own: Vec::new(),
            reference: manifest.has_own_rows().then(Reference::default),
        }
    }

    /// Takes the validation rows out of a member's rows, and returns the rest. `None` stands for all rows of the table.
    pub(super) fn take_from(
        &mut self,
        rows: Option<Arc<Vec<u32>>>,
        population: usize,
    ) -> Option<Arc<Vec<u32>>> {
        if self.all.is_empty() {
            let held = rows.as_ref().map_or(population, |rows| rows.len());
            let count = self.watched.min(held);
            let row = |index: usize| rows.as_ref().map_or(index as u32, |rows| rows[index]);
            self.own = (0..count).map(|index| row(index * held / count)).collect();
            return rows;
        }
        let rows = rows.map_or_else(|| (0..population as u32).collect(), Arc::unwrap_or_clone);
        let mut rest: Vec<u32>;
        (self.own, rest) = rows.into_iter().partition(|row| self.all.binary_search(row).is_ok());
        if rest.is_empty() {
            // A member needs a row to train on.
            rest = std::mem::take(&mut self.own);
        }
        Some(Arc::new(rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_validates_on_own_rows_that_it_does_not_train_on() {
        let mut validation =
            Validation::new(&Manifest { validation_rows: 20, ..Manifest::template() }, 100);
        let public = validation.take_from(None, 100).unwrap();
        assert_eq!((public.len(), validation.own.len()), (80, 20));
        let private = validation.take_from(Some(Arc::new((0..50).collect())), 100).unwrap();
        assert_eq!(private.len() + validation.own.len(), 50);
        assert!(private.iter().all(|row| public.contains(row)));
        assert!(validation.own.iter().all(|row| *row < 50 && !public.contains(row)));
    }
}
