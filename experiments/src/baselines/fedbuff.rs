//! FedBuff: asynchronous federated averaging with a buffer and bounded staleness.
//!
//! Nguyen et al. 2022 (arXiv 2106.06639), algorithms 1 and 2. A node never waits for others. Its change Δ is τ versions
//! old when it arrives, and τ is at most [`STALENESS_MAX`]:
//!
//! ```text
//! Δ_i = x − (x after local steps);   after K changes:  x ← x − 1/K Σ Δ_i/√(1 + τ_i)
//! ```

use rumormill::base::time::Time;
use rumormill::baselines::peer::{PeerInput, PeerOutput};

use super::{BaselineMethod, Seat, Trip, add, ask, read};

/// Local steps per change, as in [`fedavg`](super::fedavg).
const LOCAL: u32 = 20;

/// Changes per version, K. The paper has 10 with a thousand clients; networks here have about ten nodes.
const BUFFER: u32 = 4;

/// Older changes are dropped. A guess; the paper's largest staleness is of this order.
const STALENESS_MAX: u32 = 20;

/// A node. The first one is also the server.
#[derive(Clone, Debug)]
pub struct FedBuff {
    seat: Seat,
    trip: Trip,
    /// Server: the model, its version, the sum of the buffered changes, and their number.
    model: Vec<f64>,
    version: u32,
    buffer: (Vec<f64>, u32),
}

impl FedBuff {
    /// A node at its start.
    pub fn new(seat: Seat, x: Vec<f64>, step: f64) -> FedBuff {
        let (model, buffer) = (x.clone(), (vec![0.0; x.len()], 0));
        let trip = Trip::new(x, step, LOCAL);
        FedBuff { seat, trip, model, version: 0, buffer }
    }

    /// Adds a change at the server.
    fn collect(&mut self, version: u32, change: &[f64]) {
        let staleness = self.version - version;
        if staleness > STALENESS_MAX {
            return;
        }
        let (sum, count) = &mut self.buffer;
        add(sum, 1.0 / f64::from(1 + staleness).sqrt(), change);
        *count += 1;
        if *count == BUFFER {
            add(&mut self.model, -1.0 / f64::from(BUFFER), sum);
            self.version += 1;
            self.buffer = (vec![0.0; change.len()], 0);
        }
    }
}

impl BaselineMethod for FedBuff {
    fn handle(&mut self, input: PeerInput, _: Time, out: &mut Vec<PeerOutput>) {
        match input {
            PeerInput::Wake => ask(&self.trip.inner, out),
            PeerInput::Gradient(gradient) => {
                let Some((version, change)) = self.trip.take(&gradient, out) else { return };
                if self.seat.is_server() {
                    self.collect(version, &change);
                    self.trip.begin(self.version, self.model.clone(), out);
                } else {
                    self.seat.send(0, version, &change, out);
                }
            }
            PeerInput::Frame { from, bytes } => {
                let (version, vector) = read(&bytes);
                if self.seat.is_server() {
                    self.collect(version, &vector);
                    self.seat.send(self.seat.number(from), self.version, &self.model, out);
                } else {
                    self.trip.begin(version, vector, out);
                }
            }
            _ => {}
        }
    }

    fn x(&self) -> &[f64] {
        match self.seat.is_server() {
            true => &self.model,
            false => &self.trip.base,
        }
    }
}
