//! [SPSA](crate::spsa) as an estimator: its rules, its `updates`, its `pacing`, and the `drawing`
//! of its committees.

mod awaiting;
mod drawing;
mod pacing;
pub(in crate::protocol) mod updates;

use std::ops::Range;
use std::sync::Arc;

use crate::base::id::{NodeId, Origin};
use crate::protocol::agreed::projected::EstimatorSettings;
use crate::protocol::rules::Shape;
use crate::protocol::run::Run;
use crate::protocol::run_state::state::RunState;
use crate::protocol::training::projected::defense::monna::has_judges;
use crate::protocol::training::projected::estimator::interface::{
    Estimator, Plan, Planning, Survey, Updater,
};
use crate::protocol::training::projected::estimator::pacer::Pacer;
use crate::protocol::training::projected::height::DecidedHeight;
use crate::run::guard;
use crate::run::manifest::Manifest;
use crate::spsa::costly::{self, Progress};
use crate::spsa::outcome::SpsaSettings;
use crate::spsa::row_parts::{HOLDING_HEIGHTS, holds_a_part};
use crate::spsa::size::{RoundPlan, RoundSize};
use crate::spsa::update::damping;
use pacing::SpsaPacer;
use updates::SpsaUpdater;

/// Exchanges are so frequent that the last votes often take several. History would then bring all
/// records of the height a second time.
const HISTORY_PATIENCE: u32 = 12;

#[derive(Debug)]
pub(in crate::protocol) struct Spsa;

impl Estimator for Spsa {
    fn updater(&self, _: &Manifest) -> Box<dyn Updater> {
        Box::new(SpsaUpdater)
    }

    fn pacer(&self, run: &Run) -> Box<dyn Pacer> {
        Box::new(SpsaPacer::new(run))
    }

    fn report_len(&self, _: &Manifest) -> usize {
        RoundSize::LEN
    }

    fn shape(&self, manifest: &Manifest, usual: Shape) -> Shape {
        let fixed = manifest.spsa.filter(|spsa| spsa.fixed).map_or(0, |spsa| spsa.probes);
        let round_bytes = u64::from(fixed) * manifest.founders.count() as u64;
        Shape {
            height_bytes: usual
                .height_bytes
                .max(u64::from(manifest.rounds_per_height) * round_bytes),
            history_patience: HISTORY_PATIENCE,
            ..usual
        }
    }

    fn senders(
        &self,
        manifest: &Manifest,
        state: &RunState,
        height: u64,
        active: &[Origin],
    ) -> Option<Vec<Origin>> {
        drawing::senders(manifest, state, height, active)
    }

    fn plan(&self, planning: &Planning<'_>) -> Plan {
        let Planning { manifest, state, height, before, working, .. } = *planning;
        let size = before.and_then(|before| before.estimator.spsa()?.size_next);
        let plan = RoundPlan::new(manifest, working.len(), size).expect("the run has SPSA");
        let row_holders = row_holders(manifest, state, height, working);
        Plan {
            settings: EstimatorSettings::Spsa(SpsaSettings { plan, row_holders }),
            assignment_len: plan.table.probes(),
            first_quota: plan.table.probes(),
        }
    }

    /// A step is a whole record, so short ones add up.
    fn steps(&self, height: &DecidedHeight<'_>, _: Origin, probes: Range<usize>) -> u16 {
        if !height.manifest.awaits_members() {
            return 1;
        }
        let whole = height.records.settings.projected().assignment_len.max(1);
        (probes.end.div_ceil(whole) - probes.start.div_ceil(whole)) as u16
    }

    fn presence(&self, height: &DecidedHeight<'_>, quotas: &[u32]) -> Vec<bool> {
        drawing::presence(height.records, quotas)
    }

    fn proposal(&self, survey: &Survey<'_>) -> Option<f64> {
        let Survey { manifest, state, distance, slots, .. } = *survey;
        if manifest.costly().is_none() {
            let mut path = survey.single_steps();
            if manifest.has_cheap_probes() {
                path.share *= damping(manifest, slots);
            }
            return survey.multiple(path);
        }
        let stopping = state.stopping(manifest);
        // A run with a time limit learns its length from the first reports.
        let is_known = manifest.time_limit_ms == 0 || stopping.elapsed_s() > 0.0;
        let plan = survey.settings.map(|settings| settings.projected().spsa().plan);
        // With few probes, no test sees a push along which the loss is flat. It would pass for
        // progress, and each higher rate would make it stronger.
        let sees_pushes = survey.settings.is_some_and(|settings| !has_judges(manifest, settings));
        let progress = Progress {
            closed: survey.closed,
            rounds: is_known.then_some(stopping.schedule(manifest).rounds),
            directions: plan.map_or(slots, |plan| plan.table.directions()),
            squares: survey.lengths.squares,
            distance: sees_pushes.then_some(distance.rms),
            parameters: distance.parameters,
        };
        costly::learning_rate(manifest, progress).map(|rate| rate / survey.learning_rate)
    }

    fn learning_rate_min(&self, height: &DecidedHeight<'_>, loss: f32) -> f64 {
        // Chance does not keep a loss above that of the base model, so the rate is too high then.
        let has_lost = height.records.state.guard().is_some_and(|guard| guard.is_above_base(loss));
        if has_lost && height.manifest.costly().is_some() {
            return 0.0;
        }
        guard::least_step(height.manifest.original_learning_rate(), false)
    }
}

/// The members among which the rows are dealt in a height. `None` if all draw from all rows.
fn row_holders(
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
