//! Dials addresses with DNS names.
//!
//! libp2p's DNS transport reads the system's name servers once. A service may start before there are any, and a laptop
//! changes its network. So each dial of a name gets a new resolver here.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use libp2p::core::transport::{Boxed, DialOpts, ListenerId, TransportError, TransportEvent};
use libp2p::futures::FutureExt;
use libp2p::futures::future::BoxFuture;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, Transport, dns};
use parking_lot::Mutex;

/// A transport that resolves names before it dials.
pub(super) struct WithNames<O> {
    /// The resolvers of dials that are under way share it.
    inner: Arc<Mutex<Boxed<O>>>,
    resolver: fn(WithNames<O>) -> dns::tokio::Transport<WithNames<O>>,
}

impl<O> WithNames<O> {
    pub(super) fn new(inner: Boxed<O>) -> Self {
        Self { inner: Arc::new(Mutex::new(inner)), resolver: Self::system_resolver }
    }

    fn share(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), resolver: self.resolver }
    }

    fn system_resolver(self) -> dns::tokio::Transport<Self> {
        dns::tokio::Transport::system(self.share()).unwrap_or_else(|error| {
            tracing::debug!(%error, "the system names no name server");
            self.local_resolver()
        })
    }

    /// A resolver without name servers. It knows `localhost` and the hosts file.
    fn local_resolver(self) -> dns::tokio::Transport<Self> {
        let config = dns::ResolverConfig::from_parts(None, Vec::new(), Vec::new());
        dns::tokio::Transport::custom(self, config, dns::ResolverOpts::default())
    }
}

fn is_name(part: Protocol<'_>) -> bool {
    matches!(part, Protocol::Dns(_) | Protocol::Dns4(_) | Protocol::Dns6(_) | Protocol::Dnsaddr(_))
}

impl<O: Send + 'static> Transport for WithNames<O> {
    type Output = O;
    type Error = io::Error;
    type ListenerUpgrade = <Boxed<O> as Transport>::ListenerUpgrade;
    type Dial = BoxFuture<'static, io::Result<O>>;

    fn listen_on(
        &mut self,
        id: ListenerId,
        address: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        self.inner.lock().listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.inner.lock().remove_listener(id)
    }

    fn dial(
        &mut self,
        address: Multiaddr,
        options: DialOpts,
    ) -> Result<Self::Dial, TransportError<io::Error>> {
        if !address.iter().any(is_name) {
            return self.inner.lock().dial(address, options);
        }
        // The resolver calls this function again, with numeric addresses.
        let dial = (self.resolver)(self.share()).dial(address, options);
        let dial = dial.map_err(|error| error.map(io::Error::other))?;
        Ok(dial.map(|result| result.map_err(io::Error::other)).boxed())
    }

    fn poll(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Pin::new(&mut *self.inner.lock()).poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use libp2p::core::Endpoint;
    use libp2p::core::transport::PortUse;

    use super::*;

    #[tokio::test]
    async fn each_dial_of_a_name_asks_for_name_servers_and_localhost_needs_none() {
        static ASKED: AtomicUsize = AtomicUsize::new(0);
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut transport = WithNames::new(libp2p::tcp::tokio::Transport::default().boxed());
        transport.resolver = |transport| {
            ASKED.fetch_add(1, Ordering::Relaxed);
            transport.local_resolver()
        };
        for (host, is_reached, asked) in [
            ("ip4/127.0.0.1", true, 0),
            ("dns4/node.example", false, 1),
            ("dns4/localhost", true, 2),
        ] {
            let address = format!("/{host}/tcp/{port}").parse().unwrap();
            let options = DialOpts { role: Endpoint::Dialer, port_use: PortUse::New };
            let dialed = transport.dial(address, options).unwrap().await;
            assert_eq!(
                (dialed.is_ok(), ASKED.load(Ordering::Relaxed)),
                (is_reached, asked),
                "{host}"
            );
        }
    }
}
