//! Dials addresses with DNS names.
//!
//! libp2p's DNS transport reads the system's name servers once. A service may start before there are any, and a laptop
//! changes its network. So each dial of a name gets a new resolver here.
//!
//! It also dials the records of a name one after the other. In a network without UDP, the QUIC record would use up the time of the
//! TCP record. So it only resolves here, and all records are dialed at once.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hickory_resolver::config::NameServerConfig;
use libp2p::core::transport::{Boxed, DialOpts, ListenerId, TransportError, TransportEvent};
use libp2p::futures::FutureExt;
use libp2p::futures::future::{BoxFuture, Pending, select_ok};
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, Transport, dns};
use parking_lot::Mutex;

/// The most records of a name that are dialed.
const RECORDS_MAX: usize = 16;

type Resolver = dns::tokio::Transport<Records>;

/// A transport that resolves names before it dials.
pub(super) struct WithNames<O> {
    /// The dials that are under way share it.
    inner: Arc<Mutex<Boxed<O>>>,
    resolver: fn(Records) -> Resolver,
}

impl<O> WithNames<O> {
    pub(super) fn new(inner: Boxed<O>) -> Self {
        Self { inner: Arc::new(Mutex::new(inner)), resolver: system_resolver }
    }
}

fn system_resolver(records: Records) -> Resolver {
    Resolver::system(records.clone()).unwrap_or_else(|error| {
        // On macOS, one name server with a zone is enough for that.
        tracing::debug!(%error, "the system's name servers cannot be read");
        let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        resolver_with(name_servers(&text), records)
    })
}

/// The name servers of a `resolv.conf`, except for those with a zone, such as `fe80::1%en0`.
fn name_servers(text: &str) -> Vec<IpAddr> {
    let server = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        ["nameserver", address, ..] => address.parse().ok(),
        _ => None,
    };
    text.lines().filter_map(server).collect()
}

/// Without any name server, a resolver still knows `localhost` and the hosts file.
fn resolver_with(servers: Vec<IpAddr>, records: Records) -> Resolver {
    let servers = servers.into_iter().map(NameServerConfig::udp_and_tcp).collect();
    let config = dns::ResolverConfig::from_parts(None, Vec::new(), servers);
    Resolver::custom(records, config, dns::ResolverOpts::default())
}

/// Notes the numeric addresses that a resolver finds. It refuses each one, so the resolver goes on to the next.
#[derive(Clone, Default)]
struct Records(Arc<Mutex<Vec<Multiaddr>>>);

impl Transport for Records {
    type Output = ();
    type Error = io::Error;
    type ListenerUpgrade = Pending<io::Result<()>>;
    type Dial = Pending<io::Result<()>>;

    fn listen_on(
        &mut self,
        _: ListenerId,
        address: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        Err(TransportError::MultiaddrNotSupported(address))
    }

    fn remove_listener(&mut self, _: ListenerId) -> bool {
        false
    }

    fn dial(
        &mut self,
        address: Multiaddr,
        _: DialOpts,
    ) -> Result<Self::Dial, TransportError<io::Error>> {
        self.0.lock().push(address.clone());
        Err(TransportError::MultiaddrNotSupported(address))
    }

    fn poll(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Poll::Pending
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
        let (records, inner) = (Records::default(), Arc::clone(&self.inner));
        let resolving = (self.resolver)(records.clone()).dial(address, options);
        let resolving = resolving.map_err(|error| error.map(io::Error::other))?;
        let dialing = async move {
            let refusal = resolving.await.err();
            let addresses = std::mem::take(&mut *records.0.lock());
            let dial = |address| inner.lock().dial(address, options).ok();
            let dials = Vec::from_iter(addresses.into_iter().filter_map(dial).take(RECORDS_MAX));
            if dials.is_empty() {
                return Err(refusal.map_or(io::ErrorKind::NotFound.into(), io::Error::other));
            }
            Ok(select_ok(dials).await?.0)
        };
        Ok(dialing.boxed())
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

    #[test]
    fn a_name_server_with_a_zone_does_not_hide_the_others() {
        let text = "# macOS\nsearch home\nnameserver fe80::1%en0\nnameserver  192.168.1.1\r\n";
        assert_eq!(name_servers(text), [IpAddr::from([192, 168, 1, 1])]);
    }

    #[tokio::test]
    async fn each_dial_of_a_name_asks_for_name_servers_and_localhost_needs_none() {
        static ASKED: AtomicUsize = AtomicUsize::new(0);
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut transport = WithNames::new(libp2p::tcp::tokio::Transport::default().boxed());
        transport.resolver = |records| {
            ASKED.fetch_add(1, Ordering::Relaxed);
            resolver_with(Vec::new(), records)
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
