//! Deterministic Poisson clocks, and the loop that drives a network of vector algorithms with them.
//!
//! All gradient clocks and edge clocks together form one Poisson process. Each event then belongs to one clock, chosen
//! with a probability proportional to its rate. The same seed gives the same events.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;
use rumormill::base::time::Time;

use crate::theory::graph::Graph;
use crate::theory::problem::uniform;

/// The clock that fired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Firing {
    /// The gradient clock of a node.
    Gradient(usize),
    /// The clock of an edge, by its position in the graph.
    Edge(usize),
}

/// The clocks of a network.
#[derive(Clone, Debug)]
pub struct Clocks {
    rng: ChaCha8Rng,
    time: Time,
    nodes: usize,
    gradient_rate: f64,
    /// Running sums of the edge rates.
    edge_sums: Vec<f64>,
}

impl Clocks {
    /// Gradient clocks fire `gradient_rate` times per node and unit of time (may be zero). Edge clocks fire at the
    /// graph's weights.
    ///
    /// # Panics
    /// If no clock has a positive rate.
    pub fn new(seed: u64, graph: &Graph, gradient_rate: f64) -> Clocks {
        let mut sum = 0.0;
        let mut edge_sums = Vec::new();
        for weight in &graph.weights {
            sum += weight;
            edge_sums.push(sum);
        }
        assert!(gradient_rate * graph.nodes as f64 + sum > 0.0, "some clock ticks");
        let rng = ChaCha8Rng::seed_from_u64(seed);
        Clocks { rng, time: Time::ZERO, nodes: graph.nodes, gradient_rate, edge_sums }
    }

    /// The time of the next event, and the event.
    pub fn next_event(&mut self) -> (Time, Firing) {
        let edge_total = self.edge_sums.last().copied().unwrap_or(0.0);
        let gradient_total = self.gradient_rate * self.nodes as f64;
        let total = gradient_total + edge_total;
        let gap = -(1.0 - uniform(&mut self.rng)).ln() / total;
        self.time = self.time + Time::from_secs_f64(gap);
        let mark = uniform(&mut self.rng) * total;
        let event = if mark < gradient_total {
            let node = (mark / self.gradient_rate) as usize;
            Firing::Gradient(node.min(self.nodes - 1))
        } else {
            let mark = mark - gradient_total;
            let edge = self.edge_sums.partition_point(|&sum| sum <= mark);
            Firing::Edge(edge.min(self.edge_sums.len() - 1))
        };
        (self.time, event)
    }
}

/// A network of nodes that run one algorithm.
pub trait Clocked {
    /// The gradient clock of a node fired.
    fn on_gradient(&mut self, time: Time, node: usize);
    /// The clock of an edge fired.
    fn on_edge(&mut self, time: Time, edge: usize);
    /// The error to be reduced, with each node as of its last event.
    fn error(&self) -> f64;
    /// A node's parameters as of its last event.
    fn x(&self, node: usize) -> &[f64];

    /// A clock fired. The event is counted in `effort`.
    fn on_event(&mut self, time: Time, event: Firing, effort: &mut Effort) {
        match event {
            Firing::Gradient(node) => {
                self.on_gradient(time, node);
                effort.gradients += 1;
            }
            Firing::Edge(edge) => {
                self.on_edge(time, edge);
                effort.edges += 1;
            }
        }
    }
}

/// Counts at the moment an error was first reached.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Effort {
    /// Gradient events so far.
    pub gradients: u64,
    /// Edge events so far.
    pub edges: u64,
    /// Units of model time.
    pub time: f64,
}

/// How a run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finish {
    /// Every goal was reached.
    Reached,
    /// Time ran out first.
    OutOfTime,
    /// The error became infinite, not a number, or [`DIVERGED`] times the first one.
    Diverged,
}

/// An error this many times the first one counts as divergence.
pub const DIVERGED: f64 = 1e6;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Descent {
    /// One entry per goal, in the order of the goals; `None` when not reached.
    pub marks: Vec<Option<Effort>>,
    /// How it ended.
    pub end: Finish,
    /// The counts at the end.
    pub last: Effort,
    /// (time, gradients, edges, error) at about equal spans of time.
    pub trace: Vec<(Effort, f64)>,
}

/// Runs until the last of the falling `goals` is reached, the run diverges, or `time_max` units have passed.
///
/// The error is checked after every event. The trace gets about `TRACE_POINTS` entries.
pub fn run(
    network: &mut impl Clocked,
    clocks: &mut Clocks,
    goals: &[f64],
    time_max: f64,
) -> Descent {
    let start = network.error();
    let mut now = Effort::default();
    let mut marks: Vec<Option<Effort>> = vec![None; goals.len()];
    let mut trace = vec![(now, start)];
    let mut reached = 0;
    loop {
        let (time, event) = clocks.next_event();
        now.time = time.as_secs_f64();
        if now.time > time_max {
            return Descent { marks, end: Finish::OutOfTime, last: now, trace };
        }
        network.on_event(time, event, &mut now);
        let error = network.error();
        if now.time >= trace.len() as f64 * time_max / TRACE_POINTS {
            trace.push((now, error));
        }
        if error.is_nan() || error > start * DIVERGED {
            return Descent { marks, end: Finish::Diverged, last: now, trace };
        }
        while reached < goals.len() && error <= goals[reached] {
            marks[reached] = Some(now);
            reached += 1;
        }
        if reached == goals.len() && !goals.is_empty() {
            trace.push((now, error));
            return Descent { marks, end: Finish::Reached, last: now, trace };
        }
    }
}

/// Points of a trace over the whole `time_max`.
const TRACE_POINTS: f64 = 1000.0;

#[cfg(test)]
mod tests {
    use super::*;
    use rumormill_topology::family::Family;

    #[test]
    fn the_same_seed_gives_the_same_events() {
        let graph = Graph::uniform(Family::Ring, 5).scaled(3.0);
        let draw = |seed| {
            let mut clocks = Clocks::new(seed, &graph, 1.0);
            (0..100).map(|_| clocks.next_event()).collect::<Vec<_>>()
        };
        assert_eq!(draw(4), draw(4));
        assert_ne!(draw(4), draw(5));
    }

    #[test]
    fn every_clock_ticks_at_its_rate() {
        let mut graph = Graph::uniform(Family::Line, 3);
        graph.weights = vec![0.5, 4.0];
        let mut clocks = Clocks::new(1, &graph, 2.0);
        let mut counts = [0u32; 5];
        let mut end = 0.0;
        for _ in 0..100_000 {
            let (time, event) = clocks.next_event();
            end = time.as_secs_f64();
            match event {
                Firing::Gradient(node) => counts[node] += 1,
                Firing::Edge(edge) => counts[3 + edge] += 1,
            }
        }
        for (count, rate) in counts.iter().zip([2.0, 2.0, 2.0, 0.5, 4.0]) {
            // Five standard deviations of a Poisson count.
            let expected = rate * end;
            assert!((f64::from(*count) - expected).abs() < 5.0 * expected.sqrt(), "{counts:?}");
        }
    }
}
