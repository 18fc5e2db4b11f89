//! FedAvg: the server averages models after some local steps at every node.
//!
//! McMahan et al. 2017 (arXiv 1602.05629), algorithm 1, with all clients in every round:
//!
//! ```text
//! x_i ← E local steps from x;   x ← mean of all x_i
//! ```

use rumormill::time::Time;
use rumormill_rivals::peer::{PeerInput, PeerOutput};

use super::{LocalSgd, Rival, Seat, add, ask, read};

/// Local steps per round. The paper's best settings have 10 to 1,200.
const LOCAL: u32 = 20;

/// A node. The first one is also the server.
#[derive(Clone, Debug)]
pub struct FedAvg {
    seat: Seat,
    local: LocalSgd,
    /// The parameters during local steps.
    inner: Vec<f64>,
    /// The last model of the server.
    shared: Vec<f64>,
    /// Server: the sum of the models that have arrived, and their number.
    arrived: (Vec<f64>, usize),
    round: u64,
}

impl FedAvg {
    /// A node at its start.
    pub fn new(seat: Seat, x: Vec<f64>, step: f64) -> FedAvg {
        let arrived = (vec![0.0; x.len()], 0);
        let local = LocalSgd::new(step, LOCAL);
        FedAvg { seat, local, shared: x.clone(), inner: x, arrived, round: 0 }
    }

    /// Begins a round at a node.
    fn begin(&mut self, model: Vec<f64>, out: &mut Vec<PeerOutput>) {
        self.inner.copy_from_slice(&model);
        self.shared = model;
        self.round += 1;
        ask(&self.inner, out);
    }

    /// Adds a model at the server. The last one ends the round.
    fn collect(&mut self, model: &[f64], out: &mut Vec<PeerOutput>) {
        let (sum, count) = &mut self.arrived;
        add(sum, 1.0, model);
        *count += 1;
        if *count == self.seat.count() {
            let mean: Vec<f64> = sum.iter().map(|sum| sum / *count as f64).collect();
            self.arrived = (vec![0.0; mean.len()], 0);
            self.seat.broadcast(0, &mean, out);
            self.begin(mean, out);
        }
    }
}

impl Rival for FedAvg {
    fn handle(&mut self, input: PeerInput, _: Time, out: &mut Vec<PeerOutput>) {
        match input {
            PeerInput::Wake => ask(&self.inner, out),
            PeerInput::Gradient(gradient) => match self.local.take(&mut self.inner, &gradient) {
                false => ask(&self.inner, out),
                true if self.seat.is_server() => self.collect(&self.inner.clone(), out),
                true => self.seat.send(0, 0, &self.inner, out),
            },
            PeerInput::Frame { bytes, .. } => {
                let (_, model) = read(&bytes);
                match self.seat.is_server() {
                    true => self.collect(&model, out),
                    false => self.begin(model, out),
                }
            }
            _ => {}
        }
    }

    fn x(&self) -> &[f64] {
        &self.shared
    }

    fn round(&self) -> Option<u64> {
        Some(self.round)
    }
}
