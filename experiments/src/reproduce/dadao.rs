//! Compares DADAO with its reference program.
//!
//! It counts events until `mean_i |x_i − x*|²` is 1e-3, 1e-6 and 1e-9, on graphs of 16 nodes. Each graph has its lowest
//! total edge rate R = √(2χ₁χ₂).
//!
//! The reference counts are single runs with their own starting points and event streams. Our counts are means over
//! several streams per instance, and must be within 5 % of the reference.

use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use rumormill::baselines::dadao::{Constants, Node, Rates};
use rumormill::baselines::model::Curvature;
use rumormill::baselines::onebyte::{Exact, ScalarCodec, TrackedLb8};
use rumormill_topology::family::Family;

use super::{Claims, spread_percent};
use crate::support::statistics::mean;
use crate::theory::event::{self, Clocked, Clocks, Descent, Effort, Finish};
use crate::theory::graph::Graph;
use crate::theory::network::{Agents, OneByte, dense};
use crate::theory::problem::{LeastSquares, Problem};

/// Errors at which events are counted.
const GOALS: [f64; 3] = [1e-3, 1e-6, 1e-9];
/// Units of time after which a run has failed; the slowest reference run takes 290.
const TIME_MAX: f64 = 2500.0;
/// Relative tolerance of our means, compared with the reference.
const TOLERANCE: f64 = 0.05;

/// Gradients and communications that the reference program needed.
struct Reference {
    family: Family,
    /// Instance 0 at 1e-3, 1e-6, 1e-9.
    first: [(f64, f64); 3],
    /// Instances 1 and 2 at 1e-9.
    others: [(f64, f64); 2],
}

/// Least squares with n = 16, dimension 2, 100 rows per node and uniform edge rates.
const REFERENCE: [Reference; 5] = [
    Reference {
        family: Family::Complete,
        first: [(2451.0, 1517.0), (3638.0, 2253.0), (4751.0, 3016.0)],
        others: [(4187.0, 2723.0), (4481.0, 2813.0)],
    },
    Reference {
        family: Family::Star,
        first: [(2391.0, 2096.0), (3580.0, 3153.0), (4698.0, 4273.0)],
        others: [(4173.0, 3932.0), (4508.0, 4090.0)],
    },
    Reference {
        family: Family::Grid,
        first: [(2242.0, 3466.0), (3391.0, 5365.0), (4497.0, 7275.0)],
        others: [(4053.0, 6651.0), (4274.0, 6735.0)],
    },
    Reference {
        family: Family::Ring,
        first: [(2259.0, 5407.0), (3426.0, 8363.0), (4541.0, 11157.0)],
        others: [(4009.0, 9855.0), (4298.0, 10219.0)],
    },
    Reference {
        family: Family::Line,
        first: [(2267.0, 10644.0), (3438.0, 15918.0), (4543.0, 21434.0)],
        others: [(3889.0, 18480.0), (4205.0, 19289.0)],
    },
];

struct Instance {
    problem: LeastSquares,
    curvature: Curvature,
    start: Vec<Vec<f64>>,
    optimum: Vec<f64>,
}

#[derive(Deserialize)]
struct InstanceFile {
    instances: Vec<InstanceEntry>,
}

#[derive(Deserialize)]
#[allow(non_snake_case, reason = "the file's names")]
struct InstanceEntry {
    mu: f64,
    L: f64,
    A: Vec<Vec<Vec<f64>>>,
    b: Vec<Vec<f64>>,
    x0: Vec<Vec<f64>>,
}

/// Three instances of 16 nodes, read from a file or drawn at random.
fn instances(path: Option<&Path>, notes: &mut Vec<String>) -> Result<Vec<Instance>> {
    let Some(path) = path else {
        notes.push(
            "no instances given: drawn from the same family with seeds 0-2, so counts differ from \
             the reference's with the condition numbers"
                .into(),
        );
        return (0..3)
            .map(|seed| {
                let (problem, start) = LeastSquares::generate(seed, 16, 2, 100);
                let curvature = problem.curvature();
                instance(problem, curvature, start)
            })
            .collect();
    };
    let shown = path.display();
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {shown}"))?;
    let file: InstanceFile =
        serde_json::from_str(&text).with_context(|| format!("{shown} is no instance file"))?;
    ensure!(file.instances.len() >= 3, "{shown} has fewer than 3 instances");
    // The report shows the file's name without its path, which is private.
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    notes.push(format!("instances of {name}"));
    let entries = file.instances.into_iter().take(3);
    entries
        .map(|entry| {
            let InstanceEntry { mu, L, A, b, x0 } = entry;
            let shapes = A.len() == 16
                && b.len() == 16
                && x0.len() == 16
                && A.iter().zip(&b).all(|(a, b)| !a.is_empty() && a.len() == b.len())
                && A.iter().flatten().chain(&x0).all(|row| row.len() == x0[0].len());
            ensure!(shapes, "{shown}: A, b and x0 are not of 16 nodes of one dimension");
            instance(LeastSquares::new(&A, &b), Curvature { mu, smoothness: L }, x0)
        })
        .collect()
}

fn instance(problem: LeastSquares, curvature: Curvature, start: Vec<Vec<f64>>) -> Result<Instance> {
    let optimum = problem.minimizer().context("an instance has no unique minimizer")?;
    Ok(Instance { problem, curvature, start, optimum })
}

/// An instance on a graph, ready to run.
struct Setup<'a> {
    instance: &'a Instance,
    /// The graph with its running rates.
    graph: Graph,
    constants: Constants,
}

impl<'a> Setup<'a> {
    /// The paper's settings: the edges run at the lowest rate. `graph` has the probabilities of the edges.
    fn new(instance: &'a Instance, graph: &Graph) -> Result<Setup<'a>> {
        Setup::rated(instance, graph, 1.0, 1.0)
    }

    /// `β~` is computed for the *lowest* rate times `margin`. The edges run at the lowest rate times `rate`.
    fn rated(instance: &'a Instance, graph: &Graph, margin: f64, rate: f64) -> Result<Setup<'a>> {
        let (chi, Curvature { mu, smoothness }) = (graph.chi(), instance.curvature);
        let least = chi.rate_min();
        let constants = Constants::new(mu, smoothness, Rates { chi: chi.scaled(least), margin })?;
        Ok(Setup { instance, graph: graph.clone().scaled(least * rate), constants })
    }

    fn dense_network(&self) -> Agents<'_, LeastSquares, Node> {
        let Instance { problem, start, optimum, .. } = self.instance;
        Agents::new(problem, &self.graph, dense(&self.constants, start), optimum)
    }

    fn dense(&self, stream: u64, goals: &[f64]) -> Descent {
        let mut clocks = Clocks::new(stream, &self.graph, 1.0);
        event::run(&mut self.dense_network(), &mut clocks, goals, TIME_MAX)
    }

    /// Runs one-byte DADAO: all clocks are `d` times faster, and nodes send symbols instead of vectors.
    fn one_byte<C: ScalarCodec + Clone>(&self, stream: u64, goals: &[f64], codec: &C) -> Descent {
        let Instance { problem, start, optimum, .. } = self.instance;
        let faster = problem.dim() as f64;
        let nodes = OneByte::all(stream, &self.constants, start, codec);
        let mut network = Agents::new(problem, &self.graph, nodes, optimum);
        let fast = self.graph.clone().scaled(faster);
        event::run(&mut network, &mut Clocks::new(stream, &fast, faster), goals, TIME_MAX)
    }
}

/// The mean of a value at goal `k` over all runs; `None` if a run missed the goal.
fn mean_at(outcomes: &[Descent], k: usize, value: fn(Effort) -> f64) -> Option<f64> {
    let values = outcomes.iter().map(|outcome| outcome.marks[k].map(value));
    values.collect::<Option<Vec<f64>>>().map(mean)
}

/// The mean gradients and communications at goal `k`.
fn mean_counts(outcomes: &[Descent], k: usize) -> Option<(f64, f64)> {
    let gradients = mean_at(outcomes, k, |mark| mark.gradients as f64);
    gradients.zip(mean_at(outcomes, k, |mark| mark.edges as f64))
}

fn pair(value: Option<(f64, f64)>) -> String {
    value.map_or("not reached".into(), |(gradients, edges)| format!("{gradients:.0}/{edges:.0}"))
}

fn within(ours: f64, reference: f64) -> bool {
    (ours / reference - 1.0).abs() <= TOLERANCE
}

/// Checks all claims.
///
/// # Errors
/// If the instances cannot be read.
pub fn reproduce(path: Option<&Path>, streams: u64) -> Result<Claims> {
    let mut report = Claims::default();
    let instances = instances(path, &mut report.notes)?;
    report.notes.push(format!(
        "figures are gradients/communications, means over {} event streams of each instance; the \
         reference is one stream with another starting point",
        streams
    ));
    let mut csv = vec!["graph,instance,stream,goal,gradients,communications,time".to_string()];
    for reference in &REFERENCE {
        counts(reference, &instances, streams, &mut report, &mut csv)?;
    }
    report.files.push(("counts.csv", csv));
    barbell(&instances, streams, &mut report)?;
    let ring = Graph::uniform(Family::Ring, 16);
    margin(&instances[0], &ring, streams, &mut report)?;
    accuracy(&instances, &ring, &mut report)?;
    let setup = Setup::new(&instances[0], &ring)?;
    one_byte(&setup, streams, &mut report);
    speed(&setup, &mut report);
    Ok(report)
}

fn counts(
    reference: &Reference,
    instances: &[Instance],
    streams: u64,
    report: &mut Claims,
    csv: &mut Vec<String>,
) -> Result<()> {
    let graph = Graph::uniform(reference.family, 16);
    let name = reference.family;
    let mut all = Vec::new();
    for (index, instance) in instances.iter().enumerate() {
        let setup = Setup::new(instance, &graph)?;
        let outcomes: Vec<_> = (0..streams).map(|stream| setup.dense(stream, &GOALS)).collect();
        for (stream, outcome) in outcomes.iter().enumerate() {
            for (goal, mark) in GOALS.iter().zip(&outcome.marks) {
                if let Some(Effort { gradients, edges, time }) = mark {
                    csv.push(format!(
                        "{name},{index},{stream},{goal:e},{gradients},{edges},{time}"
                    ));
                }
            }
        }
        all.push(outcomes);
    }
    let compare = |report: &mut Claims, claim, ours: Option<(f64, f64)>, theirs: (f64, f64)| {
        let good = ours.is_some_and(|ours| within(ours.0, theirs.0) && within(ours.1, theirs.1));
        let off = ours.map_or(String::new(), |ours| {
            let percent = |a: f64, b: f64| 100.0 * (a / b - 1.0);
            format!(" ({:+.1} %/{:+.1} %)", percent(ours.0, theirs.0), percent(ours.1, theirs.1))
        });
        report.claim(claim, pair(ours) + &off, pair(Some(theirs)), good);
    };
    let marks = all[0].iter().filter_map(|outcome| outcome.marks[2]);
    report.notes.push(format!(
        "{name}: one run's counts to 1e-9 on instance 0 vary by {:.1} %/{:.1} % (standard deviation)",
        spread_percent(marks.clone().map(|mark| mark.gradients as f64)),
        spread_percent(marks.map(|mark| mark.edges as f64)),
    ));
    for (k, goal) in GOALS.iter().enumerate().take(2) {
        let ours = mean_counts(&all[0], k);
        let claim = format!("{name}: to {goal:e}, instance 0, within 5 %");
        compare(report, claim, ours, reference.first[k]);
    }
    let theirs = [reference.first[2], reference.others[0], reference.others[1]];
    let theirs = (mean(theirs.iter().map(|pair| pair.0)), mean(theirs.iter().map(|pair| pair.1)));
    let marks: Option<Vec<_>> = all.iter().map(|outcomes| mean_counts(outcomes, 2)).collect();
    let ours =
        marks.map(|marks| (mean(marks.iter().map(|m| m.0)), mean(marks.iter().map(|m| m.1))));
    compare(report, format!("{name}: to 1e-9, mean of instances 0-2, within 5 %"), ours, theirs);
    Ok(())
}

/// The mean counts over all setups and streams, for the single goal 1e-9.
fn everywhere(setups: &[Setup<'_>], streams: u64) -> Option<(f64, f64)> {
    let mut outcomes = Vec::new();
    for setup in setups {
        outcomes.extend((0..streams).map(|stream| setup.dense(1000 + stream, &[1e-9])));
    }
    mean_counts(&outcomes, 0)
}

/// All instances on one graph, with the paper's settings.
fn setups<'a>(instances: &'a [Instance], graph: &Graph) -> Result<Vec<Setup<'a>>> {
    instances.iter().map(|instance| Setup::new(instance, graph)).collect()
}

fn barbell(instances: &[Instance], streams: u64, report: &mut Claims) -> Result<()> {
    let uniform = everywhere(&setups(instances, &Graph::uniform(Family::Barbell, 16))?, streams);
    let good = uniform.is_some_and(|ours| within(ours.0, 4212.0) && within(ours.1, 32549.0));
    let claim = "barbell, uniform rates: to 1e-9, mean of instances, within 5 %";
    report.claim(claim, pair(uniform), "4212/32549", good);

    let optimal = everywhere(&setups(instances, &Graph::optimal(Family::Barbell, 16))?, streams);
    let good = optimal.is_some_and(|ours| ours.1 <= 9.1e3);
    let claim = "barbell, optimal rates: at most 9.1e3 communications to 1e-9";
    report.claim(claim, pair(optimal), "4254/8545", good);
    Ok(())
}

fn margin(instance: &Instance, ring: &Graph, streams: u64, report: &mut Claims) -> Result<()> {
    let ours = everywhere(&[Setup::rated(instance, ring, 2.0, 0.5)?], streams);
    let good = ours.is_some_and(|ours| ours.0 <= 5.2e3 && ours.1 <= 6.5e3);
    let claim = "cycle, beta~ at 2R and half the rate: at most 5.2e3/6.5e3 to 1e-9, instance 0";
    report.claim(claim, pair(ours), "4988/6214", good);

    let outcome = Setup::rated(instance, ring, 1.0, 0.5)?.dense(7, &[1e-9]);
    let good = outcome.end == Finish::Diverged;
    let ours = format!("{:?} at time {:.0}", outcome.end, outcome.last.time);
    report.claim("cycle, beta~ at R and half the rate: diverges", ours, "diverges", good);
    Ok(())
}

/// Compares the accuracy. The reference program has `f32` constants and stalls at 1e-11 on some instances.
fn accuracy(instances: &[Instance], ring: &Graph, report: &mut Claims) -> Result<()> {
    let goals = [1e-11, 1e-12, 1e-20];
    let time = |setup: &Setup<'_>| setup.dense(3, &goals).marks[2].map(|mark| mark.time);
    let times: Option<Vec<f64>> = setups(instances, ring)?.iter().map(time).collect();
    let worst = times.map(|times| times.into_iter().fold(0.0, f64::max));
    let ours = worst.map_or("not reached".into(), |time| format!("1e-20 by time {time:.0}"));
    let claim = "cycle: converges far below 1e-12, every instance";
    report.claim(claim, ours, "stalls at 1e-11 (f32 flow, n = 4)", worst.is_some());
    Ok(())
}

fn one_byte(setup: &Setup<'_>, streams: u64, report: &mut Claims) {
    let (goals, lb8) = ([1e-9], TrackedLb8::new(6));
    let dense: Vec<_> = (0..streams).map(|stream| setup.dense(stream, &goals)).collect();
    let exact: Vec<_> = (0..streams).map(|stream| setup.one_byte(stream, &goals, &Exact)).collect();
    let bytes: Vec<_> = (0..streams).map(|stream| setup.one_byte(stream, &goals, &lb8)).collect();
    let time = |outcomes: &[Descent]| mean_at(outcomes, 0, |mark| mark.time);
    let dense_time = time(&dense);
    let mut compare = |claim: &str, outcomes: &[Descent], theirs: &str| {
        let good = matches!((dense_time, time(outcomes)), (Some(dense), Some(ours)) if within(ours, dense));
        let counts = pair(mean_counts(outcomes, 0));
        let ours = time(outcomes).map(|time| format!("time {time:.1}, {counts}"));
        report.claim(claim, ours.unwrap_or(counts), theirs, good);
    };
    let claim = "cycle, dense: algorithm time to 1e-9, instance 0 (the yardstick of the next two)";
    compare(claim, &dense, "time 278.6");
    let claim = "cycle, one exact scalar an event: same time within 5 %";
    compare(claim, &exact, "time 280.2");
    let claim = "cycle, one byte an event, innovations coded: same time within 5 %";
    compare(claim, &bytes, "time 277.5 (there the difference was coded, which no end knows)");
}

fn speed(setup: &Setup<'_>, report: &mut Claims) {
    let mut network = setup.dense_network();
    let mut clocks = Clocks::new(1, &setup.graph, 1.0);
    const EVENTS: u32 = 1_000_000;
    let begin = Instant::now();
    for _ in 0..EVENTS {
        match clocks.next_event() {
            (time, event::Firing::Gradient(node)) => network.on_gradient(time, node),
            (time, event::Firing::Edge(edge)) => network.on_edge(time, edge),
        }
    }
    let rate = f64::from(EVENTS) / begin.elapsed().as_secs_f64();
    let claim = "events a second, one thread, cycle, dimension 2: at least 100 times the reference";
    let good = rate >= 5.5e4 && network.error().is_finite();
    report.claim(claim, format!("{rate:.2e}"), "200-550", good);
}
