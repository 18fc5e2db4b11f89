//! Tells a member of SPSA if the run leaves it behind, although it is connected.

use std::time::{Duration, Instant};

use rumormill::protocol::Protocol;
use tracing::warn;

/// A node is level with its neighbors while it lacks at most this number of heights.
const LEVEL: u64 = 2;

/// From this number of heights on, it is far behind.
const FAR: u64 = 12;

/// A node that has drifted far behind is told after this time. It may have paused for a moment.
const TOLD_AFTER: Duration = Duration::from_secs(8);

/// How a node stands to its neighbors.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Lag {
    #[default]
    Level,
    /// It has fallen behind little by little, since this time.
    Drifting(Instant),
    /// It was far behind at once, because it came late or was away.
    Returning,
    Told,
}

impl Lag {
    pub(crate) fn follow(&mut self, protocol: &Protocol) {
        if protocol.manifest().spsa.is_none() {
            return;
        }
        // A faulty neighbor may claim any height.
        let mut heights = Vec::from_iter(protocol.neighbors().greeted().map(|(_, theirs)| theirs));
        heights.sort_unstable();
        let usual = heights.get(heights.len() / 2).copied().unwrap_or(0);
        if self.note(usual.saturating_sub(protocol.certified()), Instant::now()) {
            warn!(
                "the run goes on faster than this node can follow, so it computes no probes: its \
                 line or its machine is too slow for the others' records. It still gets the final \
                 model. A lower --gradient-rate on the other nodes slows the run down"
            );
        }
    }

    /// Notes that the node lacks this number of heights. Returns whether the user is to be told now.
    fn note(&mut self, behind: u64, now: Instant) -> bool {
        let before = *self;
        *self = match before {
            Lag::Told => Lag::Told,
            _ if behind <= LEVEL => Lag::Level,
            Lag::Level if behind < FAR => Lag::Drifting(now),
            Lag::Level => Lag::Returning,
            Lag::Drifting(since) if behind >= FAR && now - since >= TOLD_AFTER => Lag::Told,
            Lag::Drifting(_) | Lag::Returning => before,
        };
        *self == Lag::Told && before != Lag::Told
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_drifts_behind_is_told_once_and_a_late_one_is_not() {
        let start = Instant::now();
        let told_at = |behind: fn(u64) -> u64| {
            let mut lag = Lag::default();
            let is_told =
                |second: &u64| lag.note(behind(*second), start + Duration::from_secs(*second));
            Vec::from_iter((0..60).filter(is_told))
        };
        assert_eq!(told_at(|second| 2 * second), [10]);
        assert_eq!(told_at(|second| 100 + second), [0; 0]);
        assert_eq!(told_at(|second| 3 * (second % 6)), [0; 0]);
    }
}
