//! Meetings: connections through a borrowed relay, which last until a direct one is there.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use libp2p::multiaddr::Protocol;
use libp2p::swarm::behaviour::NewExternalAddrCandidate;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionId, FromSwarm, NetworkBehaviour};
use libp2p::{Multiaddr, PeerId};

use super::Network;
use crate::net::address::{Reach, ip_of, is_relayed, port_of, reach};
use crate::net::event::NetworkEvent;
use crate::net::redial::DialTarget;

/// A meeting is given up after this time. Nearly all holes are punched by the first attempt, which lasts 10 s.
const MEETING_TIME: Duration = Duration::from_secs(12);

/// The number of servers that are asked where they see this node.
const WITNESSES: usize = 2;

/// The state of a connection through a borrowed relay.
pub(super) struct Meeting {
    /// `None` once it is being closed.
    ends: Option<Instant>,
    /// Whether the peer has said that it runs this program.
    is_with_node: bool,
}

impl Meeting {
    pub(super) fn new(now: Instant) -> Meeting {
        Meeting { ends: Some(now + MEETING_TIME), is_with_node: false }
    }
}

impl Network {
    /// What to tell the user if this node borrows public relays, and no server has answered its last lookup.
    pub fn public_silence(&self) -> Option<String> {
        self.public.as_ref()?.silence()
    }

    /// Whether there is a connection to the peer that is no meeting.
    pub(super) fn reaches(&self, peer: PeerId) -> bool {
        self.connections.values().any(|own| own.peer == peer && own.meeting.is_none())
    }

    /// The time at which the next meeting is given up.
    pub(super) fn next_meeting_end(&self) -> Option<Instant> {
        self.connections.values().filter_map(|own| own.meeting.as_ref()?.ends).min()
    }

    /// Closes the meetings that have lasted too long, and those with a peer that has a link now.
    pub(super) fn end_meetings(&mut self, now: Instant) {
        let mut failed = Vec::new();
        for (id, connection) in &mut self.connections {
            let Some(meeting) = &mut connection.meeting else { continue };
            let is_linked = self.swarm.behaviour().exchange.is_linked(&connection.peer);
            if meeting.ends.take_if(|ends| is_linked || *ends <= now).is_some() {
                self.swarm.close_connection(*id);
                failed.extend((!is_linked && meeting.is_with_node).then_some(connection.peer));
            }
        }
        if !failed.is_empty() {
            self.ask_where_seen();
        }
        for peer in failed {
            let retry_in = self.redial.on_failed(&DialTarget::Peer(peer), now);
            self.events.push_back(NetworkEvent::NoHole { peer, retry_in });
        }
    }

    /// Takes the end of a connection. Both ends give a meeting up at about the same time, so the peer may be first.
    pub(super) fn on_meeting_closed(&mut self, id: ConnectionId, now: Instant) {
        let meeting = self.connections.get_mut(&id).and_then(|own| own.meeting.as_mut());
        let ends = meeting.and_then(|own| own.ends.as_mut());
        if let Some(ends) = ends.filter(|ends| **ends < now + MEETING_TIME / 6) {
            *ends = now;
            self.end_meetings(now);
        }
    }

    /// Takes the addresses that a node has named in a meeting. It may be reached there without a hole, as in a VPN.
    pub(super) fn on_met(&mut self, id: ConnectionId, peer: PeerId, mut named: Vec<Multiaddr>) {
        let meeting = self.connections.get_mut(&id).and_then(|own| own.meeting.as_mut());
        if meeting.is_none_or(|own| std::mem::replace(&mut own.is_with_node, true)) {
            return;
        }
        named.retain(|address| {
            reach(address) != Reach::PublicRelays
                && !self.gate.is_borrowed(address)
                && !self.is_own(address)
        });
        // The listening port is in use for the hole.
        let options = DialOpts::peer_id(peer).condition(PeerCondition::Always).addresses(named);
        // Most homes have no such address.
        let _ = self.swarm.dial(options.allocate_new_port().build());
    }

    /// Takes the end of a lookup: calls its peer at the relays that were found, and leaves the relays that are `far` from this node.
    pub(super) fn on_found(&mut self, peer: PeerId, far: Vec<PeerId>) {
        far.into_iter().for_each(|relay| self.disconnect(relay));
        self.reserve_public();
        self.call_at_relays(peer);
    }

    /// Calls a wanted peer at its relays at once. Another dial may still wait for addresses that are silent.
    pub(super) fn call_at_relays(&mut self, peer: PeerId) {
        let is_sought = self.redial.wants(peer) && !self.swarm.is_connected(&peer);
        if let Some(public) = self.public.as_mut().filter(|_| is_sought) {
            let ways = public.places.ways_to(peer, Instant::now());
            let options = DialOpts::peer_id(peer).condition(PeerCondition::Disconnected);
            // The regular dials report failures.
            let _ = self.swarm.dial(options.addresses(ways).build());
        }
    }

    /// Asks public relays until this node has enough reservations.
    pub(super) fn reserve_public(&mut self) {
        let Some(places) = self.public.as_mut().map(|public| &mut public.places) else { return };
        while let Some((relay, address)) = places.take_unasked() {
            if let Ok(listener) = self.swarm.listen_on(address) {
                places.on_asked(relay, listener);
            }
        }
    }

    /// Lets public servers say anew where they see this node over QUIC, since its router may have another address or port now.
    ///
    /// A QUIC connection moves along unnoticed, so only a new one shows that. TCP is no help then: the broken link blocks its pair of
    /// ports for minutes.
    pub(super) fn ask_where_seen(&mut self) {
        let exchange = &self.swarm.behaviour().exchange;
        let others =
            self.connections.values().filter(|own| !own.relayed && !exchange.is_linked(&own.peer));
        let servers = others.filter(|_| self.public.is_some()).filter_map(|own| {
            let address = own.dialed.as_ref().filter(|address| reach(address) == Reach::Public)?;
            let quic = Multiaddr::from(ip_of(address)?).with(Protocol::Udp(port_of(address)?));
            Some((own.peer, quic.with(Protocol::QuicV1)))
        });
        for (server, address) in BTreeMap::from_iter(servers).into_iter().take(WITNESSES) {
            let options = DialOpts::peer_id(server).condition(PeerCondition::Always);
            let options = options.addresses(vec![address]).build();
            let id = options.connection_id();
            if self.swarm.dial(options).is_ok() {
                self.witnesses.insert(id);
            }
        }
    }

    /// Closes a connection that was made only for that question. A relay would send calls over it, where no reservation takes them.
    pub(super) fn dismiss_witness(&mut self, id: ConnectionId) {
        if self.witnesses.remove(&id) {
            self.swarm.close_connection(id);
        }
    }

    /// Tells the hole puncher where a peer sees this node.
    ///
    /// libp2p would replace the port by the listening one, but many routers choose another one. Others keep the port, and then the
    /// other transport and IPv6 have a chance, too.
    pub(super) fn note_seen_at(&mut self, seen: &Multiaddr) {
        let Some(ip) = ip_of(seen).filter(|_| reach(seen) == Reach::Public) else { return };
        let guess = |own: &Multiaddr| match ip_of(own)? {
            _ if is_relayed(own) => None,
            own_ip if own_ip.is_ipv6() => (reach(own) == Reach::Public).then(|| own.clone()),
            _ => own.replace(0, |_| ip.is_ipv4().then_some(Protocol::from(ip))),
        };
        let guesses = Vec::from_iter(self.swarm.listeners().filter_map(guess));
        if let Some(puncher) = self.swarm.behaviour_mut().dcutr.as_mut() {
            for addr in guesses.iter().chain([seen]) {
                let candidate = NewExternalAddrCandidate { addr };
                puncher.on_swarm_event(FromSwarm::NewExternalAddrCandidate(candidate));
            }
        }
    }
}
