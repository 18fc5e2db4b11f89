//! SeedFlood: each projected gradient floods the graph together with the seed of its direction.
//!
//! Kim and Lee 2026 (arXiv 2602.18181). Every node measures along its own random directions. It applies each
//! projected gradient once, its own or another node's, and passes it on:
//!
//! ```text
//! x ← x − step/n · projected gradient · u(seed)
//! ```
//!
//! A node does not wait for projected gradients that are under way. The paper's directions lie in a subspace, which saves time for
//! large models; here they are dense.

use std::collections::BTreeSet;

use rumormill::base::time::Time;
use rumormill::baselines::peer::{PeerInput, PeerOutput};

use super::{BaselineMethod, LOSS_PASSES, Seat, add, ask, direction, grad, read};

/// Gradients of a node that are remembered, so that none is applied twice. More are never under way.
const REMEMBERED: u64 = 1024;

/// A node.
#[derive(Clone, Debug)]
pub struct SeedFlood {
    seat: Seat,
    x: Vec<f64>,
    step: f64,
    /// Number of projected gradients that this node has measured.
    measured: u64,
    /// The projected gradients that were applied lately, by node and number.
    seen: BTreeSet<(usize, u64)>,
    direction: Vec<f64>,
}

impl SeedFlood {
    /// A node at its start.
    pub fn new(seat: Seat, x: Vec<f64>, step: f64) -> SeedFlood {
        let direction = vec![0.0; x.len()];
        SeedFlood { seat, x, step, measured: 0, seen: BTreeSet::new(), direction }
    }

    /// Applies a projected gradient. Returns `false` if it was known.
    fn apply(&mut self, origin: usize, number: u64, grad: f64) -> bool {
        if !self.seen.insert((origin, number)) {
            return false;
        }
        self.seen.remove(&(origin, number.wrapping_sub(REMEMBERED)));
        direction(origin, number, &mut self.direction);
        add(&mut self.x, -self.step / self.seat.count() as f64 * grad, &self.direction);
        true
    }

    fn pass_on(&self, news: &[f64], but: usize, out: &mut Vec<PeerOutput>) {
        for &to in self.seat.neighbors.iter().filter(|&&to| to != but && !news.is_empty()) {
            self.seat.send(to, 0, news, out);
        }
    }
}

impl BaselineMethod for SeedFlood {
    fn handle(&mut self, input: PeerInput, _: Time, out: &mut Vec<PeerOutput>) {
        match input {
            PeerInput::Wake => ask(&self.x, out),
            PeerInput::Gradient(gradient) => {
                let (me, number) = (self.seat.me, self.measured);
                self.measured += 1;
                direction(me, number, &mut self.direction);
                // All nodes use the value that crosses the links.
                let grad = f64::from(grad(&gradient, &self.direction) as f32);
                self.apply(me, number, grad);
                self.pass_on(&[me as f64, number as f64, grad], me, out);
                ask(&self.x, out);
            }
            PeerInput::Frame { from, bytes } => {
                let (_, grads) = read(&bytes);
                // Numbers of nodes and directions are exact in f32 up to 2²⁴.
                let (grads, _) = grads.as_chunks::<3>();
                let news = grads.iter().filter(|[origin, number, grad]| {
                    self.apply(*origin as usize, *number as u64, *grad)
                });
                let news: Vec<f64> = news.flatten().copied().collect();
                self.pass_on(&news, self.seat.number(from), out);
            }
            _ => {}
        }
    }

    fn x(&self) -> &[f64] {
        &self.x
    }

    fn passes(&self) -> u64 {
        2 * LOSS_PASSES
    }
}
