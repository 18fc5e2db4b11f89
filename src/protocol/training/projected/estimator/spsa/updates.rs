//! How the records of SPSA become updates, and what a height means for later ones.

use std::ops::Range;

use super::drawing;
use crate::aggregation::quorum::Duty;
use crate::aggregation::{Choice, RoundRecords};
use crate::base::id::{Origin, Round, Slot};
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::agreed::projected::EstimatorOutcome;
use crate::protocol::decided::decision::{BlockRound, Update};
use crate::protocol::decided::timeline::Coefficients;
use crate::protocol::run::Run;
use crate::protocol::training::projected::estimator::interface::{
    Concluded, Found, OCTAVES, Record, Updater, Weighing,
};
use crate::protocol::training::projected::height::DecidedHeight;
use crate::protocol::training::projected::records::{Held, HeldRound};
use crate::protocol::training::projected::report::ReportLayout;
use crate::spsa::aggregation::{SizeLimit, Values};
use crate::spsa::deal::Deal;
use crate::spsa::lb8::{self, Histogram};
use crate::spsa::outcome::SpsaOutcome;
use crate::spsa::size::RoundSize;
use crate::spsa::update::RoundUpdate;
use crate::subspace::job::Assignment;

/// Who probes which slots in a round of the height with these settings.
fn deal(run: &Run, settings: &HeightSettings, round: u64) -> Deal {
    let table = settings.projected().spsa().plan.table;
    let draws = run.rules.manifest.draws();
    Deal::new(table, &draws, Round(round), settings.roster_len, settings.working())
}

/// The decoded records of a round. A member that `counts` refuses does not even shift their usual
/// size.
pub(in crate::protocol) fn values(held: HeldRound<'_>, counts: impl Fn(Origin) -> bool) -> Values {
    let HeldRound { run, records, round, within } = held;
    let settings = records.settings;
    let bytes: Vec<_> = records.unsuspected(within).filter(|(origin, _)| counts(*origin)).collect();
    let limit = SizeLimit::of(&run.rules.manifest, settings.roster_len);
    Values::new(limit, deal(run, settings, round), settings.projected().exponent, &bytes)
}

fn update(round: HeldRound<'_>, choice: Choice, faulty: usize, is_decided: bool) -> RoundUpdate {
    let values = values(round, |origin| choice.weights[origin.index()] > 0.0);
    let learning_rate = round.records.settings.learning_rate_in(round.round);
    values.update(round.run.rules.manifest.rule(), choice, faulty, learning_rate, is_decided)
}

pub(in crate::protocol) struct SpsaUpdater;

impl Updater for SpsaUpdater {
    fn slots(
        &mut self,
        run: &Run,
        settings: &HeightSettings,
        round: u64,
        member: Origin,
        positions: Range<usize>,
    ) -> Vec<Slot> {
        let deal = deal(run, settings, round);
        deal.assignment(member).skip(positions.start).take(positions.len()).collect()
    }

    fn complete(
        &mut self,
        held: Held<'_>,
        _: Origin,
        _: u64,
        assignment: Assignment,
    ) -> Option<Assignment> {
        let settings = held.deciding.settings(held.run.rules.height_of(assignment.round.0))?;
        let spsa = settings.projected().spsa();
        let row_holders = spsa.row_holders.clone();
        Some(Assignment { spsa_rows: Some(spsa.plan.rows), row_holders, ..assignment })
    }

    fn compared(&mut self, round: HeldRound<'_>) -> RoundRecords {
        values(round, |_| true).sums()
    }

    /// Later rounds keep their tentative weights until their height is decided.
    fn reweighs_later_rounds(&self) -> bool {
        false
    }

    fn update(&mut self, round: HeldRound<'_>, weighing: Weighing<'_>) -> RoundUpdate {
        let Weighing { choice, faulty, is_decided, .. } = weighing;
        update(round, choice, faulty, is_decided)
    }

    fn reweighed(
        &self,
        round: HeldRound<'_>,
        weights: Vec<f64>,
        faulty: usize,
    ) -> Option<Coefficients> {
        Some(update(round, Choice { weights, trust: Vec::new() }, faulty, true).pages)
    }

    fn clipped(&self, round: HeldRound<'_>, _: Option<&RoundRecords>) -> Option<Vec<Record>> {
        let manifest = &round.run.rules.manifest;
        let values = values(round, |_| true);
        Some(values.senders().map(|origin| (origin, values.clipped(manifest, origin))).collect())
    }

    fn conclude(&self, height: &DecidedHeight<'_>, found: Found<'_>) -> Concluded {
        let DecidedHeight { manifest, records, .. } = *height;
        let settings = records.settings;
        let outcome = SpsaOutcome {
            size_next: next_size(height),
            committee: drawing::next(manifest, records.state, found.present, found.digested),
        };
        let round = |(round, _, weighed)| BlockRound {
            weighed,
            learning_rate: settings.learning_rate_in(round),
        };
        let update = Update::Blocks {
            counting: height.counting(settings.working()),
            table: settings.projected().spsa().plan.table,
            limit: SizeLimit::of(manifest, settings.roster_len),
            rounds: height.weighed().map(round).collect(),
        };
        let outcome = EstimatorOutcome::Spsa(outcome);
        Concluded::new(height, outcome, update, scale_exponent(height), OCTAVES)
    }
}

/// The exponent of the scale that suits a height's records.
fn scale_exponent(height: &DecidedHeight<'_>) -> Option<i32> {
    let records = height.records;
    let all = (0..records.settings.limits.rounds).flat_map(|within| records.unsuspected(within));
    let bytes = all.filter(|(origin, _)| height.counts(*origin)).flat_map(|(_, bytes)| bytes);
    let change = lb8::scale_exponent(&mut [Histogram::of(bytes).median().into()])?;
    Some(records.settings.projected().exponent + change)
}

/// The size of the rounds in the height after next.
fn next_size(height: &DecidedHeight<'_>) -> Option<RoundSize> {
    let DecidedHeight { manifest, records, ref reports, .. } = *height;
    let proposal = |report: &&[u8]| report.get(ReportLayout::ESTIMATOR..)?.first_chunk().copied();
    let proposals: Vec<_> = reports.iter().filter_map(proposal).collect();
    let faulty = records.settings.projected().duty.as_ref().map_or(0, Duty::faulty);
    RoundSize::agreed(&proposals, faulty.max(manifest.faulty_of(reports.len())))
        .or_else(|| records.state.last()?.estimator()?.spsa()?.size_next)
}
