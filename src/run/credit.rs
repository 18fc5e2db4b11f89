//! What each member has given to a run. All nodes agree on it.

use bincode::{Decode, Encode};

/// A member's work so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Credit {
    /// The steps in its records that had weight. Members state them themselves, within the limit of a round.
    pub steps: u64,
    /// The number of rounds in which its record had no weight.
    pub left_out: u64,
}

impl Credit {
    /// Notes a round in which the member has taken these steps.
    pub fn note(&mut self, steps: u16, has_counted: bool) {
        match has_counted {
            true => self.steps = self.steps.saturating_add(steps.into()),
            false => self.left_out = self.left_out.saturating_add(1),
        }
    }
}
