//! Keeps a run off the relays of the public network. Those are only borrowed to meet, and to punch a hole.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use either::Either;
use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::behaviour::{AddressChange, ConnectionClosed, ConnectionEstablished};
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent,
    THandlerOutEvent, ToSwarm, dummy,
};
use libp2p::{Multiaddr, PeerId};
use parking_lot::Mutex;

use super::address::{is_relayed, relay_of};

/// Says which relays are borrowed. Its clones share their knowledge.
#[derive(Clone, Debug)]
pub(super) struct Gate {
    /// The relays that may carry a run. `None` if the node borrows none, so that all may.
    own: Option<Arc<Mutex<BTreeSet<PeerId>>>>,
}

impl Gate {
    pub(super) fn new(borrows: bool) -> Gate {
        Gate { own: borrows.then(Arc::default) }
    }

    /// Notes whether a relay may carry a run.
    pub(super) fn set_own(&self, relay: PeerId, is_own: bool) {
        if let Some(mut own) = self.own.as_deref().map(Mutex::lock) {
            let _ = if is_own { own.insert(relay) } else { own.remove(&relay) };
        }
    }

    /// Whether a relay may carry a run.
    pub(super) fn is_own(&self, relay: &PeerId) -> bool {
        self.own.as_ref().is_none_or(|own| own.lock().contains(relay))
    }

    /// Whether an address leads through a borrowed relay.
    pub(super) fn is_borrowed(&self, address: &Multiaddr) -> bool {
        relay_of(address).is_some_and(|(relay, _)| !self.is_own(&relay))
    }
}

/// A behaviour that is not told of the addresses that borrowed relays name for this node. One of kubo's names a dozen, and an identify
/// message has only 4,096 bytes.
#[derive(derive_more::Deref, derive_more::DerefMut)]
pub(super) struct Gated<B> {
    #[deref]
    #[deref_mut]
    inner: B,
    gate: Gate,
    /// The connections through borrowed relays, if the behaviour is not to have them either.
    hidden: Option<BTreeSet<ConnectionId>>,
}

impl<B> Gated<B> {
    /// The behaviour has all connections.
    pub(super) fn everywhere(inner: B, gate: &Gate) -> Self {
        Gated { inner, gate: gate.clone(), hidden: None }
    }

    /// The behaviour has no connection through a borrowed relay.
    pub(super) fn unless_borrowed(inner: B, gate: &Gate) -> Self {
        Gated { inner, gate: gate.clone(), hidden: Some(BTreeSet::new()) }
    }

    /// Whether the behaviour lacks this connection.
    pub(super) fn is_hidden(&self, connection: ConnectionId) -> bool {
        self.hidden.as_ref().is_some_and(|hidden| hidden.contains(&connection))
    }

    fn hide(&mut self, connection: ConnectionId, address: &Multiaddr) -> bool {
        self.gate.is_borrowed(address)
            && self.hidden.as_mut().is_some_and(|hidden| hidden.insert(connection))
    }

    fn forget(&mut self, connection: ConnectionId) -> bool {
        self.hidden.as_mut().is_some_and(|hidden| hidden.remove(&connection))
    }
}

impl<B: NetworkBehaviour> NetworkBehaviour for Gated<B> {
    type ConnectionHandler = Either<THandler<B>, dummy::ConnectionHandler>;
    type ToSwarm = B::ToSwarm;

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        if self.hide(id, local) {
            return Ok(Either::Right(dummy::ConnectionHandler));
        }
        self.inner.handle_established_inbound_connection(id, peer, local, remote).map(Either::Left)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        remote: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        if self.hide(id, remote) {
            return Ok(Either::Right(dummy::ConnectionHandler));
        }
        self.inner
            .handle_established_outbound_connection(id, peer, remote, role, port)
            .map(Either::Left)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        let is_hidden = match event {
            FromSwarm::NewListenAddr(new) => self.gate.is_borrowed(new.addr),
            // AutoNAT would have peers call this node there, and each call would punch another hole.
            FromSwarm::NewExternalAddrCandidate(new) => is_relayed(new.addr),
            FromSwarm::ConnectionEstablished(ConnectionEstablished { connection_id, .. })
            | FromSwarm::AddressChange(AddressChange { connection_id, .. }) => {
                self.is_hidden(connection_id)
            }
            FromSwarm::ConnectionClosed(ConnectionClosed { connection_id, .. }) => {
                self.forget(connection_id)
            }
            // Another behaviour may have refused it.
            FromSwarm::ListenFailure(failure) => self.forget(failure.connection_id),
            FromSwarm::DialFailure(failure) => self.forget(failure.connection_id),
            _ => false,
        };
        if !is_hidden {
            self.inner.on_swarm_event(event);
        }
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        event: Either<THandlerOutEvent<B>, Infallible>,
    ) {
        let Either::Left(event) = event;
        self.inner.on_connection_handler_event(peer, id, event);
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<B::ToSwarm, THandlerInEvent<Self>>> {
        self.inner.poll(cx).map(|event| event.map_in(Either::Left))
    }
}
