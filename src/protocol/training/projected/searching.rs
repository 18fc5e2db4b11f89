//! The [`Search`] of a black box, through the rounds that this node has closed.
//!
//! Each round's search follows from that of the round before. So a late record changes the searches of all later rounds, and the
//! model with them. Once a height is certified, its last search is a part of its outcome.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ProjectedTraining;
use crate::base::id::{Origin, Round, Slot};
use crate::model::params::{COEFFICIENT_LOG2, doubles};
use crate::protocol::agreed::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::run::manifest::Manifest;
use crate::subspace::black_box::{Domain, Findings, Pair, Probes, Search, Start, noise};

/// The searches after the last rounds.
#[derive(Debug)]
pub(super) struct Searches {
    domain: Domain,
    first: Arc<Search>,
    rounds: BTreeMap<u64, Searched>,
}

#[derive(Debug)]
struct Searched {
    after: Arc<Search>,
    /// What the round adds to the words of the model.
    change: Arc<[i64]>,
}

impl Searches {
    /// `None` unless the run's probes adapt.
    pub(super) fn new(manifest: &Manifest) -> Option<Searches> {
        let first = Arc::new(Search::first(manifest)?);
        let domain = Domain::new(manifest.black_box.as_ref()?);
        Some(Searches { domain, first, rounds: BTreeMap::new() })
    }

    /// What a round adds to the model. `None` if it is forgotten.
    pub(super) fn change(&self, round: u64) -> Option<Arc<[i64]>> {
        Some(Arc::clone(&self.rounds.get(&round)?.change))
    }

    pub(super) fn forget_before(&mut self, round: u64) {
        self.rounds = self.rounds.split_off(&round);
    }

    /// The search after this number of rounds. `None` if these are not closed, or forgotten.
    pub(super) fn after(&self, run: &Run, deciding: &Deciding, rounds: u64) -> Option<Arc<Search>> {
        let Some(last) = rounds.checked_sub(1) else { return Some(Arc::clone(&self.first)) };
        let height = run.rules.height_of(last);
        match deciding.state().outcome(height) {
            Some(outcome) if rounds == run.rules.first_round(height + 1) => {
                outcome.subspace().search.clone()
            }
            _ => Some(Arc::clone(&self.rounds.get(&last)?.after)),
        }
    }
}

impl ProjectedTraining {
    /// Where a member's pairs of a round are, if it has closed `closed` rounds. `None` unless probes adapt and that search is known.
    pub(super) fn probes(
        &mut self,
        (run, deciding): (&Run, &Deciding),
        settings: &HeightSettings,
        (round, member): (u64, Origin),
        closed: u64,
    ) -> Option<Probes> {
        let search = self.rounds.searches.as_ref()?.after(run, deciding, closed)?;
        let mut slots = self.rounds.slot_order(run, round, settings).assignment(member);
        let twins = match (slots.next(), slots.next()) {
            (Some(first), Some(twin)) if settings.has_twin(round, member) => Some([first, twin]),
            _ => None,
        };
        Some(Probes { search, twins })
    }

    /// Computes the search after a closed round anew, from that before it and the round's coefficients.
    pub(super) fn search(&mut self, run: &Run, deciding: &Deciding, round: u64) -> Option<()> {
        let manifest = &run.rules.manifest;
        let before = self.rounds.searches.as_ref()?.after(run, deciding, round)?;
        let settings = deciding.settings(run.rules.height_of(round))?;
        let order = Arc::clone(self.rounds.slot_order(run, round, settings));
        let (records, within) = self.records_of(run, deciding, round)?;
        let update = self.rounds.applied.get(&round)?;
        let counts = |member: Origin| update.weights.get(member.index()) != Some(&0.0);
        let mut assignments = records.assignments(within);
        assignments.retain(counts);
        let mut members: BTreeMap<usize, Origin> = BTreeMap::new();
        assignments.for_each(&order, |member, slot, _| _ = members.entry(slot).or_insert(member));
        let coefficients = update.pages.first().map_or(&[][..], |page| page);
        let pair = |(slot, member): (&usize, &Origin)| {
            let coefficient = coefficients.get(*slot).filter(|coefficient| **coefficient != 0)?;
            let descent = *coefficient as f64 / (1_u64 << -COEFFICIENT_LOG2) as f64;
            Some(Pair { slot: Slot(*slot as u32), member: *member, descent })
        };
        let found = Findings {
            round: Round(round),
            start: Start::of(manifest),
            pairs: &Vec::from_iter(members.iter().filter_map(pair)),
            measured: members.len(),
            noise: noise::level(&records.twins(within, counts), assignments.values()),
            schedule: settings.subspace().schedule.factor(Round(round)),
            members: &settings.active,
            faulty: manifest.faulty_of(settings.active.len()),
        };
        let after = Arc::new(before.next(&manifest.draws(), &found));
        let Searches { domain, rounds, .. } = self.rounds.searches.as_mut()?;
        let [from, to] = [&before, &after].map(|search| domain.at_offset(search.offset()));
        rounds.insert(round, Searched { after, change: doubles::difference(&from, &to).into() });
        Some(())
    }
}
