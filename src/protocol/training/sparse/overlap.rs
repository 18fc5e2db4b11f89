//! How far a member trains ahead of the run, with overlap.
//!
//! It takes steps while its record travels, up to the plan's limit. The run's step is that of its fastest reliable script. A script that
//! is further ahead takes only the plan's steps, as long as its [patience](super::patience) lasts. One record holds only a part of what it
//! has learned beyond that. So it claims these steps over many rounds, and the run does not end before its residual has reached the others.

use super::agreed::Agreed;
use crate::base::id::Origin;
use crate::base::time::Time;
use crate::sparse::fragment::{Fragment, SLICES};
use crate::sparse::job::{Backlog, Job, Trained};
use crate::sparse::own_loop::BEHIND;
use crate::sparse::plan::Plan;

/// A script counts as having taken at least this part of the run's steps. Shorter records would look like an accident.
const TAKEN_MIN: f64 = 0.1;

/// After a burst of steps, the others' updates are those of an older model for this number of passes over the model: one carries the
/// burst, one was computed meanwhile, and one has their old momentum.
const STALE_PASSES: u8 = 3;

/// A member's steps that the run does not know of yet.
#[derive(Default)]
pub(super) struct Overlap {
    /// A script's steps that have not counted yet, and how many of them its last commitment claims.
    uncounted: u64,
    claimed: u16,
    /// For each slice, the steps that no record has carried yet. And the fragment of the last record, with the steps that it carries.
    unsent: [u64; SLICES as usize],
    carried: (Fragment, u64),
    /// Whether its last cut had no new steps, because it has none left.
    pub(super) only_sends: bool,
    /// Whether a round near the run's end has been void since. Then it stops sending, and the next void round ends the run.
    is_done: bool,
    /// When the last cut was reported.
    cut_at: Option<Time>,
    /// Its last cut with far more steps than usual, as after a standstill.
    burst: Burst,
}

#[derive(Default)]
struct Burst {
    steps: u64,
    /// The rounds whose updates it still makes stale.
    rounds_left: u8,
}

/// Whether these are far more steps than a script takes between two cuts while the run goes on.
fn is_burst(steps: u64, plan: &Plan) -> bool {
    steps > 2 * u64::from(plan.ahead.max(plan.steps))
}

/// Whether all other scripts are far behind this one, so that their learning rates may be much higher.
fn leads_all(agreed: Agreed<'_>, me: Origin) -> bool {
    let done = |origin: Origin| agreed.member(origin).progress.map_or(0, |progress| progress.done);
    let members = agreed.state.roster().ids().map(|(origin, _)| origin);
    let mut others = members.filter(|origin| *origin != me);
    others.all(|other| f64::from(done(other)) < BEHIND * BEHIND * f64::from(done(me)))
}

impl Overlap {
    /// The steps that a member may take from its last cut to the end of the run. `None` if it has nothing more to send.
    pub(super) fn steps_left(&self, agreed: Agreed<'_>, me: Origin) -> Option<u64> {
        let left = agreed.sparse.steps - agreed.steps_done();
        let left = left.saturating_add_signed(agreed.member(me).lag.into());
        (left > 0 && !self.is_done).then(|| left.saturating_sub(self.uncounted))
    }

    /// The steps that a member may take while its record travels, if it has at least `steps` in a round.
    pub(super) fn ahead(agreed: Agreed<'_>, me: Origin, plan: &Plan, steps: u16) -> u16 {
        let lead = u16::try_from(agreed.member(me).lag.min(0).unsigned_abs()).unwrap_or(u16::MAX);
        plan.ahead.saturating_sub(lead).max(steps.min(plan.ahead))
    }

    /// The factor by which a script that is behind shortens its records further. Its momentum is that of much older models, because the
    /// run does not wait for its steps. If its records set the bounds, it must not shorten those of the others with its own.
    pub(super) fn lag_factor(agreed: Agreed<'_>, me: Origin) -> f32 {
        let (state, step) = (agreed.state, agreed.steps_done().max(1) as f64);
        let part = |origin: Origin| {
            let member = agreed.member(origin);
            member
                .progress
                .filter(|progress| progress.done > 0)
                .map_or(step - f64::from(member.lag), |progress| progress.done.into())
                / step
        };
        let counts = |origin: &Origin| {
            *origin != me && agreed.was_seen(*origin) && !state.attendance_of(*origin).is_left_out()
        };
        let others = Vec::from_iter(state.roster().ids().map(|(origin, _)| origin).filter(counts));
        let punctual = others.iter().filter(|origin| part(**origin) >= BEHIND).count();
        let (fit, has_allowance) = (&agreed.sparse.fit, agreed.is_exact());
        let duty = state.on_duty(agreed.manifest).unwrap_or_default();
        let sets_bounds = match others.len() {
            1 => has_allowance && duty.first() == Some(&me),
            count => 2 * punctual <= count + 1,
        };
        // Bounds against accidents have room for that. Those against liars have none.
        let has_room = has_allowance && agreed.manifest.faulty_of(duty.len()) == 0;
        let least = match (sets_bounds, has_room) {
            _ if punctual == 0 || !agreed.sparse.overlap => 1.0,
            (false, _) => 0.0,
            (true, true) => 1.0 / (fit.behind_norm * fit.accident_norm),
            (true, false) => 1.0,
        };
        part(me).clamp(TAKEN_MIN, 1.0).powf(fit.behind_power).max(least) as f32
    }

    /// The steps that the run lacks before a round. It has not followed a script that leads, so it will take little more than in the last round.
    /// The script may have taken `uncut` steps since its last cut.
    pub(super) fn backlog_before(
        &self,
        agreed: Agreed<'_>,
        me: Origin,
        plan: &Plan,
        uncut: u64,
    ) -> Backlog {
        let (lead, most) =
            (agreed.member(me).lag.min(0).unsigned_abs().into(), agreed.claim_max(plan));
        let ends = Vec::from_iter(
            agreed
                .state
                .recent()
                .take(2)
                .map(|own| own.sparse().plan)
                .map(|own| own.first_step + u64::from(own.steps)),
        );
        let advance =
            ends.first().zip(ends.last()).map_or(0, |(now, before)| now.saturating_sub(*before));
        // Sparse records need many rounds to carry what a burst of steps has taught.
        let burst_max = (most >> plan.group_log2).max(plan.claim_max(&agreed.sparse.fit));
        let taken_max = if lead > 0 {
            (2 * advance).clamp(plan.steps.into(), most.into()) as u16
        } else {
            burst_max
        };
        let [unsent, unsent_max] =
            [plan.fragment, Fragment::WHOLE].map(|fragment| self.unsent_in(fragment));
        let burst = if self.burst.rounds_left > 0 { self.burst.steps } else { 0 };
        let unseen = burst.max(uncut);
        let unseen = if is_burst(unseen, plan) && leads_all(agreed, me) { unseen } else { 0 };
        Backlog { steps: self.uncounted, unsent, unsent_max, lead, unseen, taken_max }
    }

    /// The steps that a script has taken since its last cut, if it has not paused.
    pub(super) fn uncut_steps(&self, step_s: Option<f64>, now: Time) -> u64 {
        let Some((cut_at, step_s)) = self.cut_at.zip(step_s) else { return 0 };
        (now.since(cut_at).as_secs_f64() / step_s).min(u16::MAX.into()) as u64
    }

    fn unsent_in(&self, fragment: Fragment) -> u64 {
        self.unsent[fragment.slices()].iter().copied().max().unwrap_or(0)
    }

    /// Returns the seconds since the last cut.
    pub(super) fn time_cut(&mut self, now: Time) -> f64 {
        now.since(self.cut_at.replace(now).unwrap_or(now)).as_secs_f64()
    }

    /// Returns the steps that a script claims with this result of a job.
    pub(super) fn claim(&mut self, agreed: Agreed<'_>, job: &Job, trained: &Trained) -> u16 {
        let steps = trained.steps;
        // A script that has ended claims nothing.
        if steps == 0 && trained.record.is_none() {
            return 0;
        }
        if steps > 0 || !job.resends {
            self.only_sends = steps == 0;
        }
        self.burst.rounds_left = self.burst.rounds_left.saturating_sub(1);
        if is_burst(steps.into(), &job.plan) {
            let rounds_left = STALE_PASSES * job.plan.fragment.count();
            self.burst = Burst { steps: steps.into(), rounds_left };
        }
        self.uncounted += u64::from(steps);
        self.unsent.iter_mut().for_each(|unsent| *unsent += u64::from(steps));
        let (Job { plan, backlog, .. }, most) = (job, u64::from(agreed.claim_max(&job.plan)));
        let (unsent, taken_max) =
            (self.unsent_in(plan.fragment), most.min(backlog.taken_max.into()));
        self.carried =
            (plan.fragment, if job.sends { unsent.min(backlog.carried_max(plan)) } else { 0 });
        self.claimed = self.uncounted.min(if backlog.lead > 0 { most } else { taken_max }) as u16;
        // A burst of steps is in the records of a whole pass, and a lead in all. The run's step and the credits count each step only once.
        let stands_for = (unsent / u64::from(plan.fragment.count()))
            .max(self.uncounted + backlog.lead)
            .min(taken_max);
        let is_exact = *backlog != Backlog::NONE;
        self.claimed.max(stands_for as u16 * u16::from(is_exact))
    }

    /// Notes that the last claim is in the last certified round.
    pub(super) fn settle(&mut self, agreed: Agreed<'_>) {
        let has_counted = agreed.state.last_plan().is_some_and(|plan| plan.steps > 0);
        self.uncounted -= u64::from(std::mem::take(&mut self.claimed)) * u64::from(has_counted);
        let (fragment, carried) = std::mem::take(&mut self.carried);
        for unsent in self.unsent[fragment.slices()].iter_mut().filter(|_| has_counted) {
            *unsent = unsent.saturating_sub(carried);
        }
        self.is_done |= self.only_sends && !has_counted && agreed.is_near_end(0);
    }

    /// Notes that the script's residual is dropped, with the steps that were still to be claimed.
    pub(super) fn drop_backlog(&mut self) {
        (self.uncounted, self.claimed, self.unsent) = Default::default();
    }

    /// The script's steps that no commitment claims yet.
    pub(super) fn backlog(&self) -> u64 {
        self.uncounted - u64::from(self.claimed)
    }

    /// Notes that the member has its next job.
    pub(super) fn go_on(&mut self) {
        self.claimed = 0;
    }
}
