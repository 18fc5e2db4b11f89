//! The rules that consensus needs: the sizes of a run, and the settings of each height.

use super::defense::interface::Defense;
use super::estimator::interface::{Estimator, Plan, Planning};
use super::references;
use super::report::ReportLayout;
use crate::base::id::{Height, Origin};
use crate::consensus::ledger::SegmentLimits;
use crate::consensus::roster::ROSTER_LEN_MAX;
use crate::protocol::agreed::height::{HeightOutcome, MethodSettings};
use crate::protocol::agreed::projected::{ProjectedOutcome, ProjectedSettings};
use crate::protocol::rules::{
    HISTORY_PATIENCE, LINK_BYTES_PER_S, MethodRules, REMEMBERED_MIN, Rules, Shape,
};
use crate::protocol::run_state::state::RunState;
use crate::run::manifest::Manifest;
use crate::run::stopping::Stopping;
use crate::spsa::lb8;
use crate::subspace::audit;

/// Seconds that a replay takes per round and parameter, with one thread (`cargo bench --bench kernels`).
const REPLAY_S: f64 = 5.5e-10;

const _: () = assert!(audit::WINDOW <= REMEMBERED_MIN, "verdicts follow from remembered audits");

/// The estimator and the defense of a run.
#[derive(Clone, Copy, Debug)]
pub(in crate::protocol) struct ProjectedRules {
    pub estimator: &'static dyn Estimator,
    pub defense: &'static dyn Defense,
}

impl ProjectedRules {
    pub(crate) fn report_layout(&self, manifest: &Manifest, roster_len: usize) -> ReportLayout {
        ReportLayout::new(
            manifest,
            self.estimator.report_len(manifest),
            self.defense.report_len(manifest, roster_len),
        )
    }
}

impl MethodRules for ProjectedRules {
    fn shape(&self, manifest: &Manifest) -> Shape {
        let subspace = &manifest.subspace;
        let window = u64::from(subspace.window);
        let rounds = u64::from(manifest.rounds_per_height);
        let by_updates = match self.estimator.momentum(manifest) {
            // The last updates still grow. They follow from a window, and from the heights before.
            Some(momentum) => (window + momentum.growing()).div_ceil(rounds) + 2,
            None => window.div_ceil(rounds).max(2),
        };
        let usual = Shape {
            limits: SegmentLimits {
                rounds: rounds as usize,
                bytes_per_round: subspace.slots_per_round as usize,
                report: self.report_layout(manifest, ROSTER_LEN_MAX).audits
                    + audit::len_max(manifest),
            },
            height_bytes: rounds
                * u64::from(subspace.slots_per_round)
                * u64::from(subspace.redundancy),
            looked_back: by_updates + manifest.revocable(),
            abstention: Some(lb8::ABSTAIN),
            has_blobs: false,
            pushes_segments: false,
            has_long_rounds: manifest.has_local_steps(),
            direct_neighbors_max: 0,
            history_patience: HISTORY_PATIENCE,
            waits_for_decisions: false,
        };
        self.estimator.shape(manifest, usual)
    }

    fn settings(
        &self,
        manifest: &Manifest,
        state: &RunState,
        height: u64,
        active: &[Origin],
    ) -> MethodSettings {
        let common = state.before_last(height);
        let before = common.map(HeightOutcome::projected);
        let suspected = common.map(|outcome| outcome.distrusted.clone()).unwrap_or_default();
        let senders = self.estimator.senders(manifest, state, height, active);
        let working = senders.as_deref().unwrap_or(active);
        let duty = references::duty(manifest, state, height, &suspected, senders.as_deref());
        let attendance = common.and_then(|outcome| outcome.attendance.as_ref());
        let fillers = match (&duty, attendance) {
            // While only the voters' records count, these must fill all slots.
            (Some(duty), Some(attendance)) if attendance.has_only_voters => {
                duty.voters.len().max(1).min(working.len())
            }
            _ => working.len(),
        };
        let planning =
            Planning { manifest, state, height, before, working, fillers, suspected: &suspected };
        let plan = self.estimator.plan(&planning);
        let stopping = common.and_then(|outcome| outcome.stopping);
        let reputation =
            |before: &ProjectedOutcome| self.defense.reputation(&before.defense.reputation);
        MethodSettings::Projected(Box::new(ProjectedSettings {
            exponent: before
                .map_or(manifest.subspace.scale_exponent, |before| before.exponent_next),
            quotas: quotas(&planning, &plan, senders.is_some()),
            schedule: stopping.unwrap_or(Stopping::first(manifest)).schedule(manifest),
            assignment_len: plan.assignment_len,
            senders,
            suspected,
            duty,
            watch: before.map(|before| before.watch.clone()).unwrap_or_default(),
            reputation: before.map(reputation).unwrap_or_default(),
            estimator: plan.settings,
        }))
    }

    fn is_checkpoint_faster(
        &self,
        rules: &Rules,
        _: &RunState,
        heights: f64,
        parameters: f64,
    ) -> bool {
        let (rounds, records) =
            (f64::from(rules.manifest.rounds_per_height), rules.shape.height_bytes as f64);
        let history_s = heights * (records / LINK_BYTES_PER_S + rounds * parameters * REPLAY_S);
        history_s > (rules.looked_back() as f64 * records + 4.0 * parameters) / LINK_BYTES_PER_S
    }
}

/// The records that are expected of each origin in a round.
fn quotas(planning: &Planning<'_>, plan: &Plan, are_senders_drawn: bool) -> Vec<u32> {
    let mut quotas = vec![0; planning.state.roster().len_at(Height(planning.height))];
    let before = planning.before.filter(|before| before.quotas.iter().any(|quota| *quota > 0));
    for origin in planning.working {
        // A round does not wait for a member that has not worked yet.
        let known = before.map(|before| before.quotas.get(origin.index()).copied().unwrap_or(0));
        // One that has just got its seat has had no chance to.
        let known = known.filter(|quota| *quota > 0 || !are_senders_drawn);
        let quota = known.map_or(plan.first_quota, |quota| quota as usize);
        quotas[origin.index()] = quota.min(plan.assignment_len) as u32;
    }
    quotas
}
