//! Records: top-k compression with one byte for each group of parameters. The byte names the group's largest magnitude.
//!
//! Each tensor is cut into *blocks* of up to 32,768 parameters. A block is read as a table of `G` rows, and each row is rotated by
//! an offset that follows from the round's shared seed. A column is a *group*. A record has this for each block:
//!
//! ```text
//! low, step    two bfloat16 numbers, little endian
//! bytes        one per group: the row of its largest number (log₂ G bits), the sign, and a level (the other bits)
//! ```
//!
//! The number's magnitude is `low + level · step`. The byte 0 means that nothing changes. All bytes of the right size are a
//! valid record. Decoding uses only IEEE additions and multiplications in a fixed order, so every CPU gets the same bits.

use multiversion::multiversion;

use crate::base::id::{Round, RunId};
use crate::base::sample::KeyedRng;

/// Binary logarithm of the largest group. Its byte has a row and a sign, and no level.
pub const GROUP_LOG2_MAX: u8 = 7;

/// Parameters in a block. They fit the second-level cache.
const BLOCK: usize = 1 << 15;

/// Bytes of a block before those of its groups.
const HEADER: usize = 4;

/// A small tensor has smaller groups, so that it has at least this number of them.
const GROUPS_MIN: usize = 16;

/// The largest `low` and `step`: 2²⁰ as a bfloat16. Sums of their squares stay finite.
const MAGNITUDE_MAX: u16 = 0x4980;

/// Number of partial sums in a loop that is to become vector instructions.
const LANES: usize = 16;

/// The row of a group whose byte is zero.
const NO_ROW: u8 = u8::MAX;

/// Adding this rounds a small `f32` to an integer, which is then in the lowest bits.
pub(super) const ROUNDER: f32 = 12_582_912.0;

/// Some parameters of a tensor, and their place in a record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Block {
    pub(super) tensor: usize,
    /// Where its parameters begin in the flat arrays, and their number.
    pub(super) offset: usize,
    pub(super) len: usize,
    /// Where its bytes begin in a record.
    at: usize,
    group_log2: u8,
}

impl Block {
    pub(super) fn groups(&self) -> usize {
        self.len.div_ceil(1 << self.group_log2)
    }

    fn record_len(&self) -> usize {
        HEADER + self.groups()
    }
}

fn blocks(tensors: &[u64], group_log2: u8) -> impl Iterator<Item = Block> + '_ {
    let lens = tensors.iter().enumerate().flat_map(|(tensor, &len)| {
        (0..len as usize).step_by(BLOCK).map(move |first| (tensor, BLOCK.min(len as usize - first)))
    });
    lens.scan((0, 0), move |(offset, at), (tensor, len)| {
        let group_log2 = group_log2.min((len / GROUPS_MIN).max(1).ilog2() as u8);
        let block = Block { tensor, offset: *offset, len, at: *at, group_log2 };
        (*offset, *at) = (*offset + len, *at + block.record_len());
        Some(block)
    })
}

/// The size of a record in bytes, for tensors of these sizes.
pub fn record_len(tensors: &[u64], group_log2: u8) -> usize {
    blocks(tensors, group_log2).map(|block| block.record_len()).sum()
}

/// The groups of a round.
#[derive(Clone, Debug)]
pub struct Codec {
    pub(super) blocks: Vec<Block>,
    /// How far each row is rotated, in 2⁻³² of its length.
    turns: [u32; 1 << GROUP_LOG2_MAX],
}

/// A block of a record, by group. The values are padded with zeros to whole lanes.
#[derive(Clone, Debug, Default)]
pub(super) struct Decoded {
    pub(super) rows: Vec<u8>,
    pub(super) values: Vec<f32>,
}

/// Finds the parameter that a group's row stands for.
pub(super) struct Places {
    groups: usize,
    turns: [u32; 1 << GROUP_LOG2_MAX],
}

impl Places {
    /// The index within the block. It is beyond the block for a row that the group does not have.
    #[inline(always)]
    pub(super) fn index(&self, group: usize, row: u8) -> usize {
        let turned = group + self.turns[usize::from(row) % self.turns.len()] as usize;
        usize::from(row) * self.groups + turned.min(turned.wrapping_sub(self.groups))
    }

    /// [`Places::index`] for all groups.
    pub(super) fn indices(&self, rows: &[u8], indices: &mut Vec<u32>) {
        indices.resize(rows.len(), 0);
        indices_of(&self.turns, self.groups as u32, rows, indices);
    }
}

#[multiversion(targets("x86_64+avx512f+avx512bw+avx512vl", "x86_64+avx2+bmi2", "aarch64+neon"))]
fn indices_of(turns: &[u32; 1 << GROUP_LOG2_MAX], groups: u32, rows: &[u8], indices: &mut [u32]) {
    for (group, (index, &row)) in indices.iter_mut().zip(rows).enumerate() {
        let turned = group as u32 + turns[usize::from(row) % turns.len()];
        *index = u32::from(row) * groups + turned.min(turned.wrapping_sub(groups));
    }
}

impl Codec {
    /// The groups of `2^group_log2` parameters in a round, for tensors of these sizes.
    pub fn new(tensors: &[u64], group_log2: u8, draws: &RunId, round: Round) -> Codec {
        let mut rng = KeyedRng::new("rumormill v20 groups", draws, &[&round.0.to_le_bytes()]);
        let blocks = blocks(tensors, group_log2.min(GROUP_LOG2_MAX)).collect();
        Codec { blocks, turns: std::array::from_fn(|_| rng.next_u32()) }
    }

    /// The size of a record, in bytes.
    pub fn record_len(&self) -> usize {
        self.blocks.last().map_or(0, |last| last.at + last.record_len())
    }

    /// The number of parameters.
    pub fn dim(&self) -> usize {
        self.blocks.last().map_or(0, |last| last.offset + last.len)
    }

    pub(super) fn places(&self, block: &Block) -> Places {
        let groups = block.groups();
        let turns = self.turns.map(|turn| ((u64::from(turn) * groups as u64) >> 32) as u32);
        Places { groups, turns }
    }

    /// The record of one value per parameter. `None` if a value is not finite, or above a million in magnitude.
    ///
    /// # Panics
    /// If there are fewer values than parameters.
    pub fn encode(&self, values: &[f32]) -> Option<Vec<u8>> {
        let (mut record, mut keys) = (vec![0; self.record_len()], Vec::new());
        let encode = |block: &Block| {
            let (values, out) = (&values[block.offset..][..block.len], &mut record[block.at..]);
            encode_block(block, &self.places(block), values, &mut keys, out)
        };
        self.blocks.iter().all(encode).then_some(record)
    }

    /// Adds `factor` times a record to one value per parameter.
    ///
    /// # Panics
    /// If the record or the values are too short.
    pub fn add_to(&self, record: &[u8], factor: f32, values: &mut [f32]) {
        let mut decoded = Decoded::default();
        for block in &self.blocks {
            let (places, values) = (self.places(block), &mut values[block.offset..][..block.len]);
            decoded.read(block, &places, record);
            for (group, (&row, value)) in decoded.rows.iter().zip(&decoded.values).enumerate() {
                if let Some(sum) = values.get_mut(places.index(group, row)) {
                    *sum += factor * value;
                }
            }
        }
    }

    /// The norm of the part of some values, one per parameter, that lies along a record. It is zero for an empty record.
    pub fn project(&self, record: &[u8], values: &[f32]) -> f64 {
        let (mut decoded, mut product, mut square) = (Decoded::default(), 0.0, f64::MIN_POSITIVE);
        for block in &self.blocks {
            let (places, values) = (self.places(block), &values[block.offset..][..block.len]);
            decoded.read(block, &places, record);
            let groups = decoded.rows.iter().zip(&decoded.values).enumerate();
            let term = |(group, (row, value)): (usize, (&u8, &f32))| {
                Some(value * values.get(places.index(group, *row))?)
            };
            product += f64::from(groups.filter_map(term).sum::<f32>());
            square += f64::from(dot(&decoded, &decoded));
        }
        product / square.sqrt()
    }

    /// The values of a record, one per parameter.
    pub fn decode(&self, record: &[u8]) -> Vec<f32> {
        let mut values = vec![0.0; self.dim()];
        self.add_to(record, 1.0, &mut values);
        values
    }

    /// The dot products of all pairs of records: their Gram matrix.
    pub fn gram(&self, records: &[&[u8]]) -> Vec<Vec<f64>> {
        self.gram_in(&self.blocks, records)
    }

    /// The Gram matrix of the last tensor alone.
    pub fn last_gram(&self, records: &[&[u8]]) -> Vec<Vec<f64>> {
        let last = self.blocks.chunk_by(|a, b| a.tensor == b.tensor).next_back();
        self.gram_in(last.unwrap_or_default(), records)
    }

    fn gram_in(&self, blocks: &[Block], records: &[&[u8]]) -> Vec<Vec<f64>> {
        let mut gram = vec![vec![0.0; records.len()]; records.len()];
        let mut decoded = vec![Decoded::default(); records.len()];
        for block in blocks {
            let places = self.places(block);
            for (decoded, record) in decoded.iter_mut().zip(records) {
                decoded.read(block, &places, record);
            }
            for (a, first) in decoded.iter().enumerate() {
                for (b, second) in decoded[..=a].iter().enumerate() {
                    gram[a][b] += f64::from(dot(first, second));
                    gram[b][a] = gram[a][b];
                }
            }
        }
        gram
    }
}

impl Decoded {
    /// Decodes a block of a record.
    pub(super) fn read(&mut self, block: &Block, places: &Places, record: &[u8]) {
        let (header, bytes) = record[block.at..][..block.record_len()].split_at(HEADER);
        let [low, step] = [0, 2].map(|at| {
            from_bfloat16(u16::from_le_bytes([header[at], header[at + 1]]).min(MAGNITUDE_MAX))
        });
        let padded = bytes.len().next_multiple_of(LANES);
        self.rows.resize(padded, 0);
        self.values.resize(padded, 0.0);
        self.rows[bytes.len()..].fill(NO_ROW);
        self.values[bytes.len()..].fill(0.0);
        decode_bytes(bytes, block.group_log2, [low, step], &mut self.rows, &mut self.values);
        if !block.len.is_multiple_of(1 << block.group_log2) {
            // The last rows are not full.
            for (group, (row, value)) in self.rows.iter_mut().zip(&mut self.values).enumerate() {
                if places.index(group, *row) >= block.len {
                    (*row, *value) = (NO_ROW, 0.0);
                }
            }
        }
    }
}

fn from_bfloat16(bits: u16) -> f32 {
    f32::from_bits(u32::from(bits) << 16)
}

fn to_bfloat16(value: f32) -> u16 {
    (((value.max(0.0).to_bits() + 0x8000) >> 16) as u16).min(MAGNITUDE_MAX)
}

#[multiversion(targets("x86_64+avx512f+avx512bw+avx512vl", "x86_64+avx2+bmi2", "aarch64+neon"))]
fn decode_bytes(
    bytes: &[u8],
    group_log2: u8,
    [low, step]: [f32; 2],
    rows: &mut [u8],
    values: &mut [f32],
) {
    let level_bits = u32::from(GROUP_LOG2_MAX - group_log2);
    for ((&byte, row), value) in bytes.iter().zip(rows).zip(values) {
        let code = u32::from(byte);
        let magnitude = low + (code & ((1 << level_bits) - 1)) as i32 as f32 * step;
        let signed = magnitude.to_bits() | (code >> level_bits) << 31;
        *row = if byte == 0 { NO_ROW } else { (code >> (level_bits + 1)) as u8 };
        *value = f32::from_bits(if byte == 0 { 0 } else { signed });
    }
}

/// The dot product of two records in a block.
#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
pub(super) fn dot(a: &Decoded, b: &Decoded) -> f32 {
    let rows = a.rows.as_chunks::<LANES>().0.iter().zip(b.rows.as_chunks::<LANES>().0);
    let values = a.values.as_chunks::<LANES>().0.iter().zip(b.values.as_chunks::<LANES>().0);
    let mut sums = [0.0_f32; LANES];
    for ((rows_a, rows_b), (values_a, values_b)) in rows.zip(values) {
        for lane in 0..LANES {
            let is_same = u32::from(rows_a[lane] == rows_b[lane]).wrapping_neg();
            sums[lane] += f32::from_bits((values_a[lane] * values_b[lane]).to_bits() & is_same);
        }
    }
    sums.iter().sum()
}

/// Writes the bytes of a block. Returns `false` if a value is out of range.
///
/// A *key* is a value's magnitude, with its row and sign instead of the last eight bits. So a group's largest key has all that the
/// byte needs.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512vl", "x86_64+avx2+bmi2", "aarch64+neon"))]
fn encode_block(
    block: &Block,
    places: &Places,
    values: &[f32],
    keys: &mut Vec<u32>,
    out: &mut [u8],
) -> bool {
    let groups = places.groups;
    keys.clear();
    keys.resize(groups.next_multiple_of(LANES), 0);
    for (row, values) in values.chunks(groups).enumerate() {
        let turn = places.turns[row] as usize;
        let (wrapped, straight) = values.split_at(turn.min(values.len()));
        for (first, values) in [(0, straight), (groups - turn, wrapped)] {
            for (key, value) in keys[first..].iter_mut().zip(values) {
                let bits = value.to_bits();
                *key = (*key).max(bits & 0x7fff_ff00 | (row as u32) << 1 | bits >> 31);
            }
        }
    }
    let largest = keys.iter().fold(0, |largest, key| largest.max(*key));
    if largest >> 16 >= u32::from(MAGNITUDE_MAX) {
        return false;
    }
    let level_bits = u32::from(GROUP_LOG2_MAX - block.group_log2);
    let ladder = Ladder::fit(keys, magnitude(largest), 1 << level_bits);
    let header = [ladder.low, ladder.step].map(to_bfloat16);
    out[..HEADER].copy_from_slice(header.map(u16::to_le_bytes).as_flattened());
    let [low, step] = header.map(from_bfloat16);
    let ladder = Ladder::new(low, step, ladder.top);
    // The lowest level of the first row has no positive code. The next one may still be nearer than zero.
    let instead = if level_bits > 0 { 0.5 * (low + step) } else { f32::INFINITY };
    for (byte, &key) in out[HEADER..][..groups].iter_mut().zip(keys.iter()) {
        let level = (ladder.level(magnitude(key)) + ROUNDER).to_bits() & 0x7f;
        let code = (key & 0xff) << level_bits | level;
        let code = if code == 0 { u32::from(magnitude(key) > instead) } else { code };
        *byte = if magnitude(key) > 0.5 * low { code as u8 } else { 0 };
    }
    true
}

#[inline(always)]
fn magnitude(key: u32) -> f32 {
    f32::from_bits(key & !0xff)
}

/// The magnitudes that the bytes of a block can name.
#[derive(Clone, Copy)]
struct Ladder {
    low: f32,
    step: f32,
    inverse: f32,
    /// The highest level.
    top: f32,
}

/// With more levels, they are close enough without a fit.
const FITTED_LEVELS_MAX: u32 = 8;

impl Ladder {
    #[inline(always)]
    fn new(low: f32, step: f32, top: f32) -> Ladder {
        Ladder { low, step, inverse: if step > 1e-30 { 1.0 / step } else { 0.0 }, top }
    }

    /// The level that is nearest to a magnitude.
    #[inline(always)]
    fn level(&self, magnitude: f32) -> f32 {
        let exact = (magnitude - self.low) * self.inverse;
        let exact = if exact > 0.0 { exact } else { 0.0 };
        (if exact < self.top { exact } else { self.top } + ROUNDER) - ROUNDER
    }

    /// A ladder with a small squared error: a guess from the moments, and two steps of Lloyd's algorithm.
    #[inline(always)]
    fn fit(keys: &[u32], largest: f32, levels: u32) -> Ladder {
        let top = (levels - 1) as f32;
        if levels > FITTED_LEVELS_MAX || largest < 1e-18 {
            let low = largest / (2.0 * top + 1.0);
            return Ladder::new(low, 2.0 * low, top);
        }
        let [count, sum, squares] = sums(keys, |size| [f32::from(size > 0.0), size, size * size]);
        let (mean, deviation) =
            (sum / count, (squares / count - (sum / count).powi(2)).max(0.0).sqrt());
        let high = largest.min(squares / sum + 0.5 * top * deviation);
        let low = (mean - 1.3 * deviation).max(high / (2.0 * top + 1.0));
        let mut ladder = Ladder::new(low, (high - low) / top.max(1.0), top);
        for _ in 0..2 {
            let [count, levels, squares, sizes, products] = sums(keys, |size| {
                let (is_sent, level) = (f32::from(size > 0.5 * ladder.low), ladder.level(size));
                [is_sent, level, level * level, is_sent * size, level * size]
            });
            let spread = count * squares - levels * levels;
            let step = if spread > 0.5 {
                (count * products - levels * sizes) / spread
            } else {
                ladder.step
            };
            let low = (sizes - step * levels) / count;
            if low > 0.0 && step >= 0.0 {
                ladder = Ladder::new(low, step, top);
            }
        }
        ladder
    }
}

/// The sums of some terms over the magnitudes of all keys.
#[inline(always)]
fn sums<const N: usize>(keys: &[u32], terms: impl Fn(f32) -> [f32; N]) -> [f32; N] {
    let mut sums = [[0.0; LANES]; N];
    for keys in keys.as_chunks::<LANES>().0 {
        for (lane, key) in keys.iter().enumerate() {
            for (sums, term) in sums.iter_mut().zip(terms(magnitude(*key))) {
                sums[lane] += term;
            }
        }
    }
    sums.map(|lanes| lanes.iter().sum())
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(in crate::sparse) const DRAWS: RunId = RunId([7; 32]);

    /// Sums of uniform numbers, which are nearly normal.
    pub(crate) fn noise(len: usize, seed: u64) -> Vec<f32> {
        let mut rng = KeyedRng::from_seed("test", seed, 0);
        (0..len).map(|_| (0..4).map(|_| rng.symmetric(0.01)).sum()).collect()
    }

    fn product(a: &[f32], b: &[f32]) -> f64 {
        a.iter().zip(b).map(|(a, b)| f64::from(*a) * f64::from(*b)).sum()
    }

    #[test]
    fn a_record_has_a_byte_per_group_and_small_tensors_have_small_groups() {
        assert_eq!(record_len(&[1 << 16], 5), 2 * (HEADER + 1024));
        assert_eq!(record_len(&[10, 0, 64], 5), 2 * HEADER + 10 + 16);
    }

    #[test]
    fn each_byte_names_the_largest_number_of_its_group() {
        let (tensors, values) = ([40_003, 700, 5], noise(40_708, 1));
        for group_log2 in 0..=GROUP_LOG2_MAX {
            let codec = Codec::new(&tensors, group_log2, &DRAWS, Round(3));
            let decoded = codec.decode(&codec.encode(&values).unwrap());
            for block in &codec.blocks {
                let places = codec.places(block);
                for group in 0..block.groups() {
                    let rows =
                        (0..1_u16 << block.group_log2).map(|row| places.index(group, row as u8));
                    let members: Vec<usize> = rows
                        .filter(|index| *index < block.len)
                        .map(|index| block.offset + index)
                        .collect();
                    let largest =
                        members.iter().map(|&index| values[index].abs()).fold(0.0, f32::max);
                    for &index in members.iter().filter(|&&index| decoded[index] != 0.0) {
                        assert!(
                            values[index].abs() > 0.9999 * largest
                                && values[index] * decoded[index] > 0.0
                        );
                    }
                }
            }
            // The levels are neither too high nor too low, and few groups stay silent.
            let bias = product(&decoded, &values) / product(&decoded, &decoded);
            assert!((bias - 1.0).abs() < 0.01, "{group_log2}: {bias}");
            let sent = decoded.iter().filter(|value| **value != 0.0).count();
            assert!(
                sent as f64 > 0.93 * (values.len() >> group_log2) as f64,
                "{group_log2}: {sent}"
            );
        }
    }

    #[test]
    fn groups_change_with_the_round() {
        let values = noise(4096, 2);
        let [first, second] = [0, 1].map(|round| {
            let codec = Codec::new(&[4096], 5, &DRAWS, Round(round));
            codec.decode(&codec.encode(&values).unwrap())
        });
        assert!(first.iter().zip(&second).any(|(a, b)| (*a == 0.0) != (*b == 0.0)));
    }

    #[test]
    fn numbers_that_did_not_move_stay() {
        let mut values = vec![0.0; 5000];
        values[1234] = -0.5;
        for group_log2 in 0..=GROUP_LOG2_MAX {
            let codec = Codec::new(&[4000, 1000], group_log2, &DRAWS, Round(0));
            let mut decoded = codec.decode(&codec.encode(&values).unwrap());
            assert!((std::mem::take(&mut decoded[1234]) + 0.5).abs() < 0.005);
            assert!(decoded.iter().all(|value| *value == 0.0));
        }
    }

    #[test]
    fn values_that_are_not_finite_make_no_record() {
        let codec = Codec::new(&[100], 2, &DRAWS, Round(0));
        for wrong in [f32::NAN, f32::NEG_INFINITY, 1e7] {
            let mut values = noise(100, 3);
            values[99] = wrong;
            assert_eq!(codec.encode(&values), None);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn any_bytes_are_a_record_whose_products_are_those_of_its_values(
            tensors in proptest::collection::vec(0_u64..3000, 1..4),
            group_log2 in 0..=GROUP_LOG2_MAX,
            seed: u64,
        ) {
            let codec = Codec::new(&tensors, group_log2, &DRAWS, Round(seed));
            let mut rng = KeyedRng::from_seed("test", seed, 1);
            let records = [(); 2].map(|()| (0..codec.record_len()).map(|_| rng.next_u32() as u8).collect::<Vec<u8>>());
            let [a, b] = records.each_ref().map(|record| codec.decode(record));
            prop_assert!(a.iter().all(|value| value.is_finite()));
            let gram = codec.gram(&[&records[0], &records[1]]);
            let tolerance = 1e-4 * (product(&a, &a) * product(&b, &b)).sqrt() + 1e-30;
            prop_assert!((gram[0][1] - product(&a, &b)).abs() <= tolerance);
            prop_assert!((gram[0][0] - product(&a, &a)).abs() <= 1e-4 * gram[0][0] + 1e-30);
        }
    }
}
