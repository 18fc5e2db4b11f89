//! Whose records may set a round's bounds.
//!
//! Medians protect only while liars are a minority of the members that have sent. So the tolerance follows from the members *on duty*,
//! present or not, and a round counts only if it has *references*:
//!
//! > Norms, steps, times, losses and buffers are bounded by medians of references. The tolerated liars are a minority of these.
//!
//! A round without references is *void*: it changes nothing, and uses up nothing.

use crate::base::id::Origin;
use crate::consensus::voters::faulty_of;

/// With this number of records, a median outvotes one accident.
pub const MEDIAN_MIN: usize = 3;

/// The members on duty, each list by seniority.
#[derive(Clone, Debug)]
pub struct Duty {
    /// All of them.
    pub members: Vec<Origin>,
    /// Those that vote.
    pub voters: Vec<Origin>,
    /// The most liars that the run is to tolerate, if it has a limit.
    pub tolerance: Option<u16>,
}

/// The members whose records set the bounds of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct References {
    /// The members, by seniority.
    pub origins: Vec<Origin>,
    /// The second of two members that stand in for the first one on duty. `origins` has the other.
    pub stand_in: Option<Origin>,
    /// How many of them may lie.
    pub faulty: usize,
    /// Whether they are only the voters, because all who have sent could not outvote the liars.
    pub has_only_voters: bool,
}

impl Duty {
    /// The number of liars that the run tolerates.
    pub fn faulty(&self) -> usize {
        faulty_of(self.members.len(), self.tolerance)
    }

    /// The references of a round. `agree` says whether two records fit each other.
    ///
    /// Anybody may join a run and vanish, so it cannot always wait for its members. It trusts its voters anyway. So their records
    /// stand in, under the same rule.
    pub fn references(
        &self,
        has_sent: impl Fn(Origin) -> bool,
        agree: impl Fn(Origin, Origin) -> bool,
    ) -> Option<References> {
        let among = |group: &[Origin], has_only_voters: bool| {
            let faulty = faulty_of(group.len(), self.tolerance);
            let sent = Vec::from_iter(group.iter().copied().filter(|origin| has_sent(*origin)));
            let (origins, stand_in) = match sent[..] {
                _ if sent.len() >= MEDIAN_MIN.max(2 * faulty + 1) => (sent, None),
                _ if faulty > 0 => return None,
                [first, ..] if first == group[0] => (vec![first], None),
                [senior, other] if agree(senior, other) => (vec![senior], Some(other)),
                _ => return None,
            };
            Some(References { origins, stand_in, faulty, has_only_voters })
        };
        among(&self.members, false)
            .or_else(|| (self.faulty() > 0).then(|| among(&self.voters, true)).flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn duty(members: u16, voters: u16) -> Duty {
        let [members, voters] = [members, voters].map(|count| (0..count).map(Origin).collect());
        Duty { members, voters, tolerance: None }
    }

    fn references(duty: &Duty, sent: &[u16], agree: bool) -> Option<(Vec<u16>, bool)> {
        let found = duty.references(|origin| sent.contains(&origin.0), |_, _| agree)?;
        Some((found.origins.iter().map(|origin| origin.0).collect(), found.has_only_voters))
    }

    #[test]
    fn a_round_has_references_only_if_its_senders_can_be_relied_on() {
        // Members, voters, who has sent, whether two agree, the references, and whether the round is thin.
        type Case = (u16, u16, &'static [u16], bool, Option<(&'static [u16], bool)>);
        let cases: [Case; 13] = [
            (1, 1, &[0], false, Some((&[0], false))),
            (2, 1, &[0, 1], false, Some((&[0], false))),
            (2, 1, &[1], true, None),
            (3, 3, &[0, 1, 2], false, Some((&[0, 1, 2], false))),
            (3, 3, &[1, 2], true, Some((&[1], false))),
            (3, 3, &[1, 2], false, None),
            (4, 4, &[1, 2, 3], false, Some((&[1, 2, 3], false))),
            (4, 4, &[0, 3], true, None),
            (4, 1, &[0, 3], true, Some((&[0], true))),
            (4, 1, &[2, 3], true, None),
            (4, 0, &[0, 1], true, None),
            (7, 7, &[0, 1, 2, 3], true, None),
            (13, 4, &[1, 2, 3, 9], true, Some((&[1, 2, 3], true))),
        ];
        for (members, voters, sent, agree, expected) in cases {
            let expected =
                expected.map(|(origins, has_only_voters)| (origins.to_vec(), has_only_voters));
            let found = references(&duty(members, voters), sent, agree);
            assert_eq!(found, expected, "{sent:?} of {members} with {voters} voters");
        }
    }

    #[test]
    fn the_tolerated_liars_are_a_minority_of_the_references_whoever_has_sent() {
        for members in 4..=10 {
            let duty = duty(members, members);
            for sent in 0..1_u16 << members {
                let found = duty.references(|origin| sent >> origin.0 & 1 == 1, |_, _| true);
                assert!(found.is_none_or(|found| found.origins.len() > 2 * duty.faulty()));
            }
        }
    }
}
