//! A short wait for the others' records, so that narrow probes begin at the newest point.
//!
//! A round closes with half of its records, and the rest follow a moment later. Wide probes do not mind. Narrow ones are only a
//! step or two wide, so a slope that was measured one step too early is largely wrong. A member therefore waits for the rest of the
//! last round, but only for a part of its own round, and only for members that were on time before.

use super::ProjectedTraining;
use crate::base::id::Origin;
use crate::base::time::Time;
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;

/// A member waits at most this part of the time that it needs for a round.
const WAIT_PART: f64 = 1.0 / 3.0;

/// With very quick calls, it may wait this number of seconds. A decision takes about as long anyway.
const WAIT_MIN_S: f64 = 0.03;

/// The wait before a round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wait {
    round: u64,
    /// When it ends. `None` once it has.
    pub(super) until: Option<Time>,
}

impl ProjectedTraining {
    /// Whether the run's probes adapt, and the function's noise lets them be narrow.
    pub(super) fn has_narrow_probes(&self, run: &Run, deciding: &Deciding) -> bool {
        let searches = self.rounds.searches.as_ref();
        let search = searches.and_then(|all| all.after(run, deciding, self.rounds.closed));
        search.is_some_and(|search| search.is_noise_low())
    }

    /// Whether this node should wait before it begins its next round.
    pub(super) fn awaits_last_round(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        round_trip_s: f64,
        now: Time,
    ) -> bool {
        let round = self.worker.round;
        let until = match self.worker.wait {
            Some(wait) if wait.round == round => wait.until,
            _ => {
                let limit_s = (WAIT_PART * self.own_round_s(run).unwrap_or(0.0)).max(WAIT_MIN_S);
                (round_trip_s / 2.0 < limit_s).then(|| now + Time::from_secs_f64(limit_s))
            }
        };
        let is_waiting = until.is_some_and(|until| now < until)
            && self.has_narrow_probes(run, deciding)
            && self.lacks_a_punctual_member(run, deciding, round);
        self.worker.wait = Some(Wait { round, until: if is_waiting { until } else { None } });
        is_waiting
    }

    /// Whether another member has records two rounds before this one, but none since.
    fn lacks_a_punctual_member(&self, run: &Run, deciding: &Deciding, round: u64) -> bool {
        let has_sent = |member: Origin, round: u64| {
            let records = self.records_of(run, deciding, round);
            records.is_some_and(|(records, within)| !records.part(within, member).is_empty())
        };
        let Some(settings) = deciding.settings(run.rules.height_of(round)) else { return false };
        let me = deciding.origin(&run.me);
        let is_missing = |member: &Origin| {
            Some(*member) != me
                && has_sent(*member, round - 2)
                && !has_sent(*member, round - 1)
                && !has_sent(*member, round)
        };
        round >= 2 && settings.active.iter().any(is_missing)
    }
}
