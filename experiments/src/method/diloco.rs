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

use rumormill::time::Time;
use rumormill_rivals::peer::{PeerInput, PeerOutput};

use super::all_reduce::AllReduce;
use super::{LocalSgd, Rival, Seat, add, ask};

/// Inner steps H. The paper has 500 in runs of 88,000 steps; runs here have some hundred.
const INNER: u32 = 20;

/// The outer step size η and momentum μ of the paper's section 3.
const OUTER: (f64, f64) = (0.7, 0.9);

/// A node.
#[derive(Clone, Debug)]
pub struct Diloco {
    mean: AllReduce,
    local: LocalSgd,
    /// The parameters during inner steps.
    inner: Vec<f64>,
    /// θ, equal at all nodes.
    shared: Vec<f64>,
    velocity: Vec<f64>,
    round: u64,
}

impl Diloco {
    /// A node at its start.
    pub fn new(seat: Seat, x: Vec<f64>, step: f64) -> Diloco {
        Diloco {
            mean: AllReduce::new(seat),
            local: LocalSgd::new(step, INNER),
            shared: x.clone(),
            velocity: vec![0.0; x.len()],
            inner: x,
            round: 0,
        }
    }
}

impl Rival for Diloco {
    fn handle(&mut self, input: PeerInput, _: Time, out: &mut Vec<PeerOutput>) {
        let mean = match input {
            PeerInput::Wake => return ask(&self.inner, out),
            PeerInput::Gradient(gradient) => {
                if !self.local.take(&mut self.inner, &gradient) {
                    return ask(&self.inner, out);
                }
                let moved = self.shared.iter().zip(&self.inner).map(|(shared, x)| shared - x);
                self.mean.begin(moved.collect(), out)
            }
            PeerInput::Frame { bytes, .. } => self.mean.on_frame(&bytes, out),
            _ => None,
        };
        if let Some(moved) = mean {
            let (step, momentum) = OUTER;
            self.velocity.iter_mut().for_each(|v| *v *= momentum);
            add(&mut self.velocity, 1.0, &moved);
            add(&mut self.shared, -step, &moved);
            add(&mut self.shared, -step * momentum, &self.velocity);
            self.inner.copy_from_slice(&self.shared);
            self.round += 1;
            ask(&self.inner, out);
        }
    }

    fn x(&self) -> &[f64] {
        &self.shared
    }

    fn round(&self) -> Option<u64> {
        Some(self.round)
    }
}
