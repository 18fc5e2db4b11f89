//! Asks the home router to forward this node's ports (UPnP), for as long as the node runs.
//!
//! libp2p's own behaviour leases a port for an hour, and does not release it when it is dropped.
//! Here, a lease is short, so the mappings of a killed node end soon, too.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use igd_next::aio::Gateway;
use igd_next::aio::tokio::{Tokio, search_gateway};
use igd_next::{PortMappingProtocol, SearchOptions};
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
use tokio::sync::watch;
use tokio::time::timeout;

use super::address::{Reach, ip_of, is_relayed, port_of, reach};

/// How long the router keeps a mapping that is not renewed, in seconds. Some routers refuse a
/// shorter lease.
const LEASE_S: u32 = 120;

/// Time between two renewals. One may fail.
const RENEWAL: Duration = Duration::from_secs(45);

/// How long the node waits for an answer from the router.
const ANSWER_WAIT: Duration = Duration::from_secs(5);

/// How long a stopping node waits for the router to remove its mappings.
const REMOVAL_WAIT: Duration = Duration::from_millis(1_500);

/// A change of the addresses at which the router forwards to this node.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Forwarding {
    Begins(Multiaddr),
    Ends(Multiaddr),
}

/// This node's mappings at its router. Dropping the value removes them.
///
/// A thread keeps them, because the node's runtime may end with the node.
pub(super) struct PortMappings {
    /// The addresses on which the node listens. The thread ends when this is dropped.
    listening: Option<watch::Sender<Vec<Multiaddr>>>,
    /// The public addresses that the router forwards now. Only the latest set is kept, so the
    /// thread never waits for the node, and nothing queues up.
    forwarded: watch::Receiver<BTreeSet<Multiaddr>>,
    /// The forwarded addresses that [`PortMappings::next_change`] has reported so far.
    reported: BTreeSet<Multiaddr>,
    /// Whether the thread may have a mapping to remove.
    has_router: Arc<AtomicBool>,
    /// It is closed when the thread has ended. The lock only makes the value `Sync`.
    ended: parking_lot::Mutex<std::sync::mpsc::Receiver<()>>,
}

impl PortMappings {
    /// Starts searching for a router.
    pub(super) fn start(search: SearchOptions) -> std::io::Result<PortMappings> {
        let (listening, addresses) = watch::channel(Vec::new());
        let (publisher, forwarded) = watch::channel(BTreeSet::new());
        let (running, ended) = std::sync::mpsc::channel();
        let has_router = Arc::new(AtomicBool::new(false));
        let found = Arc::clone(&has_router);
        std::thread::Builder::new().name("router".into()).spawn(move || {
            let _running: std::sync::mpsc::Sender<()> = running;
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(keep(search, addresses, publisher, &found)),
                Err(error) => tracing::debug!(%error, "no search for a router"),
            }
        })?;
        Ok(PortMappings {
            listening: Some(listening),
            forwarded,
            reported: BTreeSet::new(),
            has_router,
            ended: ended.into(),
        })
    }

    /// Sets the addresses on which the node listens now.
    pub(super) fn set_listening(&self, addresses: Vec<Multiaddr>) {
        if let Some(listening) = &self.listening {
            listening.send_replace(addresses);
        }
    }

    /// Waits for the next change. Dropping the future loses none.
    pub(super) async fn next_change(&mut self) -> Forwarding {
        loop {
            if let Some(change) = self.take_change() {
                return change;
            }
            if self.forwarded.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Takes one difference between the forwarded and the reported addresses. Ends come first.
    fn take_change(&mut self) -> Option<Forwarding> {
        let forwarded = self.forwarded.borrow_and_update();
        if let Some(ended) = self.reported.difference(&forwarded).next().cloned() {
            self.reported.remove(&ended);
            return Some(Forwarding::Ends(ended));
        }
        let begun = forwarded.difference(&self.reported).next()?.clone();
        self.reported.insert(begun.clone());
        Some(Forwarding::Begins(begun))
    }
}

impl Drop for PortMappings {
    fn drop(&mut self) {
        self.listening = None;
        if self.has_router.load(Ordering::SeqCst) {
            // If the router is too slow, the leases run out.
            let _ = self.ended.get_mut().recv_timeout(REMOVAL_WAIT);
        }
    }
}

/// Finds the router, and keeps mappings there until the sender of the `listening` addresses is
/// dropped.
async fn keep(
    search: SearchOptions,
    mut listening: watch::Receiver<Vec<Multiaddr>>,
    forwarded: watch::Sender<BTreeSet<Multiaddr>>,
    has_router: &AtomicBool,
) {
    let Some(mut router) = Router::find(search).await else { return };
    has_router.store(true, Ordering::SeqCst);
    while listening.has_changed().is_ok() {
        let addresses = listening.borrow_and_update().clone();
        router.forward(&addresses).await;
        forwarded.send_replace(router.mapped.values().cloned().collect());
        let _ = timeout(RENEWAL, listening.changed()).await;
    }
    router.forward(&[]).await;
}

/// A router that has a public address.
struct Router {
    gateway: Gateway<Tokio>,
    /// The router's public address, when it was last asked.
    outer: IpAddr,
    /// The listening addresses that it forwards to, each with its public form.
    mapped: BTreeMap<Multiaddr, Multiaddr>,
}

impl Router {
    async fn find(search: SearchOptions) -> Option<Router> {
        let found = search_gateway(search).await;
        let gateway = found.inspect_err(|error| tracing::debug!(%error, "no router")).ok()?;
        let outer = timeout(ANSWER_WAIT, gateway.get_external_ip()).await.ok()?.ok()?;
        // Behind a second router, a mapping would be of no use.
        (reach(&outer.into()) == Reach::Public).then(|| Router {
            gateway,
            outer,
            mapped: BTreeMap::new(),
        })
    }

    /// This machine's address in the router's network. It may have others, such as Docker's.
    fn inner(&self) -> Option<IpAddr> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
        socket.connect(self.gateway.addr).ok()?;
        Some(socket.local_addr().ok()?.ip())
    }

    /// Makes or renews the mappings for these listening addresses, and removes all others.
    async fn forward(&mut self, listening: &[Multiaddr]) {
        let inner = self.inner();
        let is_wanted = |address: &&Multiaddr| ip_of(address) == inner && !is_relayed(address);
        let wanted: Vec<&Multiaddr> = listening.iter().filter(is_wanted).collect();
        let before = std::mem::take(&mut self.mapped);
        for address in before.keys().filter(|address| !wanted.contains(address)) {
            if let Some((protocol, socket)) = socket_of(address) {
                let _ =
                    timeout(ANSWER_WAIT, self.gateway.remove_port(protocol, socket.port())).await;
            }
        }
        // Many homes get a new address every day.
        if !wanted.is_empty()
            && let Ok(Ok(outer)) = timeout(ANSWER_WAIT, self.gateway.get_external_ip()).await
        {
            self.outer = outer;
        }
        for address in wanted {
            // A renewal that fails leaves a lease, which is removed like any other.
            if self.add(address).await || before.contains_key(address) {
                let public = address.replace(0, |_| Some(self.outer.into()));
                self.mapped.extend(public.map(|public| (address.clone(), public)));
            }
        }
    }

    /// Asks for one mapping. Returns whether the router has made it.
    async fn add(&self, address: &Multiaddr) -> bool {
        let Some((protocol, socket)) = socket_of(address) else { return false };
        let added = self.gateway.add_port(protocol, socket.port(), socket, LEASE_S, "rumormill");
        let answer = timeout(ANSWER_WAIT, added).await;
        tracing::debug!(%address, ?answer, "asked the router for a port");
        matches!(answer, Ok(Ok(())))
    }
}

fn socket_of(address: &Multiaddr) -> Option<(PortMappingProtocol, SocketAddr)> {
    let protocol = match address.iter().nth(1)? {
        Protocol::Tcp(_) => PortMappingProtocol::TCP,
        _ => PortMappingProtocol::UDP,
    };
    Some((protocol, SocketAddr::new(ip_of(address)?, port_of(address)?)))
}

#[cfg(test)]
mod tests;
