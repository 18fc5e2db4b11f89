//! A node's last line, as `--json` prints it.

use rumormill::data::{excerpt, listed};
use rumormill::fault::Fault;
use rumormill::protocol::{EdgeCount, Protocol};
use rumormill::run::failure::Failure;
use rumormill::subspace::projected_gradient::Gradient;
use serde::{Deserialize, Serialize};

use crate::daemon::report::findings::FindingLine;
use crate::daemon::report::members::Contribution;
use crate::daemon::report::point::Point;
use crate::daemon::report::sample::Sample;
use crate::daemon::report::treatment::Treatment;
use crate::storage::identity::name_of;

/// The result of one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeSummary {
    /// Position in the topology.
    pub index: usize,
    /// libp2p name.
    pub peer_id: String,
    /// Whether it was told to misbehave.
    pub faulty: bool,
    /// The fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fault: Option<Fault>,
    /// Mean weight of every node in the rounds that this one closed, by roster position.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub weights: Vec<f64>,
    /// Mean trust of every node in the same rounds; empty if the aggregation rule does not compare members.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trust: Vec<f64>,
    /// Roster positions of the excluded nodes, with the first round in which their records did not count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub excluded: Vec<(usize, u64)>,
    /// The members whose records were often left out, or did not fit.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<FindingLine>,
    /// What each member has given. `local` leaves it out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<Contribution>,
    /// With SPSA on private rows: the members that have so few steps that their rows hardly count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hardly_counted: Vec<Contribution>,
    /// The classes of held-out rows that the final model predicts for none of these rows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub never_predicted: Vec<String>,
    /// Final audit score of every node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub audit_scores: Vec<Option<f64>>,
    /// Share of held-out rows that the model classifies correctly.
    pub accuracy: f64,
    /// Mean held-out loss.
    pub loss: f64,
    /// The held-out rows of both, unless these are all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sample: Option<Sample>,
    /// With own rows: what `accuracy` is for a model of this member's rows alone, if that takes only seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accuracy_alone: Option<f64>,
    /// Vector algorithms: mean loss over all training rows, with the model's penalty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub train_loss: Option<f64>,
    /// Number of measured projected gradients, or of computed gradients.
    pub probes: u64,
    /// Not for baselines: how the node measured projected gradients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gradient: Option<Gradient>,
    /// Not for baselines: passes through the model, including audits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passes: Option<Passes>,
    /// Not for baselines: the last learning rate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<f64>,
    /// Rounds closed, or units of time.
    pub round: u64,
    /// Not for baselines: how long the run is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub length: Option<RunLength>,
    /// Not for baselines: how often the run has returned to an earlier model, because its loss became far worse.
    pub rollbacks: u32,
    /// Not for baselines: how training has failed, if it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
    /// Not for baselines: the digest chain.
    pub digest: Option<String>,
    /// The number of heights in that chain.
    pub certified_heights: u64,
    /// Not for baselines: BLAKE3 hash of the parameters.
    pub state_hash: Option<String>,
    /// Bytes of frames received.
    pub bytes_in: u64,
    /// Bytes of frames sent.
    pub bytes_out: u64,
    /// Whether the end is certified at this node; `None` for vector algorithms.
    pub certified: Option<bool>,
    /// Whether the user or `--timeout` stopped it before the end.
    pub stopped: bool,
    /// Whether a node of `local` gave up because its run stood still.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stalled: bool,
    /// How the defense has treated each member, if the run allows injected faults.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub treatments: Vec<Treatment>,
    /// The measurements of its model, if it has made any.
    #[serde(skip)]
    pub curve: Vec<Point>,
    /// Time without anything to measure, as a share of the run.
    pub idle_fraction: f64,
    /// Records of others accepted for the first time.
    pub accepted: u64,
    /// Bytes of these records.
    pub accepted_bytes: u64,
    /// Own records that came too late to be certified. They do not count.
    pub dropped: u64,
    /// Bytes that the sockets wrote.
    pub transport_bytes_out: u64,
    /// What was missing at the end, if anything.
    pub missing: String,
    /// Whether a parameter is about to leave its integer range. Then the run has diverged.
    pub out_of_range: bool,
    /// How long the run took at this node.
    pub running_s: f64,
    /// Per neighbor: how often the clock fired, and exchanges completed.
    pub edges: Vec<EdgeEnd>,
}

impl NodeSummary {
    /// The warning about classes that the model never predicts, if there are any.
    pub(crate) fn of_classes(&self) -> Option<String> {
        let quoted = self.never_predicted.iter().map(|class| format!("{:?}", excerpt(class)));
        let noun = if self.never_predicted.len() == 1 { "class" } else { "classes" };
        (!self.never_predicted.is_empty()).then(|| {
            format!(
                "the model never predicts the {noun} {} on the held-out rows, although some belong \
                 there; more such rows or a longer run may help, and `rumormill predict` has each \
                 class's probability",
                listed(quoted)
            )
        })
    }
}

/// Passes of minibatches through the model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Passes {
    /// Forward passes.
    pub forward: u64,
    /// Backward passes.
    pub backward: u64,
    /// How many of both were for audits.
    pub audits: u64,
}

/// One end of an edge: this node's half of its clock.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EdgeEnd {
    /// libp2p name of the neighbor.
    pub peer_id: String,
    /// How often the clock fired.
    pub fired: u64,
    /// Exchanges completed.
    pub completed: u64,
}

impl From<EdgeCount> for EdgeEnd {
    fn from(edge: EdgeCount) -> EdgeEnd {
        EdgeEnd { peer_id: name_of(&edge.peer), fired: edge.fired, completed: edge.completed }
    }
}

/// How long a run is, as far as it is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct RunLength {
    /// Its rounds.
    pub rounds: u64,
    /// Whether it ends because the validation loss no longer fell.
    pub stopped_early: bool,
    /// Rounds in the model that counts, if later ones were taken back.
    pub best_round: Option<u64>,
    /// What members did in the last round, with the sparse method.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pace: Option<SparsePace>,
}

/// The size of a round of the sparse method.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct SparsePace {
    /// Steps of a member in all rounds so far.
    pub steps: u64,
    /// Parameters per byte in the last one.
    pub group: u32,
}

impl RunLength {
    /// How long a run is, as far as it is known.
    pub(crate) fn of(protocol: &Protocol) -> RunLength {
        let (state, manifest) = (protocol.state(), protocol.manifest());
        let rounds = state.rounds(manifest);
        RunLength {
            rounds,
            stopped_early: state.stopping(manifest).is_flat() && rounds < manifest.rounds_total(),
            best_round: state.best_round(manifest),
            pace: state.last_plan().map(|plan| SparsePace {
                steps: plan.first_step + u64::from(plan.steps),
                group: 1 << plan.group_log2,
            }),
        }
    }

    /// A line for people, if the validation loss has decided something.
    pub(crate) fn note(&self) -> Option<String> {
        match self.best_round {
            Some(round) => Some(format!(
                "the validation loss was lowest after round {round} of {}, so that model counts",
                self.rounds
            )),
            None => self.stopped_early.then(|| {
                format!(
                    "the validation loss no longer fell, so the run ends after round {}",
                    self.rounds
                )
            }),
        }
    }
}
