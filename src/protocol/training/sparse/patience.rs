//! How long a script waits for the run. Joining must not cost time, so it waits a small part of its training time in all, and then trains on.

use super::agreed::Agreed;
use crate::base::time::Time;
use crate::sparse::job::{Delay, Job};
use crate::sparse::settings::ENDLESS_STEPS;

/// The part of its time that a script waits for rounds, and that part together with the wait for the last model.
const WAITING_MAX: f64 = 0.02;
const WAITING_MAX_AT_END: f64 = 0.05;

/// A script that trains for less than this number of seconds waits as long as it takes. It could end within a hiccup of another member.
const HURRIED_FROM_S: f64 = 30.0;

/// The run stands still if a round takes this multiple of its planned time, and at least this number of seconds.
const STANDSTILL_ROUNDS: f64 = 3.0;
const STANDSTILL_S: f64 = 2.0;

/// The same limit while no times are known, in seconds.
const FIRST_STANDSTILL_S: f64 = 30.0;

/// A script's times, and when it is told that its next job is late.
#[derive(Default)]
pub(super) struct Patience {
    /// How long its steps have taken, and how long it has waited, in seconds.
    stepped_s: f64,
    waited_s: f64,
    /// How long all steps of its loop take, if that is known.
    pub(super) length_s: f64,
    /// Whether it waits only briefly.
    pub(super) is_hurried: bool,
    /// The most steps that it may take after its last cut.
    steps: u16,
    delays: Vec<(Time, Delay)>,
    /// When it stops waiting for the last model, once it has ended its loop.
    end_due: Option<Time>,
}

impl Patience {
    /// Notes a cut after `steps` steps, and the seconds of these and of waiting.
    pub(super) fn note_cut(&mut self, job: &Job, steps: u16, [stepped_s, waited_s]: [f64; 2]) {
        (self.stepped_s, self.waited_s) = (self.stepped_s + stepped_s, self.waited_s + waited_s);
        self.steps = Job { ahead: u16::MAX, ..job.clone() }.steps_ahead(steps);
    }

    /// Starts the wait for the next job. Unless the script `may_hurry`, only a standstill ends it.
    pub(super) fn begin(
        &mut self,
        agreed: Agreed<'_>,
        job: &Job,
        may_hurry: bool,
        has_arrived: bool,
        now: Time,
    ) {
        let (plan, all_s) = (job.plan, self.length_s.max(self.stepped_s));
        let step_s = f64::from(plan.timing.step_s);
        let round_s = f64::from(plan.duration(agreed.sparse, plan.timing)) * step_s;
        let after = |seconds: f64| now + Time::from_secs_f64(seconds.max(0.0));
        let standstill = after(match plan.timing.latency_s > 0.0 {
            true => STANDSTILL_S.max(STANDSTILL_ROUNDS * round_s),
            false => FIRST_STANDSTILL_S,
        });
        let is_hurried = may_hurry && all_s >= HURRIED_FROM_S;
        self.is_hurried = is_hurried;
        // With a fixed number of steps, the run ends for all at once. So a script that leads must not run away.
        let is_endless = agreed.sparse.steps == ENDLESS_STEPS;
        // On slow links, the plan lets members wait, because steps without an exchange would teach less.
        let exchange_s = f64::from(plan.timing.exchange_s(plan.record_len(agreed.sparse)));
        let is_planned =
            exchange_s > (f64::from(plan.ahead) + WAITING_MAX * f64::from(plan.steps)) * step_s;
        let short =
            (is_hurried && !is_planned && (is_endless || job.backlog.lead <= plan.ahead.into()))
                .then(|| after(WAITING_MAX * all_s - self.waited_s));
        let planned_s = if is_planned { STANDSTILL_ROUNDS * round_s } else { 0.0 };
        let too_long = (is_hurried && is_endless).then(|| {
            after(
                (WAITING_MAX_AT_END * all_s - self.waited_s)
                    .max(WAITING_MAX * all_s)
                    .max(planned_s),
            )
        });
        self.end_due = self.end_due.or(too_long).filter(|_| has_arrived);
        let delays = [
            (short, Delay::Short),
            (Some(standstill), Delay::Standstill),
            (self.end_due.or(too_long), Delay::TooLong),
        ];
        let delays = delays.into_iter().filter_map(|(due, delay)| Some((due?, delay)));
        self.delays = delays.filter(|_| self.steps > 0).collect();
    }

    /// Notes that the script has its next job.
    pub(super) fn end(&mut self) {
        self.delays.clear();
    }

    /// When the script is told next, unless it gets its job.
    pub(super) fn due(&self) -> Option<Time> {
        self.delays.iter().map(|(due, _)| *due).min()
    }

    /// The delays that have begun by now, each with the steps that the script may take.
    pub(super) fn delays(&mut self, now: Time) -> impl Iterator<Item = (Delay, u16)> {
        let steps = self.steps;
        self.delays
            .extract_if(.., move |(due, _)| *due <= now)
            .map(move |(_, delay)| (delay, steps))
    }
}
