//! Relays: where this node has reservations, and the limits for nodes that it relays itself.
//!
//! A node behind a router cannot be dialed from outside. It asks a relay for a *reservation*. Then others reach it
//! through that relay, and both ends try to open a direct connection (hole punching). If that fails, the relay carries
//! the traffic. libp2p does all this. This module decides only when to ask which relay.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use libp2p::core::transport::ListenerId;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId, relay};

/// Maximum number of relays that are remembered.
const KNOWN_MAX: usize = 16;

/// Number of relays at which a node has a reservation. If one stops, the other is still there.
const RESERVATIONS_MAX: usize = 2;

/// Pause after a refusal. It doubles up to the maximum.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Maximum number of addresses that a relay may name for a reservation. It names them again at each renewal.
const ADDRESSES_MAX: u32 = 64;

/// Limits of a relay with this maximum number of reservations.
///
/// libp2p's defaults are meant for hole punching alone: they cut a connection after two minutes or 128 KiB. Here the
/// relay carries a whole training run if punching fails.
pub(super) fn limits(reservations: usize) -> relay::Config {
    const MINUTE: Duration = Duration::from_secs(60);
    let rate = |count: u32| count.try_into().expect("not 0");
    let config = relay::Config {
        max_reservations: reservations,
        max_reservations_per_peer: 4,
        reservation_rate_limiters: Vec::new(),
        max_circuits: 4 * reservations,
        max_circuits_per_peer: 16,
        max_circuit_duration: Duration::from_secs(24 * 60 * 60),
        // No limit. Its nodes would only connect again.
        max_circuit_bytes: 0,
        circuit_src_rate_limiters: Vec::new(),
        ..relay::Config::default()
    };
    // A school may share one address.
    config
        .reservation_rate_per_peer(rate(30), MINUTE)
        .reservation_rate_per_ip(rate(600), MINUTE)
        .circuit_src_per_peer(rate(60), MINUTE)
        .circuit_src_per_ip(rate(1200), MINUTE)
}

/// The relays that this node knows, and its reservations.
#[derive(Debug, Default)]
pub(super) struct Relays {
    /// Whether others cannot reach this node directly.
    needed: bool,
    /// Relays that the user has named. The node always wants a reservation there.
    named: BTreeSet<PeerId>,
    known: BTreeMap<PeerId, Relay>,
}

#[derive(Debug)]
struct Relay {
    address: Multiaddr,
    /// Addresses that it has named for the reservation.
    addresses: u32,
    reservation: Option<ListenerId>,
    pause: Duration,
    ask_at: Instant,
}

impl Relays {
    /// Notes that the user has named this relay.
    pub(super) fn name(&mut self, peer: PeerId) {
        self.named.insert(peer);
    }

    /// Whether the user has named this relay.
    pub(super) fn is_named(&self, peer: &PeerId) -> bool {
        self.named.contains(peer)
    }

    /// Notes that others cannot reach this node directly.
    pub(super) fn need(&mut self) {
        self.needed = true;
    }

    /// Notes a connected peer that relays.
    pub(super) fn offer(&mut self, peer: PeerId, address: Multiaddr, now: Instant) {
        if let Some(relay) = self.known.get_mut(&peer) {
            if relay.reservation.is_none() {
                (relay.address, relay.ask_at) = (address, relay.ask_at.min(now + PAUSE));
            }
        } else if self.known.len() < KNOWN_MAX || self.named.contains(&peer) {
            let relay =
                Relay { address, addresses: 0, reservation: None, pause: PAUSE, ask_at: now };
            self.known.insert(peer, relay);
        }
    }

    /// Forgets a relay to which there is no connection. It is offered again when it is back.
    pub(super) fn on_disconnected(&mut self, peer: &PeerId) {
        if self.known.get(peer).is_some_and(|relay| relay.reservation.is_none()) {
            self.known.remove(peer);
        }
    }

    /// Relays that are to be asked: all that the user has named, and others while there are too few.
    fn free(&self) -> impl Iterator<Item = (&PeerId, &Relay)> {
        let held = self.known.values().filter(|relay| relay.reservation.is_some()).count();
        let asks_others = self.needed && held < RESERVATIONS_MAX;
        self.known.iter().filter(move |(peer, relay)| {
            relay.reservation.is_none() && (asks_others || self.named.contains(peer))
        })
    }

    /// When to ask a relay next.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.free().map(|(_, relay)| relay.ask_at).min()
    }

    /// A relay to ask now, and the address to listen on.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<(PeerId, Multiaddr)> {
        let (peer, relay) = self.free().find(|(_, relay)| relay.ask_at <= now)?;
        let relay_address =
            relay.address.clone().with(Protocol::P2p(*peer)).with(Protocol::P2pCircuit);
        Some((*peer, relay_address))
    }

    /// Notes that a relay was asked.
    pub(super) fn on_asked(&mut self, peer: PeerId, listener: Option<ListenerId>, now: Instant) {
        if let Some(relay) = self.known.get_mut(&peer) {
            relay.reservation = listener;
            relay.ask_at = now + relay.pause;
        }
    }

    /// Notes an address of a listener. Returns whether it is a relay that names far too many.
    pub(super) fn on_address(&mut self, listener: ListenerId) -> bool {
        let relay = self.known.values_mut().find(|relay| relay.reservation == Some(listener));
        relay.is_some_and(|relay| {
            relay.addresses += 1;
            relay.addresses > ADDRESSES_MAX
        })
    }

    /// Notes that a relay has agreed.
    pub(super) fn on_accepted(&mut self, peer: &PeerId) {
        if let Some(relay) = self.known.get_mut(peer) {
            (relay.pause, relay.addresses) = (PAUSE, 0);
        }
    }

    /// Notes that a listener has ended. Returns the relay, if it was a reservation.
    pub(super) fn on_closed(&mut self, listener: ListenerId, now: Instant) -> Option<PeerId> {
        let is_here = |(_, relay): &(&PeerId, &mut Relay)| relay.reservation == Some(listener);
        let (peer, relay) = self.known.iter_mut().find(is_here)?;
        relay.reservation = None;
        relay.addresses = 0;
        relay.ask_at = now + relay.pause;
        relay.pause = (2 * relay.pause).min(PAUSE_MAX);
        Some(*peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_asks_two_relays_only_if_it_must_and_waits_after_a_refusal() {
        let now = Instant::now();
        let relay_address: Multiaddr = "/ip4/198.51.100.7/tcp/7117".parse().unwrap();
        let mut relays = Relays::default();
        for _ in 0..2 * KNOWN_MAX {
            relays.offer(PeerId::random(), relay_address.clone(), now);
        }
        assert_eq!((relays.known.len(), relays.next_due()), (KNOWN_MAX, None));
        relays.need();
        let places = [ListenerId::next(), ListenerId::next()];
        for place in places {
            let (peer, listen) = relays.take_due(now).expect("a reservation is missing");
            assert!(listen.to_string().ends_with(&format!("/p2p/{peer}/p2p-circuit")));
            relays.on_asked(peer, Some(place), now);
        }
        assert_eq!(relays.take_due(now), None);
        let refused = relays.on_closed(places[0], now).expect("it was a reservation");
        assert_eq!(relays.on_closed(ListenerId::next(), now), None);
        let (next, _) = relays.take_due(now).expect("another one is asked");
        assert_ne!(next, refused);
        assert_eq!(relays.known[&refused].ask_at, now + PAUSE);
        // One that the user has named is asked although there are enough.
        relays.on_asked(next, Some(ListenerId::next()), now);
        assert_eq!(relays.take_due(now), None);
        let named = PeerId::random();
        relays.name(named);
        relays.offer(named, relay_address, now);
        assert_eq!(relays.take_due(now).expect("it is asked").0, named);
        assert!((0..=ADDRESSES_MAX).any(|_| relays.on_address(places[1])), "it names too many");
    }
}
