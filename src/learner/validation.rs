//! The validation rows: training rows that no member trains on. Their loss says when to stop ([`crate::stopping`]).

use std::sync::Arc;

use crate::manifest::Manifest;
use crate::sample::KeyedRng;

/// The validation rows of a run, and those that a member holds.
pub(super) struct Validation {
    /// In increasing order. They are at most half of the training table.
    all: Vec<u32>,
    pub(super) own: Vec<u32>,
}

impl Validation {
    pub(super) fn new(manifest: &Manifest, population: usize) -> Validation {
        let count = (manifest.validation_rows as usize).min(population / 2);
        let mut rng = KeyedRng::new("rumormill v17 validation", &manifest.draws(), &[]);
        let mut all = std::collections::BTreeSet::new();
        while all.len() < count {
            all.insert(rng.index(population as u32));
        }
        Validation { all: all.into_iter().collect(), own: Vec::new() }
    }

    /// Takes the validation rows out of a member's rows, and returns the rest. `None` stands for all rows of the table.
    pub(super) fn take_from(
        &mut self,
        rows: Option<Arc<Vec<u32>>>,
        population: usize,
    ) -> Option<Arc<Vec<u32>>> {
        if self.all.is_empty() {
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
