//! A member's own work: when it begins a record, and how many probes it asks for at a time.
//!
//! Usually, a whole record is one piece of work. A member that is slower than the run makes it in
//! several, one right after the other. When the round closes, it sends the probes that it has, and
//! goes on at the newest model.

use std::collections::VecDeque;

use super::clock::{GradientClock, Ticks};
use super::size::{LinkTimes, ProbeTimes, RoundPlan, RoundSize};
use crate::base::clock::PoissonClock;
use crate::base::time::Time;
use crate::run::manifest::Spsa;

/// The limits of a piece's time, in seconds. A node can stop only between two pieces.
const PIECE_MIN_S: f64 = 0.01;
const PIECE_MAX_S: f64 = 0.5;

/// The fewest probes of a piece, since each piece also needs the unperturbed loss.
const PIECE_PROBES_MIN: usize = 24;

/// The member's speed is the best of this number of pieces. The others may have waited for a core.
const TIMED_PIECES: usize = 16;

/// A piece is sized by the best of fewer ones. Otherwise, a member that has become slow would go on
/// with long pieces, and these would end after their height.
const SIZING_PIECES: usize = 2;

/// A member's clock and its speed.
pub(crate) struct Prober {
    settings: Spsa,
    ticks: Ticks,
    /// The seconds per probe and row of the last pieces.
    row_times_s: VecDeque<f64>,
    /// The probes of the last record, times their rows.
    record_rows: f64,
    /// The rows of the last record.
    rows: u32,
    /// The time of a row whose result is not in the objective's cache yet.
    pub(crate) uncached_row: Time,
}

impl Prober {
    pub(crate) fn new(settings: Spsa, clock: GradientClock, poisson: PoissonClock) -> Prober {
        let clock = if settings.costly.is_some() { clock.for_costly_loss() } else { clock };
        let ticks = Ticks::new(clock, poisson);
        Prober {
            settings,
            ticks,
            row_times_s: VecDeque::new(),
            record_rows: 0.0,
            rows: 0,
            uncached_row: Time::ZERO,
        }
    }

    /// The number of probes to make next, after `done` ones of this record. The run's rounds take
    /// `pace_s` seconds.
    ///
    /// # Errors
    /// The time at which the clock lets the record begin.
    pub(crate) fn next_piece(
        &mut self,
        plan: RoundPlan,
        done: usize,
        pace_s: f64,
        now: Time,
    ) -> Result<usize, Time> {
        let probes = plan.table.probes();
        if done == 0 {
            self.record_rows = probes as f64 * f64::from(plan.rows);
            self.rows = plan.rows;
            self.ticks.take(self.record_s().unwrap_or(0.0), now)?;
        }
        let piece_s = pace_s.clamp(PIECE_MIN_S, PIECE_MAX_S);
        let piece = match self.row_s(SIZING_PIECES) {
            _ if self.settings.fixed => probes,
            Some(row_s) => (piece_s / (row_s * f64::from(plan.rows))) as usize,
            None => usize::from(self.settings.probes) / 4,
        };
        Ok(piece.max(PIECE_PROBES_MIN).min(probes - done))
    }

    /// Notes the time that a piece of `probes` on this number of `rows` has taken.
    pub(crate) fn note_piece(&mut self, probes: usize, rows: u32, took: Time) {
        self.ticks.note_work(took);
        self.row_times_s.push_front(took.as_secs_f64() / (probes as f64 * f64::from(rows)));
        self.row_times_s.truncate(TIMED_PIECES);
    }

    /// The shortest time per probe and row among this number of last pieces.
    fn row_s(&self, pieces: usize) -> Option<f64> {
        self.row_times_s.iter().take(pieces).copied().reduce(f64::min)
    }

    /// The seconds that a whole record takes, once a piece was timed.
    pub(crate) fn record_s(&self) -> Option<f64> {
        Some(self.row_s(TIMED_PIECES)? * self.record_rows)
    }

    /// The mean seconds per probe and row of the last pieces.
    fn mean_row_s(&self) -> Option<f64> {
        let pieces = self.row_times_s.len();
        (pieces > 0).then(|| self.row_times_s.iter().sum::<f64>() / pieces as f64)
    }

    /// The seconds that a whole record usually takes, with the time in which other work has the core.
    pub(crate) fn mean_record_s(&self) -> Option<f64> {
        Some(self.mean_row_s()? * self.record_rows)
    }

    /// The seconds that a whole record would take if none of its rows were in a cache.
    pub(crate) fn uncached_record_s(&self) -> Option<f64> {
        Some(self.mean_record_s()?.max(f64::from(self.rows) * self.uncached_row.as_secs_f64()))
    }

    /// The bytes with which this member proposes a size, while rounds have this plan.
    pub(crate) fn proposal(&self, plan: RoundPlan, links: LinkTimes) -> [u8; RoundSize::LEN] {
        let Some((row_s, mean_s)) = self.row_s(TIMED_PIECES).zip(self.mean_row_s()) else {
            return [0; RoundSize::LEN];
        };
        let rows = f64::from(self.settings.rows);
        let probe = ProbeTimes { shortest_s: rows * row_s, mean_s: rows * mean_s };
        RoundSize::proposed(probe, links, plan.table.probes()).to_bytes()
    }
}
