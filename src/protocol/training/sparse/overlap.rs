//! How far a member trains ahead of the run, with overlap.
//!
//! It takes steps while its record travels, up to the plan's limit. The run's step is that of its fastest reliable script. A script that
//! is further ahead takes only the plan's steps, so its schedule does not end long before the others'. If the run stands still, a script
//! trains on up to its last step. One record holds only a part of what it has learned then. So it claims these steps over many rounds, and
//! the run does not end before its residual has reached the others.

use super::agreed::Agreed;
use crate::base::id::Origin;
use crate::base::time::Time;
use crate::sparse::job::{Job, Trained};
use crate::sparse::own_loop::BEHIND;
use crate::sparse::plan::Plan;

/// The run stands still if a round takes this multiple of its planned time, and at least this number of seconds.
const STANDSTILL_ROUNDS: f64 = 3.0;
const STANDSTILL_S: f64 = 2.0;

/// The same limit while no times are known, in seconds.
const FIRST_STANDSTILL_S: f64 = 30.0;

/// A script counts as having taken at least this part of the run's steps. Shorter records would look like an accident.
const TAKEN_MIN: f64 = 0.1;

/// A member's steps that the run does not know of yet.
#[derive(Default)]
pub(super) struct Overlap {
    /// A script's steps that have not counted yet, and how many of them its last commitment claims.
    uncounted: u64,
    claimed: u16,
    /// Whether its last cut had no new steps, because it has none left.
    pub(super) only_sends: bool,
    /// Whether a round near the run's end has been void since. Then it stops sending, and the next void round ends the run.
    is_done: bool,
    /// When the run stands still, and how many steps the script may then take after its last cut.
    standstill: Option<(Time, u16)>,
    /// When the last cut was reported.
    cut_at: Option<Time>,
}

impl Overlap {
    /// The steps that a member may take from its last cut to the end of the run. `None` if it has nothing more to send.
    pub(super) fn steps_left(&self, agreed: Agreed<'_>, me: Origin) -> Option<u64> {
        let left = agreed.sparse.steps - agreed.steps_done();
        let left = left.saturating_add_signed(agreed.habit(me).lag.into());
        (left > 0 && !self.is_done).then(|| left.saturating_sub(self.uncounted))
    }

    /// The steps that a member may take while its record travels, if it has at least `steps` in a round.
    pub(super) fn ahead(agreed: Agreed<'_>, me: Origin, plan: &Plan, steps: u16) -> u16 {
        let lead = u16::try_from(agreed.habit(me).lag.min(0).unsigned_abs()).unwrap_or(u16::MAX);
        plan.ahead.saturating_sub(lead).max(steps.min(plan.ahead))
    }

    /// The factor by which a script that is behind shortens its records further. Its momentum is that of much older models, because the
    /// run does not wait for its steps. That takes a majority that is on schedule, or members would shorten each other without end.
    pub(super) fn lag_factor(agreed: Agreed<'_>, me: Origin) -> f32 {
        let (state, step) = (agreed.state, agreed.steps_done().max(1) as f64);
        let part = |origin: Origin| {
            let habit = agreed.habit(origin);
            habit
                .progress
                .filter(|own| own.done > 0)
                .map_or(step - f64::from(habit.lag), |own| own.done.into())
                / step
        };
        let counts = |origin: &Origin| {
            *origin != me && agreed.was_seen(*origin) && !state.standing(*origin).is_left_out()
        };
        let others = Vec::from_iter(state.roster().ids().map(|(origin, _)| origin).filter(counts));
        let punctual = others.iter().filter(|origin| part(**origin) >= BEHIND).count();
        let are_enough = 2 * punctual > others.len() + usize::from(others.len() > 1);
        match agreed.sparse.overlap && are_enough {
            true => part(me).clamp(TAKEN_MIN, 1.0).powf(agreed.sparse.fit.behind_power) as f32,
            false => 1.0,
        }
    }

    /// Notes the cut of a job. Returns the steps that the member claims, and the seconds since its last cut.
    pub(super) fn cut(
        &mut self,
        agreed: Agreed<'_>,
        job: &Job,
        trained: &Trained,
        now: Time,
    ) -> (u16, f64) {
        let since_s = now.since(self.cut_at.replace(now).unwrap_or(now)).as_secs_f64();
        let steps = trained.steps;
        // A script that has ended claims nothing.
        if !agreed.manifest.has_scripts() || (steps == 0 && trained.record.is_none()) {
            return (steps, since_s);
        }
        (self.uncounted, self.only_sends) = (self.uncounted + u64::from(steps), steps == 0);
        self.claimed = self.uncounted.min(job.plan.claim_max(&agreed.sparse.fit).into()) as u16;
        let timing = job.plan.timing;
        let round_s =
            f64::from(job.plan.duration(agreed.sparse, timing)) * f64::from(timing.step_s);
        let wait_s = match timing.latency_s > 0.0 {
            true => STANDSTILL_S.max(STANDSTILL_ROUNDS * round_s),
            false => FIRST_STANDSTILL_S,
        };
        let most = Job { ahead: u16::MAX, ..job.clone() }.steps_ahead(steps);
        self.standstill = (most > 0).then_some((now + Time::from_secs_f64(wait_s), most));
        (self.claimed, since_s)
    }

    /// Notes that the last claim is in the last certified round.
    pub(super) fn settle(&mut self, agreed: Agreed<'_>) {
        let has_counted = agreed.state.last_plan().is_some_and(|plan| plan.steps > 0);
        self.uncounted -= u64::from(std::mem::take(&mut self.claimed)) * u64::from(has_counted);
        self.is_done |= self.only_sends && !has_counted && agreed.is_near_end(0);
    }

    /// The script's steps that no commitment claims yet.
    pub(super) fn backlog(&self) -> u64 {
        self.uncounted - u64::from(self.claimed)
    }

    /// Notes that the member has its next job.
    pub(super) fn go_on(&mut self) {
        (self.standstill, self.claimed) = (None, 0);
    }

    /// When the run stands still, unless the member gets its next job.
    pub(super) fn due(&self) -> Option<Time> {
        self.standstill.map(|(due, _)| due)
    }

    /// The steps that the script may take, if the run stands still since now.
    pub(super) fn train_on(&mut self, now: Time) -> Option<u16> {
        self.standstill.take_if(|(due, _)| *due <= now).map(|(_, steps)| steps)
    }
}
