//! Training: what this node measures, and what closed rounds add to the model.
//!
//! `worker` chooses the next assignment, and `own` signs its records. `closing` says when a round ends, and `rounds` turns its
//! records into coefficients. `completing` says when this node is done with a height. `audits` repeats the assignments of others.
//! `ending` has this node's part in an early end.

mod audits;
mod closing;
mod completing;
mod ending;
mod own;
mod rounds;
mod worker;

use std::collections::BTreeMap;

use super::deciding::Deciding;
use super::run::Run;
use super::{Output, Stats, Tempo};
use crate::base::clock::PoissonClock;
use crate::base::id::Round;
use crate::base::time::Time;
use closing::Closing;
use ending::Stopwatch;
use own::OwnHeight;
use rounds::Rounds;
use worker::Worker;

/// This node's work, and the rounds in which it takes part.
pub struct Training {
    rounds: Rounds,
    closing: Closing,
    worker: Worker,
    stopwatch: Stopwatch,
    /// This node's part in the open heights.
    own: BTreeMap<u64, OwnHeight>,
    stats: Stats,
}

impl Training {
    pub(super) fn new(run: &Run) -> Training {
        Training {
            rounds: Rounds::default(),
            closing: Closing::default(),
            worker: Worker::new(PoissonClock::new(&run.config.clock_seed, 0)),
            stopwatch: Stopwatch::default(),
            own: BTreeMap::new(),
            stats: Stats::default(),
        }
    }

    pub(super) fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Notes that the run has started.
    pub(super) fn start(&mut self, now: Time) {
        self.closing.since = now;
    }

    /// How fast the run goes on at this node.
    pub(super) fn tempo(&self, run: &Run, deciding: &Deciding) -> Tempo {
        // The run does not wait for a slow node, so its edges keep the pace of the run.
        let round_s = self.own_round_s(run).unwrap_or(0.03);
        let round_s = self.closing.pace_s.map_or(round_s, |pace_s| pace_s.min(round_s));
        let is_waiting = !deciding.is_started()
            || self.worker.round >= deciding.state().rounds(&run.rules.manifest);
        Tempo { round_s, is_waiting }
    }

    /// When time alone gives this part something to do.
    pub(super) fn deadline(
        &self,
        run: &Run,
        deciding: &Deciding,
        is_started: bool,
    ) -> Option<Time> {
        let patience = self.patience_due(run, deciding).filter(|_| is_started);
        patience.into_iter().chain(self.closing.grace_due).chain(self.worker.due).min()
    }

    /// Ends the rounds of a height whose records are decided, and applies them.
    pub(super) fn end_height(
        &mut self,
        run: &Run,
        deciding: &Deciding,
        has_equivocators: bool,
        now: Time,
        out: &mut Vec<Output>,
    ) {
        let height = deciding.certified();
        let rounds = run.rules.rounds_of(height);
        if has_equivocators {
            // Their records of later rounds do not count either.
            self.rounds.dirty.extend(rounds.end..self.rounds.closed.max(rounds.end));
        }
        if self.rounds.closed == run.rules.first_round(deciding.open().end) {
            // No member could begin the next round before this decision.
            self.closing.since = now;
        }
        while self.rounds.closed < rounds.end {
            self.close(run, self.rounds.closed, now);
        }
        self.rounds.dirty.extend(rounds);
        self.settle(run, deciding, out);
    }

    /// Forgets what neither later rounds nor audits need.
    pub(super) fn forget(&mut self, run: &Run, deciding: &Deciding) {
        self.closing.impatient = 0;
        let oldest = deciding.oldest();
        self.own = self.own.split_off(&oldest);
        self.rounds.forget(&run.rules, oldest);
    }

    /// Measures nothing more.
    pub(super) fn stop(&mut self) {
        self.worker.is_on = false;
    }

    /// Whether this node has nothing to do, although it wants to measure.
    pub(super) fn is_idle(&self, run: &Run, deciding: &Deciding) -> bool {
        self.worker.task.is_none()
            && self.worker.due.is_none()
            && self.worker.is_on
            && self.worker.round < deciding.state().rounds(&run.rules.manifest)
    }

    /// The first round that is not closed.
    pub fn round(&self) -> Round {
        Round(self.rounds.closed)
    }

    /// What this node waits for, if it cannot measure.
    pub fn stalled(&self) -> Option<&str> {
        self.worker.stalled.as_deref()
    }
}
