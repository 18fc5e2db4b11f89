//! A member whose records keep coming too late sits out, so that it does not compute in vain.
//!
//! It tries again after some heights, and each failure doubles that pause. The run may have become
//! slower by then, or the member's link better.

/// A member sits out after it has lost its probes this number of times in a row.
const LOSSES_MAX: u32 = 4;

/// The first and the longest pause, in heights.
const PAUSE_MIN: u64 = 4;
const PAUSE_MAX: u64 = 64;

/// Why a member's records come after their heights are decided.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Lateness {
    /// It computes too slowly.
    Machine {
        /// The seconds that it needs for a record.
        record_s: f64,
        /// The seconds that a round of the run takes.
        round_s: f64,
    },
    /// Its records are ready in time, but travel too long.
    Link,
}

/// What has become of a member's last probes.
#[derive(Debug, Default)]
pub(crate) struct KeepingUp {
    losses: u32,
    /// The first height in which it measures again.
    resumes: u64,
}

impl KeepingUp {
    /// Notes that some of its probes have counted.
    pub(crate) fn note_counted(&mut self) {
        *self = KeepingUp::default();
    }

    /// Notes that probes were lost, while this number of heights is `certified`. Returns whether
    /// the member begins to sit out, after it had kept up.
    pub(crate) fn note_lost(&mut self, certified: u64) -> bool {
        if self.sits_out(certified) {
            return false;
        }
        self.losses = self.losses.saturating_add(1);
        if let Some(failures) = self.losses.checked_sub(LOSSES_MAX) {
            self.resumes = certified + (PAUSE_MIN << failures.min(32)).min(PAUSE_MAX);
        }
        self.losses == LOSSES_MAX
    }

    /// Whether it measures nothing in this height.
    pub(crate) fn sits_out(&self, height: u64) -> bool {
        height < self.resumes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_with_each_failed_try_and_end_with_a_record_that_counts() {
        let mut member = KeepingUp::default();
        let mut tries = Vec::new();
        let mut news = 0;
        for height in 0..200 {
            if !member.sits_out(height) {
                tries.push(height);
                news += usize::from(member.note_lost(height));
            }
        }
        assert_eq!(tries, [0, 1, 2, 3, 7, 15, 31, 63, 127, 191]);
        assert_eq!(news, 1);
        member.note_counted();
        assert!(!member.note_lost(200) && !member.sits_out(201));
    }
}
