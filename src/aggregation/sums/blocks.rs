//! The sums of a round whose members measure blocks of neighboring slots.
//!
//! Values are added in a fixed number of lanes, without fused operations. So these loops can use
//! vector instructions, and still give the same bits everywhere.

use multiversion::multiversion;

use super::{GATE, Magnitudes, Pair, RoundRecords, RoundSums, SCORING_CLIP, SIZE_CLIP};
use crate::base::id::Origin;

const LANES: usize = 8;

/// The sums of pairs are merged when they reach this number, because small blocks can make millions.
const UNMERGED_MAX: usize = 1 << 16;

/// The values of one member in one block. It may have measured only the block's beginning.
#[derive(Clone, Copy, Debug)]
pub struct BlockValues<'a> {
    /// The block's first slot.
    pub first_slot: usize,
    /// The member.
    pub origin: Origin,
    /// Its values from that slot on. An abstention is NaN.
    pub values: &'a [f32],
}

impl BlockValues<'_> {
    /// Whether both belong to the same block.
    pub fn is_beside(&self, other: &Self) -> bool {
        self.first_slot == other.first_slot
    }
}

impl RoundRecords {
    /// The sums over blocks that are sorted by slot, and then by member. The values and their
    /// `typical` magnitude are multiples of `unit`.
    pub fn of_blocks(blocks: &[BlockValues<'_>], typical: f32, unit: f64) -> RoundRecords {
        let origins = blocks.iter().map(|block| block.origin.index() + 1).max().unwrap_or(0);
        let inverse = if typical > 0.0 { 1.0 / typical } else { 1.0 };
        let mut sizes = vec![Magnitudes::default(); origins];
        let mut pairs = Vec::new();
        let mut pairs_max = UNMERGED_MAX;
        for members in blocks.chunk_by(BlockValues::is_beside) {
            if pairs.len() > pairs_max {
                pairs = merged(pairs);
                pairs_max = pairs_max.max(2 * pairs.len());
            }
            let mut shared = vec![0.0_f64; members.len()];
            for (index, a) in members.iter().enumerate() {
                for (other, b) in members.iter().enumerate().skip(index + 1) {
                    let [slots, difference, product, energy @ ..] =
                        pair_sums(a.values, b.values, inverse);
                    shared[index] = shared[index].max(slots);
                    shared[other] = shared[other].max(slots);
                    let difference = difference * unit * unit;
                    pairs.push(Pair {
                        a: a.origin.0,
                        b: b.origin.0,
                        slots,
                        difference,
                        product,
                        energy,
                    });
                }
                let [all, large, small, magnitude] = size_sums(a.values, inverse);
                let sum = &mut sizes[a.origin.index()];
                *sum = *sum + Magnitudes { all, large, small, shared: shared[index], magnitude };
            }
        }
        let counts = sizes.iter().map(|size| size.all as usize).collect();
        let sums = RoundSums { typical: f64::from(typical) * unit, pairs: merged(pairs), sizes };
        RoundRecords { counts, sums: sums.into(), ..RoundRecords::default() }
    }
}

/// Adds up the sums of each pair of origins.
fn merged(mut pairs: Vec<Pair>) -> Vec<Pair> {
    pairs.sort_by_key(|pair| (pair.a, pair.b));
    pairs.dedup_by(|next, sum| {
        let is_same = (next.a, next.b) == (sum.a, sum.b);
        if is_same {
            sum.slots += next.slots;
            sum.difference += next.difference;
            sum.product += next.product;
            sum.energy[0] += next.energy[0];
            sum.energy[1] += next.energy[1];
        }
        is_same
    });
    pairs.shrink_to_fit();
    pairs
}

/// The fields of a [`Pair`], in their order. `inverse` is one over the typical magnitude.
#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
fn pair_sums(a: &[f32], b: &[f32], inverse: f32) -> [f64; 5] {
    const CLIP: f32 = SCORING_CLIP as f32;
    let mut sums = [[0.0; LANES]; 5];
    for (a, b) in a.chunks(LANES).zip(b.chunks(LANES)) {
        let a = filled(a);
        let b = filled(b);
        for lane in 0..LANES {
            let is_shared = !a[lane].is_nan() & !b[lane].is_nan();
            let a = if is_shared { a[lane] } else { 0.0 };
            let b = if is_shared { b[lane] } else { 0.0 };
            let clipped_a = (a * inverse).clamp(-CLIP, CLIP);
            let clipped_b = (b * inverse).clamp(-CLIP, CLIP);
            sums[0][lane] += if is_shared { 1.0 } else { 0.0 };
            sums[1][lane] += (a - b) * (a - b);
            sums[2][lane] += clipped_a * clipped_b;
            sums[3][lane] += clipped_a * clipped_a;
            sums[4][lane] += clipped_b * clipped_b;
        }
    }
    totals(&sums)
}

/// The numbers of all, of large and of small values, and the sum of their magnitudes.
#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
fn size_sums(values: &[f32], inverse: f32) -> [f64; 4] {
    let mut sums = [[0.0; LANES]; 4];
    for values in values.chunks(LANES) {
        let values = filled(values);
        for lane in 0..LANES {
            let size = values[lane].abs() * inverse;
            sums[0][lane] += if size.is_nan() { 0.0 } else { 1.0 };
            sums[1][lane] += if size > GATE as f32 { 1.0 } else { 0.0 };
            sums[2][lane] += if size < 1.0 / GATE as f32 { 1.0 } else { 0.0 };
            sums[3][lane] += if size.is_nan() { 0.0 } else { size.min(SIZE_CLIP as f32) };
        }
    }
    totals(&sums)
}

/// Up to [`LANES`] values, and abstentions after them.
#[inline(always)]
fn filled(values: &[f32]) -> [f32; LANES] {
    if let Some(whole) = values.first_chunk() {
        return *whole;
    }
    let mut lanes = [f32::NAN; LANES];
    lanes[..values.len()].copy_from_slice(values);
    lanes
}

/// Inlined, this would lead the compiler to vectorize across the sums instead of the lanes.
#[inline(never)]
fn totals<const N: usize>(sums: &[[f32; LANES]; N]) -> [f64; N] {
    std::array::from_fn(|index| sums[index].iter().sum::<f32>().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aggregation::RoundValues;
    use crate::base::sample::KeyedRng;

    #[test]
    fn sums_of_blocks_equal_those_of_single_slots() {
        let mut rng = KeyedRng::from_seed("test", 1, 0);
        let mut value = || if rng.index(9) == 0 { f32::NAN } else { rng.symmetric(3.0).powi(3) };
        let parts = [(0, 0, 32), (0, 1, 32), (0, 3, 13), (32, 0, 5), (32, 1, 32), (64, 2, 32)].map(
            |(slot, origin, len)| (slot, Origin(origin), Vec::from_iter((0..len).map(|_| value()))),
        );
        let mut slots = vec![Vec::new(); 96];
        let mut blocks = Vec::new();
        for &(first_slot, origin, ref values) in &parts {
            blocks.push(BlockValues { first_slot, origin, values });
            for (slot, value) in (first_slot..).zip(values).filter(|(_, value)| !value.is_nan()) {
                slots[slot].push((origin, 4.0 * f64::from(*value)));
            }
        }
        let plain = RoundRecords::from(RoundValues { slots });
        let fast = RoundRecords::of_blocks(&blocks, plain.typical() as f32 / 4.0, 4.0);
        let numbers = |round: &RoundRecords| {
            let mut all = vec![round.typical()];
            for &Pair { a, b, slots, difference, product, energy } in &round.sums().pairs {
                all.extend([a.into(), b.into(), slots, difference, product, energy[0], energy[1]]);
            }
            for size in &round.sums().sizes {
                all.extend([size.all, size.large, size.small, size.magnitude]);
            }
            all
        };
        assert_eq!(fast.counts(), plain.counts());
        assert_eq!(numbers(&fast).len(), numbers(&plain).len());
        for (fast, plain) in numbers(&fast).into_iter().zip(numbers(&plain)) {
            assert!((fast - plain).abs() < 1e-5 * (1.0 + plain.abs()), "{fast} {plain}");
        }
    }
}
