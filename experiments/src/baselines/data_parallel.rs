//! Synchronous data-parallel SGD, as PyTorch's DDP runs it (Li et al. 2020).
//!
//! ```text
//! g = mean of all nodes' gradients;   v ← β v + g;   x ← x − step · v
//! ```

use rumormill::base::time::Time;
use rumormill::baselines::peer::{PeerInput, PeerOutput};

use super::all_reduce::AllReduce;
use super::{BaselineMethod, Seat, add, ask};

/// Momentum factor β: the usual one.
const MOMENTUM: f64 = 0.9;

/// A node.
#[derive(Clone, Debug)]
pub struct DataParallel {
    mean: AllReduce,
    x: Vec<f64>,
    velocity: Vec<f64>,
    step: f64,
    round: u64,
}

impl DataParallel {
    /// A node at its start.
    pub fn new(seat: Seat, x: Vec<f64>, step: f64) -> DataParallel {
        let velocity = vec![0.0; x.len()];
        DataParallel { mean: AllReduce::new(seat), x, velocity, step, round: 0 }
    }
}

impl BaselineMethod for DataParallel {
    fn handle(&mut self, input: PeerInput, _: Time, out: &mut Vec<PeerOutput>) {
        let mean = match input {
            PeerInput::Wake => return ask(&self.x, out),
            PeerInput::Gradient(gradient) => self.mean.begin(gradient, out),
            PeerInput::Frame { bytes, .. } => self.mean.on_frame(&bytes, out),
            _ => None,
        };
        if let Some(gradient) = mean {
            self.velocity.iter_mut().for_each(|v| *v *= MOMENTUM);
            add(&mut self.velocity, 1.0, &gradient);
            add(&mut self.x, -self.step, &self.velocity);
            self.round += 1;
            ask(&self.x, out);
        }
    }

    fn x(&self) -> &[f64] {
        &self.x
    }

    fn round(&self) -> Option<u64> {
        Some(self.round)
    }
}
