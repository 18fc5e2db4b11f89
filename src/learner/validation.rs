//! The validation rows: training rows that no member trains on. Their loss says when to stop ([`crate::run::stopping`]).
//!
//! In a run without them, the guard ([`crate::run::guard`]) watches the loss of some rows that members do train on.
//!
//! Members with shards of one table report the loss of the same rows. The losses of different rows
//! differ, so their median would jump whenever a report is missing, and the guard would take that
//! for divergence.

use std::sync::Arc;

use crate::base::sample::KeyedRng;
use crate::data::balance::rare_rows;
use crate::model::objective::{Goals, Objective};
use crate::run::manifest::Manifest;
use crate::run::relative_loss::Reference;

/// The validation rows of a run, and the rows on which this member validates.
pub(super) struct Validation {
    /// In increasing order. They are at most half of the training table.
    all: Vec<u32>,
    /// The rows of rare classes, in increasing order. Training cannot spare them, so it keeps them, too.
    rare: Vec<u32>,
    /// Number of training rows that stand in for them, if there are none.
    watched: usize,
    /// The rows whose loss this member reports.
    pub(super) reported: Vec<u32>,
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
        let mut rng = KeyedRng::new("rumormill v17 validation", &manifest.lasting_draws(), &[]);
        let mut all = std::collections::BTreeSet::new();
        while all.len() < count {
            all.insert(rng.index(population as u32));
        }
        let watched = match manifest.costly() {
            _ if !manifest.guard => 0,
            Some(costly) => costly.watched_rows as usize,
            None if manifest.spsa.is_some_and(|spsa| spsa.row_parts) => manifest.batch as usize,
            None => WATCHED_MIN.max(2 * manifest.batch as usize),
        };
        Validation {
            all: all.into_iter().collect(),
            rare: Vec::new(),
            watched,
            reported: Vec::new(),
            reference: manifest.has_own_rows().then(Reference::default),
        }
    }

    /// Lets training keep the rows of an objective's rare classes, if the run has balanced draws.
    pub(super) fn sparing_rare_rows(
        self,
        manifest: &Manifest,
        objective: &dyn Objective,
    ) -> Validation {
        match manifest.balance.as_ref().zip(objective.goals()) {
            Some((balance, Goals::Classes(labels))) => {
                Validation { rare: rare_rows(labels, balance.mixture.len()), ..self }
            }
            _ => self,
        }
    }

    /// Takes the validation rows out of a member's rows, and returns the rest. `None` stands for all rows of the table.
    pub(super) fn take_from(
        &mut self,
        rows: Option<Arc<Vec<u32>>>,
        population: usize,
    ) -> Option<Arc<Vec<u32>>> {
        if self.all.is_empty() {
            let count = self.watched.min(population);
            self.reported = (0..count).map(|index| (index * population / count) as u32).collect();
            return rows;
        }
        let rows = rows.map_or_else(|| (0..population as u32).collect(), Arc::unwrap_or_clone);
        let (taken, mut rest): (Vec<u32>, Vec<u32>) =
            rows.into_iter().partition(|row| self.all.binary_search(row).is_ok());
        rest.extend(taken.iter().filter(|row| self.rare.binary_search(row).is_ok()));
        if rest.is_empty() {
            // A member needs a row to train on.
            rest = taken;
        }
        self.reported = self.all.clone();
        Some(Arc::new(rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reported rows of two members, each of which has half of 200 rows.
    fn reported_by_two(validation_rows: u32) -> [Vec<u32>; 2] {
        let manifest = Manifest { validation_rows, guard: true, ..Manifest::template() };
        [0..100, 100..200].map(|shard| {
            let mut validation = Validation::new(&manifest, 200);
            validation.take_from(Some(Arc::new(shard.collect())), 200);
            assert!(!validation.reported.is_empty());
            validation.reported
        })
    }

    #[test]
    fn a_member_trains_on_its_rows_without_the_validation_rows() {
        let mut validation =
            Validation::new(&Manifest { validation_rows: 20, ..Manifest::template() }, 100);
        let public = validation.take_from(None, 100).unwrap();
        assert_eq!((public.len(), validation.reported.len()), (80, 20));
        let private = validation.take_from(Some(Arc::new((0..50).collect())), 100).unwrap();
        assert!(private.iter().eq(public.iter().filter(|row| **row < 50)));
        assert!(validation.reported.iter().all(|row| !public.contains(row)));
    }

    #[test]
    fn members_with_different_shards_report_the_loss_of_the_same_rows() {
        for validation_rows in [0, 20] {
            let [first, second] = reported_by_two(validation_rows);
            assert_eq!(first, second);
        }
    }
}
