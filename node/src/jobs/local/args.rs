//! The arguments of `rumormill local`, and what follows from them for each node.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use rumormill::base::id::NodeId;
use rumormill::base::time::Time;
use rumormill::baselines::peer::Precision;
use rumormill::data::shard::Shards;
use rumormill::protocol::{CatchUp, Config, EdgeRate, GradientClock};
use rumormill::run::manifest::MethodKind;
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_topology::Topology;
use rumormill_topology::family::{Family, Parameters, generate};
use rumormill_topology::rate::RateScheme;

use crate::config::gradient::GradientChoice;
use crate::config::inputs::Inputs;
use crate::console::{refuse_if, usage};
use crate::description::graph::{EXCHANGES_PER_ROUND, Graph};
use crate::description::roles::Role;
use crate::description::{Faults, RunDescription};
use crate::launch::options::ShowArgs;
use crate::net::NetworkConfig;
use crate::output::{Kind, Output, files_of_run};
use crate::prepare::prepared::{Prepared, cores};
use crate::storage::identity::{Identity, peer_of};

/// Maximum number of nodes in one process. With more, a complete graph has more sockets than a process may open.
pub(crate) const NODES_MAX: usize = 256;

/// Train on this machine, with N nodes that have their own sockets on the loopback interface.
#[derive(Clone, Debug, clap::Args)]
#[command(mut_arg("data", |data| data.action(clap::ArgAction::Append)))]
pub(crate) struct LocalArgs {
    /// Number of nodes (default: 8, the number in the topology file, or with --shards own one per --data; 1 for --minimize without --faulty; 2 for a script, and for a language model without
    /// --rounds, --family or --faulty)
    #[arg(long)]
    pub nodes: Option<usize>,
    #[command(flatten)]
    pub show: ShowArgs,
    /// Algorithm: rumormill, or a baseline to compare it with: justonebyte (its ancestor), or one that averages vectors: dadao,
    /// one-byte-dadao, acid, gossip, monna. For SPSA with DADAO's clocks and MoNNA together, see --method
    #[arg(long, default_value = "rumormill", conflicts_with = "script")]
    pub algorithm: AlgorithmName,
    /// Graph: complete, ring, line, star, grid, … (default: ring; complete for monna, scripts, --minimize and own rows)
    #[arg(long, conflicts_with = "topology")]
    pub family: Option<Family>,
    /// Graph from a file: petgraph JSON, edge list, …
    #[arg(long, value_name = "FILE")]
    pub topology: Option<PathBuf>,
    /// Rates of the edges: uniform, file (the `rate` attributes of the topology file; --edge-rate scales them to this
    /// average), optimal (fewest messages, after DADAO) [default: uniform; optimal with --method spsa]
    #[arg(
        long,
        default_value = "uniform",
        hide_default_value = true,
        default_value_if("method", "spsa", "optimal")
    )]
    pub rates: RateScheme,
    /// Exchanges per second on an average edge (default: adapted to the speed of the measurements)
    #[arg(long)]
    pub edge_rate: Option<f64>,
    /// How nodes measure projected gradients: backprop, probe (they only run the model forwards), auto (backprop if the model and
    /// the memory allow it), mixed (half of the nodes by backprop, the other half by probes) [default: mixed; auto with --program, and where
    /// the default is 2 nodes]
    #[arg(long, conflicts_with = "script")]
    pub gradient: Option<LocalGradient>,
    /// Mean rate of each node's Poisson clock for gradients, per second. An event is a whole round, with all its probes or local steps,
    /// but only a quarter of one at a node that probes in the subspace method. With the
    /// sparse method, it limits the steps per second (default: as fast as the nodes compute)
    #[arg(long, value_name = "RATE")]
    pub gradient_rate: Option<f64>,
    /// Exchanges that a node begins with all its neighbors together, in the time that it measures per round
    #[arg(long, default_value_t = EXCHANGES_PER_ROUND, conflicts_with = "edge_rate")]
    pub exchanges_per_round: f64,
    /// Use QUIC instead of TCP
    #[arg(long)]
    pub quic: bool,
    /// Make nodes misbehave: COUNT:KIND[:FACTOR] for the highest indices that the graph can spare,
    /// or @NODE:KIND[:FACTOR] for one node, by its name or index; kinds are sign-flip, alie,
    /// label-flip, equivocation, silent, …
    #[arg(long, value_name = "SPEC", value_delimiter = ',')]
    pub faulty: Vec<Role>,
    /// Run without faults first, to measure what they cost
    #[arg(long, requires = "faulty")]
    pub baseline: bool,
    /// Run every node as a child process instead of a task
    #[arg(long)]
    pub processes: bool,
    /// Let the script train alone, for `doctor --compare`
    #[arg(long, hide = true, requires = "script")]
    pub without_run: bool,
    /// Give up after this number of seconds [default: 900, plus three times the expected time; none for scripts]
    #[arg(long)]
    pub timeout: Option<f64>,
    /// Write the model to a new folder at the end, for PyTorch or transformers
    #[arg(long, value_name = "FOLDER", conflicts_with = "processes")]
    pub export: Option<PathBuf>,
    /// Write the run's curve as a CSV file, with a line for each height: time, round, losses, accuracy and bytes. Vector
    /// algorithms have their consensus distance
    #[arg(long, value_name = "FILE")]
    pub trace: Option<PathBuf>,
    /// Let the file of --trace, or a study's results, replace files that rumormill has not written
    #[arg(long)]
    pub force: bool,
    /// Print one JSON object, and nothing else, on stdout
    #[arg(long)]
    pub json: bool,
    /// Whether a second run follows, for which this one only exports its model.
    #[arg(skip)]
    pub is_interim: bool,
    /// What to train.
    #[command(flatten)]
    pub run: RunDescription,
    /// Settings of the vector algorithms.
    #[command(flatten)]
    pub vector: VectorArgs,
}

impl LocalArgs {
    /// A file that this command writes.
    pub(crate) fn output(&self, path: &Path, kind: Kind) -> Output {
        let output = Output::new(path, kind).forced(self.force);
        output.reading(files_of_run(&self.run)).reading(&self.topology)
    }

    /// Refuses rates and times that are not positive.
    pub(crate) fn check_rates(&self) -> Result<()> {
        for (name, rate) in
            [("--edge-rate", self.edge_rate), ("--gradient-rate", self.gradient_rate)]
        {
            let is_wrong = rate.is_some_and(|rate| !(rate > 0.0 && rate.is_finite()));
            refuse_if(is_wrong, format!("{name} must be a positive number"))?;
        }
        let has_time = self.timeout.is_none_or(|timeout| timeout > 0.0 && timeout < 1e9);
        refuse_if(
            !(has_time && self.exchanges_per_round > 0.0),
            "--timeout and --exchanges-per-round must be positive",
        )
    }

    /// A `run` of these flags, with its graph and its faults.
    pub(super) fn description(
        &self,
        run: RunDescription,
        topology: &Topology,
    ) -> Result<RunDescription> {
        let faults = match self.faulty.is_empty() {
            true => Faults::Forbidden,
            false => Faults::Cast(self.faulty.clone()),
        };
        Ok(RunDescription { graph: Some(Graph::new(topology.clone(), self.rates)?), faults, ..run })
    }

    /// The inputs of each node, if each has a file.
    pub(super) fn own_inputs(&self) -> Vec<Inputs> {
        if self.run.shards != Shards::Own {
            return Vec::new();
        }
        let files = self.run.inputs.all("data").into_iter();
        files.map(|data| Inputs { data, ..Inputs::clone(&self.run.inputs) }).collect()
    }

    /// Whether each member takes all steps of every round, and then waits. Scripts count their own steps, so all should take as many. On
    /// one machine, none is slower for long, and no link is.
    pub(super) fn is_lockstep(&self) -> bool {
        !self.run.inputs.training_script(None).is_empty()
            && self.faulty.iter().all(|role| role.attack.fault().kind.is_value())
    }

    /// When the nodes give up, in a run that should take this long.
    pub(crate) fn timeout_s(&self, expected_s: f64) -> f64 {
        self.timeout.unwrap_or(900.0 + (3.0 * expected_s).min(1e9))
    }
}

/// How the nodes of a local run measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LocalGradient {
    /// Every second node uses probes, the others backward passes.
    Mixed,
    /// All nodes measure in the same way.
    All(GradientChoice),
}

impl std::str::FromStr for LocalGradient {
    type Err = String;
    fn from_str(name: &str) -> Result<LocalGradient, String> {
        match name {
            "mixed" => Ok(LocalGradient::Mixed),
            _ => name
                .parse()
                .map(LocalGradient::All)
                .map_err(|_| format!("'{name}' is none of mixed, auto, probe, backprop")),
        }
    }
}

/// Maximum share of the machine's CPU time for all probing nodes of a mixed run together.
pub(crate) const PROBERS_SHARE: f64 = 0.25;

/// The algorithm of a local run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum AlgorithmName {
    /// One-byte projected gradients along shared directions.
    Rumormill,
    /// *Just One Byte*: SPSA only, and with a barrier after each round.
    Justonebyte,
    /// DADAO.
    Dadao,
    /// DADAO along shared directions. An exchange sends one byte each way.
    OneByteDadao,
    /// A2CiD2.
    Acid,
    /// Plain asynchronous pairwise averaging.
    Gossip,
    /// MoNNA.
    Monna,
}

impl AlgorithmName {
    /// Whether it is DADAO in one of its forms.
    pub(crate) fn is_dadao(self) -> bool {
        matches!(self, AlgorithmName::Dadao | AlgorithmName::OneByteDadao)
    }

    /// Whether nodes agree on their records, and so hold the identical model.
    pub(crate) fn is_record_set(self) -> bool {
        matches!(self, AlgorithmName::Rumormill | AlgorithmName::Justonebyte)
    }
}

rumormill::base::named!(AlgorithmName, "algorithm");

pub(crate) fn family(args: &LocalArgs) -> Family {
    args.family.unwrap_or(match args.algorithm {
        AlgorithmName::Monna => Family::Complete,
        _ if !args.run.inputs.script.is_empty() || args.run.has_own_files() => Family::Complete,
        _ => Family::Ring,
    })
}

/// Whether the user wants a good language model in a limited time. Few nodes take more steps each then.
fn is_lean(args: &LocalArgs) -> bool {
    args.run.inputs.weights.is_some()
        && args.run.rounds.is_none()
        && args.family.is_none()
        && args.faulty.is_empty()
}

/// The graph of the flags, for nodes that share this machine's sockets.
pub(crate) fn topology(args: &LocalArgs) -> Result<Topology> {
    let topology = any_topology(args)?;
    if topology.node_count() > NODES_MAX {
        bail!(
            "{} nodes are too many for one machine's sockets; at most {NODES_MAX}",
            topology.node_count()
        );
    }
    Ok(topology)
}

/// The graph that the arguments ask for.
pub(super) fn any_topology(args: &LocalArgs) -> Result<Topology> {
    let topology = match &args.topology {
        Some(path) => {
            let topology = crate::description::graph::read(path, None)?;
            let nodes = topology.node_count();
            if let Some(asked) = args.nodes.filter(|&asked| asked != nodes) {
                return Err(usage(format!(
                    "--nodes {asked} does not agree with {}, which has {nodes} nodes; leave \
                     --nodes out",
                    path.display()
                )));
            }
            topology
        }
        None => {
            let nodes = args
                .nodes
                .or(Some(args.own_inputs().len()).filter(|files| *files > 0))
                .or((args.run.inputs.table().is_some() && args.faulty.is_empty()).then_some(1))
                .unwrap_or(if is_lean(args) || !args.run.inputs.training_script(None).is_empty() {
                    2
                } else {
                    8
                });
            refuse_if(nodes == 0, "--nodes is 0, at least one node is needed")?;
            let family = family(args);
            match generate(family, nodes, Parameters::default(), args.run.seed()) {
                // There is no ring or grid of one or two nodes. A line is the small run that users mean.
                Err(_) if nodes <= 2 => generate(Family::Line, nodes, Parameters::default(), 0)?,
                graph => graph.with_context(|| format!("--family {family} --nodes {nodes}"))?,
            }
        }
    };
    topology.require_connected().with_context(|| match &args.topology {
        Some(path) => format!("topology {}", path.display()),
        None => format!("--family {}", family(args)),
    })?;
    Ok(topology)
}

/// The identity of a local node: from the run's seed, so that runs can be repeated.
pub(crate) fn identity(seed: u64, index: usize) -> Identity {
    let mut input = seed.to_le_bytes().to_vec();
    input.extend((index as u64).to_le_bytes());
    Identity::from_seed(blake3::derive_key("rumormill v1 local identity", &input))
}

/// The rate of every edge relative to an average edge, in the topology's order. The file's rates stay as they are, unless
/// `--edge-rate` scales them.
pub(crate) fn edge_shares(args: &LocalArgs, graph: &Graph) -> Vec<f64> {
    let scale = if args.edge_rate.is_none() { graph.file_rate() } else { None };
    graph.shares.iter().map(|share| share * scale.unwrap_or(1.0)).collect()
}

/// Settings of a local node's protocol.
pub(crate) fn config(args: &LocalArgs, gradients: &[Gradient], index: usize) -> Config {
    let as_they_are = args.rates == RateScheme::File && args.edge_rate.is_none();
    let automatic = match as_they_are {
        true => EdgeRate::PerSecond(1.0),
        false => EdgeRate::PerRound(args.exchanges_per_round),
    };
    let mut seed = args.run.seed().to_le_bytes().to_vec();
    seed.extend((index as u64).to_le_bytes());
    let gradient = gradients[index];
    let clock = match (args.gradient_rate, gradient) {
        (Some(rate), _) => GradientClock::PerSecond(rate),
        (None, Gradient::Probe) if gradients.contains(&Gradient::Backprop) => {
            let probers =
                gradients.iter().filter(|gradient| **gradient == Gradient::Probe).count() as f64;
            GradientClock::Share((PROBERS_SHARE * cores() as f64 / probers).min(1.0))
        }
        _ => GradientClock::of(args.run.method.unwrap_or_default()),
    };
    let is_lockstep = args.is_lockstep();
    Config {
        is_lockstep,
        catch_up: CatchUp::History,
        clock_seed: blake3::derive_key("rumormill v1 local clock", &seed),
        gradient,
        workers: args.run.inputs.workers(gradients.len()),
        clock,
        edge_rate: args.edge_rate.map_or(automatic, EdgeRate::PerSecond),
        patience: Time::from_millis(if is_lockstep { 600_000 } else { 3_000 }),
        ..Config::default()
    }
}

fn asked(args: &LocalArgs) -> LocalGradient {
    let is_spsa = args.run.is_spsa();
    let given = args
        .gradient
        .filter(|given| !is_spsa || *given != LocalGradient::All(GradientChoice::Auto));
    given.unwrap_or(match args.algorithm {
        _ if is_spsa || args.run.inputs.table().is_some() => {
            LocalGradient::All(GradientChoice::Probe)
        }
        AlgorithmName::Justonebyte => LocalGradient::All(GradientChoice::Probe),
        _ if is_lean(args) || args.run.inputs.program.is_some() => {
            LocalGradient::All(GradientChoice::Auto)
        }
        _ => LocalGradient::Mixed,
    })
}

/// The training method that the flags name or imply. `None` if the settings of the run decide.
pub(crate) fn method(args: &LocalArgs) -> Result<Option<MethodKind>> {
    let probes =
        args.gradient == Some(LocalGradient::Mixed) || args.algorithm == AlgorithmName::Justonebyte;
    let needs_sparse = args.faulty.iter().any(|role| role.attack.fault().kind.needs_sparse());
    refuse_if(
        probes && args.run.method == Some(MethodKind::Sparse),
        "--method sparse needs backward passes at all nodes; leave --gradient and --algorithm out",
    )?;
    Ok(args
        .run
        .method
        .or(probes.then_some(MethodKind::Subspace))
        .or(needs_sparse.then_some(MethodKind::Sparse)))
}

/// The gradient method that all nodes must be capable of.
pub(crate) fn required(args: &LocalArgs) -> GradientChoice {
    match asked(args) {
        LocalGradient::Mixed if args.run.is_spsa() => GradientChoice::Backprop,
        LocalGradient::Mixed => GradientChoice::Auto,
        LocalGradient::All(choice) => choice,
    }
}

/// The gradient method of each node. Prints the decision once.
pub(crate) fn gradients(
    args: &LocalArgs,
    prepared: &Prepared,
    nodes: usize,
) -> Result<Vec<Gradient>> {
    if prepared.manifest.sparse.is_some() {
        return Ok(vec![Gradient::Backprop; nodes]);
    }
    let asked = asked(args);
    let (choice, sharing) = match asked {
        LocalGradient::Mixed => (GradientChoice::Auto, nodes.div_ceil(2)),
        LocalGradient::All(choice) => (choice, nodes),
    };
    let batch = prepared.manifest.batch as usize;
    let (gradient, why) = choice.decide(&**prepared.task.objective()?, batch, sharing)?;
    let mixed = asked == LocalGradient::Mixed && gradient == Gradient::Backprop;
    if let Some(why) = why.filter(|_| !mixed) {
        say!("{why}");
    }
    let gradient_of = |node: usize| if mixed && node % 2 == 1 { Gradient::Probe } else { gradient };
    Ok((0..nodes).map(gradient_of).collect())
}

/// The neighbors of a node, with the relative rates of the edges to them.
pub(crate) fn shares_of(
    topology: &Topology,
    shares: &[f64],
    index: usize,
) -> impl Iterator<Item = (usize, f64)> {
    topology.edges().iter().zip(shares).filter_map(move |(edge, &share)| match index {
        _ if edge.a == index => Some((edge.b, share)),
        _ if edge.b == index => Some((edge.a, share)),
        _ => None,
    })
}

/// Arguments that only the vector algorithms use.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct VectorArgs {
    /// Format of numbers in messages: f64 (exact) or f32
    #[arg(long, default_value = "f64")]
    pub precision: Precision,
    /// Average time between two gradients of a node, in milliseconds (default: what this machine can sustain)
    #[arg(long, value_name = "MS")]
    pub unit_ms: Option<f64>,
    /// Exchange rate, as a multiple of the lowest rate that the theory allows (dadao), or of one exchange per node and
    /// gradient (acid, gossip)
    #[arg(long, default_value_t = 1.0)]
    pub exchange_factor: f64,
    /// dadao: compute the exchange step for the lowest rate times this margin; a larger margin tolerates more lost or
    /// rarer exchanges
    #[arg(long, default_value_t = 1.5)]
    pub margin: f64,
    /// Add PENALTY/2 · |x|² to every node's objective (default: 0.001 for dadao on a model without strong convexity,
    /// otherwise 0)
    #[arg(long)]
    pub penalty: Option<f64>,
    /// dadao: smoothness of the objectives (default: computed; estimated for mlp)
    #[arg(long, value_name = "L")]
    pub smoothness: Option<f64>,
    /// Momentum factor (default: 0.99 for monna, 0.9 for acid and gossip)
    #[arg(long)]
    pub momentum: Option<f64>,
}

/// The threads in which all nodes of a graph run.
pub(crate) fn runtime(topology: &Topology) -> Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(crate::prepare::prepared::cores().min(topology.node_count()));
    builder.enable_all().build().context("cannot start the runtime")
}

/// The network of a node: it listens on this machine, and accepts only its neighbors.
pub(crate) fn network(
    args: &LocalArgs,
    topology: &Topology,
    ids: &[NodeId],
    index: usize,
) -> Result<NetworkConfig> {
    let listen = if args.quic { "/ip4/127.0.0.1/udp/0/quic-v1" } else { "/ip4/127.0.0.1/tcp/0" };
    let neighbors = topology.neighbors(index).into_iter();
    let allow = Some(neighbors.filter_map(|neighbor| peer_of(ids[neighbor])).collect());
    Ok(NetworkConfig { listen: vec![listen.parse()?], allow, ..NetworkConfig::loopback() })
}
