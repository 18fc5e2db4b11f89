//! Compares A2CiD2 with its published program.
//!
//! There are two questions. How many communications does pure averaging take? On a ring, is A2CiD2 worth as much as
//! doubling the communication rate?
//!
//! The reference leaves open which error it takes, in how many dimensions, and how edges of irregular graphs are drawn.
//! The closest reading is the mean error of `x` in one dimension, when it first falls below the goal. The published
//! program takes the difference of parameters that are not yet mixed up to now, and mixes afterwards; the paper mixes
//! first. Both are counted. `experiments/results/papers` compares other readings.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;

use rumormill::base::time::Time;
use rumormill::baselines::acid::{self, Constants};
use rumormill_topology::family::Family;

use super::{Claims, spread};
use crate::support::statistics::mean;
use crate::theory::event::{self, Clocked, Clocks};
use crate::theory::graph::Graph;
use crate::theory::problem::normal;

/// Communications per node to cut the squared consensus error a million times: plain, A2CiD2.
const REFERENCE: [(Family, usize, f64, f64); 8] = [
    (Family::Ring, 16, 156.0, 68.0),
    (Family::Ring, 64, 2117.0, 278.0),
    (Family::Line, 16, 532.0, 121.0),
    (Family::Grid, 16, 62.0, 42.0),
    (Family::Star, 16, 31.8, 29.8),
    (Family::Exponential, 16, 25.8, 26.0),
    (Family::Complete, 16, 23.6, 23.6),
    (Family::Barbell, 16, 395.0, 158.0),
];

/// Relative tolerance of a count. A difference of two standard errors is accepted, too, because a single count in the
/// barbell varies by a quarter. The standard error is that of a mean over the reference's number of seeds.
const TOLERANCE: f64 = 0.05;
const REFERENCE_SEEDS: f64 = 5.0;

/// Coordinates in which averaging is counted. With many coordinates, the count is that of the slowest direction. With
/// one, single streams vary more and are faster on average.
const DIM_AVERAGED: usize = 1;

/// Coordinates in which nodes train. The mean over many coordinates makes the error smoother.
const DIM: usize = 16;

/// A network that averages. It also trains if its step is positive.
struct Averaging {
    edges: Vec<(usize, usize)>,
    nodes: Vec<acid::Node>,
    scratch: Vec<f64>,
    rng: ChaCha8Rng,
    training: AcidTraining,
    /// Each node's own minimizer.
    centers: Vec<Vec<f64>>,
    /// Each node's SGD momentum.
    momentum: Vec<Vec<f64>>,
    /// Whether differences are taken before mixing up to now, as in the published program.
    unmixed: bool,
    time: Time,
}

/// SGD on `f_i(x) = |x − c_i|²/2` with noisy gradients. With all fields zero, nodes only average.
#[derive(Clone, Copy, Default)]
struct AcidTraining {
    step: f64,
    /// Standard deviation of the nodes' minimizers c_i.
    heterogeneity: f64,
    /// Standard deviation of the noise of a gradient.
    noise: f64,
    /// Momentum factor: the step goes along v ← momentum · v + gradient.
    momentum: f64,
}

impl Averaging {
    fn new(
        graph: &Graph,
        constants: Constants,
        seed: u64,
        training: AcidTraining,
        dim: usize,
    ) -> Averaging {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x5eed);
        let mut draw = |scale: f64| -> Vec<Vec<f64>> {
            (0..graph.nodes).map(|_| (0..dim).map(|_| scale * normal(&mut rng)).collect()).collect()
        };
        let nodes = draw(1.0).into_iter().map(|x| acid::Node::new(constants, x)).collect();
        let centers = draw(training.heterogeneity);
        let momentum = vec![vec![0.0; dim]; graph.nodes];
        let edges = graph.edges.clone();
        Averaging {
            edges,
            nodes,
            scratch: vec![0.0; dim],
            rng,
            training,
            centers,
            momentum,
            unmixed: false,
            time: Time::ZERO,
        }
    }

    /// Mixes every node up to now, so that the consensus error is that of one moment. This changes later states by
    /// rounding only, because the flow composes.
    fn advance(&mut self, time: Time) {
        self.nodes.iter_mut().for_each(|node| node.advance(time));
    }
}

impl Clocked for Averaging {
    fn on_gradient(&mut self, time: Time, node: usize) {
        self.advance(time);
        let Averaging { nodes, scratch, rng, training, centers, momentum, .. } = self;
        nodes[node].on_gradient(time, training.step, scratch, |x, out| {
            let state = out.iter_mut().zip(&mut momentum[node]);
            for ((out, velocity), (x, center)) in state.zip(x.iter().zip(&centers[node])) {
                let gradient = x - center + training.noise * normal(rng);
                *velocity = training.momentum * *velocity + gradient;
                *out = *velocity;
            }
        });
    }

    fn on_edge(&mut self, time: Time, edge: usize) {
        self.time = time;
        let (i, j) = self.edges[edge];
        if self.unmixed {
            let [a, b] = self.nodes.get_disjoint_mut([i, j]).expect("an edge joins two nodes");
            let difference = a.x().iter().zip(b.x()).map(|(a, b)| a - b).collect::<Vec<_>>();
            a.on_edge(time, &difference);
            b.on_edge(time, &difference.iter().map(|d| -d).collect::<Vec<_>>());
            return;
        }
        self.advance(time);
        let [a, b] = self.nodes.get_disjoint_mut([i, j]).expect("an edge joins two nodes");
        acid::exchange(time, a, b, &mut self.scratch);
    }

    /// The squared consensus error of x as of the last event: the mean over nodes.
    fn error(&self) -> f64 {
        let mut nodes = std::borrow::Cow::Borrowed(&self.nodes);
        if self.unmixed {
            nodes.to_mut().iter_mut().for_each(|node| node.advance(self.time));
        }
        let count = nodes.len() as f64;
        let squared = |k: usize| {
            let center = nodes.iter().map(|node| node.x()[k]).sum::<f64>() / count;
            nodes.iter().map(|node| (node.x()[k] - center).powi(2)).sum::<f64>()
        };
        (0..self.scratch.len()).map(squared).sum::<f64>() / count
    }

    fn x(&self, node: usize) -> &[f64] {
        self.nodes[node].x()
    }
}

/// Checks all claims.
pub fn reproduce(streams: u64) -> Claims {
    let mut report = Claims::default();
    report.notes.push(format!(
        "means over {} streams; a communication of an edge counts at both its ends; every node \
         averages once a unit of time with a neighbor chosen evenly",
        streams
    ));
    let mut csv = vec!["graph,nodes,algorithm,count,deviation,reference".to_string()];
    for (family, nodes, plain_reference, acid_reference) in REFERENCE {
        let graph = Graph::neighborly(family, nodes, 1.0);
        let accelerated = Constants::new(graph.chi()).expect("the families are connected");
        let plain = averaging(&graph, Constants::PLAIN, streams, false);
        let unmixed = averaging(&graph, accelerated, streams, true);
        let mixed = averaging(&graph, accelerated, streams, false);
        let mut claim = |name: &str, counts: &[f64], reference: f64, fewer_is_fine: bool| {
            let (mean, deviation) = (mean(counts.iter().copied()), spread(counts.iter().copied()));
            csv.push(format!("{family},{nodes},{name},{mean},{deviation},{reference}"));
            let errors = (mean - reference) / (deviation / REFERENCE_SEEDS.sqrt());
            let off = mean / reference - 1.0;
            let near = off.abs() <= TOLERANCE || errors.abs() <= 2.0;
            let relation =
                if fewer_is_fine { "at most the reference's" } else { "the reference's" };
            report.explained(
                format!("{family}{nodes}: communications a node, {name}, {relation} within noise"),
                format!(
                    "{mean:.1}, one stream ± {deviation:.1} ({:+.0} %, {errors:+.1} standard \
                     errors of five seeds)",
                    100.0 * off
                ),
                format!("{reference}"),
                near || (fewer_is_fine && off < 0.0),
                "the reference's start, dimension and draw of edges are not known",
            );
        };
        claim("plain", &plain, plain_reference, false);
        claim("A2CiD2 unmixed as in its program", &unmixed, acid_reference, false);
        claim("A2CiD2 mixed as in its paper", &mixed, acid_reference, true);
    }
    report.files.push(("averaging.csv", csv));
    for nodes in [16, 64] {
        ring(nodes, streams, &mut report);
    }
    report
}

/// Communications per node until the squared consensus error is a millionth of the first, for each stream.
fn averaging(graph: &Graph, constants: Constants, streams: u64, unmixed: bool) -> Vec<f64> {
    let count = |stream| {
        let training = AcidTraining::default();
        let mut network = Averaging::new(graph, constants, stream, training, DIM_AVERAGED);
        network.unmixed = unmixed;
        let goal = network.error() * 1e-6;
        let mut clocks = Clocks::new(stream, graph, 0.0);
        let outcome = event::run(&mut network, &mut clocks, &[goal], 1e6);
        let edges = outcome.marks[0].map_or(f64::NAN, |mark| mark.edges as f64);
        2.0 * edges / graph.nodes as f64
    };
    (0..streams).map(count).collect()
}

/// Checks the claim "On the ring graph, adding A2CiD2 has the same effect as doubling the communication rate".
///
/// It compares the steady consensus error of training, for three sources of disagreement.
fn ring(nodes: usize, streams: u64, report: &mut Claims) {
    let step = 0.02;
    let cases = [
        ("nodes with minimizers of their own, exact gradients", 1.0, 0.0, 0.0),
        ("equal nodes, noisy gradients, momentum 0.9", 0.0, 1.0, 0.9),
        ("equal nodes, noisy gradients", 0.0, 1.0, 0.0),
    ];
    for (name, heterogeneity, noise, momentum) in cases {
        // Momentum multiplies the effective step by 1/(1 − momentum).
        let step = step * (1.0 - momentum);
        let training = AcidTraining { step, heterogeneity, noise, momentum };
        let plain = steady(nodes, 1.0, false, training, streams);
        let doubled = steady(nodes, 2.0, false, training, streams);
        let acid = steady(nodes, 1.0, true, training, streams);
        let ratio = acid / doubled;
        report.explained(
            format!(
                "ring of {nodes}, {name}: A2CiD2 at rate 1 holds nodes at least as close as plain \
                 averaging at rate 2 (steady squared consensus error, within 5 %)"
            ),
            format!("plain {plain:.2e}, at double rate {doubled:.2e}, A2CiD2 {acid:.2e}"),
            "same effect as doubling (abstract, training networks)",
            acid <= doubled * 1.05,
            format!(
                "its steady error is {ratio:.2} times that at double rate and {:.2} times plain \
                 averaging's; acceleration pays for differences that last, while fresh noise is \
                 averaged by the number of exchanges",
                acid / plain
            ),
        );
    }
}

/// The mean squared consensus error over the last three quarters of 2000 units of time.
fn steady(nodes: usize, rate: f64, accelerate: bool, training: AcidTraining, streams: u64) -> f64 {
    let graph = Graph::neighborly(Family::Ring, nodes, rate);
    let constants = if accelerate {
        Constants::new(graph.chi()).expect("a ring is connected")
    } else {
        Constants::PLAIN
    };
    mean((0..streams).map(|stream| {
        let mut network = Averaging::new(&graph, constants, stream, training, DIM);
        let mut clocks = Clocks::new(stream, &graph, 1.0);
        let outcome = event::run(&mut network, &mut clocks, &[], 2000.0);
        mean(outcome.trace.iter().filter(|(mark, _)| mark.time > 500.0).map(|(_, error)| *error))
    }))
}
