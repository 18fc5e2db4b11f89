//! LT-ADMM: ADMM on a graph that tolerates the noise of stochastic gradients, with local steps between exchanges.
//!
//! Ren, Bastianello, Johansson, Parisini 2025 (arXiv 2501.13516), algorithm 1. Node i has a vector z_ij per neighbor j.
//! It is divided here by the penalty ρ, so that only the product c = β ρ remains:
//!
//! ```text
//! τ times:         φ ← φ − step · g(φ) − c (d x_i − Σ_j z_ij),   φ = x_i at first, d neighbors
//! then:            x_i ← φ;   m_ij = 2 x_i − z_ij goes to j
//! after m_ji:      z_ij ← (z_ij + m_ji)/2
//! ```

use std::collections::BTreeMap;

use rumormill::base::time::Time;
use rumormill::baselines::peer::{PeerInput, PeerOutput};

use super::{BaselineMethod, LocalSgd, Seat, add, ask, read};

/// Local steps τ between two exchanges. The paper's experiments have 2 to 10.
const LOCAL: u32 = 10;

/// A node.
#[derive(Clone, Debug)]
pub struct LtAdmm {
    seat: Seat,
    local: LocalSgd,
    /// φ
    x: Vec<f64>,
    /// `c (d x_i − Σ_j z_ij)` of this round.
    pull: Vec<f64>,
    /// z_ij by neighbor.
    edges: BTreeMap<usize, Vec<f64>>,
    /// Messages by round and neighbor. A neighbor is at most one round ahead.
    arrived: BTreeMap<(u32, usize), Vec<f64>>,
    round: u32,
    /// Whether the local steps of this round are done.
    waits: bool,
}

impl LtAdmm {
    /// A node at its start. All nodes start at the same `x`.
    pub fn new(seat: Seat, x: Vec<f64>, step: f64) -> LtAdmm {
        LtAdmm {
            edges: seat.neighbors.iter().map(|&other| (other, x.clone())).collect(),
            local: LocalSgd::new(step, LOCAL),
            pull: vec![0.0; x.len()],
            arrived: BTreeMap::new(),
            round: 0,
            waits: false,
            seat,
            x,
        }
    }

    /// Ends the round if all neighbors' messages are here.
    fn close(&mut self, out: &mut Vec<PeerOutput>) {
        let round = self.round;
        let here = |other: &usize| self.arrived.contains_key(&(round, *other));
        if !self.waits || !self.seat.neighbors.iter().all(here) {
            return;
        }
        // c = 1/(2 τ d): the local steps go half of the way to the mean of all z_ij.
        let share = 0.5 / f64::from(LOCAL);
        self.pull = self.x.iter().map(|x| share * x).collect();
        for (other, edge) in &mut self.edges {
            let message = self.arrived.remove(&(round, *other)).expect("just checked");
            edge.iter_mut().zip(&message).for_each(|(z, m)| *z = (*z + m) / 2.0);
            add(&mut self.pull, -share / self.seat.neighbors.len() as f64, edge);
        }
        self.round += 1;
        self.waits = false;
        ask(&self.x, out);
    }
}

impl BaselineMethod for LtAdmm {
    fn handle(&mut self, input: PeerInput, _: Time, out: &mut Vec<PeerOutput>) {
        match input {
            PeerInput::Wake => ask(&self.x, out),
            PeerInput::Gradient(gradient) => {
                let is_last = self.local.take(&mut self.x, &gradient);
                add(&mut self.x, -1.0, &self.pull);
                if !is_last {
                    return ask(&self.x, out);
                }
                for (other, edge) in &self.edges {
                    let message: Vec<f64> =
                        self.x.iter().zip(edge).map(|(x, z)| 2.0 * x - z).collect();
                    self.seat.send(*other, self.round, &message, out);
                }
                self.waits = true;
                self.close(out);
            }
            PeerInput::Frame { from, bytes } => {
                let (round, message) = read(&bytes);
                self.arrived.insert((round, self.seat.number(from)), message);
                self.close(out);
            }
            _ => {}
        }
    }

    fn x(&self) -> &[f64] {
        &self.x
    }

    fn round(&self) -> Option<u64> {
        Some(u64::from(self.round))
    }
}
