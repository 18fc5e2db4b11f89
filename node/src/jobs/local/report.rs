//! Results: the table for people and the JSON object for programs.

use std::collections::BTreeSet;

use rumormill::fault::{Fault, FaultKind};
use rumormill::run::failure::Failure;
use rumormill_topology::Topology;
use serde::Serialize;

use crate::daemon::report::measure::Measure;
use crate::daemon::report::members::Contribution;
use crate::daemon::report::summary::{NodeSummary, Passes, RunLength, SparsePace};
use crate::jobs::local::args::LocalArgs;
use crate::jobs::local::verdict::Verdict;
use crate::launch::save::report_failure;

/// Smallest, mean and largest of a quantity over the honest nodes.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Spread {
    /// Smallest.
    pub min: f64,
    /// Mean.
    pub mean: f64,
    /// Largest.
    pub max: f64,
}

/// Whether the honest nodes hold the identical model. Every field is `None` for vector algorithms, because these agree
/// only in the limit.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Sameness {
    /// All state hashes are equal, and so are the digests of chains of one length. The end is certified everywhere.
    pub identical: Option<bool>,
    /// Digest chain after the last height, of the first honest node.
    pub digest: Option<String>,
    /// BLAKE3 of the parameters, of the first honest node.
    pub state_hash: Option<String>,
}

/// Whether a node has ended with the model of the `first` one. Nodes with scripts leave one after the
/// other, so their chains may differ in length.
fn agrees(node: &NodeSummary, first: &NodeSummary) -> bool {
    let has_other_history =
        node.certified_heights == first.certified_heights && node.digest != first.digest;
    node.certified == Some(true) && node.state_hash == first.state_hash && !has_other_history
}

/// Bytes on all links together, per gradient.
///
/// Except for baselines, they are divided by the records that nodes accepted from others for the first time. Abstentions and
/// duplicates do not count. The fields are `None` if there was no such record. For vector algorithms, they are divided
/// by the gradients of all nodes, and the payload is `None`.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Wire {
    /// Bytes of the records themselves.
    pub payload_bytes_per_gradient: Option<f64>,
    /// Bytes of all frames of the exchange protocol.
    pub application_bytes_per_gradient: Option<f64>,
    /// Bytes that the sockets carried.
    pub transport_bytes_per_gradient: Option<f64>,
}

/// The planned and the real rate of an edge.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct EdgeLine {
    /// The lower end.
    pub a: usize,
    /// The upper end.
    pub b: usize,
    /// Exchanges per second that the clocks of both ends asked for.
    pub planned_per_s: f64,
    /// Exchanges per second that were completed.
    pub realised_per_s: f64,
}

/// The held-out loss has risen if it differs from the first one by more than this part. An earlier model hardly changes.
const LOSS_RISE: f64 = 0.2;

/// Minimum share of the planned rate that an edge should reach. Below it, a warning is printed, because DADAO's
/// constants hold only if the edge reaches its rate.
pub(crate) const REALISED_MIN: f64 = 0.85;

/// The result of a node that was told to misbehave.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct FaultyLine {
    /// Position in the topology.
    pub index: usize,
    /// The kind of fault.
    pub kind: FaultKind,
    /// The strength of the fault, if it was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub factor: Option<f64>,
    /// Mean weight of its records in closed rounds, relative to that of the honest nodes' records.
    pub selected_fraction: f64,
    /// How far its values agree with the others' (`src/aggregation/trust.rs`), as the honest nodes see it: a correlation,
    /// mean over rounds. Null if the aggregation rule does not compare members.
    pub trust: Option<f64>,
    /// Correlation of its bytes with their repetitions, at the end; null without audits.
    pub audit_score: Option<f64>,
    /// The first round in which its records did not count; null if they always counted.
    pub excluded_from_round: Option<u64>,
}

/// The result of a run, as `local --json` prints it.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Summary {
    /// The algorithm.
    pub algorithm: String,
    /// Number of nodes.
    pub nodes: usize,
    /// Number of nodes that were not told to misbehave.
    pub honest: usize,
    /// Rounds of the run.
    pub rounds: u64,
    /// Whether the run ended because its validation loss no longer fell.
    pub stopped_early: bool,
    /// Rounds in the model that counts, if later ones were taken back.
    pub best_round: Option<u64>,
    /// How often the run has returned to an earlier model, because its loss became far worse.
    pub rollbacks: u32,
    /// How training has failed, if it has.
    pub failure: Option<Failure>,
    /// Seconds from the first node's start to the last one's end.
    pub seconds: f64,
    /// Projected gradients measured by all nodes.
    pub probes: u64,
    /// Passes through the model by all nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passes: Option<Passes>,
    /// Steps and groups of the sparse method.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pace: Option<SparsePace>,
    /// The training method.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub method: Option<rumormill::run::manifest::MethodKind>,
    /// Whether its bytes are the calls of a search.
    #[serde(skip)]
    pub is_search: bool,
    /// Shared directions per round.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots_per_round: Option<u32>,
    /// The last learning rate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<f64>,
    /// Held-out accuracy of the honest nodes.
    pub accuracy: Spread,
    /// Held-out loss of the honest nodes.
    pub loss: Loss,
    /// Regression: the root mean square error on held-out rows, in the unit of the targets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rmse: Option<f64>,
    /// Whether they agree.
    pub agreement: Sameness,
    /// Vector algorithms: the largest distance of a node's parameters from the mean of all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consensus_distance: Option<f64>,
    /// Vector algorithms: exchanges of all edges together (MoNNA: half steps used).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exchanges: Option<u64>,
    /// Bytes per gradient.
    pub wire: Wire,
    /// Mean share of time without anything to measure.
    pub idle_fraction: f64,
    /// The nodes that were told to misbehave.
    pub faulty: Vec<FaultyLine>,
    /// Share of the honest nodes that were excluded at the end.
    pub honest_excluded_fraction: f64,
    /// Mean held-out accuracy of the same nodes in the same run without faults, if one was made.
    pub baseline_accuracy: Option<f64>,
    /// Whether the run has withstood its faults, if it had some and was not stopped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Verdict>,
    /// What `accuracy` means.
    #[serde(skip)]
    pub measure: Measure,
    /// The names of the nodes in the graph.
    pub names: Vec<String>,
    /// One entry per node.
    pub per_node: Vec<NodeSummary>,
    /// One entry per edge.
    pub edges: Vec<EdgeLine>,
}

/// Both ends of each edge together. An end that saw its neighbor leave first is missing.
fn edge_lines(nodes: &[NodeSummary]) -> Vec<EdgeLine> {
    let mut edges = std::collections::BTreeMap::new();
    for node in nodes {
        for end in &node.edges {
            let Some(other) = nodes.iter().find(|other| other.peer_id == end.peer_id) else {
                continue;
            };
            let (a, b) = (node.index.min(other.index), node.index.max(other.index));
            let edge = edges.entry((a, b)).or_insert(EdgeLine { a, b, ..EdgeLine::default() });
            let seconds = node.running_s.max(1e-9);
            edge.planned_per_s += end.fired as f64 / seconds;
            edge.realised_per_s += end.completed as f64 / seconds;
        }
    }
    edges.into_values().collect()
}

/// How the honest nodes treated the faulty ones. The roster is in the order of the nodes.
fn faulty_lines(nodes: &[NodeSummary]) -> Vec<FaultyLine> {
    let honest: Vec<&NodeSummary> = nodes.iter().filter(|node| !node.faulty).collect();
    let count = honest.len().max(1) as f64;
    let weight = |index: usize| {
        honest.iter().filter_map(|node| node.weights.get(index)).sum::<f64>() / count
    };
    let trust = |index: usize| {
        let seen: Vec<f64> =
            honest.iter().filter_map(|node| node.trust.get(index)).copied().collect();
        (!seen.is_empty()).then(|| seen.iter().sum::<f64>() / seen.len() as f64)
    };
    let usual = honest.iter().map(|node| weight(node.index)).sum::<f64>() / count;
    let line = |node: &NodeSummary| {
        let Fault { kind, factor } = node.fault?;
        let share = if usual > 0.0 { weight(node.index) / usual } else { 0.0 };
        let index = node.index;
        let first = honest.first();
        let excluded = first
            .and_then(|observer| observer.excluded.iter().find(|(member, _)| *member == index));
        Some(FaultyLine {
            index,
            kind,
            factor,
            selected_fraction: share,
            trust: trust(index),
            audit_score: first.and_then(|observer| *observer.audit_scores.get(index)?),
            excluded_from_round: excluded.map(|(_, round)| *round),
        })
    };
    nodes.iter().filter_map(line).collect()
}

fn excluded_fraction(nodes: &[NodeSummary]) -> f64 {
    let honest: Vec<&NodeSummary> = nodes.iter().filter(|node| !node.faulty).collect();
    let Some(first) = honest.first() else { return 0.0 };
    let excluded = honest
        .iter()
        .filter(|node| first.excluded.iter().any(|(member, _)| *member == node.index))
        .count();
    excluded as f64 / honest.len() as f64
}

/// Held-out loss.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Loss {
    /// Mean over the honest nodes.
    pub mean: f64,
    /// Loss of the base model.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<f64>,
}

impl Summary {
    /// Sums up the nodes of a run that took `seconds`; at least one is honest.
    pub(crate) fn new(
        args: &LocalArgs,
        topology: &Topology,
        seconds: f64,
        per_node: Vec<NodeSummary>,
    ) -> Summary {
        let honest: Vec<&NodeSummary> = per_node.iter().filter(|node| !node.faulty).collect();
        let total = |count: fn(&NodeSummary) -> u64| per_node.iter().map(count).sum::<u64>();
        let mean = |value: fn(&NodeSummary) -> f64| {
            honest.iter().map(|node| value(node)).sum::<f64>() / honest.len() as f64
        };
        let first = honest.first().expect("a run has an honest node");
        let RunLength { rounds, stopped_early, best_round, pace } =
            first.length.unwrap_or_default();
        let (digest, state_hash) = (first.digest.clone(), first.state_hash.clone());
        let is_record_set = args.algorithm.is_record_set();
        let identical = is_record_set.then(|| honest.iter().all(|node| agrees(node, first)));
        let gradients =
            total(if is_record_set { |node| node.accepted } else { |node| node.probes });
        let each = |bytes| (gradients > 0).then(|| total(bytes) as f64 / gradients as f64);
        // Nodes that were stopped may have different models. That of the first one is kept.
        let is_stopped = is_record_set && honest.iter().any(|node| node.stopped);
        let kept =
            |value: fn(&NodeSummary) -> f64| if is_stopped { value(first) } else { mean(value) };
        let accuracies = || honest.iter().map(|node| node.accuracy);
        Summary {
            pace,
            algorithm: args.algorithm.name().into(),
            nodes: per_node.len(),
            honest: honest.len(),
            rounds,
            stopped_early,
            best_round,
            rollbacks: first.rollbacks,
            failure: first.failure,
            seconds,
            probes: total(|node| node.probes),
            passes: first.passes.map(|_| Passes {
                forward: total(|node| node.passes.map_or(0, |passes| passes.forward)),
                backward: total(|node| node.passes.map_or(0, |passes| passes.backward)),
                audits: total(|node| node.passes.map_or(0, |passes| passes.audits)),
            }),

            step: first.step,
            accuracy: Spread {
                min: accuracies().fold(f64::INFINITY, f64::min),
                mean: kept(|node| node.accuracy),
                max: accuracies().fold(f64::NEG_INFINITY, f64::max),
            },
            loss: Loss { mean: kept(|node| node.loss), before: None },
            agreement: Sameness { identical, digest, state_hash },
            wire: Wire {
                payload_bytes_per_gradient: each(|node| node.accepted_bytes)
                    .filter(|_| is_record_set),
                application_bytes_per_gradient: each(|node| node.bytes_out),
                transport_bytes_per_gradient: each(|node| node.transport_bytes_out),
            },
            idle_fraction: mean(|node| node.idle_fraction),
            faulty: faulty_lines(&per_node),
            honest_excluded_fraction: excluded_fraction(&per_node),
            names: topology.names().into_iter().map(String::from).collect(),
            edges: edge_lines(&per_node),
            per_node,
            ..Summary::default()
        }
    }

    fn name(&self, index: usize) -> String {
        self.names.get(index).map_or(index.to_string(), |name| name.replace(char::is_control, " "))
    }

    fn name_width(&self) -> usize {
        self.names.iter().map(|name| name.chars().count()).fold(4, usize::max).min(32)
    }

    /// Warnings for the user.
    pub(crate) fn warnings(&self, args: &LocalArgs) -> Vec<String> {
        let mut honest = self.per_node.iter().filter(|node| !node.faulty);
        let diverged = honest.any(|node| node.out_of_range || !node.loss.is_finite());
        let diverged = diverged.then(|| match self.measure {
            Measure::Value => "the function gives no number at the end, or a parameter has gone a million times its sigma; see that it has a minimum, and take a larger sigma".into(),
            _ => "the model has diverged: a parameter or the loss left its range; choose a smaller --step".into(),
        });
        let has_risen = |before: &f64| self.loss.mean > before + LOSS_RISE * before.abs();
        let rose = self.loss.before.filter(has_risen).map(|before| {
            let change = match self.measure {
                Measure::Reward => format!("reward fell from {:.4} to {:.4}", -before, -self.loss.mean),
                _ => format!("loss rose from {before:.4} to {:.4}", self.loss.mean),
            };
            if !self.faulty.is_empty() {
                return format!("the held-out {change}");
            }
            let advice = match (args.run.step.size(), args.run.rounds) {
                (Some(_), _) => "your --step may be too large; without it, the members find a learning rate",
                (None, Some(_)) => "the model may have learned its training rows by heart; without --rounds, a run ends with its best model",
                (None, None) => "the model may have learned its training rows by heart; more rows help most",
            };
            format!("the held-out {change}: {advice}")
        });
        let rose = match self.failure {
            _ if self.measure == Measure::Value => None,
            // The last line says how the run has failed.
            Some(_) => own_choices(args),
            None => rose,
        };
        let has_rate = args.edge_rate.is_some() || !args.algorithm.is_record_set();
        let slow = self.slow_edges().filter(|_| has_rate);
        let findings =
            self.per_node.iter().find(|node| !node.faulty).map_or(&[][..], |node| &node.findings);
        // Of members that were told to lie, the table says more.
        let findings = findings.iter().filter_map(|finding| {
            let node =
                self.per_node.iter().find(|node| node.peer_id == finding.node && !node.faulty)?;
            Some(format!("node {}: {}", self.name(node.index), finding.text))
        });
        let of_the_run = diverged.into_iter().chain(rose).chain(slow);
        of_the_run.chain(findings).chain(self.of_rows_and_classes()).collect()
    }

    /// The warnings about honest nodes whose rows have hardly counted, and about classes that the model never predicts.
    fn of_rows_and_classes(&self) -> Vec<String> {
        let honest = || self.per_node.iter().filter(|node| !node.faulty);
        let members = honest().next().map_or(&[][..], |node| &node.hardly_counted);
        let of_member = |member: &Contribution| {
            let node = honest().find(|node| node.peer_id == member.node)?;
            Some(member.hardly_counted(&format!("node {}", self.name(node.index))))
        };
        let mut warnings = Vec::from_iter(members.iter().filter_map(of_member));
        // With own rows, each node has other held-out rows.
        warnings.extend(BTreeSet::from_iter(honest().filter_map(NodeSummary::of_classes)));
        warnings
    }

    /// The warning about edges that reached too little of their planned rate, if there are any.
    fn slow_edges(&self) -> Option<String> {
        let share = |edge: &EdgeLine| edge.realised_per_s / edge.planned_per_s;
        let mut slow: Vec<&EdgeLine> =
            self.edges.iter().filter(|edge| share(edge) < REALISED_MIN).collect();
        slow.sort_by(|a, b| share(a).total_cmp(&share(b)));
        let worst = slow.first()?;
        Some(format!(
            "{} of {} edges reached less than {:.0} % of their planned rate; edge {}–{} made {:.1} \
             of {:.1} exchanges per second ({:.0} %); machines or links cannot keep up, so choose \
             a {}",
            slow.len(),
            self.edges.len(),
            100.0 * REALISED_MIN,
            self.name(worst.a),
            self.name(worst.b),
            worst.realised_per_s,
            worst.planned_per_s,
            100.0 * share(worst),
            if self.exchanges.is_some() { "larger --unit-ms" } else { "lower --edge-rate" }
        ))
    }

    /// The exit code of the command. If training has failed, this says how.
    pub(crate) fn exit_code(&self) -> u8 {
        match self.agreement.identical {
            Some(true) => self.failure.map_or(0, |failure| report_failure(failure, self.measure)),
            _ if self.stopped_at().is_some() => 5,
            _ => 3,
        }
    }

    /// The round up to which all honest nodes came, if the run was stopped before its end.
    pub(crate) fn stopped_at(&self) -> Option<u64> {
        let honest = || self.per_node.iter().filter(|node| !node.faulty);
        let is_stopped = honest().any(|node| node.stopped);
        honest().map(|node| node.round).min().filter(|_| is_stopped)
    }

    /// The table and the verdict.
    pub(crate) fn to_text(&self) -> String {
        let width = self.name_width();
        let mut text = format!(
            "{:>width$}  {:<14} {:<8} {:>8} {:>8} {:>9} {:>10} {:>10}  {}\n",
            "node",
            "peer",
            "gradient",
            self.measure.name(),
            "loss",
            if self.exchanges.is_some() { "gradients" } else { "records" },
            "bytes in",
            "bytes out",
            "model"
        );
        for node in &self.per_node {
            let peer =
                node.peer_id.get(node.peer_id.len().saturating_sub(12)..).unwrap_or_default();
            text += &format!(
                "{:>width$}  …{:<13} {:<8} {:>8} {:>8} {:>9} {:>10} {:>10}  {}{}\n",
                self.name(node.index),
                peer,
                node.gradient.map_or("exact".into(), |gradient| gradient.to_string()),
                self.measure.short(node.accuracy),
                if matches!(self.measure, Measure::Reward | Measure::Value) {
                    "-".into()
                } else {
                    finite(node.loss)
                },
                node.probes,
                node.bytes_in,
                node.bytes_out,
                node.state_hash.as_ref().map_or("-", |hash| &hash[..16.min(hash.len())]),
                if node.certified == Some(false) { "  (not finished)" } else { "" },
            );
        }
        let stalled = self.per_node.iter().filter(|node| node.stalled && !node.faulty);
        let rate = self.probes as f64 / self.seconds;
        let what = if self.exchanges.is_some() {
            "gradients"
        } else if self.pace.is_some() {
            "bytes of records"
        } else if self.is_search {
            "calls"
        } else {
            "projected gradients, a byte each,"
        };
        text += &format!(
            "\n{} rounds, {} {what} in {:.1} s ({:.0} per second), {:.1} % of the time idle\n",
            self.stopped_at().or(stalled.map(|node| node.round).min()).unwrap_or(self.rounds),
            self.probes,
            self.seconds,
            rate,
            100.0 * self.idle_fraction
        );
        let Summary { rounds, best_round, pace, .. } = *self;
        if let Some(SparsePace { steps, group }) = pace {
            text += &format!(
                "each node took up to {steps} steps; in the last round, it sent one byte per {group} parameters\n"
            );
        }
        let stopped_early = self.stopped_early && self.stopped_at().is_none();
        text.extend(
            RunLength { rounds, stopped_early, best_round, pace }.note().map(|note| note + "\n"),
        );
        if let (Some(before), Some(step)) = (self.loss.before, self.step) {
            let change = match self.measure {
                Measure::Reward | Measure::Value => {
                    format!("it was {} before", self.measure.short(0.0 - before))
                }
                Measure::Loss => format!("it was {} before", finite(before)),
                _ => format!("loss {} before, {} after", finite(before), finite(self.loss.mean)),
            };
            let quality = match self.per_node.iter().find_map(|node| node.sample) {
                None => self.measure.text(self.accuracy.mean),
                sample => self.measure.estimate(self.accuracy.mean, self.loss.mean, sample),
            };
            let rows = self.measure.rows();
            let rate = if self.is_search {
                String::new()
            } else {
                format!("; last learning rate {step:.2e}")
            };
            text += &format!("{rows}{quality}; {change}{rate}\n");
        }
        if self.rollbacks > 0 {
            text += &format!("rollbacks after the loss became far worse: {}\n", self.rollbacks);
        }
        if let Some(rmse) = self.rmse {
            text += &format!("root mean square error, in the unit of the targets: {rmse:.4}\n");
        }
        text += &self.faults_to_text();
        text + &self.verdict() + "\n"
    }

    /// What the faulty nodes did, and what followed. Empty if all nodes are honest.
    fn faults_to_text(&self) -> String {
        let width = self.name_width();
        if self.faulty.is_empty() {
            return String::new();
        }
        let mut text = format!(
            "\n{:>width$}  {:<20} {:>8} {:>6} {:>6}  {}\n",
            "node", "fault", "selected", "trust", "audits", "excluded"
        );
        let number = |value: Option<f64>| value.map_or("-".into(), |value| format!("{value:.2}"));
        for line in &self.faulty {
            let fault = Fault { kind: line.kind, factor: line.factor }.to_string();
            text += &format!(
                "{:>width$}  {fault:<20} {:>7.0}% {:>6} {:>6}  {}\n",
                self.name(line.index),
                100.0 * line.selected_fraction,
                number(line.trust),
                number(line.audit_score),
                line.excluded_from_round
                    .map_or("no".into(), |round| format!("from round {round} on"))
            );
        }
        text += &format!("honest nodes: {}", self.measure.text(self.accuracy.mean));
        if let Some(baseline) = self.baseline_accuracy {
            text += &format!(", without faults {}", self.measure.short(baseline));
        }
        text + &format!("; {:.0} % of them excluded\n\n", 100.0 * self.honest_excluded_fraction)
    }

    /// The result of a vector algorithm, in one line.
    fn closeness(&self, distance: f64) -> String {
        let diverged = self.per_node.iter().any(|node| node.out_of_range);
        let early = self.per_node.iter().find(|node| !node.missing.is_empty());
        let losses = self.per_node.iter().filter_map(|node| node.train_loss);
        let worst = losses.fold(f64::NEG_INFINITY, f64::max);
        let head = match (diverged, early) {
            (true, _) => "DIVERGED: parameters are no longer finite".into(),
            (_, Some(node)) => {
                format!("UNFINISHED: node {} lacked {}", self.name(node.index), node.missing)
            }
            _ => format!(
                "CLOSE to {distance:.3e}: the largest distance of a node from the mean of all {}; \
                 training loss {worst:.6} at the worst node",
                self.nodes
            ),
        };
        let exchanges = self.exchanges.unwrap_or(0);
        match (self.wire.application_bytes_per_gradient, self.wire.transport_bytes_per_gradient) {
            (Some(application), Some(transport)) => format!(
                "{head}; {exchanges} exchanges, {application:.0} bytes per gradient in frames, \
                 {transport:.0} at the sockets"
            ),
            _ => head,
        }
    }

    /// One line: agreement and bytes.
    pub(crate) fn verdict(&self) -> String {
        if let Some(distance) = self.consensus_distance {
            return self.closeness(distance);
        }
        if let Some(round) = self.stopped_at() {
            return format!(
                "STOPPED at round {round} of {}, with {} so far",
                self.rounds,
                self.measure.text(self.accuracy.mean)
            );
        }
        if let Some(node) = self.per_node.iter().find(|node| node.stalled && !node.faulty) {
            return format!(
                "STALLED at round {} of {}: node {} waited for {}",
                node.round,
                self.rounds,
                self.name(node.index),
                node.missing
            );
        }
        let agreement = if self.agreement.identical == Some(true) && self.honest == 1 {
            "IDENTICAL: the only honest node holds the agreed model".to_owned()
        } else if self.agreement.identical == Some(true) {
            format!("IDENTICAL: all {} honest nodes hold the same model bit for bit", self.honest)
        } else {
            let missing =
                self.per_node.iter().find(|node| node.certified != Some(true) && !node.faulty);
            let why = missing.map_or("their digests differ".into(), |node| {
                format!("node {} still waited for {}", self.name(node.index), node.missing)
            });
            format!("NOT IDENTICAL: {why}")
        };
        if let Some(failure) = self.failure {
            return format!("FAILED: {}; {agreement}", self.measure.failure(failure));
        }
        match self.per_node.iter().map(|node| node.bytes_out).sum::<u64>() {
            0 => format!("{agreement}; no data crossed a link"),
            bytes => format!(
                "{agreement}; {:.2} MB were sent per node",
                bytes as f64 / 1e6 / self.nodes as f64
            ),
        }
    }
}

/// A number for a table; a dash where there is none.
fn finite(value: f64) -> String {
    if value.is_finite() { format!("{value:.4}") } else { "-".into() }
}

/// Names the flags with which the user has replaced what a run would find by itself.
fn own_choices(args: &LocalArgs) -> Option<String> {
    let flags =
        [("--step", args.run.step.size().is_some()), ("--rounds", args.run.rounds.is_some())];
    let given =
        Vec::from_iter(flags.into_iter().filter_map(|(flag, is_given)| is_given.then_some(flag)));
    (!given.is_empty() && args.algorithm.is_record_set())
        .then(|| format!("try the run without your {}", given.join(" and ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_chain_with_the_same_model_agrees_and_another_history_does_not() {
        let line = |certified_heights, digest: &str, model: &str| NodeSummary {
            certified: Some(true),
            certified_heights,
            digest: Some(digest.into()),
            state_hash: Some(model.into()),
            ..NodeSummary::default()
        };
        assert!(agrees(&line(5, "b", "m"), &line(4, "a", "m")));
        assert!(!agrees(&line(4, "b", "m"), &line(4, "a", "m")));
        assert!(!agrees(&line(5, "b", "n"), &line(4, "a", "m")));
    }
}
