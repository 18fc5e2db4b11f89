//! What a run knows about its members' work: who is [on duty](crate::aggregation::quorum), and what was found in their records.

use bincode::{Decode, Encode};

use crate::sparse::finding::Finding;

/// People are told of a finding after this number of rounds in a row, or after a member's first.
pub const STREAK_MIN: u64 = 3;

/// The last lines also name a member with findings on one in so many of its records.
const OFTEN: u64 = 4;

/// What a run knows about a member's work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct MemberAttendance {
    /// When it last trained, in the run's time. `None` if it has not begun, only follows, or was away for too long.
    pub worked_at: Option<u64>,
    /// Whether its script has ended close to the end of the run. It stays on duty then, so the last rounds tolerate as many liars as
    /// the others.
    pub has_finished: bool,
    /// About how many steps it has spent, whether they counted or not.
    pub steps: u64,
    /// Whether it votes.
    pub votes: bool,
    /// The last finding, however long ago.
    pub finding: Option<Finding>,
    /// The number of its records that were judged.
    pub judged: u64,
    /// How many of them had a finding.
    pub flagged: u64,
    /// How many of the last ones had one, in a row.
    pub streak: u64,
}

impl MemberAttendance {
    /// The finding on its last record.
    pub fn ongoing(&self) -> Option<Finding> {
        self.finding.filter(|_| self.streak > 0)
    }

    /// Whether its last record was left out.
    pub fn is_left_out(&self) -> bool {
        self.ongoing().is_some_and(Finding::leaves_out)
    }

    /// The finding that people should know of now. An honest record is left out now and then, so it takes several in a row.
    /// [`Finding::Useless`] already stands for several verdicts.
    pub fn lasting(&self) -> Option<Finding> {
        let is_from_start = self.is_left_out() && self.streak == self.judged;
        let is_confirmed = self.finding == Some(Finding::Useless);
        let lasts = is_from_start || is_confirmed || self.streak >= STREAK_MIN;
        if lasts { self.ongoing() } else { None }
    }

    /// The finding with which the run's last lines name the member, if they do.
    pub fn named(&self) -> Option<Finding> {
        let is_often = self.flagged >= STREAK_MIN && OFTEN * self.flagged >= self.judged;
        self.lasting().or(self.finding.filter(|_| is_often))
    }

    /// Forgets its findings, because they were another member's fault.
    pub fn clear(&mut self) {
        (self.finding, self.flagged, self.streak) = (None, 0, 0);
    }

    /// Notes the finding on one more record.
    pub fn note(&mut self, finding: Option<Finding>) {
        self.judged += 1;
        self.flagged += u64::from(finding.is_some());
        self.streak = if finding.is_some() { self.streak + 1 } else { 0 };
        self.finding = finding.or(self.finding);
    }
}

/// What a run knows about its members' work after a height.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Attendance {
    /// By origin.
    pub members: Vec<MemberAttendance>,
    /// The heights that the run has beyond those of its manifest, because others did not count in full.
    pub added_heights: u64,
    /// The void rounds for which no height has been added yet, if a height has several.
    pub void_rounds: u32,
    /// Whether too few members have sent in this height to outvote the tolerated liars.
    pub has_only_voters: bool,
}

impl Attendance {
    /// Whether these numbers are possible after this height, with this number of members.
    pub fn is_plausible(&self, height: u64, roster_len: usize) -> bool {
        let fits = |own: &MemberAttendance| {
            own.streak.max(own.flagged).max(own.judged) <= height.saturating_add(1)
        };
        self.members.len() <= roster_len
            && self.members.iter().all(fits)
            && u64::from(self.void_rounds) <= u16::MAX.into()
            && self.added_heights / 2 <= height.saturating_add(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_are_told_of_a_first_round_and_of_three_in_a_row() {
        let told = |findings: &[Option<Finding>]| {
            let mut attended = MemberAttendance::default();
            findings.iter().for_each(|finding| attended.note(*finding));
            attended.lasting().is_some()
        };
        let (long, buffers) = (Some(Finding::Long), Some(Finding::Buffers));
        assert!(told(&[long]) && told(&[None, long, long, long]) && told(&[buffers; 3]));
        assert!(told(&[None, Some(Finding::Useless)]) && !told(&[None, Some(Finding::Doubted)]));
        assert!(!told(&[None, long, long]) && !told(&[long, None]) && !told(&[buffers]));
    }
}
