//! Records that follow an [order of slots](SlotOrder). The subspace method and black boxes share
//! this.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use crate::aggregation::{RoundRecords, Rule};
use crate::base::id::{Origin, Round, Slot};
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::decided::decision::{ByOrigin, SlotRound, Update};
use crate::protocol::run::Run;
use crate::protocol::training::projected::estimator::interface::{Planning, Record, Weighing};
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::HeldRound;
use crate::run::manifest::Manifest;
use crate::spsa::lb8;
use crate::spsa::update::RoundUpdate;
use crate::subspace::round::{
    Clipping, Dealing, MemberUpdates, OuterStep, SlotOrder, mean_update, round_update,
};

/// Minimum length of an assignment in runs with local steps. Rounds are long, so these bytes cost nothing, and the sizes of short
/// assignments could not be compared.
pub(in crate::protocol) const ASSIGNMENT_MIN: usize = 256;

/// Other runs have that minimum, too, while all assignments together have at most this number of bytes. So all members measure all
/// slots of a tiny model.
const FREE_BYTES: usize = 2048;

/// The fewest slots of an assignment of single steps.
pub(in crate::protocol) fn least_len(planning: &Planning<'_>) -> usize {
    ASSIGNMENT_MIN.min(FREE_BYTES / planning.working.len().max(1))
}

/// The length of an assignment: so many `copies` of a member's share, and at least `least` slots.
pub(in crate::protocol) fn assignment_len(
    planning: &Planning<'_>,
    copies: usize,
    least: usize,
) -> usize {
    let manifest = planning.manifest;
    let len = manifest.assignment_len(planning.fillers) * copies;
    len.max(least).min(manifest.subspace.slots_per_round as usize)
}

/// What the values of a round stand for.
pub(in crate::protocol) trait Stepping: Send + Sync {
    /// How long the round's update is.
    fn outer_step(&self, round: HeldRound<'_>) -> OuterStep;

    /// How loud a member may be.
    fn clipping(&self, manifest: &Manifest, _: &HeightSettings) -> Clipping {
        if manifest.subspace.overrides.is_unclipped {
            Clipping::Unclipped
        } else {
            Clipping::ToMedian
        }
    }

    /// The factor of each origin's values. A missing one is 1.
    fn factors(&self, _: HeldRound<'_>) -> Vec<f64> {
        Vec::new()
    }

    /// Whether members without weight shift the usual size of the assignments.
    fn sizes_by_all(&self) -> bool {
        false
    }
}

/// The orders of the last rounds' slots, and the updates that follow from them.
pub(in crate::protocol) struct Slots {
    stepping: &'static dyn Stepping,
    orders: BTreeMap<u64, Arc<SlotOrder>>,
}

impl Slots {
    pub(crate) fn new(stepping: &'static dyn Stepping) -> Slots {
        Slots { stepping, orders: BTreeMap::new() }
    }

    pub(crate) fn order(&mut self, run: &Run, settings: &HeightSettings, round: u64) -> &SlotOrder {
        self.orders.entry(round).or_insert_with(|| {
            let manifest = &run.rules.manifest;
            let HeightSettings { roster_len, ref active, .. } = *settings;
            let dealing = Dealing::of(manifest);
            let deal =
                || SlotOrder::new(dealing, &manifest.draws(), Round(round), roster_len, active);
            match &run.cache {
                Some(cache) => cache.lock().slot_order(round, roster_len, active, deal),
                None => Arc::new(deal()),
            }
        })
    }

    /// The slots at these `positions` of a member's assignment.
    pub(crate) fn of_member(
        &mut self,
        run: &Run,
        settings: &HeightSettings,
        round: u64,
        member: Origin,
        positions: Range<usize>,
    ) -> Vec<Slot> {
        let order = self.order(run, settings, round);
        order.assignment(member).skip(positions.start).take(positions.len()).collect()
    }

    pub(crate) fn forget(&mut self, round: u64) {
        self.orders = self.orders.split_off(&round);
    }

    /// The clipped and scaled values of the members that `counts` accepts.
    fn assignments(&self, round: HeldRound<'_>, counts: impl Fn(Origin) -> bool) -> MemberUpdates {
        let mut assignments = round.records.assignments(round.within);
        assignments.retain(counts);
        let clipping = self.stepping.clipping(&round.run.rules.manifest, round.records.settings);
        assignments.clip_and_scale(clipping, &self.stepping.factors(round));
        assignments
    }

    /// Those values by slot.
    pub(crate) fn values(
        &mut self,
        round: HeldRound<'_>,
        counts: impl Fn(Origin) -> bool,
    ) -> RoundRecords {
        let assignments = self.assignments(round, counts);
        assignments.by_slot(self.order(round.run, round.records.settings, round.round)).into()
    }

    /// The mean of all records, if that is the run's rule.
    pub(crate) fn plain_update(&mut self, round: HeldRound<'_>) -> Option<RoundUpdate> {
        let subspace = &round.run.rules.manifest.subspace;
        if subspace.selection != Rule::Mean || subspace.overrides.rule.is_some() {
            return None;
        }
        let settings = round.records.settings;
        let assignments = self.assignments(round, |_| true);
        let outer_step = self.stepping.outer_step(round);
        let order = self.order(round.run, settings, round.round);
        Some(mean_update(order, outer_step, &assignments, settings.roster_len))
    }

    pub(crate) fn update(&mut self, round: HeldRound<'_>, weighing: Weighing<'_>) -> RoundUpdate {
        let Weighing { compared, choice, faulty, .. } = weighing;
        let rule = round.run.rules.manifest.rule();
        let outer_step = self.stepping.outer_step(round);
        let has_weight = |origin: Origin| choice.weights[origin.index()] > 0.0;
        if self.stepping.sizes_by_all() || compared.senders().all(has_weight) {
            return round_update(rule, outer_step, compared, choice, faulty);
        }
        // Members without weight must not even shift the usual size of the assignments.
        round_update(rule, outer_step, &self.values(round, has_weight), choice, faulty)
    }

    /// What the log keeps of a height's update.
    pub(crate) fn decided(&self, height: &DecidedHeight<'_>) -> Update {
        let DecidedHeight { run, manifest, records, .. } = *height;
        let round = |(round, within, weighed)| {
            let round = HeldRound { run, records, round, within };
            let factors = ByOrigin::of(&self.stepping.factors(round), 1.0);
            SlotRound { weighed, factors, step: self.stepping.outer_step(round) }
        };
        Update::Slots {
            counting: height.counting(&records.settings.active),
            dealing: Dealing::of(manifest),
            clipping: self.stepping.clipping(manifest, records.settings),
            rounds: height.weighed().map(round).collect(),
        }
    }
}

/// Each member's values among the `compared` ones, in typical magnitudes and clipped.
pub(in crate::protocol) fn clipped(manifest: &Manifest, compared: &RoundRecords) -> Vec<Record> {
    let clip = manifest.rule().clip().unwrap_or(f64::INFINITY);
    let unit = compared.typical().max(f64::MIN_POSITIVE);
    let mut records = BTreeMap::<Origin, Vec<_>>::new();
    for (slot, values) in (0..).map(Slot).zip(&compared.values().slots) {
        for (origin, value) in values {
            let clipped = (value / unit).clamp(-clip, clip) as f32;
            records.entry(*origin).or_default().push((slot, clipped));
        }
    }
    records.into_iter().collect()
}

/// The exponent of the scale that suits those values of a height that `tell` about it.
pub(in crate::protocol) fn scale_exponent(
    height: &DecidedHeight<'_>,
    tell: fn(&f64) -> bool,
) -> Option<i32> {
    let records = height.records;
    let mut magnitudes = Vec::new();
    for within in 0..records.settings.limits.rounds {
        let mut assignments = records.assignments(within);
        assignments.retain(|origin| height.counts(origin));
        magnitudes.extend(assignments.values().filter(tell));
    }
    lb8::scale_exponent(&mut magnitudes)
}
