//! How the records of the subspace method become updates: as single steps, or as paths of local
//! steps.

use std::ops::Range;

use super::slots::{self, Slots, Stepping};
use crate::aggregation::RoundRecords;
use crate::base::id::{Origin, Slot};
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::agreed::projected::EstimatorOutcome;
use crate::protocol::run::Run;
use crate::protocol::training::projected::estimator::interface::{
    Concluded, Found, OCTAVES, Record, Updater, Weighing,
};
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::{Held, HeldRound, Records};
use crate::protocol::training::projected::report::ReportLayout;
use crate::spsa::update::RoundUpdate;
use crate::subspace::job::{Assignment, LocalPath};
use crate::subspace::outcome::SubspaceOutcome;
use crate::subspace::pace::{Pace, PaceReport};
use crate::subspace::projected_gradient::Gradient;
use crate::subspace::round::OuterStep;

/// How many local steps all probes of a round may stand for, if they filled all slots.
const PROBED_STEPS: f64 = 0.25;

/// A record stands for the steps that were measured.
pub(in crate::protocol) struct Paths;

impl Stepping for Paths {
    fn outer_step(&self, HeldRound { run, records, round, .. }: HeldRound<'_>) -> OuterStep {
        let step = records.settings.learning_rate_in(round);
        if !run.rules.manifest.has_local_steps() {
            return OuterStep::Length(step);
        }
        OuterStep::Path(step * f64::from(records.settings.projected().pace().usual))
    }

    fn factors(&self, round: HeldRound<'_>) -> Vec<f64> {
        path_factors(round, probe_weight)
    }
}

/// The part of the usual path that each origin's values stand for. A path with fewer steps than
/// usual counts only as far as it led. Drawn out, it would overshoot wherever the loss is curved.
pub(in crate::protocol) fn path_factors(
    round: HeldRound<'_>,
    of_probes: fn(HeldRound<'_>) -> f64,
) -> Vec<f64> {
    if !round.run.rules.manifest.has_local_steps() {
        return Vec::new();
    }
    let Records { settings, .. } = round.records;
    let pace = settings.projected().pace();
    let of_probes = of_probes(round);
    let factor = |origin: Origin| match round.records.gradient(origin) {
        Some(Gradient::Backprop) => f64::from(pace.steps(origin.index())) / f64::from(pace.usual),
        Some(Gradient::Probe) => of_probes,
        None => 1.0,
    };
    (0..settings.roster_len as u16).map(Origin).map(factor).collect()
}

/// The part of the usual path that a probe stands for: at least one step. Along few of many directions the loss is hardly
/// curved, so there it stands for the whole path. With a small model, probes fill many slots, and that would diverge.
fn probe_weight(HeldRound { run, records, within, .. }: HeldRound<'_>) -> f64 {
    let is_probing = |origin| records.gradient(origin) == Some(Gradient::Probe);
    let probes = records.parts(within).filter(|(origin, _)| is_probing(*origin));
    let probed: usize = probes.map(|(_, part)| part.len()).sum();
    let steps = PROBED_STEPS * f64::from(run.rules.manifest.subspace.slots_per_round)
        / probed.max(1) as f64;
    (steps.max(1.0) / f64::from(records.settings.projected().pace().usual)).min(1.0)
}

pub(in crate::protocol) struct SubspaceUpdater {
    slots: Slots,
}

impl SubspaceUpdater {
    pub(crate) fn new(stepping: &'static dyn Stepping) -> SubspaceUpdater {
        SubspaceUpdater { slots: Slots::new(stepping) }
    }
}

impl Updater for SubspaceUpdater {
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
        self.slots.plain_update(round)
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
        Held { run, deciding, .. }: Held<'_>,
        member: Origin,
        _: u64,
        assignment: Assignment,
    ) -> Option<Assignment> {
        let round = assignment.round.0;
        let settings = deciding.settings(run.rules.height_of(round))?;
        let steps = settings.projected().pace().steps(member.index());
        let path = LocalPath { steps, rate: settings.learning_rate_in(round) };
        let takes = run.rules.manifest.has_local_steps() && assignment.rows == Gradient::Backprop;
        Some(Assignment { path: takes.then_some(path), ..assignment })
    }

    fn conclude(&self, height: &DecidedHeight<'_>, _: Found<'_>) -> Concluded {
        let pace = next_pace(height);
        let local_steps = (height.records.settings.projected().pace().usual, pace.usual);
        let outcome = EstimatorOutcome::Subspace(SubspaceOutcome { pace });
        let scale = slots::scale_exponent(height, |_| true);
        let update = self.slots.decided(height);
        Concluded { local_steps, ..Concluded::new(height, outcome, update, scale, OCTAVES) }
    }

    fn forget(&mut self, round: u64) {
        self.slots.forget(round);
    }
}

/// The numbers of local steps that follow from the times that members have reported.
fn next_pace(DecidedHeight { manifest, records, heard, .. }: &DecidedHeight<'_>) -> Pace {
    if !manifest.has_local_steps() {
        return Pace::default();
    }
    let report = |origin: Origin| {
        if !heard.includes(origin) {
            return None;
        }
        let times = *records.report(origin)?.get(ReportLayout::ESTIMATOR..)?.first_chunk()?;
        Some(PaceReport { gradient: records.gradient(origin)?, times })
    };
    let reports: Vec<_> = (0..records.ledger.roster_len() as u16).map(Origin).map(report).collect();
    Pace::next(manifest, &reports)
}
