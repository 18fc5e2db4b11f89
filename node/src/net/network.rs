//! The network: a libp2p swarm and the interface for its owner.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::{NonZeroU8, NonZeroUsize};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use libp2p::core::transport::ListenerId;
use libp2p::futures::StreamExt;
use libp2p::identity::Keypair;
use libp2p::multiaddr::Protocol;
use libp2p::request_response::OutboundRequestId;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionId, DialError};
use libp2p::{Multiaddr, PeerId, Swarm, relay};

use super::address::{
    Reach, advertised, is_relayed, peer_of, reach, relay_of, with_local_name_resolved, with_peer,
    without_peer,
};
use super::behaviour::Behaviour;
use super::config::NetworkConfig;
use super::error::{NetworkError, listen};
use super::event::{
    Counters, LinkStatus, NetworkEvent, RequestError, RequestId, RespondError, ResponseToken,
};
use super::exchange::SendError;
use super::failure;
use super::gate::Gate;
use super::public::Public;
use super::redial::{AddressSource, DialTarget, Redial};
use super::relays::Relays;
use super::router::{Forwarding, PortMappings};
use super::transport::{self, ByteCounts};

mod events;
mod meeting;
mod pause;

pub use pause::IdleNetwork;

/// Shows a message before it is encrypted, with `--log info,sent=trace`. All messages of a run pass here.
fn trace_sent(kind: &str, bytes: &[u8]) {
    tracing::trace!(target: "sent", "sends a {kind}: {}", bytes.escape_ascii());
}

/// A node's connection to the network. One task owns it and calls [`next_event`](Self::next_event).
pub struct Network {
    swarm: Swarm<Behaviour>,
    config: NetworkConfig,
    listeners: Vec<ListenerId>,
    /// Events that arose while another event was handled; only a few.
    events: VecDeque<NetworkEvent>,
    redial: Redial,
    /// The targets of the dials under way. At most `max_pending`.
    dials: BTreeMap<ConnectionId, Option<DialTarget>>,
    /// The time when each ban ends. At most [`BANS_MAX`].
    bans: BTreeMap<PeerId, Instant>,
    /// Requests under way. At most `requests_max` per peer.
    requests: BTreeMap<OutboundRequestId, (RequestId, PeerId)>,
    next_request: u64,
    /// Bounded by the connection limits.
    connections: BTreeMap<ConnectionId, Connection>,
    relays: Relays,
    /// The public network, if this node borrows its relays.
    public: Option<Public>,
    /// The ports that the router forwards, if this node asks for that.
    router: Option<PortMappings>,
    gate: Gate,
    /// No dial begins before this time.
    ready: Instant,
    /// Whether this node relays for others, because they reach it.
    is_relay: bool,
    /// Whether it may, or must save its traffic.
    may_relay: bool,
    /// The connected peers that have had a reservation here. Every circuit leads to one of them.
    relayed_for: BTreeSet<PeerId>,
    /// Connections that only ask a server where it sees this node.
    witnesses: BTreeSet<ConnectionId>,
    bytes: Arc<ByteCounts>,
    handshakes_failed: u64,
}

/// An established connection.
struct Connection {
    peer: PeerId,
    /// The peer's address, if this node dialed it.
    dialed: Option<Multiaddr>,
    relayed: bool,
    /// If its relay is borrowed.
    meeting: Option<meeting::Meeting>,
    /// The last round trip, as measured by a ping.
    round_trip: Option<Duration>,
    established: Instant,
    /// Number of identify messages from the peer.
    identified: u32,
}

/// Bans that are remembered. A new ban replaces the one that ends first. The limit is needed because new identities
/// cost nothing.
const BANS_MAX: usize = 4096;
/// Frames of one connection that wait for the owner, in addition to those of one read. libp2p's default.
const EVENTS_PER_CONNECTION: usize = 8;

/// Addresses of a peer that are dialed at once. A hole needs both ends at the same moment, whatever stale addresses they have.
const DIALS_AT_ONCE: NonZeroU8 = NonZeroU8::new(32).expect("it is not 0");
/// Time in which a new node learns its addresses. Only then do its dials come from the listening port, as a hole needs it.
const LISTENING_TIME: Duration = Duration::from_millis(200);

/// Starts the search for a router, if the node should ask for port mappings.
fn start_router(config: &NetworkConfig) -> Option<PortMappings> {
    // A search would only be noise from a node that no other machine can dial.
    if !config.upnp || config.listen.iter().all(|address| reach(address) == Reach::Loopback) {
        return None;
    }
    let started = PortMappings::start(Default::default());
    started.inspect_err(|error| tracing::debug!(%error, "no search for a router")).ok()
}

impl Network {
    /// Builds the swarm and starts to listen. Call it inside a tokio runtime.
    ///
    /// # Errors
    /// If the settings contradict each other, or the node cannot listen on an address.
    pub fn new(keypair: Keypair, mut config: NetworkConfig) -> Result<Self, NetworkError> {
        config.relays = config.relays.into_iter().map(with_local_name_resolved).collect();
        config.check()?;
        let bytes = Arc::new(ByteCounts::new(config.up_limit_bytes_per_s));
        let local = keypair.public().to_peer_id();
        let (relay_transport, relay) = config.nat.then(|| relay::client::new(local)).unzip();
        let transport =
            transport::build(&keypair, &bytes, config.silence_max, config.dns, relay_transport)?;
        let public = config
            .public
            .clone()
            .map(|starts| Public::new(local, starts, !config.is_visitor, &bytes));
        let (public, gate) = (public.transpose()?, Gate::new(config.public.is_some()));
        let behaviour = Behaviour::new(&keypair, &config, relay, &gate)?;
        let swarm_config = libp2p::swarm::Config::with_tokio_executor()
            .with_idle_connection_timeout(config.idle_timeout)
            .with_notify_handler_buffer_size(NonZeroUsize::new(8).expect("8 is not 0"))
            .with_dial_concurrency_factor(DIALS_AT_ONCE)
            .with_per_connection_event_buffer_size(EVENTS_PER_CONNECTION)
            .with_max_negotiating_inbound_streams(16);
        let mut network = Self {
            swarm: Swarm::new(transport, behaviour, local, swarm_config),
            listeners: Vec::new(),
            events: VecDeque::new(),
            redial: Redial::new(local, config.redial_max),
            dials: BTreeMap::new(),
            bans: BTreeMap::new(),
            requests: BTreeMap::new(),
            next_request: 0,
            connections: BTreeMap::new(),
            relays: Relays::default(),
            ready: Instant::now() + LISTENING_TIME * u32::from(public.is_some()),
            public,
            router: start_router(&config),
            gate,
            is_relay: false,
            may_relay: true,
            relayed_for: Default::default(),
            witnesses: BTreeSet::new(),
            bytes,
            handshakes_failed: 0,
            config,
        };
        network.listeners = listen(&mut network.swarm, &network.config.listen)?;
        for address in network.config.announce.clone() {
            network.swarm.add_external_address(without_peer(address));
            network.relay_advertised();
        }
        if network.public.is_some() && !network.config.is_visitor {
            network.swarm.add_external_address(Protocol::P2pCircuit.into());
        }
        for relay in network.config.relays.clone() {
            network.want_address(relay);
        }
        Ok(network)
    }

    /// Waits for the next event. Dropping the future loses no event.
    pub async fn next_event(&mut self) -> NetworkEvent {
        loop {
            if let Some(event) = self.events.pop_front() {
                return event;
            }
            let due = self.next_due();
            let timer = async {
                match due {
                    Some(due) => tokio::time::sleep_until(due.into()).await,
                    None => std::future::pending().await,
                }
            };
            let found = async {
                match &mut self.public {
                    Some(public) => public.next_found().await,
                    None => std::future::pending().await,
                }
            };
            let forwarding = async {
                match &mut self.router {
                    Some(router) => router.next_change().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                (peer, far) = found => self.on_found(peer, far),
                change = forwarding => self.on_forwarding(change),
                event = self.swarm.select_next_some() => self.on_swarm_event(event),
                () = timer => self.on_timer(Instant::now()),
            }
        }
    }

    /// Queues a frame for a connected peer. It never waits.
    ///
    /// # Errors
    /// If there is no link to the peer, its queue is full, or the frame is empty or too long. The frame is then lost,
    /// and the link is unchanged.
    pub fn send(&mut self, peer: PeerId, frame: Vec<u8>) -> Result<(), SendError> {
        trace_sent("frame", &frame);
        self.swarm.behaviour_mut().exchange.send(&peer, frame)
    }

    /// Dials `address` once. `DialFailed` reports a failure.
    pub fn dial(&mut self, address: Multiaddr) {
        match peer_of(&address) {
            Some(peer) => self.dial_peer(peer, vec![address]),
            None => self.start_dial(self.address_options(address), None),
        }
    }

    /// Dials a peer once.
    pub fn dial_peer(&mut self, peer: PeerId, addresses: Vec<Multiaddr>) {
        let options = self.peer_options(peer, addresses);
        self.start_dial(options, None);
    }

    /// Connects to the peer, now or when it can be reached, and again whenever the connection is lost. Further calls
    /// add addresses. The peer is accepted beyond `max_peers`.
    ///
    /// The peer should want this node, too. Then one of them dials first.
    pub fn want(&mut self, peer: PeerId, addresses: Vec<Multiaddr>) {
        self.want_peer(peer, addresses, AddressSource::Search);
    }

    /// As [`want`](Self::want), for a peer that was met before this node was restarted.
    pub fn want_again(&mut self, peer: PeerId, addresses: Vec<Multiaddr>) {
        self.want_peer(peer, addresses, AddressSource::Past);
    }

    fn want_peer(&mut self, peer: PeerId, addresses: Vec<Multiaddr>, source: AddressSource) {
        if peer == *self.swarm.local_peer_id() {
            return;
        }
        self.swarm.behaviour_mut().limits.bypass_peer_id(&peer);
        let now = Instant::now();
        let is_new = self.redial.want(DialTarget::Peer(peer), addresses, source, now);
        if is_new && self.reaches(peer) {
            self.redial.on_connected(peer, now);
        }
    }

    /// As [`want`](Self::want), for an address that the user has given. The peer that answers there is wanted from then
    /// on. If the address contains a peer id, that peer is wanted.
    pub fn want_address(&mut self, address: Multiaddr) {
        let address = with_local_name_resolved(address);
        match peer_of(&address) {
            Some(peer) => self.want_peer(peer, vec![address], AddressSource::User),
            None => {
                let target = DialTarget::Address(address);
                self.redial.want(target, Vec::new(), AddressSource::User, Instant::now());
            }
        }
    }

    /// Whether a wanted peer was never connected. It may only just be starting.
    pub fn awaits_somebody(&self) -> bool {
        self.redial.awaits_somebody()
    }

    /// Whether a wanted peer or address has neither answered nor failed twice yet.
    pub fn has_early_dials(&self) -> bool {
        self.redial.has_early_dials()
    }

    /// Peers whose connection is younger than this. Their links may not be up yet.
    pub fn connected_within(&self, age: Duration) -> impl Iterator<Item = PeerId> {
        let young = self
            .connections
            .values()
            .filter(move |connection| connection.established.elapsed() < age);
        young.map(|connection| connection.peer)
    }

    /// Stops redialing the peer, unless the user has named it. An existing connection stays open.
    pub fn unwant(&mut self, peer: PeerId) {
        if self.redial.is_named(peer) {
            return;
        }
        self.redial.unwant(&DialTarget::Peer(peer));
        self.swarm.behaviour_mut().limits.remove_peer_id(&peer);
    }

    /// Stops redialing a peer, also if the user has named it, and closes its connection if
    /// that is older than `grace`. A relay that this node uses stays. A node that relays for others
    /// leaves the closing to the other end, which knows whether it needs that.
    pub fn release(&mut self, peer: PeerId, grace: Duration) {
        let leads_through = |address: &Multiaddr| {
            let mut steps = address.iter().zip(address.iter().skip(1));
            steps.any(|steps| steps == (Protocol::P2p(peer), Protocol::P2pCircuit))
        };
        let dialed = self.connections.values().filter_map(|connection| connection.dialed.as_ref());
        let is_relay = self.swarm.listeners().chain(dialed).any(leads_through);
        if is_relay || self.relays.is_named(&peer) {
            return;
        }
        self.redial.unwant(&DialTarget::Peer(peer));
        self.swarm.behaviour_mut().limits.remove_peer_id(&peer);
        if self.relayed_for.is_empty() && !self.connected_within(grace).any(|young| young == peer) {
            self.disconnect(peer);
        }
    }

    /// Sends a request to a connected peer. `Response` reports the answer or the failure.
    pub fn request(&mut self, peer: PeerId, bytes: Vec<u8>) -> RequestId {
        let id = RequestId(self.next_request);
        self.next_request += 1;
        let under_way = self.requests.values().filter(|(_, asked)| *asked == peer).count();
        let (len, max) = (bytes.len(), self.config.request_len_max);
        let error = if len > max {
            RequestError::RequestTooLong { len, max }
        } else if !self.reaches(peer) {
            RequestError::NotConnected
        } else if under_way >= self.config.requests_max {
            RequestError::Busy(under_way)
        } else {
            trace_sent("request", &bytes);
            let outbound = self.swarm.behaviour_mut().fetch.send_request(&peer, bytes);
            self.requests.insert(outbound, (id, peer));
            return id;
        };
        self.events.push_back(NetworkEvent::Response { id, peer, result: Err(error) });
        id
    }

    /// Answers a request.
    ///
    /// # Errors
    /// If the answer is longer than peers accept, or the peer no longer waits.
    pub fn respond(&mut self, token: ResponseToken, bytes: Vec<u8>) -> Result<(), RespondError> {
        let (len, max) = (bytes.len(), self.config.response_len_max);
        if len > max {
            return Err(RespondError::TooLong { len, max });
        }
        trace_sent("response", &bytes);
        let fetch = &mut self.swarm.behaviour_mut().fetch;
        fetch.send_response(token.0, bytes).map_err(|_| RespondError::Gone)
    }

    /// Closes every connection to the peer. A wanted peer is dialed again.
    pub fn disconnect(&mut self, peer: PeerId) {
        // `Err` only means that the peer was not connected.
        let _ = self.swarm.disconnect_peer_id(peer);
    }

    /// Closes all connections to the peer but the one that carries frames. Another process may use an old one, and does not
    /// notice that this node ignores it.
    pub fn close_others(&mut self, peer: PeerId) {
        self.swarm.behaviour_mut().exchange.close_others(peer);
    }

    /// Closes every connection to the peer, and refuses new ones in both directions for `duration`. A wanted peer is
    /// dialed again afterwards.
    pub fn ban(&mut self, peer: PeerId, duration: Duration) {
        let until = Instant::now() + duration;
        if self.bans.len() >= BANS_MAX
            && !self.bans.contains_key(&peer)
            && let Some((&first, _)) = self.bans.iter().min_by_key(|(_, until)| **until)
        {
            self.lift_ban(first);
        }
        self.bans.insert(peer, until);
        self.swarm.behaviour_mut().block.block_peer(peer);
    }

    /// Whether the user has named the peer.
    pub fn is_named(&self, peer: PeerId) -> bool {
        self.redial.is_named(peer)
    }

    /// Whether the peer is banned at present.
    pub fn is_banned(&self, peer: PeerId) -> bool {
        self.bans.contains_key(&peer)
    }

    /// Whether frames can be sent to the peer.
    pub fn is_connected(&self, peer: PeerId) -> bool {
        self.swarm.behaviour().exchange.is_linked(&peer)
    }

    /// The link to a peer, if there is one.
    pub fn link(&self, peer: PeerId) -> Option<LinkStatus> {
        let mut connections =
            self.connections.values().filter(|connection| connection.peer == peer);
        let round_trip = connections.find_map(|connection| connection.round_trip);
        let round_trip_ms = round_trip.map(|time| 1000.0 * time.as_secs_f64());
        Some(LinkStatus { round_trip_ms, ..self.swarm.behaviour().exchange.status(&peer)? })
    }

    /// The addresses where the node listens so far.
    pub fn listen_addrs(&self) -> Vec<Multiaddr> {
        self.swarm.listeners().cloned().collect()
    }

    /// The addresses at which others reach this node, with its peer id; the best ones come first.
    pub fn addresses(&self) -> Vec<Multiaddr> {
        let me = *self.swarm.local_peer_id();
        let with_me = |address: &Multiaddr| with_peer(address.clone(), me);
        let confirmed = self.swarm.external_addresses().map(with_me).collect();
        let listening = self.swarm.listeners().filter(|address| !self.gate.is_borrowed(address));
        advertised(confirmed, listening.map(with_me).collect())
    }

    /// The peer id of this node.
    pub fn local_peer_id(&self) -> PeerId {
        *self.swarm.local_peer_id()
    }

    /// The counts of this network so far.
    pub fn counters(&self) -> Counters {
        Counters {
            transport_bytes_in: self.bytes.incoming.load(Ordering::Relaxed),
            transport_bytes_out: self.bytes.outgoing.load(Ordering::Relaxed),
            handshakes_failed: self.handshakes_failed,
            frames_in: self.swarm.behaviour().exchange.frames_in,
        }
    }

    /// Stops the network, after a [`pause`](Self::pause). Returns the result of that.
    pub async fn close(mut self, deadline: Duration) -> (bool, Counters) {
        for listener in std::mem::take(&mut self.listeners) {
            self.swarm.remove_listener(listener);
        }
        self.pause(deadline).await
    }

    /// Whether a peer has reached this node at one of its addresses.
    #[cfg(test)]
    pub(super) fn is_reached(&self) -> bool {
        self.swarm.external_addresses().next().is_some()
    }

    /// The number of connections of all kinds.
    #[cfg(test)]
    pub(super) fn connection_count(&self) -> u32 {
        self.swarm.network_info().connection_counters().num_established()
    }

    fn on_forwarding(&mut self, change: Forwarding) {
        match change {
            Forwarding::Begins(address) => {
                tracing::info!("the router forwards {address} to this node while it runs");
                self.swarm.add_external_address(address);
                self.relay_advertised();
            }
            Forwarding::Ends(address) => self.swarm.remove_external_address(&address),
        }
    }

    /// Tells the router's thread where the node listens now.
    fn update_router(&self) {
        if let Some(router) = &self.router {
            router.set_listening(self.listen_addrs());
        }
    }

    fn next_due(&self) -> Option<Instant> {
        let ban = self.bans.values().min().copied();
        let lookup = self.public.as_ref().and_then(|public| public.places.next_due());
        let all =
            [self.redial.next_due(), ban, self.relays.next_due(), lookup, self.next_meeting_end()];
        all.into_iter().flatten().min().map(|due| due.max(self.ready))
    }

    fn on_timer(&mut self, now: Instant) {
        let ended: Vec<PeerId> =
            self.bans.iter().filter(|(_, until)| **until <= now).map(|(peer, _)| *peer).collect();
        ended.into_iter().for_each(|peer| self.lift_ban(peer));
        self.end_meetings(now);
        self.public.iter_mut().for_each(|public| public.look_up(now));
        while let Some((relay, address)) = self.relays.take_due(now) {
            let listener = self.swarm.listen_on(address);
            self.relays.on_asked(relay, listener.ok(), now);
        }
        while let Some((target, addresses)) = self.redial.take_due(now) {
            let options = match &target {
                DialTarget::Peer(peer) => match self.bans.get(peer) {
                    Some(until) => {
                        self.redial.postpone(&target, *until - now, now);
                        continue;
                    }
                    // A meeting is under way.
                    None if self.swarm.is_connected(peer) => {
                        self.redial.postpone(&target, Duration::from_secs(1), now);
                        continue;
                    }
                    None => self.peer_options(*peer, addresses),
                },
                DialTarget::Address(address) => self.address_options(address.clone()),
            };
            self.start_dial(options, Some(target));
        }
    }

    fn lift_ban(&mut self, peer: PeerId) {
        self.bans.remove(&peer);
        self.swarm.behaviour_mut().block.unblock_peer(peer);
    }

    /// Whether this node itself listens there. Many machines have the same address in some network, such as Docker's.
    fn is_own(&self, address: &Multiaddr) -> bool {
        let address = without_peer(address.clone());
        self.swarm.listeners().any(|own| *own == address)
    }

    /// Dials only the given addresses. Those that mDNS and Kademlia know were added to them when they were found.
    fn peer_options(&mut self, peer: PeerId, mut addresses: Vec<Multiaddr>) -> DialOpts {
        let borrows = addresses.extract_if(.., |own| reach(own) == Reach::PublicRelays).count() > 0;
        if let Some(public) = self.public.as_mut().filter(|_| borrows) {
            public.start_at_relays_of(&addresses);
            let mut ways = public.places.ways_to(peer, Instant::now());
            // libp2p gives up the second of two calls at a relay that it is still connecting to. A lookup's address has worked from here.
            let found = Vec::from_iter(ways.iter().filter_map(relay_of).map(|own| own.0));
            addresses.retain(|own| relay_of(own).is_none_or(|(relay, _)| !found.contains(&relay)));
            addresses.append(&mut ways);
        }
        addresses.retain(|address| !self.is_own(address));
        // After a call through a relay, attempts at a hole may go on for half a minute.
        let condition = match addresses.iter().any(is_relayed) {
            true => PeerCondition::Disconnected,
            false => PeerCondition::DisconnectedAndNotDialing,
        };
        let options = DialOpts::peer_id(peer).condition(condition).addresses(addresses);
        // Hole punching needs dials from the listening port. Without it, such dials would only collide with sockets in
        // TIME_WAIT.
        if self.config.nat { options.build() } else { options.allocate_new_port().build() }
    }

    fn address_options(&self, address: Multiaddr) -> DialOpts {
        let options = DialOpts::unknown_peer_id().address(address);
        if self.config.nat { options.build() } else { options.allocate_new_port().build() }
    }

    fn start_dial(&mut self, options: DialOpts, target: Option<DialTarget>) {
        let (connection, peer) = (options.connection_id(), options.get_peer_id());
        match self.swarm.dial(options) {
            Ok(()) => {
                self.dials.insert(connection, target);
            }
            Err(error) => self.on_dial_failed(peer, target, &error),
        }
    }

    fn on_dial_failed(
        &mut self,
        peer: Option<PeerId>,
        target: Option<DialTarget>,
        error: &DialError,
    ) {
        let now = Instant::now();
        if let DialError::DialPeerConditionFalse(_) = error {
            // The peer is connected, or another dial is under way. Check again soon.
            if let Some(target) = &target {
                self.redial.postpone(target, Duration::from_secs(1), now);
            }
            return;
        }
        // Lists of peers are often shared, so they also have this node's own address.
        if let Some(DialTarget::Address(address)) = &target
            && matches!(error, DialError::LocalPeerId { .. } | DialError::NoAddresses)
            && self.is_own(address)
        {
            self.redial.unwant(&DialTarget::Address(address.clone()));
            return;
        }
        if let DialError::WrongPeerId { address, .. } = error
            && let Some(target) = &target
            && self.redial.on_replaced(target, now)
        {
            tracing::debug!(%address, "another node answers there; the user's address is dialed again");
            self.redial.on_failed(target, now);
            return;
        }
        if let DialError::WrongPeerId { address, .. } | DialError::LocalPeerId { address } = error
            && let Some(target) = &target
            && self.redial.drop_address(target, address, now)
        {
            tracing::debug!(%address, "another node answers there; its other addresses are tried");
            return;
        }
        // A dial without a target is a single one that a caller has asked for.
        let is_id_given =
            target.is_none() || peer.is_some_and(|peer| self.redial.is_id_given(peer));
        let (address, reason, hint) = failure::describe(error, is_id_given);
        if let (DialError::LocalPeerId { .. }, Some(target @ DialTarget::Address(_))) =
            (error, &target)
        {
            // Another attempt would reach this node again.
            self.redial.unwant(target);
        }
        let retry_in = target.as_ref().and_then(|target| self.redial.on_failed(target, now));
        // A call through a relay is given up while the connection to that relay is still being opened.
        if reason == failure::SILENT_RELAY
            && retry_in.is_some_and(|pause| pause < Duration::from_millis(750))
        {
            return;
        }
        let address = address.or(match target {
            Some(DialTarget::Address(address)) => Some(address),
            Some(DialTarget::Peer(_)) | None => None,
        });
        self.events.push_back(NetworkEvent::DialFailed { peer, address, reason, hint, retry_in });
    }
}
