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
pub(crate) struct Circle {
    members: Vec<Origin>,
}

impl Circle {
    pub(crate) fn new(roster_len: usize) -> Circle {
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
    pub(crate) fn subjects(&self, rater: Origin) -> impl Iterator<Item = Origin> + '_ {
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
pub(crate) struct Ballot {
    has_opinion: u64,
    objects: u64,
}

impl Ballot {
    /// The number of its bytes in a report.
    pub(crate) const LEN: usize = 16;

    /// The ballot with these objections, one for each subject.
    pub(crate) fn new(objections: &[Option<bool>]) -> Ballot {
        let mut ballot = Ballot::default();
        for (bit, objection) in objections.iter().enumerate() {
            ballot.has_opinion |= u64::from(objection.is_some()) << bit;
            ballot.objects |= u64::from(*objection == Some(true)) << bit;
        }
        ballot
    }

    pub(crate) fn to_bytes(self) -> [u8; Ballot::LEN] {
        (u128::from(self.objects) << 64 | u128::from(self.has_opinion)).to_le_bytes()
    }

    pub(crate) fn from_bytes(bytes: [u8; Ballot::LEN]) -> Ballot {
        let bits = u128::from_le_bytes(bytes);
        Ballot { has_opinion: bits as u64, objects: (bits >> 64) as u64 }
    }

    fn objection(self, bit: usize) -> Option<bool> {
        (self.has_opinion >> bit & 1 == 1).then_some(self.objects >> bit & 1 == 1)
    }
}

/// The rejected members after the `ballots` of all members on duty, in order. Of these members, at
/// most `faulty` are rejected. All others keep their last verdict, which was against those in `before`.
pub(crate) fn rejected(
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// The rejected ones of some members, each of which has the `opinion` of a rater and a subject.
    fn rejected_of(
        members: u16,
        before: &[u16],
        opinion: impl Fn(u16, u16) -> Option<bool>,
    ) -> Vec<u16> {
        let circle = Circle::new(members.into());
        let ballot = |rater: u16| {
            let all = circle.subjects(Origin(rater)).map(|subject| opinion(rater, subject.0));
            (Origin(rater), Ballot::from_bytes(Ballot::new(&Vec::from_iter(all)).to_bytes()))
        };
        let ballots = Vec::from_iter((0..members).map(ballot));
        let before = Vec::from_iter(before.iter().copied().map(Origin));
        let faulty = usize::from(members - 1) / 3;
        rejected(&circle, &ballots, &before, faulty).into_iter().map(|origin| origin.0).collect()
    }

    #[test]
    fn liars_neither_frame_a_member_nor_shield_each_other() {
        for members in [4, 5, 7, 10, 40, 64, 100, 1000] {
            let honest = members - (members - 1) / 3;
            let opinion = |rater, subject| Some((rater < honest) != (subject < honest));
            assert_eq!(rejected_of(members, &[], opinion), Vec::from_iter(honest..members));
        }
    }

    #[test]
    fn one_honest_rater_that_errs_changes_nothing() {
        let opinion = |rater, subject| Some((1..5).contains(&rater) != (subject < 5));
        assert_eq!(rejected_of(7, &[], opinion), [5, 6]);
    }

    #[test]
    fn rejected_members_have_no_vote() {
        // Two honest raters err about all members, and the liars agree with them.
        let opinion = |rater, subject| Some((2..5).contains(&rater) != (subject < 5));
        assert_eq!(rejected_of(7, &[5, 6], opinion), [5, 6]);
        assert!(rejected_of(7, &[], opinion).iter().all(|member| *member < 5));
    }

    #[test]
    fn missing_opinions_keep_the_last_verdict() {
        assert_eq!(rejected_of(7, &[3], |_, _| None), [3]);
        assert_eq!(rejected_of(7, &[3], |rater, _| (rater > 4).then_some(false)), [3]);
        assert_eq!(rejected_of(7, &[3], |rater, _| (rater > 3).then_some(false)), [0; 0]);
    }

    #[test]
    fn members_that_are_away_keep_their_verdict_and_take_no_place_of_a_liar() {
        let circle = Circle::new(8);
        let ballot = |rater| {
            let opinions = circle.subjects(rater).map(|subject| Some(subject.0 >= 4));
            (rater, Ballot::new(&Vec::from_iter(opinions)))
        };
        let ballots = Vec::from_iter((0..5).map(Origin).map(ballot));
        assert_eq!(rejected(&circle, &ballots, &[5, 6].map(Origin), 1), [4, 5, 6].map(Origin));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn no_bytes_reject_more_members_than_may_lie(
            bytes in prop::collection::vec(prop_oneof![any::<[u8; 16]>(), Just([255; 16])], 1..90),
        ) {
            let ballots = (0..).map(Origin).zip(bytes.iter().copied().map(Ballot::from_bytes));
            let faulty = (bytes.len() - 1) / 3;
            let found = rejected(&Circle::new(bytes.len()), &Vec::from_iter(ballots), &[], faulty);
            prop_assert!(found.len() <= faulty && found.is_sorted_by(|a, b| a < b));
        }
    }
}
