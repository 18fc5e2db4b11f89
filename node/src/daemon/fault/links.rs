//! Delay and loss on the edges of a graph file. The receiving node applies them.

use std::collections::BTreeMap;
use std::time::Instant;

use libp2p::PeerId;
use rumormill::base::id::NodeId;
use rumormill::base::sample::KeyedRng;

use crate::config::emulation::Impairment;
use crate::net::{NetworkEvent, RequestError};
use crate::storage::identity::peer_of;

/// The most bytes that are on their way to a node. Further frames are lost, as at a full router.
const HELD_BYTES_MAX: usize = 256 << 20;

/// The events that have come over emulated links, and are not due yet.
pub(crate) struct EmulatedLinks {
    impairments: BTreeMap<PeerId, Impairment>,
    /// By their due time, and then by their order of arrival.
    held: BTreeMap<(Instant, u64), NetworkEvent>,
    held_bytes: usize,
    arrivals: u64,
    rng: KeyedRng,
}

fn size(event: &NetworkEvent) -> usize {
    match event {
        NetworkEvent::Frame { bytes, .. } => size_of::<NetworkEvent>() + bytes.len(),
        _ => size_of::<NetworkEvent>(),
    }
}

impl EmulatedLinks {
    pub(crate) fn new(links: &[(NodeId, Impairment)], seed: u64) -> EmulatedLinks {
        let by_peer = links.iter().filter_map(|(node, link)| Some((peer_of(*node)?, *link)));
        EmulatedLinks {
            impairments: by_peer.collect(),
            held: BTreeMap::new(),
            held_bytes: 0,
            arrivals: 0,
            rng: KeyedRng::from_seed("rumormill v1 emulated links", seed, 0),
        }
    }

    /// Returns an event unless its link holds it back or loses it. The start and the end of a
    /// connection are delayed, too, so that they overtake no frame.
    pub(crate) fn pass(&mut self, mut event: NetworkEvent, now: Instant) -> Option<NetworkEvent> {
        let (peer, trips) = match &event {
            NetworkEvent::Connected { peer, .. }
            | NetworkEvent::Disconnected { peer, .. }
            | NetworkEvent::Frame { peer, .. } => (peer, 1),
            NetworkEvent::Response { peer, .. } => (peer, 2),
            _ => return Some(event),
        };
        let Some(&link) = self.impairments.get(peer) else { return Some(event) };
        if self.rng.unit_f64() < link.loss || self.held_bytes > HELD_BYTES_MAX {
            match &mut event {
                NetworkEvent::Frame { .. } => return None,
                NetworkEvent::Response { result, .. } => *result = Err(RequestError::TimedOut),
                _ => {}
            }
        }
        self.arrivals += 1;
        self.held_bytes += size(&event);
        self.held.insert((now + trips * link.latency, self.arrivals), event);
        None
    }

    /// When the next event is due.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.held.first_key_value().map(|((due, _), _)| *due)
    }

    /// Takes the next event, if it is due.
    pub(crate) fn take_due(&mut self, now: Instant) -> Option<NetworkEvent> {
        let event = self.held.first_entry().filter(|first| first.key().0 <= now)?.remove();
        self.held_bytes -= size(&event);
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::storage::identity::Identity;

    #[test]
    fn an_edge_delays_its_frames_in_order_and_loses_its_share() {
        let [slow, other] = [1, 2].map(|seed| Identity::from_seed([seed; 32]));
        let link = Impairment { latency: Duration::from_millis(50), loss: 0.25 };
        let mut links = EmulatedLinks::new(&[(slow.node_id(), link)], 1);
        let frame = |from: &Identity, number| NetworkEvent::Frame {
            peer: from.peer_id(),
            bytes: vec![number],
        };
        let now = Instant::now();
        assert!(links.pass(frame(&other, 0), now).is_some());
        assert!((0..200).all(|number| links.pass(frame(&slow, number), now).is_none()));
        assert!(links.take_due(now + link.latency / 2).is_none());
        let mut arrived = Vec::new();
        while let Some(NetworkEvent::Frame { bytes, .. }) = links.take_due(now + link.latency) {
            arrived.extend(bytes);
        }
        assert!(arrived.is_sorted() && (130..170).contains(&arrived.len()), "{arrived:?}");
        assert_eq!(links.held_bytes, 0);
    }
}
