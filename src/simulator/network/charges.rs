//! The time that a node needs for the protocol: for frames, signatures and aggregation.

use rumormill::base::time::Time;
use rumormill::protocol::{Input, Stats};

/// What the protocol's work takes, in seconds.
#[derive(Clone, Copy, Debug)]
pub struct Charges {
    /// A frame, with its encryption and the system's calls at both ends.
    pub frame_s: f64,
    /// A new signed segment or ballot, with its check and its share of the comparisons and the log.
    pub statement_s: f64,
    /// A byte of a record, with its decoding and its part of the update.
    pub byte_s: f64,
}

impl Charges {
    /// Fitted to the CPU time of separate processes (`experiments/results/worth`).
    pub const MEASURED: Charges = Charges { frame_s: 15e-6, statement_s: 120e-6, byte_s: 85e-9 };

    /// The time of one input, which has changed a node's counts from `before` to `after`.
    pub(super) fn of(&self, is_frame: bool, before: &Stats, after: &Stats) -> Time {
        let statements = after.statements - before.statements;
        let bytes = after.accepted + after.slots - before.accepted - before.slots;
        let frame_s = if is_frame { self.frame_s } else { 0.0 };
        Time::from_secs_f64(
            frame_s + statements as f64 * self.statement_s + bytes as f64 * self.byte_s,
        )
    }
}

/// Whether an input comes from a neighbor.
pub(super) fn is_frame(input: &Input) -> bool {
    matches!(input, Input::Frame { .. } | Input::Passed { .. })
}
