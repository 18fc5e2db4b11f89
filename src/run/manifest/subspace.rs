//! The settings of the subspace method, and what follows from them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smart_default::SmartDefault;

use super::check::{ROWS_MAX, check_ranges, require};
use super::{DataMode, Manifest, ManifestError, MethodKind, Parts, is_default};
use crate::aggregation::{Aggregator, Rule};
use crate::consensus::roster::ROSTER_LEN_MAX;
use crate::data::shard::Shards;
use crate::model::direction::{Basis, PAGE_SLOTS, usual_shared_slots};

/// Maximum number of steps that a member takes in a round.
pub const LOCAL_STEPS_MAX: u16 = 1024;

/// Default number of local steps in a round. Measured: with 10 steps, a run sends twice as many bytes for the same
/// accuracy, and with 40 it learns less.
const USUAL_STEPS: u16 = 20;

/// With fewer local steps per round, the default is a single one.
const USUAL_STEPS_MIN: u16 = 8;

/// Minimum number of rounds for which members take local steps by default.
const ROUNDS_MIN: u64 = 24;

/// How many times more steps rounds may have by default if exchanges take long.
const GROWTH_MAX: u16 = 3;

/// Number of slots that a probing member fills in a round, each on a quarter of its minibatch.
pub const PROBES: usize = 32;

/// Maximum number of slots in a round.
pub const SLOTS_MAX: u32 = 1 << 15;

/// Maximum number of record bytes in a segment.
pub const SEGMENT_LEN_MAX: u64 = 1 << 17;

/// Maximum number of record bytes in a height, without common slots.
pub const HEIGHT_LEN_MAX: u64 = 1 << 23;

/// Maximum number of digits in [`Subspace::scales`]. This is enough for the tensors of the largest models.
const SCALES_LEN_MAX: usize = 4096;

/// From this Dirichlet parameter on, shards are alike enough for local steps.
const ALIKE_ALPHA: f64 = 1.0;

/// The settings of the subspace method. In `run.toml`, they stand beside the common ones.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, SmartDefault)]
#[serde(default)]
pub struct Subspace {
    /// `K`, slots of a round: shared directions along which projected gradients are measured.
    #[default(4096)]
    pub slots_per_round: u32,
    /// `r`, the number of members that measure each slot if all fill their assignments.
    #[default(1)]
    pub redundancy: u16,
    /// `S`, the number of rounds that a node may measure before the first of them is closed. With 1, each round waits for
    /// nearly all members. Always 1 with local steps, and with the sparse method, whose files
    /// leave it out.
    #[serde(default = "one")]
    #[default(2)]
    pub staleness: u32,
    /// Number of steps that a member usually takes in a round.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    #[default(1)]
    pub local_steps: u16,
    /// The number of steps to which rounds may grow if exchanges take long.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    #[default(1)]
    pub local_steps_max: u16,
    /// Whether the members find the learning rate themselves ([`crate::subspace::learning_rate`]).
    pub step_auto: bool,
    /// Scale exponent `e` of the bytes in the first two heights (LB8 with a scale of `2^e`).
    pub scale_exponent: i32,
    /// Length of a direction's entries in each tensor, `2^digit` ([`crate::subspace::calibrate::scales`]). If empty, it is 1
    /// everywhere.
    pub scales: String,
    /// Aggregation rule.
    #[default(Rule::Mean)]
    pub selection: Rule,
    /// What an experiment changes among the nodes of one process.
    #[serde(skip)]
    pub overrides: Overrides,
    /// `W`, the number of rounds that enter an origin's momentum in coefficient space.
    #[default(20)]
    pub window: u32,
    /// Momentum factor of the aggregation window, in 1/1000.
    #[default(950)]
    pub beta_permille: u32,
    /// Number of other members' assignments that a node repeats per thousand of its own. Zero turns audits off.
    pub audit_permille: u16,
    /// The number of the model's parameters, and so the length of a member's [momentum](crate::spsa::monna).
    /// Zero chooses the defenses that need no momenta, as a simulation without a model must.
    #[serde(skip_serializing_if = "is_default")]
    pub parameters: u64,
}

/// Changes of the aggregation, for experiments. No file and no message has them, so they are no
/// part of a run's id, and all nodes of a run must get the same ones.
#[derive(Clone, Default, derive_more::Debug)]
pub struct Overrides {
    /// A rule that a user has written. It replaces [`Subspace::selection`].
    #[debug(skip)]
    pub rule: Option<Arc<dyn Aggregator + Send>>,
    /// Whether large records stay unclipped, to show what an attack does without any defense.
    pub is_unclipped: bool,
    /// Whether no member is left out, to show what a defense without mistakes would reach.
    pub trusts_all: bool,
    /// The parts of MoNNA that act.
    pub parts: Parts,
}

impl PartialEq for Overrides {
    fn eq(&self, other: &Overrides) -> bool {
        let Overrides { rule, is_unclipped, trusts_all, parts } = self;
        let is_same_rule = match (rule, &other.rule) {
            (Some(own), Some(other)) => Arc::ptr_eq(own, other),
            (own, other) => own.is_none() && other.is_none(),
        };
        is_same_rule
            && *is_unclipped == other.is_unclipped
            && *trusts_all == other.trusts_all
            && *parts == other.parts
    }
}

impl Subspace {
    /// The settings in a run of another method. A file without these keys has them.
    pub(super) fn unused() -> Subspace {
        Subspace { staleness: one(), ..Subspace::default() }
    }
}

fn one<T: From<u8>>() -> T {
    T::from(1)
}

fn is_one<T: From<u8> + PartialEq>(value: &T) -> bool {
    *value == T::from(1)
}

/// What the creator of a run chooses for [`Manifest::with_local_steps`]. What is `None` has its default.
#[derive(Clone, Copy, Debug, Default)]
pub struct LocalSteps {
    /// Maximum number of steps in a round. By default it is up to 20, so that a run has at least 24 rounds, and more if
    /// exchanges take long. With fewer than 4,096 parameters it is 1: on small tables, single steps end with a lower loss.
    /// With very different shards it is 1, too, because members would step apart.
    pub steps: Option<u16>,
    /// Number of rounds per height.
    pub rounds_per_height: Option<u32>,
    /// Number of slots per round.
    pub slots_per_round: Option<u32>,
    /// Number of parameters of the model.
    pub parameters: usize,
}

impl Manifest {
    /// This manifest for members that take local steps. Its `rounds` are the gradients of a member; with several of them
    /// per round, there are fewer rounds. With one step per round, the manifest stays as it is.
    pub fn with_local_steps(self, choice: &LocalSteps) -> Manifest {
        let usual = (self.rounds / ROUNDS_MIN).min(USUAL_STEPS.into()) as u16;
        let is_small = choice.parameters < PAGE_SLOTS;
        let shards = self.shards.parse();
        let differ = matches!(shards, Ok(Shards::Dirichlet(alpha)) if alpha < ALIKE_ALPHA);
        let usual = if usual < USUAL_STEPS_MIN || is_small || differ { 1 } else { usual };
        let local_steps = choice.steps.unwrap_or(usual);
        if local_steps <= 1 {
            return self;
        }
        Manifest {
            rounds: self.rounds.div_ceil(local_steps.into()),
            rounds_per_height: choice.rounds_per_height.unwrap_or(2),
            subspace: Subspace {
                slots_per_round: choice
                    .slots_per_round
                    .unwrap_or(usual_shared_slots(choice.parameters)),
                staleness: 1,
                local_steps,
                local_steps_max: choice.steps.unwrap_or(usual * GROWTH_MAX),
                ..self.subspace
            },
            ..self
        }
    }

    /// Whether members take several steps in a round.
    pub fn has_local_steps(&self) -> bool {
        self.subspace.local_steps_max > 1
    }

    /// The aggregation rule.
    pub fn rule(&self) -> &dyn Aggregator {
        if self.has_spsa_defense() {
            return (self.ruleset().spsa_aggregator)(self);
        }
        match &self.subspace.overrides.rule {
            Some(own) => &**own,
            None => (self.ruleset().subspace.aggregator)(self.subspace.selection),
        }
    }

    /// Number of slots with which all assignments of a round begin.
    pub fn common_slots(&self) -> u32 {
        let is_needed = self.rule().uses_window() && self.subspace.redundancy < 3;
        if is_needed { self.ruleset().subspace.common_slots } else { 0 }
    }

    /// Whether the run waits as long as it can for a lower validation loss. With one step per round, a height has so few gradients
    /// that the loss's noise hides its fall.
    pub fn has_noisy_losses(&self) -> bool {
        self.ruleset().subspace.noise_tolerance && self.sparse.is_none() && !self.has_local_steps()
    }

    /// Whether the slots are dealt so that assignments of any length overlap, as an aggregation rule needs it.
    pub fn interleaves_assignments(&self) -> bool {
        let Subspace { selection, redundancy, .. } = self.subspace;
        self.ruleset().subspace.common_slots == 0 && selection != Rule::Mean && redundancy > 1
    }

    /// How many times more slots than [`PROBES`] a probing member fills, each on as many times fewer rows. Where several
    /// members share a slot, they thus split its rows, and a round has as many directions for as much computation.
    pub fn probe_factor(&self) -> usize {
        let most = (self.subspace.slots_per_round as usize).div_ceil(PROBES).max(1);
        let splits_rows = self.interleaves_assignments() && !self.is_black_box();
        if splits_rows { most.min(self.subspace.redundancy.into()) } else { 1 }
    }

    /// Number of slots that a probing member usually fills in a round.
    pub fn probes(&self) -> usize {
        self.black_box.as_ref().map_or(PROBES * self.probe_factor(), |own| own.pairs.into())
    }

    /// Why the aggregation rule cannot tell Byzantine members from honest members in a run of this many, with the remedy. `None` if it can, and
    /// for the mean, which does not try.
    pub fn cannot_compare(&self, members: usize) -> Option<String> {
        // Rules that look at one slot at a time need a majority there.
        let least = if self.rule().uses_window() { 2 } else { 3 };
        let problem = match () {
            () if self.subspace.selection == Rule::Mean => return None,
            () if members < 4 => {
                format!("{members} are too few to outvote a Byzantine member; it takes four")
            }
            () if self.faulty == Some(0) => {
                "the run tolerates no faulty ones; leave --tolerate out".into()
            }
            () if self.subspace.redundancy < least => {
                format!(
                    "too few of them measure the same slots; use a --redundancy of {least} or more"
                )
            }
            () => return None,
        };
        Some(format!(
            "the aggregation rule {} cannot compare members: {problem}",
            self.subspace.selection
        ))
    }

    /// The most rounds of a height whose records fit a segment and a block.
    pub fn rounds_per_height_max(&self) -> u32 {
        let per_slot = SEGMENT_LEN_MAX.min(HEIGHT_LEN_MAX / u64::from(self.subspace.redundancy));
        (per_slot / u64::from(self.subspace.slots_per_round)) as u32
    }

    /// What directions are made from.
    pub fn basis(&self) -> Basis {
        let pages = self.subspace.slots_per_round.div_ceil(PAGE_SLOTS as u32);
        Basis { draws: self.draws(), pages: if self.has_local_steps() { pages } else { 1 } }
    }

    /// `m`, the slots that each of `active` members fills in a round: `r·K/A`, rounded up.
    pub fn assignment_len(&self, active: usize) -> usize {
        let (slots, common) =
            (self.subspace.slots_per_round as usize, self.common_slots() as usize);
        let own =
            (usize::from(self.subspace.redundancy) * (slots - common)).div_ceil(active.max(1));
        (common + own).min(slots)
    }

    pub(super) fn check_subspace(&self) -> Result<(), ManifestError> {
        let scale_exponent = self.subspace.scale_exponent;
        require!(
            self.method != MethodKind::Spsa || !self.has_local_steps(),
            "method",
            "is spsa, which has one step per round: leave local_steps out"
        );
        let (staleness_max, steps_max) = match self.has_local_steps() {
            true => (1, LOCAL_STEPS_MAX),
            false => (64, 1),
        };
        check_ranges(&[
            ("slots_per_round", self.subspace.slots_per_round.into(), 1, SLOTS_MAX.into()),
            ("redundancy", self.subspace.redundancy.into(), 1, ROSTER_LEN_MAX as u64),
            ("staleness", self.subspace.staleness.into(), 1, staleness_max),
            ("local_steps", self.subspace.local_steps.into(), 1, steps_max.into()),
            (
                "local_steps_max",
                self.subspace.local_steps_max.into(),
                self.subspace.local_steps.into(),
                steps_max.into(),
            ),
            ("window", self.subspace.window.into(), 1, 256),
            ("beta_permille", self.subspace.beta_permille.into(), 0, 1000),
            ("audit_permille", self.subspace.audit_permille.into(), 0, 1000),
        ])?;
        let rows = u64::from(self.batch) * u64::from(self.subspace.local_steps_max);
        let segment = u64::from(self.subspace.slots_per_round) * u64::from(self.rounds_per_height);
        let height = segment * u64::from(self.subspace.redundancy);
        for (field, factors, value, most) in [
            ("batch", "local_steps_max", rows, ROWS_MAX),
            ("slots_per_round", "rounds_per_height", segment, SEGMENT_LEN_MAX),
            ("redundancy", "slots_per_round times rounds_per_height", height, HEIGHT_LEN_MAX),
        ] {
            require!(value <= most, field, "times {factors} is {value}, must be at most {most}");
        }
        require!(
            (-60..=60).contains(&scale_exponent),
            "scale_exponent",
            "is {scale_exponent}, must be between -60 and 60"
        );
        require!(
            self.subspace.scales.len() <= SCALES_LEN_MAX
                && self.subspace.scales.bytes().all(|b| b.is_ascii_digit()),
            "scales",
            "must be at most {SCALES_LEN_MAX} decimal digits"
        );
        require!(
            self.subspace.audit_permille == 0 || self.data_mode == DataMode::Public,
            "audit_permille",
            "must be 0 with private data: no other node can repeat a measurement"
        );
        Ok(())
    }
}
