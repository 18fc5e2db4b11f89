//! DeComFL: a server and its clients exchange projected gradients along shared random directions, and no vectors.
//!
//! Li et al. 2024 (arXiv 2405.15861), algorithm 1, with one local step and all clients in every round. All nodes know the
//! seeds of the P directions u:
//!
//! ```text
//! g_p = mean of all nodes' projected gradients along u_p;   x ← x − step/P · Σ g_p u_p
//! ```
//!
//! A projected gradient is a forward difference. So P projected gradients cost P + 1 forward passes.

use rumormill::base::time::Time;
use rumormill::baselines::peer::{PeerInput, PeerOutput};

use super::{BaselineMethod, LOSS_PASSES, Seat, add, ask, direction, grad, read};

/// Directions per round, P. The paper's tables have 5 and 10.
const DIRECTIONS: u64 = 10;

/// A node. The first one is also the server.
#[derive(Clone, Debug)]
pub struct DeComFl {
    seat: Seat,
    x: Vec<f64>,
    step: f64,
    round: u64,
    /// Server: the sum of the projected gradients that have arrived, and the number of nodes.
    arrived: (Vec<f64>, usize),
}

impl DeComFl {
    /// A node at its start.
    pub fn new(seat: Seat, x: Vec<f64>, step: f64) -> DeComFl {
        let arrived = (vec![0.0; DIRECTIONS as usize], 0);
        DeComFl { seat, x, step, round: 0, arrived }
    }

    /// The directions of this round.
    fn directions(&self) -> impl Iterator<Item = Vec<f64>> + use<> {
        let (dim, round) = (self.x.len(), self.round);
        (0..DIRECTIONS).map(move |p| {
            let mut u = vec![0.0; dim];
            direction(0, round * DIRECTIONS + p, &mut u);
            u
        })
    }

    /// Ends a round at a node.
    fn update(&mut self, grads: &[f64], out: &mut Vec<PeerOutput>) {
        for (u, grad) in self.directions().zip(grads) {
            add(&mut self.x, -self.step * grad / DIRECTIONS as f64, &u);
        }
        self.round += 1;
        ask(&self.x, out);
    }

    /// Adds a node's projected gradients at the server. The last ones end the round.
    fn collect(&mut self, grads: &[f64], out: &mut Vec<PeerOutput>) {
        let (sum, count) = &mut self.arrived;
        add(sum, 1.0, grads);
        *count += 1;
        if *count == self.seat.count() {
            // The server uses what the others will read.
            let mean: Vec<f64> =
                sum.iter().map(|sum| f64::from((sum / *count as f64) as f32)).collect();
            self.arrived = (vec![0.0; mean.len()], 0);
            self.seat.broadcast(self.round as u32, &mean, out);
            self.update(&mean, out);
        }
    }
}

impl BaselineMethod for DeComFl {
    fn handle(&mut self, input: PeerInput, _: Time, out: &mut Vec<PeerOutput>) {
        match input {
            PeerInput::Wake => ask(&self.x, out),
            PeerInput::Gradient(gradient) => {
                let grads: Vec<f64> = self.directions().map(|u| grad(&gradient, &u)).collect();
                match self.seat.is_server() {
                    true => self.collect(&grads, out),
                    false => self.seat.send(0, self.round as u32, &grads, out),
                }
            }
            PeerInput::Frame { bytes, .. } => {
                let (_, grads) = read(&bytes);
                match self.seat.is_server() {
                    true => self.collect(&grads, out),
                    false => self.update(&grads, out),
                }
            }
            _ => {}
        }
    }

    fn x(&self) -> &[f64] {
        &self.x
    }

    fn round(&self) -> Option<u64> {
        Some(self.round)
    }

    fn passes(&self) -> u64 {
        LOSS_PASSES * (DIRECTIONS + 1)
    }
}
