//! A scenario file: nodes, graph, links, speeds, troubles, task and algorithm of a simulation.
//!
//! Every key has a default, so a file holds only what differs. Unknown keys are refused.
//! [`Plan::new`](super::plan::Plan::new) checks the whole scenario before anything runs.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use rumormill::aggregation::Rule;
use rumormill::base::time::Time;
use rumormill::data::shard::Shards;
use rumormill::data::source::DataFormat;
use rumormill::fault::FaultKind;
use rumormill::model::objective::ModelSpec;
use rumormill::run::manifest::{LocalSteps, Manifest, MethodKind};
use rumormill::subspace::learning_rate::StepChoice;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_simulator::link::LinkModel;
use rumormill_simulator::presence::Presence;
use rumormill_simulator::trainer::Auditors;
use rumormill_topology::family::Family;
use rumormill_topology::rate::RateScheme;
use serde::{Deserialize, Deserializer};
use smart_default::SmartDefault;

use super::Usage;

/// A scenario as written in its file.
#[derive(Clone, Debug, SmartDefault, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Scenario {
    /// The claim that the scenario tests; it goes into the result's README.
    pub claim: String,
    /// Number of nodes. Default: 8, or the number of nodes in `graph.file`.
    pub nodes: Option<usize>,
    /// `rumormill`, or another method to compare it with; see [`Algorithm`].
    #[default(Algorithm::Rumormill)]
    pub algorithm: Algorithm,
    /// Seeds, one run each; the command line's `--seeds` replaces them. A seed decides the graph (of random families),
    /// base model, shards, speeds, clocks and links.
    #[default(vec![1])]
    pub seeds: Vec<u64>,
    /// Model seconds after which a run ends. Default: rumormill runs until every round is certified, vector algorithms
    /// for 100 gradient intervals (`vector.unit_ms`).
    pub time_s: Option<f64>,
    /// Model seconds between two samples of the trace. Default: one second for rumormill, a hundredth of the run for
    /// vector algorithms.
    pub sample_s: Option<f64>,
    /// The graph of neighbors.
    pub graph: GraphKeys,
    /// How messages travel.
    pub link: LinkKeys,
    /// Times at which some nodes are cut off from the others.
    pub partition: Vec<Partition>,
    /// How fast nodes compute.
    pub compute: Compute,
    /// Nodes whose speed differs from the drawn one.
    pub straggler: Vec<Straggler>,
    /// Nodes that crash, restart, join or leave.
    pub churn: Vec<Churn>,
    /// The data and the model.
    pub task: TaskKeys,
    /// Settings of `rumormill`.
    pub run: RunKeys,
    /// Settings of the vector algorithms.
    pub vector: VectorKeys,
    /// Faulty nodes.
    pub fault: Vec<FaultKeys>,
}

/// The algorithm that the nodes run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Algorithm {
    /// One-byte projected gradients: the daemon's own protocol value.
    Rumormill,
    /// DADAO on exact gradients.
    Dadao,
    /// A2CiD2: accelerated asynchronous averaging of parameters.
    Acid,
    /// Plain asynchronous pairwise averaging of parameters.
    Gossip,
    /// MoNNA: momentum and the average of the nearest half steps, in rounds.
    Monna,
    /// Synchronous data-parallel SGD with momentum.
    DataParallel,
    /// DiLoCo: local steps, then a step of Nesterov's method along the mean change.
    Diloco,
    /// Synchronous data-parallel AdamW.
    DataParallelAdamw,
    /// DiLoCo with local steps of AdamW.
    DilocoAdamw,
    /// SparseLoCo: local steps of AdamW, then the largest changes with two bits each.
    Sparseloco,
    /// FedAvg: a server averages models after local steps.
    Fedavg,
    /// FedBuff: a server adds changes as they come.
    Fedbuff,
    /// FedFix: a server averages at fixed times what has arrived.
    Fedfix,
    /// LT-ADMM: ADMM on the graph, with local steps.
    LtAdmm,
    /// DeComFL: a server and projected gradients along shared random directions.
    Decomfl,
    /// SeedFlood: projected gradients and seeds that flood the graph.
    Seedflood,
}

impl Algorithm {
    /// Whether nodes go on after a broken connection or a restart.
    pub fn resumes(self) -> bool {
        use Algorithm::{Acid, Dadao, Gossip, Monna, Rumormill};
        matches!(self, Rumormill | Dadao | Acid | Gossip | Monna)
    }
}

rumormill::base::named!(Algorithm, "algorithm");

/// The neighbors of each node, and how often they exchange.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GraphKeys {
    /// A family of graphs: ring, complete, grid, …. Default: ring; complete for `monna`.
    #[serde(deserialize_with = "some_text")]
    pub family: Option<Family>,
    /// Number of rows of a grid or torus.
    pub rows: Option<usize>,
    /// Neighbors per node, for random-regular and small-world.
    pub degree: Option<usize>,
    /// Probability that an edge exists (erdos-renyi) or is rewired (small-world).
    pub probability: Option<f64>,
    /// Distance within which nodes in the unit square are neighbors (random-geometric).
    pub radius: Option<f64>,
    /// Seed of the random families; default: the seed of the run.
    pub seed: Option<u64>,
    /// A graph file instead of a family. A relative path starts at the scenario's folder. With `rumormill`, its
    /// edges add their delay to that of `[link]`, and can have a higher loss.
    pub file: Option<PathBuf>,
    /// How the exchange rate is divided among edges: `uniform`, `file` or `optimal`. Default: uniform; optimal for `spsa`.
    #[serde(deserialize_with = "some_text")]
    pub rates: Option<RateScheme>,
}

/// How messages travel.
///
/// `loss`, `duplication` and `reorder` are for `rumormill`. The other methods need links that deliver, as TCP does.
#[derive(Clone, Debug, SmartDefault, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LinkKeys {
    /// One-way delay in milliseconds. Default: uniform from 1 to 2.
    #[default(Latency::Uniform { min: 1.0, max: 2.0 })]
    pub latency_ms: Latency,
    /// Probability that a frame is lost and not sent again.
    pub loss: f64,
    /// Probability that a frame arrives twice.
    pub duplication: f64,
    /// Probability that a frame overtakes the ones before it.
    pub reorder: f64,
    /// Probability that a packet is lost and sent again, as by TCP. It delays frames and limits the rate of a
    /// connection.
    pub packet_loss: f64,
    /// Megabits per second that a node can send to all others together. Default: no limit.
    pub upload_mbit: Option<f64>,
}

impl LinkKeys {
    /// The properties of the simulated links.
    pub fn model(&self) -> LinkModel {
        let millis = |span: f64| Time::from_secs_f64(span / 1000.0);
        let (latency, jitter, sigma) = match self.latency_ms {
            Latency::Constant(delay) => (millis(delay), Time::ZERO, 0.0),
            Latency::Uniform { min, max } => (millis(min), millis(max - min), 0.0),
            Latency::Lognormal { median, sigma } => (millis(median), Time::ZERO, sigma),
        };
        let LinkKeys { loss, duplication, reorder, packet_loss, .. } = *self;
        let upload = self.upload_mbit.map_or(f64::INFINITY, |mbit| mbit * 1e6 / 8.0);
        LinkModel { latency, jitter, sigma, loss, duplication, reorder, packet_loss, upload }
    }
}

/// A distribution of delays in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Latency {
    /// The same delay every time: `{ constant = 20 }`.
    Constant(f64),
    /// Uniform between two bounds: `{ uniform = { min = 5, max = 50 } }`.
    Uniform {
        /// The shortest delay.
        min: f64,
        /// The longest delay.
        max: f64,
    },
    /// Log-normal: `{ lognormal = { median = 20, sigma = 0.5 } }`.
    Lognormal {
        /// The median delay.
        median: f64,
        /// Standard deviation of the delay's logarithm.
        sigma: f64,
    },
}

/// A period in which links between some nodes and all others carry nothing.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Partition {
    /// Start of the partition in model seconds.
    pub from_s: f64,
    /// End of the partition in model seconds.
    pub to_s: f64,
    /// Nodes on one side. All other nodes are on the other side.
    pub nodes: Vec<usize>,
}

/// How fast nodes compute.
#[derive(Clone, Debug, SmartDefault, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Compute {
    /// Milliseconds that a node of average speed needs for a forward pass of a quarter of a minibatch. A probe takes
    /// this long per slot, and a backward pass of a whole minibatch twelve times as long.
    #[default(5.0)]
    pub pass_ms: f64,
    /// Ratio of the fastest node's speed to the slowest node's. Speeds are drawn log-uniformly within it.
    #[default(1.0)]
    pub spread: f64,
    /// How the honest nodes come and go: even, together, in-turn, late, sleep or uneven. The seed draws the times.
    pub presence: Option<Presence>,
}

/// A node whose speed differs from the drawn one.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Straggler {
    /// The node.
    pub node: usize,
    /// Factor on the time of its passes; above 1 is slower.
    pub factor: f64,
}

/// An action of a node at a given time.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Churn {
    /// Time of the action in model seconds.
    pub at_s: f64,
    /// The node.
    pub node: usize,
    /// The action.
    pub action: ChurnAction,
}

/// An action of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChurnAction {
    /// The node stops without warning. Its disk survives.
    Crash,
    /// The node starts again from its disk.
    Restart,
    /// The node starts for the first time. Until then it is absent, and it is not a founder of the run.
    Join,
    /// The node stops measuring, and disconnects one second later.
    Leave,
}

/// The data and the model.
#[derive(Clone, Debug, SmartDefault, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TaskKeys {
    /// `digits` (built in), a folder of MNIST-style idx files, a .csv file or a .libsvm file. A relative path starts at
    /// the scenario's folder.
    #[default("digits".into())]
    pub data: String,
    /// File of held-out rows. Without it, 20 % of the rows are held out.
    pub test: Option<PathBuf>,
    /// Format of the data file, if its suffix does not tell: csv, libsvm, idx.
    #[serde(deserialize_with = "some_text")]
    pub format: Option<DataFormat>,
    /// The model: softmax, logistic[:L2] or mlp:H[,H2…].
    #[serde(deserialize_with = "text")]
    #[default(ModelSpec::Mlp { hidden: vec![32], l2: 0.0, clips: false })]
    pub model: ModelSpec,
    /// Which training rows each node holds: public, iid or dirichlet:ALPHA.
    #[serde(deserialize_with = "text")]
    #[default(Shards::Public)]
    pub shards: Shards,
    /// Rows per minibatch, which a node draws once per round (for rumormill; see `vector.batch`).
    #[default(256)]
    pub batch: u32,
}

/// Settings of the rumormill algorithm.
#[derive(Clone, Debug, SmartDefault, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RunKeys {
    /// Number of gradients that a node computes, rounded up to whole heights. With local steps, a round has several.
    #[default(200)]
    pub rounds: u64,
    /// Maximum number of steps that a node takes in a round. Default: 1, or chosen by the nodes if `step` is `auto` and the
    /// model is no language model.
    pub local_steps: Option<u16>,
    /// Learning rate: `auto`, or the distance that a round moves the model along the gradient, divided by the gradient's
    /// length. With `local_steps`, it is the learning rate.
    #[serde(deserialize_with = "step")]
    #[default(StepChoice::Size(0.2))]
    pub step: StepChoice,
    /// `spsa`: forward passes only, Poisson clocks for gradients, DADAO's rates for the edges, and MoNNA. `sparse`: AdamW in all
    /// parameters, whose learning rate is `step`. Default: `subspace`.
    #[serde(deserialize_with = "text")]
    pub method: MethodKind,
    /// Parameters per byte of the sparse method. Default: it follows from the links.
    pub group: Option<u8>,
    /// Model seconds after which a run of the sparse method ends, even if steps are left.
    pub seconds: Option<f64>,
    /// Aggregation rule: mean, median, nna, nnm, …. Default: mean; nna for `spsa` and `sparse`.
    #[serde(deserialize_with = "some_text")]
    pub selection: Option<Rule>,
    /// Whether updates that make the loss far worse are rolled back, as in the daemon's runs.
    #[default(true)]
    pub guard: bool,
    /// Audits: assignments of other nodes that a node repeats for every thousand of its own. Needs public data.
    pub audit_permille: u16,
    /// How faulty nodes audit.
    #[default(Auditors::Honest)]
    pub auditors: Auditors,
    /// Number of past rounds that the aggregation uses.
    #[default(20)]
    pub window: u32,
    /// How nodes measure projected gradients: `backprop`, `probe`, or `mixed` (both, in turn by node number).
    #[default(Gradients::Backprop)]
    pub gradient: Gradients,
    /// K, the number of slots per round. Default: 4096, fewer for models with fewer parameters, 16384 for large models.
    pub slots_per_round: Option<u32>,
    /// r, the number of nodes that measure each slot. Default: 1; 3 with every aggregation rule except mean.
    pub redundancy: Option<u16>,
    /// E, the number of rounds that are certified together. Default: 8, with audits 4, with more than 32
    /// founders twice as many.
    pub rounds_per_height: Option<u32>,
    /// S, the number of rounds that a node may run ahead of the rounds that it has closed. Then it takes one step per
    /// round. Default: 2, with local steps 1.
    pub staleness: Option<u32>,
    /// Number of faulty members to tolerate. Default: the most that R ≥ 3f + 1 allows.
    pub tolerate: Option<u16>,
    /// Exchanges of a node with its neighbors, in the time that the node needs for its part of a round.
    #[default(4.0)]
    pub exchanges_per_round: f64,
    /// Model seconds that a round waits for records before a node closes it without them.
    #[default(3.0)]
    pub patience_s: f64,
}

impl RunKeys {
    /// The aggregation rule.
    pub(crate) fn selection(&self) -> Rule {
        self.selection.unwrap_or(if self.method == MethodKind::Subspace {
            Rule::Mean
        } else {
            Rule::Nna
        })
    }

    /// How nodes measure projected gradients.
    pub(crate) fn gradient(&self) -> Gradients {
        if self.method == MethodKind::Spsa { Gradients::Probe } else { self.gradient }
    }

    /// The manifest for members that take local steps, if they do.
    pub(crate) fn paced(
        &self,
        manifest: Manifest,
        model: &ModelSpec,
        parameters: usize,
    ) -> Manifest {
        let suits = self.step == StepChoice::Auto
            && self.staleness.is_none()
            && self.gradient() != Gradients::Probe
            && !matches!(model, ModelSpec::Language(_));
        match suits || self.local_steps.is_some() {
            true => manifest.with_local_steps(&LocalSteps {
                steps: self.local_steps,
                rounds_per_height: self.rounds_per_height,
                slots_per_round: self.slots_per_round,
                parameters,
            }),
            false => manifest,
        }
    }
}

/// Settings of all algorithms except `rumormill`.
#[derive(Clone, Debug, SmartDefault, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct VectorKeys {
    /// Milliseconds per unit of time of `dadao`, `acid` and `gossip`. In one unit a node asks for one gradient (a
    /// Poisson clock of rate 1). A unit takes longer if gradients or exchanges do.
    #[default(1000.0)]
    pub unit_ms: f64,
    /// Exchanges of an average node per unit of time. Default: 1; for `dadao` the lowest rate that its theory allows on
    /// the graph.
    pub rate: Option<f64>,
    /// Learning rate of all but `dadao`.
    #[default(0.1)]
    pub step: f64,
    /// Momentum of `acid` and `gossip`: the step goes along v ← momentum · v + gradient.
    pub momentum: f64,
    /// Momentum factor of `monna`: m ← β m + (1 − β) gradient.
    #[default(0.9)]
    pub beta: f64,
    /// Margin of `dadao`, at least 1. Edge rates may be lower by this factor.
    #[default(1.0)]
    pub margin: f64,
    /// Last part of the run in which gradients shrink linearly to zero, as learning rates usually do. 0 turns it off.
    pub decay: f64,
    /// Adds mu/2 · |x|² to every node's loss. This makes the loss strongly convex, as `dadao` needs it.
    pub mu: f64,
    /// Number of faulty nodes that `monna` tolerates. Default: the number of nodes in `[[fault]]`.
    pub faulty: Option<usize>,
    /// Rows per minibatch. With 0 the gradient is exact, over all rows of the node.
    pub batch: usize,
    /// Steps per round of `diloco-adamw` and `sparseloco`.
    #[default(15)]
    pub local_steps: u16,
    /// `sparseloco` sends one of this many parameters.
    #[default(32)]
    pub group: u8,
    /// Steps after which the methods with AdamW end. Default: they end with the time.
    pub steps: Option<u64>,
}

/// Faulty nodes and their fault.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FaultKeys {
    /// The numbers of the faulty nodes.
    #[serde(default)]
    pub nodes: Vec<usize>,
    /// Number of faulty nodes, instead of `nodes`; the highest node numbers are taken.
    pub count: Option<usize>,
    /// The kind of fault.
    pub kind: FaultKind,
    /// Strength of the fault; see [`rumormill::fault::value::Lie::new`].
    pub factor: Option<f64>,
}

/// How the nodes of a run measure projected gradients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Gradients {
    /// All nodes use backward passes.
    Backprop,
    /// All nodes use forward passes only.
    Probe,
    /// Even nodes use backward passes, odd nodes use forward passes only.
    Mixed,
}

impl Gradients {
    /// How a given node measures projected gradients.
    pub fn for_node(self, node: usize) -> Gradient {
        match self {
            Gradients::Probe => Gradient::Probe,
            Gradients::Mixed if node % 2 == 1 => Gradient::Probe,
            _ => Gradient::Backprop,
        }
    }
}

/// The name of a choice on the command line and in files.
pub(crate) fn name_of(choice: impl clap::ValueEnum) -> String {
    choice.to_possible_value().map_or(String::new(), |value| value.get_name().to_owned())
}

/// Reads a number or a text.
fn step<'de, D: Deserializer<'de>>(deserializer: D) -> Result<StepChoice, D::Error> {
    let text = match toml::Value::deserialize(deserializer)? {
        toml::Value::String(text) => text,
        number => number.to_string(),
    };
    text.parse().map_err(serde::de::Error::custom)
}

/// Reads a value that is written as text.
fn text<'de, D: Deserializer<'de>, T>(deserializer: D) -> Result<T, D::Error>
where
    T: FromStr,
    T::Err: fmt::Display,
{
    let text = String::deserialize(deserializer)?;
    text.parse().map_err(serde::de::Error::custom)
}

fn some_text<'de, D: Deserializer<'de>, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    T: FromStr,
    T::Err: fmt::Display,
{
    text(deserializer).map(Some)
}

impl Scenario {
    /// The files and folders that a run of this scenario reads, including its own file at `path`.
    pub(crate) fn inputs(&self, path: &Path) -> Vec<PathBuf> {
        let mut inputs = vec![path.to_owned(), PathBuf::from(&self.task.data)];
        inputs.extend(self.task.test.clone());
        inputs.extend(self.graph.file.clone());
        inputs
    }

    /// Reads a file. Relative paths in it start at the file's folder.
    ///
    /// # Errors
    /// [`Usage`] with the file, the line and the problem.
    pub fn read(path: &Path) -> Result<Scenario, Usage> {
        let shown = path.display();
        let text = std::fs::read_to_string(path)
            .map_err(|error| Usage(format!("cannot read scenario {shown}: {error}")))?;
        if text.parse::<toml::Table>().is_ok_and(|keys| keys.is_empty()) {
            return Err(Usage(format!(
                "{shown} is empty; a scenario needs at least one key, such as `nodes = 8`"
            )));
        }
        let mut scenario: Scenario =
            toml::from_str(&text).map_err(|error| Usage(format!("{shown}: {error}")))?;
        let folder = path.parent().unwrap_or(Path::new(""));
        if let Some(file) = &mut scenario.graph.file {
            *file = folder.join(&*file);
        }
        if let Some(test) = &mut scenario.task.test {
            *test = folder.join(&*test);
        }
        if scenario.task.data != rumormill::data::source::DIGITS {
            scenario.task.data = folder.join(&scenario.task.data).to_string_lossy().into_owned();
        }
        Ok(scenario)
    }
}
