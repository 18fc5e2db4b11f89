//! How frames travel between simulated nodes.
//!
//! ```text
//! frame ─► queue of the sender's upload ─► rate of the connection ─► delay ─► neighbor
//! ```
//!
//! With `packet_loss` p, links are like TCP. A frame of L bytes costs L/(1 − p) bytes. With probability 1 − (1 − p)^k,
//! one of its k packets is sent again, which takes another round trip. The rate of a connection is at most
//!
//! ```text
//! MSS/RTT · √(3/2p)      Mathis, Semke, Mahdavi, Ott 1997, equation 3
//! ```

use std::collections::{BTreeMap, BTreeSet};

use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use smart_default::SmartDefault;

/// The properties of all links. Frames keep their order unless `reorder` is positive.
#[derive(Clone, Debug, SmartDefault)]
pub struct LinkModel {
    /// The shortest delay.
    #[default(Time::from_millis(1))]
    pub latency: Time,
    /// An additional delay, drawn uniformly from 0 to this.
    #[default(Time::from_millis(1))]
    pub jitter: Time,
    /// Standard deviation of the logarithm of a log-normal factor on the whole delay. The factor's median is 1.
    pub sigma: f64,
    /// Probability that a frame is lost for good.
    pub loss: f64,
    /// Probability that a frame arrives twice.
    pub duplication: f64,
    /// Probability that a frame overtakes the ones before it.
    pub reorder: f64,
    /// Probability that a packet is lost and sent again.
    pub packet_loss: f64,
    /// Bytes per second that a node can send to all other nodes together; infinity means no limit.
    #[default(f64::INFINITY)]
    pub upload: f64,
}

/// Payload of a TCP packet on Ethernet, in bytes.
const PACKET: f64 = 1460.0;

impl LinkModel {
    /// Time of a round trip without a queue.
    pub fn round_trip(&self) -> Time {
        self.latency + self.latency + self.jitter
    }

    /// Bytes per second that one connection can carry; infinity means no limit.
    pub fn connection_rate(&self) -> f64 {
        PACKET / self.round_trip().as_secs_f64() * (1.5 / self.packet_loss).sqrt()
    }

    /// Bytes on the wire for a frame, with the packets that are sent again.
    pub fn cost(&self, frame: usize) -> u64 {
        (frame as f64 / (1.0 - self.packet_loss)).round() as u64
    }
}

/// The links of a network: their queues, and the generator of everything random on them.
#[derive(Clone, Debug)]
pub struct Links {
    /// Their properties.
    pub model: LinkModel,
    /// The links with properties of their own, by their lower and their higher end.
    pub edges: BTreeMap<(usize, usize), LinkModel>,
    /// Bytes of all frames sent so far, including lost frames and packets that were sent again.
    pub bytes: u64,
    /// The partitions, oldest first: groups of nodes that are cut off from all others.
    pub cuts: Vec<BTreeSet<usize>>,
    /// When a node's upload is free.
    uploads: BTreeMap<usize, Time>,
    /// When the connection from one node to another is free.
    connections: BTreeMap<(usize, usize), Time>,
    /// Arrival time of the last frame from one node to another.
    arrivals: BTreeMap<(usize, usize), Time>,
    rng: KeyedRng,
}

impl Links {
    /// Links without frames.
    pub fn new(model: LinkModel, seed: u64) -> Links {
        Links {
            model,
            edges: BTreeMap::new(),
            bytes: 0,
            cuts: Vec::new(),
            uploads: BTreeMap::new(),
            connections: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            rng: KeyedRng::from_seed("rumormill v1 simulated network", seed, 0),
        }
    }

    /// The properties of the link between two nodes.
    pub fn between(&self, a: usize, b: usize) -> &LinkModel {
        self.edges.get(&(a.min(b), a.max(b))).unwrap_or(&self.model)
    }

    /// Whether no partition separates two nodes.
    pub fn carries(&self, a: usize, b: usize) -> bool {
        self.cuts.iter().all(|cut| cut.contains(&a) == cut.contains(&b))
    }

    /// Whether something of this probability happens.
    pub fn chance(&mut self, probability: f64) -> bool {
        probability > 0.0 && self.rng.unit_f64() < probability
    }

    /// A delay multiplied by the random factor of the links' distribution.
    pub fn stretched(&mut self, span: Time) -> Time {
        if self.model.sigma == 0.0 {
            return span;
        }
        // Box–Muller; the second of the pair is dropped.
        let radius = (-2.0 * self.rng.unit_f64().ln()).sqrt();
        let normal = radius * (std::f64::consts::TAU * self.rng.unit_f64()).cos();
        Time::from_secs_f64(span.as_secs_f64() * (self.model.sigma * normal).exp())
    }

    /// Sends a frame of `len` bytes. Returns when it arrives, and whether it arrives twice; `None` if it is lost.
    /// `open` says whether the link carries anything.
    pub fn send(
        &mut self,
        from: usize,
        to: usize,
        len: usize,
        now: Time,
        open: bool,
    ) -> Option<(Time, bool)> {
        let model = self.between(from, to).clone();
        let cost = model.cost(len);
        self.bytes += cost;
        let sent = self.sent(from, to, cost as f64, now);
        if !open || self.chance(model.loss) {
            return None;
        }
        let jitter = Time((self.rng.unit_f64() * model.jitter.0 as f64) as u64);
        let mut arrival = sent + self.stretched(model.latency + jitter);
        let packets = (len as f64 / PACKET).ceil();
        if self.chance(1.0 - (1.0 - model.packet_loss).powf(packets)) {
            arrival = arrival + model.round_trip();
        }
        if !self.chance(model.reorder) {
            let last = self.arrivals.entry((from, to)).or_default();
            arrival = arrival.max(*last);
            *last = arrival;
        }
        Some((arrival, self.chance(model.duplication)))
    }

    /// When the last byte of a frame leaves the sender.
    fn sent(&mut self, from: usize, to: usize, bytes: f64, now: Time) -> Time {
        let after = |free: &mut Time, rate: f64| {
            if rate.is_finite() {
                *free = now.max(*free) + Time::from_secs_f64(bytes / rate);
            }
            now.max(*free)
        };
        let upload = after(self.uploads.entry(from).or_default(), self.model.upload);
        let rate = self.between(from, to).connection_rate();
        upload.max(after(self.connections.entry((from, to)).or_default(), rate))
    }
}

/// What happens next in a simulation: a queue ordered by time, then by the order of planning.
#[derive(Clone, Debug, SmartDefault)]
pub struct Agenda<T> {
    queue: BTreeMap<(Time, u64), T>,
    sequence: u64,
}

impl<T> Agenda<T> {
    /// Plans something.
    pub fn push(&mut self, time: Time, what: T) {
        self.sequence += 1;
        self.queue.insert((time, self.sequence), what);
    }

    /// Takes what happens next, unless it happens after `limit`.
    pub fn pop(&mut self, limit: Time) -> Option<(Time, T)> {
        let next = self.queue.first_entry().filter(|next| next.key().0 <= limit)?;
        Some((next.key().0, next.remove()))
    }

    /// All that is planned.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.queue.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn home() -> LinkModel {
        LinkModel {
            latency: Time::from_millis(20),
            jitter: Time::ZERO,
            upload: 1.25e6,
            ..LinkModel::default()
        }
    }

    #[test]
    fn frames_wait_for_the_upload_of_their_sender_only() {
        let mut links = Links::new(home(), 1);
        // 125,000 bytes take 0.1 s at 1.25 MB/s, and 20 ms to arrive.
        let mut arrives = |from, to| links.send(from, to, 125_000, Time::ZERO, true).unwrap().0;
        assert_eq!(arrives(0, 1), Time::from_millis(120));
        assert_eq!(arrives(0, 2), Time::from_millis(220));
        assert_eq!(arrives(3, 1), Time::from_millis(120));
        assert_eq!(links.bytes, 375_000);
    }

    #[test]
    fn one_percent_of_lost_packets_limits_a_connection_as_mathis_says() {
        let model = LinkModel { packet_loss: 0.01, ..home() };
        // 1460 / 0.04 · √150, by hand.
        assert!((model.connection_rate() - 447_032.0).abs() < 1.0, "{}", model.connection_rate());
        assert_eq!(model.cost(99_000), 100_000);
        assert_eq!(home().connection_rate(), f64::INFINITY);
    }

    #[test]
    fn what_is_planned_for_one_time_happens_in_the_order_of_planning() {
        let mut agenda = Agenda::default();
        for (time, what) in [(2, 'c'), (1, 'a'), (1, 'b')] {
            agenda.push(Time(time), what);
        }
        let order: Vec<char> =
            std::iter::from_fn(|| agenda.pop(Time(1))).map(|next| next.1).collect();
        assert_eq!(order, ['a', 'b']);
        assert_eq!(agenda.iter().count(), 1);
    }
}
