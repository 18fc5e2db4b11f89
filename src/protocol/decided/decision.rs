//! What a log keeps of a height besides its records.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::aggregation::Combining;
use crate::base::id::Origin;
use crate::consensus::blob::BlobId;
use crate::run::guard::Rollback;
use crate::sparse::fragment::Fragment;
use crate::sparse::update::Weight;
use crate::spsa::aggregation::SizeLimit;
use crate::spsa::deal::Table;
use crate::subspace::outer_momentum::OuterMomentum;
use crate::subspace::round::{Clipping, Dealing, OuterStep};

/// What a height has decided. It is the same at every node.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Decision {
    /// Its first round, and the one after its last.
    pub(in crate::protocol) rounds: std::ops::Range<u64>,
    pub(in crate::protocol) update: Update,
    /// How the updates of the run grow after their rounds.
    pub(in crate::protocol) momentum: Option<OuterMomentum>,
    pub(in crate::protocol) reweighing: Option<Reweighing>,
    pub(in crate::protocol) taken_back: Option<TakenBack>,
    /// The number of rounds in the best model, if the run ends here with an earlier one.
    pub(in crate::protocol) best: Option<u64>,
    pub(in crate::protocol) sequel: Sequel,
}

impl Decision {
    /// Whether it lowers the weights of earlier records.
    pub fn reweighs(&self) -> bool {
        self.reweighing.is_some()
    }
}

/// A return to an earlier model. All numbers count rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(in crate::protocol) struct TakenBack {
    /// It applies once so many are closed.
    pub at: u64,
    /// The run returns to the model after so many.
    pub to: u64,
    /// The first round that counts again.
    pub resumes: u64,
}

impl TakenBack {
    pub(crate) fn by(rollback: &Rollback, rounds_per_height: u32) -> TakenBack {
        let rounds = |heights: u64| heights * u64::from(rounds_per_height);
        TakenBack {
            at: rounds(rollback.height + 1),
            to: rounds(rollback.to.heights),
            resumes: rounds(rollback.resumes()),
        }
    }
}

/// Lower weights for the records of some rounds, in all models after the last of these.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(in crate::protocol) struct Reweighing {
    pub rounds: std::ops::Range<u64>,
    /// The highest weight of each origin. One that is missing keeps its own.
    pub limits: ByOrigin,
}

impl Reweighing {
    /// Lowers the `weights` of one of its rounds.
    pub(crate) fn lower(&self, weights: &mut [f64]) {
        for (limit, group) in &self.limits.0 {
            for origin in group {
                if let Some(weight) = weights.get_mut(origin.index()) {
                    *weight = weight.min(limit.max(0.0));
                }
            }
        }
    }
}

/// What a later release needs to follow the run's voters, and to make its successor.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(in crate::protocol) struct Sequel {
    /// The number of heights of the run, as far as it is known now.
    pub heights: u64,
    /// The learning rate of the height after next, before the final decay.
    pub learning_rate: f64,
    /// The members that have not worked.
    pub absent: Vec<Origin>,
    /// The members that have failed the audits.
    pub convicted: Vec<Origin>,
}

/// What a height adds to the model.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(in crate::protocol) enum Update {
    /// Its records are dealt in the blocks of SPSA.
    Blocks { counting: Counting, table: Table, limit: SizeLimit, rounds: Vec<BlockRound> },
    /// Its records are dealt in an order of slots.
    Slots { counting: Counting, dealing: Dealing, clipping: Clipping, rounds: Vec<SlotRound> },
    /// The model is the height's [point](crate::protocol::Entry::Point).
    Point,
    /// It has large records of the sparse method.
    Sparse(Merge),
}

/// The large records that count in a height, and how they are added. The fields are those of
/// [`crate::sparse::update::Update`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(in crate::protocol) struct Merge {
    pub records: Vec<(BlobId, Weight)>,
    pub fragment: Fragment,
    pub group_log2: u8,
    pub power_8: u8,
    pub gain: f32,
    pub block_clip: Option<f32>,
    pub references: usize,
    pub buffer_octaves: Option<u16>,
    /// The steps that have counted so far. A successor takes the rest.
    pub steps_done: u64,
}

/// Which records of a height count, and how they are combined.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(in crate::protocol) struct Counting {
    pub roster_len: usize,
    /// The members to whom the slots are dealt.
    pub dealt_to: Vec<Origin>,
    /// The members that have sent records which count in no round.
    pub ignored: Vec<Origin>,
    /// The most bytes of a member that count in a round.
    pub assignment_len: usize,
    /// The scale of the bytes.
    pub exponent: i32,
    pub combining: Combining,
}

/// How the members have counted in a round.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(in crate::protocol) struct Weighed {
    pub weights: ByOrigin,
    /// The number of members that may have lied.
    pub faulty: usize,
}

#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(in crate::protocol) struct BlockRound {
    pub weighed: Weighed,
    pub learning_rate: f64,
}

#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(in crate::protocol) struct SlotRound {
    pub weighed: Weighed,
    /// What each member's values stand for. Empty if all stand for themselves.
    pub factors: ByOrigin,
    pub step: OuterStep,
}

/// A number for each origin. Most members have the same, so each number is kept once.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(in crate::protocol) struct ByOrigin(Vec<(f64, Vec<Origin>)>);

impl ByOrigin {
    /// Keeps those of these numbers that differ from the `usual` one.
    pub(crate) fn of(numbers: &[f64], usual: f64) -> ByOrigin {
        let mut groups = BTreeMap::<u64, Vec<Origin>>::new();
        for (origin, number) in (0..).map(Origin).zip(numbers) {
            if *number != usual {
                groups.entry(number.to_bits()).or_default().push(origin);
            }
        }
        ByOrigin(groups.into_iter().map(|(bits, group)| (f64::from_bits(bits), group)).collect())
    }

    /// The numbers of `len` origins. `None` if it names another origin, or a negative or infinite
    /// number.
    pub(crate) fn numbers(&self, len: usize, usual: f64) -> Option<Vec<f64>> {
        let mut numbers = vec![usual; len];
        for (number, group) in &self.0 {
            if !(0.0..=f64::MAX).contains(number) {
                return None;
            }
            for origin in group {
                *numbers.get_mut(origin.index())? = *number;
            }
        }
        Some(numbers)
    }
}
