//! How far a judged round moves the run on.
//!
//! A script has a schedule of its own, so the run must not end while all scripts that count are far from theirs. The run's step follows
//! the fastest members that cannot all be liars. If only slow ones are left, they first make up for their *lag*.

use super::decided::Decided;
use crate::aggregation::quorum::{Duty, References};
use crate::base::id::Origin;
use crate::run::attendance::Attendance;
use crate::sparse::fragment::SLICES;
use crate::sparse::judge::{Verdict, nth_largest};
use crate::sparse::outcome::SparseOutcome;
use crate::sparse::own_loop::BEHIND;
use crate::sparse::progress::Progress;

/// The steps of a decided round.
pub(super) struct Stepping<'a> {
    pub(super) round: &'a Decided<'a>,
    pub(super) duty: &'a Duty,
}

impl Stepping<'_> {
    /// Notes the run's step, and each member's steps and statement.
    pub(super) fn move_on(
        &self,
        verdict: &Verdict,
        attendance: &mut Attendance,
        outcome: &mut SparseOutcome,
    ) {
        let round = self.round;
        let has_steps = round.agreed.has_steps(round.settings);
        for origin in self.duty.members.iter().filter(|_| has_steps) {
            let spent = &mut attendance.members[origin.index()].steps;
            *spent = spent.saturating_add(self.spent(*origin).into());
        }
        if let Some(references) = &verdict.references {
            self.count(verdict, references, attendance, outcome);
        }
        let is_repeated = has_steps && outcome.plan.steps == 0 && round.agreed.sparse.overlap;
        for (origin, own) in round.origins().zip(&mut outcome.members) {
            own.progress = match (self.stated(origin), own.progress) {
                (Some(now), Some(before)) if is_repeated && before.phase == now.phase => {
                    Some(repeated(now, before))
                }
                (now, before) => now.or(before),
            };
        }
    }

    /// The steps that a member has taken for this round. A short script claims more than that, and one that has ended claims one.
    pub(super) fn taken(&self, origin: Origin) -> u16 {
        let taken = self.stated(origin).filter(|now| now.done > 0).map(|now| {
            let before = self.round.agreed.member(origin).progress;
            let before =
                before.filter(|before| before.phase == now.phase && before.done <= now.done);
            now.done - before.map_or(0, |before| before.done)
        });
        u32::from(self.round.claimed(origin)).min(taken.unwrap_or(u32::MAX)) as u16
    }

    /// The time of a step at the slowest member that a round needs, in seconds: the first reference, or the last of `2f + 1`.
    pub(super) fn needed_step_s(&self, verdict: &Verdict) -> f32 {
        let references = verdict.references.as_ref().filter(|_| self.round.agreed.sparse.overlap);
        let Some(References { origins, faulty, .. }) = references else { return 0.0 };
        let mut times = Vec::from_iter(origins.iter().map(|origin| self.step_s(*origin)));
        let first = times[0];
        times.sort_by(f32::total_cmp);
        match faulty {
            // Two of three stand in for the first.
            0 => times.get(1).map_or(first, |second| first.min(*second)),
            _ => times[2 * faulty],
        }
    }

    fn step_s(&self, origin: Origin) -> f32 {
        self.round.commitment(origin).map_or(0.0, |own| own.timing.step_s)
    }

    fn stated(&self, origin: Origin) -> Option<Progress> {
        self.round.commitment(origin)?.progress
    }

    /// The steps that a member has spent. One that was in the last round, and is missing now, has been too late with them.
    fn spent(&self, origin: Origin) -> u16 {
        let (round, planned) = (self.round, self.round.settings.sparse().plan.steps);
        let is_late = round.commitment(origin).is_none() && round.agreed.state.was_present(origin);
        if is_late { planned } else { round.claimed(origin).min(planned) }
    }

    /// Counts the steps of a round that is not void. With overlap, members take steps as time passes. So all of them count, and scripts can
    /// be ahead of the run.
    fn count(
        &self,
        verdict: &Verdict,
        references: &References,
        attendance: &Attendance,
        outcome: &mut SparseOutcome,
    ) {
        let (round, agreed) = (self.round, self.round.agreed);
        let (overlaps, has_scripts) = (agreed.sparse.overlap, agreed.manifest.has_scripts());
        let planned = round.settings.sparse().plan.steps;
        // A member with few rows of its own takes few steps on purpose.
        let whole = if agreed.planner.has_own_files { planned } else { verdict.steps.min(planned) };
        let steps = |origin: Origin| match overlaps {
            // Steps that are left out give no lead.
            true if has_scripts && attendance.members[origin.index()].is_left_out() => 0,
            true => self.taken(origin),
            false => round.claimed(origin).min(planned),
        };
        let leaders = self.leaders(verdict, references);
        let gained = leaders.iter().map(|own| f64::from(steps(*own)) - f64::from(round.lag(*own)));
        let gained = nth_largest(gained, references.faulty) as u16;
        let counted = match (overlaps, has_scripts) {
            _ if leaders.is_empty() => whole,
            _ if leaders.iter().all(|origin| self.only_sends(*origin)) => 0,
            (true, true) => gained.min(verdict.steps),
            (true, false) => gained,
            (false, true) => gained.min(whole),
            (false, false) => whole,
        };
        let left = if overlaps { agreed.sparse.steps - agreed.steps_done() } else { u64::MAX };
        let counted = left.min(counted.into());
        for (origin, own) in round.origins().zip(&mut outcome.members).filter(|_| has_scripts) {
            let lag = round.lag(origin).saturating_add(counted as i32 - i32::from(steps(origin)));
            if overlaps || steps(origin) > 0 {
                own.lag = if overlaps { lag } else { lag.max(0) };
            }
        }
        outcome.plan.steps = whole;
        outcome.plan.first_step = (agreed.steps_done() + counted).saturating_sub(whole.into());
    }

    /// Whether a member's script had ended its loop before this round. Its record has only its residual.
    fn only_sends(&self, origin: Origin) -> bool {
        let statements = [self.round.agreed.member(origin).progress, self.stated(origin)];
        statements.iter().all(|own| own.is_some_and(|own| own.has_arrived()))
    }

    /// The members whose steps move the run on. A script that has ended during a standstill still sends its residual, and reports no time
    /// for a step. The run must not end with that, while others are in the middle of their schedules.
    fn leaders(&self, verdict: &Verdict, references: &References) -> Vec<Origin> {
        let fitting = verdict.members.iter().filter(|own| own.finding.is_none());
        let all = match self.duty.faulty() {
            0 => fitting.map(|own| own.origin).collect(),
            _ => references.origins.clone(),
        };
        let training = Vec::from_iter(all.iter().copied().filter(|own| self.step_s(*own) > 0.0));
        let are_enough = self.round.agreed.sparse.overlap && training.len() > references.faulty;
        if are_enough { training } else { all }
    }
}

impl Decided<'_> {
    /// The steps by which a member was behind the run before this round. A newcomer begins at its first step, however far the run is.
    fn lag(&self, origin: Origin) -> i32 {
        let agreed = self.agreed;
        match agreed.member(origin).lag {
            0 if agreed.is_exact() && agreed.state.attendance_of(origin).steps == 0 => {
                agreed.steps_done().min(i32::MAX as u64) as i32
            }
            lag => lag,
        }
    }

    /// Whether a member's script is so far behind the run, or ahead of it, that it trains another model.
    pub(super) fn is_off_schedule(&self, origin: Origin) -> bool {
        self.schedule_lag(origin).abs() > self.usual_lag_max()
    }

    /// Whether it is that far ahead.
    pub(super) fn leads(&self, origin: Origin) -> bool {
        -self.schedule_lag(origin) > self.usual_lag_max()
    }

    fn usual_lag_max(&self) -> f64 {
        (1.0 - BEHIND) * self.agreed.steps_done() as f64 + f64::from(SLICES)
    }

    /// The steps by which the schedule of a member's script is behind the run.
    fn schedule_lag(&self, origin: Origin) -> f64 {
        let step = self.agreed.steps_done() as f64;
        // A script that begins anew has its old steps in its lag.
        let stated =
            self.agreed.member(origin).progress.filter(|own| own.phase == 0 && own.done > 0);
        stated.map_or(self.lag(origin).into(), |progress| step - f64::from(progress.done))
    }
}

/// A script's statement in a void round. The steps since the one `before` are claimed again.
fn repeated(now: Progress, before: Progress) -> Progress {
    let again = now.done.saturating_sub(before.done);
    let left = now.left.map(|left| if left > 0 { left.saturating_add(again) } else { 0 });
    Progress { done: now.done - again, left, ..now }
}
