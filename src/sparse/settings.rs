//! The settings of the sparse method, and what follows from them.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::codec::record_len;
use super::fit::Fit;
use super::fragment::Fragment;
use super::{buffers, update::SENDERS_MAX};

/// Maximum number of steps in a round.
pub const STEPS_PER_ROUND_MAX: u16 = 1024;

/// Maximum number of parameters. A record has less than 4 GiB even with a byte for each.
pub const SPARSE_PARAMETERS_MAX: u64 = 4_000_000_000;

/// A model needs this number of parameters for [`Sparse::overlap`], so that no fragment is empty.
pub const OVERLAP_PARAMETERS_MIN: u64 = 64;

/// Maximum number of tensors.
pub const TENSORS_MAX: usize = 16_384;

/// Maximum number of values in buffers.
pub const BUFFERS_MAX: u32 = 1 << 22;

/// The [`Sparse::steps`] of a run that lasts as long as its members train.
pub const ENDLESS_STEPS: u64 = 1 << 32;

/// The largest number of parameters per byte.
pub const GROUP_MAX: u8 = 128;

/// The default of [`Sparse::local_steps`], without and with validation rows.
const FEWEST_STEPS: u64 = 5;
const VALIDATED_FEWEST_STEPS: u64 = 20;

/// The default is lower if a run would have fewer than this number of rounds.
const ROUNDS_MIN: u64 = 24;

/// A record of this size costs nothing on any link. Larger ones have at least four parameters per byte, which teach as much as one.
const SMALL_RECORD: u64 = 16 << 10;

/// Groups do not grow so large that a record is shorter. The votes of a round have more bytes anyway.
pub(super) const TINY_RECORD: u64 = 1 << 10;

/// The records of a round may have this number of bytes, or half a byte per parameter.
const ROUND_BYTES: u64 = 16 << 20;

/// Memory for the records of past rounds, with which updates are taken back.
const PAST_BYTES: u64 = 64 << 20;

/// The guard needs this number of past rounds, because losses are reported late.
const PAST_ROUNDS_MIN: u64 = 3;

/// The settings of the sparse method. In `run.toml`, they are the table `sparse`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sparse {
    /// The number of parameters in each tensor.
    pub tensors: Vec<u64>,
    /// The number of values in all buffers. They travel whole.
    #[serde(default, skip_serializing_if = "is_default")]
    pub buffers: u32,
    /// The number of parameters, from the first one on, that are not sent until a script unfreezes them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub frozen: u32,
    /// The length of the run, in steps of a member.
    pub steps: u64,
    /// The fewest steps in a round.
    pub local_steps: u16,
    /// The number of steps to which rounds grow if exchanges take long.
    pub local_steps_max: u16,
    /// Parameters per byte, a power of two. `None`: it follows from the links.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<u8>,
    /// Whether MoNNA weighs the records. Otherwise all count.
    pub monna: bool,
    /// Whether members train on while records travel, and fragments of the model take turns. Otherwise they wait for each exchange.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overlap: bool,
    /// Whether members replace the sum of several steps in a matrix by its [orthogonalized](super::orthogonal) form. Each does that
    /// by itself, if it can afford it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub orthogonalize: bool,
    /// The fitted numbers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub fit: Fit,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Sparse {
    /// A run of `steps` steps, whose rounds and groups follow from the links. The wait for a lower validation loss is counted in
    /// rounds. So those of a run that `is_validated` are not very short.
    pub fn new(tensors: Vec<u64>, steps: u64, is_validated: bool) -> Sparse {
        let fewest = if is_validated { VALIDATED_FEWEST_STEPS } else { FEWEST_STEPS };
        let local_steps = (steps / ROUNDS_MIN).clamp(1, fewest) as u16;
        Sparse {
            tensors,
            buffers: 0,
            frozen: 0,
            steps,
            local_steps,
            local_steps_max: STEPS_PER_ROUND_MAX,
            group: None,
            monna: true,
            overlap: false,
            orthogonalize: false,
            fit: Fit::default(),
        }
    }

    /// These settings with a fixed number of steps per round and a fixed group size, where they are given.
    pub fn fixed(self, local_steps: Option<u16>, group: Option<u8>) -> Sparse {
        let [local_steps, local_steps_max] =
            [self.local_steps, self.local_steps_max].map(|usual| local_steps.unwrap_or(usual));
        Sparse { local_steps, local_steps_max, group, ..self }
    }

    /// The number of parameters.
    pub fn parameters(&self) -> u64 {
        self.tensors.iter().fold(0, |sum, len| sum.saturating_add(*len))
    }

    /// The size of a record of the whole model, with groups of `2^group_log2` parameters and with its buffers, in bytes.
    pub fn record_len(&self, group_log2: u8) -> usize {
        self.fragment_len(Fragment::WHOLE, group_log2)
    }

    /// The size of a record of one fragment, with groups of `2^group_log2` parameters, in bytes.
    pub fn fragment_len(&self, fragment: Fragment, group_log2: u8) -> usize {
        record_len(&fragment.sizes(&self.tensors), group_log2)
            + buffers::LEN * self.buffers_in(fragment)
    }

    /// The number of values of buffers that travel with a fragment.
    pub fn buffers_in(&self, fragment: Fragment) -> usize {
        if fragment.is_last() { self.buffers as usize } else { 0 }
    }

    /// The binary logarithms of the group sizes that a round of this many records may have.
    pub fn group_log2s(&self, senders: usize) -> RangeInclusive<u8> {
        if let Some(group) = self.group {
            return group.ilog2() as u8..=group.ilog2() as u8;
        }
        let (parameters, most) = (self.parameters(), GROUP_MAX.ilog2() as u8);
        let record_max = SMALL_RECORD
            .max(parameters / 4)
            .min(ROUND_BYTES.max(parameters / 2) / senders.max(1) as u64);
        let least = (0..most).find(|log2| parameters >> log2 <= record_max).unwrap_or(most);
        least..=((parameters / TINY_RECORD).max(1).ilog2() as u8).clamp(least, most)
    }

    /// The most bytes that the records of a round have, with this many senders or fewer.
    pub fn round_bytes(&self, senders: usize) -> u64 {
        let bytes = |senders: usize| {
            let groups = self.parameters() >> self.group_log2s(senders).start();
            senders as u64 * (groups + buffers::LEN as u64 * u64::from(self.buffers))
        };
        (1..=senders).map(bytes).max().unwrap_or(0)
    }

    /// The number of past rounds whose records are kept, so that their updates can be taken back.
    pub fn past_rounds(&self) -> u64 {
        (PAST_BYTES / self.round_bytes(SENDERS_MAX).max(1)).max(PAST_ROUNDS_MIN)
    }
}
