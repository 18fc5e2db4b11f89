//! The settings of the sparse method, and what follows from them.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::{LOCAL_STEPS_MAX, Manifest, Method, Subspace};
use crate::run::{guard, stopping};

/// Maximum number of parameters. A record has less than 4 GiB even with a byte for each.
pub const SPARSE_PARAMETERS_MAX: u64 = 4_000_000_000;

/// Maximum number of tensors.
pub const TENSORS_MAX: usize = 16_384;

/// Maximum number of values in buffers.
pub const BUFFERS_MAX: u32 = 1 << 22;

/// The bytes that a record has for each of them.
pub const BUFFER_VALUE_LEN: usize = 4;

/// The [`Sparse::steps`] of a run that lasts as long as its members train.
pub const ENDLESS_STEPS: u64 = 1 << 32;

/// The largest number of parameters per byte.
pub const GROUP_MAX: u8 = 128;

/// The default of [`Sparse::local_steps`], without and with validation rows, unless a run would have fewer than this number of rounds.
const FEWEST_STEPS: [u64; 2] = [5, 20];
const ROUNDS_MIN: u64 = 24;

/// A record of this length costs nothing on any link. Longer ones have at least four parameters per byte, which teach as much as one.
const SMALL_RECORD: u64 = 16 << 10;

/// Groups do not grow so large that a record is shorter. The votes of a round have more bytes anyway.
const TINY_RECORD: u64 = 1 << 10;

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
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub buffers: u32,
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
}

impl Sparse {
    /// A run of `steps` steps, whose rounds and groups follow from the links. The wait for a lower validation loss is counted in
    /// rounds. So those of a run that `is_validated` are not very short.
    pub fn new(tensors: Vec<u64>, steps: u64, is_validated: bool) -> Sparse {
        let local_steps =
            (steps / ROUNDS_MIN).clamp(1, FEWEST_STEPS[usize::from(is_validated)]) as u16;
        Sparse {
            tensors,
            buffers: 0,
            steps,
            local_steps,
            local_steps_max: LOCAL_STEPS_MAX,
            group: None,
            monna: true,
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
            senders as u64 * (groups + BUFFER_VALUE_LEN as u64 * u64::from(self.buffers))
        };
        (1..=senders).map(bytes).max().unwrap_or(0)
    }
}

impl Manifest {
    /// This manifest for the sparse method. A round is a height.
    pub fn with_sparse(self, sparse: Sparse) -> Manifest {
        Manifest {
            method: Method::Sparse,
            rounds: sparse.steps.div_ceil(sparse.local_steps.max(1).into()),
            rounds_per_height: 1,
            subspace: Subspace::unused(),
            sparse: Some(sparse),
            ..self
        }
    }

    /// How many heights a rollback may take back, and how many the end of the run. Large records are not kept that long.
    pub fn reach(&self) -> [u64; 2] {
        let Some(sparse) = &self.sparse else { return [guard::REACH, stopping::REACH] };
        let rounds = (PAST_BYTES / sparse.round_bytes(16).max(1)).max(PAST_ROUNDS_MIN);
        [rounds.min(guard::REACH), rounds.saturating_sub(guard::REACH).min(stopping::REACH)]
    }

    /// The number of gradients that a member computes in a round: usually, or with the sparse method at least.
    pub fn local_steps(&self) -> u16 {
        self.sparse.as_ref().map_or(self.subspace.local_steps, |sparse| sparse.local_steps)
    }
}
