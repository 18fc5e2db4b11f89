//! What a round can find wrong with a record.

use bincode::{Decode, Encode};

/// What is wrong with a member's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Finding {
    /// It changes nothing.
    Empty,
    /// It is many times as long as the references.
    Long,
    /// It agrees with the others far less than they agree with each other.
    Distrusted,
    /// It keeps undoing what the others learn.
    Opposed,
    /// It does not fit the only other record, and nobody can say which one is right.
    Disagrees,
    /// Its buffers are far from the references'.
    Buffers,
    /// Most members have found that its records do not help them.
    /// That was the verdict of three heights in a row.
    Useless,
    /// The verdict of [`Finding::Useless`], in fewer heights.
    Doubted,
}

impl Finding {
    /// Whether the record has no weight. Otherwise, people are only told.
    pub fn leaves_out(self) -> bool {
        !matches!(self, Finding::Disagrees | Finding::Buffers)
    }
}
