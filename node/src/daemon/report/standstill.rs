//! Notices that injected faults or lost messages have stalled a run.

use std::time::Duration;

use rumormill::protocol::Protocol;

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

    /// Whether a node of this age has made no progress for too long.
    pub(crate) fn has_stalled(&mut self, protocol: &Protocol, age: Duration) -> bool {
        let progress =
            [protocol.stats().slots, protocol.training().round().0, protocol.certified()];
        if progress != self.progress {
            self.progress = progress;
            self.since = age;
        }
        !protocol.is_finished() && age - self.since > self.limit
    }
}
