//! Taking back what a member has added before its weight fell.
//!
//! A liar is found some heights after it has begun, and few probes cannot learn back what was lost.
//! So once its weight is very low, that can apply to its last records, too. But the others may already
//! have answered its push, and the model would then overshoot without it. So judges measure the loss
//! without those records, and vote.
//! [`Manifest::reweighed_heights`](crate::run::manifest::Manifest::reweighed_heights) says
//! how far that reaches back.

use std::cmp::Reverse;

/// The number of a vote's bytes in a report.
pub(crate) const VOTE_LEN: usize = 1;

/// Only a member with at most this weight can lose earlier records. An honest one often has somewhat
/// less than all. Its records must stay, since lying judges can win a close vote.
const WEIGHT_MAX: f32 = 0.25;

/// The weight that is proposed for the earlier records of a member with this `weight`.
pub(crate) fn proposed(weight: f32) -> f64 {
    if weight <= WEIGHT_MAX { weight.into() } else { 1.0 }
}

/// How much of a proposal a judge would take back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Vote {
    /// Nothing. A judge that has not measured says this, too.
    #[default]
    Nothing = 0,
    /// Half of it.
    Half = 1,
    /// All of it.
    All = 2,
}

impl Vote {
    const EACH: [Vote; 3] = [Vote::Nothing, Vote::Half, Vote::All];

    pub(crate) fn from_byte(byte: u8) -> Vote {
        Vote::EACH.get(usize::from(byte)).copied().unwrap_or_default()
    }

    /// The vote with the lowest of these `losses`, which are in the order of the votes.
    fn by_losses(losses: [f64; 3]) -> Vote {
        let is_lower = |vote: Vote, than: Vote| losses[vote as usize] < losses[than as usize];
        Vote::EACH
            .into_iter()
            .fold(Vote::Nothing, |best, vote| if is_lower(vote, best) { vote } else { best })
    }

    /// The most that more than half of these `votes` would take back, and more than may be `faulty`.
    pub(crate) fn of_most(mut votes: Vec<Vote>, faulty: usize) -> Vote {
        votes.sort_unstable_by_key(|vote| Reverse(*vote));
        votes.get(faulty.max(votes.len() / 2)).copied().unwrap_or_default()
    }

    pub(crate) fn share(self) -> f64 {
        f64::from(self as u8) / 2.0
    }
}

/// What a judge has measured against taking back: the sums of its losses, in the order of the votes.
///
/// A vote has few rows, and is repeated in each height. If each began anew, chance would win one.
#[derive(Default)]
pub(crate) struct Objection([f64; 3]);

impl Objection {
    /// The vote after these further `losses`. One for taking back ends the objection.
    pub(crate) fn vote(&mut self, losses: [f64; 3]) -> Vote {
        let sums = std::array::from_fn(|vote| self.0[vote] + losses[vote]);
        let vote = Vote::by_losses(sums);
        let stands = vote == Vote::Nothing && sums.iter().all(|sum| sum.is_finite());
        *self = if stands { Objection(sums) } else { Objection::default() };
        vote
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_is_only_doubted_keeps_its_earlier_records() {
        assert_eq!([0.0, 0.25, 0.375, 0.875].map(proposed), [0.0, 0.25, 1.0, 1.0]);
    }

    #[test]
    fn a_judge_takes_back_only_what_lowers_its_loss() {
        for (losses, vote) in [
            ([1.0, 0.9, 0.8], Vote::All),
            ([1.0, 0.9, 1.2], Vote::Half),
            ([1.0, 1.0, 1.0], Vote::Nothing),
            ([1.0, f64::NAN, f64::INFINITY], Vote::Nothing),
        ] {
            assert_eq!(Vote::by_losses(losses), vote, "{losses:?}");
        }
    }

    #[test]
    fn a_lucky_measurement_does_not_outweigh_earlier_ones() {
        let mut objection = Objection::default();
        let against = [1.0, 1.2, 1.5];
        let lucky = [1.0, 0.9, 0.8];
        let votes = [against, lucky, lucky, lucky, lucky].map(|losses| objection.vote(losses));
        assert_eq!(votes, [Vote::Nothing, Vote::Nothing, Vote::Nothing, Vote::All, Vote::All]);
        assert_eq!(objection.vote([1.0, f64::NAN, f64::INFINITY]), Vote::Nothing);
        assert_eq!(objection.vote(lucky), Vote::All);
    }

    #[test]
    fn half_of_the_votes_take_nothing_back() {
        let of_most =
            |bytes: &[u8]| Vote::of_most(bytes.iter().copied().map(Vote::from_byte).collect(), 0);
        assert_eq!(of_most(&[]), Vote::Nothing);
        assert_eq!(of_most(&[2, 2, 0, 200]), Vote::Nothing);
        assert_eq!(of_most(&[2, 2, 1, 0]), Vote::Half);
        assert_eq!(of_most(&[2, 0, 2]), Vote::All);
    }

    #[test]
    fn liars_alone_take_nothing_back_while_honest_judges_are_away() {
        assert_eq!(Vote::of_most(vec![Vote::All, Vote::All], 2), Vote::Nothing);
        assert_eq!(Vote::of_most(vec![Vote::All, Vote::Nothing, Vote::All], 2), Vote::Nothing);
        assert_eq!(Vote::of_most(vec![Vote::All, Vote::Half, Vote::All], 2), Vote::Half);
    }
}
