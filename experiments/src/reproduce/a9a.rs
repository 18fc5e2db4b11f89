//! Compares DADAO with its baselines on a9a.
//!
//! The task is logistic regression without bias and with penalty 0.01. The rows are dealt evenly to a ring of 16 nodes.
//! Each node's gradient is exact over its rows, and all nodes start from zero.
//!
//! The measure is the sub-optimality of the *global* objective, at the mean of the nodes and at the worst node. Each
//! node counts as of its last event. A number of a vector counts 8 bytes; `f32` would halve that. An exchange is one
//! vector (or one byte) each way.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use rumormill::baselines::acid;
use rumormill::baselines::dadao::{Constants, Rates};
use rumormill::baselines::model::Curvature;
use rumormill::baselines::onebyte::TrackedLb8;
use rumormill::data::shard::Shards;
use rumormill::data::source::{Content, DataFormat};
use rumormill::model::objective::{ModelSpec, TableModel};
use rumormill_topology::family::Family;

use super::Claims;
use crate::theory::baseline;
use crate::theory::event::Clocks;
use crate::theory::graph::Graph;
use crate::theory::learning_curve::{CurvePoint, LearningCurve, Looks, follow};
use crate::theory::network::{Agents, Gossiper, OneByte, dense};
use crate::theory::problem::{Problem, Sharded};

const NODES: usize = 16;
/// The penalty μ.
const MU: f64 = 0.01;
/// The minimum of the global objective over all 32,561 rows.
const OPTIMUM: f64 = 0.372_723_746_863_93;
/// Sub-optimality at which runs are compared.
const GOAL: f64 = 1e-6;
/// Units of time after which a run has failed: 5000 gradients per node.
const TIME_MAX: f64 = 5000.0;
/// Bytes per number of a vector.
const NUMBER: u64 = 8;

/// The learning curve of one algorithm.
struct Contender {
    name: &'static str,
    /// Bytes of one exchange, both ways.
    exchange: u64,
    curve: LearningCurve,
}

impl Contender {
    fn bytes(&self, point: &CurvePoint) -> u64 {
        self.exchange * point.edges
    }

    fn describe(&self) -> String {
        let end = self.curve.last();
        match self.curve.reached(GOAL, |point| point.worst) {
            Some(point) => format!(
                "{} gradients, {} exchanges, {:.2} MB, time {:.0}",
                point.gradients,
                point.edges,
                self.bytes(point) as f64 / 1e6,
                point.time
            ),
            None => format!(
                "not reached: {:.1e} at the worst node, {:.1e} at the mean after {} gradients and \
                 {:.1} MB",
                end.worst,
                end.mean,
                end.gradients,
                self.bytes(end) as f64 / 1e6
            ),
        }
    }
}

/// Checks all claims, with the rows dealt by `seed`.
///
/// # Errors
/// If the file cannot be read or its rows are not those of a9a.
pub fn reproduce(data: &Path, seed: u64) -> Result<Claims> {
    let name = data.to_str().context("the file's name is not UTF-8")?;
    // All rows are training rows here, so any test set will do.
    let dataset =
        crate::support::data::load(name, Some(data), Some(DataFormat::Libsvm), Content::Classes)?;
    let rows = dataset.train.rows();
    ensure!(dataset.classes == 2, "{name} has {} classes, not 2", dataset.classes);
    let shards = Shards::Iid.split(&dataset.train.labels, NODES, seed)?;
    let model = TableModel::new(&ModelSpec::Logistic { l2: MU, bias: false }, dataset.into())?;
    let problem = Sharded::new(&model, shards);
    let curvature = problem.curvature().context("the logistic loss is convex")?;
    let mut report = Claims::default();
    report.notes.push(format!(
        "{rows} rows, dimension {}, kappa {:.1}; figures to sub-optimality {GOAL:e} at the worst \
         node, looked at every 5 units of time or 1 %; event stream and deal {seed}",
        problem.dim(),
        curvature.smoothness / curvature.mu,
    ));

    let all: Vec<u32> = (0..rows as u32).collect();
    let mut scratch = vec![0.0; problem.dim()];
    let optimum = baseline::minimizer(&problem, curvature, 1e-13, 5000);
    let least = problem.loss(&optimum, &all, &mut scratch);
    report.claim(
        "minimum of the global objective, all rows",
        format!("{least:.14}"),
        format!("{OPTIMUM:.14}"),
        (least - OPTIMUM).abs() < 1e-12,
    );
    let entries = entries(&problem, curvature, &optimum, seed, &mut |x| {
        problem.loss(x, &all, &mut scratch) - least
    })?;
    claims(&entries, &mut report);
    let mut csv = vec![
        "algorithm,time,gradients,exchanges,bytes,suboptimality_mean,suboptimality_worst".into(),
    ];
    for entry in &entries {
        csv.extend(entry.curve.points.iter().map(|point| {
            let CurvePoint { time, gradients, edges, mean, worst } = point;
            let bytes = entry.bytes(point);
            format!("{},{time},{gradients},{edges},{bytes},{mean:e},{worst:e}", entry.name)
        }));
    }
    report.files.push(("courses.csv", csv));
    Ok(report)
}

fn entries(
    problem: &Sharded<'_>,
    Curvature { mu, smoothness }: Curvature,
    optimum: &[f64],
    seed: u64,
    loss: &mut dyn FnMut(&[f64]) -> f64,
) -> Result<Vec<Contender>> {
    let plan = Looks { goal: GOAL, time_max: TIME_MAX, every: 5.0, share: 0.01 };
    let start = vec![vec![0.0; problem.dim()]; NODES];
    let vectors = 2 * NUMBER * problem.dim() as u64;
    // On a ring uniform rates are optimal.
    let ring = Graph::uniform(Family::Ring, NODES);
    let least = ring.chi().rate_min();
    let rated = ring.scaled(least);
    let constants = |margin| Constants::new(mu, smoothness, Rates { chi: rated.chi(), margin });
    let mut entries = Vec::new();
    let mut add = |name, exchange, curve| {
        let entry = Contender { name, exchange, curve };
        eprintln!("{name}: {}", entry.describe());
        entries.push(entry);
    };

    for (name, margin, rate) in
        [("DADAO", 1.0, 1.0), ("DADAO, margin 2 at half the rate", 2.0, 0.5)]
    {
        let graph = rated.clone().scaled(rate);
        let constants = constants(margin)?;
        let mut network = Agents::new(problem, &graph, dense(&constants, &start), optimum);
        let mut clocks = Clocks::new(seed, &graph, 1.0);
        add(name, vectors, follow(&mut network, NODES, &mut clocks, &plan, loss));
    }

    let constant = |_| 1.0 / smoothness;
    let falling = |t: f64| falling_step(mu, smoothness, t);
    let accelerated = acid::Constants::new(rated.chi())?;
    type Step<'a> = &'a dyn Fn(f64) -> f64;
    let gossips: [(&'static str, acid::Constants, Step<'_>); 4] = [
        ("A2CiD2, step 1/L", accelerated, &constant),
        ("A2CiD2, falling step", accelerated, &falling),
        ("plain gossip, step 1/L", acid::Constants::PLAIN, &constant),
        ("plain gossip, falling step", acid::Constants::PLAIN, &falling),
    ];
    for (name, constants, step) in gossips {
        let nodes = start.iter().map(|x| Gossiper(acid::Node::new(constants, x.clone()), step));
        let mut network = Agents::new(problem, &rated, nodes.collect(), optimum);
        let mut clocks = Clocks::new(seed, &rated, 1.0);
        add(name, vectors, follow(&mut network, NODES, &mut clocks, &plan, loss));
    }
    let rounds: [(&'static str, Step<'_>); 2] =
        [("synchronous D-SGD, step 1/L", &constant), ("synchronous D-SGD, falling step", &falling)];
    for (name, step) in rounds {
        let curve = baseline::synchronous(problem, &rated.edges, step, &start, &plan, loss);
        add(name, vectors, curve);
    }

    let faster = problem.dim() as f64;
    let fast = rated.clone().scaled(faster);
    let (constants, codec) = (constants(1.0)?, TrackedLb8::new(0));
    let nodes = OneByte::all(seed, &constants, &start, &codec);
    let mut network = Agents::new(problem, &rated, nodes, optimum);
    let mut clocks = Clocks::new(seed, &fast, faster);
    add(ONE_BYTE, 2, follow(&mut network, NODES, &mut clocks, &plan, loss));
    Ok(entries)
}

const ONE_BYTE: &str = "one-byte DADAO";

/// The learning rate: `1/L` at first, then `2/(μ t)`. A fixed step would leave an error proportional to the step. With the
/// falling step, strongly convex SGD approaches the optimum.
fn falling_step(mu: f64, smoothness: f64, time: f64) -> f64 {
    1.0 / smoothness.max(mu * time / 2.0)
}

fn claims(entries: &[Contender], report: &mut Claims) {
    let reached = |entry: &Contender| entry.curve.reached(GOAL, |point| point.worst).copied();
    let bytes = |entry: &Contender| reached(entry).map(|point| entry.bytes(&point));
    let dadao = &entries[0];
    for entry in entries {
        let mean = entry.curve.reached(GOAL, |point| point.mean);
        report.notes.push(format!(
            "{}: {}; at the mean {}",
            entry.name,
            entry.describe(),
            mean.map_or("not reached".into(), |p| format!("{} gradients", p.gradients)),
        ));
    }
    report.claim(
        format!("DADAO: reaches {GOAL:e} at the worst node"),
        dadao.describe(),
        "linear convergence (theorem)",
        reached(dadao).is_some(),
    );
    let margin = &entries[1];
    let (full, half) = (bytes(dadao), bytes(margin));
    report.explained(
        "DADAO, margin 2 at half the rate: at most 60 % of the bytes, 115 % of the gradients",
        margin.describe(),
        "56 % and 110 % (least squares, cycle of 16)",
        matches!((full, half), (Some(full), Some(half)) if half as f64 <= 0.6 * full as f64)
            && matches!((reached(dadao), reached(margin)), (Some(full), Some(half))
                if half.gradients as f64 <= 1.15 * full.gradients as f64),
        "the slower mixing costs more gradients here than on least squares",
    );
    for entry in entries[2..].iter().filter(|entry| entry.name != ONE_BYTE) {
        report.explained(
            format!(
                "{}: needs more bytes than DADAO at margin 2, or does not get there",
                entry.name
            ),
            entry.describe(),
            "sub-linear, or a floor (theory)",
            bytes(entry).is_none_or(|bytes| half.is_some_and(|half| bytes > half)),
            "evenly dealt rows are nearly alike, so the floor is low",
        );
    }
    if let Some(entry) = entries.iter().find(|entry| entry.name == ONE_BYTE) {
        let (time, dense) = (reached(entry).map(|p| p.time), reached(dadao).map(|p| p.time));
        report.explained(
            "one-byte DADAO: DADAO's time within 5 %, so an eighth of its bytes",
            entry.describe(),
            dadao.describe(),
            matches!((time, dense), (Some(time), Some(dense)) if (time / dense - 1.0).abs() <= 0.05),
            "time differs by the noise of one stream of directions or more",
        );
    }
}
