//! How fast a run goes on, and by how much news hurry the next exchange.

/// After news in a decision, the next exchange begins within the usual time divided by this number.
pub(super) const HURRY: u64 = 4;

/// After records that end a round of local steps, the next exchange begins within the usual time divided by this number.
/// Rounds are long then, and so is the usual time.
pub(super) const HURRY_RECORDS: u64 = 1024;

/// A neighbor that hears every member directly needs exchanges only for what was lost. So they are
/// this many times as rare.
pub(super) const DIRECT_SLOWDOWN: f64 = 2.0;

/// How fast the run goes on at this node.
#[derive(Clone, Copy, Debug)]
pub(in crate::protocol) struct Tempo {
    /// The usual time of a round, in seconds.
    pub(in crate::protocol) round_s: f64,
    /// Whether this node measures nothing, because the run begins or ends.
    pub(in crate::protocol) is_waiting: bool,
}
