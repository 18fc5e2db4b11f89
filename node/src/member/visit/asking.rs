//! A visit to one node: reaching it, showing the ticket, and asking it.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::NodeId;
use rumormill::consensus::ticket::Guest;
use rumormill::data::summary::SUMMARY_LEN_MAX;
use rumormill::protocol::message::{Request, Response};
use rumormill_supervisor::{DEADLINES, duration};

use crate::config::amount::Bytes;
use crate::config::node_settings::ANY;
use crate::console::Unreachable;
use crate::member::directory::public_starts;
use crate::net::{
    NO_HOLE, Network, NetworkConfig, NetworkEvent, REMEDIES, has_public_relays, network_limits,
    other_release, peer_of, usable_here,
};
use crate::storage::identity::Identity;

/// The most time that is added for a lookup of public relays, and for holes.
const DETOUR_MAX: Duration = Duration::from_secs(40);

/// Time between two lines about a download.
const NEWS: Duration = Duration::from_secs(5);

/// Maximum number of times that a question is asked.
pub(super) const ATTEMPTS_MAX: u32 = 4;

/// Why a node with public relays does not answer.
const NOT_AT_RELAYS: &str = "it is not found at the public relays (is its `share` running, and do both machines reach the internet?)";

/// The longest request of a visitor: a summary of its rows.
pub(crate) const REQUEST_LEN_MAX: usize = SUMMARY_LEN_MAX + 16;

pub(super) fn visitor(identity: &Identity, config: NetworkConfig) -> Result<Network> {
    let config =
        NetworkConfig { is_visitor: true, kad: None, request_len_max: REQUEST_LEN_MAX, ..config };
    Ok(Network::new(identity.to_keypair(), network_limits(config))?)
}

/// A visit to a node, the *host*. A visitor usually has an identity that is thrown away.
pub(crate) struct Visit {
    pub(super) network: Network,
    me: NodeId,
    /// The credentials that may admit this node. It shows the first one that the host has not
    /// refused.
    guests: VecDeque<Guest>,
    addresses: Vec<Multiaddr>,
    /// The peer at the end of these addresses, once it is known. A relay on the way may be a node of another run.
    pub(super) host: Option<PeerId>,
    /// How long the host may be away.
    pub(crate) patience: Duration,
    /// Whether the host is expected to be away for a moment, so that the user is not told.
    pub(crate) is_quiet: bool,
    /// Why the last call or question has failed.
    problem: Option<String>,
    /// When the next line about a download is due.
    news_at: Instant,
}

impl Visit {
    /// Begins to call the node at these addresses. Call it inside a runtime.
    pub(crate) fn new(addresses: &[Multiaddr], guests: VecDeque<Guest>) -> Result<Visit> {
        let identity = Identity::generate();
        let is_public = has_public_relays(addresses);
        // A hole needs a port from which all calls come.
        let ports = ANY.iter().filter(|_| is_public).filter_map(|address| address.parse().ok());
        let config = NetworkConfig {
            listen: usable_here(ports.collect()),
            public: is_public.then(public_starts).transpose()?,
            mdns: false,
            redial_max: Duration::from_secs(if is_public { 8 } else { 2 }),
            ..NetworkConfig::default()
        };
        let mut network = visitor(&identity, config)?;
        addresses.iter().for_each(|address| network.want_address(address.clone()));
        let host = addresses.iter().find_map(peer_of);
        let visit = Visit::over(network, identity.node_id(), host);
        Ok(Visit { guests, addresses: addresses.to_vec(), ..visit })
    }

    /// A visit over the network of the member `me`, which the host knows by its key.
    pub(crate) fn over(network: Network, me: NodeId, host: Option<PeerId>) -> Visit {
        Visit {
            network,
            me,
            guests: VecDeque::new(),
            addresses: Vec::new(),
            host,
            patience: duration(DEADLINES.inviter),
            is_quiet: false,
            problem: None,
            news_at: Instant::now() + NEWS,
        }
    }

    /// Ends the visit, but keeps its network.
    pub(crate) fn into_network(self) -> Network {
        self.network
    }

    /// Asks the host. If its run is by invitation, this shows the ticket.
    ///
    /// # Errors
    /// The host cannot be reached in time, or does not admit this node.
    pub(crate) async fn ask(&mut self, request: &Request) -> Result<Response> {
        for _ in 0..ATTEMPTS_MAX {
            let answer = self.exchange(request).await?;
            if answer != Response::Private {
                return Ok(answer);
            }
            let Some(pass) = self.pass() else {
                bail!(
                    "this run is for invited members: ask the run's creator for a ticket, and use `rumormill join TICKET`"
                );
            };
            if let Response::Refused(refusal) = self.exchange(&pass).await? {
                if self.guests.len() == 1 {
                    bail!("{refusal}: ask the run's creator for a new ticket");
                }
                self.guests.pop_front();
            }
        }
        bail!("the node does not accept this ticket: ask the run's creator for a new one")
    }

    /// Shows the ticket, sends a request that needs no answer, and ends the visit.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub(crate) async fn tell(mut self, request: &Request) -> Result<()> {
        if let Some(pass) = self.pass() {
            self.exchange(&pass).await?;
        }
        self.ask(request).await?;
        self.leave().await;
        Ok(())
    }

    /// Keeps the connection alive for some time.
    pub(crate) async fn rest(&mut self, time: Duration) {
        let deadline = tokio::time::Instant::now() + time;
        while tokio::time::timeout_at(deadline, self.network.next_event()).await.is_ok() {}
    }

    /// The request that shows the ticket.
    pub(super) fn pass(&self) -> Option<Request> {
        self.guests.front().map(|guest| Request::Pass(guest.pass(&self.me)))
    }

    pub(super) async fn exchange(&mut self, request: &Request) -> Result<Response> {
        for _ in 0..ATTEMPTS_MAX {
            let host = self.reach().await?;
            let mut asked = self.network.request(host, request.encode());
            let answer = loop {
                let Some(event) =
                    self.next_event(matches!(request, Request::Checkpoint { .. })).await
                else {
                    continue;
                };
                match event {
                    // The old connection may be dead.
                    NetworkEvent::Connected { peer, .. } if peer == host => {
                        asked = self.network.request(host, request.encode())
                    }
                    NetworkEvent::Response { id, result, .. } if id == asked => break result,
                    _ => {}
                }
            };
            match answer
                .map_err(|error| error.to_string())
                .and_then(|bytes| Response::decode(&bytes).map_err(|error| error.to_string()))
            {
                Ok(response) => return Ok(response),
                Err(problem) => self.problem = Some(problem),
            }
        }
        Err(self.unreachable())
    }

    /// The next event, or `None` after a line about a download that `is_under_way`.
    pub(super) async fn next_event(&mut self, is_under_way: bool) -> Option<NetworkEvent> {
        let event = tokio::time::timeout_at(self.news_at.into(), self.network.next_event()).await;
        if event.is_err() || !is_under_way {
            self.news_at = Instant::now() + NEWS;
        }
        if event.is_err() && is_under_way {
            let arrived = Bytes(self.network.counters().transport_bytes_in as f64);
            say!("fetching the files of the run; {arrived} have arrived");
        }
        event.ok()
    }

    /// Waits until the host is connected.
    pub(super) async fn reach(&mut self) -> Result<PeerId> {
        let is_public = has_public_relays(&self.addresses);
        let detour = (4 * self.patience).min(DETOUR_MAX) * u32::from(is_public);
        let (deadline, mut has_failed) = (Instant::now() + self.patience + detour, false);
        loop {
            if let Some(host) = self.host.filter(|host| self.network.is_connected(*host)) {
                return Ok(host);
            }
            match tokio::time::timeout_at(deadline.into(), self.network.next_event()).await {
                Err(_) => return Err(self.unreachable()),
                Ok(NetworkEvent::Connected { peer, .. }) => _ = self.host.get_or_insert(peer),
                Ok(NetworkEvent::Identified { peer, agent, exchanges: false, .. })
                    if self.host.is_none_or(|host| host == peer) =>
                {
                    if let Some(problem) = other_release(&agent) {
                        bail!("the node that invites {problem}");
                    }
                }
                Ok(NetworkEvent::NoHole { peer, .. }) if Some(peer) == self.host => {
                    if std::mem::replace(&mut has_failed, true) {
                        bail!(Unreachable(format!("{NO_HOLE}. {REMEDIES}")));
                    }
                    if !self.is_quiet {
                        say!("{NO_HOLE}; trying once more");
                    }
                    self.problem = Some(NO_HOLE.into());
                }
                Ok(NetworkEvent::DialFailed { peer, reason, hint, .. })
                    if (peer.is_none() || peer == self.host) && !has_failed =>
                {
                    let problem = match is_public {
                        true => NOT_AT_RELAYS.into(),
                        false => format!("{reason} ({hint})"),
                    };
                    if self.problem.is_none()
                        && self.patience == duration(DEADLINES.inviter)
                        && !self.is_quiet
                    {
                        let left = deadline.saturating_duration_since(Instant::now()).as_secs();
                        say!("no answer yet: {problem}; trying for {left} s more");
                    }
                    self.problem = Some(problem);
                }
                Ok(_) => {}
            }
        }
    }

    fn unreachable(&self) -> anyhow::Error {
        let names: Vec<String> = self.addresses.iter().map(Multiaddr::to_string).collect();
        let silence = self.network.public_silence();
        let problem =
            silence.as_ref().or(self.problem.as_ref()).map_or("no answer", String::as_str);
        let remedy = match self.guests.front() {
            Some(_) if !has_public_relays(&self.addresses) => "; the run may also have ended",
            _ => "",
        };
        let is_public = has_public_relays(&self.addresses);
        let names = if is_public { "the node that invites".into() } else { names.join(" or ") };
        Unreachable(format!("cannot fetch the run from {names}: {problem}{remedy}")).into()
    }

    /// Ends the visit.
    pub(crate) async fn leave(self) {
        self.network.close(Duration::from_secs(1)).await;
    }
}
