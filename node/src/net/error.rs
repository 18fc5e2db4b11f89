//! Why a network does not start.

use std::io;
use std::net::{IpAddr, TcpListener};

use libp2p::core::transport::{ListenerId, TransportError};
use libp2p::multiaddr::Protocol;
use libp2p::swarm::NetworkBehaviour;
use libp2p::{Multiaddr, Swarm, noise};

use super::address::port_of;
use super::failure;

/// Why a network did not start. No socket stays open.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The settings are invalid.
    #[error("network settings: {0}")]
    Config(&'static str),
    /// The identity cannot be used for encryption.
    #[error("cannot set up encryption: {0}")]
    Noise(#[from] noise::Error),
    /// mDNS cannot search the local network.
    #[error("cannot start mDNS: {0}; turn it off to go without")]
    Mdns(io::Error),
    /// Another process listens at this address.
    #[error(
        "cannot listen on {address}: port {port} is in use; stop the other process or choose \
         another port (0 takes a free one)"
    )]
    PortInUse {
        /// The requested address.
        address: Multiaddr,
        /// The port of the address.
        port: u16,
    },
    /// This node cannot listen on an address of this kind.
    #[error(
        "cannot listen on {address}: not supported; use /ip4/ADDRESS/tcp/PORT or \
         /ip4/ADDRESS/udp/PORT/quic-v1{}",
        if cfg!(feature = "quic") { "" } else { ", which needs the crate's feature `quic`" }
    )]
    Unsupported {
        /// The requested address.
        address: Multiaddr,
    },
    /// The system refused to listen.
    #[error("cannot listen on {address}: {source}{}", listen_hint(source))]
    Listen {
        /// The requested address.
        address: Multiaddr,
        /// The system's error.
        source: io::Error,
    },
}

/// Lets a swarm listen on these addresses.
pub(super) fn listen(
    swarm: &mut Swarm<impl NetworkBehaviour>,
    addresses: &[Multiaddr],
) -> Result<Vec<ListenerId>, NetworkError> {
    // All addresses are checked before the node listens on any. Otherwise the node would find its own IPv4 port in
    // use when it checks IPv6.
    addresses.iter().try_for_each(refuse_port_in_use)?;
    let listen = |address: &Multiaddr| {
        swarm.listen_on(address.clone()).map_err(|error| refusal(address.clone(), &error))
    };
    let has_tcp = addresses.iter().flatten().any(|part| matches!(part, Protocol::Tcp(_)));
    let listeners = addresses.iter().map(listen).filter(|listener| match listener {
        // Wine and some sandboxes lack the socket options of QUIC.
        Err(NetworkError::Listen { address, source })
            if has_tcp
                && listen_hint(source).is_empty()
                && address.iter().any(|part| part == Protocol::QuicV1) =>
        {
            tracing::debug!("cannot listen on {address}: {source}; this node uses TCP");
            false
        }
        _ => true,
    });
    listeners.collect()
}

/// Why a swarm cannot listen on an address.
fn refusal(address: Multiaddr, error: &TransportError<io::Error>) -> NetworkError {
    let TransportError::Other(error) = error else { return NetworkError::Unsupported { address } };
    let (kind, text) = failure::innermost(error);
    match port_of(&address) {
        Some(port) if kind == io::ErrorKind::AddrInUse => NetworkError::PortInUse { address, port },
        _ => NetworkError::Listen { address, source: io::Error::new(kind, text) },
    }
}

fn listen_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrNotAvailable => "; this machine does not have that address",
        io::ErrorKind::PermissionDenied => "; ports below 1024 need privileges, take a higher one",
        _ => "",
    }
}

/// Refuses a TCP port that another process uses.
///
/// libp2p shares TCP ports with other sockets of the same user. A second node on the port would start, and take half of
/// the first node's connections. A plain socket is refused there.
fn refuse_port_in_use(address: &Multiaddr) -> Result<(), NetworkError> {
    let mut parts = address.iter();
    let (ip, port): (IpAddr, u16) = match (parts.next(), parts.next()) {
        (Some(Protocol::Ip4(ip)), Some(Protocol::Tcp(port))) => (ip.into(), port),
        (Some(Protocol::Ip6(ip)), Some(Protocol::Tcp(port))) => (ip.into(), port),
        _ => return Ok(()),
    };
    match TcpListener::bind((ip, port)) {
        Err(error) if port != 0 && error.kind() == io::ErrorKind::AddrInUse => {
            Err(NetworkError::PortInUse { address: address.clone(), port })
        }
        // Other errors appear when the node listens on the address.
        _ => Ok(()),
    }
}
