//! Networks of the vector algorithms on a convex problem, for [`event::run`](crate::theory::event::run).
//!
//! The error is `mean_i |x_i − x*|²`, with every node as of its own last event. The reference counts use the same
//! convention.

use rumormill::base::id::{Origin, RunId};
use rumormill::base::time::Time;
use rumormill::baselines::acid;
use rumormill::baselines::dadao::{self, Constants};
use rumormill::baselines::onebyte::{self, ScalarCodec, Stream, Track};

use crate::theory::event::Clocked;
use crate::theory::graph::Graph;
use crate::theory::problem::Problem;

/// One node of an algorithm.
pub trait Agent {
    /// Its parameters as of its last event.
    fn x(&self) -> &[f64];
    /// Its gradient clock fired. `gradient` writes the gradient at a point.
    fn step(&mut self, time: Time, scratch: &mut [f64], gradient: impl Fn(&[f64], &mut [f64]));
    /// The clock of its edge to another node fired.
    fn exchange(&mut self, other: &mut Self, time: Time, scratch: &mut [f64]);
}

/// The nodes of one algorithm on a graph.
pub struct Agents<'a, O, A> {
    problem: &'a O,
    edges: &'a [(usize, usize)],
    optimum: &'a [f64],
    nodes: Vec<A>,
    /// Each node's squared distance to the optimum.
    squared: Vec<f64>,
    scratch: Vec<f64>,
}

impl<'a, O: Problem, A: Agent> Agents<'a, O, A> {
    /// A network at time zero.
    pub fn new(problem: &'a O, graph: &'a Graph, nodes: Vec<A>, optimum: &'a [f64]) -> Self {
        let (squared, scratch) = (vec![0.0; nodes.len()], vec![0.0; problem.dim()]);
        let mut agents = Agents { problem, edges: &graph.edges, optimum, nodes, squared, scratch };
        (0..graph.nodes).for_each(|node| agents.measure(node));
        agents
    }

    fn measure(&mut self, node: usize) {
        self.squared[node] =
            self.x(node).iter().zip(self.optimum).map(|(x, o)| (x - o) * (x - o)).sum();
    }
}

impl<O: Problem, A: Agent> Clocked for Agents<'_, O, A> {
    fn on_gradient(&mut self, time: Time, node: usize) {
        self.nodes[node]
            .step(time, &mut self.scratch, |x, out| self.problem.gradient(node, x, out));
        self.measure(node);
    }

    fn on_edge(&mut self, time: Time, edge: usize) {
        let ends: [usize; 2] = self.edges[edge].into();
        let [a, b] = self.nodes.get_disjoint_mut(ends).expect("an edge joins two nodes");
        a.exchange(b, time, &mut self.scratch);
        ends.into_iter().for_each(|node| self.measure(node));
    }

    fn error(&self) -> f64 {
        self.squared.iter().sum::<f64>() / self.squared.len() as f64
    }

    fn x(&self, node: usize) -> &[f64] {
        self.nodes[node].x()
    }
}

/// Nodes of DADAO on dense vectors.
pub fn dense(constants: &Constants, start: &[Vec<f64>]) -> Vec<dadao::Node> {
    start.iter().map(|x| dadao::Node::new(constants, x.clone())).collect()
}

impl Agent for dadao::Node {
    fn x(&self) -> &[f64] {
        &self.state().x
    }

    fn step(&mut self, time: Time, scratch: &mut [f64], gradient: impl Fn(&[f64], &mut [f64])) {
        self.on_gradient(time, scratch, gradient);
    }

    fn exchange(&mut self, other: &mut Self, time: Time, scratch: &mut [f64]) {
        dadao::exchange(time, self, other, scratch);
    }
}

/// A node of A2CiD2 or of plain pairwise averaging, and its learning rate at each time.
pub struct Gossiper<'a>(pub acid::Node, pub &'a dyn Fn(f64) -> f64);

impl Agent for Gossiper<'_> {
    fn x(&self) -> &[f64] {
        self.0.x()
    }

    fn step(&mut self, time: Time, scratch: &mut [f64], gradient: impl Fn(&[f64], &mut [f64])) {
        self.0.on_gradient(time, self.1(time.as_secs_f64()), scratch, gradient);
    }

    fn exchange(&mut self, other: &mut Self, time: Time, scratch: &mut [f64]) {
        acid::exchange(time, &mut self.0, &mut other.0, scratch);
    }
}

/// A node of one-byte DADAO: directions instead of vectors, symbols of a code instead of numbers.
pub struct OneByte<C> {
    run: RunId,
    origin: Origin,
    node: onebyte::Node<C>,
    /// For each other node, this end of the edge and the number of exchanges.
    links: Vec<(Track<C>, u64)>,
    gradients: u64,
    direction: Vec<f64>,
}

impl<C: ScalarCodec + Clone> OneByte<C> {
    /// All nodes. Directions follow from `seed`, and every stream starts from `codec`.
    pub fn all(seed: u64, constants: &Constants, start: &[Vec<f64>], codec: &C) -> Vec<Self> {
        let mut run = RunId([0; 32]);
        run.0[..8].copy_from_slice(&seed.to_le_bytes());
        let node = |(x, origin): (&Vec<f64>, Origin)| {
            let links = start.iter().map(|_| (Track::new(x.len(), codec.clone()), 0)).collect();
            let node = onebyte::Node::new(constants, x.clone(), codec.clone());
            OneByte { run, origin, node, links, gradients: 0, direction: x.clone() }
        };
        start.iter().zip((0..).map(Origin)).map(node).collect()
    }
}

impl<C: ScalarCodec> Agent for OneByte<C> {
    fn x(&self) -> &[f64] {
        &self.node.dadao().state().x
    }

    fn step(&mut self, time: Time, scratch: &mut [f64], gradient: impl Fn(&[f64], &mut [f64])) {
        let stream = Stream::Gradient(self.origin);
        onebyte::direction(self.run, stream, self.gradients, &mut self.direction);
        self.gradients += 1;
        self.node.on_gradient(time, &self.direction, |x, u| {
            // An exact directional derivative: the limit of two loss probes as their distance vanishes.
            gradient(x, scratch);
            scratch.iter().zip(u).map(|(g, u)| g * u).sum()
        });
    }

    fn exchange(&mut self, other: &mut Self, time: Time, direction: &mut [f64]) {
        let (near, count) = &mut self.links[other.origin.index()];
        let (far, _) = &mut other.links[self.origin.index()];
        onebyte::direction(self.run, Stream::Edge(self.origin, other.origin), *count, direction);
        *count += 1;
        let sent = self.node.on_edge(time, direction, near);
        let received = other.node.on_edge(time, direction, far);
        self.node.on_symbols(time, direction, near, sent, received);
        other.node.on_symbols(time, direction, far, received, sent);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::theory::event::{self, Clocks, Finish};
    use crate::theory::graph::Graph;
    use crate::theory::problem::LeastSquares;
    use rumormill::baselines::dadao::Rates;
    use rumormill::baselines::model::Curvature;
    use rumormill::baselines::onebyte::TrackedLb8;
    use rumormill_topology::family::Family;

    fn constants(problem: &LeastSquares, graph: &Graph, margin: f64) -> Constants {
        let Curvature { mu, smoothness } = problem.curvature();
        Constants::new(mu, smoothness, Rates { chi: graph.chi(), margin }).unwrap()
    }

    #[test]
    fn dense_and_one_byte_reach_the_optimum_in_about_the_same_time() {
        let (problem, start) = LeastSquares::generate(1, 6, 3, 30);
        let optimum = problem.minimizer().unwrap();
        let graph = Graph::uniform(Family::Ring, 6);
        let graph = graph.clone().scaled(graph.chi().rate_min());
        let constants = constants(&problem, &graph, 1.0);
        let mut dense = Agents::new(&problem, &graph, dense(&constants, &start), &optimum);
        let dense = event::run(&mut dense, &mut Clocks::new(5, &graph, 1.0), &[1e-8], 2e3);
        let fast = graph.clone().scaled(3.0);

        let codec = TrackedLb8::new(4);
        let nodes = OneByte::all(3, &constants, &start, &codec);
        let mut bytes = Agents::new(&problem, &graph, nodes, &optimum);
        let bytes = event::run(&mut bytes, &mut Clocks::new(6, &fast, 3.0), &[1e-8], 2e3);
        let (dense, bytes) = (dense.last.time, bytes.last.time);
        assert!((bytes / dense - 1.0).abs() < 0.15, "{dense} {bytes}");
    }

    #[test]
    fn a_rate_that_is_too_low_ends_as_diverged_and_not_as_nan() {
        let (problem, start) = LeastSquares::generate(2, 8, 2, 30);
        let optimum = problem.minimizer().unwrap();
        let graph = Graph::uniform(Family::Ring, 8);
        let rate = graph.chi().rate_min();
        let constants = constants(&problem, &graph.clone().scaled(rate), 1.0);
        let mut network = Agents::new(&problem, &graph, dense(&constants, &start), &optimum);
        let slow = graph.clone().scaled(0.3 * rate);
        let outcome = event::run(&mut network, &mut Clocks::new(1, &slow, 1.0), &[1e-9], 1e5);
        assert_eq!(outcome.end, Finish::Diverged);
        assert_eq!(outcome.marks, [None]);
    }
}
