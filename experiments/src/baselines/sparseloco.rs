//! The exchange of SparseLoCo (Sarfi et al. 2025, arXiv 2508.15706, algorithm 1).
//!
//! ```text
//! e ← 0.95 e + change;   sent ← the k largest of each 4,096 numbers of e, with two bits each;   e ← e − sent
//! θ ← θ + Σ sent / (senders^0.7 · N^0.3)
//! ```
//!
//! The exponent was the best of those tried on a small GPT. Every node sends its message to all others. Positions are Rice codes of
//! their gaps, so a number costs about as much as in the paper: a byte, if one of 32 is sent.

use std::collections::BTreeMap;

use rumormill::baselines::peer::PeerOutput;

use super::Seat;

const CHUNK: usize = 4096;
const KEPT: f64 = 0.95;
const SENDERS_POWER: f64 = 0.7;

/// One node's part in the exchanges.
#[derive(Clone, Debug)]
pub struct SparseLoco {
    seat: Seat,
    /// One of this many numbers is sent.
    group: usize,
    error: Vec<f64>,
    /// Number of rounds that this node has begun, and the messages of those that have not ended, by round.
    rounds: u32,
    messages: BTreeMap<u32, Vec<Vec<u8>>>,
}

impl SparseLoco {
    /// A node that sends one of `group` numbers.
    pub fn new(seat: Seat, group: u8) -> SparseLoco {
        SparseLoco {
            seat,
            group: group.into(),
            error: Vec::new(),
            rounds: 0,
            messages: BTreeMap::new(),
        }
    }

    /// Begins with this node's change. Returns the update if all messages are here.
    pub fn begin(&mut self, change: Vec<f64>, out: &mut Vec<PeerOutput>) -> Option<Vec<f64>> {
        self.error.resize(change.len(), 0.0);
        self.error
            .iter_mut()
            .zip(change)
            .for_each(|(error, change)| *error = KEPT * *error + change);
        self.rounds += 1;
        let bytes = [&self.rounds.to_le_bytes()[..], &encode(&self.error, self.group)].concat();
        decode(&bytes[4..], self.error.len(), self.group, |index, value| {
            self.error[index] -= value
        });
        let others = self.seat.members.iter().enumerate().filter(|(node, _)| *node != self.seat.me);
        out.extend(others.map(|(_, to)| PeerOutput::Send { to: *to, bytes: bytes.clone() }));
        self.on_frame(bytes)
    }

    /// Takes a message. Returns the update if it was the last one of its round.
    pub fn on_frame(&mut self, bytes: Vec<u8>) -> Option<Vec<f64>> {
        let round = u32::from_le_bytes(bytes.as_chunks().0[0]);
        let (messages, nodes) = (self.messages.entry(round).or_default(), self.seat.count());
        messages.push(bytes);
        if messages.len() < nodes {
            return None;
        }
        let mut sums = vec![(0.0, 0_usize); self.error.len()];
        // All nodes add in the same order.
        messages.sort();
        for message in self.messages.remove(&round)? {
            decode(&message[4..], sums.len(), self.group, |index, value| {
                sums[index] = (sums[index].0 + value, sums[index].1 + 1)
            });
        }
        let divisor = |senders: usize| {
            (senders.max(1) as f64).powf(SENDERS_POWER) * (nodes as f64).powf(1.0 - SENDERS_POWER)
        };
        let divisors: Vec<f64> = (0..=nodes).map(divisor).collect();
        Some(sums.into_iter().map(|(sum, senders)| sum / divisors[senders]).collect())
    }
}

/// For each chunk: two magnitudes as bfloat16, and for each chosen number its gap, its sign and which magnitude it has.
fn encode(values: &[f64], group: usize) -> Vec<u8> {
    let (mut bits, shift) = (Vec::<bool>::new(), rice_shift(group));
    let mut push = |value: u32, len: u32| bits.extend((0..len).map(|bit| value >> bit & 1 == 1));
    for chunk in values.chunks(CHUNK) {
        let (count, mut chosen) = (chunk.len().div_ceil(group), Vec::from_iter(0..chunk.len()));
        chosen
            .select_nth_unstable_by(count - 1, |a, b| chunk[*b].abs().total_cmp(&chunk[*a].abs()));
        chosen.truncate(count);
        chosen.sort_unstable();
        let sizes = || chosen.iter().map(|index| chunk[*index].abs());
        let middle = sizes().sum::<f64>() / count as f64;
        for is_large in [false, true] {
            let half = || sizes().filter(|size| (*size > middle) == is_large);
            push(
                (((half().sum::<f64>() / half().count().max(1) as f64) as f32).to_bits() + 0x8000)
                    >> 16,
                16,
            );
        }
        let mut next = 0;
        for &index in &chosen {
            let gap = (index - std::mem::replace(&mut next, index + 1)) as u32;
            (0..gap >> shift).for_each(|_| push(1, 1));
            push(gap << 1, shift + 1);
            push(u32::from(chunk[index] < 0.0) | u32::from(chunk[index].abs() > middle) << 1, 2);
        }
    }
    bits.chunks(8)
        .map(|bits| bits.iter().rev().fold(0, |byte, bit| byte << 1 | u8::from(*bit)))
        .collect()
}

fn decode(bytes: &[u8], len: usize, group: usize, mut visit: impl FnMut(usize, f64)) {
    let mut bits = bytes.iter().flat_map(|byte| (0..8).map(move |bit| u32::from(byte >> bit & 1)));
    let mut take =
        |len: u32| (0..len).zip(&mut bits).fold(0, |value, (place, bit)| value | bit << place);
    let shift = rice_shift(group);
    for first in (0..len).step_by(CHUNK) {
        let (sizes, mut next) =
            ([take(16), take(16)].map(|bits| f64::from(f32::from_bits(bits << 16))), first);
        for _ in 0..CHUNK.min(len - first).div_ceil(group) {
            let high = std::iter::repeat_with(|| take(1)).take_while(|bit| *bit == 1).count();
            next += (high << shift) + take(shift) as usize + 1;
            let sign = if take(1) == 1 { -1.0 } else { 1.0 };
            visit(next - 1, sign * sizes[take(1) as usize]);
        }
    }
}

fn rice_shift(group: usize) -> u32 {
    group.ilog2().saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_has_the_largest_numbers_for_about_a_byte_each() {
        let values: Vec<f64> =
            (0..10_000).map(|index| f64::from(index * index % 9973 - 5000)).collect();
        let (bytes, mut found) = (encode(&values, 32), Vec::new());
        decode(&bytes, values.len(), 32, |index, value| found.push((values[index], value)));
        assert_eq!(found.len(), 313);
        assert!(
            found
                .iter()
                .all(|(value, sent)| value.abs() > 4700.0 && (sent / value - 1.0).abs() < 0.03),
            "{found:?}"
        );
        assert!(bytes.len() < 360, "{}", bytes.len());
    }
}
