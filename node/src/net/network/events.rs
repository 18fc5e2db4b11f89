//! What the swarm reports: connections, discovered peers, frames and requests.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use libp2p::core::ConnectedPoint;
use libp2p::request_response::{self, OutboundFailure};
use libp2p::swarm::{ConnectionId, DialError, SwarmEvent};
use libp2p::{Multiaddr, PeerId, identify, kad, mdns, ping, relay};

use super::meeting::Meeting;
use super::{Connection, Network};
use crate::net::address::{
    Reach, ip_of, is_dialable, is_loopback, is_relayed, reach, with_peer, without_peer,
};
use crate::net::behaviour::{AGENT, BehaviourEvent, VISITOR};
use crate::net::event::{NetworkEvent, RequestError, ResponseToken};
use crate::net::fetch::TooLong;
use crate::net::redial::{AddressSource, DialTarget};
use crate::net::{exchange, failure};

/// Number of identify messages that a peer may send at once, and the mean time between two messages after that.
const IDENTIFY_BURST: u64 = 64;
const IDENTIFY_PAUSE: Duration = Duration::from_secs(10);
/// Addresses accepted from one announcement of a peer.
const ANNOUNCED_ADDRESSES_MAX: usize = 16;

impl Network {
    pub(super) fn on_swarm_event(&mut self, event: SwarmEvent<BehaviourEvent>) {
        match event {
            SwarmEvent::Behaviour(event) => self.on_behaviour_event(event),
            SwarmEvent::NewListenAddr { listener_id, address } => {
                if self.relays.on_address(listener_id) {
                    self.swarm.remove_listener(listener_id);
                }
                if let Some(public) = self.public.as_mut().filter(|_| !is_relayed(&address)) {
                    public.places.on_new_address(Instant::now());
                }
                self.update_router();
                self.events.push_back(NetworkEvent::Listening(address));
            }
            SwarmEvent::ExpiredListenAddr { address, .. } => {
                self.swarm.remove_external_address(&without_peer(address));
                self.update_router();
            }
            SwarmEvent::ListenerClosed { listener_id, addresses, reason } => {
                let public = self.public.as_mut();
                if public.is_some_and(|own| own.places.on_closed(listener_id, Instant::now())) {
                    tracing::debug!(?reason, "no reservation at a public relay");
                    return self.reserve_public();
                }
                let reason = reason.err().map(|error| failure::innermost(&error).1);
                let relay = self.relays.on_closed(listener_id, Instant::now());
                self.events.extend(reason.map(|reason| match relay {
                    Some(relay) => NetworkEvent::ReservationFailed { relay, reason },
                    None => NetworkEvent::ListenFailed { addresses, reason },
                }));
            }
            SwarmEvent::ExternalAddrConfirmed { address } if !is_relayed(&address) => {
                self.relay_advertised();
            }
            SwarmEvent::ListenerError { error, .. } => {
                // One connection could not be accepted. The listener continues.
                tracing::debug!(%error, "listener");
                self.handshakes_failed += 1;
            }
            SwarmEvent::ConnectionEstablished { peer_id, connection_id, endpoint, .. } => {
                self.on_connection(peer_id, connection_id, &endpoint);
            }
            SwarmEvent::ConnectionClosed { peer_id, connection_id, num_established, .. } => {
                self.on_meeting_closed(connection_id, Instant::now());
                self.connections.remove(&connection_id);
                self.witnesses.remove(&connection_id);
                if num_established == 0 {
                    self.redial.on_disconnected(peer_id, Instant::now());
                    self.relays.on_disconnected(&peer_id);
                    self.relayed_for.remove(&peer_id);
                    self.gate.set_own(peer_id, false);
                }
            }
            SwarmEvent::OutgoingConnectionError { connection_id, peer_id, error } => {
                self.witnesses.remove(&connection_id);
                if let (Some(peer), DialError::WrongPeerId { address, .. }) = (&peer_id, &error)
                    && let Some(kad) = self.swarm.behaviour_mut().kad.as_mut()
                {
                    kad.remove_address(peer, &with_peer(address.clone(), *peer));
                }
                match self.dials.remove(&connection_id) {
                    Some(target) => self.on_dial_failed(peer_id, target, &error),
                    // Kademlia or hole punching made this dial, and will retry it.
                    None => tracing::debug!(?peer_id, %error, "dial"),
                }
            }
            SwarmEvent::IncomingConnectionError { send_back_addr, error, .. } => {
                self.handshakes_failed += 1;
                tracing::debug!(from = %send_back_addr, %error, "incoming connection");
            }
            event => tracing::trace!(?event, "swarm"),
        }
    }

    fn on_connection(&mut self, peer: PeerId, id: ConnectionId, endpoint: &ConnectedPoint) {
        let now = Instant::now();
        let address = endpoint.get_remote_address();
        let dialed = endpoint.is_dialer().then(|| address.clone());
        let relayed = endpoint.is_relayed();
        let is_meeting = self.swarm.behaviour().exchange.is_hidden(id);
        let meeting = is_meeting.then(|| Meeting::new(now));
        let connection = Connection {
            peer,
            dialed,
            relayed,
            meeting,
            round_trip: None,
            established: now,
            identified: 0,
        };
        self.connections.insert(id, connection);
        if let Some(Some(DialTarget::Address(address))) = self.dials.remove(&id) {
            self.redial.on_answered(&address, peer, now);
            self.swarm.behaviour_mut().limits.bypass_peer_id(&peer);
        }
        match is_meeting {
            true => self.redial.postpone(&DialTarget::Peer(peer), Duration::from_secs(1), now),
            false => self.redial.on_connected(peer, now),
        }
        self.public.iter_mut().for_each(|public| public.places.on_reached(peer, now));
        tracing::debug!(%peer, %address, is_meeting, "connection");
    }

    fn on_behaviour_event(&mut self, event: BehaviourEvent) {
        match event {
            BehaviourEvent::Exchange(event) => {
                match event {
                    NetworkEvent::Connected { .. } => self.end_meetings(Instant::now()),
                    NetworkEvent::Disconnected {
                        reason: exchange::DownReason::Lost(_), ..
                    } => self.ask_where_seen(),
                    _ => {}
                }
                self.events.push_back(event);
            }
            BehaviourEvent::Fetch(event) => self.on_fetch(event),
            BehaviourEvent::Ping(ping::Event { connection, result: Ok(round_trip), .. }) => {
                if let Some(connection) = self.connections.get_mut(&connection) {
                    connection.round_trip = Some(round_trip);
                }
            }
            BehaviourEvent::Identify(identify::Event::Received {
                connection_id,
                peer_id,
                info,
            }) => self.on_identified(connection_id, peer_id, info),
            BehaviourEvent::Relay(relay::Event::ReservationReqAccepted { src_peer_id, .. }) => {
                self.relayed_for.insert(src_peer_id);
            }
            BehaviourEvent::RelayClient(relay::client::Event::ReservationReqAccepted {
                relay_peer_id,
                ..
            }) => {
                self.relays.on_accepted(&relay_peer_id);
                let near = self.public.as_mut().map(|own| own.places.on_accepted(relay_peer_id));
                near.into_iter().flatten().for_each(|peer| self.call_at_relays(peer));
                self.redial.hurry(Instant::now());
            }
            BehaviourEvent::AutonatClient(test) if test.result.is_err() => {
                tracing::debug!(address = %test.tested_addr, "others do not reach this node there");
                let mut confirmed = self.swarm.external_addresses();
                if !confirmed.any(|address| reach(address) == Reach::Public) {
                    self.relays.need();
                }
            }
            BehaviourEvent::AutonatServer(test) => {
                tracing::debug!(peer = %test.client, address = %test.tested_addr, "tested an address");
                self.swarm.behaviour_mut().exchange.end_test(test.client, &test.tested_addr);
            }
            BehaviourEvent::Mdns(mdns::Event::Discovered(found))
            | BehaviourEvent::Mdns6(mdns::Event::Discovered(found)) => {
                let mut peers: BTreeMap<PeerId, Vec<Multiaddr>> = BTreeMap::new();
                for (peer, address) in found {
                    peers.entry(peer).or_default().push(address);
                }
                peers.into_iter().for_each(|(peer, addresses)| self.discover(peer, addresses));
            }
            BehaviourEvent::Kad(kad::Event::RoutingUpdated { peer, addresses, .. }) => {
                self.discover(peer, addresses.into_vec());
            }
            event => tracing::debug!(?event, "behaviour"),
        }
    }

    pub(super) fn discover(&mut self, peer: PeerId, mut addresses: Vec<Multiaddr>) {
        addresses.retain(is_dialable);
        addresses.truncate(ANNOUNCED_ADDRESSES_MAX);
        if peer != *self.swarm.local_peer_id() && !addresses.is_empty() {
            self.learn(peer, &addresses);
            self.events.push_back(NetworkEvent::Discovered { peer, addresses });
        }
    }

    fn on_fetch(&mut self, event: request_response::Event<Vec<u8>, Vec<u8>>) {
        use request_response::{Event, Message};
        let (outbound, result) = match event {
            Event::Message { peer, message: Message::Request { request, channel, .. }, .. } => {
                let token = ResponseToken(channel);
                self.events.push_back(NetworkEvent::Request { peer, bytes: request, token });
                return;
            }
            Event::Message { message: Message::Response { request_id, response }, .. } => {
                (request_id, Ok(response))
            }
            Event::OutboundFailure { request_id, error, .. } => {
                (request_id, Err(request_error(error)))
            }
            Event::InboundFailure { peer, error, .. } => {
                tracing::debug!(%peer, %error, "request");
                return;
            }
            Event::ResponseSent { .. } => return,
        };
        if let Some((id, peer)) = self.requests.remove(&outbound) {
            self.events.push_back(NetworkEvent::Response { id, peer, result });
        }
    }

    /// Adds addresses of a wanted peer.
    fn learn(&mut self, peer: PeerId, addresses: &[Multiaddr]) {
        if self.redial.wants(peer) {
            self.redial.want(
                DialTarget::Peer(peer),
                addresses.to_vec(),
                AddressSource::Search,
                Instant::now(),
            );
        }
    }

    /// Allows or forbids relaying for others. If it is forbidden, the connections of peers that this node relays for are closed,
    /// because their circuits would go on otherwise. Members connect again.
    pub fn allow_relaying(&mut self, is_allowed: bool) {
        self.may_relay = is_allowed;
        let Some(relay) = self.swarm.behaviour_mut().relay.as_mut() else { return };
        relay.set_status(Some(if is_allowed && self.is_relay {
            relay::Status::Enable
        } else {
            relay::Status::Disable
        }));
        if !is_allowed {
            for peer in std::mem::take(&mut self.relayed_for) {
                let _ = self.swarm.disconnect_peer_id(peer);
            }
        }
    }

    /// Relays for others from now on, because they reach this node.
    pub(super) fn relay_advertised(&mut self) {
        let Some(relay) = self.swarm.behaviour_mut().relay.as_mut() else { return };
        if self.is_relay {
            return;
        }
        self.is_relay = true;
        if self.may_relay {
            relay.set_status(Some(relay::Status::Enable));
        }
        // Peers do not learn of a new protocol by themselves.
        let peers: Vec<PeerId> = self.swarm.connected_peers().copied().collect();
        self.swarm.behaviour_mut().identify.push(peers);
    }

    /// Learns from a peer that this node has dialed directly whether there is a router in between, and whether that peer relays.
    fn on_called(&mut self, peer: PeerId, address: &Multiaddr, info: &identify::Info) {
        self.note_seen_at(&info.observed_addr);
        let seen = ip_of(&info.observed_addr);
        let mut own = self.swarm.listeners().chain(self.swarm.external_addresses());
        let is_behind_router = !own.any(|own| !is_relayed(own) && ip_of(own) == seen);
        if is_behind_router {
            self.relays.need();
        }
        let mut named = self.config.relays.iter();
        if named.any(|relay| without_peer(relay.clone()) == without_peer(address.clone())) {
            self.relays.name(peer);
        }
        let is_named = self.relays.is_named(&peer);
        self.gate.set_own(peer, is_named || info.agent_version.starts_with(AGENT));
        let relays = info.protocols.contains(&relay::HOP_PROTOCOL_NAME) && self.gate.is_own(&peer);
        // A relay in this node's own network is of no use to others.
        let is_useful = is_behind_router || reach(address) == Reach::Public;
        if relays && (is_named || (is_useful && !self.config.is_visitor)) {
            self.relays.offer(peer, without_peer(address.clone()), Instant::now());
        }
    }

    /// Learns from a peer where it sees this node, what it speaks, and where it listens.
    fn on_identified(&mut self, id: ConnectionId, peer: PeerId, info: identify::Info) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.identified += 1;
        let usual = connection.established.elapsed().as_secs() / IDENTIFY_PAUSE.as_secs();
        if u64::from(connection.identified) > IDENTIFY_BURST + usual {
            // libp2p keeps an entry for every address that a peer has seen.
            tracing::debug!(%peer, "too many identify messages; connection closed");
            return self.ban(peer, IDENTIFY_PAUSE);
        }
        let (dialed, relayed) = (connection.dialed.clone(), connection.relayed);
        let is_meeting = connection.meeting.is_some();
        // After hole punching, a connection from outside does not show that others reach this node.
        let is_punched = self
            .connections
            .values()
            .any(|connection| connection.peer == peer && connection.relayed);
        if dialed.is_none() && !is_punched && self.is_own(&info.observed_addr) {
            self.swarm.add_external_address(info.observed_addr.clone());
            self.relay_advertised();
        }
        if let (Some(address), false) = (&dialed, relayed) {
            self.on_called(peer, address, &info);
            self.dismiss_witness(id);
        }
        // A peer's loopback addresses are useful only on the same machine.
        let near = is_loopback(&info.observed_addr) && !relayed;
        let announced = info.listen_addrs.into_iter().map(without_peer);
        let mut announced = Vec::from_iter(
            announced.filter(|address| is_dialable(address) && (near || !is_loopback(address))),
        );
        // Others keep only the first ones, and a lookup replaces all relays.
        announced.sort_by_cached_key(|address| reach(address) != Reach::PublicRelays);
        announced.truncate(ANNOUNCED_ADDRESSES_MAX);
        if is_meeting {
            if info.agent_version.starts_with(AGENT) {
                self.on_met(id, peer, announced);
            }
            return;
        }
        // It only asks something, and is gone soon.
        let is_visitor = announced.is_empty() || info.agent_version.ends_with(VISITOR);
        let mut addresses: Vec<Multiaddr> = dialed.into_iter().map(without_peer).collect();
        addresses.extend(announced);
        self.learn(peer, &addresses);
        if is_visitor {
            addresses.clear();
        }
        // Kademlia has no other source for these addresses.
        if let Some(kad) = self.swarm.behaviour_mut().kad.as_mut()
            && info.protocols.iter().any(|protocol| kad.protocol_names().contains(protocol))
        {
            for address in &addresses {
                kad.add_address(&peer, address.clone());
            }
        }
        let exchanges = info.protocols.contains(&exchange::PROTOCOL);
        let agent = info.agent_version.chars().filter(|c| !c.is_control()).take(64).collect();
        self.events.push_back(NetworkEvent::Identified { peer, addresses, agent, exchanges });
    }
}

fn request_error(failure: OutboundFailure) -> RequestError {
    match failure {
        OutboundFailure::Timeout => RequestError::TimedOut,
        OutboundFailure::UnsupportedProtocols => RequestError::Unsupported,
        OutboundFailure::DialFailure => RequestError::NotConnected,
        OutboundFailure::ConnectionClosed => RequestError::NoAnswer("connection closed".into()),
        OutboundFailure::Io(error) if error.kind() == std::io::ErrorKind::TimedOut => {
            RequestError::TimedOut
        }
        OutboundFailure::Io(error) => {
            match error.get_ref().and_then(|inner| inner.downcast_ref::<TooLong>()) {
                Some(too_long) => RequestError::ResponseTooLong(*too_long),
                None => RequestError::NoAnswer(error.to_string()),
            }
        }
    }
}
