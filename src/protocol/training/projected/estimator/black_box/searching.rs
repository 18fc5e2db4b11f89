//! The [`Search`] of a black box, through the rounds that this node has closed.
//!
//! Each round's search follows from that of the round before. So a late record changes the searches of all later rounds, and the
//! model with them. Once a height is certified, its last search is a part of its outcome.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::id::{Origin, Round, Slot};
use crate::model::params::{COEFFICIENT_LOG2, doubles};
use crate::protocol::training::projected::records::{Held, HeldRound};
use crate::run::manifest::Manifest;
use crate::spsa::update::RoundUpdate;
use crate::subspace::black_box::{Domain, Findings, Pair, Search, Start, noise};
use crate::subspace::round::SlotOrder;

/// The searches after the last rounds.
#[derive(Debug)]
pub(in crate::protocol) struct Searches {
    domain: Domain,
    first: Arc<Search>,
    rounds: BTreeMap<u64, Arc<Search>>,
}

impl Searches {
    /// `None` unless the run's probes adapt.
    pub(crate) fn new(manifest: &Manifest) -> Option<Searches> {
        let first = Arc::new(Search::first(manifest)?);
        let domain = Domain::new(manifest.black_box.as_ref()?);
        Some(Searches { domain, first, rounds: BTreeMap::new() })
    }

    pub(crate) fn forget_before(&mut self, round: u64) {
        self.rounds = self.rounds.split_off(&round);
    }

    /// The search after this number of rounds. `None` if these are not closed, or forgotten.
    pub(crate) fn after(
        &self,
        Held { run, deciding, .. }: Held<'_>,
        rounds: u64,
    ) -> Option<Arc<Search>> {
        let Some(last) = rounds.checked_sub(1) else { return Some(Arc::clone(&self.first)) };
        let height = run.rules.height_of(last);
        match deciding.state().outcome(height) {
            Some(outcome) if rounds == run.rules.first_round(height + 1) => {
                outcome.estimator()?.black_box()?.search.clone()
            }
            _ => self.rounds.get(&last).cloned(),
        }
    }

    /// The model's coordinates after this number of rounds.
    pub(crate) fn point(&self, held: Held<'_>, rounds: u64) -> Option<Vec<f64>> {
        Some(self.domain.at_offset(self.after(held, rounds)?.offset()))
    }

    /// Computes the search after a closed round anew, from that before it and the round's update.
    /// Returns what the round adds to the words of the model.
    pub(crate) fn follow(
        &mut self,
        held: Held<'_>,
        HeldRound { run, records, round, within }: HeldRound<'_>,
        order: &SlotOrder,
        update: &RoundUpdate,
    ) -> Option<Arc<[i64]>> {
        let manifest = &run.rules.manifest;
        let settings = records.settings;
        let before = self.after(held, round)?;
        let counts = |member: Origin| update.weights.get(member.index()) != Some(&0.0);
        let mut assignments = records.assignments(within);
        assignments.retain(counts);
        let mut members: BTreeMap<usize, Origin> = BTreeMap::new();
        assignments.for_each(order, |member, slot, _| _ = members.entry(slot).or_insert(member));
        let coefficients = update.pages.first().map_or(&[][..], |page| page);
        let pair = |(slot, member): (&usize, &Origin)| {
            let coefficient = coefficients.get(*slot).filter(|coefficient| **coefficient != 0)?;
            let descent = *coefficient as f64 / (1_u64 << -COEFFICIENT_LOG2) as f64;
            Some(Pair { slot: Slot(*slot as u32), member: *member, descent })
        };
        let faulty = manifest.faulty_of(settings.active.len());
        let twins = records.twins(within, counts);
        let noise = if manifest.weighs_pairs() {
            // Loud lies would make the twins' difference look small.
            assignments.clip_to_honest(faulty);
            let level = noise::level(&twins, assignments.values());
            if level == Some(0.0) && noise::are_coarse(assignments.values()) { None } else { level }
        } else {
            noise::level(&twins, assignments.values())
        };
        let found = Findings {
            round: Round(round),
            start: Start::of(manifest),
            pairs: &members.iter().filter_map(pair).collect::<Vec<Pair>>(),
            measured: members.len(),
            noise,
            schedule: settings.projected().schedule.factor(Round(round)),
            members: &settings.active,
            faulty,
        };
        let after = Arc::new(before.next(&manifest.draws(), &found));
        let [from, to] = [&before, &after].map(|search| self.domain.at_offset(search.offset()));
        self.rounds.insert(round, after);
        Some(doubles::difference(&from, &to).into())
    }
}
