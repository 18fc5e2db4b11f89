//! Connects [`crate::spsa`] to the records and settings of a height.

use std::sync::Arc;

use super::ProjectedTraining;
use super::records::Records;
use crate::aggregation::quorum::Duty;
use crate::base::id::{NodeId, Origin, Round};
use crate::base::time::Time;
use crate::protocol::agreed::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::protocol::run_state::RunState;
use crate::run::manifest::Manifest;
use crate::spsa::aggregation::Values;
use crate::spsa::deal::Deal;
use crate::spsa::lb8::{self, Histogram};
use crate::spsa::row_parts::{HOLDING_HEIGHTS, holds_a_part};
use crate::spsa::size::{RoundPlan, RoundSize};
use crate::subspace::job::Assignment;
use crate::subspace::projected_gradient::Gradient;

/// Exchanges are so frequent that the last votes often take several. History would then bring all
/// records of the height a second time.
pub(super) const HISTORY_PATIENCE: u32 = 12;

/// Who probes which slots in a round of the height with these settings.
pub(super) fn deal(run: &Run, settings: &HeightSettings, plan: RoundPlan, round: u64) -> Deal {
    let draws = run.rules.manifest.draws();
    Deal::new(plan.table, &draws, Round(round), settings.roster_len, settings.working())
}

/// The members among which the rows are dealt in a height. `None` if all draw from all rows.
pub(super) fn row_holders(
    manifest: &Manifest,
    state: &RunState,
    height: u64,
    active: &[Origin],
) -> Option<Arc<[NodeId]>> {
    manifest.spsa.filter(|spsa| spsa.row_parts)?;
    let credit = |height: u64, origin: Origin| {
        let credits = state.before_last(height).map_or(&[][..], |outcome| &outcome.credits);
        credits.get(origin.index()).copied().unwrap_or_default()
    };
    let holds = |origin: Origin| {
        let earlier = credit(height.saturating_sub(HOLDING_HEIGHTS), origin);
        let is_active = active.contains(&origin);
        holds_a_part(credit(height, origin), earlier, is_active, manifest.rounds_per_height)
    };
    let holders = state.roster().ids().filter(|(origin, _)| holds(*origin));
    Some(holders.map(|(_, id)| *id).collect())
}

impl ProjectedTraining {
    /// This node's next probes. `None` while it waits for its clock.
    pub(super) fn next_probes(
        &mut self,
        run: &Run,
        settings: &HeightSettings,
        plan: RoundPlan,
        me: Origin,
        now: Time,
    ) -> Option<Assignment> {
        let abstains = run.follows || self.is_overdue(run);
        let worker = &mut self.worker;
        let pace_s = self.closing.pace_s.unwrap_or(f64::INFINITY);
        let piece = if abstains {
            Ok(plan.table.probes() - worker.position)
        } else {
            worker.prober.as_mut()?.next_piece(plan, worker.position, pace_s, now)
        };
        worker.due = piece.err();
        let mut piece = piece.ok()?;
        if run.config.measures_whole_records {
            piece = plan.table.probes() - worker.position;
        }
        let deal = deal(run, settings, plan, worker.round);
        let slots = deal.assignment(me).skip(worker.position).take(piece).collect();
        worker.position += piece;
        Some(Assignment {
            spsa_rows: Some(plan.rows),
            row_holders: settings.subspace().row_holders.clone(),
            ..Assignment::new(Round(worker.round), slots, run.me, Gradient::Probe)
        })
    }

    /// The decoded records of a round. A member that `counts` refuses does not even shift their usual
    /// size.
    pub(super) fn probed_values(
        &self,
        run: &Run,
        deciding: &Deciding,
        round: u64,
        counts: impl Fn(Origin) -> bool,
    ) -> Option<Values> {
        let (records, within) = self.records_of(run, deciding, round)?;
        let settings = records.settings.subspace();
        let deal = deal(run, records.settings, settings.spsa?, round);
        let bytes =
            Vec::from_iter(records.unsuspected(within).filter(|(origin, _)| counts(*origin)));
        Some(Values::new(&run.rules.manifest, deal, settings.exponent, &bytes))
    }
}

/// The exponent of the scale that suits a height's records, of the members that `counts` accepts.
pub(super) fn scale_exponent(records: Records<'_>, counts: impl Fn(Origin) -> bool) -> Option<i32> {
    let all = (0..records.settings.limits.rounds).flat_map(|within| records.unsuspected(within));
    let bytes = all.filter(|(origin, _)| counts(*origin)).flat_map(|(_, bytes)| bytes);
    let change = lb8::scale_exponent(&mut [Histogram::of(bytes).median().into()])?;
    Some(records.settings.subspace().exponent + change)
}

/// The size of the rounds in the height after next. A proposal follows a report's first byte.
pub(super) fn next_size(
    manifest: &Manifest,
    records: Records<'_>,
    reports: &[&[u8]],
) -> Option<RoundSize> {
    manifest.spsa?;
    let proposals = reports.iter().filter_map(|report| report.get(1..)?.first_chunk().copied());
    let faulty = records.settings.subspace().duty.as_ref().map_or(0, Duty::faulty);
    RoundSize::agreed(&Vec::from_iter(proposals), faulty.max(manifest.faulty_of(reports.len())))
        .or_else(|| records.state.last()?.subspace().size_next)
}
