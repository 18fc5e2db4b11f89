//! FedAvg: the server averages models after some local steps at every node.
//!
//! McMahan et al. 2017 (arXiv 1602.05629), algorithm 1, with all clients in every round:
//!
//! ```text
//! x_i ← E local steps from x;   x ← mean of all x_i
//! ```

use rumormill::base::time::Time;
use rumormill::baselines::peer::{PeerInput, PeerOutput};

use super::{BaselineMethod, Seat, Trip, add, ask, read};

/// Local steps per round. The paper's best settings have 10 to 1,200.
const LOCAL: u32 = 20;

/// A node. The first one is also the server.
#[derive(Clone, Debug)]
pub struct FedAvg {
    seat: Seat,
    /// The local steps. They begin from the last model of the server. Its version is the round.
    trip: Trip,
    /// Server: the sum of the models that have arrived, and their number.
    arrived: (Vec<f64>, usize),
}

impl FedAvg {
    /// A node at its start.
    pub fn new(seat: Seat, x: Vec<f64>, step: f64) -> FedAvg {
        let arrived = (vec![0.0; x.len()], 0);
        FedAvg { seat, trip: Trip::new(x, step, LOCAL), arrived }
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
            self.trip.begin(self.trip.version + 1, mean, out);
        }
    }
}

impl BaselineMethod for FedAvg {
    fn handle(&mut self, input: PeerInput, _: Time, out: &mut Vec<PeerOutput>) {
        match input {
            PeerInput::Wake => ask(&self.trip.inner, out),
            PeerInput::Gradient(gradient) => match self.trip.take(&gradient, out) {
                None => {}
                Some(_) if self.seat.is_server() => self.collect(&self.trip.inner.clone(), out),
                Some(_) => self.seat.send(0, 0, &self.trip.inner, out),
            },
            PeerInput::Frame { bytes, .. } => {
                let (_, model) = read(&bytes);
                match self.seat.is_server() {
                    true => self.collect(&model, out),
                    false => self.trip.begin(self.trip.version + 1, model, out),
                }
            }
            _ => {}
        }
    }

    fn x(&self) -> &[f64] {
        &self.trip.base
    }

    fn round(&self) -> Option<u64> {
        Some(self.trip.version.into())
    }
}
