//! The manifest: everything the nodes of a run must agree on before they start.
//!
//! Its hash is the [`RunId`], which all signatures name. So two nodes with different manifests cannot mix their
//! records. Numbers that influence the coefficients are integers or exact binary fractions.

use std::collections::BTreeSet;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode, impl_borrow_decode};
use serde::{Deserialize, Serialize};

use crate::aggregation::{Aggregator, Rule};
use crate::base::codec;
use crate::base::id::{NodeId, RunId};
use crate::base::keys::Scheme;
use crate::consensus::roster::{FOUNDERS_MAX, ROSTER_LEN_MAX};
use crate::consensus::voters::VoteRule;
use crate::data::shard::Shards;
use crate::model::direction::{Basis, PAGE_SLOTS, usual_shared_slots};
use crate::run::continuation::{Continuation, Succession};
use crate::run::failure::Baseline;

/// The version of protocol and manifest. In its runs, diverging updates are rolled back ([`crate::run::guard`]), aggregation rules
/// compare members in all their slots ([`crate::subspace::round`]), and audits return to doubtful members ([`crate::subspace::audit`]).
pub const PROTOCOL_VERSION: u16 = 20;

/// The version of release 0.1.0.
pub const OLDEST_VERSION: u16 = 15;

/// The version of release 0.2.0. Members can take local steps ([`crate::subspace::pace`]), votes last ([`crate::consensus::voters`]), the end can
/// come early ([`crate::run::stopping`]), and members that left make room ([`crate::consensus::roster`]).
const LOCAL_STEPS_VERSION: u16 = 19;

/// The versions whose runs go on. The others were never released.
const VERSIONS: [u16; 3] = [OLDEST_VERSION, LOCAL_STEPS_VERSION, PROTOCOL_VERSION];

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

/// Maximum number of rows on which a member measures in a round. Their numbers take 16 MiB.
const ROWS_MAX: u64 = 1 << 22;

/// Maximum number of digits in [`Manifest::scales`]. This is enough for the tensors of the largest models.
const SCALES_LEN_MAX: usize = 4096;

/// The longest name of a model, in bytes. There is room for a template and the words of labels.
pub const MODEL_LEN_MAX: usize = 2048;

/// Which rows of the training data a node holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(rename_all = "kebab-case")]
pub enum DataMode {
    /// Every node holds the whole training set. So any node can repeat another node's measurements.
    Public,
    /// Every node holds its own shard. So no other node can repeat its measurements.
    Private,
}

/// How members estimate gradients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(rename_all = "kebab-case")]
pub enum Method {
    /// Each member projects gradients onto the shared directions, by backward passes if it can.
    #[default]
    Subspace,
    /// All members run the model forwards only, on Poisson clocks.
    Spsa,
}

crate::base::named!(Method, "method");

/// Before [`PROTOCOL_VERSION`]: number of slots with which all assignments begin, if an aggregation rule compares members that would
/// otherwise share none.
const COMMON_SLOTS: u32 = 128;

/// Number of slots that a probing member fills in a round, each on a quarter of its minibatch.
pub const PROBES: usize = 32;

/// Maximum number of slots in a round.
pub const SLOTS_MAX: u32 = 1 << 15;

/// Maximum number of record bytes in a segment.
pub const SEGMENT_LEN_MAX: u64 = 1 << 17;

/// Maximum number of record bytes in a height, without common slots.
pub const HEIGHT_LEN_MAX: u64 = 1 << 23;

/// The nodes that start the run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(rename_all = "kebab-case")]
pub enum Founders {
    /// Exactly these nodes, in this order.
    Members(Vec<NodeId>),
    /// This number of nodes: the one that has the run's key, and the first others that it hears. It signs their list.
    Minimum(u16),
}

/// Which nodes may join a run after its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(rename_all = "kebab-case")]
pub enum Admission {
    /// All nodes. A member that joined without an invitation measures, but never votes.
    Open,
    /// Nodes that have a ticket ([`crate::consensus::ticket`]).
    Invited,
    /// No nodes. The founders stay the only members.
    Closed,
}

/// The agreement that all nodes of a run share.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// Version of protocol and manifest.
    pub version: u16,
    /// A name for people, at most 64 bytes.
    pub name: String,
    /// Seed of the base model, shards and everything else that is drawn once.
    pub seed: u64,
    /// The model, as on the command line (`softmax`, `logistic`, `mlp:32`).
    pub model: String,
    /// The dataset's name, for people.
    pub data: String,
    /// BLAKE3 of the dataset as parsed (training and held-out part), hexadecimal.
    pub data_hash: String,
    /// BLAKE3 of the base model's integer state, hexadecimal.
    pub base_hash: String,
    /// Public data or private shards.
    pub data_mode: DataMode,
    /// How private shards are cut (`iid`, `dirichlet:ALPHA`), or `all` for public data.
    pub shards: String,
    /// Number of rounds; rounded up to whole heights.
    pub rounds: u64,
    /// Number of training rows that no member trains on. The run ends when their loss no longer falls. Zero turns this off.
    #[serde(default, skip_serializing_if = "is_default")]
    pub validation_rows: u32,
    /// The run ends after this time, even if rounds are left. Zero turns this off.
    #[serde(default, skip_serializing_if = "is_default")]
    pub time_limit_ms: u64,
    /// `E`, rounds per height.
    pub rounds_per_height: u32,
    /// `K`, slots of a round: shared directions along which projected gradients are measured.
    pub slots_per_round: u32,
    /// `r`, the number of members that measure each slot if all fill their assignments.
    pub redundancy: u16,
    /// `S`, the number of rounds that a node may measure before the first of them is closed. With 1, each round waits for
    /// nearly all members. Always 1 in runs with local steps.
    #[serde(default = "one")]
    pub staleness: u32,
    /// Number of steps that a member usually takes in a round. It is 1 in runs of [`OLDEST_VERSION`].
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub local_steps: u16,
    /// The number of steps to which rounds may grow if exchanges take long.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub local_steps_max: u16,
    /// Number of rows in the minibatch that a member draws per round. Probes use the first quarter.
    pub batch: u32,
    /// Learning rate in units of 2⁻²⁴. With local steps, it is that of SGD. Otherwise, it is how far a
    /// round moves the model along the measured gradient, whatever the scale of the loss. If [`Manifest::step_auto`] is
    /// set, it applies to the first two heights only.
    pub step_24: u32,
    /// Whether the members find the learning rate themselves ([`crate::subspace::learning_rate`]).
    pub step_auto: bool,
    /// Share of the run, in 1/1000, after which the learning rate falls linearly to zero.
    pub decay_from_permille: u32,
    /// Scale exponent `e` of the bytes in the first two heights (LB8 with a scale of `2^e`).
    pub scale_exponent: i32,
    /// Length of a direction's entries in each tensor, `2^digit` ([`crate::subspace::calibrate::scales`]). If empty, it is 1
    /// everywhere.
    pub scales: String,
    /// Aggregation rule.
    pub selection: Rule,
    /// `W`, the number of rounds that enter an origin's momentum in coefficient space.
    pub window: u32,
    /// Momentum factor of the aggregation window, in 1/1000.
    pub beta_permille: u32,
    /// Faulty members tolerated; `None` means the largest `f` with `3f + 1 ≤ R`.
    pub faulty: Option<u16>,
    /// The nodes that start the run.
    pub founders: Founders,
    /// The run's public key. Its owner signs the list of founders, and tickets.
    pub key: Option<NodeId>,
    /// Which nodes may join.
    pub admission: Admission,
    /// Seconds that an invited member works before it votes, in the run's time.
    pub trial_s: u32,
    /// Seconds without records after which a member's vote lapses, in the run's time.
    pub lapse_s: u32,
    /// Whether faults may be injected at run time.
    pub lab: bool,
    /// Number of other members' assignments that a node repeats per thousand of its own. Zero turns audits off.
    pub audit_permille: u16,
    /// The run whose model this run continues from, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub continues: Option<Continuation>,
    /// How members estimate gradients.
    #[serde(default, skip_serializing_if = "is_default")]
    pub method: Method,
    /// Whether members report a loss in each height, and updates that make it far worse are rolled back ([`crate::run::guard`]).
    #[serde(default, skip_serializing_if = "is_default")]
    pub guard: bool,
    /// What the final model is compared with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baseline: Option<Baseline>,
}

fn one<T: From<u8>>() -> T {
    T::from(1)
}

fn is_one<T: From<u8> + PartialEq>(value: &T) -> bool {
    *value == T::from(1)
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Returns the first of these fields that differs.
macro_rules! first_difference {
    ($ours:ident, $theirs:ident; $($field:ident)*) => {
        $(if $ours.$field != $theirs.$field {
            let [ours, theirs] = [$ours, $theirs].map(|run| shorten(format!("{:?}", run.$field)));
            return Some(Difference { field: stringify!($field), ours, theirs });
        })*
    };
}

/// Encodes, decodes and compares a manifest field by field. Between the first lists is the staleness, or both numbers of local steps in
/// one. The [`Later`] fields are text behind the scales. So older programs can decode it, and say which version they would need.
macro_rules! on_the_wire {
    ($($before:ident)*; $($between:ident)*; $($after:ident)*) => {
        impl Encode for Manifest {
            fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
                let pace = match self.has_local_steps() {
                    true => u32::from(self.local_steps_max) << 16 | u32::from(self.local_steps),
                    false => self.staleness,
                };
                $(self.$before.encode(encoder)?;)*
                pace.encode(encoder)?;
                $(self.$between.encode(encoder)?;)*
                self.scales_and_later().encode(encoder)?;
                $(self.$after.encode(encoder)?;)*
                Ok(())
            }
        }

        impl Manifest {
            /// The first field in which `theirs` differs. `None` if the manifests are equal.
            pub fn difference(&self, theirs: &Manifest) -> Option<Difference> {
                // The first ones are the causes of other differences.
                first_difference! { self, theirs;
                    version data data_hash model base_hash $($before)* validation_rows time_limit_ms
                    staleness local_steps local_steps_max $($between)* scales $($after)*
                    method guard baseline
                }
                None
            }
        }

        impl<Context> Decode<Context> for Manifest {
            fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
                $(let $before = Decode::decode(decoder)?;)*
                let pace = u32::decode(decoder)?;
                $(let $between = Decode::decode(decoder)?;)*
                let (scales, later) = split_later(String::decode(decoder)?);
                let (validation_rows, time_limit_ms, (method, guard, baseline)) = later;
                $(let $after = Decode::decode(decoder)?;)*
                let (staleness, local_steps, local_steps_max) = match (pace >> 16) as u16 {
                    0 => (pace, 1, 1),
                    most => (1, pace as u16, most),
                };
                Ok(Manifest {
                    $($before,)* staleness, local_steps, local_steps_max, $($between,)*
                    scales, validation_rows, time_limit_ms, $($after,)* method, guard, baseline,
                })
            }
        }
    };
}

on_the_wire! {
    version name seed model data data_hash base_hash data_mode shards rounds rounds_per_height slots_per_round
    redundancy;
    batch step_24 step_auto decay_from_permille scale_exponent;
    selection window beta_permille faulty founders key
    admission trial_s lapse_s lab audit_permille continues
}

impl_borrow_decode!(Manifest);

/// Fields that the first release did not have: validation rows, time limit, and those of [`PROTOCOL_VERSION`].
type Later = (u32, u64, (Method, bool, Option<Baseline>));

/// Reads [`Manifest::scales_and_later`]. Any other text stays whole, and [`Manifest::check`] evaluates it.
fn split_later(text: String) -> (String, Later) {
    let parts = || {
        let mut words = text.splitn(4, ' ');
        let scales = words.next()?.to_owned();
        let (rows, time_ms) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        let newest = match words.next() {
            Some(word) => codec::decode::<_, 256>(&hex::decode(word).ok()?).ok()?,
            None => Default::default(),
        };
        Some((scales, (rows, time_ms, newest)))
    };
    parts().unwrap_or((text, Later::default()))
}

/// From this Dirichlet parameter on, shards are alike enough for local steps.
const ALIKE_ALPHA: f64 = 1.0;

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

/// Why a manifest cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("run.{field}: {problem}")]
pub struct ManifestError {
    /// The field at fault.
    pub field: &'static str,
    /// What is wrong and what would be right.
    pub problem: String,
}

/// Returns a [`ManifestError`] unless the condition holds.
macro_rules! require {
    ($condition:expr, $field:expr, $problem:literal) => {
        if !$condition {
            return Err(ManifestError { field: $field, problem: format!($problem) });
        }
    };
}

/// A field in which two manifests differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Name of the field.
    pub field: &'static str,
    /// The value in this manifest.
    pub ours: String,
    /// The value in the other manifest.
    pub theirs: String,
}

/// The default number of rounds per height for this many founders.
///
/// The signatures of a decision grow with the number of voters, so large runs decide less often. Audits name a Byzantine member
/// after some heights, so audited runs decide twice as often.
pub fn usual_rounds_per_height(founders: usize, has_audits: bool) -> u32 {
    let rounds = if founders > 32 { 16 } else { 8 };
    if has_audits { rounds / 2 } else { rounds }
}

impl Manifest {
    /// Settings that suit a small model on one machine. The caller fills in data, model and founders.
    pub fn template() -> Manifest {
        Manifest {
            version: PROTOCOL_VERSION,
            name: "rumormill".into(),
            seed: 1,
            model: "mlp:32".into(),
            data: "digits".into(),
            data_hash: String::new(),
            base_hash: String::new(),
            data_mode: DataMode::Public,
            shards: "all".into(),
            rounds: 400,
            validation_rows: 0,
            time_limit_ms: 0,
            rounds_per_height: 8,
            slots_per_round: 4096,
            redundancy: 1,
            staleness: 2,
            local_steps: 1,
            local_steps_max: 1,
            batch: 256,
            step_24: 1 << 22,
            step_auto: false,
            decay_from_permille: 700,
            scale_exponent: 0,
            scales: String::new(),
            selection: Rule::Mean,
            window: 20,
            beta_permille: 950,
            faulty: None,
            founders: Founders::Minimum(1),
            key: Some(NodeId([0; 32])),
            admission: Admission::Open,
            trial_s: 3_600,
            lapse_s: 86_400,
            lab: false,
            audit_permille: 0,
            continues: None,
            method: Method::Subspace,
            guard: false,
            baseline: None,
        }
    }

    /// The identity of the run: a hash over every field.
    pub fn run_id(&self) -> RunId {
        RunId(blake3::derive_key("rumormill v1 run", &codec::encode(self)))
    }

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
            slots_per_round: choice
                .slots_per_round
                .unwrap_or(usual_shared_slots(choice.parameters)),
            staleness: 1,
            local_steps,
            local_steps_max: choice.steps.unwrap_or(usual * GROWTH_MAX),
            ..self
        }
    }

    /// Whether members take several steps in a round.
    pub fn has_local_steps(&self) -> bool {
        self.version > OLDEST_VERSION && self.local_steps_max > 1
    }

    /// Whether new members take the places of those that left.
    pub fn reuses_places(&self) -> bool {
        self.version > OLDEST_VERSION
    }

    /// Whether the run can end before its last round.
    pub fn may_stop_early(&self) -> bool {
        self.validation_rows > 0 || self.time_limit_ms > 0
    }

    /// The time after which the run ends, if it has a limit.
    pub fn time_limit_s(&self) -> Option<f64> {
        (self.time_limit_ms > 0).then(|| self.time_limit_ms as f64 / 1000.0)
    }

    /// Whether members report a loss and the time in each height.
    pub fn has_loss_reports(&self) -> bool {
        self.may_stop_early() || self.guard
    }

    /// Whether the run has the defenses of [`PROTOCOL_VERSION`]: no record stands for more than was measured, members without
    /// weight influence nothing, and audits return to doubtful members.
    pub fn is_hardened(&self) -> bool {
        self.version > LOCAL_STEPS_VERSION
    }

    /// Whether nodes without a ticket learn nothing about the run.
    pub fn is_private(&self) -> bool {
        self.is_hardened() && self.admission != Admission::Open
    }

    /// The aggregation rule, as this version has it.
    pub fn rule(&self) -> &'static dyn Aggregator {
        if self.is_hardened() { self.selection.selection() } else { self.selection.released() }
    }

    /// Whether the slots are dealt so that assignments of any length overlap, as an aggregation rule needs it.
    pub fn interleaves_assignments(&self) -> bool {
        self.is_hardened() && self.selection != Rule::Mean && self.redundancy > 1
    }

    /// How many times more slots than [`PROBES`] a probing member fills, each on as many times fewer rows. Where several
    /// members share a slot, they thus split its rows, and a round has as many directions for as much computation.
    pub fn probe_factor(&self) -> usize {
        let most = (self.slots_per_round as usize).div_ceil(PROBES).max(1);
        if self.interleaves_assignments() { most.min(self.redundancy.into()) } else { 1 }
    }

    /// Why the aggregation rule cannot tell Byzantine members from honest members in a run of this many, with the remedy. `None` if it can, and
    /// for the mean, which does not try.
    pub fn cannot_compare(&self, members: usize) -> Option<String> {
        // Rules that look at one slot at a time need a majority there.
        let least = if self.rule().uses_window() { 2 } else { 3 };
        let problem = match () {
            () if self.selection == Rule::Mean => return None,
            () if members < 4 => {
                format!("{members} are too few to outvote a Byzantine member; it takes four")
            }
            () if self.faulty == Some(0) => {
                "the run tolerates no faulty ones; leave --tolerate out".into()
            }
            () if self.redundancy < least && self.common_slots() == 0 => {
                format!(
                    "too few of them measure the same slots; use a --redundancy of {least} or more"
                )
            }
            () => return None,
        };
        Some(format!("the aggregation rule {} cannot compare members: {problem}", self.selection))
    }

    fn scales_and_later(&self) -> String {
        let limits = format!("{} {} {}", self.scales, self.validation_rows, self.time_limit_ms);
        let newest = (self.method, self.guard, self.baseline);
        match () {
            () if !is_default(&newest) => limits + " " + &hex::encode(codec::encode(&newest)),
            () if self.may_stop_early() => limits,
            () => self.scales.clone(),
        }
    }

    /// What directions are made from.
    pub fn frames(&self) -> Basis {
        let pages = self.slots_per_round.div_ceil(PAGE_SLOTS as u32);
        Basis { draws: self.draws(), pages: if self.has_local_steps() { pages } else { 1 } }
    }

    /// The identity from which directions, minibatches and permutations are drawn. It depends on the seed alone, so
    /// another run can repeat the same training.
    pub fn draws(&self) -> RunId {
        RunId(blake3::derive_key("rumormill v3 draws", &self.seed.to_le_bytes()))
    }

    /// What a member of the run `ours` does when it meets this run. `certified` is the member's number of certified
    /// heights. The result is `None` if this run does not continue `ours`.
    pub fn succeeds(&self, ours: &Manifest, certified: u64, scheme: Scheme) -> Option<Succession> {
        let continuation =
            self.continues.filter(|continuation| continuation.run == ours.run_id())?;
        let (key, old_key) = (self.key?, ours.key);
        let is_signed =
            old_key.is_some_and(|old| continuation.is_signed(scheme, &old, &key, &self.base_hash));
        let follows = is_signed && certified <= continuation.height;
        Some(if follows { Succession::Follow } else { Succession::Choose(continuation.height) })
    }

    /// How members get a vote, and how they lose it.
    pub fn vote_rule(&self) -> VoteRule {
        let (trial, lapse) = (self.trial_s.into(), self.lapse_s.into());
        VoteRule { trial, lapse, lasts: self.version > OLDEST_VERSION }
    }

    /// Largest number of heights, rounded up so that the last one is whole.
    pub fn heights(&self) -> u64 {
        self.rounds.div_ceil(u64::from(self.rounds_per_height))
    }

    /// Largest number of rounds, rounded up to whole heights.
    pub fn rounds_total(&self) -> u64 {
        self.heights() * u64::from(self.rounds_per_height)
    }

    /// Faulty members tolerated in a roster of `roster_len`.
    pub fn faulty_of(&self, roster_len: usize) -> usize {
        crate::consensus::voters::faulty_of(roster_len, self.faulty)
    }

    /// Number of slots with which all assignments of a round begin. Only older runs have any.
    pub fn common_slots(&self) -> u32 {
        let compares = !self.is_hardened() && self.rule().uses_window();
        if compares && self.redundancy < 3 { COMMON_SLOTS } else { 0 }
    }

    /// `m`, the slots that each of `active` members fills in a round: `r·K/A`, rounded up.
    pub fn assignment_len(&self, active: usize) -> usize {
        let (slots, common) = (self.slots_per_round as usize, self.common_slots() as usize);
        let own = (usize::from(self.redundancy) * (slots - common)).div_ceil(active.max(1));
        (common + own).min(slots)
    }

    /// Checks every field.
    ///
    /// # Errors
    /// The first field that is out of its range, with the range.
    pub fn check(&self) -> Result<(), ManifestError> {
        let Manifest { version, scale_exponent, selection, .. } = *self;
        let is_older = version < PROTOCOL_VERSION;
        let remedy = if is_older { "take the program that made it" } else { "update the program" };
        require!(
            VERSIONS.contains(&version),
            "version",
            "is {version}, this program speaks versions {VERSIONS:?}: {remedy}"
        );
        require!(
            version > OLDEST_VERSION || !self.may_stop_early(),
            "version",
            "must be at least {LOCAL_STEPS_VERSION} for validation_rows and time_limit_ms"
        );
        require!(
            !is_older || is_default(&(self.method, self.guard, self.baseline)),
            "version",
            "must be {PROTOCOL_VERSION} for method, guard and baseline"
        );
        require!(
            self.baseline.is_none_or(|baseline| baseline.is_valid()),
            "baseline",
            "must have rows, and finite numbers"
        );
        require!(
            self.method != Method::Spsa || !self.has_local_steps(),
            "method",
            "is spsa, which has one step per round: leave local_steps out"
        );
        require!((1..=64).contains(&self.name.len()), "name", "must have 1 to 64 bytes");
        let len = self.model.len();
        require!(len <= MODEL_LEN_MAX, "model", "has {len} bytes, at most {MODEL_LEN_MAX}");
        require!(
            self.data.len() <= 256 && self.shards.len() <= 64,
            "data",
            "data or shards is longer than 256 bytes"
        );
        self.check_sizes()?;
        let least = 2 * self.common_slots();
        require!(
            self.slots_per_round >= least,
            "selection",
            "{selection} compares members along the slots that they share: have at least {least} slots a round, or a \
             redundancy of 3"
        );
        require!(
            (-60..=60).contains(&scale_exponent),
            "scale_exponent",
            "is {scale_exponent}, must be between -60 and 60"
        );
        require!(
            self.scales.len() <= SCALES_LEN_MAX && self.scales.bytes().all(|b| b.is_ascii_digit()),
            "scales",
            "must be at most {SCALES_LEN_MAX} decimal digits"
        );
        require!(
            self.audit_permille == 0 || self.data_mode == DataMode::Public,
            "audit_permille",
            "must be 0 with private data: no other node can repeat a measurement"
        );
        self.check_founders()
    }

    fn check_sizes(&self) -> Result<(), ManifestError> {
        let (staleness_max, steps_max) = match self.has_local_steps() {
            true => (1, LOCAL_STEPS_MAX),
            false => (64, 1),
        };
        let ranges: [(&'static str, u64, u64, u64); 13] = [
            ("rounds", self.rounds, 1, 1 << 40),
            ("rounds_per_height", self.rounds_per_height.into(), 2, 256),
            ("slots_per_round", self.slots_per_round.into(), 1, SLOTS_MAX.into()),
            ("redundancy", self.redundancy.into(), 1, ROSTER_LEN_MAX as u64),
            ("staleness", self.staleness.into(), 1, staleness_max),
            ("local_steps", self.local_steps.into(), 1, steps_max.into()),
            (
                "local_steps_max",
                self.local_steps_max.into(),
                self.local_steps.into(),
                steps_max.into(),
            ),
            ("batch", self.batch.into(), 1, 1 << 16),
            ("step_24", self.step_24.into(), 1, (1 << 32) - 1),
            ("decay_from_permille", self.decay_from_permille.into(), 0, 1000),
            ("window", self.window.into(), 1, 256),
            ("beta_permille", self.beta_permille.into(), 0, 1000),
            ("audit_permille", self.audit_permille.into(), 0, 1000),
        ];
        for (field, value, low, high) in ranges {
            require!(
                (low..=high).contains(&value),
                field,
                "is {value}, must be between {low} and {high}"
            );
        }
        let rows = u64::from(self.batch) * u64::from(self.local_steps_max);
        let segment = u64::from(self.slots_per_round) * u64::from(self.rounds_per_height);
        let height = segment * u64::from(self.redundancy);
        for (field, factors, value, most) in [
            ("batch", "local_steps_max", rows, ROWS_MAX),
            ("slots_per_round", "rounds_per_height", segment, SEGMENT_LEN_MAX),
            ("redundancy", "slots_per_round times rounds_per_height", height, HEIGHT_LEN_MAX),
        ] {
            require!(value <= most, field, "times {factors} is {value}, must be at most {most}");
        }
        Ok(())
    }

    fn check_founders(&self) -> Result<(), ManifestError> {
        let is_invited = self.admission == Admission::Invited;
        let needs_key = is_invited || matches!(self.founders, Founders::Minimum(_));
        require!(self.key.is_some() || !needs_key, "key", "is missing: rumormill init makes one");
        let len = match self.founders {
            Founders::Minimum(n) => {
                require!(
                    self.admission != Admission::Closed,
                    "admission",
                    "is closed, so founders must name the members: founders = {{ members = [\"NODE ID\", …] }}"
                );
                require!(
                    !is_invited || n < 2,
                    "admission",
                    "is invited, so the run begins with one node: the others join with their tickets"
                );
                require!(n > 0, "founders", "minimum must be at least 1");
                require!(
                    usize::from(n) <= FOUNDERS_MAX,
                    "founders",
                    "minimum is {n}, at most {FOUNDERS_MAX}; nodes beyond it join the run"
                );
                n.into()
            }
            Founders::Members(ref members) => {
                let (len, distinct) = (members.len(), BTreeSet::from_iter(members).len());
                let fits = (1..=ROSTER_LEN_MAX).contains(&len);
                require!(fits, "founders", "must name 1 to {ROSTER_LEN_MAX} members");
                require!(distinct == len, "founders", "names a member twice");
                len
            }
        };
        let (f, most) = (self.faulty.map_or(0, usize::from), (len - 1) / 3);
        require!(
            f <= most,
            "faulty",
            "is {f}, but {len} members tolerate at most {most} (R ≥ 3f + 1)"
        );
        Ok(())
    }
}

/// Shortens a peer's value for logs, and removes control characters.
fn shorten(text: String) -> String {
    text.chars().filter(|c| !c.is_control()).take(96).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_template_is_valid_and_every_field_changes_the_run() {
        let manifest = Manifest::template();
        assert_eq!(manifest.check(), Ok(()));
        let mut other = manifest.clone();
        other.step_24 += 1;
        assert_ne!(manifest.run_id(), other.run_id());
        assert_eq!(manifest.difference(&other).map(|d| d.field), Some("step_24"));
        assert_eq!(manifest.difference(&manifest.clone()), None);
    }

    #[test]
    fn a_manifest_keeps_its_local_steps_and_limits_on_the_wire() {
        let choice = LocalSteps { parameters: 8554, ..LocalSteps::default() };
        let manifest = Manifest { rounds: 900, ..Manifest::template() }.with_local_steps(&choice);
        let steps = (manifest.rounds, manifest.local_steps, manifest.local_steps_max);
        assert_eq!((steps, manifest.slots_per_round), ((45, 20, 60), 8192));
        assert_eq!(manifest.check(), Ok(()));
        let limited = Manifest {
            validation_rows: 7,
            time_limit_ms: 9,
            scales: "01".into(),
            ..manifest.clone()
        };
        let baseline = Some(Baseline { rows: 3, loss: 0.7, score: 0.5, trial_score: Some(0.9) });
        let guarded =
            Manifest { method: Method::Spsa, guard: true, baseline, ..Manifest::template() };
        for manifest in [manifest, limited, guarded, Manifest::template()] {
            let bytes = codec::encode(&manifest);
            assert_eq!(codec::decode::<Manifest, 4096>(&bytes), Ok(manifest));
        }
    }

    #[test]
    fn rounds_of_too_many_rows_are_refused() {
        let steps = LocalSteps { steps: Some(1024), ..LocalSteps::default() };
        let manifest = |batch| Manifest { batch, ..Manifest::template() }.with_local_steps(&steps);
        assert_eq!(manifest(4096).check(), Ok(()));
        assert_eq!(manifest(4097).check().unwrap_err().field, "batch");
    }

    #[test]
    fn short_runs_and_those_with_different_shards_have_one_step_per_round() {
        let parameters = 1 << 13;
        let choice = LocalSteps { parameters, ..LocalSteps::default() };
        let shards = |alpha: f64| format!("dirichlet:{alpha}");
        let manifest = |rounds, shards| Manifest { rounds, shards, ..Manifest::template() };
        for single in [manifest(100, "public".into()), manifest(900, shards(0.5))] {
            assert_eq!(single.clone().with_local_steps(&choice), single);
        }
        assert_eq!(manifest(900, shards(1.0)).with_local_steps(&choice).local_steps, 20);
    }

    #[test]
    fn rules_that_compare_need_slots_in_common_in_older_runs() {
        let compared = |slots_per_round, redundancy| Manifest {
            version: LOCAL_STEPS_VERSION,
            selection: Rule::Nnm,
            slots_per_round,
            redundancy,
            ..Manifest::template()
        };
        assert_eq!(compared(255, 1).check().unwrap_err().field, "selection");
        assert_eq!((compared(255, 3).check(), compared(255, 3).common_slots()), (Ok(()), 0));
        let manifest = compared(1000, 1);
        assert_eq!((manifest.check(), manifest.common_slots()), (Ok(()), 128));
        assert_eq!(
            [1, 4, 1000].map(|active| manifest.assignment_len(active)),
            [1000, 128 + 218, 129]
        );
    }

    #[test]
    fn long_segments_are_refused() {
        let long = Manifest { rounds_per_height: 33, ..Manifest::template() };
        assert_eq!(long.check().unwrap_err().field, "slots_per_round");
    }

    #[test]
    fn a_roster_too_small_for_its_faulty_members_is_refused() {
        let manifest =
            Manifest { faulty: Some(2), founders: Founders::Minimum(6), ..Manifest::template() };
        assert_eq!(manifest.check().unwrap_err().field, "faulty");
    }

    #[test]
    fn only_released_versions_are_accepted() {
        let accepts =
            |version: &u16| Manifest { version: *version, ..Manifest::template() }.check().is_ok();
        assert_eq!(Vec::from_iter((0..30).filter(accepts)), [15, 19, 20]);
    }
}
