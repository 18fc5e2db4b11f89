//! The methods whose inner optimizer is AdamW, with the settings and the schedule of rumormill's sparse method.
//!
//! ```text
//! data-parallel    g = mean of all gradients;  a step along g
//! DiLoCo           H steps;  Δ = mean of all changes;  v ← μ v + Δ;  θ ← θ + η (Δ + μ v)      arXiv 2311.08105
//! SparseLoCo       H steps;  see [`super::sparseloco`]
//! ```

use rumormill::base::time::Time;
use rumormill::baselines::peer::{PeerInput, PeerOutput};

use super::all_reduce::AllReduce;
use super::sparseloco::SparseLoco;
use super::{BaselineMethod, add, ask};

/// DiLoCo's η and μ. With the few rounds of these runs, they are better than the paper's 0.7 and 0.9.
const OUTER_RATE: f64 = 0.8;
const OUTER_MOMENTUM: f64 = 0.7;

/// When a run ends.
#[derive(Clone, Copy, Debug)]
pub struct End {
    /// After this number of steps, if there is one.
    pub steps: Option<u64>,
    /// Otherwise at this time, in seconds.
    pub time_s: f64,
}

/// What the nodes exchange.
#[derive(Clone, Debug)]
pub enum Outer {
    /// Each gradient.
    DataParallel(AllReduce),
    /// Their changes. The vector is the outer momentum.
    Diloco(AllReduce, Vec<f64>),
    /// The largest parts of their changes.
    SparseLoco(SparseLoco),
}

/// A node.
#[derive(Clone, Debug)]
pub struct LocalAdamW {
    outer: Outer,
    /// The model of all nodes, and this node's own.
    shared: Vec<f64>,
    weights: Vec<f64>,
    moments: Vec<[f32; 2]>,
    rate: f64,
    local_steps: u64,
    end: End,
    steps: u64,
    round: u64,
}

impl LocalAdamW {
    /// A node at its start.
    pub fn new(outer: Outer, x: Vec<f64>, rate: f64, local_steps: u16, end: End) -> LocalAdamW {
        let (moments, local_steps) = (vec![[0.0; 2]; x.len()], local_steps.into());
        LocalAdamW {
            outer,
            shared: x.clone(),
            weights: x,
            moments,
            rate,
            local_steps,
            end,
            steps: 0,
            round: 0,
        }
    }

    /// The learning rate rises for 20 steps, and falls to zero in the last 30 % of the run.
    fn step(&mut self, gradient: &[f64], now: Time) {
        let part = self
            .end
            .steps
            .map_or(now.as_secs_f64() / self.end.time_s, |end| self.steps as f64 / end as f64);
        self.steps += 1;
        let rate = self.rate * (self.steps as f64 / 20.0).min((1.0 - part) / 0.3).clamp(0.0, 1.0);
        let [first, second] =
            [0.9_f32, 0.99].map(|beta| 1.0 / (1.0 - beta.powi(self.steps as i32)));
        let flushed = |moment: f32| if moment.abs() < 1e-30 { 0.0 } else { moment };
        for ((weight, &grad), [mean, square]) in
            self.weights.iter_mut().zip(gradient).zip(&mut self.moments)
        {
            *mean = flushed(0.9 * *mean + 0.1 * grad as f32);
            *square = flushed(0.99 * *square + 0.01 * (grad * grad) as f32);
            *weight -= rate
                * (f64::from(first * *mean / ((second * *square).sqrt() + 1e-8)) + 0.01 * *weight);
        }
    }

    /// Takes a gradient. Returns the result of the exchange that it begins, if that is complete at once.
    fn on_gradient(
        &mut self,
        gradient: Vec<f64>,
        now: Time,
        out: &mut Vec<PeerOutput>,
    ) -> Option<Vec<f64>> {
        if let Outer::DataParallel(mean) = &mut self.outer {
            return mean.begin(gradient, out);
        }
        self.step(&gradient, now);
        if !self.steps.is_multiple_of(self.local_steps) && Some(self.steps) != self.end.steps {
            ask(&self.weights, out);
            return None;
        }
        let change =
            self.weights.iter().zip(&self.shared).map(|(after, before)| after - before).collect();
        match &mut self.outer {
            Outer::SparseLoco(exchange) => exchange.begin(change, out),
            Outer::Diloco(mean, _) | Outer::DataParallel(mean) => mean.begin(change, out),
        }
    }
}

impl BaselineMethod for LocalAdamW {
    fn handle(&mut self, input: PeerInput, now: Time, out: &mut Vec<PeerOutput>) {
        let mean = match (input, &mut self.outer) {
            (PeerInput::Wake, _) => return ask(&self.weights, out),
            (PeerInput::Gradient(gradient), _) => self.on_gradient(gradient, now, out),
            (PeerInput::Frame { bytes, .. }, Outer::SparseLoco(exchange)) => {
                exchange.on_frame(bytes)
            }
            (
                PeerInput::Frame { bytes, .. },
                Outer::Diloco(mean, _) | Outer::DataParallel(mean),
            ) => mean.on_frame(&bytes, out),
            _ => None,
        };
        let Some(mean) = mean else { return };
        match &mut self.outer {
            Outer::DataParallel(_) => {
                self.step(&mean, now);
                self.shared.copy_from_slice(&self.weights);
            }
            Outer::Diloco(_, velocity) => {
                velocity.resize(mean.len(), 0.0);
                velocity
                    .iter_mut()
                    .zip(&mean)
                    .for_each(|(velocity, mean)| *velocity = OUTER_MOMENTUM * *velocity + mean);
                add(&mut self.shared, OUTER_RATE, &mean);
                add(&mut self.shared, OUTER_RATE * OUTER_MOMENTUM, velocity);
            }
            Outer::SparseLoco(_) => add(&mut self.shared, 1.0, &mean),
        }
        self.weights.copy_from_slice(&self.shared);
        self.round += 1;
        if Some(self.steps) != self.end.steps {
            ask(&self.weights, out);
        }
    }

    fn x(&self) -> &[f64] {
        &self.shared
    }

    fn round(&self) -> Option<u64> {
        Some(self.round)
    }
}
