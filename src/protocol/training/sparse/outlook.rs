//! What the scripts' statements in a decided round mean for the run ([`crate::sparse::progress`]).

use super::decided::Decided;
use super::script::NEAR_ROUNDS;
use crate::aggregation::quorum::Duty;
use crate::base::id::Origin;
use crate::sparse::outcome::SparseOutcome;
use crate::sparse::progress::{Outlook, Progress};
use crate::sparse::settings::ENDLESS_STEPS;

impl Decided<'_> {
    /// Puts the outlook and the stage into the round's outcome. Returns how many parameters may stay frozen.
    pub(super) fn look_ahead(&self, outcome: &mut SparseOutcome, duty: &Duty) -> u32 {
        let (agreed, plan) = (self.agreed, outcome.plan);
        let stated = |origin: Origin| self.commitment(origin)?.progress;
        // All nodes answer in a pause. One that does not is gone, and must not hold up the others.
        let is_heard = |origin: &&Origin| match agreed.is_paused() {
            true => self.commitment(**origin).is_some(),
            false => !agreed.state.attendance_of(**origin).is_left_out(),
        };
        let members = Vec::from_iter(duty.members.iter().filter(is_heard).copied());
        let progress =
            |origin: &Origin| outcome.members[origin.index()].progress.unwrap_or(Progress::UNKNOWN);
        let all = Vec::from_iter(members.iter().map(progress));
        let (steps, step) = (agreed.sparse.steps, plan.first_step + u64::from(plan.steps));
        let limit =
            (steps < ENDLESS_STEPS).then(|| [steps, steps - step].map(|steps| steps as u32));
        let outlook = Outlook::of(&all, duty.faulty(), limit);
        let near = NEAR_ROUNDS / 2 * u32::from(self.settings.sparse().plan.steps);
        let is_near = |origin: &Origin| {
            stated(*origin).and_then(|own| own.left).is_some_and(|left| (1..=near).contains(&left))
        };
        let is_complete =
            plan.steps > 0 && plan.fragment.count() == 1 && !members.iter().any(is_near);
        let has_gone_on = self.origins().filter_map(stated).any(|own| own.goes_on());
        // A run that has had all its steps ends instead.
        let open = outlook.filter(|_| step < steps);
        (outcome.outlook, outcome.stage) =
            (outlook, agreed.state.stage().next(open, has_gone_on, is_complete));
        let mut frozen = Vec::from_iter(all.iter().map(|own| own.frozen));
        frozen.sort_unstable();
        frozen.get(duty.faulty()).copied().unwrap_or(u32::MAX)
    }
}
