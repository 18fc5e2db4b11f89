//! DiLoCo: many local steps, then one outer step of Nesterov's method.
//!
//! Douillard et al. 2023 (arXiv 2311.08105), algorithm 1:
//!
//! ```text
//! x_i ← H inner steps from θ;   Δ = θ − mean of all x_i
//! v ← μ v + Δ;   θ ← θ − η (Δ + μ v)
//! ```
//!
//! The inner steps are SGD. (The paper has AdamW for language models.)

use rumormill::base::time::Time;
use rumormill::baselines::peer::{PeerInput, PeerOutput};

use super::all_reduce::AllReduce;
use super::{BaselineMethod, Seat, Trip, add, ask};

/// Inner steps H. The paper has 500 in runs of 88,000 steps; runs here have some hundred.
const INNER: u32 = 20;

/// The outer learning rate η and momentum μ of the paper's section 3.
const OUTER_RATE: f64 = 0.7;
const OUTER_MOMENTUM: f64 = 0.9;

/// A node.
#[derive(Clone, Debug)]
pub struct Diloco {
    mean: AllReduce,
    /// The inner steps. They begin from θ, which is equal at all nodes. Its version is the round.
    trip: Trip,
    velocity: Vec<f64>,
}

impl Diloco {
    /// A node at its start.
    pub fn new(seat: Seat, x: Vec<f64>, step: f64) -> Diloco {
        let velocity = vec![0.0; x.len()];
        Diloco { mean: AllReduce::new(seat), trip: Trip::new(x, step, INNER), velocity }
    }
}

impl BaselineMethod for Diloco {
    fn handle(&mut self, input: PeerInput, _: Time, out: &mut Vec<PeerOutput>) {
        let mean = match input {
            PeerInput::Wake => return ask(&self.trip.inner, out),
            PeerInput::Gradient(gradient) => {
                self.trip.take(&gradient, out).and_then(|(_, moved)| self.mean.begin(moved, out))
            }
            PeerInput::Frame { bytes, .. } => self.mean.on_frame(&bytes, out),
            _ => None,
        };
        if let Some(moved) = mean {
            let (step, momentum) = (OUTER_RATE, OUTER_MOMENTUM);
            self.velocity.iter_mut().for_each(|v| *v *= momentum);
            add(&mut self.velocity, 1.0, &moved);
            let mut shared = std::mem::take(&mut self.trip.base);
            add(&mut shared, -step, &moved);
            add(&mut shared, -step * momentum, &self.velocity);
            self.trip.begin(self.trip.version + 1, shared, out);
        }
    }

    fn x(&self) -> &[f64] {
        &self.trip.base
    }

    fn round(&self) -> Option<u64> {
        Some(self.trip.version.into())
    }
}
