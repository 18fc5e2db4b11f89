//! Notices that injected faults or lost messages have stalled a run.

use std::time::Duration;

use rumormill::protocol::Protocol;

/// Rounds that do not count are repeated. A run has stalled at this multiple of its rounds.
const ROUNDS_FACTOR_MAX: u64 = 20;

/// A shorter pause is not worth a message. With long rounds, it grows with the limit.
const NAMED_AFTER: Duration = Duration::from_secs(10);

/// The time since a node last measured, closed a round or certified a height.
pub(crate) struct Standstill {
    limit: Duration,
    progress: [u64; 3],
    since: Duration,
}

impl Standstill {
    pub(crate) fn new(limit: Duration) -> Standstill {
        Standstill { limit, progress: [0; 3], since: Duration::ZERO }
    }

    /// Forgets the time without progress up to this age.
    pub(crate) fn begin_anew(&mut self, age: Duration) {
        self.since = age;
    }

    /// The time that a node of this age still waits for progress, if it has made none for a while.
    pub(crate) fn time_left(&self, age: Duration) -> Option<Duration> {
        let idle = age.saturating_sub(self.since);
        (idle > NAMED_AFTER.max(self.limit / 12)).then(|| self.limit.saturating_sub(idle))
    }

    /// Whether a node of this age has made no progress for too long, or only repeats rounds.
    pub(crate) fn has_stalled(&mut self, protocol: &Protocol, age: Duration) -> bool {
        let round = protocol.training().round().0;
        let progress = [protocol.stats().slots, round, protocol.certified()];
        if progress != self.progress {
            self.progress = progress;
            self.since = age;
        }
        let repeats = round > ROUNDS_FACTOR_MAX.saturating_mul(protocol.manifest().rounds_total());
        !protocol.is_finished() && (repeats || age - self.since > self.limit)
    }
}
