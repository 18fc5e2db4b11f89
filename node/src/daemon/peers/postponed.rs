//! Requests that wait until their peer's [budget](super::budget) has refilled.
//!
//! The budget should slow a download down, but not break it. A downloading node takes a request without an answer for a
//! refusal, and asks that neighbor no more. So there is room for all the requests that it sends at a time.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use libp2p::PeerId;

/// Maximum number of waiting requests of one peer. A node has no more under way to one neighbor.
const REQUESTS_MAX: usize = 8;

/// The waiting requests of all peers, each with the time at which it is due.
#[derive(Debug)]
pub(super) struct Postponed<R> {
    queues: BTreeMap<PeerId, VecDeque<(Instant, R)>>,
}

impl<R> Postponed<R> {
    pub(super) fn new() -> Self {
        Postponed { queues: BTreeMap::new() }
    }

    /// Keeps a request until it is `due`. If the peer has too many, its oldest one is dropped.
    pub(super) fn push(&mut self, peer: PeerId, due: Instant, request: R) {
        let queue = self.queues.entry(peer).or_default();
        if queue.len() == REQUESTS_MAX {
            queue.pop_front();
        }
        queue.push_back((due, request));
    }

    /// Takes a request that is due. Those of one peer keep their order.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<(PeerId, R)> {
        self.queues.retain(|_, queue| !queue.is_empty());
        self.queues.iter_mut().find_map(|(peer, queue)| {
            queue.front().filter(|(due, _)| *due <= now)?;
            queue.pop_front().map(|(_, request)| (*peer, request))
        })
    }

    /// Drops the requests of a peer that is gone.
    pub(super) fn forget(&mut self, peer: PeerId) {
        self.queues.remove(&peer);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::net::NetworkConfig;

    const SECOND: Duration = Duration::from_secs(1);

    fn all_due(postponed: &mut Postponed<usize>, now: Instant) -> Vec<usize> {
        std::iter::from_fn(|| postponed.pop_due(now)).map(|(_, request)| request).collect()
    }

    #[test]
    fn all_requests_that_a_node_may_have_under_way_are_answered_when_due() {
        let mut postponed = Postponed::new();
        let peer = PeerId::random();
        let now = Instant::now();
        let requests = Vec::from_iter(0..NetworkConfig::default().requests_max);
        for request in &requests {
            postponed.push(peer, now + SECOND, *request);
        }
        assert!(all_due(&mut postponed, now).is_empty());
        assert_eq!(all_due(&mut postponed, now + SECOND), requests);
    }

    #[test]
    fn a_flood_is_bounded_and_holds_no_other_peer_up() {
        let mut postponed = Postponed::new();
        let now = Instant::now();
        let [patient, flooding, gone] = [(); 3].map(|()| PeerId::random());
        postponed.push(patient, now, 1);
        postponed.push(gone, now, 2);
        postponed.forget(gone);
        for request in 100..1000 {
            postponed.push(flooding, now + SECOND, request);
        }
        assert_eq!(all_due(&mut postponed, now), [1]);
        assert_eq!(all_due(&mut postponed, now + SECOND).len(), REQUESTS_MAX);
        assert!(postponed.queues.is_empty());
    }
}
