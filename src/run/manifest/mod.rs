//! The manifest: everything the nodes of a run must agree on before they start.
//!
//! Its hash is the [`RunId`], which all signatures name. So two nodes with different manifests cannot mix their
//! records. Numbers that influence the coefficients are integers or exact binary fractions.

mod black_box;
mod check;
mod graph;
mod momenta;
mod sparse;
mod spsa;
mod subspace;
mod wire;

pub use black_box::{
    ADAPTIVE_MAX, Adaptive, BLACK_BOX_PARAMETERS_MAX, BlackBox, Bounds, Choices, EngineList,
    FIRST_RATE, LOW_NOISE, NOISE_MAX, Surrogate,
};
pub use check::ManifestError;
pub(crate) use check::require;
pub use graph::{Graph, NODE_NAME_LEN_MAX, RATE_MIN, Rates, Vacancies};
pub use momenta::Parts;
pub(crate) use momenta::REWEIGHED_MAX;
pub use spsa::{Costly, SEATS, Spsa, Width};
pub use subspace::{
    HEIGHT_LEN_MAX, LOCAL_STEPS_MAX, LocalSteps, Overrides, PROBES, SEGMENT_LEN_MAX, SLOTS_MAX,
    Subspace,
};

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::base::id::{NodeId, RunId};
use crate::base::keys::Scheme;
use crate::consensus::voters::{EARLY_VOTERS, VoteRule};
use crate::data::balance::Balance;
use crate::data::schema::Schema;
use crate::model::objective::{ModelSpec, SCRIPT};
use crate::run::continuation::{Continuation, Succession};
use crate::run::failure::Baseline;
use crate::run::successor::Earlier;
use crate::run::{guard, stopping};
use crate::sparse::settings::Sparse;

/// The version of protocol and manifest. `ARCHITECTURE.md` lists the version of each release.
pub const PROTOCOL_VERSION: u16 = 26;

/// Maximum length of a manifest's JSON, in bytes. With the most founders, it has about 300 kB. Parsing allocates a multiple of it.
const JSON_LEN_MAX: usize = 1 << 19;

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

/// How members train, and what they send.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(rename_all = "kebab-case")]
pub enum MethodKind {
    /// Each member projects gradients onto the shared directions, by backward passes if it can.
    #[default]
    Subspace,
    /// All members run the model forwards only, on Poisson clocks.
    Spsa,
    /// Each member trains in all parameters with AdamW, and sends one byte per group of parameters.
    Sparse,
}

crate::base::named!(MethodKind, "method");

/// The nodes that start the run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(rename_all = "kebab-case")]
pub enum Founders {
    /// Exactly these nodes, in this order.
    Members(Vec<NodeId>),
    /// This number of nodes: the one that has the run's key, and the first others that it hears. It signs their list.
    Minimum(u16),
}

impl Founders {
    /// Their number.
    pub fn count(&self) -> usize {
        match self {
            Founders::Members(members) => members.len(),
            Founders::Minimum(minimum) => usize::from(*minimum),
        }
    }
}

/// Which nodes may join a run after its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(rename_all = "kebab-case")]
pub enum Admission {
    /// All nodes. A member that joined without an invitation measures, but never votes.
    Open,
    /// Nodes that have a ticket ([`crate::consensus::ticket`]). The run file has one, too.
    Invited,
    /// No nodes. The founders stay the only members.
    Closed,
}

/// The settings that all nodes of a run share: common ones, and those of its training method.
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
    /// How often the random weights of the base model's first layer are halved ([`State::shrink_first`](crate::model::params::State::shrink_first)).
    #[serde(default, skip_serializing_if = "is_default")]
    pub base_halvings: u8,
    /// Public data or private shards.
    pub data_mode: DataMode,
    /// How private shards are cut (`iid`, `dirichlet:ALPHA`), `own` if each member brings its rows, or `all` for public data.
    pub shards: String,
    /// The columns, classes and scales of the members' own files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<Schema>,
    /// Number of rounds; rounded up to whole heights.
    pub rounds: u64,
    /// Number of training rows that no member trains on. The run ends when their loss no longer falls. Zero turns this off.
    #[serde(default, skip_serializing_if = "is_default")]
    pub validation_rows: u32,
    /// Whether the last decay of the learning rate lasts as long as it lowers the validation loss ([`stopping`]).
    #[serde(default, skip_serializing_if = "is_default")]
    pub anneals: bool,
    /// The run ends after this time, even if rounds are left. Zero turns this off.
    #[serde(default, skip_serializing_if = "is_default")]
    pub time_limit_ms: u64,
    /// `E`, rounds per height.
    pub rounds_per_height: u32,
    /// Number of rows in a member's minibatch. Probes use the first quarter.
    pub batch: u32,
    /// Learning rate in units of 2⁻²⁴: that of AdamW with the sparse method, and that of SGD with local steps in a subspace. Otherwise,
    /// it is how far a round moves the model along the measured gradient, whatever the scale of the loss. If
    /// [`Subspace::step_auto`] is set, it applies to the first two heights only.
    pub step_24: u32,
    /// Share of the run, in 1/1000, after which the learning rate falls linearly to zero.
    pub decay_from_permille: u32,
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
    /// Seconds after which the first three members decide together ([`VoteRule::early`](crate::consensus::voters::VoteRule::early)).
    /// Zero turns this off.
    #[serde(default, skip_serializing_if = "is_default")]
    pub early_s: u32,
    /// The hash of the project that friends may fetch and run: its command and its files, hexadecimal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// The [`Manifest::ticket_id`] of an earlier run with the same key, hexadecimal. Its tickets count for this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tickets_of: Option<String>,
    /// The number of trainings that the members' scripts have had before the one that this run shares.
    #[serde(default, skip_serializing_if = "is_default")]
    pub earlier_trainings: u32,
    /// A few numbers for each tensor that scripts do not train, hexadecimal. Members compare theirs with these.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sketches: String,
    /// Whether faults may be injected at run time.
    pub lab: bool,
    /// The run whose model this run continues from, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub continues: Option<Continuation>,
    /// The members of that run. They are admitted by their keys.
    #[serde(default, skip_serializing_if = "is_default")]
    pub earlier_members: Vec<NodeId>,
    /// How often each ticket was used in that run, if this is its upgrade.
    #[serde(default, skip_serializing_if = "is_default")]
    pub earlier_tickets: BTreeMap<NodeId, u16>,
    /// The training that the base model has had, if this run goes on with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier: Option<Earlier>,
    /// The training method.
    #[serde(default, skip_serializing_if = "is_default")]
    pub method: MethodKind,
    /// Whether members report a loss in each height, and updates that make it far worse are rolled back ([`crate::run::guard`]).
    #[serde(default, skip_serializing_if = "is_default")]
    pub guard: bool,
    /// What the final model is compared with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baseline: Option<Baseline>,
    /// The settings of the subspace method. With the sparse method, they have their defaults.
    #[serde(flatten)]
    pub subspace: Subspace,
    /// The settings of the sparse method, if the run has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sparse: Option<Sparse>,
    /// The settings of a black box, if the run minimizes one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub black_box: Option<BlackBox>,
    /// The settings of SPSA, if the run trains a model with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spsa: Option<Spsa>,
    /// With SPSA, how members balance their draws. Without it, they draw all rows equally often.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balance: Option<Balance>,
    /// The graph whose nodes are the only members. Without it, nodes connect to any that they find.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub graph: Option<Graph>,
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// How many heights can be taken back.
#[derive(Clone, Copy, Debug)]
pub struct Reach {
    /// By a rollback ([`guard`]).
    pub rollback: u64,
    /// By the end of the run, which returns to the best model ([`stopping`]).
    pub end: u64,
}

/// A field in which two manifests differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Name of the field.
    pub field: String,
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

/// Seconds after which the first three members decide together. Until then, the creator can remove one that it does not know.
const EARLY_S: u32 = 120;

/// The [`Manifest::early_s`] of a run with this number of founders.
pub fn early_s(founders: u16) -> u32 {
    if usize::from(founders) < EARLY_VOTERS { EARLY_S } else { 0 }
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
            base_halvings: 0,
            data_mode: DataMode::Public,
            shards: "all".into(),
            schema: None,
            rounds: 400,
            validation_rows: 0,
            anneals: false,
            time_limit_ms: 0,
            rounds_per_height: 8,
            batch: 256,
            step_24: 1 << 22,
            decay_from_permille: 700,
            faulty: None,
            founders: Founders::Minimum(1),
            key: Some(NodeId([0; 32])),
            admission: Admission::Open,
            trial_s: 3_600,
            lapse_s: 86_400,
            early_s: 0,
            code: None,
            tickets_of: None,
            earlier_trainings: 0,
            sketches: String::new(),
            lab: false,
            continues: None,
            earlier_members: Vec::new(),
            earlier_tickets: BTreeMap::new(),
            earlier: None,
            method: MethodKind::Subspace,
            guard: false,
            baseline: None,
            subspace: Subspace::default(),
            sparse: None,
            black_box: None,
            spsa: None,
            balance: None,
            graph: None,
        }
    }

    /// The template with these settings of the subspace method.
    #[cfg(test)]
    pub(crate) fn template_with(subspace: Subspace) -> Manifest {
        Manifest { subspace, ..Manifest::template() }
    }

    /// How many heights can be taken back. Large records are kept for fewer.
    pub fn reach(&self) -> Reach {
        let kept = self.sparse.as_ref().map_or(u64::MAX, Sparse::past_rounds);
        Reach {
            rollback: kept.min(guard::REACH),
            end: kept.saturating_sub(guard::REACH).min(stopping::REACH),
        }
    }

    /// Number of heights that this run may take back, by its guard, its validation rows and its defense.
    pub fn revocable(&self) -> u64 {
        let Reach { rollback, end } = self.reach();
        let reweighed = self.reweighed_heights(0);
        rollback * u64::from(self.guard) + end * u64::from(self.validation_rows > 0) + reweighed
    }

    /// The number of gradients that a member computes in a round: usually, or with the sparse method at least.
    pub fn local_steps(&self) -> u16 {
        self.sparse.as_ref().map_or(self.subspace.local_steps, |sparse| sparse.local_steps)
    }

    /// The first field in which `theirs` differs. `None` if the manifests are equal.
    pub fn difference(&self, theirs: &Manifest) -> Option<Difference> {
        /// These are the causes of other differences, and those follow from the others.
        const FIRST: [&str; 5] = ["version", "data", "data_hash", "model", "base_hash"];
        const LAST: [&str; 6] =
            ["step_24", "scale_exponent", "scales", "founders", "key", "baseline"];
        if self == theirs {
            return None;
        }
        let both = [self, theirs].map(|run| serde_json::to_value(run).expect("all keys are text"));
        let all = both.iter().filter_map(|run| run.as_object()).flat_map(|run| run.keys());
        let others = all.map(String::as_str).filter(|field| !LAST.contains(field));
        let mut fields = FIRST.into_iter().chain(others).chain(LAST);
        let field = fields.find(|field| both[0][field] != both[1][field])?;
        let [ours, theirs] = both.each_ref().map(|run| match &run[field] {
            serde_json::Value::Null => "the default".into(),
            value => shorten(value.to_string()),
        });
        Some(Difference { field: field.into(), ours, theirs })
    }

    /// Its derived JSON.
    pub(crate) fn json(&self) -> String {
        serde_json::to_string(self).expect("all keys are text")
    }

    /// Whether the founders stay the only members.
    pub fn is_closed(&self) -> bool {
        self.admission == Admission::Closed || self.graph.is_some()
    }

    /// Whether this node may join without a ticket. It has no vote then.
    pub fn needs_no_ticket_of(&self, node: &NodeId) -> bool {
        self.admission == Admission::Open || self.earlier_members.contains(node)
    }

    /// Whether the run judges members by their records over several rounds, as MoNNA does.
    pub fn compares_members(&self) -> bool {
        self.sparse.as_ref().map_or_else(|| self.rule().uses_window(), |sparse| sparse.monna)
    }

    /// Whether a round counts only if it has references ([`crate::aggregation::quorum`]).
    pub fn has_references(&self) -> bool {
        self.ruleset().references && self.compares_members()
    }

    /// How members get a vote, and how they lose it.
    pub fn vote_rule(&self) -> VoteRule {
        let (trial, lapse) = (self.trial_s.into(), self.lapse_s.into());
        let (lasts, rests) = (self.ruleset().lasting_votes, self.ruleset().resting_votes);
        VoteRule { trial, lapse, early: self.early_s.into(), lasts, rests, most: self.voters_max() }
    }

    /// The identity of the run: a hash over every field.
    pub fn run_id(&self) -> RunId {
        RunId(blake3::derive_key("rumormill v1 run", &self.hashed_bytes()))
    }

    /// The identity that tickets and data directories name. With own rows, friends need it before the schema is settled. Then it
    /// follows from the run's key alone.
    pub fn ticket_id(&self) -> RunId {
        match self.key.filter(|_| self.has_own_rows()) {
            Some(key) => Manifest::ticket_id_of(&key),
            None => {
                self.tickets_of.as_deref().and_then(digest).map_or_else(|| self.run_id(), RunId)
            }
        }
    }

    /// The [`Manifest::ticket_id`] of a run with own rows that has this key.
    pub fn ticket_id_of(key: &NodeId) -> RunId {
        RunId(blake3::derive_key("rumormill v20 run of a key", &key.0))
    }

    /// Whether each member brings rows of its own, as a file or in a program.
    pub fn has_own_rows(&self) -> bool {
        self.shards == "own"
    }

    /// Whether the run can end before its last round.
    pub fn may_stop_early(&self) -> bool {
        self.validation_rows > 0 || self.time_limit_ms > 0 || self.is_black_box()
    }

    /// The time after which the run ends, if it has a limit.
    pub fn time_limit_s(&self) -> Option<f64> {
        (self.time_limit_ms > 0).then(|| self.time_limit_ms as f64 / 1000.0)
    }

    /// Whether each member trains in a loop of its own, with its own optimizer and data.
    pub fn has_scripts(&self) -> bool {
        self.model == SCRIPT
    }

    /// Whether a program of each member has the model and the rows.
    pub fn has_program(&self) -> bool {
        matches!(self.model.parse(), Ok(ModelSpec::Program { .. }))
    }

    /// The learning rate of the first round.
    pub fn first_learning_rate(&self) -> f64 {
        f64::from(self.step_24) / f64::from(1 << 24)
    }

    /// Sets that learning rate, as nearly as the manifest can hold it.
    pub fn set_first_learning_rate(&mut self, rate: f64) {
        self.step_24 = ((rate * f64::from(1 << 24)).round() as u32).max(1);
    }

    /// Whether members compute the agreed model's loss in each height. Scripts tell their training loss instead.
    pub fn validates(&self) -> bool {
        (self.guard || self.validation_rows > 0) && !self.has_scripts()
    }

    /// Whether members report a loss and the time in each height.
    pub fn has_loss_reports(&self) -> bool {
        self.may_stop_early() || self.guard
    }

    /// Whether nodes without a ticket learn nothing about the run.
    pub fn is_private(&self) -> bool {
        self.admission != Admission::Open
    }

    /// The identity from which directions, minibatches and permutations are drawn. It depends on
    /// the seed, so another run can repeat the same training. A successor draws new ones.
    pub fn draws(&self) -> RunId {
        let Some(earlier) = self.earlier else { return self.lasting_draws() };
        let material = [self.seed, earlier.rounds].map(u64::to_le_bytes).concat();
        RunId(blake3::derive_key("rumormill v26 later draws", &material))
    }

    /// The identity from which a run draws what its successors keep: the validation rows.
    pub fn lasting_draws(&self) -> RunId {
        RunId(blake3::derive_key("rumormill v3 draws", &self.seed.to_le_bytes()))
    }

    /// What a member of the run `ours` does when it meets this run. `certified` is the member's number of certified
    /// heights. The result is `None` if this run does not continue `ours`.
    pub fn succeeds(&self, ours: &Manifest, certified: u64, scheme: Scheme) -> Option<Succession> {
        let continuation =
            self.continues.filter(|continuation| continuation.run == ours.run_id())?;
        let is_signed = ours.key.is_some_and(|key| self.is_signed_by(&key, scheme));
        let follows = is_signed && certified <= continuation.height;
        Some(if follows { Succession::Follow } else { Succession::Choose(continuation.height) })
    }

    /// Whether the creator of the run `ours` trains on in this one, with the same tickets.
    pub fn is_next_of(&self, ours: &Manifest) -> bool {
        self.tickets_of.is_some()
            && self.run_id() != ours.run_id()
            && (self.key, self.ticket_id()) == (ours.key, ours.ticket_id())
            && ours.key.is_some_and(|key| self.is_signed_by(&key, Scheme::Ed25519))
    }

    /// Whether this is such a run, with another project.
    pub fn revises(&self, ours: &Manifest) -> bool {
        self.code != ours.code && self.is_next_of(ours)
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
}

/// The bytes of a hexadecimal hash.
fn digest(text: &str) -> Option<[u8; 32]> {
    hex::FromHex::from_hex(text).ok()
}

/// Shortens a peer's value for logs, and removes control characters.
fn shorten(text: String) -> String {
    text.chars().filter(|c| !c.is_control()).take(96).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::codec;

    #[test]
    fn the_template_is_valid_and_every_field_changes_the_run() {
        let manifest = Manifest::template();
        assert_eq!(manifest.check(), Ok(()));
        let mut other = manifest.clone();
        other.step_24 += 1;
        assert_ne!(manifest.run_id(), other.run_id());
        assert_eq!(manifest.difference(&other).unwrap().field, "step_24");
        assert_eq!(manifest.difference(&manifest.clone()), None);
    }

    #[test]
    fn local_steps_make_fewer_and_larger_rounds() {
        let choice = LocalSteps { parameters: 8554, ..LocalSteps::default() };
        let manifest = Manifest { rounds: 900, ..Manifest::template() }.with_local_steps(&choice);
        let steps =
            (manifest.rounds, manifest.subspace.local_steps, manifest.subspace.local_steps_max);
        assert_eq!((steps, manifest.subspace.slots_per_round), ((45, 20, 60), 8192));
        assert_eq!(manifest.check(), Ok(()));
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
        assert_eq!(manifest(900, shards(1.0)).with_local_steps(&choice).subspace.local_steps, 20);
    }

    #[test]
    fn a_fitted_number_is_a_setting_with_a_range() {
        let manifest = |trust_rate| {
            let fit = crate::sparse::fit::Fit { trust_rate, ..Default::default() };
            Manifest::template().with_sparse(Sparse { fit, ..Sparse::new(vec![9], 100, false) })
        };
        assert!(!manifest(0.3).json().contains("fit"));
        assert_ne!(manifest(0.3).run_id(), manifest(0.2).run_id());
        let decoded = codec::decode::<Manifest, 4096>(&codec::encode(&manifest(0.2))).unwrap();
        assert_eq!((decoded.check(), decoded), (Ok(()), manifest(0.2)));
        for wrong in [0.0, 1.5, f64::NAN] {
            assert_eq!(manifest(wrong).check().unwrap_err().field, "sparse.fit.trust_rate");
        }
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
    fn only_released_versions_and_the_present_one_are_accepted() {
        let accepts =
            |version: &u16| Manifest { version: *version, ..Manifest::template() }.check().is_ok();
        assert_eq!(Vec::from_iter((0..30).filter(accepts)), [15, 19, 20, 21, 22, 23, 24, 25, 26]);
    }
}
