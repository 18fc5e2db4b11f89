//! Which member probes which slots of a round.
//!
//! Neighboring slots are cheap to probe together, so slots are dealt in aligned *blocks*. The blocks
//! are shuffled into a table with a column per member. In each row, a member takes the block of its
//! own column and of a few others, which shift from row to row. So equally many members share each
//! slot, a liar has none to itself, and a member is compared with many others in every round.

use bincode::{Decode, Encode};

use crate::base::id::{Origin, Round, RunId, Slot};
use crate::base::sample::KeyedRng;
use crate::model::direction::PAGE_SLOTS;
use crate::run::manifest::{Manifest, SLOTS_MAX};

/// Blocks are short enough for this number of rows, so that partners change within a round.
const ROWS_MIN: usize = 8;

/// The shape of the table in all rounds of a height.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Table {
    /// The slots from which blocks are drawn. An update costs a pass for each of their pages.
    slots: usize,
    rows: usize,
    columns: usize,
    /// The blocks that a member takes in each row.
    shared: usize,
    /// The slots of a block, a power of two.
    block: usize,
}

impl Table {
    /// A table in which each of the `members` has at most this number of `probes`, and at least a row.
    pub fn new(manifest: &Manifest, members: usize, probes: usize) -> Table {
        let slots = manifest.subspace.slots_per_round as usize;
        let is_fixed = manifest.spsa.is_some_and(|spsa| spsa.fixed);
        let mut columns = members.clamp(1, slots);
        // If there are more probes than the slots need, more members share each one.
        let fitting =
            if is_fixed { probes.div_ceil(slots / columns) } else { probes * columns / slots };
        let mut shared = fitting.max(manifest.subspace.redundancy.into());
        if shared >= columns {
            // All members probe the same slots.
            columns = 1;
            shared = 1;
        }
        let per_column = (probes / shared).clamp(1, slots / columns);
        let mut block = 1 << (per_column / ROWS_MIN).max(1).ilog2();
        if is_fixed {
            block = block.min(1 << per_column.trailing_zeros());
        }
        let rows = per_column / block;
        let slots = slots.min((rows * columns * block).next_multiple_of(PAGE_SLOTS));
        Table { slots, rows, columns, shared, block }
    }

    /// Whether a round can be dealt by this table.
    pub fn is_valid(&self) -> bool {
        let Table { slots, rows, columns, shared, block } = *self;
        let is_in_range = |number: &usize| (1..=SLOTS_MAX as usize).contains(number);
        [slots, rows, columns, block].iter().all(is_in_range)
            && (1..=columns).contains(&shared)
            && self.directions() <= slots
    }

    /// The probes of a member in a round.
    pub fn probes(&self) -> usize {
        self.rows * self.shared * self.block
    }

    /// The different slots that all members probe in a round.
    pub fn directions(&self) -> usize {
        self.rows * self.columns * self.block
    }
}

/// The table of one round.
#[derive(Clone, Debug)]
pub struct Deal {
    table: Table,
    round: Round,
    /// The numbers of the blocks, row by row.
    blocks: Vec<u32>,
    /// The column of each origin.
    columns: Vec<usize>,
}

impl Deal {
    /// Deals a round to `roster_len` origins. Those that are not `active` share a column with another.
    pub fn new(
        table: Table,
        draws: &RunId,
        round: Round,
        roster_len: usize,
        active: &[Origin],
    ) -> Deal {
        let mut rng = KeyedRng::new("rumormill v24 deal", draws, &[&round.0.to_le_bytes()]);
        let blocks = rng.permutation((table.slots / table.block) as u32);
        let mut columns = Vec::from_iter(0..roster_len);
        for (origin, place) in active.iter().zip(rng.permutation(active.len() as u32)) {
            columns[origin.index()] = place as usize;
        }
        Deal { table, round, blocks, columns }
    }

    pub(super) fn round(&self) -> Round {
        self.round
    }

    /// The number of slots up to the end of the last block.
    pub(super) fn slots(&self) -> usize {
        self.table.slots
    }

    pub(super) fn block_len(&self) -> usize {
        self.table.block
    }

    /// The first slot of each of an origin's blocks.
    pub(super) fn blocks(&self, origin: Origin) -> impl Iterator<Item = usize> + '_ {
        let Table { rows, columns, shared, block, .. } = self.table;
        let own = self.columns[origin.index()];
        (0..rows * shared).map(move |cell| {
            let row = cell / shared;
            let shift = match cell % shared {
                0 => 0,
                other => 1 + (row * (shared - 1) + other - 1) % (columns - 1),
            };
            self.blocks[row * columns + (own + shift) % columns] as usize * block
        })
    }

    /// The slots of an origin's record, in order.
    pub fn assignment(&self, origin: Origin) -> impl Iterator<Item = Slot> + '_ {
        let slots = self.blocks(origin).flat_map(|first| first..first + self.table.block);
        slots.map(|slot| Slot(slot as u32))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::run::manifest::{Spsa, Subspace};

    fn dealt(slots_per_round: u32, members: u16, probes: u16, fixed: bool) -> Vec<BTreeSet<Slot>> {
        let manifest = Manifest {
            spsa: Some(Spsa {
                probes,
                rows: 1,
                fixed,
                width: Default::default(),
                committee: false,
                row_parts: false,
                costly: None,
            }),
            ..Manifest::template_with(Subspace {
                slots_per_round,
                redundancy: 3,
                ..Subspace::default()
            })
        };
        let active = Vec::from_iter((0..members).map(Origin));
        let table = Table::new(&manifest, active.len(), probes.into());
        let deal = Deal::new(table, &RunId([1; 32]), Round(2), active.len(), &active);
        let all = Vec::from_iter(
            active.iter().map(|&origin| BTreeSet::from_iter(deal.assignment(origin))),
        );
        assert!(all.iter().all(|slots| slots.len() == table.probes()), "{table:?}");
        all
    }

    #[test]
    fn each_probed_slot_has_at_least_three_members_in_a_run_of_any_size() {
        for slots in [1, 5, 64, 1000, 4096, 16384] {
            for members in [1, 2, 3, 4, 7, 64, 100] {
                for (probes, fixed) in
                    [(1, true), (100, true), (96, false), (1756, false), (1756, true)]
                {
                    let mut counts = vec![0; slots as usize];
                    for slot in dealt(slots, members, probes, fixed).iter().flatten() {
                        counts[slot.0 as usize] += 1;
                    }
                    let fewest = counts.into_iter().filter(|count| *count > 0).min();
                    assert!(fewest >= Some(members.min(3)), "{slots} {members} {probes}");
                }
            }
        }
    }

    #[test]
    fn a_member_meets_all_others_in_a_round() {
        for members in [7, 16] {
            let all = dealt(4096, members, 3 * 4096 / members, false);
            assert!(all.iter().all(|a| all.iter().all(|b| !a.is_disjoint(b))));
        }
    }

    #[test]
    fn a_fixed_number_of_probes_is_kept() {
        for probes in [3, 96, 99, 1500, 2048, 4096] {
            assert_eq!(dealt(4096, 7, probes, true)[0].len(), usize::from(probes));
        }
    }
}
