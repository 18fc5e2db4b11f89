//! Addresses: from where they can be reached, and how they are written.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs, UdpSocket};

use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};

use super::vpn::is_vpn;

/// From where an address can be reached. The best comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// From every network, unless a firewall is in between.
    Public,
    /// From every network, for machines in the same VPN.
    Vpn,
    /// From every network, through a relay.
    Relayed,
    /// From most networks, through the public relays that a lookup finds. The address is `/p2p-circuit`, which names no relay.
    PublicRelays,
    /// Only from the same network.
    Private,
    /// Only from the same machine.
    Loopback,
}

impl std::fmt::Display for Reach {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Reach::Public => "public",
            Reach::Vpn => "works within this VPN",
            Reach::Relayed => "through a relay",
            Reach::PublicRelays => "through the public relays that a lookup finds",
            Reach::Private => "private: works only inside this network",
            Reach::Loopback => "works only on this machine",
        })
    }
}

/// Whether others can dial it: not through two relays, not by a transport of browsers, and not with the name of an interface.
pub(super) fn is_dialable(address: &Multiaddr) -> bool {
    let circuits = address.iter().filter(|part| *part == Protocol::P2pCircuit).count();
    let is_for_browsers = |part: Protocol<'_>| {
        matches!(
            part,
            Protocol::WebTransport | Protocol::WebRTCDirect | Protocol::Ws(_) | Protocol::Wss(_)
        )
    };
    circuits <= 1 && !is_link_local(address) && !address.iter().any(is_for_browsers)
}

/// From where this address can be reached.
pub fn reach(address: &Multiaddr) -> Reach {
    match ip_of(address) {
        _ if address.iter().next() == Some(Protocol::P2pCircuit) => Reach::PublicRelays,
        _ if is_relayed(address) => Reach::Relayed,
        Some(ip) if ip.is_loopback() => Reach::Loopback,
        Some(ip) if !is_link_local(address) && is_vpn(ip) => Reach::Vpn,
        Some(ip) if is_private(ip) => Reach::Private,
        _ => Reach::Public,
    }
}

/// Whether the node with these addresses borrows public relays.
pub fn has_public_relays(addresses: &[Multiaddr]) -> bool {
    addresses.iter().any(|address| reach(address) == Reach::PublicRelays)
}

/// Whether an address is only valid inside a home, an office or a provider's network.
fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            let [first, second, ..] = ip.octets();
            let is_shared = first == 100 && (64..128).contains(&second);
            ip.is_private() || ip.is_link_local() || ip.is_unspecified() || is_shared
        }
        IpAddr::V6(ip) => match ip.to_ipv4_mapped() {
            Some(ip) => is_private(ip.into()),
            None => ip.is_unique_local() || ip.is_unicast_link_local() || ip.is_unspecified(),
        },
    }
}

/// Leaves out `/ip6/::` on machines without IPv6.
pub fn usable_here(listen: Vec<Multiaddr>) -> Vec<Multiaddr> {
    let has_ipv6 = UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
    let is_usable =
        |address: &Multiaddr| has_ipv6 || ip_of(address) != Some(Ipv6Addr::UNSPECIFIED.into());
    listen.into_iter().filter(is_usable).collect()
}

/// The IP address at the beginning; `None` for a name.
pub fn ip_of(address: &Multiaddr) -> Option<IpAddr> {
    match address.iter().next()? {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    }
}

/// The address from which this machine would reach another one. `None` if it has no route there. No packet is sent.
pub(super) fn source_for(target: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((target, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Whether two addresses begin alike, as those of one local network usually do.
pub fn is_same_network(a: IpAddr, b: IpAddr) -> bool {
    match (a, b) {
        (IpAddr::V4(a), IpAddr::V4(b)) => a.octets()[..3] == b.octets()[..3],
        (IpAddr::V6(a), IpAddr::V6(b)) => a.octets()[..8] == b.octets()[..8],
        _ => false,
    }
}

/// Replaces a name such as `box.local` by its IP address. Only the system's resolver asks for such names by multicast.
pub(super) fn with_local_name_resolved(address: Multiaddr) -> Multiaddr {
    let resolved = address.replace(0, |part| match part {
        Protocol::Dns(name) | Protocol::Dns4(name)
            if name.trim_end_matches('.').ends_with(".local") =>
        {
            let found = (&**name, 0).to_socket_addrs().ok()?.map(|socket| socket.ip());
            found.min().map(Protocol::from)
        }
        _ => None,
    });
    resolved.unwrap_or(address)
}

/// The TCP or UDP port.
pub fn port_of(address: &Multiaddr) -> Option<u16> {
    address.iter().find_map(|part| match part {
        Protocol::Tcp(port) | Protocol::Udp(port) => Some(port),
        _ => None,
    })
}

/// Whether the address is valid only on one cable or radio network. It needs the name of an interface, too.
pub(super) fn is_link_local(address: &Multiaddr) -> bool {
    matches!(ip_of(address), Some(IpAddr::V6(ip)) if ip.is_unicast_link_local())
}

/// Whether the address leads through a relay.
pub(super) fn is_relayed(address: &Multiaddr) -> bool {
    address.iter().any(|part| part == Protocol::P2pCircuit)
}

/// Whether the address is valid only on its own machine.
pub(super) fn is_loopback(address: &Multiaddr) -> bool {
    ip_of(address).is_some_and(|ip| ip.is_loopback())
}

/// The peer id at the end of an address.
pub fn peer_of(address: &Multiaddr) -> Option<PeerId> {
    match address.iter().last() {
        Some(Protocol::P2p(peer)) => Some(peer),
        _ => None,
    }
}

/// The address without the peer id at its end, however often it is there.
pub(super) fn without_peer(mut address: Multiaddr) -> Multiaddr {
    while peer_of(&address).is_some() {
        address.pop();
    }
    address
}

/// The address with this peer id at its end, once.
pub fn with_peer(address: Multiaddr, peer: PeerId) -> Multiaddr {
    without_peer(address).with(Protocol::P2p(peer))
}

/// The relay through which an address leads, and the address of that relay.
pub(super) fn relay_of(address: &Multiaddr) -> Option<(PeerId, Multiaddr)> {
    let direct = |part: &Protocol<'_>| !matches!(part, Protocol::P2p(_) | Protocol::P2pCircuit);
    let mut before = address.iter().take_while(|part| *part != Protocol::P2pCircuit);
    let relay = before.find_map(|part| match part {
        Protocol::P2p(peer) => Some(peer),
        _ => None,
    });
    relay.filter(|_| is_relayed(address)).zip(Some(address.iter().take_while(direct).collect()))
}

/// Sorts addresses by their reach, and leaves out those that add nothing: QUIC if there is TCP, link-local
/// addresses, a relay's other addresses, and the machine's own if there are others.
///
/// `confirmed` are addresses that are known to work.
pub(super) fn advertised(
    mut confirmed: Vec<Multiaddr>,
    mut listening: Vec<Multiaddr>,
) -> Vec<Multiaddr> {
    let is_tcp = |address: &Multiaddr| address.iter().any(|part| matches!(part, Protocol::Tcp(_)));
    let rank = |address: &Multiaddr| {
        let relay = relay_of(address).map(|(_, relay_address)| reach(&relay_address));
        (reach(address), relay, ip_of(address).is_some_and(|ip| ip.is_ipv6()), !is_tcp(address))
    };
    confirmed.sort_by_cached_key(Multiaddr::to_string);
    listening.sort_by_cached_key(Multiaddr::to_string);
    let mut addresses = confirmed;
    addresses.append(&mut listening);
    addresses.sort_by_key(rank);
    let mut kept: Vec<Multiaddr> = Vec::new();
    for address in addresses {
        let is_alone = kept.iter().all(|address| reach(address) == Reach::Loopback);
        let is_known = match relay_of(&address) {
            Some((relay, _)) => kept.iter().filter_map(relay_of).any(|(known, _)| known == relay),
            None => kept.iter().any(|other| {
                let is_direct = !is_relayed(other) && !is_relayed(&address);
                let is_same_host = is_direct && ip_of(other) == ip_of(&address);
                *other == address || (is_same_host && !is_tcp(&address))
            }),
        };
        if is_dialable(&address) && !is_known && (is_alone || reach(&address) != Reach::Loopback) {
            kept.push(address);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Multiaddr {
        text.parse().unwrap()
    }

    #[test]
    fn the_best_address_comes_first_and_useless_ones_are_left_out() {
        let near = "/ip4/127.0.0.1/tcp/7117/p2p/12D3KooWGzxzKZYveHXtpG6AsrUJBcWxHBFS2HsEoGTxrMLvKXtf/p2p-circuit";
        let relayed = "/ip4/198.51.100.7/tcp/7117/p2p/12D3KooWGzxzKZYveHXtpG6AsrUJBcWxHBFS2HsEoGTxrMLvKXtf/p2p-circuit";
        let all = [
            "/ip4/127.0.0.1/tcp/4001",
            "/ip4/192.168.1.20/udp/4001/quic-v1",
            "/ip4/192.168.1.20/tcp/4001",
            "/ip6/fe80::1/tcp/4001",
            relayed,
            "/ip6/2001:db8::1/tcp/4001",
            "/ip4/203.0.113.5/tcp/4001",
            near,
        ];
        let best: Vec<String> = advertised(Vec::new(), all.map(address).to_vec())
            .iter()
            .map(Multiaddr::to_string)
            .collect();
        assert_eq!(best, [all[6], all[5], relayed, all[2]]);
        let own = vec![address(all[0])];
        assert_eq!(advertised(own.clone(), own.clone()), own);
    }

    #[test]
    fn a_peer_id_stands_at_the_end_once() {
        let peer = PeerId::random();
        let bare = address("/ip4/192.168.1.20/tcp/4001");
        let once = with_peer(bare.clone(), peer);
        assert_eq!(with_peer(once.clone(), peer), once);
        let thrice = once.clone().with(Protocol::P2p(peer)).with(Protocol::P2p(peer));
        assert_eq!(with_peer(thrice, peer), once);
        assert_eq!((without_peer(once.clone()), peer_of(&once)), (bare, Some(peer)));
    }
}
