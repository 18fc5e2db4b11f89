//! MoNNA: momentum, a half step, and the average of the nearest neighbors' half steps.
//!
//! Source: S. Farhadkhani, R. Guerraoui, N. Gupta, L.-N. Hoang, R. Pinot, J. Stephan, "Robust Collaborative Learning
//! with Linear Gradient Overhead" (MoNNA), ICML 2023. There are `n` nodes on a complete graph, at most `f` of them
//! faulty. A round at every honest node:
//!
//! ```text
//! m ← β m + (1 − β) g            momentum
//! x½ = x − γ m                   half step; only this is sent
//! hold n − f half steps, including the node's own
//! x ← mean of the n − 2f of them nearest to the node's own x½ (Euclidean; its own distance is 0)
//! ```
//!
//! | symbol | here | meaning |
//! |---|---|---|
//! | n, f | `nodes`, `faulty` | all participants; how many of them may be faulty |
//! | β | `beta` | momentum factor |
//! | γ | `step_size` | step of the round |
//!
//! [`nearest`] works on any list and keeps any number of vectors. On a *full* list of `n` vectors it gives the variant
//! that keeps `n − f`. Attack searches and [`Nna`](super::rule::VectorRule::Nna) use this variant.
//!
//! If distances are equal, the node's own vector comes first, then the smaller origin. Two things differ from the
//! published program. Vectors that are not finite are rejected when they arrive. (In the program, a NaN
//! spreads to every node.) And each peer counts only once.
//!
//! "Asynchronous" in the paper means that a round closes on `n − f` arrivals. The theory covers no pairwise gossip and
//! no sparse graph.

use thiserror::Error;

use crate::aggregation::nearest::{self, Neighbor};

/// The configuration of a MoNNA node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// Number of all nodes, n.
    pub nodes: usize,
    /// Maximum number of faulty nodes, f; `2f < n`. (The proof needs `n > 11f`; the paper's experiments exceed this.)
    pub faulty: usize,
    /// Momentum factor in [0, 1); 0.99 in the paper. A larger factor averages over more rounds and reacts more slowly.
    pub beta: f64,
}

/// Why a node cannot be made of this configuration.
#[derive(Clone, Copy, Debug, Error, PartialEq)]
pub enum ConfigError {
    /// Half of the nodes or more may be faulty: no honest majority is left.
    #[error("{faulty} faulty of {nodes} nodes: fewer than half must be faulty")]
    Faulty {
        /// n.
        nodes: usize,
        /// f.
        faulty: usize,
    },
    /// The momentum factor is outside [0, 1).
    #[error("beta must be in [0, 1), got {beta}")]
    Beta {
        /// β as given.
        beta: f64,
    },
}

/// This node's own gradient is not finite. Momentum and parameters are unchanged.
#[derive(Clone, Copy, Debug, Error, PartialEq)]
#[error("the gradient is not finite: training diverged")]
pub struct GradientNotFinite;

/// One node: parameters and momentum.
#[derive(Clone, Debug)]
pub struct Node {
    config: Config,
    /// The parameters; between `on_gradient` and `mix`, the half step.
    x: Vec<f64>,
    momentum: Vec<f64>,
    mixed: Vec<f64>,
}

impl Node {
    /// A node that starts from `x` with zero momentum.
    ///
    /// # Errors
    /// When the configuration is impossible.
    pub fn new(config: Config, x: Vec<f64>) -> Result<Node, ConfigError> {
        let Config { nodes, faulty, beta } = config;
        if 2 * faulty >= nodes {
            return Err(ConfigError::Faulty { nodes, faulty });
        }
        if !(0.0..1.0).contains(&beta) {
            return Err(ConfigError::Beta { beta });
        }
        let zero = vec![0.0; x.len()];
        Ok(Node { config, x, momentum: zero.clone(), mixed: zero })
    }

    /// The parameters. After [`on_gradient`](Node::on_gradient), they are the half step to send.
    pub fn x(&self) -> &[f64] {
        &self.x
    }

    /// The momentum; it is never mixed.
    pub fn momentum(&self) -> &[f64] {
        &self.momentum
    }

    /// Updates the momentum and makes the half step.
    ///
    /// # Errors
    /// If the gradient is not finite.
    ///
    /// # Panics
    /// If the lengths of `gradient` and `x` differ.
    pub fn on_gradient(
        &mut self,
        gradient: &[f64],
        step_size: f64,
    ) -> Result<(), GradientNotFinite> {
        assert_eq!(gradient.len(), self.x.len(), "a gradient has the length of x");
        if !is_finite(gradient) {
            return Err(GradientNotFinite);
        }
        let beta = self.config.beta;
        for ((x, m), g) in self.x.iter_mut().zip(&mut self.momentum).zip(gradient) {
            *m = beta * *m + (1.0 - beta) * g;
            *x -= step_size * *m;
        }
        Ok(())
    }

    /// Sets the parameters to the result of another rule, for comparisons. The momentum does not change.
    ///
    /// # Panics
    /// If the length differs from that of the node's parameters.
    pub fn replace(&mut self, x: &[f64]) {
        self.x.copy_from_slice(x);
    }

    /// Closes the round with the half steps of `n − f − 1` other nodes, in the order of their origins. `x` becomes the mean
    /// of the `n − 2f` nearest half steps, including this node's own. All must be finite.
    ///
    /// # Panics
    /// If the number of half steps or a length is wrong.
    pub fn mix(&mut self, received: &[&[f64]]) {
        let Config { nodes, faulty, .. } = self.config;
        assert_eq!(received.len(), nodes - faulty - 1, "a round closes on n − f half steps");
        // This node's own vector comes first. Equal distances keep this order.
        let list = [&[&self.x[..]], received].concat();
        let kept = nearest(&self.x, &list, nodes - 2 * faulty);
        average(kept.iter().map(|neighbor| list[neighbor.index]), &mut self.mixed);
        std::mem::swap(&mut self.x, &mut self.mixed);
    }
}

/// The `keep` vectors of a list that are nearest to the pivot, nearest first. Equal distances keep the order of the
/// list. All vectors must be finite.
///
/// # Panics
/// If `keep` exceeds the list or lengths differ.
pub fn nearest(pivot: &[f64], list: &[&[f64]], keep: usize) -> Vec<Neighbor> {
    assert!(keep <= list.len(), "no more can be kept than there are");
    nearest::nearest(0..list.len(), keep, |index| distance(pivot, list[index]))
}

/// The Euclidean distance of two vectors of equal length.
///
/// # Panics
/// If the lengths differ.
pub fn distance(a: &[f64], b: &[f64]) -> f64 {
    assert_eq!(a.len(), b.len(), "vectors of one run have one length");
    // Four fixed lanes let the compiler vectorize, and the order of the sum is always the same.
    let mut lanes = [0.0f64; 4];
    let ((a_blocks, a_rest), (b_blocks, b_rest)) = (a.as_chunks::<4>(), b.as_chunks::<4>());
    let rest: f64 = a_rest.iter().zip(b_rest).map(|(a, b)| (a - b).powi(2)).sum();
    for (a, b) in a_blocks.iter().zip(b_blocks) {
        for (lane, (a, b)) in lanes.iter_mut().zip(a.iter().zip(b)) {
            *lane += (a - b) * (a - b);
        }
    }
    (lanes[0] + lanes[1] + lanes[2] + lanes[3] + rest).sqrt()
}

/// Writes the mean of some vectors. They are summed in the given order.
///
/// # Panics
/// If there are no vectors.
pub fn average<'a>(vectors: impl Iterator<Item = &'a [f64]>, out: &mut [f64]) {
    out.fill(0.0);
    let mut count = 0usize;
    for vector in vectors {
        count += 1;
        for (sum, value) in out.iter_mut().zip(vector) {
            *sum += value;
        }
    }
    assert!(count > 0, "an average is over something");
    for sum in out {
        *sum /= count as f64;
    }
}

pub(super) fn is_finite(vector: &[f64]) -> bool {
    vector.iter().all(|value| value.is_finite())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const CONFIG: Config = Config { nodes: 5, faulty: 1, beta: 0.5 };

    fn node(x: f64) -> Node {
        Node::new(CONFIG, vec![x]).unwrap()
    }

    #[test]
    fn a_round_by_hand() {
        let mut node = node(1.0);
        node.on_gradient(&[4.0], 0.25).unwrap();
        // m = 2, half step 0.5.
        assert_eq!((node.x(), node.momentum()), (&[0.5][..], &[2.0][..]));
        // Three of 0.5, 1.0, 0.0 and 100 are kept. The 100 is not.
        node.mix(&[&[100.0], &[1.0], &[0.0]]);
        assert_eq!(node.x(), [0.5]);
    }

    #[test]
    fn ties_go_to_the_own_vector_then_to_the_smaller_origin() {
        let config = Config { nodes: 3, faulty: 1, beta: 0.0 };
        let mut node = Node::new(config, vec![0.0]).unwrap();
        node.mix(&[&[0.0]]);
        assert_eq!(node.x(), [0.0]);
        // The node keeps its own 0. Of 2 and −2, at equal distance, the earlier one is kept.
        let mut node = Node::new(Config { nodes: 4, ..config }, vec![0.0]).unwrap();
        node.mix(&[&[-2.0], &[2.0]]);
        assert_eq!(node.x(), [-1.0]);
    }

    #[test]
    fn a_gradient_that_is_not_finite_is_refused_and_changes_nothing() {
        let mut node = node(1.0);
        assert_eq!(node.on_gradient(&[f64::INFINITY], 0.1), Err(GradientNotFinite));
        assert_eq!((node.x(), node.momentum()), (&[1.0][..], &[0.0][..]));
    }

    #[test]
    fn f_far_vectors_are_ignored_and_f_plus_one_are_not() {
        let (mut held, mut lost) = (node(1.0), node(1.0));
        held.mix(&[&[1.1], &[0.9], &[1e6]]);
        lost.mix(&[&[1.1], &[1e6], &[1e6]]);
        assert!((held.x()[0] - 1.0).abs() < 0.1 && lost.x()[0] > 1e5);
    }

    #[test]
    fn impossible_configurations_are_refused() {
        let new =
            |nodes, faulty, beta| Node::new(Config { nodes, faulty, beta }, vec![0.0]).map(|_| ());
        assert_matches!(new(4, 2, 0.5), Err(ConfigError::Faulty { .. }));
        assert_matches!(new(5, 2, 1.0), Err(ConfigError::Beta { .. }));
        assert_matches!(new(5, 2, f64::NAN), Err(ConfigError::Beta { .. }));
        assert!(new(5, 2, 0.0).is_ok());
    }
}
