//! The settings of a run that minimizes a black box: a function of parameters and a seed, without a gradient.

use serde::{Deserialize, Serialize};

use super::check::{check_ranges, require};
use super::{Manifest, ManifestError, Subspace};
use crate::model::direction::PAGE_SLOTS;
use crate::model::objective::BLACK_BOX;

/// Maximum number of parameters. Each call gets all of them as text.
pub const BLACK_BOX_PARAMETERS_MAX: usize = 1 << 20;

/// Maximum number of entries in [`BlackBox::sigma`], so that a manifest fits its frame.
const SIGMAS_MAX: usize = 10_000;

/// A run aims at this number of rounds. Few pairs per round learn most per call, and many keep long runs from waiting for links.
const ROUNDS_AIM: u64 = 1500;
const PAIRS: [u64; 2] = [4, 32];

/// Members with many cores take more pairs, while the run keeps this number of rounds.
const ROUNDS_FEW: u64 = 100;
const PAIRS_MAX: u64 = 64;

/// A short run has fewer than the usual pairs, so that it has this number of rounds.
const ROUNDS_MIN: u64 = 25;

/// The first learning rate, in units of sigma.
pub const FIRST_RATE: f64 = 0.25;

/// The settings of a black box.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BlackBox {
    /// The width of probes: numbers of successive parameters, each with their sigma.
    pub sigma: Vec<(u32, f64)>,
    /// The run ends after this number of calls by all members. Zero turns this off.
    pub evaluations: u64,
    /// How many of these are made before the first round and after the last one.
    pub reserved: u64,
    /// Mirrored pairs that a member measures in a round.
    pub pairs: u16,
    /// The number to which they grow if a member has many cores.
    pub pairs_max: u16,
}

impl BlackBox {
    /// The settings for this number of members, who will make about `calls` calls together.
    pub fn new(sigmas: &[f64], calls: u64, members: usize) -> BlackBox {
        let within = |rounds: u64| calls / (2 * rounds * members.max(1) as u64);
        let pairs = within(ROUNDS_AIM).clamp(PAIRS[0], PAIRS[1]).min(within(ROUNDS_MIN)).max(1);
        BlackBox {
            sigma: sigmas.chunk_by(|a, b| a == b).map(|run| (run.len() as u32, run[0])).collect(),
            evaluations: calls,
            reserved: 0,
            pairs: pairs as u16,
            pairs_max: within(ROUNDS_FEW).clamp(pairs, PAIRS_MAX) as u16,
        }
    }

    /// The sigma of each parameter.
    pub fn sigmas(&self) -> Vec<f64> {
        let each = |&(count, sigma): &(u32, f64)| std::iter::repeat_n(sigma, count as usize);
        self.sigma.iter().flat_map(each).collect()
    }
}

impl Manifest {
    /// This manifest for a black box. Its rounds are only a limit, since members make as many calls as they can.
    pub fn with_black_box(self, black_box: BlackBox) -> Manifest {
        Manifest {
            model: BLACK_BOX.into(),
            rounds: if black_box.evaluations > 0 { black_box.evaluations / 2 } else { 1 << 32 },
            rounds_per_height: 4,
            step_24: (FIRST_RATE * f64::from(1 << 24)) as u32,
            subspace: Subspace {
                slots_per_round: PAGE_SLOTS as u32,
                step_auto: true,
                ..self.subspace
            },
            black_box: Some(black_box),
            ..self
        }
    }

    /// Whether the run minimizes a black box.
    pub fn is_black_box(&self) -> bool {
        self.black_box.is_some()
    }

    pub(super) fn check_black_box(&self) -> Result<(), ManifestError> {
        require!(
            self.is_black_box() == (self.model == BLACK_BOX),
            "black_box",
            "belongs to the model {BLACK_BOX}: `rumormill init --minimize` writes both"
        );
        let Some(own) = &self.black_box else { return Ok(()) };
        require!(
            self.sparse.is_none() && !self.has_local_steps() && !self.validates(),
            "black_box",
            "has no sparse method, local steps, guard or validation rows"
        );
        let (entries, is_width) = (own.sigma.len(), |sigma: f64| sigma > 0.0 && sigma.is_finite());
        require!(
            entries <= SIGMAS_MAX,
            "black_box.sigma",
            "changes {entries} times from one parameter to the next, at most {SIGMAS_MAX}; give whole arrays one sigma"
        );
        require!(
            own.sigma.iter().all(|(_, sigma)| is_width(*sigma)),
            "black_box.sigma",
            "must be above 0"
        );
        let parameters = own.sigma.iter().map(|(count, _)| u64::from(*count)).sum();
        check_ranges(&[
            ("black_box.sigma", parameters, 1, BLACK_BOX_PARAMETERS_MAX as u64),
            ("black_box.evaluations", own.evaluations, 0, 1 << 40),
            ("black_box.pairs", own.pairs.into(), 1, own.pairs_max.into()),
            ("black_box.pairs_max", own.pairs_max.into(), 1, self.subspace.slots_per_round.into()),
        ])
    }
}
