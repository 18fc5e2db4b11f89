//! Simulates a large network of the combined protocol in one thread, and measures what it costs.
//!
//! Nodes sit on a random regular graph. They train a logistic regression with 123 features on synthetic rows that all
//! nodes hold. Signatures are simulated, and nodes share results ([`rumormill::protocol::Cache`]). Models, frames,
//! ledgers, rounds and certificates are those of the daemon.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result};
use ndarray::Array2;
use rumormill::base::sample::KeyedRng;
use rumormill::data::{Dataset, Raw, Scaling, Values};
use rumormill::model::direction::different_slots;
use rumormill::model::objective::{ModelSpec, Objective, Scratch, Split, TableModel};
use rumormill::model::params::State;
use rumormill::protocol::{Config, EdgeRate, Stats};
use rumormill::run::manifest::{Manifest, Subspace};
use rumormill::subspace::projected_gradient::Gradient;
use rumormill_node::study::simulated::{Blueprint, Course, Member, Network};
use rumormill_simulator::link::LinkModel;
use rumormill_simulator::network::founders;
use rumormill_simulator::trainer::{Auditors, LearningTask};
use rumormill_topology::family::{Family, Parameters, generate};

/// Features of the model, not counting the bias.
const FEATURES: usize = 123;

/// Rows that all nodes hold.
const ROWS: usize = 4096;

/// Arguments of `bench-sim`.
#[derive(clap::Args, Clone, Debug)]
pub struct Scale {
    /// Number of nodes.
    #[arg(long, default_value_t = 1000)]
    nodes: usize,
    /// Number of rounds, rounded up to whole heights.
    #[arg(long, default_value_t = 100)]
    rounds: u64,
    /// Neighbors per node.
    #[arg(long, default_value_t = 6)]
    degree: usize,
    /// Number of nodes that measure each slot.
    #[arg(long, default_value_t = 8)]
    redundancy: u16,
    /// Number of rounds that are certified together.
    #[arg(long, default_value_t = 20)]
    rounds_per_height: u32,
    /// Number of faulty members to tolerate [default: the most that R ≥ 3f + 1 allows].
    #[arg(long)]
    tolerate: Option<u16>,
    /// Share of frames that are lost.
    #[arg(long, default_value_t = 0.0)]
    loss: f64,
    /// Number of rounds that a node may run ahead of the rounds that it has closed.
    #[arg(long, default_value_t = 16)]
    staleness: u32,
    /// Exchanges per second on an edge, counting those of both ends. A gradient takes 60 ms.
    #[arg(long, default_value_t = 2.0)]
    edge_rate: f64,
    /// Encode and decode every frame. By default frames are passed on as values, and only their bytes are counted.
    #[arg(long)]
    bytes: bool,
    /// Seed of the graph, the data and the clocks.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

impl Scale {
    /// Runs the simulation and prints its results. Returns whether all nodes ended with the same model.
    ///
    /// # Errors
    /// If there is no such graph, or a value of the manifest is out of range.
    pub fn run(&self) -> Result<bool> {
        let parameters = Parameters { degree: Some(self.degree), ..Parameters::default() };
        let graph = generate(Family::RandomRegular, self.nodes, parameters, self.seed)?;
        let subject = synthetic(self.seed)?;
        let manifest = Manifest {
            seed: self.seed,
            model: "logistic".into(),
            data: "synthetic".into(),
            rounds: self.rounds,
            rounds_per_height: self.rounds_per_height,
            faulty: self.tolerate,
            founders: founders(0..self.nodes),
            batch: 16,
            subspace: Subspace {
                slots_per_round: different_slots(subject.base.layout().dim()),
                redundancy: self.redundancy,
                staleness: self.staleness,
                scale_exponent: -2,
                ..Subspace::default()
            },
            ..Manifest::template()
        };
        manifest.check().context("such a network has no valid manifest")?;
        let member = |node| {
            let mut rng = KeyedRng::from_seed("rumormill v1 bench-sim clocks", self.seed, node);
            let config = Config {
                clock_seed: std::array::from_fn(|_| rng.next_u32() as u8),
                edge_rate: EdgeRate::PerSecond(self.edge_rate),
                gradient: Gradient::Backprop,
                ..Config::default()
            };
            Member { config, rows: None, lie: None }
        };
        let blueprint = Blueprint {
            manifest,
            task: subject,
            topology: graph,
            link: LinkModel { loss: self.loss, ..LinkModel::default() },
            members: (0..self.nodes as u64).map(member).collect(),
            auditors: Auditors::Honest,
        };
        let mut network = blueprint.network();
        network.keeps_logs = false;
        network.passes_frames = !self.bytes;
        let started = Instant::now();
        network.start_all();
        let all: Vec<usize> = (0..self.nodes).collect();
        let is_identical = Course::new(&all).finish(&mut network).is_ok();
        let wall_s = started.elapsed().as_secs_f64();
        self.report(&network, is_identical, wall_s);
        Ok(is_identical)
    }

    fn report(&self, network: &Network, is_identical: bool, wall_s: f64) {
        let stats = || (0..self.nodes).map(|node| network.protocol(node).stats());
        let total = |count: fn(Stats) -> u64| stats().map(count).sum::<u64>();
        println!("nodes            {}", self.nodes);
        println!("rounds           {}", network.protocol(0).training().round().0);
        println!("gradients        {}", total(|stats| stats.backward));
        println!("model time       {:.2} s", network.now.as_secs_f64());
        println!("wall, CPU  {wall_s:.1} s, {:.1} s", cpu_s().unwrap_or(f64::NAN));
        println!("peak memory      {:.0} MB", peak_mb().unwrap_or(f64::NAN));
        println!("exchanges        {}", total(|stats| stats.exchanges));
        println!("accepted         {}", total(|stats| stats.accepted));
        println!("duplicates       {}", total(|stats| stats.duplicates));
        println!("ballots          {}", total(|stats| stats.ballots));
        println!("impatient        {}", total(|stats| stats.impatient));
        println!(
            "bytes a record   {:.2}",
            total(|s| s.bytes_sent) as f64 / total(|s| s.accepted) as f64
        );
        let LearningTask { objective, base, .. } = network.trainer.subject();
        let loss = |state| objective.quality(state, Split::Test, &mut Scratch::default()).loss;
        let (first, last) = (loss(base), loss(network.trainer.state(0)));
        println!("loss             {first:.4} at first, {last:.4} at last");
        let verdict = if is_identical { "yes" } else { "no" };
        println!("identical        {verdict}");
    }
}

/// CPU time of this process so far, in seconds; `None` if the system does not report it.
fn cpu_s() -> Option<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = fields.get(11)?.parse::<f64>().ok()? + fields.get(12)?.parse::<f64>().ok()?;
    Some(ticks / 100.0)
}

/// The highest resident memory of this process so far, in megabytes.
fn peak_mb() -> Option<f64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find(|line| line.starts_with("VmHWM:"))?;
    Some(line.split_whitespace().nth(1)?.parse::<f64>().ok()? / 1024.0)
}

/// Logistic regression on synthetic rows.
fn synthetic(seed: u64) -> Result<LearningTask> {
    let mut rng = KeyedRng::from_seed("rumormill v1 synthetic rows", seed, 0);
    let truth: Vec<f32> = (0..=FEATURES).map(|_| rng.symmetric(1.0)).collect();
    let mut table = |rows: usize| {
        let values = Array2::from_shape_fn((rows, FEATURES), |_| rng.symmetric(1.0));
        let label = |row: ndarray::ArrayView1<'_, f32>| {
            let margin: f32 = row.iter().zip(&truth).map(|(x, w)| x * w).sum();
            u8::from(margin + truth[FEATURES] > 0.0).to_string()
        };
        let labels = values.rows().into_iter().map(label).collect();
        Raw::new(Values::Numbers(values.mapv(f64::from)), labels, Scaling::PerColumn)
    };
    let (train, test) = (table(ROWS), table(ROWS));
    let dataset = Arc::new(Dataset::assemble("synthetic", train, Some(test))?);
    let model = TableModel::new(&ModelSpec::Logistic { l2: 0.0, bias: true }, dataset);
    let objective: Arc<dyn Objective> = Arc::new(model.expect("the rows have two classes"));
    let base = State::from_base(objective.tensors(), objective.base(seed))?;
    Ok(LearningTask { objective, flipped: None, population: ROWS, base })
}
