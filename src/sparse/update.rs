//! The outer step: what the records of a round add to the agreed model.
//!
//! ```text
//! agreed += gain · Σ records / (senders^p · N^(1−p))
//! ```
//!
//! `N` members count, and `senders` of them chose this parameter. A member that took fewer steps counts as less than one in both
//! numbers, so it does not dilute the others. Each member's part is rounded to the state's integers alone. So subtracting an update
//! undoes it exactly, in any order.

use bincode::{Decode, Encode};
use multiversion::multiversion;

use super::buffers::{self, add_median};
use super::codec::{Block, Codec, Decoded, ROUNDER, dot};
use super::fit::Fit;
use super::fragment::Fragment;
use crate::base::float::pow2_f64;
use crate::base::id::{Round, RunId};
use crate::consensus::blob::Blob;
use crate::model::params::{State, Tensor};

/// Maximum number of records in a round.
pub const SENDERS_MAX: usize = 16;

/// The [`Weight::share`] of a member that took all steps. The shares of all senders fit a byte.
pub const WHOLE_SHARE: u8 = 15;

/// Minimum number of record bytes for which a thread of its own is worthwhile.
const THREAD_BYTES_MIN: usize = 1 << 18;

/// How much a record counts.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct Weight {
    /// Its values are multiplied by this, from 0 to 1.
    pub clip: f32,
    /// The part of a member that it stands for, up to [`WHOLE_SHARE`]. With 0, it only takes part in medians.
    pub share: u8,
}

impl Weight {
    /// The weight of a record that stands for this part of a member.
    pub fn new(clip: f64, part: f64) -> Weight {
        Weight { clip: clip as f32, share: ((part * f64::from(WHOLE_SHARE)).round() as u8).max(1) }
    }

    /// The part of the record that counts, beside one of a whole member that is not clipped.
    pub fn part(&self) -> f32 {
        self.clip * f32::from(self.share) / f32::from(WHOLE_SHARE)
    }

    /// Whether the record is added to the model.
    pub fn counts(&self) -> bool {
        self.share > 0
    }
}

/// The [`Update::gain`] for this number of [`independent`] records. Their mean has less noise than a member's
/// own path, so a dense update is lengthened by the fourth root.
pub fn gain(fit: &Fit, group_log2: u8, independent: f64) -> f32 {
    let is_dense = group_log2 <= fit.dense_group_log2;
    if is_dense { independent.min(fit.gain_records_max).sqrt().sqrt() as f32 } else { 1.0 }
}

/// A power whose exponent is given in eighths. Unlike `powf`, it has the same bits on every machine.
pub(super) fn power(base: f64, eighths: u8) -> f64 {
    (0..eighths).fold(1.0, |power, _| power * base.sqrt().sqrt().sqrt())
}

/// How many independent records those that count are worth: 1 if they are equal, and their number if they are orthogonal.
pub fn independent(gram: &[Vec<f64>], weights: &[Option<Weight>]) -> f64 {
    let counted = || {
        let clip = |weight: &Option<Weight>| Some(f64::from(weight.filter(Weight::counts)?.clip));
        weights.iter().enumerate().filter_map(move |(index, weight)| Some((index, clip(weight)?)))
    };
    let norms: f64 = counted().map(|(index, clip)| clip * gram[index][index].sqrt()).sum();
    let square: f64 = counted()
        .flat_map(|(a, clip)| counted().map(move |(b, other)| clip * other * gram[a][b]))
        .sum();
    (norms * norms / square).min(counted().count() as f64).max(1.0)
}

/// The records of a round that count.
#[derive(Clone, Debug, PartialEq)]
pub struct Update {
    /// The run's shared seed.
    pub draws: RunId,
    /// The round.
    pub round: Round,
    /// The part of the model that it changes.
    pub fragment: Fragment,
    /// Binary logarithm of the parameters per byte.
    pub group_log2: u8,
    /// The exponent `p`, in eighths.
    pub power_8: u8,
    /// The factor of the whole update.
    pub gain: f32,
    /// In each block, records are clipped to this multiple of the references' median norm.
    pub block_clip: Option<f32>,
    /// The number of records, from the first one on, that are references.
    pub references: usize,
    /// The values of other records' buffers count if they are within this number of doublings of the references'.
    pub buffer_octaves: Option<u16>,
    /// At most [`SENDERS_MAX`].
    pub records: Vec<(Blob, Weight)>,
}

impl Update {
    /// Adds the update to a model, or subtracts it. Small updates use fewer than `threads` threads.
    ///
    /// # Panics
    /// If the records are those of a smaller model.
    pub fn apply(&self, state: &mut State, is_undone: bool, threads: usize) {
        let tensors = state.layout().tensors().to_vec();
        let sizes = state.layout().sizes();
        let (codec, all) = (self.codec(&sizes), sizes.iter().sum::<u64>() as usize);
        let parts =
            (codec.record_len() * self.records.len() / THREAD_BYTES_MIN).clamp(1, threads.max(1));
        let (parameters, buffers) = state.values_mut().split_at_mut(all);
        let mut parameters = &mut parameters[self.fragment.range(all)];
        let records = Vec::from_iter(self.records.iter().map(|(record, _)| record.bytes()));
        let (references, others) = records.split_at(self.references.min(records.len()));
        add_median(
            references,
            self.buffer_octaves.map(|octaves| (others, octaves)),
            is_undone,
            if self.fragment.is_last() { buffers } else { &mut [] },
        );
        let factors = self.factors();
        let mut parts =
            codec.blocks.chunks(codec.blocks.len().div_ceil(parts).max(1)).map(|blocks| {
                let len = blocks.iter().map(|block| block.len).sum();
                (
                    blocks,
                    parameters.split_off_mut(..len).expect("the blocks are those of this model"),
                )
            });
        let add =
            |(blocks, values)| self.add(&codec, blocks, &tensors, &factors, is_undone, values);
        std::thread::scope(|scope| {
            let own = parts.next();
            for part in parts {
                scope.spawn(move || add(part));
            }
            own.map(add);
        });
    }

    /// Whether it can be [applied](Update::apply) to this model.
    pub fn fits(&self, state: &State) -> bool {
        if !self.fragment.is_plausible() || self.records.len() > SENDERS_MAX {
            return false;
        }
        let sizes = state.layout().sizes();
        let buffers = state.layout().dim().saturating_sub(sizes.iter().sum::<u64>() as usize);
        let buffers_len = if self.fragment.is_last() { buffers::LEN * buffers } else { 0 };
        let len = self.codec(&sizes).record_len() + buffers_len;
        let fits = |(record, weight): &(Blob, Weight)| {
            record.bytes().len() >= len && weight.share <= WHOLE_SHARE
        };
        self.records.iter().all(fits)
    }

    /// The norms of the records, in a model with tensors of these sizes.
    pub fn norms(&self, tensors: &[u64]) -> Vec<f64> {
        let codec = self.codec(tensors);
        self.records.iter().map(|(record, _)| codec.gram(&[record.bytes()])[0][0].sqrt()).collect()
    }

    fn codec(&self, tensors: &[u64]) -> Codec {
        Codec::new(&self.fragment.sizes(tensors), self.group_log2, &self.draws, self.round)
    }

    /// The reciprocal of the divisor, by the sum of the senders' shares.
    fn factors(&self) -> [f32; 256] {
        let members = |shares: usize| (shares as f64 / f64::from(WHOLE_SHARE)).max(1.0);
        let all = members(self.records.iter().map(|(_, weight)| usize::from(weight.share)).sum());
        let (p, all) = (self.power_8.min(8), power(all, 8 - self.power_8.min(8)));
        std::array::from_fn(|shares| {
            (f64::from(self.gain) / (power(members(shares), p) * all)) as f32
        })
    }

    /// Adds the records to the values of some consecutive blocks.
    fn add(
        &self,
        codec: &Codec,
        blocks: &[Block],
        tensors: &[Tensor],
        factors: &[f32; 256],
        is_undone: bool,
        mut values: &mut [i32],
    ) {
        let mut decoded = vec![Decoded::default(); self.records.len()];
        let (mut senders, mut changes, mut indices, mut ahead) =
            (Vec::new(), Vec::new(), Vec::new(), 0);
        for block in blocks {
            let (places, values) =
                (codec.places(block), values.split_off_mut(..block.len).expect("as long"));
            // One pass in order lets the CPU fetch the block, before the additions jump around in it.
            ahead = values.iter().step_by(16).fold(ahead, |sum, value| sum ^ value);
            for (decoded, (record, _)) in decoded.iter_mut().zip(&self.records) {
                decoded.read(block, &places, record.bytes());
            }
            let unit = pow2_f64(-tensors[block.tensor].lsb_log2) as f32
                * if is_undone { -1.0 } else { 1.0 };
            let clipped = decoded.iter().zip(self.clips(&decoded)).zip(&self.records);
            for ((own, clip), _) in clipped.filter(|(_, (_, weight))| weight.counts()) {
                senders.clear();
                senders.resize(own.rows.len(), 0);
                for (other, (_, weight)) in decoded.iter().zip(&self.records) {
                    count_senders(&own.rows, &other.rows, weight.share, &mut senders);
                }
                changes.resize(own.rows.len(), 0);
                round_changes(&own.values, &senders, factors, unit * clip, &mut changes);
                places.indices(&own.rows, &mut indices);
                for (&index, &change) in indices.iter().zip(&changes) {
                    if let Some(sum) = values.get_mut(index as usize) {
                        *sum = sum.wrapping_add(change);
                    }
                }
            }
        }
        std::hint::black_box(ahead);
    }

    /// The factor of each record in a block.
    fn clips(&self, decoded: &[Decoded]) -> Vec<f32> {
        let clips = self.records.iter().map(|(_, weight)| weight.clip);
        let Some(block_clip) = self.block_clip else { return clips.collect() };
        let norms: Vec<f32> = decoded
            .iter()
            .zip(clips.clone())
            .map(|(own, clip)| clip * dot(own, own).sqrt())
            .collect();
        let mut sorted = Vec::from_iter(norms.iter().copied().take(self.references));
        sorted.sort_by(f32::total_cmp);
        let most = block_clip * sorted.get(sorted.len() / 2).copied().unwrap_or(0.0);
        clips
            .zip(norms)
            .map(|(clip, norm)| if norm > most { clip * most / norm } else { clip })
            .collect()
    }
}

/// A record's part of the update, in the state's integers. The opposite `scale` gives exactly the opposite numbers.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512vl", "x86_64+avx2+bmi2", "aarch64+neon"))]
fn round_changes(
    values: &[f32],
    senders: &[u8],
    factors: &[f32; 256],
    scale: f32,
    changes: &mut [i32],
) {
    let rounded =
        |value: f32| (value + ROUNDER).to_bits().wrapping_sub(ROUNDER.to_bits()).cast_signed();
    for ((change, value), senders) in changes.iter_mut().zip(values).zip(senders) {
        let exact = (value * factors[usize::from(*senders)] * scale).clamp(-2e9, 2e9);
        // A cast would not become vector instructions, and one rounding does not reach so far.
        let high = rounded(exact / 2048.0);
        *change = (high << 11).wrapping_add(rounded(exact - 2048.0 * high as f32));
    }
}

/// Adds a member's share in each group in which it chose the same row.
#[multiversion(targets("x86_64+avx2+bmi2", "aarch64+neon"))]
fn count_senders(own: &[u8], other: &[u8], share: u8, senders: &mut [u8]) {
    for ((own, other), senders) in own.iter().zip(other).zip(senders) {
        *senders = senders.wrapping_add(if own == other { share } else { 0 });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::params::TensorSpec;
    use crate::sparse::codec::tests::{DRAWS, noise};

    const SIZES: [u64; 2] = [70_001, 300];
    const DIM: usize = 70_301;

    fn zeros() -> State {
        let specs = SIZES.map(|len| TensorSpec::new(len.to_string(), &[len as usize]));
        State::from_base(specs.into(), vec![0.0; DIM]).unwrap()
    }

    fn update(group_log2: u8, power_8: u8, members: &[(Vec<f32>, u8)]) -> (Update, Vec<Vec<f32>>) {
        let codec = Codec::new(&SIZES, group_log2, &DRAWS, Round(2));
        let record = |(values, share): &(Vec<f32>, u8)| {
            (Blob::new(2, codec.encode(values).unwrap()), Weight { clip: 1.0, share: *share })
        };
        let records: Vec<_> = members.iter().map(record).collect();
        let decoded = records.iter().map(|(record, _)| codec.decode(record.bytes())).collect();
        (
            Update {
                draws: DRAWS,
                round: Round(2),
                fragment: Fragment::WHOLE,
                group_log2,
                power_8,
                gain: 1.0,
                block_clip: None,
                references: records.len(),
                buffer_octaves: None,
                records,
            },
            decoded,
        )
    }

    fn applied(update: &Update) -> Vec<f32> {
        let mut state = zeros();
        update.apply(&mut state, false, 1);
        state.to_vec()
    }

    #[test]
    fn each_number_is_divided_by_its_senders_and_by_all_members() {
        let members: Vec<_> = (0..5).map(|seed| (noise(DIM, seed), WHOLE_SHARE)).collect();
        for power_8 in [0, 3, 8] {
            let (update, decoded) = update(3, power_8, &members);
            let p = f32::from(power_8) / 8.0;
            for (index, found) in applied(&update).into_iter().enumerate() {
                let values = || decoded.iter().map(|record| record[index]);
                let senders = values().filter(|value| *value != 0.0).count().max(1) as f32;
                let expected = values().sum::<f32>() / (senders.powf(p) * 5_f32.powf(1.0 - p));
                assert!((found - expected).abs() < 1e-6, "{index}: {found} {expected}");
            }
        }
    }

    #[test]
    fn equal_records_are_worth_one_and_orthogonal_ones_their_number() {
        let worth = |cosine: f64| {
            let gram = [vec![1.0, cosine], vec![cosine, 1.0]];
            independent(&gram, &[Some(Weight::new(1.0, 1.0)); 2])
        };
        assert_eq!([1.0, 0.0, -1.0].map(worth), [1.0, 2.0, 2.0]);
    }

    #[test]
    fn a_slow_member_does_not_shorten_the_step() {
        let path = noise(DIM, 1);
        let fifth: Vec<f32> = path.iter().map(|value| value / 5.0).collect();
        let alone = applied(&update(0, 0, &[(path.clone(), WHOLE_SHARE)]).0);
        let both = applied(&update(0, 0, &[(path, WHOLE_SHARE), (fifth, WHOLE_SHARE / 5)]).0);
        assert!(alone.iter().zip(both).all(|(alone, both)| (alone - both).abs() < 2e-4));
    }

    #[test]
    fn any_update_is_undone_exactly_in_any_number_of_threads() {
        let mut members: Vec<_> = (0..15).map(|seed| (noise(DIM, seed), 1 + seed as u8)).collect();
        members.push((vec![1e6; DIM], WHOLE_SHARE));
        let (update, mut state) = (update(0, 5, &members).0, zeros());
        update.apply(&mut state, false, 1);
        assert_ne!(state, zeros());
        update.apply(&mut state, true, 3);
        assert_eq!(state, zeros());
    }

    #[test]
    fn no_member_spends_its_norm_on_one_tensor() {
        let mut members: Vec<_> = (0..4).map(|seed| (noise(DIM, seed), WHOLE_SHARE)).collect();
        members[0].0[70_001..].fill(0.5);
        let (plain, _) = update(2, 0, &members);
        let largest = |update: &Update| {
            applied(update)[70_001..].iter().fold(0.0, |most, value| value.abs().max(most))
        };
        assert!(largest(&plain) > 0.1);
        assert!(largest(&Update { block_clip: Some(3.0), ..plain }) < 0.04);
    }

    #[test]
    fn every_machine_gets_these_bits() {
        let members: Vec<_> = (0..3).map(|_| (vec![0.0; DIM], 11)).collect();
        let (mut update, mut state) =
            (Update { block_clip: Some(3.0), ..update(5, 5, &members).0 }, zeros());
        for (number, (record, _)) in update.records.iter_mut().enumerate() {
            let bytes =
                (0..record.bytes().len()).map(|index| ((index * index + number * 31) % 61) as u8);
            *record = Blob::new(2, bytes.collect());
        }
        update.apply(&mut state, false, 2);
        assert_eq!(&hex::encode(state.hash())[..16], "b1c5247eceb975d6");
    }
}
