//! The judge as the sparse method sees it, and what its parts share.

use super::monna::{Sender, weigh};
use crate::base::id::Origin;
use crate::protocol::agreed::height::HeightOutcome;
use crate::protocol::training::sparse::agreed::Agreed;
use crate::protocol::training::sparse::conclusion::{Judge, Tally};
use crate::protocol::training::sparse::decided::Decided;
use crate::run::manifest::Manifest;
use crate::sparse::gram::Products;
use crate::sparse::ratings::Ratings;

pub(in crate::protocol) struct ReleasedJudge;

impl Judge for ReleasedJudge {
    fn tally(&self, round: &Decided<'_>, products: &Products) -> Tally {
        match round.agreed.manifest.has_references() {
            true => round.weigh_by_references(products),
            false => round.weigh_as_they_come(products),
        }
    }

    fn chain_bytes(&self, _: &Manifest, outcome: &HeightOutcome) -> Vec<u8> {
        outcome.sparse_bytes()
    }
}

impl Decided<'_> {
    /// The steps that each member claims, as far as a round can have them.
    pub(super) fn claims(&self) -> Vec<u16> {
        self.origins().map(|origin| self.claimed(origin)).collect()
    }

    /// The median rating of a member's record in the last round. `faulty` of the others' ratings may be false.
    pub(super) fn rating(&self, origin: Origin, faulty: usize) -> Option<f64> {
        let others = self.origins().filter(|by| *by != origin);
        let ratings = others.filter_map(|by| Some(self.commitment(by)?.ratings));
        Ratings::median(ratings, self.rated_place(origin)?, faulty)
    }

    /// Weighs the records in a run without references: one that takes the plain mean, or one of protocol 20. Its medians are those of
    /// whoever has sent, and the tolerance follows from the members that were seen lately.
    pub(super) fn weigh_as_they_come(&self, products: &Products) -> Tally {
        let Agreed { manifest, sparse, .. } = self.agreed;
        let (round, records) = (self.settings.sparse(), &self.records);
        let mut outcome = self.unchanged(round.plan);
        let is_absent =
            |origin: &&Origin| self.place(**origin).is_none() && self.agreed.was_seen(**origin);
        let absent = round.senders.iter().filter(is_absent);
        let absent = Vec::from_iter(absent.map(|origin| outcome.trust[origin.index()]));
        let faulty =
            if sparse.monna { manifest.faulty_of(records.len() + absent.len()) } else { 0 };
        let senders = records.iter().map(|&(origin, _)| Sender {
            steps: self.commitment(origin).map_or(0, |commitment| commitment.steps),
            trust: outcome.trust[origin.index()],
            rating: self.rating(origin, faulty),
        });
        let verdicts = weigh(&sparse.fit, &products.all, &Vec::from_iter(senders), &absent, faulty);
        let mut left_out = Vec::new();
        for ((origin, _), verdict) in records.iter().zip(&verdicts) {
            outcome.trust[origin.index()] = verdict.trust;
            left_out.extend(verdict.is_left_out.then_some(*origin));
        }
        let weights = Vec::from_iter(verdicts.iter().map(|verdict| verdict.weight));
        self.count(&mut outcome, &Vec::from_iter(0..records.len()), &weights, products);
        (outcome.is_robust, outcome.references) = (faulty > 0, outcome.counted.len() as u8);
        let origins = || (0..self.settings.roster_len as u16).map(Origin);
        let is_heard = |from: &Origin| self.commitment(*from).is_some() && !left_out.contains(from);
        let heard = Vec::from_iter(origins().filter(is_heard));
        let recent = origins().filter(|origin| self.agreed.was_seen(*origin)).count();
        let faulty =
            manifest.faulty_of(recent.max(heard.len())).min(heard.len().saturating_sub(1) / 2);
        Tally {
            habits: Vec::new(),
            taken: self.claims(),
            needed_step_s: 0.0,
            outcome,
            left_out,
            heard,
            faulty,
            attendance: None,
            is_void: false,
            is_ending: false,
        }
    }
}
