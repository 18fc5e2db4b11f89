//! How much a node keeps: heights, neighbors and snapshots.

/// Number of certified heights that are kept in memory, for neighbors that are a little behind. Older heights are
/// history.
pub(super) const KEPT_HEIGHTS: u64 = 16;

/// Number of heights after the last certified one in which records are taken. The settings of height `h` are known once
/// `h − 2` is certified.
pub(super) const OPEN_HEIGHTS: u64 = 2;

/// Number of older certified heights whose states are kept for a snapshot. A snapshot is made every 16 heights.
pub(super) const SPARE_HEIGHTS: u64 = 16;

/// A height is complete once this many rounds after it are closed, even if some members were not seen to go on.
pub(super) const LAG_ROUNDS: u64 = 2;

/// Maximum number of neighbors.
pub const LINKS_MAX: usize = 256;

/// The longest snapshot, in bytes. There is room for a window of the longest heights.
pub const SNAPSHOT_LEN_MAX: usize = 256 << 20;
