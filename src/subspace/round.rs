//! A round: which member measures which slots, and what their records add to the model.
//!
//! # Assignments
//!
//! A round has `K` slots, each a shared direction. One keyed permutation numbers the `A` active members, and a second
//! one orders the slots. Member number `i` starts its assignment at position `⌊i·K/A⌋` of this order and goes on cyclically.
//! So assignments of equal length cover every slot equally often.
//!
//! An aggregation rule can compare members only in slots that they share, and probing members fill only the beginnings of their
//! assignments. So with such a rule, the order is read as a table with a column per member. A member takes `r` cells of each row: its
//! own, and others that shift from row to row. Then `r` members share each slot, however short their assignments are, and a member
//! meets many others in every round. There is no slot in which a Byzantine member could hide.
//!
//! # The update
//!
//! Each assignment is first scaled down to at most the median size. With one step per round, the update is
//! then [that of SPSA](crate::spsa::update).
//!
//! With local steps ([`crate::subspace::pace`]), the update is what the members' paths add up to:
//!
//! ```text
//! c_k = −η(t) · H · clip(v_k, ±3 rms) / min(K, 4096)
//! ```
//!
//! `v_k` is the mean projected gradient along the paths, and `H` the usual number of steps. The values of a member with `H_i` steps are first
//! multiplied by `H_i / H`. A record that comes late changes little
//! more than the coefficients of its own slots.
//!
//! # Momentum
//!
//! With local steps, an update goes on in later rounds. After `a` further rounds, the model contains `1 + m + … + m^(a+1)`
//! times the update (Nesterov's momentum, [`OuterMomentum`](super::outer_momentum::OuterMomentum)). So momentum has no state of its own.

use std::ops::Range;
use std::sync::Arc;

use bincode::{Decode, Encode};

use super::black_box;
use crate::aggregation::{Aggregator, Choice, Limits, RoundRecords, RoundValues};
use crate::base::id::{Origin, Round, RunId, Slot};
use crate::base::sample::KeyedRng;
use crate::model::direction::PAGE_SLOTS;
use crate::model::params::coefficients;
use crate::run::manifest::{Manifest, SLOTS_MAX};
use crate::spsa::aggregation::SIZED_MIN;
use crate::spsa::lb8;
use crate::spsa::update::{self, CLIP, RoundUpdate};

/// The order of slots in one round, for every origin.
#[derive(Clone, Debug)]
pub struct SlotOrder {
    /// Keyed permutation of the slots.
    order: Vec<u32>,
    deal: Deal,
    /// Where an origin's own part starts, or its column, by roster position.
    starts: Vec<u32>,
}

/// How assignments lead through the order of slots.
#[derive(Clone, Copy, Debug)]
enum Deal {
    /// Through this number of common slots, and then cyclically through the others.
    Cycle { common: usize },
    /// Through `shared` cells in each row of a table, and then through the other cells.
    Table { columns: usize, shared: usize },
}

/// How the slots of all rounds are dealt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Dealing {
    slots: u32,
    is_shuffled: bool,
    /// The slots with which all assignments begin, unless they interleave.
    common: u32,
    /// The members that share each slot, if assignments interleave.
    shared: Option<u16>,
}

impl Dealing {
    /// That of a run.
    pub fn of(manifest: &Manifest) -> Dealing {
        let interleaves = manifest.interleaves_assignments() || manifest.is_black_box();
        Dealing {
            slots: manifest.subspace.slots_per_round,
            // The first slots of a page are orthogonal even in few parameters.
            is_shuffled: !manifest.is_black_box(),
            common: manifest.common_slots(),
            shared: interleaves.then_some(manifest.subspace.redundancy),
        }
    }

    /// Whether a round can be dealt in this way.
    pub fn is_valid(&self) -> bool {
        self.common < self.slots && self.slots <= SLOTS_MAX && self.shared != Some(0)
    }
}

impl SlotOrder {
    /// Deals the slots of a round to `roster_len` origins. The `active` ones are expected to work.
    pub fn new(
        Dealing { slots, is_shuffled, common, shared }: Dealing,
        run: &RunId,
        round: Round,
        roster_len: usize,
        active: &[Origin],
    ) -> SlotOrder {
        let mut rng = KeyedRng::new("rumormill v1 deal", run, &[&round.0.to_le_bytes()]);
        let mut order: Vec<u32> = (0..slots).collect();
        if is_shuffled {
            rng.shuffle(&mut order);
        }
        let mut members: Vec<u16> = active.iter().map(|origin| origin.0).collect();
        rng.shuffle(&mut members);
        let common = common as usize;
        let columns = members.len().max(1);
        let (deal, places) = match shared {
            Some(shared) => (Deal::Table { columns, shared: columns.min(shared.into()) }, columns),
            None => (Deal::Cycle { common }, slots as usize - common),
        };
        let mut starts = vec![0; roster_len];
        let mut works = vec![false; roster_len];
        for (position, &member) in members.iter().enumerate() {
            starts[usize::from(member)] = (position * places / columns) as u32;
            works[usize::from(member)] = true;
        }
        // Members that come back after an absence share the assignment of another member.
        let mut absent = 0;
        for (origin, start) in starts.iter_mut().enumerate() {
            if !works[origin] {
                *start = (absent * places / columns) as u32 % places.max(1) as u32;
                absent += 1;
            }
        }
        SlotOrder { order, deal, starts }
    }

    /// Number of slots.
    pub fn slots(&self) -> usize {
        self.order.len()
    }

    /// The slots of an origin's records in order, from its first one on.
    pub fn assignment(&self, origin: Origin) -> impl Iterator<Item = Slot> + '_ {
        let start = self.starts.get(origin.index()).copied().unwrap_or(0) as usize;
        let len = self.order.len();
        let (rows, positions) = match self.deal {
            Deal::Cycle { .. } => (1, len),
            Deal::Table { columns, .. } => (len.div_ceil(columns), len.next_multiple_of(columns)),
        };
        let index = move |position: usize| match self.deal {
            Deal::Cycle { common } if position < common => position,
            Deal::Cycle { .. } if position + start < len => position + start,
            Deal::Cycle { common } => position + start - (len - common),
            Deal::Table { columns, shared } => {
                let (row, cell) = match position < rows * shared {
                    true => (position / shared, position % shared),
                    false => (position % rows, position / rows),
                };
                let shift = |other: usize| 1 + (row * (shared - 1) + other) % (columns - 1);
                row * columns + (start + cell.checked_sub(1).map_or(0, shift)) % columns
            }
        };
        // The last row of a table may not be full.
        (0..positions)
            .filter_map(move |position| self.order.get(index(position)))
            .map(|slot| Slot(*slot))
    }
}

/// The decoded records of a round, by member. A value is `None` where the member abstained.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MemberUpdates {
    /// The members, and where their values are.
    members: Vec<(Origin, Range<usize>)>,
    values: Vec<Option<f64>>,
}

/// How loud a member's values may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Clipping {
    /// See [`MemberUpdates::clip_to_median`].
    ToMedian,
    /// See [`MemberUpdates::clip_to_honest`], with this number of faulty members.
    ToHonest(usize),
    /// They stay as they are.
    Unclipped,
}

/// The value of each byte with the scale `2^exponent`. An abstention has none.
pub fn values_of_bytes(exponent: i32) -> [Option<f64>; 256] {
    std::array::from_fn(|byte| lb8::decode(byte as u8, exponent).map(f64::from))
}

impl MemberUpdates {
    /// Room for this number of assignments with this length.
    pub fn with_capacity(assignments: usize, len: usize) -> MemberUpdates {
        MemberUpdates {
            members: Vec::with_capacity(assignments),
            values: Vec::with_capacity(assignments * len),
        }
    }

    /// Adds a member's values, in the order of its assignment.
    #[inline]
    pub fn push(&mut self, origin: Origin, values: impl Iterator<Item = Option<f64>>) {
        let start = self.values.len();
        self.values.extend(values);
        self.members.push((origin, start..self.values.len()));
    }

    /// Drops the assignments of members that `counts` refuses.
    pub fn retain(&mut self, counts: impl Fn(Origin) -> bool) {
        let MemberUpdates { members, values } = self;
        members.retain(|(origin, range)| {
            if !counts(*origin) {
                values[range.clone()].fill(None);
            }
            counts(*origin)
        });
    }

    /// The values of all members.
    pub fn values(&self) -> impl Iterator<Item = f64> + '_ {
        self.values.iter().flatten().copied()
    }

    /// Clips the assignments, and then multiplies each by its origin's factor. A missing one is 1.
    pub fn clip_and_scale(&mut self, clipping: Clipping, factors: &[f64]) {
        match clipping {
            Clipping::ToMedian => self.clip_to_median(),
            Clipping::ToHonest(faulty) => self.clip_to_honest(faulty),
            Clipping::Unclipped => {}
        }
        self.scale(|origin| factors.get(origin.index()).copied().unwrap_or(1.0));
    }

    /// Scales every assignment down to the usual size, which is the median of all assignments' sizes. Of an even number of assignments, it is
    /// the smaller middle one.
    pub fn clip_to_median(&mut self) {
        let mut sizes: Vec<f64> = self
            .members
            .iter()
            .filter_map(|(_, range)| size(&self.values[range.clone()]))
            .collect();
        sizes.sort_by(f64::total_cmp);
        let Some(&usual) = sizes.get(sizes.len().saturating_sub(1) / 2) else { return };
        for (_, range) in &self.members {
            let assignment = &mut self.values[range.clone()];
            let size = size(assignment);
            for value in assignment.iter_mut().flatten() {
                *value = match size {
                    Some(size) if size > usual => *value * (usual / size),
                    Some(_) => *value,
                    None => value.clamp(-CLIP * usual, CLIP * usual),
                };
            }
        }
    }

    /// Clips all values to the largest one that is left without the `faulty` loudest members, unless that is zero. So a liar is no
    /// louder than some honest member.
    pub fn clip_to_honest(&mut self, faulty: usize) {
        let loudest = |(_, range): &(Origin, Range<usize>)| {
            self.values[range.clone()].iter().flatten().fold(0.0, |most, own| own.abs().max(most))
        };
        let mut all = Vec::from_iter(self.members.iter().map(loudest));
        all.sort_by(|a, b| b.total_cmp(a));
        if let Some(&most) = all.get(faulty).filter(|most| **most > 0.0) {
            self.values.iter_mut().flatten().for_each(|value| *value = value.clamp(-most, most));
        }
    }

    /// Multiplies each member's assignment by a factor.
    pub fn scale(&mut self, factor: impl Fn(Origin) -> f64) {
        for (origin, range) in &self.members {
            let factor = factor(*origin);
            if factor != 1.0 {
                self.values[range.clone()].iter_mut().flatten().for_each(|value| *value *= factor);
            }
        }
    }

    /// Calls `visit` with the member and the slot of each value.
    pub fn for_each(&self, slot_order: &SlotOrder, mut visit: impl FnMut(Origin, usize, f64)) {
        for (origin, range) in &self.members {
            for (slot, value) in slot_order.assignment(*origin).zip(&self.values[range.clone()]) {
                value.inspect(|value| visit(*origin, slot.0 as usize, *value));
            }
        }
    }

    /// The values by slot.
    pub fn by_slot(&self, slot_order: &SlotOrder) -> RoundValues {
        let mut slots = vec![Vec::new(); slot_order.slots()];
        self.for_each(slot_order, |origin, slot, value| slots[slot].push((origin, value)));
        RoundValues { slots }
    }
}

/// Root mean square of an assignment's values; `None` if the assignment is too short.
fn size(assignment: &[Option<f64>]) -> Option<f64> {
    if assignment.len() < SIZED_MIN {
        return None;
    }
    let (count, sum) =
        assignment.iter().flatten().fold((0, 0.0), |(count, sum), v| (count + 1, sum + v * v));
    (count >= SIZED_MIN).then(|| (sum / count as f64).sqrt())
}

/// How long a round's update is.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub enum OuterStep {
    /// It has this length, whatever the projected gradients.
    Length(f64),
    /// It is the path of this number of steps of length one: the learning rate times the number of steps.
    Path(f64),
    /// Its coefficients have this length, however many they are ([`black_box`]).
    Unit(f64),
}

/// What a round adds to the model, with the weights of `choice`. Up to `faulty` origins may lie.
pub fn round_update(
    selection: &dyn Aggregator,
    outer_step: OuterStep,
    round: &RoundRecords,
    Choice { weights, trust }: Choice,
    faulty: usize,
) -> RoundUpdate {
    let clip = selection.clip().map_or(f64::INFINITY, |clip| clip * round.typical());
    let limits = Limits { faulty, clip };
    let slots = round.values().slots.iter();
    let averages: Vec<Option<f64>> =
        slots.map(|slot| selection.combine(slot, &weights, limits)).collect();
    RoundUpdate { pages: pages(outer_step, &averages), weights, trust, faulty }
}

/// [`round_update`] with the same weight for all origins. `assignments` must not contain excluded origins.
pub fn mean_update(
    slot_order: &SlotOrder,
    outer_step: OuterStep,
    assignments: &MemberUpdates,
    origins: usize,
) -> RoundUpdate {
    let mut sums = vec![(0.0, 0u32); slot_order.slots()];
    let mut weights = vec![0.0; origins];
    assignments.for_each(slot_order, |origin, slot, value| {
        let (sum, count) = &mut sums[slot];
        (*sum, *count) = (*sum + value, *count + 1);
        weights[origin.index()] = 1.0;
    });
    let mean = |&(sum, count): &(f64, u32)| (count > 0).then(|| sum / f64::from(count));
    let means: Vec<Option<f64>> = sums.iter().map(mean).collect();
    RoundUpdate { pages: pages(outer_step, &means), weights, trust: Vec::new(), faulty: 0 }
}

fn pages(outer_step: OuterStep, averages: &[Option<f64>]) -> Vec<Arc<[i64]>> {
    match outer_step {
        OuterStep::Length(step) => update::normalized(averages, step),
        OuterStep::Unit(step) => {
            let units = black_box::normalized(averages);
            units.chunks(PAGE_SLOTS).map(|page| coefficients(page, -step)).collect()
        }
        OuterStep::Path(step) => {
            let rows = averages.len().min(PAGE_SLOTS) as f64;
            update::pages(averages, |average, rms| {
                -step * average.clamp(-CLIP * rms, CLIP * rms) / rows
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aggregation::Rule;
    use crate::run::manifest::Subspace;
    use crate::spsa::aggregation::{Candidates, choose};

    /// The order of slots in some round of a run in which all members work.
    fn dealt(manifest: &Manifest, members: u16) -> SlotOrder {
        let active = Vec::from_iter((0..members).map(Origin));
        SlotOrder::new(Dealing::of(manifest), &RunId([2; 32]), Round(5), active.len(), &active)
    }

    fn taken(slots: &SlotOrder, origin: u16, len: usize) -> Vec<u32> {
        slots.assignment(Origin(origin)).take(len).map(|slot| slot.0).collect()
    }

    #[test]
    fn equal_assignments_cover_every_slot_equally_often() {
        let manifest = Manifest::template_with(Subspace {
            slots_per_round: 32,
            redundancy: 3,
            ..Subspace::default()
        });
        let slots = dealt(&manifest, 8);
        assert_eq!(manifest.assignment_len(8), 12);
        let mut records = vec![0; 32];
        for origin in 0..8 {
            taken(&slots, origin, 12).into_iter().for_each(|slot| records[slot as usize] += 1);
        }
        assert!(records.iter().all(|&count| count == 3), "{records:?}");
    }

    #[test]
    fn short_assignments_that_are_compared_share_every_slot_and_meet_all_members() {
        for (slots_per_round, count) in [(4096, 7), (100, 11), (64, 2), (4, 9), (50, 1)] {
            let manifest = Manifest::template_with(Subspace {
                slots_per_round,
                selection: Rule::Nna,
                redundancy: 3,
                ..Subspace::default()
            });
            let slots = dealt(&manifest, count);
            let assignments =
                |len| Vec::from_iter((0..count).map(|origin| taken(&slots, origin, len)));
            for mut whole in assignments(usize::MAX) {
                whole.sort_unstable();
                assert!(whole.into_iter().eq(0..slots_per_round));
            }
            let usual = assignments(manifest.assignment_len(count.into())).concat();
            assert!((0..slots_per_round).all(|slot| usual.contains(&slot)));
            if count == 7 {
                let short = assignments(24);
                let sharing =
                    |slot| short.iter().filter(|assignment| assignment.contains(slot)).count();
                assert!(short.iter().flatten().all(|slot| sharing(slot) == 3));
                assert!(
                    short
                        .iter()
                        .all(|assignment| assignment.iter().any(|slot| short[0].contains(slot)))
                );
            }
        }
    }

    #[test]
    fn in_older_runs_assignments_that_are_compared_begin_with_common_slots() {
        let manifest = Manifest {
            version: 15,
            subspace: Subspace {
                slots_per_round: 512,
                selection: Rule::Nnm,
                ..Subspace::default()
            },
            ..Manifest::template()
        };
        let slots = dealt(&manifest, 5);
        let first = taken(&slots, 0, 512);
        for origin in 1..5 {
            let mut assignment = taken(&slots, origin, 512);
            assert_eq!(assignment[..128], first[..128]);
            assert_ne!(assignment[128], first[128]);
            assignment.sort_unstable();
            assert_eq!(assignment, (0..512).collect::<Vec<u32>>());
        }
    }

    #[test]
    fn the_deal_is_pinned() {
        let manifest =
            Manifest::template_with(Subspace { slots_per_round: 8, ..Subspace::default() });
        let slots = dealt(&manifest, 4);
        // These values are part of the wire protocol.
        assert_eq!(slots.order, [1, 7, 4, 0, 5, 6, 3, 2]);
        assert_eq!(taken(&slots, 1, 8), [4, 0, 5, 6, 3, 2, 1, 7]);
        assert_eq!(taken(&slots, 2, 4), [5, 6, 3, 2]);
    }

    const EVERYBODY: Candidates<'static> = Candidates {
        origins: 1,
        faulty: 0,
        excluded: &[],
        reputation: &[],
        rejected: &[],
        weights: &[],
    };

    fn values(slots: &[f64]) -> RoundRecords {
        RoundValues { slots: slots.iter().map(|&value| vec![(Origin(0), value)]).collect() }.into()
    }

    fn chosen(
        manifest: &Manifest,
        length: f64,
        round: &RoundRecords,
        candidates: Candidates<'_>,
    ) -> RoundUpdate {
        let choice = choose(manifest, &[round], candidates);
        round_update(manifest.rule(), OuterStep::Length(length), round, choice, candidates.faulty)
    }

    fn update(slots: &[f64]) -> Vec<i64> {
        chosen(&Manifest::template(), 1.0, &values(slots), EVERYBODY).pages[0].to_vec()
    }

    #[test]
    fn coefficients_do_not_depend_on_the_scale_of_the_losses() {
        let one = update(&[1.0, -2.0, 0.5]);
        assert_eq!(one, update(&[1024.0, -2048.0, 512.0]));
        assert_eq!(one[0], -one[2] * -2);
        assert!(one[0] < 0, "the step goes against the gradient");
    }

    #[test]
    fn by_hand() {
        // v/rms = 0.6745, two covered slots, step 1.
        let expected = (-0.6745_f64 / 2.0 * (1_u64 << 40) as f64).round_ties_even() as i64;
        assert!(update(&[0.6745, 0.6745]).iter().all(|c| (c - expected).abs() <= 1));
        // One huge value moves the model by its clip at most.
        let wild = update(&[1.0, 1.0, 1.0, 1e6])[3] as f64 / (1_u64 << 40) as f64;
        assert_eq!(wild, -CLIP / 4.0);
    }

    #[test]
    fn updates_are_clipped_as_by_hand() {
        // The sizes are 1, 2, 4 and 8, and the smaller middle one is 2. The last assignment is too short to be judged.
        let mut assignments = MemberUpdates::default();
        for origin in 0..4 {
            let size = f64::from(1 << origin);
            assignments.push(
                Origin(origin),
                [Some(size), Some(-size)].repeat(4).into_iter().chain([None]),
            );
        }
        assignments.push(Origin(4), [100.0, 0.5].map(Some).into_iter());
        assignments.clip_to_median();
        assert!(assignments.values().step_by(8).eq([1.0, 2.0, 2.0, 2.0, 6.0]));
        assert_eq!((assignments.values[37], assignments.values[35]), (Some(0.5), None));
        MemberUpdates::default().clip_to_median();
    }

    /// Both ways to compute a mean, with several origins per slot and one that is excluded.
    #[test]
    fn the_mean_is_that_of_the_rule() {
        let manifest = Manifest::template_with(Subspace {
            slots_per_round: 40,
            redundancy: 3,
            ..Subspace::default()
        });
        let slot_order = dealt(&manifest, 5);
        let mut rng = crate::base::sample::KeyedRng::from_seed("rumormill v2 test", 1, 0);
        let mut assignments = MemberUpdates::default();
        for origin in 0..4 {
            assignments.push(Origin(origin), (0..24).map(|_| Some(f64::from(rng.symmetric(1.0)))));
        }
        assignments.values[27] = None;
        let mean = mean_update(&slot_order, OuterStep::Length(0.25), &assignments, 5);
        let measured = assignments.by_slot(&slot_order).into();
        let candidates = Candidates { origins: 5, ..EVERYBODY };
        assert_eq!(mean, chosen(&manifest, 0.25, &measured, candidates));
        assert_eq!(mean.weights, [1.0, 1.0, 1.0, 1.0, 0.0]);
        let mut bytes = Vec::new();
        mean.write_digest_bytes(&mut bytes);
        assert_eq!(bytes.len(), 8 * 40);
    }

    #[test]
    fn excluded_origins_count_for_nothing_and_move_no_choice() {
        let manifest =
            Manifest::template_with(Subspace { selection: Rule::Stack, ..Subspace::default() });
        let honest = |slot: u16| [1.0, -0.5, 0.25, 2.0][usize::from(slot % 4)];
        let round = |attackers: u16| -> RoundRecords {
            let slot = |slot: u16| {
                let entry = |origin: u16| {
                    let value = if origin < 4 { honest(slot) } else { -3.0 * honest(slot) };
                    (Origin(origin), value * (1.0 + 0.01 * f64::from(origin)))
                };
                (0..4 + attackers).map(entry).collect()
            };
            RoundValues { slots: (0..40).map(slot).collect() }.into()
        };
        let update_of = |round: RoundRecords, origins, excluded: &[Origin]| {
            let candidates = Candidates {
                origins,
                faulty: 1,
                excluded,
                reputation: &[],
                rejected: &[],
                weights: &[],
            };
            chosen(&manifest, 0.25, &round, candidates)
        };
        let without = update_of(round(0), 4, &[]);
        let with = update_of(round(5), 9, &[4, 5, 6, 7, 8].map(Origin));
        assert_eq!(with.weights[..4], without.weights[..]);
        assert_eq!(with.weights[4..], [0.0; 5]);
        let signs = |update: &RoundUpdate| -> Vec<i64> {
            update.pages[0].iter().map(|value| value.signum()).collect()
        };
        assert_eq!(signs(&with), signs(&without));
        assert_ne!(
            signs(&with),
            signs(&update_of(round(5), 9, &[])),
            "the Byzantine members are the majority"
        );
    }
}
