//! Which member draws which rows, if a row is costly only the first time, as with a linear head.
//!
//! All members have all rows. If all drew from all of them, each would pass every row through the frozen model.
//! So each draws only from a part, and computes the hidden states of that part itself.
//!
//! A row belongs to the members whose hash with it is highest (rendezvous hashing; Thaler and Ravishankar 1998).
//! So if a member comes or goes, only the rows of its own part change hands.

use crate::base::id::NodeId;
use crate::run::credit::Credit;

/// The fewest rows of a part. With fewer, honest members would differ too much, so several share a row then.
const PART_ROWS_MIN: usize = 400;

/// The fewest rows of a class in a part. All members draw all rows of a rarer class.
const CLASS_ROWS_MIN: usize = 20;

/// The most parts, so that a draw stays quick.
const PARTS_MAX: usize = 64;

/// A draw is repeated at most this many times for each part. It then takes a row of another member.
const TRIES_PER_PART: usize = 32;

/// A member loses its part if its records have not counted for this number of heights.
pub(crate) const HOLDING_HEIGHTS: u64 = 3;

/// For this number of rounds in which a member has counted, one in which it has not is forgiven.
/// Honest members are left out in up to a hundredth of their rounds.
const FORGIVEN_AFTER: u64 = 20;

/// Whether the other members leave a part of the rows to a member with this credit `now`, and
/// [`HOLDING_HEIGHTS`] `earlier`.
///
/// A member that was only away gets its part back. One that the defense has left out for that long
/// in all, beyond what chance explains, does not.
/// Near the optimum a liar passes the tests again, and with rows that nobody else
/// draws, it would make the model worse on them unopposed.
pub(crate) fn holds_a_part(
    now: Credit,
    earlier: Credit,
    is_active: bool,
    rounds_per_height: u32,
) -> bool {
    let is_new = now == Credit::default() && is_active;
    let unforgiven = now.left_out.saturating_sub(now.steps / FORGIVEN_AFTER);
    let is_trusted = unforgiven < HOLDING_HEIGHTS * u64::from(rounds_per_height);
    is_new || (is_trusted && now.steps > earlier.steps)
}

/// The number of parts into which this number of `members` deal this number of `rows`.
pub fn parts(members: usize, rows: usize) -> usize {
    members.min(rows / PART_ROWS_MIN).clamp(1, PARTS_MAX)
}

/// The rows of one member.
pub(crate) struct Part {
    owner: u64,
    others: Vec<u64>,
    parts: usize,
}

impl Part {
    /// The part of an `owner`, in a table with this number of `rows`. One that is not among the `holders` gets the
    /// part that it would have beside them.
    pub(crate) fn new(owner: &NodeId, holders: &[NodeId], rows: usize) -> Part {
        let others = Vec::from_iter(holders.iter().filter(|id| *id != owner).map(key));
        Part { owner: key(owner), parts: parts(others.len() + 1, rows), others }
    }

    fn has(&self, row: u32) -> bool {
        let copies = (self.others.len() + 1).div_ceil(self.parts);
        let own = hash(self.owner, row);
        self.others.iter().filter(|other| hash(**other, row) > own).nth(copies - 1).is_none()
    }

    /// Repeats a `draw` out of this number of `rows` until it gives one of this part.
    pub(crate) fn pick(&self, rows: usize, mut draw: impl FnMut() -> u32) -> u32 {
        let tries =
            if rows < CLASS_ROWS_MIN * self.parts { 0 } else { TRIES_PER_PART * self.parts };
        let own = (0..tries).map(|_| draw()).find(|row| self.has(*row));
        own.unwrap_or_else(draw)
    }
}

fn key(member: &NodeId) -> u64 {
    u64::from_le_bytes(blake3::hash(&member.0).as_bytes().as_chunks().0[0])
}

/// The finalizer of SplitMix64.
fn hash(key: u64, row: u32) -> u64 {
    let mut value = key.wrapping_add(u64::from(row).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::base::sample::KeyedRng;

    fn members(count: u8) -> Vec<NodeId> {
        (0..count).map(|index| NodeId([index; 32])).collect()
    }

    fn rows_of(owner: &NodeId, holders: &[NodeId], rows: u32) -> BTreeSet<u32> {
        let part = Part::new(owner, holders, rows as usize);
        (0..rows).filter(|row| part.has(*row)).collect()
    }

    #[test]
    fn each_row_has_one_member_and_only_those_of_a_member_that_leaves_change_hands() {
        let all = members(4);
        let before = Vec::from_iter(all.iter().map(|owner| rows_of(owner, &all, 4000)));
        assert!(before.iter().all(|rows| (900..1100).contains(&rows.len())));
        assert_eq!(before.iter().map(BTreeSet::len).sum::<usize>(), 4000);
        let after = Vec::from_iter(all.iter().map(|owner| rows_of(owner, &all[..3], 4000)));
        assert_eq!(after[..3].iter().map(BTreeSet::len).sum::<usize>(), 4000);
        assert!(before.iter().zip(&after).all(|(before, after)| before.is_subset(after)));
        assert_eq!(after[3], before[3]);
    }

    #[test]
    fn a_member_gets_its_part_back_after_a_pause_but_not_after_it_was_long_left_out() {
        let credit = |steps, left_out| Credit { steps, left_out };
        let holds = |now, earlier| holds_a_part(now, earlier, true, 8);
        assert!(holds(credit(0, 0), credit(0, 0)), "a new member");
        assert!(!holds(credit(16, 0), credit(16, 0)), "one that pauses");
        assert!(holds(credit(17, 0), credit(16, 0)), "one that is back");
        assert!(holds(credit(90, 23), credit(70, 19)), "one that fails a test now and then");
        assert!(holds(credit(9000, 90), credit(8976, 90)), "one that does so in a long run");
        assert!(!holds(credit(90, 40), credit(66, 40)), "a liar that passes again");
    }

    #[test]
    fn many_members_share_the_rows_of_a_small_table() {
        let all = members(40);
        let sizes = Vec::from_iter(all.iter().map(|owner| rows_of(owner, &all, 2000).len()));
        assert!(sizes.iter().all(|rows| (330..470).contains(rows)), "{sizes:?}");
        assert_eq!(rows_of(&all[0], &all, 700).len(), 700);
    }

    #[test]
    fn a_member_draws_only_its_own_rows_but_all_of_a_rare_class() {
        let all = members(4);
        let part = Part::new(&all[0], &all, 4000);
        let mut rng = KeyedRng::from_seed("test", 1, 0);
        let mut drawn = |rows: u32| {
            BTreeSet::from_iter((0..2000).map(|_| part.pick(rows as usize, || rng.index(rows))))
        };
        assert!(drawn(4000).is_subset(&rows_of(&all[0], &all, 4000)));
        assert_eq!(drawn(60).len(), 60);
    }
}
