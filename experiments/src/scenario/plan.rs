//! A checked scenario: numbers checked, data loaded, faults and founders known for each node.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill::data::Dataset;
use rumormill::data::shard::Shards;
use rumormill::data::source::Content;
use rumormill::fault::value::Lie;
use rumormill::fault::{Fault, FaultKind};
use rumormill::model::objective::{ModelSpec, Objective, TableModel};
use rumormill::model::params::State;
use rumormill::run::manifest::{MethodKind, usual_rounds_per_height};
use rumormill_node::description::graph;
use rumormill_simulator::network::Action;
use rumormill_topology::family::{Family, Parameters, generate};
use rumormill_topology::rate::{RateScheme, probabilities};
use rumormill_topology::{Edge, Topology};

use super::Usage;
use crate::scenario::file::{Algorithm, ChurnAction, Latency, Scenario};

/// A scenario that can run.
pub struct Plan {
    /// The scenario as written in the file.
    pub scenario: Scenario,
    /// The path of the scenario file, for messages.
    pub path: PathBuf,
    /// Number of nodes.
    pub nodes: usize,
    /// Nodes that take part from the start: the members of the first roster.
    pub founders: Vec<usize>,
    /// The fault of each node, if it has one.
    pub lies: Vec<Option<Lie>>,
    /// The data.
    pub dataset: Arc<Dataset>,
    /// The model on the data.
    pub objective: Arc<dyn Objective>,
    /// The model on data with flipped labels, if a node flips them.
    pub flipped: Option<Arc<dyn Objective>>,
    /// The graph, if it comes from a file. Otherwise each seed generates one.
    file: Option<Topology>,
}

/// The longest time in a scenario, in seconds: a year.
const TIME_MAX_S: f64 = 366.0 * 86_400.0;

/// The highest number of nodes: the maximum length of a roster.
const NODES_MAX: usize = rumormill::consensus::roster::ROSTER_LEN_MAX;

/// Seconds for which a node that leaves stays, to pass on what it measured.
const LEAVING_S: f64 = 1.0;

/// Makes a model on data.
pub type Build = dyn Fn(Arc<Dataset>) -> Result<Arc<dyn Objective>, String>;

/// Data, and a model for them. Each plan gets its own model, because a language model gives its weights away once.
#[derive(Clone)]
pub struct Workload {
    /// The data.
    pub dataset: Arc<Dataset>,
    /// Makes the model.
    pub model: Arc<Build>,
}

impl Workload {
    /// A model that needs nothing but the data.
    pub fn new(model: ModelSpec, dataset: Dataset) -> Workload {
        let model = move |dataset| -> Result<Arc<dyn Objective>, String> {
            let built = TableModel::new(&model, dataset);
            Ok(Arc::new(built.map_err(|error| format!("task.model: {error}"))?))
        };
        Workload { dataset: Arc::new(dataset), model: Arc::new(model) }
    }
}

impl Plan {
    /// The number of rounds that are certified together.
    pub fn rounds_per_height(&self) -> u32 {
        let run = &self.scenario.run;
        let usual = usual_rounds_per_height(self.founders.len(), run.audit_permille > 0);
        run.rounds_per_height.unwrap_or(usual)
    }

    /// Checks a scenario and loads its data.
    ///
    /// # Errors
    /// The first problem found, with its key.
    pub fn new(scenario: Scenario, path: &Path) -> Result<Plan, Usage> {
        let task = &scenario.task;
        let (test, content) = (task.test.as_deref(), Content::Classes);
        let load = || crate::support::data::load(&task.data, test, task.format, content);
        Plan::checked(scenario.clone(), path, &|| {
            let dataset = load().map_err(|error| format!("task.data: {error}"))?;
            Ok(Workload::new(task.model.clone(), dataset))
        })
        .map_err(|problem| Usage(format!("{}: {problem}", path.display())))
    }

    /// Checks a scenario that runs on data loaded before.
    ///
    /// # Errors
    /// As [`Plan::new`].
    pub fn on(loaded: &Workload, scenario: Scenario, path: &Path) -> Result<Plan, Usage> {
        Plan::checked(scenario, path, &|| Ok(loaded.clone()))
            .map_err(|problem| Usage(format!("{}: {problem}", path.display())))
    }

    fn checked(
        scenario: Scenario,
        path: &Path,
        load: &dyn Fn() -> Result<Workload, String>,
    ) -> Result<Plan, String> {
        let file = scenario.graph.file.as_deref().map(read_graph).transpose()?;
        let is_impaired = |edge: &Edge| edge.latency_ms.or(edge.loss).is_some();
        if scenario.algorithm != Algorithm::Rumormill
            && file.iter().flat_map(Topology::edges).any(is_impaired)
        {
            eprintln!(
                "warning: latency_ms and loss of edges have no effect on {}; set [link]",
                scenario.algorithm
            );
        }
        let nodes = match (scenario.nodes, &file) {
            (Some(nodes), Some(graph)) if nodes != graph.node_count() => {
                return Err(format!(
                    "nodes is {nodes}, but graph.file has {}; leave nodes out",
                    graph.node_count()
                ));
            }
            (_, Some(graph)) => graph.node_count(),
            (nodes, None) => nodes.unwrap_or(8),
        };
        if !(1..=NODES_MAX).contains(&nodes) {
            return Err(format!("nodes is {nodes}, must be between 1 and {NODES_MAX}"));
        }
        check_times(&scenario, nodes)?;
        check_numbers(&scenario, nodes)?;
        let joins = |node: usize| {
            scenario
                .churn
                .iter()
                .any(|churn| churn.node == node && churn.action == ChurnAction::Join)
        };
        let founders: Vec<usize> = (0..nodes).filter(|&node| !joins(node)).collect();
        if founders.is_empty() {
            return Err("churn: every node joins later; one at least must be there".into());
        }
        let lies = lies(&scenario, nodes)?;
        check_faulty(&scenario, nodes, &founders, &lies)?;
        let Workload { dataset, model } = load()?;
        let objective = model(Arc::clone(&dataset))?;
        let flips = |lie: &Option<Lie>| lie.is_some_and(|lie| lie.kind.flips_labels());
        let flipped = match lies.iter().any(flips) {
            true => Some(model(Arc::new(dataset.with_flipped_labels()))?),
            false => None,
        };
        let shards = scenario.task.shards;
        shards
            .split(&dataset.train.labels, founders.len(), 0)
            .map_err(|error| format!("task.shards: {error}"))?;
        let path = path.to_owned();
        let plan =
            Plan { scenario, path, nodes, founders, lies, dataset, objective, flipped, file };
        plan.topology(1)?;
        Ok(plan)
    }

    /// A problem of this scenario, with the name of its file.
    pub(super) fn usage(&self, problem: String) -> Usage {
        Usage(format!("{}: {problem}", self.path.display()))
    }

    /// The graph of a seed.
    ///
    /// # Errors
    /// If the family has no such graph.
    pub fn topology(&self, seed: u64) -> Result<Topology, String> {
        let graph = &self.scenario.graph;
        if let Some(file) = &self.file {
            return Ok(file.clone());
        }
        let default = match self.scenario.algorithm {
            Algorithm::Monna => Family::Complete,
            _ => Family::Ring,
        };
        let family = graph.family.unwrap_or(default);
        let parameters = Parameters {
            rows: graph.rows,
            degree: graph.degree,
            probability: graph.probability,
            radius: graph.radius,
        };
        let graph = match generate(family, self.nodes, parameters, graph.seed.unwrap_or(seed)) {
            // There is no ring of one or two nodes, so a line is used.
            Err(_) if self.nodes <= 2 => {
                generate(Family::Line, self.nodes, Parameters::default(), 0)
            }
            graph => graph,
        };
        let topology = graph.map_err(|error| format!("graph: {error}"))?;
        let edges = self.nodes * (self.nodes - 1) / 2;
        if self.scenario.algorithm == Algorithm::Monna && topology.edge_count() != edges {
            return Err("graph: monna needs the complete graph; leave graph.family out".into());
        }
        Ok(topology)
    }

    /// The share of all exchanges that each edge has.
    ///
    /// # Errors
    /// If the graph cannot have such rates.
    pub fn probabilities(&self, topology: &Topology) -> Result<Vec<f64>, String> {
        if topology.edge_count() == 0 {
            return Ok(Vec::new());
        }
        let usual = if self.scenario.run.method == MethodKind::Spsa {
            RateScheme::Optimal
        } else {
            RateScheme::Uniform
        };
        let scheme = self.scenario.graph.rates.unwrap_or(usual);
        probabilities(topology, scheme).map_err(|error| format!("graph.rates: {error}"))
    }

    /// The speed of every node. The geometric mean is 1 before stragglers are slowed down.
    pub fn speeds(&self, seed: u64) -> Vec<f64> {
        let mut rng = KeyedRng::from_seed("rumormill v1 simulated speeds", seed, 0);
        let spread = self.scenario.compute.spread;
        let mut speeds: Vec<f64> =
            (0..self.nodes).map(|_| spread.powf(rng.unit_f64() - 0.5)).collect();
        for straggler in &self.scenario.straggler {
            speeds[straggler.node] /= straggler.factor;
        }
        speeds
    }

    /// The time that every node needs for a forward pass of a quarter of a minibatch.
    pub(super) fn pass_times(&self, seed: u64) -> impl Iterator<Item = Time> {
        let pass_s = self.scenario.compute.pass_ms / 1000.0;
        self.speeds(seed).into_iter().map(move |speed| Time::from_secs_f64(pass_s / speed))
    }

    /// When nodes start and stop, and when links between them are cut.
    pub fn actions(&self) -> Vec<(Time, Action)> {
        let silent = |node: usize| self.lies[node].is_some_and(|lie| lie.kind == FaultKind::Silent);
        let founders = self.founders.iter().filter(|&&node| !silent(node));
        let mut actions: Vec<_> = founders.map(|&node| (Time::ZERO, Action::Start(node))).collect();
        for entry in self.scenario.churn.iter().filter(|entry| !silent(entry.node)) {
            let (node, time) = (entry.node, Time::from_secs_f64(entry.at_s));
            let stop = Action::Crash { node, lost_tail: 0 };
            match entry.action {
                ChurnAction::Crash => actions.push((time, stop)),
                ChurnAction::Restart | ChurnAction::Join => {
                    actions.push((time, Action::Start(node)))
                }
                ChurnAction::Leave => {
                    actions.push((time, Action::StopMeasuring(node)));
                    actions.push((time + Time::from_secs_f64(LEAVING_S), stop));
                }
            }
        }
        for partition in &self.scenario.partition {
            let nodes = partition.nodes.iter().copied().collect();
            actions.push((Time::from_secs_f64(partition.from_s), Action::Partition(nodes)));
            actions.push((Time::from_secs_f64(partition.to_s), Action::Heal));
        }
        actions
    }

    /// The training rows of every node; `None` means all rows.
    ///
    /// Rows are dealt to the founders. Nodes that join get the founders' shards again, from the first on, as in the
    /// daemon.
    pub fn rows(&self, seed: u64) -> Vec<Option<Arc<Vec<u32>>>> {
        if self.scenario.task.shards == Shards::Public {
            return vec![None; self.nodes];
        }
        let founders = self.founders.len();
        let dealt = self.scenario.task.shards.split(
            &rumormill::data::shard::strata(&self.dataset.train),
            founders,
            seed,
        );
        let dealt: Vec<_> = dealt
            .expect("checked with the plan")
            .into_iter()
            .map(|rows| Some(rows.into()))
            .collect();
        let joiners = (0..self.nodes).filter(|node| !self.founders.contains(node));
        let order: Vec<usize> = self.founders.iter().copied().chain(joiners).collect();
        let mut rows = vec![None; self.nodes];
        for (origin, node) in order.into_iter().enumerate() {
            rows[node] = dealt[origin % founders].clone();
        }
        rows
    }

    /// The base model of a seed.
    ///
    /// # Errors
    /// If a state cannot hold the base model.
    pub fn base(&self, seed: u64) -> Result<State, String> {
        State::from_base(self.objective.tensors(), self.objective.base(seed))
            .map_err(|error| format!("task.model: {error}"))
    }

    /// Nodes that do not lie.
    pub fn honest(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.nodes).filter(|&node| self.lies[node].is_none())
    }
}

/// The neighbors of a node, each with the part that its edge has in `parts`.
pub(super) fn neighbor_parts(node: usize, topology: &Topology, parts: &[f64]) -> Vec<(usize, f64)> {
    let edges = topology.edges().iter().zip(parts);
    let own = edges.filter(|(edge, _)| edge.a == node || edge.b == node);
    own.map(|(edge, part)| (edge.a + edge.b - node, *part)).collect()
}

/// The seed of a node's clocks.
pub(super) fn clock_seed(seed: u64, node: usize) -> [u8; 32] {
    let input = [seed.to_le_bytes(), (node as u64).to_le_bytes()].concat();
    blake3::derive_key("rumormill v1 simulated clock", &input)
}

fn read_graph(path: &Path) -> Result<Topology, String> {
    let topology = graph::read(path, None).map_err(|error| format!("graph.file: {error:#}"))?;
    topology
        .require_connected()
        .map_err(|error| format!("graph.file: {}: {error}", path.display()))?;
    Ok(topology)
}

fn check_node(key: &str, node: usize, nodes: usize) -> Result<(), String> {
    match node < nodes {
        true => Ok(()),
        false => Err(format!("{key} names node {node}; there are {nodes}, 0 to {}", nodes - 1)),
    }
}

fn check_range(key: &str, value: f64, low: f64, high: f64) -> Result<(), String> {
    match (low..=high).contains(&value) {
        true => Ok(()),
        false => Err(format!("{key} is {value}, must be between {low} and {high}")),
    }
}

fn check_times(scenario: &Scenario, nodes: usize) -> Result<(), String> {
    for (key, time) in [("time_s", scenario.time_s), ("sample_s", scenario.sample_s)] {
        time.map_or(Ok(()), |time| check_range(key, time, 1e-3, TIME_MAX_S))?;
    }
    let mut partitions: Vec<_> = scenario.partition.iter().collect();
    partitions.sort_by(|a, b| a.from_s.total_cmp(&b.from_s));
    for partition in &partitions {
        check_range("partition.from_s", partition.from_s, 0.0, TIME_MAX_S)?;
        check_range("partition.to_s", partition.to_s, 0.0, TIME_MAX_S)?;
        if partition.from_s >= partition.to_s {
            return Err(format!(
                "partition: from_s is {} and to_s {}; it must end after it began",
                partition.from_s, partition.to_s
            ));
        }
        partition.nodes.iter().try_for_each(|&node| check_node("partition.nodes", node, nodes))?;
    }
    if let Some(pair) = partitions.windows(2).find(|pair| pair[1].from_s < pair[0].to_s) {
        return Err(format!(
            "partition: the one from {} s begins before the one from {} s has ended at {} s; one at \
             a time",
            pair[1].from_s, pair[0].from_s, pair[0].to_s
        ));
    }
    let mut churn: Vec<_> = scenario.churn.iter().collect();
    churn.sort_by(|a, b| a.at_s.total_cmp(&b.at_s));
    let mut before: Vec<Option<(f64, ChurnAction)>> = vec![None; nodes];
    for entry in churn {
        check_range("churn.at_s", entry.at_s, 0.0, TIME_MAX_S)?;
        check_node("churn.node", entry.node, nodes)?;
        let possible = match (before[entry.node], entry.action) {
            (None, ChurnAction::Join | ChurnAction::Crash | ChurnAction::Leave) => true,
            (Some((_, ChurnAction::Crash)), ChurnAction::Restart) => true,
            (Some((at_s, ChurnAction::Leave)), ChurnAction::Restart) => {
                entry.at_s > at_s + LEAVING_S
            }
            (
                Some((_, ChurnAction::Join | ChurnAction::Restart)),
                ChurnAction::Crash | ChurnAction::Leave,
            ) => true,
            _ => false,
        };
        if !possible {
            return Err(format!(
                "churn: node {} cannot do {:?} at {} s: a node that is up crashes or leaves, one that \
                 crashed (or left more than a second ago) restarts, and join comes first",
                entry.node, entry.action, entry.at_s
            ));
        }
        before[entry.node] = Some((entry.at_s, entry.action));
    }
    Ok(())
}

fn check_numbers(scenario: &Scenario, nodes: usize) -> Result<(), String> {
    let link = &scenario.link;
    let a_minute = 60_000.0;
    match link.latency_ms {
        Latency::Constant(delay) => check_range("link.latency_ms.constant", delay, 0.0, a_minute)?,
        Latency::Uniform { min, max } => {
            check_range("link.latency_ms.uniform.min", min, 0.0, a_minute)?;
            check_range("link.latency_ms.uniform.max", max, 0.0, a_minute)?;
            if min > max {
                return Err(format!("link.latency_ms.uniform: min {min} is above max {max}"));
            }
        }
        Latency::Lognormal { median, sigma } => {
            check_range("link.latency_ms.lognormal.median", median, 1e-3, a_minute)?;
            check_range("link.latency_ms.lognormal.sigma", sigma, 0.0, 5.0)?;
        }
    }
    let probabilities =
        [("loss", link.loss), ("duplication", link.duplication), ("reorder", link.reorder)];
    for (key, value) in probabilities {
        check_range(&format!("link.{key}"), value, 0.0, 0.95)?;
        if value > 0.0 && scenario.algorithm != Algorithm::Rumormill {
            return Err(format!(
                "link.{key}: {} needs links that deliver every frame once and in order, as TCP does; \
                 set link.packet_loss instead",
                scenario.algorithm
            ));
        }
    }
    check_range("link.packet_loss", link.packet_loss, 0.0, 0.5)?;
    check_range("link.upload_mbit", link.upload_mbit.unwrap_or(1.0), 1e-3, 1e6)?;
    let has_troubles = !scenario.churn.is_empty() || !scenario.partition.is_empty();
    if has_troubles && !scenario.algorithm.resumes() {
        return Err(format!(
            "churn and partition: {} does not resume after a broken connection",
            scenario.algorithm
        ));
    }
    check_range("compute.pass_ms", scenario.compute.pass_ms, 1e-3, 1e6)?;
    check_range("compute.spread", scenario.compute.spread, 1.0, 1e4)?;
    for straggler in &scenario.straggler {
        check_node("straggler.node", straggler.node, nodes)?;
        check_range("straggler.factor", straggler.factor, 1e-3, 1e4)?;
    }
    let run = &scenario.run;
    check_range("run.step", run.step.size().unwrap_or(1.0), 2f64.powi(-24), 255.9)?;
    check_range("run.exchanges_per_round", run.exchanges_per_round, 1e-3, 1e3)?;
    check_range("run.patience_s", run.patience_s, 1e-3, 1e6)?;
    check_range("run.seconds", run.seconds.unwrap_or(1.0), 1e-3, TIME_MAX_S)?;
    if run.method != MethodKind::Sparse && (run.group.is_some() || run.seconds.is_some()) {
        return Err("run.group and run.seconds need run.method = \"sparse\"".into());
    }
    let vector = &scenario.vector;
    check_range("vector.local_steps", vector.local_steps.into(), 1.0, 65_535.0)?;
    check_range("vector.group", vector.group.into(), 1.0, 128.0)?;
    check_range("vector.unit_ms", vector.unit_ms, 1e-3, 1e6)?;
    check_range("vector.rate", vector.rate.unwrap_or(1.0), 1e-6, 1e6)?;
    check_range("vector.step", vector.step, 1e-12, 1e12)?;
    check_range("vector.momentum", vector.momentum, 0.0, 0.999_999)?;
    check_range("vector.beta", vector.beta, 0.0, 0.999_999)?;
    check_range("vector.margin", vector.margin, 1.0, 1e3)?;
    check_range("vector.decay", vector.decay, 0.0, 1.0)?;
    check_range("vector.mu", vector.mu, 0.0, 1e6)
}

/// The fault of each node, if it has one.
fn lies(scenario: &Scenario, nodes: usize) -> Result<Vec<Option<Lie>>, String> {
    let mut faults = vec![None; nodes];
    // Named nodes come first, so that counted ones do not take their places.
    for fault in &scenario.fault {
        let kind = fault.kind;
        let injected = Fault::new(kind, fault.factor).map_err(|error| error.to_string())?;
        if kind.needs_sockets() {
            return Err(format!(
                "fault.kind: {kind} needs sockets; try `rumormill local --faulty`"
            ));
        }
        let is_vector = scenario.algorithm != Algorithm::Rumormill;
        if is_vector && !kind.is_value() && kind != FaultKind::Silent {
            let algorithm = scenario.algorithm;
            return Err(format!("fault.kind: {kind} is a fault of rumormill, not of {algorithm}"));
        }
        if kind.is_patient() && (is_vector || scenario.run.method == MethodKind::Sparse) {
            return Err(format!("fault.kind: {kind} needs run.method = \"spsa\" or \"subspace\""));
        }
        if kind.needs_sparse() && (is_vector || scenario.run.method != MethodKind::Sparse) {
            return Err(format!("fault.kind: {kind} needs run.method = \"sparse\""));
        }
        match (fault.nodes.is_empty(), fault.count) {
            (true, None) => return Err("fault: say nodes = [..] or count = N".into()),
            (false, Some(_)) => return Err("fault: say nodes or count, not both".into()),
            _ => {}
        }
        for &node in &fault.nodes {
            check_node("fault.nodes", node, nodes)?;
            if faults[node].replace(injected).is_some() {
                return Err(format!("fault: node {node} is named twice; a node has one fault"));
            }
        }
    }
    for fault in &scenario.fault {
        for _ in 0..fault.count.unwrap_or(0) {
            let Some(free) = faults.iter().rposition(Option::is_none) else {
                return Err(format!("fault: more faulty nodes than the {nodes} there are"));
            };
            faults[free] = Some(Fault { kind: fault.kind, factor: fault.factor });
        }
    }
    if faults.iter().all(Option::is_some) {
        return Err(format!("fault: all {nodes} nodes are faulty; one at least must be honest"));
    }
    let mut place = 0..;
    Ok(faults.into_iter().map(|fault| Some(Lie::for_fault(fault?, place.next()?))).collect())
}

fn check_faulty(
    scenario: &Scenario,
    nodes: usize,
    founders: &[usize],
    lies: &[Option<Lie>],
) -> Result<(), String> {
    let faulty = lies.iter().flatten().count();
    match scenario.algorithm {
        Algorithm::Rumormill => {
            let members = founders.len();
            let third = (members - 1) / 3;
            let tolerated = scenario.run.tolerate.map_or(third, usize::from);
            let least = 3 * tolerated + 1;
            if members < least {
                return Err(format!(
                    "run.tolerate is {tolerated}, but {members} members tolerate at most {third} \
                     (R ≥ 3f + 1): at least {least} nodes are needed"
                ));
            }
            // Audits can find nodes that lie about values, even if nearly half of all nodes do.
            let audited = scenario.run.audit_permille > 0
                && 2 * faulty < members
                && lies.iter().flatten().all(|lie| lie.kind != FaultKind::Silent);
            if faulty > tolerated && !audited {
                return Err(format!(
                    "fault: {faulty} faulty nodes, but {members} members tolerate {tolerated} \
                     (R ≥ 3f + 1): make fewer faulty, or have {} nodes",
                    3 * faulty + 1
                ));
            }
        }
        Algorithm::Monna => {
            let tolerated = scenario.vector.faulty.unwrap_or(faulty);
            if 2 * tolerated >= nodes {
                return Err(format!(
                    "vector.faulty: {tolerated} faulty of {nodes} nodes; fewer than half must be \
                     (at least {} nodes)",
                    2 * tolerated + 1
                ));
            }
        }
        _ => {}
    }
    Ok(())
}
