//! Ring all-reduce: the mean of a vector over all nodes, for `2 (n − 1)/n` vectors sent per node.
//!
//! Patarasuk and Yuan 2009, section 3. A vector has n parts. In step s, node i sends part i − s to node i + 1. In the
//! first n − 1 steps the receiver adds the part, and in the last n − 1 steps it copies the part.

use std::collections::BTreeMap;

use rumormill::baselines::peer::PeerOutput;

use super::{Seat, add, read};

/// One node's part in all-reduces, one after another.
#[derive(Clone, Debug)]
pub struct AllReduce {
    seat: Seat,
    /// The vector that is being reduced.
    vector: Option<Vec<f64>>,
    /// Number of parts received since the start of the run.
    received: u32,
    /// Parts that arrived early, by their number. The left neighbor is at most one all-reduce ahead.
    early: BTreeMap<u32, Vec<f64>>,
}

impl AllReduce {
    /// A node before its first all-reduce.
    pub fn new(seat: Seat) -> AllReduce {
        AllReduce { seat, vector: None, received: 0, early: BTreeMap::new() }
    }

    /// Steps of one all-reduce.
    fn steps(&self) -> u32 {
        2 * (self.seat.count() as u32 - 1)
    }

    /// The range of the part that a node sends in a step.
    fn part(&self, node: usize, step: u32) -> std::ops::Range<usize> {
        let (count, dim) = (self.seat.count(), self.vector.as_ref().map_or(0, Vec::len));
        let part = (node + 2 * count - step as usize) % count;
        part * dim / count..(part + 1) * dim / count
    }

    /// Begins with this node's vector. Returns the mean if it is complete.
    pub fn begin(&mut self, vector: Vec<f64>, out: &mut Vec<PeerOutput>) -> Option<Vec<f64>> {
        self.vector = Some(vector);
        if self.steps() > 0 {
            self.send(0, out);
        }
        self.advance(out)
    }

    /// Takes a part. Returns the mean if it is complete.
    pub fn on_frame(&mut self, bytes: &[u8], out: &mut Vec<PeerOutput>) -> Option<Vec<f64>> {
        let (number, part) = read(bytes);
        self.early.insert(number, part);
        self.advance(out)
    }

    fn send(&self, step: u32, out: &mut Vec<PeerOutput>) {
        let Some(vector) = &self.vector else { return };
        let (seat, range) = (&self.seat, self.part(self.seat.me, step));
        seat.send((seat.me + 1) % seat.count(), self.received, &vector[range], out);
    }

    fn advance(&mut self, out: &mut Vec<PeerOutput>) -> Option<Vec<f64>> {
        let (steps, count) = (self.steps(), self.seat.count());
        self.vector.as_ref()?;
        for step in self.received.checked_rem(steps).unwrap_or(0)..steps {
            let part = self.early.remove(&self.received)?;
            let range = self.part(self.seat.me + count - 1, step);
            let own = &mut self.vector.as_mut()?[range];
            match step < steps / 2 {
                true => add(own, 1.0, &part),
                false => own.copy_from_slice(&part),
            }
            self.received += 1;
            if step + 1 < steps {
                self.send(step + 1, out);
            }
        }
        let mut mean = self.vector.take()?;
        mean.iter_mut().for_each(|value| *value /= count as f64);
        Some(mean)
    }
}
