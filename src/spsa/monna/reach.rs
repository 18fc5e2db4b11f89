//! Taking back what a member has added before its weight fell.
//!
//! A liar is found some heights after it has begun, and few probes cannot learn back what was lost.
//! So once its weight is very low, that can apply to its last records, too. But the others may already
//! have answered a long push, and the model would then overshoot without it. And a liar may have
//! helped before it turned. So judges measure the loss without its newest records, and then without
//! older ones too, and vote on how far to go back.
//! [`Manifest::reweighed_heights`](crate::run::manifest::Manifest::reweighed_heights) is the limit.

use std::cmp::Reverse;

/// Only a member with at most this weight can lose earlier records. An honest one often has somewhat
/// less than all. Its records must stay, since lying judges can win a close vote.
const WEIGHT_MAX: f32 = 0.25;

/// The weight that is proposed for the earlier records of a member with this `weight`.
pub(crate) fn proposed(weight: f32) -> f64 {
    if weight <= WEIGHT_MAX { weight.into() } else { 1.0 }
}

/// The number of spans into which a proposal's heights are divided. Each costs a judge one loss.
pub const SPANS: usize = 4;

/// A judge's losses at the model, and after taking back each further span.
pub(crate) type Losses = [f64; SPANS + 1];

/// The number of spans that a judge would take back, from the newest on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Vote(u8);

impl Vote {
    /// A judge that has not measured says this, too.
    pub const NOTHING: Vote = Vote(0);

    /// The whole proposal.
    pub const ALL: Vote = Vote(SPANS as u8);

    /// Every vote, from the least on.
    pub fn each() -> impl Iterator<Item = Vote> {
        (0..=SPANS as u8).map(Vote)
    }

    /// The vote in a report. A byte that is none takes nothing back.
    pub fn from_byte(byte: u8) -> Vote {
        if usize::from(byte) <= SPANS { Vote(byte) } else { Vote::NOTHING }
    }

    pub(crate) fn to_byte(self) -> u8 {
        self.0
    }

    /// The least vote with the lowest of these `losses`.
    pub(crate) fn by_losses(losses: Losses) -> Vote {
        let loss = |vote: Vote| losses[usize::from(vote.0)];
        let better = |best, vote| if loss(vote) < loss(best) { vote } else { best };
        Vote::each().fold(Vote::NOTHING, better)
    }

    /// The most that more than half of these `votes` would take back, and more than may be `faulty`.
    pub(crate) fn of_most(mut votes: Vec<Vote>, faulty: usize) -> Vote {
        votes.sort_unstable_by_key(|vote| Reverse(*vote));
        votes.get(faulty.max(votes.len() / 2)).copied().unwrap_or_default()
    }

    /// The number of heights that it takes back, if the proposal has this `reach`.
    pub(crate) fn heights(self, reach: u64) -> u64 {
        (reach * u64::from(self.0)).div_ceil(SPANS as u64)
    }
}

/// What a judge has measured against taking back: the sums of its losses.
///
/// A vote has few rows, and is repeated in each height. If each began anew, chance would win one.
#[derive(Default)]
pub(crate) struct Objection(Losses);

impl Objection {
    /// The vote after these further `losses`. One for taking back ends the objection.
    pub(crate) fn vote(&mut self, losses: Losses) -> Vote {
        let sums = std::array::from_fn(|vote| self.0[vote] + losses[vote]);
        let vote = Vote::by_losses(sums);
        let stands = vote == Vote::NOTHING && sums.iter().all(|sum| sum.is_finite());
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
        for (losses, spans) in [
            ([1.0, 0.9, 0.8, 0.7, 0.6], 4),
            ([1.0, 1.1, 0.9, 0.9, 1.2], 2),
            ([1.0; 5], 0),
            ([1.0, f64::NAN, f64::INFINITY, 1.0, 1.0], 0),
        ] {
            assert_eq!(Vote::by_losses(losses), Vote(spans), "{losses:?}");
        }
    }

    #[test]
    fn a_lucky_measurement_does_not_outweigh_earlier_ones() {
        let mut objection = Objection::default();
        let against = [1.0, 1.5, 1.5, 1.5, 1.5];
        let lucky = [1.0, 0.9, 0.8, 0.8, 0.8];
        let votes = [against, lucky, lucky, lucky, lucky].map(|losses| objection.vote(losses));
        assert_eq!(votes, [0, 0, 0, 2, 2].map(Vote));
        assert_eq!(objection.vote([1.0, f64::NAN, f64::INFINITY, 2.0, 2.0]), Vote::NOTHING);
        assert_eq!(objection.vote(lucky), Vote(2));
    }

    #[test]
    fn the_last_vote_takes_back_all_heights_and_the_first_none() {
        let heights = |reach| Vote::each().map(|vote| vote.heights(reach)).collect::<Vec<_>>();
        assert_eq!(heights(12), [0, 3, 6, 9, 12]);
        assert_eq!(heights(2), [0, 1, 1, 2, 2]);
    }

    fn of_most(bytes: &[u8], faulty: usize) -> Vote {
        Vote::of_most(bytes.iter().copied().map(Vote::from_byte).collect(), faulty)
    }

    #[test]
    fn half_of_the_votes_take_nothing_back() {
        assert_eq!(of_most(&[], 0), Vote::NOTHING);
        assert_eq!(of_most(&[2, 2, 0, 200], 0), Vote::NOTHING);
        assert_eq!(of_most(&[2, 2, 1, 0], 0), Vote(1));
        assert_eq!(of_most(&[4, 0, 4], 0), Vote(4));
    }

    #[test]
    fn liars_alone_take_nothing_back_while_honest_judges_are_away() {
        assert_eq!(of_most(&[4, 4], 2), Vote::NOTHING);
        assert_eq!(of_most(&[4, 0, 4], 2), Vote::NOTHING);
        assert_eq!(of_most(&[4, 1, 4], 2), Vote(1));
    }
}
