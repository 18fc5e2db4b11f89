//! What a peer may cost this node.
//!
//! A few bytes of a request can ask for a long answer, and a frame can be full of signatures to check. So every peer
//! has a budget that refills over time. It counts in bytes sent. Requests and signatures have a price in bytes, too.
//! Once the budget is used up, the next answer waits. The node disconnects a stranger that exceeds twice its budget.
//! Members and peers with a ticket may cost much more, because they have work to do.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rumormill::base::id::NodeId;

/// Maximum number of peers that are remembered. Peers without debt make room for new ones.
const PEERS_MAX: usize = 4096;

/// Price of a request, in addition to its answer.
pub(crate) const REQUEST: usize = 1 << 14;

/// Price of a received frame, by its length and the number of signatures that this node has checked for it. A stranger
/// may use a fifth of a core.
pub(crate) fn cost_of_frame(len: usize, signatures: u64) -> usize {
    256 + len / 4 + 1000 * signatures as usize
}

/// How fast a budget refills, and how much is in a full one.
#[derive(Clone, Copy, Debug)]
struct Ration {
    per_second: f64,
    most: f64,
}

/// A stranger may join, and needs the history for that.
const STRANGER: Ration = Ration { per_second: 4e6, most: 16e6 };
const MEMBER: Ration = Ration { per_second: 64e6, most: 256e6 };

/// The budgets of all peers.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    spent: BTreeMap<NodeId, (f64, Instant)>,
}

impl Budget {
    fn ration(is_member: bool) -> Ration {
        if is_member { MEMBER } else { STRANGER }
    }

    /// Bytes that a peer has used and that have not been refilled since.
    fn debt(&self, peer: &NodeId, ration: Ration, now: Instant) -> f64 {
        let debt = |(spent, since): &(f64, Instant)| {
            (spent - ration.per_second * now.duration_since(*since).as_secs_f64()).max(0.0)
        };
        self.spent.get(peer).map_or(0.0, debt)
    }

    /// Notes what was sent to a peer.
    pub(crate) fn spend(&mut self, peer: NodeId, is_member: bool, bytes: usize, now: Instant) {
        let debt = self.debt(&peer, Budget::ration(is_member), now) + bytes as f64;
        if self.spent.len() >= PEERS_MAX && !self.spent.contains_key(&peer) {
            self.spent.retain(|_, (spent, since)| {
                *spent > STRANGER.per_second * now.duration_since(*since).as_secs_f64()
            });
        }
        if self.spent.len() < PEERS_MAX || self.spent.contains_key(&peer) {
            self.spent.insert(peer, (debt, now));
        }
    }

    /// How long a peer has to wait for its next answer.
    pub(crate) fn wait(&self, peer: &NodeId, is_member: bool, now: Instant) -> Duration {
        let ration = Budget::ration(is_member);
        let beyond = self.debt(peer, ration, now) - ration.most;
        Duration::from_secs_f64((beyond / ration.per_second).max(0.0))
    }

    /// Whether a peer has cost twice as much as it may.
    pub(crate) fn is_overdrawn(&self, peer: &NodeId, is_member: bool, now: Instant) -> bool {
        let ration = Budget::ration(is_member);
        self.debt(peer, ration, now) > 2.0 * ration.most
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_asks_much_waits_and_who_asks_on_is_overdrawn() {
        let (mut budget, start) = (Budget::default(), Instant::now());
        let [stranger, member] = [1, 2].map(|byte| NodeId([byte; 32]));
        for _ in 0..20 {
            budget.spend(stranger, false, 1_000_000, start);
            budget.spend(member, true, 1_000_000, start);
        }
        assert_eq!(budget.wait(&stranger, false, start), Duration::from_secs(1));
        assert_eq!(budget.wait(&member, true, start), Duration::ZERO);
        let later = start + Duration::from_secs(1);
        assert_eq!(budget.wait(&stranger, false, later), Duration::ZERO);
        assert!(!budget.is_overdrawn(&stranger, false, start));
        budget.spend(stranger, false, 13_000_000, start);
        assert!(budget.is_overdrawn(&stranger, false, start));
        assert!(!budget.is_overdrawn(&stranger, false, start + Duration::from_secs(9)));
    }

    #[test]
    fn many_peers_do_not_outgrow_the_memory() {
        let (mut budget, start) = (Budget::default(), Instant::now());
        for number in 0..2 * PEERS_MAX as u64 {
            let mut id = [0; 32];
            id[..8].copy_from_slice(&number.to_le_bytes());
            budget.spend(NodeId(id), false, 10, start + Duration::from_millis(number));
        }
        assert!(budget.spent.len() <= PEERS_MAX);
    }
}
