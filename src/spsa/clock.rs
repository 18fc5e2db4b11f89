//! The Poisson clock of a member's gradients, as in DADAO. Edges have clocks of their own.
//!
//! At each tick, a member begins all its probes of a round. A tick follows from the one before, not
//! from the moment at which the member has acted on it. So neither computing nor a late timer lowers
//! the rate, and a member that has just waited for others does not wait again.

use crate::base::clock::PoissonClock;
use crate::base::time::Time;
use crate::run::manifest::MethodKind;

/// When gradient events happen. A gradient event is the measurement of one assignment, or of a part of it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum GradientClock {
    /// As fast as compute allows.
    Auto,
    /// A Poisson process with this rate per second.
    PerSecond(f64),
    /// Measuring takes this share of the time, in (0, 1]. The waits between events are those of a Poisson process.
    Share(f64),
}

/// The share of the time in which a node of [`MethodKind::Spsa`] measures. A Poisson clock needs idle time to be one.
const POISSON_SHARE: f64 = 0.9;

/// That share if the loss is costly. Each probe counts there, and records are long enough for shorter waits.
const COSTLY_SHARE: f64 = 0.99;

impl GradientClock {
    /// This clock in a run whose loss is costly. A rate or a share that the user has set stays.
    pub(crate) fn for_costly_loss(self) -> GradientClock {
        if self == GradientClock::Share(POISSON_SHARE) {
            GradientClock::Share(COSTLY_SHARE)
        } else {
            self
        }
    }

    /// The clock of a method, unless the user sets a rate.
    pub fn of(method: MethodKind) -> GradientClock {
        match method {
            MethodKind::Subspace | MethodKind::Sparse => GradientClock::Auto,
            MethodKind::Spsa => GradientClock::Share(POISSON_SHARE),
        }
    }

    /// The rate of the wait after work that has taken this time, per second. `None` if there is no wait.
    pub(crate) fn rate(self, work_s: f64) -> Option<f64> {
        match self {
            GradientClock::Auto => None,
            GradientClock::PerSecond(rate) => Some(rate),
            GradientClock::Share(share) if share >= 1.0 => None,
            GradientClock::Share(share) => Some(share / ((1.0 - share) * work_s.max(1e-6))),
        }
    }
}

/// A member makes up for at most about this number of waits, so that no long burst follows a pause.
const BACKLOG: f64 = 16.0;

/// The ticks of one member.
pub(crate) struct Ticks {
    kind: GradientClock,
    poisson: PoissonClock,
    /// `None` before the first gradient, which begins at once.
    next: Option<Time>,
}

impl Ticks {
    pub(crate) fn new(kind: GradientClock, poisson: PoissonClock) -> Ticks {
        Ticks { kind, poisson, next: None }
    }

    /// Takes a tick for a gradient that needs about `work_s` seconds.
    ///
    /// # Errors
    /// The time of the next tick, if that is still to come.
    pub(crate) fn take(&mut self, work_s: f64, now: Time) -> Result<(), Time> {
        let Some(rate) = self.kind.rate(work_s) else { return Ok(()) };
        let tick = self.next.unwrap_or(now);
        if now < tick {
            return Err(tick);
        }
        let oldest = now.since(Time::from_secs_f64(BACKLOG / rate));
        self.next = Some(tick.max(oldest) + self.poisson.wait(rate));
        Ok(())
    }

    /// Notes that the member has computed for this time. A clock with a share stands still meanwhile.
    pub(crate) fn note_work(&mut self, took: Time) {
        if let GradientClock::Share(_) = self.kind {
            self.next = self.next.map(|tick| tick + took);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The starts of gradients that take 2 ms each, with a timer that is always 1 ms late.
    fn starts_s(kind: GradientClock) -> Vec<f64> {
        let mut ticks = Ticks::new(kind, PoissonClock::new(&[1; 32], 0));
        let work = Time::from_millis(2);
        let mut now = Time::ZERO;
        let mut starts = Vec::new();
        while starts.len() < 10_000 {
            if let Err(tick) = ticks.take(work.as_secs_f64(), now) {
                now = tick + Time::from_millis(1);
                continue;
            }
            starts.push(now.as_secs_f64());
            ticks.note_work(work);
            now = now + work;
        }
        starts
    }

    #[test]
    fn neither_work_nor_a_late_timer_lowers_the_rate() {
        for (kind, rate) in
            [(GradientClock::PerSecond(300.0), 300.0), (GradientClock::Share(0.9), 450.0)]
        {
            let starts = starts_s(kind);
            let found = starts.len() as f64 / starts[starts.len() - 1];
            assert!((found / rate - 1.0).abs() < 0.03, "{kind:?}: {found}");
        }
    }

    #[test]
    fn the_gaps_are_exponential() {
        let starts = starts_s(GradientClock::PerSecond(1.0));
        for gap_s in [0.2, 1.0, 3.0_f64] {
            let longer = starts.windows(2).filter(|pair| pair[1] - pair[0] > gap_s).count();
            assert!((longer as f64 / starts.len() as f64 - (-gap_s).exp()).abs() < 0.02, "{gap_s}");
        }
    }
}
