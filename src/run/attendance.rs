//! Who counts as a member for the run's tolerance, and whose records may set a round's bounds.
//!
//! Medians protect only while liars are a minority of those who have sent. So the tolerance follows from the members *on duty*, present
//! or not, and a round counts only if it has *references*:
//!
//! > Norms, steps, times, losses and buffers are bounded by medians of references. The tolerated liars are a minority of these.
//!
//! A round without references is *void*: it changes nothing, and uses up nothing.

use bincode::{Decode, Encode};

use crate::base::id::Origin;
use crate::consensus::voters::faulty_of;
use crate::sparse::finding::{Finding, MEDIAN_MIN};

/// People are told of a finding after this number of rounds in a row, or after a member's first.
pub const STREAK_MIN: u64 = 3;

/// The last lines also name a member with findings on one in so many of its records.
const OFTEN: u64 = 4;

/// What a run knows about a member's work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Standing {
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

impl Standing {
    /// The finding on its last record.
    pub fn ongoing(&self) -> Option<Finding> {
        self.finding.filter(|_| self.streak > 0)
    }

    /// Whether its last record was left out.
    pub fn is_left_out(&self) -> bool {
        self.ongoing().is_some_and(Finding::leaves_out)
    }

    /// Whether it has had several findings, and the last one, however long ago, is that of an accident. Its records then stand for no more steps than are planned.
    pub fn had_accident(&self) -> bool {
        self.flagged > 1
            && matches!(self.finding, Some(Finding::Long | Finding::Opposed | Finding::Empty))
    }

    /// The finding that people should know of now. An honest record is left out now and then, so it takes several in a row.
    pub fn lasting(&self) -> Option<Finding> {
        let is_from_start = self.is_left_out() && self.streak == self.judged;
        self.ongoing().filter(|_| is_from_start || self.streak >= STREAK_MIN)
    }

    /// The finding with which the run's last lines name the member, if they do.
    pub fn named(&self) -> Option<Finding> {
        let is_often = self.flagged >= STREAK_MIN && OFTEN * self.flagged >= self.judged;
        self.lasting().or(self.finding.filter(|_| is_often))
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
    pub members: Vec<Standing>,
    /// The heights that the run has beyond those of its manifest, because others did not count in full.
    pub added_heights: u64,
    /// The void rounds for which no height has been added yet, if a height has several.
    pub void_rounds: u32,
    /// Whether too few members have sent in this height to outvote the tolerated liars.
    pub is_thin: bool,
}

impl Attendance {
    /// Whether these numbers are possible after this height, with this number of members.
    pub fn is_plausible(&self, height: u64, roster_len: usize) -> bool {
        let fits = |own: &Standing| {
            own.streak.max(own.flagged).max(own.judged) <= height.saturating_add(1)
        };
        self.members.len() <= roster_len
            && self.members.iter().all(fits)
            && u64::from(self.void_rounds) <= u16::MAX.into()
            && self.added_heights / 2 <= height.saturating_add(1)
    }
}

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
    /// How many of them may lie.
    pub faulty: usize,
    /// Whether they are only the voters, because all who have sent could not outvote the liars.
    pub is_thin: bool,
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
        let among = |group: &[Origin], is_thin: bool| {
            let faulty = faulty_of(group.len(), self.tolerance);
            let sent = Vec::from_iter(group.iter().copied().filter(|origin| has_sent(*origin)));
            let origins = match sent[..] {
                _ if sent.len() >= MEDIAN_MIN.max(2 * faulty + 1) => sent,
                _ if faulty > 0 => return None,
                [first, ..] if first == group[0] => vec![first],
                [senior, other] if agree(senior, other) => vec![senior],
                _ => return None,
            };
            Some(References { origins, faulty, is_thin })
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
        Some((found.origins.iter().map(|origin| origin.0).collect(), found.is_thin))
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
            let expected = expected.map(|(origins, is_thin)| (origins.to_vec(), is_thin));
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

    #[test]
    fn people_are_told_of_a_first_round_and_of_three_in_a_row() {
        let told = |findings: &[Option<Finding>]| {
            let mut standing = Standing::default();
            findings.iter().for_each(|finding| standing.note(*finding));
            standing.lasting().is_some()
        };
        let (long, buffers) = (Some(Finding::Long), Some(Finding::Buffers));
        assert!(told(&[long]) && told(&[None, long, long, long]) && told(&[buffers; 3]));
        assert!(!told(&[None, long, long]) && !told(&[long, None]) && !told(&[buffers]));
    }
}
