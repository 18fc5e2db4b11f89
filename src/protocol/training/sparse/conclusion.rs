//! What follows from a decided round, once it is judged: the plan of the round after next, rollbacks, the run's end, and credits.

use super::agreed::{Agreed, conclusion};
use super::decided::Decided;
use crate::base::id::Origin;
use crate::protocol::agreed::height::{Conclusion, HeightOutcome, MethodOutcome};
use crate::protocol::released::habit::Habit;
use crate::protocol::run_state::loss::Watched;
use crate::run::attendance::Attendance;
use crate::run::credit::Credit;
use crate::run::guard;
use crate::run::manifest::Manifest;
use crate::sparse::gram::Products;
use crate::sparse::outcome::SparseOutcome;
use crate::sparse::progress::STRETCH_MAX;
use crate::sparse::update::SENDERS_MAX;

/// The judge of a protocol. A run gets its own when it is opened.
pub(in crate::protocol) trait Judge: Sync {
    /// What the records of a round are worth, given their products.
    fn tally(&self, round: &Decided<'_>, products: &Products) -> Tally;

    /// The bytes that stand for a round in the chain digest.
    fn chain_bytes(&self, manifest: &Manifest, outcome: &HeightOutcome) -> Vec<u8>;
}

/// What has counted in a round.
pub(in crate::protocol) struct Tally {
    /// Its plan of the round after next is still to be made.
    pub(in crate::protocol) outcome: SparseOutcome,
    pub(in crate::protocol) left_out: Vec<Origin>,
    /// The members whose times and losses count, and how many of them may lie.
    pub(in crate::protocol) heard: Vec<Origin>,
    pub(in crate::protocol) faulty: usize,
    /// The steps that each member has taken, by origin.
    pub(in crate::protocol) taken: Vec<u16>,
    /// The time of a step at the slowest member that a round needs, in seconds. Zero if rounds need not last so long.
    pub(in crate::protocol) needed_step_s: f32,
    pub(in crate::protocol) attendance: Option<Attendance>,
    /// See [`HeightOutcome::habits`].
    pub(in crate::protocol) habits: Vec<Habit>,
    /// Whether the round does not count.
    pub(in crate::protocol) is_void: bool,
    /// Whether a void round ends the run.
    pub(in crate::protocol) is_ending: bool,
}

impl Decided<'_> {
    /// What the round means for later ones.
    pub(in crate::protocol) fn conclude(
        &self,
        judge: &dyn Judge,
        products: &Products,
    ) -> Conclusion {
        let Agreed { manifest, sparse, mut planner, state } = self.agreed;
        let (height, planned) = (self.settings.height, self.settings.sparse().plan);
        let tally = judge.tally(self, products);
        let credits = self.credits(&tally);
        let Tally { outcome: mut own, heard, faulty, mut attendance, is_void, .. } = tally;
        let heard = heard.into_iter().filter_map(|origin| self.commitment(origin));
        let timings = Vec::from_iter(heard.clone().filter(|_| !is_void).map(|sent| sent.timing));
        let reports = Vec::from_iter(heard.map(|sent| sent.report));
        let mut before = self.agreed.plan(height + 1);
        if let Some(attendance) = attendance.as_ref().filter(|_| manifest.has_progress()) {
            let frozen = self.look_ahead(&mut own, &state.duty(manifest, attendance));
            before.fragment.frozen = before.fragment.frozen.min(frozen);
            planner.outlook = own.outlook;
        }
        let mut added = 0;
        if let Some(attendance) = &mut attendance {
            before.first_step = own.plan.first_step + u64::from(own.plan.steps);
            let counted = before.first_step - self.agreed.steps_done();
            let least = if sparse.overlap { 1 } else { sparse.local_steps.into() };
            added = u64::from(counted < least) + u64::from(is_void);
            attendance.added_heights += added;
        }
        if sparse.overlap {
            // Members take more steps than planned, or fewer. So the run ends only after all steps have counted.
            let left = (sparse.steps - before.first_step).saturating_sub(1);
            before.steps = left.min(before.steps.into()) as u16;
        }
        let senders =
            self.origins().filter_map(|origin| self.commitment(origin)).count().min(SENDERS_MAX);
        let timing = before.timing.next(&timings, faulty);
        if tally.needed_step_s > 0.0 && timing.step_s > 0.0 {
            planner.stretch = (tally.needed_step_s / timing.step_s).min(STRETCH_MAX as f32) as u16;
        }
        let next = planner.next(&before, timing, senders);
        let learning_rate = state.learning_rate(manifest, 0);
        let Watched { stopping, guard, learning_rate_max, .. } = state.watch_loss(
            manifest,
            state.heights_max(manifest) + added,
            state.agreed_report(manifest, &reports, faulty),
            (planned.duration(sparse, next.timing), next.duration(sparse, next.timing)),
            guard::least_step(learning_rate, false),
        );
        let stopping = if is_void { state.stopping(manifest).postponed(height) } else { stopping };
        let rounds_left = match is_void && tally.is_ending {
            true => 0,
            false => (sparse.steps - next.first_step).div_ceil(next.steps.max(1).into()),
        };
        let stopping = stopping.at_most(height + 2 + rounds_left);
        let rounds = stopping.heights().saturating_sub(height + 2);
        own.next = planner.ending(next, rounds, stopping.is_flat());
        let outcome = HeightOutcome {
            height,
            present: self.origins().map(|origin| self.commitment(origin).is_some()).collect(),
            learning_rate_next: learning_rate.min(learning_rate_max),
            stopping: Some(stopping),
            guard,
            credits,
            habits: tally.habits,
            distrusted: tally.left_out,
            attendance,
            method: MethodOutcome::Sparse(own),
        };
        let verdict = judge.chain_bytes(manifest, &outcome);
        conclusion(manifest, outcome, verdict)
    }

    /// The members' credits after this round. One that was not drawn to send keeps its steps in its residual, so these count.
    fn credits(&self, Tally { outcome, left_out, taken, is_void, .. }: &Tally) -> Vec<Credit> {
        let Agreed { manifest, state, .. } = self.agreed;
        let (mut credits, round) = (state.credits(manifest), self.settings.sparse());
        for (origin, credit) in (0..).map(Origin).zip(&mut credits).filter(|_| !is_void) {
            let steps = self.commitment(origin).map_or(0, |own| own.steps);
            let has_counted = match round.senders.contains(&origin) {
                true => outcome.counted.iter().any(|(by, _, own)| *by == origin && own.counts()),
                false => !left_out.contains(&origin),
            };
            if steps > 0 && (has_counted || left_out.contains(&origin)) {
                credit.note(taken[origin.index()], has_counted);
            }
        }
        credits
    }
}
