//! When a node of SPSA probes: on its Poisson clock, and only while its records come in time.

use super::awaiting::{Awaiting, own_next_round};
use crate::base::clock::PoissonClock;
use crate::base::id::Origin;
use crate::base::time::Time;
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::deciding::Deciding;
use crate::protocol::method::Context;
use crate::protocol::neighbors::Neighbors;
use crate::protocol::run::Run;
use crate::protocol::training::projected::estimator::pacer::{
    HalfRound, Pacer, Place, RoundWait, Turn,
};
use crate::spsa::keeping_up::{KeepingUp, Lateness};
use crate::spsa::size::LinkTimes;
use crate::spsa::worker::Prober;
use crate::subspace::job::Assignment;

pub(in crate::protocol) struct SpsaPacer {
    prober: Prober,
    awaiting: Awaiting,
    keeping_up: KeepingUp,
}

impl SpsaPacer {
    pub(crate) fn new(run: &Run) -> SpsaPacer {
        let settings = run.rules.manifest.spsa.expect("the run has SPSA");
        // The clocks of the edges have the streams from 0 on.
        let clock = PoissonClock::new(&run.config.clock_seed, u64::MAX);
        SpsaPacer {
            prober: Prober::new(settings, run.config.clock, clock),
            awaiting: Awaiting::default(),
            keeping_up: KeepingUp::default(),
        }
    }

    /// Seconds that this node waits for its clock within a round, on average.
    fn clock_wait_s(&self, run: &Run) -> f64 {
        let rate = self.prober.record_s().and_then(|record_s| run.config.clock.rate(record_s));
        rate.map_or(0.0, |rate| 1.0 / rate)
    }
}

impl Pacer for SpsaPacer {
    fn usual_len(&self, _: &Run, settings: &HeightSettings) -> usize {
        settings.projected().assignment_len
    }

    fn next_piece(&mut self, turn: Turn<'_>, left: usize, abstains: bool) -> Result<usize, Time> {
        if abstains {
            return Ok(left);
        }
        let plan = turn.settings.projected().spsa().plan;
        let pace_s = turn.place.pace_s.unwrap_or(f64::INFINITY);
        self.prober.next_piece(plan, turn.place.position, pace_s, turn.now)
    }

    fn note_piece(
        &mut self,
        _: &Run,
        assignment: &Assignment,
        is_own: bool,
        began: Time,
        now: Time,
    ) -> Option<Time> {
        if is_own && let Some(rows) = assignment.spsa_rows {
            self.prober.note_piece(assignment.slots.len(), rows, now.since(began));
        }
        None
    }

    fn round_s(&self, _: &Run) -> Option<f64> {
        self.prober.record_s()
    }

    fn paced_round_s(&self, run: &Run) -> f64 {
        let own_s = || self.prober.record_s().unwrap_or(0.0) + self.clock_wait_s(run);
        self.awaiting.round_s.unwrap_or_else(own_s)
    }

    fn report(&self, settings: &HeightSettings, neighbors: &Neighbors, _: bool) -> Vec<u8> {
        let links = LinkTimes { farthest_s: self.awaiting.farthest_s, ..neighbors.link_times() };
        self.prober.proposal(settings.projected().spsa().plan, links).into()
    }

    fn observe(&mut self, node: Context<'_>, place: Place, now: Time) {
        let clock_wait_s = self.clock_wait_s(node.run);
        self.awaiting.observe(node, &self.prober, clock_wait_s, place, now);
    }

    fn round_wait(&self, node: Context<'_>, place: Place, _: HalfRound<'_>, _: Time) -> RoundWait {
        if !self.awaiting.awaits_record(node, &self.prober, place) {
            return RoundWait::Over;
        }
        let wait = self.awaiting.round_wait();
        wait.map_or(RoundWait::Unbounded, |wait| RoundWait::Until(place.closed_at + wait))
    }

    fn is_whole(
        &self,
        deciding: &Deciding,
        settings: &HeightSettings,
        _: bool,
        is_beyond: &dyn Fn(&Origin) -> bool,
    ) -> bool {
        self.awaiting.members(deciding, settings.height).all(|origin| is_beyond(&origin))
    }

    fn height_wait(&self, run: &Run, height: u64) -> Option<Time> {
        self.awaiting.height_wait(run, height)
    }

    /// Others may wait for a whole record, so it does not wait for this node's report.
    fn next_round(&self, run: &Run, deciding: &Deciding, place: Place) -> u64 {
        own_next_round(run, deciding, place)
    }

    fn sits_out(&self, Context { run, deciding, neighbors, .. }: Context<'_>, height: u64) -> bool {
        self.keeping_up.sits_out(height) || neighbors.have_certified(run, deciding, height)
    }

    fn skips_most_rounds(&self, place: Place) -> bool {
        let times = self.prober.mean_record_s().zip(place.pace_s);
        times.is_some_and(|(record_s, pace_s)| record_s > 2.0 * pace_s)
    }

    fn note_counted(&mut self) {
        self.keeping_up.note_counted();
    }

    fn note_lost(&mut self, run: &Run, certified: u64, place: Place) -> Option<Lateness> {
        if !self.keeping_up.note_lost(certified) {
            return None;
        }
        let record_s = self.prober.mean_record_s().unwrap_or(0.0);
        let round_s = place.pace_s.unwrap_or(f64::INFINITY);
        let is_slow = record_s > round_s * f64::from(run.rules.manifest.rounds_per_height) / 2.0;
        Some(if is_slow { Lateness::Machine { record_s, round_s } } else { Lateness::Link })
    }

    fn note_uncached_row(&mut self, time: Time) {
        self.prober.uncached_row = time;
    }
}
