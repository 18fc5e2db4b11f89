//! FedFix: federated averaging at fixed times, with whatever changes have arrived.
//!
//! Fraboni, Vidal, Kameni, Lorenzi 2023 (arXiv 2206.10189). A node never waits for slower ones, only for the next fixed
//! time. A change that took τ intervals counts τ times, so that slow nodes have as much influence as fast ones:
//!
//! ```text
//! Δ_i = x − (x after local steps);   every interval:  x ← x − 1/n Σ τ_i Δ_i over the changes that arrived
//! ```
//!
//! All nodes have equally important data here. Changes that took more than [`INTERVALS_MAX`] intervals are dropped.

use rumormill::base::time::Time;
use rumormill::baselines::peer::{PeerInput, PeerOutput};

use super::{BaselineMethod, Seat, Trip, add, ask, read};

/// Local steps per change, as in [`fedavg`](super::fedavg).
const LOCAL: u32 = 20;

/// The interval. In this time most nodes of the comparison take their local steps and exchange two vectors, also over home
/// links.
const INTERVAL: Time = Time::from_millis(2500);

/// Most intervals for a change.
const INTERVALS_MAX: u32 = 20;

/// A node. The first one is also the server.
#[derive(Clone, Debug)]
pub struct FedFix {
    seat: Seat,
    trip: Trip,
    /// Server: the model, and the number of intervals so far.
    model: Vec<f64>,
    version: u32,
    /// Server: the end of this interval, once it has started.
    next: Option<Time>,
    /// Server: changes that arrived in this interval, with their nodes and the versions that they began from.
    arrived: Vec<(usize, u32, Vec<f64>)>,
}

impl FedFix {
    /// A node at its start.
    pub fn new(seat: Seat, x: Vec<f64>, step: f64) -> FedFix {
        let model = x.clone();
        let trip = Trip::new(x, step, LOCAL);
        FedFix { seat, trip, model, version: 0, next: None, arrived: Vec::new() }
    }

    /// Averages the changes that arrived at the server in an interval. Sends the new model to the nodes that sent them.
    fn average(&mut self, out: &mut Vec<PeerOutput>) {
        self.version += 1;
        let arrived = std::mem::take(&mut self.arrived);
        for (_, version, change) in &arrived {
            let intervals = self.version - version;
            if intervals <= INTERVALS_MAX {
                add(&mut self.model, -f64::from(intervals) / self.seat.count() as f64, change);
            }
        }
        for (node, ..) in arrived {
            match node == self.seat.me {
                true => self.trip.begin(self.version, self.model.clone(), out),
                false => self.seat.send(node, self.version, &self.model, out),
            }
        }
    }
}

impl BaselineMethod for FedFix {
    fn handle(&mut self, input: PeerInput, now: Time, out: &mut Vec<PeerOutput>) {
        match input {
            PeerInput::Wake => match self.next {
                Some(next) if now >= next => {
                    self.next = Some(next + INTERVAL);
                    self.average(out);
                }
                Some(_) => {}
                None => {
                    self.next = Some(now + INTERVAL);
                    ask(&self.trip.inner, out);
                }
            },
            PeerInput::Gradient(gradient) => {
                let Some((version, change)) = self.trip.take(&gradient, out) else { return };
                match self.seat.is_server() {
                    true => self.arrived.push((self.seat.me, version, change)),
                    false => self.seat.send(0, version, &change, out),
                }
            }
            PeerInput::Frame { from, bytes } => {
                let (version, vector) = read(&bytes);
                match self.seat.is_server() {
                    true => self.arrived.push((self.seat.number(from), version, vector)),
                    false => self.trip.begin(version, vector, out),
                }
            }
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.next.filter(|_| self.seat.is_server())
    }

    fn x(&self) -> &[f64] {
        match self.seat.is_server() {
            true => &self.model,
            false => &self.trip.base,
        }
    }
}
