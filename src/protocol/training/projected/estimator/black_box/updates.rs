//! How the pairs of a black box become updates, and how many calls a run has left.

use std::ops::Range;

use super::searching::Searches;
use crate::aggregation::RoundRecords;
use crate::base::id::{Origin, Slot};
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::agreed::projected::EstimatorOutcome;
use crate::protocol::decided::decision::Update;
use crate::protocol::decided::timeline::Coefficients;
use crate::protocol::run::Run;
use crate::protocol::training::projected::defense::weighted;
use crate::protocol::training::projected::estimator::interface::{
    Concluded, Found, OCTAVES, Record, Search, Updater, Weighing,
};
use crate::protocol::training::projected::estimator::subspace::slots::{self, Slots, Stepping};
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::{Held, HeldRound};
use crate::run::manifest::Manifest;
use crate::spsa::update::RoundUpdate;
use crate::subspace::audit::Sample;
use crate::subspace::black_box::Probes;
use crate::subspace::job::Assignment;
use crate::subspace::outcome::BlackBoxOutcome;
use crate::subspace::round::{Clipping, OuterStep};

/// The most octaves by which the scale changes in a height of a search. Its slopes can fall by an
/// octave in each round.
const SEARCH_OCTAVES: i32 = 8;

struct Pairs;

impl Stepping for Pairs {
    fn outer_step(&self, HeldRound { run, records, round, .. }: HeldRound<'_>) -> OuterStep {
        // A search has a rate of its own.
        let has_search = run.rules.manifest.has_adaptive_probes();
        OuterStep::Unit(if has_search { 1.0 } else { records.settings.learning_rate_in(round) })
    }

    /// The usual member may well have only draws, and the others' values must not shrink to these.
    fn clipping(&self, manifest: &Manifest, settings: &HeightSettings) -> Clipping {
        Clipping::ToHonest(manifest.faulty_of(settings.active.len()))
    }

    /// A slot usually has one member, whose weight would cancel out of its mean.
    fn factors(&self, round: HeldRound<'_>) -> Vec<f64> {
        weighted::standing(round.records).weights.into_iter().map(f64::from).collect()
    }
}

pub(in crate::protocol) struct BlackBoxUpdater {
    slots: Slots,
    /// `None` unless probes adapt.
    searches: Option<Searches>,
}

impl BlackBoxUpdater {
    pub(crate) fn new(manifest: &Manifest) -> BlackBoxUpdater {
        BlackBoxUpdater { slots: Slots::new(&Pairs), searches: Searches::new(manifest) }
    }
}

impl Updater for BlackBoxUpdater {
    fn slots(
        &mut self,
        run: &Run,
        settings: &HeightSettings,
        round: u64,
        member: Origin,
        positions: Range<usize>,
    ) -> Vec<Slot> {
        self.slots.of_member(run, settings, round, member, positions)
    }

    fn compared(&mut self, round: HeldRound<'_>) -> RoundRecords {
        self.slots.values(round, |_| true)
    }

    fn plain_update(&mut self, round: HeldRound<'_>) -> Option<RoundUpdate> {
        let leaves_out = weighted::standing(round.records).weights.contains(&0.0);
        if leaves_out { None } else { self.slots.plain_update(round) }
    }

    fn update(&mut self, round: HeldRound<'_>, weighing: Weighing<'_>) -> RoundUpdate {
        self.slots.update(round, weighing)
    }

    fn clipped(
        &self,
        round: HeldRound<'_>,
        compared: Option<&RoundRecords>,
    ) -> Option<Vec<Record>> {
        Some(slots::clipped(&round.run.rules.manifest, compared?))
    }

    fn complete(
        &mut self,
        held: Held<'_>,
        member: Origin,
        closed: u64,
        assignment: Assignment,
    ) -> Option<Assignment> {
        let Some(searches) = &self.searches else { return Some(assignment) };
        let round = assignment.round.0;
        let settings = held.deciding.settings(held.run.rules.height_of(round))?;
        let first_slots = self.slots.of_member(held.run, settings, round, member, 0..2);
        let has_twin = settings.has_twin(round, member);
        let twins = if has_twin { first_slots.try_into().ok() } else { None };
        let probes = Probes { search: searches.after(held, closed)?, twins };
        Some(Assignment { probes: Some(probes), ..assignment })
    }

    fn search(&self) -> Option<&dyn Search> {
        self.searches.is_some().then_some(self)
    }

    fn search_mut(&mut self) -> Option<&mut dyn Search> {
        self.searches.is_some().then_some(self)
    }

    fn conclude(&self, height: &DecidedHeight<'_>, found: Found<'_>) -> Concluded {
        let DecidedHeight { run, manifest, records, .. } = *height;
        let rounds = 0..records.settings.limits.rounds;
        let pairs = rounds.flat_map(|within| records.parts(within)).map(|(_, part)| part.len());
        // An audit repeats a pair with one model or with two.
        let audited: u64 = found.samples.iter().map(Sample::count).sum();
        let made = 2 * pairs.sum::<usize>() as u64 + 3 * audited;
        let calls = records.state.calls().saturating_add(made);
        let heights_left = manifest.black_box.as_ref().map(|it| it.heights_left(calls, made));

        let end = run.rules.first_round(records.settings.height + 1);
        let after = |all: &Searches| all.after(found.held, end).expect("its rounds are closed");
        let search = self.searches.as_ref().map(after);
        let (update, octaves) = match &search {
            Some(search) => {
                found.digested.extend(search.offset().flat_map(f64::to_le_bytes));
                (Update::Point, SEARCH_OCTAVES)
            }
            None => (self.slots.decided(height), OCTAVES),
        };
        let learning_rate = search.as_ref().map(|search| search.rate());
        let outcome = EstimatorOutcome::BlackBox(BlackBoxOutcome { calls, search });
        // A draw says nothing about the scale.
        let scale = slots::scale_exponent(height, |value| *value != 0.0);
        let usual = Concluded::new(height, outcome, update, scale, octaves);
        Concluded { heights_left, learning_rate, ..usual }
    }

    fn forget(&mut self, round: u64) {
        self.slots.forget(round);
        if let Some(searches) = &mut self.searches {
            searches.forget_before(round);
        }
    }
}

impl Search for BlackBoxUpdater {
    fn follow(&mut self, held: Held<'_>, round: u64, update: &RoundUpdate) -> Option<Coefficients> {
        let round = held.round(round)?;
        let order = self.slots.order(held.run, round.records.settings, round.round);
        Some(vec![self.searches.as_mut()?.follow(held, round, order, update)?])
    }

    fn is_narrow(&self, held: Held<'_>, closed: u64) -> bool {
        let search = self.searches.as_ref().and_then(|all| all.after(held, closed));
        search.is_some_and(|search| search.is_noise_low())
    }

    fn point(&self, held: Held<'_>, closed: u64) -> Option<Vec<f64>> {
        self.searches.as_ref()?.point(held, closed)
    }
}
