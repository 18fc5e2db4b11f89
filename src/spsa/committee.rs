//! Who sends records in a large run with a cheap loss.
//!
//! Each record costs every node a signature and a comparison, and a few dozen members fill all slots of a round.
//! Further ones would only slow it down. So beyond [`SEATS`] members, a committee of that size sends, and the
//! others follow the model.
//!
//! A member keeps its seat for some heights, because the defense needs that long to judge it. In each height, the
//! oldest seats are drawn again, by a hash of records that were decided just now. No member is drawn twice before
//! all have had their turn. So each site's rows count, and no member can raise its chance.

use bincode::{Decode, Encode};

use crate::base::id::{Origin, RunId};
use crate::base::sample::KeyedRng;
use crate::run::manifest::SEATS;

/// The heights for which a member usually keeps its seat.
const TERM: usize = 4;

/// With private rows, seats change so quickly that each member has about this number of turns in a run.
const PRIVATE_TURNS: u64 = 2;

/// The members that send in a height.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Committee {
    /// From the oldest seat on.
    seats: Vec<Origin>,
    /// Whether each origin has had its turn, since all last had one.
    has_served: Vec<bool>,
}

/// The number of seats that are drawn again in each height. `private_heights` is the length of a run whose `members`
/// have private rows.
pub fn turnover(members: usize, private_heights: Option<u64>) -> usize {
    let for_rows = private_heights
        .map_or(0, |heights| (PRIVATE_TURNS * members as u64).div_ceil(heights.max(1)));
    (for_rows as usize).clamp(SEATS / TERM, SEATS)
}

impl Committee {
    /// The next committee among these `members`, which are in order. At least `turnover` seats are drawn with the `seed`.
    /// `None` if all members have room.
    pub fn next(&self, members: &[Origin], turnover: usize, seed: &RunId) -> Option<Committee> {
        if members.len() <= SEATS {
            return None;
        }
        let origins = members.last()?.index() + 1;
        let mut next = self.clone();
        next.has_served.resize(origins.max(self.has_served.len()), false);
        next.seats.retain(|member| members.binary_search(member).is_ok());
        next.seats
            .drain(..(next.seats.len() + turnover).saturating_sub(SEATS).min(next.seats.len()));
        let mut rng = KeyedRng::new("rumormill v25 committee", seed, &[]);
        let order = rng.permutation(members.len() as u32);
        let order = Vec::from_iter(order.into_iter().map(|place| members[place as usize]));
        next.fill(&order);
        if next.seats.len() < SEATS {
            next.has_served.fill(false);
            next.fill(&order);
        }
        Some(next)
    }

    /// Gives the free seats to the first members in this `order` that have not had their turn.
    fn fill(&mut self, order: &[Origin]) {
        for member in order {
            let is_due = !self.has_served[member.index()] && !self.seats.contains(member);
            if self.seats.len() < SEATS && is_due {
                self.has_served[member.index()] = true;
                self.seats.push(*member);
            }
        }
    }

    /// Its members that are among the `active` ones, which are in order.
    pub fn senders(&self, active: &[Origin]) -> Vec<Origin> {
        active.iter().copied().filter(|member| self.seats.contains(member)).collect()
    }

    /// Whether this can be a committee in a roster of this length.
    pub fn is_plausible(&self, roster_len: usize) -> bool {
        self.seats.len() <= SEATS
            && self.has_served.len() <= roster_len
            && self.seats.iter().all(|member| member.index() < self.has_served.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(count: u16) -> Vec<Origin> {
        (0..count).map(Origin).collect()
    }

    /// The number of heights in which each of `count` members sends.
    fn heights_served(count: u16, turnover: usize, heights: u8) -> Vec<usize> {
        let all = members(count);
        let mut committee = Committee::default();
        let mut served = vec![0; all.len()];
        for height in 0..heights {
            committee = committee.next(&all, turnover, &RunId([height; 32])).unwrap();
            assert!(committee.is_plausible(all.len()));
            let senders = committee.senders(&all);
            assert_eq!(senders.len(), SEATS);
            for member in senders {
                served[member.index()] += 1;
            }
        }
        served
    }

    #[test]
    fn nobody_is_drawn_while_all_have_room() {
        assert_eq!(Committee::default().next(&members(40), 10, &RunId([0; 32])), None);
    }

    #[test]
    fn all_members_send_about_equally_often() {
        for count in [41, 64, 256] {
            let served = heights_served(count, turnover(count.into(), None), 250);
            let mean = 250 * SEATS / usize::from(count);
            let is_fair = |heights: &usize| (mean * 3 / 4..=mean * 5 / 4).contains(heights);
            assert!(served.iter().all(is_fair), "{served:?}");
        }
    }

    #[test]
    fn with_private_rows_each_member_has_a_turn_even_in_a_short_run() {
        assert!(heights_served(600, turnover(600, None), 20).contains(&0));
        assert!(!heights_served(600, turnover(600, Some(20)), 20).contains(&0));
    }

    #[test]
    fn the_seed_chooses_the_new_seats_and_members_that_are_away_lose_theirs() {
        let all = members(200);
        let first = Committee::default().next(&all, 10, &RunId([0; 32])).unwrap();
        let next = |all: &[Origin], seed| first.next(all, 10, &RunId([seed; 32])).unwrap().seats;
        assert_eq!(next(&all, 1)[..30], first.seats[10..]);
        assert_ne!(next(&all, 1)[30..], next(&all, 2)[30..]);
        let others = Vec::from_iter(all.iter().copied().filter(|it| !first.seats.contains(it)));
        assert!(next(&others, 1).iter().all(|member| others.contains(member)));
    }
}
