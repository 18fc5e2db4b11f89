//! When a member calls its black box. It waits a moment for the others' records, so that narrow probes begin at the newest point.
//!
//! A round closes with half of its records, and the rest follow a moment later. Wide probes do not mind. Narrow ones are only a
//! step or two wide, so a slope that was measured one step too early is largely wrong. A member therefore waits for the rest of the
//! last round, but only for a part of its own round, and only for members that were on time before.

use crate::base::id::Origin;
use crate::base::time::Time;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::neighbors::Neighbors;
use crate::protocol::run::Run;
use crate::protocol::training::projected::estimator::pacer::{Pacer, Turn};
use crate::protocol::training::projected::estimator::subspace::pacing::Pieces;
use crate::subspace::job::Assignment;
use crate::subspace::projected_gradient::Gradient;

/// A member waits at most this part of the time that it needs for a round.
const WAIT_PART: f64 = 1.0 / 3.0;

/// With very quick calls, it may wait this number of seconds. A decision takes about as long anyway.
const WAIT_MIN_S: f64 = 0.03;

/// The wait before a round.
#[derive(Clone, Copy, Debug)]
struct Wait {
    round: u64,
    /// When it ends. `None` once it has.
    until: Option<Time>,
}

pub(in crate::protocol) struct BlackBoxPacer {
    pieces: Pieces,
    wait: Option<Wait>,
}

impl BlackBoxPacer {
    /// The pairs keep all workers busy, and each worker gets two calls at a time.
    pub(crate) fn new(run: &Run) -> BlackBoxPacer {
        let workers = run.config.workers.max(1);
        let pairs = run.rules.manifest.probes().next_multiple_of(workers.div_ceil(2));
        BlackBoxPacer { pieces: Pieces::new(run, pairs, workers.next_multiple_of(2)), wait: None }
    }
}

impl Pacer for BlackBoxPacer {
    fn usual_len(&self, _: &Run, settings: &HeightSettings) -> usize {
        self.pieces.usual_len(settings)
    }

    fn slots_to_fill(&self, Turn { held, settings, me, place, .. }: Turn<'_>) -> usize {
        if held.run.config.gradient == Gradient::Backprop {
            return settings.projected().assignment_len;
        }
        let least = if settings.has_twin(place.round, me) { 2 } else { 0 };
        self.pieces.usual_len(settings).max(least)
    }

    fn next_piece(&mut self, turn: Turn<'_>, left: usize, _: bool) -> Result<usize, Time> {
        Ok(self.pieces.next(turn.held.run, left))
    }

    fn note_piece(
        &mut self,
        run: &Run,
        _: &Assignment,
        _: bool,
        began: Time,
        now: Time,
    ) -> Option<Time> {
        self.pieces.note(run, began, now)
    }

    fn round_s(&self, run: &Run) -> Option<f64> {
        self.pieces.round_s(run)
    }

    fn paced_round_s(&self, run: &Run) -> f64 {
        self.pieces.paced_round_s(run)
    }

    fn awaits_others(
        &mut self,
        turn: Turn<'_>,
        neighbors: &Neighbors,
        is_narrow: &dyn Fn() -> bool,
    ) -> bool {
        let Turn { held, place, now, .. } = turn;
        let until = match self.wait {
            Some(wait) if wait.round == place.round => wait.until,
            _ => {
                let limit_s = (WAIT_PART * self.round_s(held.run).unwrap_or(0.0)).max(WAIT_MIN_S);
                (neighbors.round_trip_s() / 2.0 < limit_s)
                    .then(|| now + Time::from_secs_f64(limit_s))
            }
        };
        let is_waiting =
            until.is_some_and(|until| now < until) && is_narrow() && lacks_a_punctual_member(turn);
        self.wait = Some(Wait { round: place.round, until: if is_waiting { until } else { None } });
        is_waiting
    }

    fn deadline(&self) -> Option<Time> {
        self.wait?.until
    }

    fn expire(&mut self, now: Time) {
        if let Some(wait) = &mut self.wait {
            wait.until.take_if(|until| *until <= now);
        }
    }
}

/// Whether another member has records two rounds before this node's, but none since.
fn lacks_a_punctual_member(Turn { held, settings, me, place, .. }: Turn<'_>) -> bool {
    let round = place.round;
    let has_sent = |member: Origin, round: u64| {
        held.round(round).is_some_and(|round| !round.records.part(round.within, member).is_empty())
    };
    let is_missing = |member: &Origin| {
        *member != me
            && has_sent(*member, round - 2)
            && !has_sent(*member, round - 1)
            && !has_sent(*member, round)
    };
    round >= 2 && settings.active.iter().any(is_missing)
}
