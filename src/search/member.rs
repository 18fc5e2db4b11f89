//! What a search knows of each member.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::call::Call;
use super::record::Status;

/// Each false value adds 1 to a member's doubt, and each true one leaves this part of it.
const DOUBT_KEPT: f32 = 0.9;

/// From this doubt on, the member is audited all the time. From the second on, it is excluded. That
/// takes three false values among about eight, since a function may go wrong now and then.
const DOUBTED: f32 = 0.5;
const CONVICTED: f32 = 2.1;

/// A new member is audited until this number of its values were true. Repetitions count, too.
const PROVEN: u64 = 5;

/// Failed calls cannot be audited. So only this many more of them count than the member has others.
const FAILED_BEYOND_MAX: u64 = 32;

/// A member of a search.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Member {
    /// Its calls that have counted, with the repeated and the failed ones.
    pub calls: u64,
    /// Those that have given no number.
    pub failed: u64,
    /// The number of its values that audits have found true.
    pub true_values: u64,
    /// The number of false ones.
    pub false_values: u64,
    /// Whether it is excluded, and its calls are forgotten.
    pub is_convicted: bool,
    /// What its last record has said.
    pub status: Status,
    /// The number of heights since that record.
    pub absent: u32,
    /// The number of the oldest plan from which it may still send calls.
    pub(super) oldest_plan: u64,
    doubt: f32,
    /// The serial number of its last call that was audited, or zero.
    pub(super) audited: u64,
    /// Its call with the lowest value, and whether that has had its audit.
    pub(super) lowest: Option<Arc<Call>>,
    pub(super) is_lowest_audited: bool,
}

impl Member {
    /// One that is expected to work.
    pub(super) fn new() -> Member {
        Member { status: Status::Working, ..Member::default() }
    }

    /// Whether it has said that it works, within this number of the last `heights`.
    pub(super) fn works(&self, heights: u32) -> bool {
        !self.is_convicted && self.status != Status::Resting && self.absent < heights
    }

    /// Counts a call, and returns whether the search takes it.
    pub(super) fn count(&mut self, has_failed: bool) -> bool {
        let succeeded = self.calls.saturating_sub(self.failed);
        let counts = !has_failed || self.failed < succeeded.saturating_add(FAILED_BEYOND_MAX);
        self.calls = self.calls.saturating_add(counts.into());
        self.failed = self.failed.saturating_add((counts && has_failed).into());
        counts
    }

    /// The lowest value that it has claimed.
    pub(super) fn lowest_value(&self) -> f64 {
        self.lowest.as_ref().map_or(f64::INFINITY, |call| call.value())
    }

    /// Notes what an audit has found of one of its values.
    pub(super) fn note_audit(&mut self, is_true: bool) {
        if is_true {
            self.true_values = self.true_values.saturating_add(1);
            self.doubt *= DOUBT_KEPT;
        } else {
            self.false_values = self.false_values.saturating_add(1);
            self.doubt += 1.0;
        }
    }

    pub(super) fn is_doubted(&self) -> bool {
        self.doubt >= DOUBTED && !self.is_convicted
    }

    /// Whether it is audited all the time, because it is new or in doubt.
    pub(super) fn is_watched(&self) -> bool {
        self.is_doubted() || (self.true_values < PROVEN && self.works(1))
    }

    pub(super) fn is_guilty(&self) -> bool {
        self.doubt >= CONVICTED && !self.is_convicted
    }
}
