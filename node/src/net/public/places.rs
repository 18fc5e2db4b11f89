//! Decides when to look relays up, and at which of them this node makes reservations.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::{Duration, Instant};

use libp2p::core::transport::ListenerId;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};

use super::search::Relay;

/// Number of reservations. If one relay stops, the other is still there.
const RESERVATIONS: usize = 2;

/// A node asks this number of its nearest relays, and others call it at a few more, since their lookups may differ.
const ASKED: usize = 12;
const CALLED: usize = 16;

/// A peer is first called at its known addresses for this time.
const HEAD_START: Duration = Duration::from_secs(2);

/// The pause before another lookup doubles from the first one to the last one. A node that lacks a reservation waits less.
const PAUSE_MIN: Duration = Duration::from_secs(3);
const PAUSE_MAX: Duration = Duration::from_secs(600);
const LACKING_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Maximum number of peers of which the relays are known.
const PEERS_MAX: usize = 256;

/// The address of the node behind a relay, without that node's peer id.
fn circuit((relay, address): &Relay) -> Multiaddr {
    address.clone().with(Protocol::P2p(*relay)).with(Protocol::P2pCircuit)
}

/// The lookups for one peer.
#[derive(Debug)]
struct Lookups {
    /// The earliest time of the next one. `None` during a lookup.
    next: Option<Instant>,
    pause: Duration,
    /// Whether the next one is to be made.
    is_needed: bool,
    found: Vec<Relay>,
}

impl Lookups {
    fn at(next: Instant) -> Lookups {
        Lookups { next: Some(next), pause: PAUSE_MIN, is_needed: true, found: Vec::new() }
    }

    fn hurry(&mut self, to: Instant) {
        self.next = self.next.map(|next| next.min(to));
    }
}

/// The public relays of this node, and those near the peers that it wants.
#[derive(Debug)]
pub(in crate::net) struct Places {
    local: PeerId,
    /// This node has an entry if it wants reservations.
    lookups: BTreeMap<PeerId, Lookups>,
    /// The relays of this node's last lookup that were not asked yet.
    unasked: VecDeque<Relay>,
    /// The reservations, and whether their relays have agreed.
    asked: HashMap<ListenerId, (PeerId, bool)>,
}

impl Places {
    pub(in crate::net) fn new(local: PeerId, reserves: bool, now: Instant) -> Places {
        let lookups = BTreeMap::from_iter(reserves.then(|| (local, Lookups::at(now))));
        Places { local, lookups, unasked: VecDeque::new(), asked: HashMap::new() }
    }

    /// The known ways to a peer that is being dialed. They are looked up again unless it answers soon.
    pub(in crate::net) fn ways_to(&mut self, peer: PeerId, now: Instant) -> Vec<Multiaddr> {
        if self.lookups.len() >= PEERS_MAX {
            self.lookups.retain(|_, lookups| lookups.is_needed);
        }
        let lookups = self.lookups.entry(peer).or_insert_with(|| Lookups::at(now + HEAD_START));
        if !std::mem::replace(&mut lookups.is_needed, true) {
            lookups.next = lookups.next.map(|next| next.max(now + HEAD_START));
        }
        lookups.found.iter().map(circuit).collect()
    }

    /// The ways to each peer that was looked up, through its nearest relay first.
    pub(in crate::net) fn known_ways(&self) -> BTreeMap<PeerId, Vec<Multiaddr>> {
        let ways = |lookups: &Lookups| lookups.found.iter().map(circuit).collect();
        self.lookups.iter().map(|(peer, lookups)| (*peer, ways(lookups))).collect()
    }

    /// Notes that a peer is reached.
    pub(in crate::net) fn on_reached(&mut self, peer: PeerId, now: Instant) {
        if let Some(lookups) = self.lookups.get_mut(&peer) {
            (lookups.is_needed, lookups.pause) = (false, PAUSE_MIN);
            lookups.hurry(now);
        }
    }

    /// The time of the next lookup.
    pub(in crate::net) fn next_due(&self) -> Option<Instant> {
        self.lookups.values().filter(|own| own.is_needed).filter_map(|own| own.next).min()
    }

    /// A peer to look up now.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<PeerId> {
        self.lookups
            .iter_mut()
            .filter(|(_, own)| own.is_needed)
            .find_map(|(peer, own)| own.next.take_if(|next| *next <= now).map(|_| *peer))
    }

    /// Takes the result of a lookup. Returns the relays that are to be left, because others would no longer call this node there.
    pub(super) fn on_found(
        &mut self,
        peer: PeerId,
        mut found: Vec<Relay>,
        now: Instant,
    ) -> Vec<PeerId> {
        let Some(lookups) = self.lookups.get_mut(&peer) else { return Vec::new() };
        let is_own = peer == self.local;
        found.truncate(if is_own { ASKED } else { CALLED });
        let is_lacking = found.len() < RESERVATIONS;
        let most = if is_own || is_lacking { LACKING_PAUSE_MAX } else { PAUSE_MAX };
        let pause = if is_own && !is_lacking { PAUSE_MAX } else { lookups.pause.min(most) };
        (lookups.next, lookups.is_needed) = (Some(now + pause), is_own);
        lookups.pause = (2 * lookups.pause).min(most);
        if !is_own {
            // An empty result only shows that this machine is offline.
            if !found.is_empty() {
                lookups.found = found;
            }
            return Vec::new();
        }
        let held = Vec::from_iter(self.asked.values().map(|(relay, _)| *relay));
        let is_far =
            |relay: &PeerId| found.len() == ASKED && found.iter().all(|(near, _)| near != relay);
        let far = held.iter().copied().filter(is_far).collect();
        self.unasked = found.into_iter().filter(|(relay, _)| !held.contains(relay)).collect();
        far
    }

    /// A relay to ask for a reservation now, and the address to listen on.
    pub(in crate::net) fn take_unasked(&mut self) -> Option<(PeerId, Multiaddr)> {
        let relay = (self.asked.len() < RESERVATIONS).then(|| self.unasked.pop_front())??;
        Some((relay.0, circuit(&relay)))
    }

    /// Notes that a relay was asked.
    pub(in crate::net) fn on_asked(&mut self, relay: PeerId, listener: ListenerId) {
        self.asked.insert(listener, (relay, false));
    }

    /// Notes that a relay has agreed. Returns the peers that may be there, too: libp2p gives a call up while it connects to its relay.
    pub(in crate::net) fn on_accepted(&mut self, relay: PeerId) -> Vec<PeerId> {
        self.asked.values_mut().for_each(|(asked, agreed)| *agreed |= *asked == relay);
        let is_there = |own: &Lookups| own.found.iter().any(|(near, _)| *near == relay);
        self.lookups.iter().filter(|(_, own)| is_there(own)).map(|(peer, _)| *peer).collect()
    }

    /// Notes that a listener has ended. Returns whether it was a reservation here.
    pub(in crate::net) fn on_closed(&mut self, listener: ListenerId, now: Instant) -> bool {
        let Some(((_, had_agreed), own)) =
            self.asked.remove(&listener).zip(self.lookups.get_mut(&self.local))
        else {
            return false;
        };
        if had_agreed {
            own.pause = PAUSE_MIN;
        }
        if had_agreed || self.unasked.is_empty() {
            own.hurry(now + own.pause);
        }
        true
    }

    /// Notes that this machine has a new address. It may have been offline.
    pub(in crate::net) fn on_new_address(&mut self, now: Instant) {
        if let Some(own) = self.lookups.get_mut(&self.local).filter(|_| self.asked.is_empty()) {
            own.hurry(now + HEAD_START);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn relays(count: usize) -> Vec<Relay> {
        let address: Multiaddr = "/ip4/198.51.100.7/tcp/4001".parse().unwrap();
        (0..count).map(|_| (PeerId::random(), address.clone())).collect()
    }

    fn ask(places: &mut Places) -> Vec<(PeerId, ListenerId)> {
        let one = || {
            let (relay, listener) = (places.take_unasked()?.0, ListenerId::next());
            places.on_asked(relay, listener);
            Some((relay, listener))
        };
        std::iter::from_fn(one).collect()
    }

    #[test]
    fn a_node_reserves_at_the_nearest_relays_that_agree_and_leaves_those_that_become_far() {
        let (local, now, found) = (PeerId::random(), Instant::now(), relays(20));
        let mut places = Places::new(local, true, now);
        assert_eq!((places.take_due(now), places.take_due(now)), (Some(local), None));
        assert_eq!(places.on_found(local, found.clone(), now), []);
        let [first, second] = ask(&mut places)[..] else { panic!("two are asked") };
        assert_eq!([first.0, second.0], [found[0].0, found[1].0]);
        assert!(places.on_closed(first.1, now) && !places.on_closed(first.1, now));
        assert_eq!(ask(&mut places)[0].0, found[2].0);
        assert_eq!(places.next_due(), Some(now + PAUSE_MAX), "a refusal needs no lookup");
        // A short result may come from a bad line.
        assert_eq!(places.on_found(local, relays(3), now), []);
        let later = [relays(ASKED - 1), found[2..].to_vec()].concat();
        assert_eq!(places.on_found(local, later, now), [second.0]);
        places.on_accepted(second.0);
        places.on_closed(second.1, now);
        assert_eq!(places.next_due(), Some(now + PAUSE_MIN));
    }

    #[test]
    fn a_node_without_relays_keeps_looking() {
        let (local, mut now) = (PeerId::random(), Instant::now());
        let mut places = Places::new(local, true, now);
        let pauses = [(); 7].map(|()| {
            places.take_due(now).expect("it is due");
            places.on_found(local, Vec::new(), now);
            let before = std::mem::replace(&mut now, places.next_due().expect("it goes on"));
            (now - before).as_secs()
        });
        assert_eq!(pauses, [3, 6, 12, 24, 48, 60, 60]);
    }

    #[test]
    fn a_peer_is_looked_up_only_while_it_does_not_answer() {
        let (peer, now) = (PeerId::random(), Instant::now());
        let mut places = Places::new(PeerId::random(), false, now);
        assert_eq!((places.next_due(), places.ways_to(peer, now)), (None, Vec::new()));
        assert_eq!(places.next_due(), Some(now + HEAD_START));
        places.on_reached(peer, now);
        assert_eq!(places.next_due(), None);
        places.ways_to(peer, now);
        assert_eq!(places.take_due(now + HEAD_START), Some(peer));
        places.on_found(peer, relays(20), now);
        assert_eq!(places.next_due(), None);
        assert_eq!(places.ways_to(peer, now).len(), CALLED);
    }
}
