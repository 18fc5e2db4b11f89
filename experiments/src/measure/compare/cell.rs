//! One run of the comparison: a method with a learning rate, under one condition.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use clap::ValueEnum;
use rumormill::data::Dataset;
use rumormill::data::shard::Shards;
use rumormill::fault::FaultKind;
use rumormill::model::objective::{ModelSpec, TensorSpec};
use rumormill::run::manifest;
use rumormill::sparse::adamw::usual_rate;
use rumormill::subspace::learning_rate::StepChoice;
use rumormill_node::daemon::report::chart::{self, Color};
use rumormill_topology::family::Family;

use super::table::Finished;
use super::thin;
use crate::scenario::file::{
    Algorithm, FaultKeys, Gradients, Latency, LinkKeys, Scenario, Straggler, TaskKeys,
};
use crate::scenario::plan::{Plan, Workload};
use crate::scenario::trace::Sample;
use crate::scenario::{SeedRun, simulate_seed};

/// Links between all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LinkName {
    /// 20 ms one way, 10 Mbit/s up, 1 % of packets lost.
    Home,
    /// 0.2 ms one way, 1 Gbit/s up, no losses.
    Lan,
}

impl LinkName {
    fn link(self) -> LinkKeys {
        let (delay_ms, upload_mbit, packet_loss) = match self {
            LinkName::Home => (20.0, 10.0, 0.01),
            LinkName::Lan => (0.2, 1000.0, 0.0),
        };
        let latency_ms = Latency::Constant(delay_ms);
        LinkKeys { latency_ms, packet_loss, upload_mbit: Some(upload_mbit), ..LinkKeys::default() }
    }
}

/// A method of the comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Method {
    /// rumormill's sparse method.
    Sparse,
    /// rumormill's subspace method; all nodes run backward passes.
    Backprop,
    /// rumormill; every other node runs forward passes only.
    Mixed,
    /// rumormill's subspace method; all nodes run forward passes only.
    Probe,
    /// rumormill's SPSA with MoNNA. A probe costs as much as one of the other methods.
    Spsa,
    /// *Just One Byte*: forward passes only, and a barrier after each round.
    JustOneByte,
    /// DeComFL.
    Decomfl,
    /// SeedFlood.
    Seedflood,
    /// Synchronous data-parallel SGD.
    DataParallel,
    /// DiLoCo.
    Diloco,
    /// Synchronous data-parallel AdamW.
    DataParallelAdamw,
    /// DiLoCo with AdamW.
    DilocoAdamw,
    /// SparseLoCo.
    Sparseloco,
    /// AdamW on one machine.
    Alone,
    /// FedAvg.
    Fedavg,
    /// FedBuff.
    Fedbuff,
    /// FedFix.
    Fedfix,
    /// LT-ADMM.
    LtAdmm,
    /// A2CiD2.
    Acid,
    /// MoNNA.
    Monna,
    /// DADAO.
    Dadao,
}

impl Method {
    /// The name in the table, and the algorithm that the nodes run.
    fn entry(self) -> (&'static str, Algorithm) {
        match self {
            Method::Sparse => ("rumormill, sparse", Algorithm::Rumormill),
            Method::DataParallelAdamw => ("data-parallel AdamW", Algorithm::DataParallelAdamw),
            Method::DilocoAdamw => ("DiLoCo, AdamW", Algorithm::DilocoAdamw),
            Method::Sparseloco => ("SparseLoCo", Algorithm::Sparseloco),
            Method::Alone => ("one machine", Algorithm::DataParallelAdamw),
            Method::Backprop => ("rumormill", Algorithm::Rumormill),
            Method::Mixed => ("rumormill, mixed", Algorithm::Rumormill),
            Method::Probe => ("rumormill, probes", Algorithm::Rumormill),
            Method::Spsa => ("rumormill, SPSA", Algorithm::Rumormill),
            Method::JustOneByte => ("Just One Byte", Algorithm::Rumormill),
            Method::Decomfl => ("DeComFL", Algorithm::Decomfl),
            Method::Seedflood => ("SeedFlood", Algorithm::Seedflood),
            Method::DataParallel => ("data-parallel SGD", Algorithm::DataParallel),
            Method::Diloco => ("DiLoCo", Algorithm::Diloco),
            Method::Fedavg => ("FedAvg", Algorithm::Fedavg),
            Method::Fedbuff => ("FedBuff", Algorithm::Fedbuff),
            Method::Fedfix => ("FedFix", Algorithm::Fedfix),
            Method::LtAdmm => ("LT-ADMM", Algorithm::LtAdmm),
            Method::Acid => ("A2CiD2", Algorithm::Acid),
            Method::Monna => ("MoNNA", Algorithm::Monna),
            Method::Dadao => ("DADAO", Algorithm::Dadao),
        }
    }

    /// The name in the table.
    pub fn title(self) -> &'static str {
        self.entry().0
    }

    fn algorithm(self) -> Algorithm {
        self.entry().1
    }

    /// The color in the figure: rumormill, other methods that send projected gradients, and methods that send vectors.
    pub(crate) fn color(self) -> Color {
        use Method::{Backprop, Decomfl, JustOneByte, Mixed, Probe, Seedflood, Sparse, Spsa};
        match self {
            Sparse | Backprop | Mixed | Probe | Spsa => chart::BLUE,
            JustOneByte | Decomfl | Seedflood => chart::RED,
            _ => chart::GRAY,
        }
    }

    /// Number of learning rates to try. The curvature gives DADAO's.
    pub fn steps(self) -> u16 {
        match self.algorithm() {
            _ if self == Method::Sparse => 3,
            Algorithm::Rumormill | Algorithm::Dadao => 1,
            _ => 3,
        }
    }

    /// The middle one of the learning rates, for a model of `dim` parameters. The others are a third and three times as
    /// large. The values come from short runs on MNIST, a9a and SST-2.
    fn step(self, dim: usize, model: &ModelSpec) -> f64 {
        let usual = match model {
            ModelSpec::Language(_) => 0.03,
            _ if is_convex(model) => 1.0,
            _ => 0.1,
        };
        match self {
            // The largest stable step falls with the dimension.
            Method::Decomfl | Method::Seedflood => 150.0 / dim as f64,
            // Averages over many nodes or gradients allow longer steps.
            Method::Acid | Method::Monna => 3.0 * usual,
            Method::DataParallel => 1.5 * usual,
            _ => usual,
        }
    }

    /// Whether its optimizer is AdamW.
    pub fn has_adamw(self) -> bool {
        use Method::{Alone, DataParallelAdamw, DilocoAdamw, Sparse, Sparseloco};
        matches!(self, Sparse | DataParallelAdamw | DilocoAdamw | Sparseloco | Alone)
    }

    /// Whether the method can train the model. DADAO needs a convex loss.
    pub fn fits(self, model: &ModelSpec) -> bool {
        self != Method::Dadao || is_convex(model)
    }
}

fn is_convex(model: &ModelSpec) -> bool {
    matches!(model, ModelSpec::Mlp { .. } | ModelSpec::Logistic { .. })
        && !model.has_hidden_layers()
}

fn is_language(model: &ModelSpec) -> bool {
    matches!(model, ModelSpec::Language(_))
}

/// Members that measure each slot of a language model, as `rumormill local` has it for few trained parameters.
const LANGUAGE_REDUNDANCY: u16 = 4;

/// Audits per thousand assignments, as in runs of `rumormill share`.
const AUDITS: u16 = 50;

/// Number of samples per run: for tables, and for texts. A sample of a language model takes several seconds.
const TABLE_SAMPLES: f64 = 12.0;
const TEXT_SAMPLES: f64 = 3.0;

/// Rounds of the run that tells how long a round of rumormill takes.
const PILOT_ROUNDS: u64 = 48;

/// No other number of rounds is tried if a run's time is wrong by less than this part.
const INACCURACY: f64 = 0.05;

/// Numbers of rounds that are tried.
const TRIES: usize = 4;

/// Held-out rows of the pilot. Only its time counts.
const PILOT_TEST_ROWS: usize = 4;

/// A run.
#[derive(Clone, Debug, PartialEq)]
pub struct Cell {
    /// Name of the dataset.
    pub data: String,
    /// The model.
    pub model: ModelSpec,
    /// The links.
    pub links: LinkName,
    /// Percentage of Byzantine members.
    pub liars: u16,
    /// How many times slower one node is.
    pub straggler: u16,
    /// Number of nodes.
    pub nodes: u16,
    /// Model time, in seconds.
    pub seconds: u32,
    /// Rows per minibatch.
    pub batch: u32,
    /// The seed.
    pub seed: u64,
    /// The method.
    pub method: Method,
    /// Which of the method's learning rates it has.
    pub part: u16,
    /// The settings of a method with AdamW.
    pub fixed: Fixed,
}

/// What a cell of a method with AdamW fixes.
#[derive(Clone, Copy, Debug, Default, PartialEq, clap::Args)]
pub struct Fixed {
    /// Steps per node, instead of the same time. Only the methods with AdamW run then
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub steps: Option<u64>,
    /// Steps per round of the methods with AdamW [default: 15; the sparse method follows the links]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub local_steps: Option<u16>,
    /// Parameters per number that the sparse method and SparseLoCo send [default: 32; the sparse method follows the links]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=128))]
    pub group: Option<u8>,
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cell { data, links, liars, straggler, part, .. } = self;
        write!(f, "{data}, {links:?}, {liars} % Byzantine members, straggler {straggler}, ")?;
        write!(f, "{}, step {part}", self.method.title())
    }
}

impl Cell {
    /// Runs the cell on its data.
    ///
    /// # Errors
    /// If the settings do not fit together.
    pub fn run(&self, loaded: &Workload) -> Result<Finished> {
        let scenario = self.scenario();
        let (step, outcome) = match scenario.algorithm {
            _ if self.method.has_adamw() => {
                let mut plan = plan(loaded, self.with_adamw(scenario))?;
                let usual = match self.model {
                    ModelSpec::Language(_) => 2e-3,
                    _ => usual_rate(plan.base(self.seed).map_err(anyhow::Error::msg)?.layout()),
                };
                let rate = usual * 3f64.powi(i32::from(self.part) - 1);
                (plan.scenario.vector.step, plan.scenario.run.step) =
                    (rate, StepChoice::Size(rate));
                (Some(rate), simulate_seed(&plan, self.seed)?)
            }
            Algorithm::Rumormill => (None, self.timed(loaded, scenario)?),
            _ => {
                let mut plan = plan(loaded, scenario)?;
                let dim = plan.objective.tensors().iter().map(TensorSpec::len).sum();
                let step = self.method.step(dim, &self.model) * 3f64.powi(i32::from(self.part) - 1);
                plan.scenario.vector.step = step;
                plan.scenario.vector.rate = self.exchange_rate(&plan.scenario.link, dim);
                let outcome = simulate_seed(&plan, self.seed)?;
                ((self.method != Method::Dadao).then_some(step), outcome)
            }
        };
        let nodes = f64::from(self.nodes);
        let loss = outcome.samples.last().map(|last| last.loss_max);
        let points = outcome.samples.iter();
        let points =
            points.map(|point| [point.bytes as f64 / nodes, point.time_s, point.accuracy_min]);
        let points = points.filter(|point| point[2].is_finite()).collect();
        Ok(Finished { cell: self.clone(), step, wall_s: 0.0, points, loss })
    }

    /// The scenario of a method with AdamW.
    fn with_adamw(&self, mut scenario: Scenario) -> Scenario {
        let (Fixed { steps, local_steps, group }, seconds) = (self.fixed, f64::from(self.seconds));
        let step_s = 12.0 * scenario.compute.pass_ms / 1000.0;
        if let Some(steps) = steps {
            scenario.sample_s = Some(steps as f64 * step_s / 3.0);
            scenario.time_s = scenario.time_s.map(|_| 86_400.0);
        }
        let Scenario { run, vector, .. } = &mut scenario;
        (vector.steps, vector.decay) = (steps, 0.0);
        (vector.local_steps, vector.group) =
            (local_steps.unwrap_or(vector.local_steps), group.unwrap_or(vector.group));
        if self.method == Method::Sparse {
            (run.method, run.local_steps, run.group) =
                (manifest::MethodKind::Sparse, local_steps, group);
            (run.rounds, run.seconds) =
                steps.map_or(((seconds / step_s) as u64, Some(seconds)), |steps| (steps, None));
        }
        scenario.graph.family = Some(Family::Complete);
        if self.method == Method::Alone {
            (scenario.nodes, scenario.fault, scenario.straggler) =
                (Some(1), Vec::new(), Vec::new());
        }
        scenario
    }

    /// Runs rumormill for about the cell's time. The length of a run is set in rounds, so this tries several numbers of
    /// rounds and keeps the run with the closest time.
    fn timed(&self, loaded: &Workload, mut scenario: Scenario) -> Result<SeedRun> {
        let seconds = f64::from(self.seconds);
        scenario.run.rounds = match scenario.run.gradient {
            Gradients::Probe => self.paced(loaded, scenario.clone())?,
            // A part of the time is for exchanges.
            _ => (0.85 * seconds * 1000.0 / (12.0 * scenario.compute.pass_ms)) as u64,
        };
        let mut nearest: Option<(f64, SeedRun)> = None;
        for _ in 0..TRIES {
            let outcome = simulate_seed(&plan(loaded, scenario.clone())?, self.seed)?;
            let part = outcome.samples.last().map_or(1.0, |last| last.time_s) / seconds;
            let (distance, is_good) = ((part - 1.0).abs(), outcome.verdict.is_good());
            if nearest.as_ref().is_none_or(|(least, _)| distance < *least) {
                nearest = Some((distance, outcome));
            }
            if distance < INACCURACY || !is_good {
                break;
            }
            scenario.run.rounds = ((scenario.run.rounds as f64 / part) as u64).max(8);
        }
        Ok(nearest.expect("there is at least one try").1)
    }

    /// Number of rounds of probes that fit into the cell's time.
    fn paced(&self, loaded: &Workload, mut pilot: Scenario) -> Result<u64> {
        (pilot.run.step, pilot.run.rounds) = (StepChoice::Size(0.01), PILOT_ROUNDS);
        pilot.sample_s = Some(0.2);
        let mut dataset = Dataset::clone(&loaded.dataset);
        thin(&mut dataset.test, PILOT_TEST_ROWS);
        let few = Workload { dataset: Arc::new(dataset), model: Arc::clone(&loaded.model) };
        let pilot = simulate_seed(&plan(&few, pilot)?, self.seed)?;
        Ok(rounds_within(f64::from(self.seconds), &pilot))
    }

    fn scenario(&self) -> Scenario {
        let mut scenario = Scenario { nodes: Some(self.nodes.into()), ..Scenario::default() };
        let seconds = f64::from(self.seconds);
        scenario.algorithm = self.method.algorithm();
        scenario.link = self.links.link();
        scenario.sample_s =
            Some(seconds / if is_language(&self.model) { TEXT_SAMPLES } else { TABLE_SAMPLES });
        scenario.task = TaskKeys {
            model: self.model.clone(),
            shards: Shards::Public,
            batch: self.batch,
            ..TaskKeys::default()
        };
        if self.straggler > 1 {
            // The first node is the server of some methods.
            scenario.straggler.push(Straggler { node: 1, factor: self.straggler.into() });
        }
        let liars = usize::from(self.nodes * self.liars / 100);
        if liars > 0 {
            let (nodes, kind) = (Vec::new(), FaultKind::ScaledSignFlip);
            scenario.fault.push(FaultKeys { nodes, count: Some(liars), kind, factor: None });
        }
        let run = &mut scenario.run;
        run.step = StepChoice::Auto;
        run.audit_permille = AUDITS;
        run.gradient = match self.method {
            Method::Probe | Method::Spsa | Method::JustOneByte => Gradients::Probe,
            Method::Mixed => Gradients::Mixed,
            _ => Gradients::Backprop,
        };
        if is_language(&self.model) && self.method != Method::JustOneByte {
            run.redundancy = Some(LANGUAGE_REDUNDANCY.min(self.nodes));
        }
        if self.method == Method::JustOneByte {
            (run.staleness, run.audit_permille) = (Some(1), 0);
        }
        if self.method == Method::Spsa {
            run.method = manifest::MethodKind::Spsa;
            run.audit_permille = 0;
        }
        if scenario.algorithm != Algorithm::Rumormill {
            scenario.time_s = Some(seconds);
        }
        let vector = &mut scenario.vector;
        vector.unit_ms = 12.0 * scenario.compute.pass_ms;
        vector.batch = self.batch as usize;
        // Nodes do not know how many of the others lie. MoNNA tolerates as many as rumormill does.
        vector.faulty = Some(usize::from(self.nodes - 1) / 3);
        match self.method {
            // Its loss must be strongly convex, and its gradients must fit its momentum to the end.
            Method::Dadao => vector.mu = 1e-3,
            _ => vector.decay = 0.3,
        }
        scenario.graph.family = (self.method != Method::Monna).then_some(Family::Ring);
        scenario
    }

    /// Exchanges of a node per gradient for A2CiD2: one, or half of what the links to two neighbors can carry.
    fn exchange_rate(&self, link: &LinkKeys, dim: usize) -> Option<f64> {
        let model = link.model();
        let vector = 4.0 * dim as f64 / model.connection_rate().min(model.upload);
        let exchange_s = 2.0 * vector + 2.0 * model.round_trip().as_secs_f64();
        let gradient_s = 12.0 * Scenario::default().compute.pass_ms / 1000.0;
        (self.method == Method::Acid).then_some((gradient_s / exchange_s).min(1.0))
    }
}

fn plan(loaded: &Workload, scenario: Scenario) -> Result<Plan> {
    Ok(Plan::on(loaded, scenario, Path::new("compare"))?)
}

/// Number of rounds that fit into a time, by the pace of the second half of a pilot run.
fn rounds_within(seconds: f64, pilot: &SeedRun) -> u64 {
    let half = Some(PILOT_ROUNDS / 2);
    let (Some(last), Some(middle)) =
        (pilot.samples.last(), pilot.samples.iter().find(|sample| sample.rounds >= half))
    else {
        return PILOT_ROUNDS;
    };
    let rounds = |sample: &Sample| sample.rounds.unwrap_or(0) as f64;
    let pace = (rounds(last) - rounds(middle)) / (last.time_s - middle.time_s);
    let more = if pace.is_finite() { pace * (seconds - last.time_s) } else { 0.0 };
    (rounds(last) + more).max(8.0) as u64
}
