//! Training with faulty nodes in rounds.
//!
//! MoNNA and baseline rules run on one problem and under the same attacks. Faulty nodes see every
//! honest node and send the same vector to all nodes. There are two schemes:
//!
//! - *MoNNA*: each honest node holds its own half step, those of `n − 2f − 1` random other honest nodes, and those of
//!   all faulty nodes. It averages the `n − 2f` nearest. This is exactly [`rumormill::baselines::monna`], but all
//!   distances come from one [`Gram`] matrix per round instead of one pass each.
//! - *Rule*: each honest node replaces its half step by the rule's result on what its neighbors sent.

use std::fs;

use anyhow::Result;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;
use rumormill::aggregation::nearest::Neighbor;
use rumormill::baselines::model::narrow;
use rumormill::baselines::monna::{Config, Node, distance};
use rumormill::baselines::rule::VectorRule;
use rumormill::data::Dataset;
use rumormill::model::objective::{Scratch, Split, TableModel};

use crate::theory::attack::{self, Attack, Gram, combine, moved};
use crate::theory::problem::{below, uniform};

/// The nodes of a run, and how they train.
#[derive(Clone, Copy, Debug)]
pub struct Arena {
    /// Number of all nodes, n.
    pub nodes: usize,
    /// Number of faulty nodes, f.
    pub faulty: usize,
    /// Rows per gradient.
    pub batch: usize,
    /// Momentum factor.
    pub beta: f64,
    /// Learning rate of the first span of rounds. In the k-th span the learning rate is this divided by k.
    pub step: f64,
    /// Rounds between two evaluations, and between two changes of the learning rate.
    pub span: usize,
    /// Sizes of hidden layers.
    pub hidden: &'static [usize],
}

/// What the faulty nodes do.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Threat {
    /// No node is faulty: all n are honest.
    None,
    /// Faulty nodes send the negated mean of what the honest nodes send.
    SignFlip,
    /// Faulty nodes send the honest mean, stepped along gradients on labels `classes − 1 − label`.
    LabelFlip,
    /// Moves along the attack's direction. The published search finds the factor against nearest-neighbor averaging on
    /// a full list.
    Searched(Attack),
    /// Moves along the attack's direction by a given factor.
    Fixed(Attack, f64),
}

/// How honest nodes combine what they hold.
#[derive(Clone, Copy)]
pub enum Defense<'a> {
    /// The plain mean over all honest nodes; for [`Threat::None`].
    Average,
    /// Nearest-neighbor averaging of half steps at every node.
    Monna,
    /// A rule on the half steps of the neighbors; the last f nodes are the faulty ones.
    Rule {
        /// The rule. A node's own half step is the first of its list.
        rule: VectorRule<'a>,
        /// The neighbors of each of the n nodes; `None` is the complete graph.
        graph: Option<&'a [Vec<usize>]>,
    },
}

/// The results of one run.
#[derive(Clone, Debug)]
pub struct ArenaResult {
    /// Test accuracy of node 0 in percent after every span.
    pub accuracy: Vec<f64>,
    /// Largest distance of an honest node from the honest mean after every span.
    pub consensus: Vec<f64>,
    /// Test accuracy of the worst honest node at the end, in percent.
    pub worst: f64,
    /// CPU seconds per round for mixing and attack.
    pub seconds: f64,
}

/// The data of a run, with a second set of labels for label flipping.
pub struct ImageTask {
    model: TableModel,
    flipped: TableModel,
    hidden: &'static [usize],
}

impl ImageTask {
    /// The task of training a perceptron on a dataset.
    pub fn new(dataset: Dataset, hidden: &'static [usize]) -> ImageTask {
        let mut flipped = dataset.clone();
        let last = (dataset.classes - 1) as u16;
        flipped.train.labels.iter_mut().for_each(|label| *label = last - *label);
        let model = TableModel::mlp(dataset.into(), hidden, 0.0);
        let flipped = TableModel::mlp(flipped.into(), hidden, 0.0);
        ImageTask { model, flipped, hidden }
    }

    /// Starting parameters as in the reference: weights and biases uniform within ±1/√inputs.
    fn start(&self, rng: &mut ChaCha8Rng) -> Vec<f64> {
        let mut inputs = self.model.dataset().features;
        let mut start = Vec::with_capacity(self.model.dim());
        for &outputs in self.hidden.iter().chain([&self.model.dataset().classes]) {
            let limit = 1.0 / (inputs as f64).sqrt();
            let count = (inputs + 1) * outputs;
            start.extend((0..count).map(|_| (2.0 * uniform(rng) - 1.0) * limit));
            inputs = outputs;
        }
        start
    }

    /// Each node draws its shares of labels from Dirichlet(1) (normalized exponentials). Then it draws rows with
    /// replacement, as many as in an even split.
    fn shards(&self, nodes: usize, rng: &mut ChaCha8Rng) -> Vec<Vec<u32>> {
        let (labels, classes) = (&self.model.dataset().train.labels, self.model.dataset().classes);
        let mut by_label: Vec<Vec<u32>> = vec![Vec::new(); classes];
        for (row, label) in (0..).zip(labels) {
            by_label[usize::from(*label)].push(row);
        }
        let shard = |_| {
            let shares: Vec<f64> = by_label.iter().map(|_| -(1.0 - uniform(rng)).ln()).collect();
            let total: f64 = shares.iter().sum();
            let draw = |_| {
                let mut mark = uniform(rng) * total;
                let label = shares.iter().position(|share| {
                    mark -= share;
                    mark < 0.0
                });
                let of_label = &by_label[label.unwrap_or(classes - 1)];
                of_label[below(rng, of_label.len())]
            };
            (0..labels.len() / nodes).map(draw).collect()
        };
        (0..nodes).map(shard).collect()
    }

    /// Test accuracy in percent.
    fn accuracy(&self, x: &[f64], scratch: &mut Scratch) -> f64 {
        100.0 * self.model.evaluate(&narrow(x), Split::Test, scratch).accuracy
    }
}

/// Trains for `rounds` rounds.
///
/// # Errors
/// If training diverges or a rule refuses its vectors.
pub fn run(
    task: &ImageTask,
    setup: Arena,
    seed: u64,
    rounds: usize,
    fault: Threat,
    scheme: Defense<'_>,
) -> Result<ArenaResult> {
    let mut group = Group::new(task, setup, seed, fault)?;
    let mut curve =
        ArenaResult { accuracy: vec![], consensus: vec![], worst: f64::INFINITY, seconds: 0.0 };
    for round in 0..rounds {
        let step = setup.step / (1 + round / setup.span) as f64;
        group.half_step(step)?;
        let begin = cpu_seconds();
        group.mix(step, scheme)?;
        curve.seconds += (cpu_seconds() - begin) / rounds as f64;
        if (round + 1) % setup.span == 0 {
            curve.accuracy.push(task.accuracy(group.nodes[0].x(), &mut group.scratch));
            curve.consensus.push(group.consensus());
        }
    }
    let differ = !matches!(scheme, Defense::Average);
    for node in group.nodes.iter().take(if differ { group.nodes.len() } else { 1 }) {
        curve.worst = curve.worst.min(task.accuracy(node.x(), &mut group.scratch));
    }
    Ok(curve)
}

/// The honest nodes of a run.
struct Group<'a> {
    task: &'a ImageTask,
    setup: Arena,
    fault: Threat,
    shards: Vec<Vec<u32>>,
    nodes: Vec<Node>,
    /// Mean gradient on flipped labels, if the attack is label flipping.
    flipped: Vec<f64>,
    next: Vec<Vec<f64>>,
    rng: ChaCha8Rng,
    scratch: Scratch,
}

impl<'a> Group<'a> {
    fn new(task: &'a ImageTask, setup: Arena, seed: u64, fault: Threat) -> Result<Group<'a>> {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let honest = setup.nodes - if fault == Threat::None { 0 } else { setup.faulty };
        let x = task.start(&mut rng);
        let shards = task.shards(honest, &mut rng);
        let config = Config { nodes: setup.nodes, faulty: setup.faulty, beta: setup.beta };
        let nodes = vec![Node::new(config, x.clone())?; honest];
        let zero = vec![0.0; x.len()];
        let next = vec![zero.clone(); honest];
        let scratch = Scratch::default();
        Ok(Group { task, setup, fault, shards, nodes, flipped: zero, next, rng, scratch })
    }

    /// Computes momentum and half step at every honest node.
    fn half_step(&mut self, step: f64) -> Result<()> {
        let mut gradient = vec![0.0; self.flipped.len()];
        self.flipped.fill(0.0);
        let count = self.nodes.len() as f64;
        let mut rows = Vec::with_capacity(self.setup.batch);
        for (node, shard) in self.nodes.iter_mut().zip(&self.shards) {
            rows.clear();
            let batch = 0..self.setup.batch;
            rows.extend(batch.map(|_| shard[below(&mut self.rng, shard.len())]));
            if self.fault == Threat::LabelFlip {
                self.task.flipped.gradient(node.x(), &rows, &mut gradient, &mut self.scratch);
                let sums = self.flipped.iter_mut().zip(&gradient);
                sums.for_each(|(sum, value)| *sum += value / count);
            }
            self.task.model.gradient(node.x(), &rows, &mut gradient, &mut self.scratch);
            node.on_gradient(&gradient, step)?;
        }
        Ok(())
    }

    fn consensus(&self) -> f64 {
        let x: Vec<&[f64]> = self.nodes.iter().map(Node::x).collect();
        let center = attack::mean(&x);
        x.iter().map(|x| distance(x, &center)).fold(0.0, f64::max)
    }

    fn mix(&mut self, step: f64, scheme: Defense<'_>) -> Result<()> {
        let half: Vec<&[f64]> = self.nodes.iter().map(Node::x).collect();
        let mean = attack::mean(&half);
        let attack = || {
            let direction = self.fault.direction(&half, &mean, &self.flipped, step);
            let gram = Gram::new(&half, &direction, &mean);
            let factor = self.fault.factor(|factor| gram.score(factor, self.setup.faulty));
            (gram, factor, moved(&mean, &direction, factor))
        };
        match scheme {
            Defense::Average => {
                self.nodes.iter_mut().for_each(|node| node.replace(&mean));
                return Ok(());
            }
            Defense::Monna => {
                let (gram, factor, faulty) = attack();
                let weights: Vec<_> = (0..half.len())
                    .map(|node| {
                        let heard = heard(&mut self.rng, node, half.len(), self.setup);
                        nearest_weights(&gram, factor, node, &heard, self.setup)
                    })
                    .collect();
                let mut vectors = half;
                vectors.push(&faulty);
                combine(&vectors, &weights, &mut self.next);
            }
            Defense::Rule { rule, graph } => {
                let (.., faulty) = attack();
                let shared = graph.is_none() && !rule.is_centered();
                for node in 0..half.len() {
                    if shared && node > 0 {
                        let (first, rest) = self.next.split_at_mut(1);
                        rest[node - 1].copy_from_slice(&first[0]);
                        continue;
                    }
                    let half_step = |j: usize| if j < half.len() { half[j] } else { &faulty[..] };
                    let mut held = vec![half[node]];
                    match graph {
                        Some(graph) => held.extend(graph[node].iter().map(|&j| half_step(j))),
                        None => {
                            let others = (0..self.setup.nodes).filter(|&j| j != node);
                            held.extend(others.map(half_step));
                        }
                    }
                    rule.combine(0, &held, &mut self.next[node])?;
                }
            }
        }
        for (node, next) in self.nodes.iter_mut().zip(&self.next) {
            node.replace(next);
        }
        Ok(())
    }
}

impl Threat {
    /// The vector per unit of factor that is added to the mean of honest half steps.
    fn direction(self, half: &[&[f64]], mean: &[f64], flipped: &[f64], step: f64) -> Vec<f64> {
        match self {
            Threat::None => vec![0.0; mean.len()],
            Threat::SignFlip => mean.iter().map(|value| -2.0 * value).collect(),
            Threat::LabelFlip => flipped.iter().map(|value| -step * value).collect(),
            Threat::Searched(attack) | Threat::Fixed(attack, _) => attack.direction(half, mean),
        }
    }

    fn factor(self, score: impl FnMut(f64) -> f64) -> f64 {
        match self {
            Threat::None | Threat::SignFlip | Threat::LabelFlip => 1.0,
            Threat::Fixed(_, factor) => factor,
            Threat::Searched(_) => attack::search(16, score).0,
        }
    }
}

/// The other honest nodes whose half steps a node holds when the round closes.
fn heard(rng: &mut ChaCha8Rng, node: usize, honest: usize, setup: Arena) -> Vec<usize> {
    let mut others: Vec<usize> = (0..honest).filter(|&j| j != node).collect();
    let count = setup.nodes - 2 * setup.faulty - 1;
    for place in 0..count {
        let drawn = place + below(rng, others.len() - place);
        others.swap(place, drawn);
    }
    others.truncate(count);
    others.sort_unstable();
    others
}

/// MoNNA's mixing at one node, as weights of the honest vectors. The faulty vector is last.
fn nearest_weights(
    gram: &Gram,
    factor: f64,
    node: usize,
    heard: &[usize],
    setup: Arena,
) -> Vec<(usize, f64)> {
    let keep = setup.nodes - 2 * setup.faulty;
    debug_assert_eq!(heard.len() + 1, keep);
    // Ties keep the order of the list: the node's own vector, then by origin, then the faulty ones.
    let held = std::iter::once(node).chain(heard.iter().copied());
    let mut weights: Vec<(usize, f64)> = Vec::with_capacity(keep);
    for Neighbor { index, .. } in gram.nearest(node, held, setup.faulty, factor, keep) {
        match weights.iter_mut().find(|(known, _)| *known == index) {
            Some((_, weight)) => *weight += 1.0 / keep as f64,
            None => weights.push((index, 1.0 / keep as f64)),
        }
    }
    weights
}

/// CPU seconds of this thread on Linux, otherwise zero. Wall time would include other processes on a busy machine.
fn cpu_seconds() -> f64 {
    let text = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanoseconds = text.split(' ').next().and_then(|word| word.parse::<f64>().ok());
    nanoseconds.unwrap_or(0.0) * 1e-9
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::theory::problem::normal;

    const SETUP: Arena =
        Arena { nodes: 11, faulty: 2, batch: 1, beta: 0.5, step: 1.0, span: 1, hidden: &[] };

    fn vectors(seed: u64, count: usize, dim: usize) -> Vec<Vec<f64>> {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        (0..count).map(|_| (0..dim).map(|_| 1.0 + normal(&mut rng)).collect()).collect()
    }

    #[test]
    fn mixing_by_the_gram_matrix_is_that_of_the_node() {
        for seed in 0..20 {
            let half = vectors(seed, 9, 700);
            let half: Vec<&[f64]> = half.iter().map(Vec::as_slice).collect();
            let mean = attack::mean(&half);
            let direction = Attack::Alie.direction(&half, &mean);
            let gram = Gram::new(&half, &direction, &mean);
            let faulty = moved(&mean, &direction, 0.7);
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let heard = heard(&mut rng, 4, 9, SETUP);
            let weights = nearest_weights(&gram, 0.7, 4, &heard, SETUP);
            let mut list = half.clone();
            list.push(&faulty);
            let mut fast = [vec![0.0; 700]];
            combine(&list, &[weights], &mut fast);

            let config = Config { nodes: 11, faulty: 2, beta: 0.5 };
            let mut node = Node::new(config, half[4].to_vec()).unwrap();
            let honest = heard.iter().map(|&j| half[j]);
            node.mix(&Vec::from_iter(honest.chain([&faulty[..]; 2])));
            let off = distance(node.x(), &fast[0]);
            assert!(off < 1e-12, "seed {seed}: {off}");
        }
    }
}
