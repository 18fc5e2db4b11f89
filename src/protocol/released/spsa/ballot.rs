//! The opinions in the members' reports, and who has no weight because of them.
//!
//! A member is *rejected* if most of its raters object to it. Fewer than a third of liars can thus
//! neither frame a member nor shield one by themselves. An opinion that is missing counts for the
//! last verdict, so that a late report changes nothing. Rejected members have no vote, so liars that
//! were found can neither help each other back in, nor bring honest members near a majority.

use crate::base::id::Origin;

/// The most members that one member rates. In larger runs, it rates a fixed sample.
const SUBJECTS_MAX: usize = 63;

/// Who rates whom: the members stand in a circle, and each rates those that follow it.
pub(super) struct Circle {
    members: Vec<Origin>,
}

impl Circle {
    pub(super) fn new(roster_len: usize) -> Circle {
        let mut members = Vec::from_iter((0..roster_len as u16).map(Origin));
        members.sort_by_key(Circle::place);
        Circle { members }
    }

    /// Multiples of the golden ratio spread members that have joined together all around the circle.
    fn place(origin: &Origin) -> u16 {
        origin.0.wrapping_mul(40_503)
    }

    fn subjects_len(&self) -> usize {
        self.members.len().saturating_sub(1).min(SUBJECTS_MAX)
    }

    /// The members that one of them rates, in the order of its ballot.
    pub(super) fn subjects(&self, rater: Origin) -> impl Iterator<Item = Origin> + '_ {
        let next =
            self.members.partition_point(|member| Circle::place(member) <= Circle::place(&rater));
        (next..next + self.subjects_len()).map(|at| self.members[at % self.members.len()])
    }

    /// How many of a member's raters may lie if `faulty` of all members may.
    fn faulty_part(&self, faulty: usize) -> usize {
        (faulty * self.subjects_len()).div_ceil(self.members.len().saturating_sub(1).max(1))
    }
}

/// A member's opinions of its subjects, with a bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Ballot {
    has_opinion: u64,
    objects: u64,
}

impl Ballot {
    /// The number of its bytes in a report.
    pub(super) const LEN: usize = 16;

    pub(super) fn from_bytes(bytes: [u8; Ballot::LEN]) -> Ballot {
        let bits = u128::from_le_bytes(bytes);
        Ballot { has_opinion: bits as u64, objects: (bits >> 64) as u64 }
    }

    fn objection(self, bit: usize) -> Option<bool> {
        (self.has_opinion >> bit & 1 == 1).then_some(self.objects >> bit & 1 == 1)
    }
}

/// The rejected members after the `ballots` of all members on duty, in order. Of these members, at
/// most `faulty` are rejected. All others keep their last verdict, which was against those in `before`.
pub(super) fn rejected(
    circle: &Circle,
    ballots: &[(Origin, Ballot)],
    before: &[Origin],
    faulty: usize,
) -> Vec<Origin> {
    let mut raters = vec![0; circle.members.len()];
    let mut objections = vec![0; circle.members.len()];
    let was_rejected = |member: &Origin| before.binary_search(member).is_ok();
    for &(rater, ballot) in ballots.iter().filter(|(rater, _)| !was_rejected(rater)) {
        for (bit, subject) in circle.subjects(rater).enumerate() {
            let objects = ballot.objection(bit).unwrap_or(was_rejected(&subject));
            raters[subject.index()] += 1;
            objections[subject.index()] += usize::from(objects);
        }
    }
    let mut rejected = Vec::from_iter(ballots.iter().map(|(member, _)| *member));
    rejected.retain(|member| {
        objections[member.index()] > circle.faulty_part(faulty).max(raters[member.index()] / 2)
    });
    rejected.sort_by_key(|member| std::cmp::Reverse(objections[member.index()]));
    rejected.truncate(faulty);
    let is_away =
        |member: &&Origin| ballots.binary_search_by_key(*member, |(rater, _)| *rater).is_err();
    rejected.extend(before.iter().filter(is_away));
    rejected.sort_unstable();
    rejected
}
