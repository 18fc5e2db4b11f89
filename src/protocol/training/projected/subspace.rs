//! What the subspace method does differently from SPSA.
//!
//! With a backward pass, a node fills its whole assignment from one minibatch, or from a path of local steps. With
//! probes, it fills the first [`PROBES`](crate::run::manifest::PROBES) slots, [`PIECE`] at a time. While others take local
//! steps, it fills more. Runs of `--method spsa` from before protocol 24 have these rules, too.

use std::sync::Arc;

use super::ProjectedTraining;
use super::records::Records;
use crate::aggregation::RoundRecords;
use crate::base::id::{Origin, Round};
use crate::base::time::Time;
use crate::protocol::agreed::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::protocol::{Output, Rules, released};
use crate::subspace::job::{Assignment, LocalPath};
use crate::subspace::projected_gradient::Gradient;
use crate::subspace::round::{MemberUpdates, OuterStep};

/// Number of slots that a probing node measures at one state. One loss at the state itself serves them all.
const PIECE: usize = 8;

/// The part of a round in which members take local steps. The rest is for exchanges.
const STEPPING: f64 = 0.75;

/// Number of slots that a probing node fills in a round, unless it would wait for others' local steps.
pub(super) fn usual_probes(run: &Run, settings: &HeightSettings) -> usize {
    settings.subspace().assignment_len.min(probes(run))
}

/// That number, if the assignment is long enough. A black box's pairs keep all workers busy.
fn probes(run: &Run) -> usize {
    let manifest = &run.rules.manifest;
    let at_once = if manifest.is_black_box() { run.config.workers.div_ceil(2) } else { 1 };
    manifest.probes().next_multiple_of(at_once.max(1))
}

/// Number of slots that a probing node measures at one state. Each worker of a black box gets two calls.
fn piece(run: &Run) -> usize {
    match run.rules.manifest.is_black_box() {
        true => run.config.workers.max(1).next_multiple_of(2),
        false => PIECE * run.rules.manifest.probe_factor(),
    }
}

/// Number of pieces in which this node usually measures a round.
pub(super) fn pieces(run: &Run) -> usize {
    match run.config.gradient {
        Gradient::Backprop => 1,
        Gradient::Probe => probes(run).div_ceil(piece(run)),
    }
}

/// The local steps of a member in a round, if it takes any.
pub(super) fn path_of(
    run: &Run,
    round: u64,
    origin: Origin,
    settings: &HeightSettings,
    gradient: Gradient,
) -> Option<LocalPath> {
    let manifest = &run.rules.manifest;
    let steps = settings.subspace().pace.steps(origin.index());
    let rate = settings.learning_rate_in(round);
    let takes = manifest.has_local_steps() && gradient == Gradient::Backprop;
    takes.then_some(LocalPath { steps, rate })
}

/// How long the update of a round is.
pub(super) fn outer_step(
    rules: &Rules,
    round: u64,
    records: &Records<'_>,
    within: usize,
) -> OuterStep {
    let (manifest, settings) = (&rules.manifest, records.settings);
    let step = settings.learning_rate_in(round);
    if manifest.is_black_box() {
        // A search has a rate of its own.
        return OuterStep::Unit(if manifest.has_adaptive_probes() { 1.0 } else { step });
    }
    if !manifest.has_local_steps() {
        return OuterStep::Length(step);
    }
    let path = step * f64::from(settings.subspace().pace.usual);
    if manifest.ruleset().subspace.bounded_records {
        return OuterStep::Path(path);
    }
    let bytes = records.parts(within).flat_map(|(_, part)| part);
    OuterStep::Path(path / released::subspace::filled_part(manifest, settings, bytes))
}

/// The decoded records of a round, with all assignments scaled down to the usual size. A path with fewer steps than usual counts
/// only as far as it led. Drawn out to the usual length, it would overshoot wherever the loss is curved.
pub(super) fn clipped_updates(
    rules: &Rules,
    records: &Records<'_>,
    within: usize,
    mut assignments: MemberUpdates,
) -> MemberUpdates {
    let pace = &records.settings.subspace().pace;
    if rules.manifest.is_black_box() {
        // The usual member may well have only draws, and the others' values must not shrink to these.
        assignments.clip_to_honest(rules.manifest.faulty_of(records.settings.active.len()));
    } else if !rules.manifest.subspace.overrides.is_unclipped {
        assignments.clip_to_median();
    }
    if rules.manifest.has_local_steps() {
        let probe_weight = if rules.manifest.ruleset().subspace.bounded_records {
            probe_weight(rules, records, within)
        } else {
            1.0
        };
        assignments.scale(|origin| match records.gradient(origin) {
            Some(Gradient::Backprop) => {
                f64::from(pace.steps(origin.index())) / f64::from(pace.usual)
            }
            _ => probe_weight,
        });
    }
    assignments
}

/// How many local steps all probes of a round may stand for, if they filled all slots.
const PROBED_STEPS: f64 = 0.25;

/// The part of the usual path that a probe stands for: at least one step. Along few of many directions the loss is hardly
/// curved, so there it stands for the whole path. With a small model, probes fill many slots, and that would diverge.
fn probe_weight(rules: &Rules, records: &Records<'_>, within: usize) -> f64 {
    let is_probing = |origin| records.gradient(origin) == Some(Gradient::Probe);
    let probes = records.parts(within).filter(|(origin, _)| is_probing(*origin));
    let probed: usize = probes.map(|(_, part)| part.len()).sum();
    let steps =
        PROBED_STEPS * f64::from(rules.manifest.subspace.slots_per_round) / probed.max(1) as f64;
    (steps.max(1.0) / f64::from(records.settings.subspace().pace.usual)).min(1.0)
}

impl ProjectedTraining {
    /// Number of slots that this node fills in its present round.
    pub(super) fn slots_to_fill(
        &self,
        run: &Run,
        settings: &HeightSettings,
        me: Origin,
        now: Time,
    ) -> usize {
        let fills_more = !run.config.measures_whole_records && self.others_take_steps(run, now);
        if run.config.gradient == Gradient::Backprop || fills_more {
            settings.subspace().assignment_len
        } else if settings.has_twin(self.worker.round, me) {
            usual_probes(run, settings).max(2)
        } else {
            usual_probes(run, settings)
        }
    }

    /// The next piece of this node's assignment, of which it fills `most` slots.
    pub(super) fn next_slots(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        settings: &HeightSettings,
        me: Origin,
        most: usize,
        out: &mut Vec<Output>,
    ) -> Assignment {
        let gradient = run.config.gradient;
        let round = self.worker.round;
        let piece = match gradient {
            Gradient::Backprop => most,
            Gradient::Probe if run.config.measures_whole_records => most - self.worker.position,
            Gradient::Probe => piece(run).min(most - self.worker.position),
        };
        let slot_order = self.rounds.slot_order(run, round, settings);
        let slots = slot_order.assignment(me).skip(self.worker.position).take(piece).collect();
        self.worker.position += piece;
        if self.rounds.searches.is_some() {
            // Narrow probes must be where the auditors will look for them, so late records count at once.
            self.settle(run, deciding, out);
        }
        Assignment {
            path: path_of(run, round, me, settings, gradient),
            probes: self.probes((run, deciding), settings, (round, me), self.rounds.closed),
            ..Assignment::new(Round(round), slots, run.me, gradient)
        }
    }

    /// Whether the usual member still takes local steps in the oldest open round. Meanwhile, a probing node fills more
    /// slots.
    fn others_take_steps(&self, run: &Run, now: Time) -> bool {
        let passed = now.since(self.closing.since).as_secs_f64();
        run.rules.manifest.has_local_steps()
            && self.worker.round == self.rounds.closed
            && self.closing.pace_s.is_some_and(|pace_s| passed < STEPPING * pace_s)
    }

    /// The decoded and scaled records of a round, by slot. Only those of members that `counts` accepts take part.
    pub(super) fn values_by_slot(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        round: u64,
        counts: impl Fn(Origin) -> bool,
    ) -> Option<RoundRecords> {
        let settings = deciding.settings(run.rules.height_of(round))?;
        let slot_order = Arc::clone(self.rounds.slot_order(run, round, settings));
        let (records, within) = self.records_of(run, deciding, round)?;
        let mut assignments = records.assignments(within);
        assignments.retain(counts);
        Some(clipped_updates(&run.rules, &records, within, assignments).by_slot(&slot_order).into())
    }
}
