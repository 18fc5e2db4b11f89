//! Explains why a dial failed, and what the user can do about it.

use std::error::Error;
use std::io;
use std::net::IpAddr;

use libp2p::core::transport::TransportError;
use libp2p::swarm::DialError;
use libp2p::{Multiaddr, allow_block_list, connection_limits};

use super::address::{Reach, ip_of, is_relayed, is_same_network, reach, source_for};

/// The cause of a failed call through a relay to which there is no connection.
pub(super) const SILENT_RELAY: &str = "the relay does not answer";

/// Why a meeting through a public relay has led to nothing.
pub const NO_HOLE: &str =
    "both machines have met through a public relay, but their routers allow no direct connection";

/// What helps two homes that cannot connect, easiest first.
pub const REMEDIES: &str = "What helps, easiest first: (1) both machines join a VPN such as Tailscale; (2) the creator's router forwards \
    a port, and `share` gets --listen 0.0.0.0:PORT --announce PUBLIC-ADDRESS:PORT; (3) a server runs `rumormill relay`, and `share` gets \
    --relay ADDRESS. Then the creator starts `share` again, and sends its new ticket";

/// The address of the failed dial (the best one, if there were several), the cause and the likely remedy.
/// `is_id_given` says whether the user has named the peer's id.
pub(super) fn describe(
    error: &DialError,
    is_id_given: bool,
) -> (Option<Multiaddr>, String, &'static str) {
    match error {
        DialError::LocalPeerId { address } => (
            Some(address.clone()),
            "a node with this node's identity answered".into(),
            "if another machine is there, it has a copy of this node's data directory: delete identity.key on one of \
             them; otherwise leave this address out",
        ),
        DialError::NoAddresses => {
            (None, "no address is known".into(), "name an address, or turn on mDNS or Kademlia")
        }
        DialError::DialPeerConditionFalse(_) => {
            (None, "already connected or connecting".into(), "nothing to do")
        }
        DialError::Aborted => (None, "the attempt was given up".into(), "it is tried again"),
        DialError::WrongPeerId { address, .. } if !is_id_given => (
            Some(address.clone()),
            "another node is there now".into(),
            "the member that had this address has moved, or has a new data directory",
        ),
        DialError::WrongPeerId { obtained, address } => (
            Some(address.clone()),
            format!("another peer answered, {obtained}"),
            "its identity is new or the address is another node's: correct the id after /p2p/, or ask for a new ticket",
        ),
        DialError::Denied { cause } => (None, cause_of_denial(cause), denial_hint(cause)),
        DialError::Transport(failures) => {
            match failures.iter().min_by_key(|failure| reach(&failure.0)) {
                Some((address, failure)) => {
                    let (reason, hint) = describe_transport(address, failure);
                    (Some(address.clone()), reason, hint)
                }
                None => (None, "no address could be dialed".into(), "check the addresses"),
            }
        }
    }
}

fn cause_of_denial(cause: &libp2p::swarm::ConnectionDenied) -> String {
    // `ConnectionDenied` itself only says that a connection was denied. Its source has the reason.
    cause.source().map_or_else(|| cause.to_string(), |source| source.to_string())
}

fn denial_hint(cause: &libp2p::swarm::ConnectionDenied) -> &'static str {
    if cause.downcast_ref::<allow_block_list::NotAllowed>().is_some() {
        "the peer is not on this node's allow-list"
    } else if cause.downcast_ref::<allow_block_list::Blocked>().is_some() {
        "the peer broke the protocol and is banned for a while"
    } else if cause.downcast_ref::<connection_limits::Exceeded>().is_some() {
        "this node has all the connections it may have: raise max_peers"
    } else {
        "this node refuses the connection"
    }
}

fn describe_transport(
    address: &Multiaddr,
    failure: &TransportError<io::Error>,
) -> (String, &'static str) {
    let error = match failure {
        TransportError::MultiaddrNotSupported(_) if is_relayed(address) => {
            return (
                "this address leads through a relay".into(),
                "set nat = true in the [node] table of the run file",
            );
        }
        TransportError::MultiaddrNotSupported(_) => {
            return (
                "this kind of address is not supported".into(),
                "use HOST:PORT, /ip4/…/tcp/PORT or /ip4/…/udp/PORT/quic-v1",
            );
        }
        TransportError::Other(error) => error,
    };
    let (kind, text) = innermost(error);
    let lower = text.to_lowercase();
    let says = |words: &[&str]| words.iter().any(|word| lower.contains(word));
    let is_silent = says(&["timeout", "timed out", "unreachable", "no route"]);
    if is_silent && reach(address) == Reach::Vpn {
        return (text, "this address is in a VPN such as Tailscale: are both machines in it?");
    }
    let private = ip_of(address).filter(|_| reach(address) == Reach::Private);
    if let Some(ip) = private.filter(|_| is_silent) {
        return (text, private_hint(ip, source_for(ip)));
    }
    let hint = match kind {
        _ if is_relayed(address) && lower.contains("canceled") => {
            return (SILENT_RELAY.into(), "is it running, and is its address right?");
        }
        _ if is_relayed(address) => {
            "the relay or the node behind it does not answer: are both running, and does the node use this \
             relay?"
        }
        _ if says(&["no connections available"]) => {
            "no name server answers: is this machine online?"
        }
        _ if says(&["input error", "decrypt error", "address already in use"]) => {
            return ("both ends dialed at the same moment".into(), "it is tried again");
        }
        _ if says(&["resolve", "record", "dns", "query refused"]) => {
            "the name does not resolve: check its spelling and the DNS"
        }
        _ if text.contains("os error 24") => {
            "this program has too many open files: raise the limit with `ulimit -n`, or take fewer neighbors"
        }
        io::ErrorKind::ConnectionRefused => "is the node running and the port right?",
        io::ErrorKind::TimedOut => "is the address right, and does a firewall let it through?",
        io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable => {
            "this machine has no route there: check the network and the address"
        }
        io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof => {
            "it answered and hung up: it refuses this node, it is between two trainings, or it is no libp2p node"
        }
        _ if says(&["refused"]) => "is the node running and the port right?",
        _ if says(&["timeout", "timed out"]) => {
            "is the address right, and does a firewall let it through?"
        }
        _ => "is its machine awake, and does a node of a compatible version run there?",
    };
    (text, hint)
}

/// Why nothing answers at a private address, which this machine reaches from `source`.
fn private_hint(target: IpAddr, source: Option<IpAddr>) -> &'static str {
    match source {
        None => {
            "this machine has no route there: check its cable or Wi-Fi; a node in another home needs `share --public-relays` on its side"
        }
        Some(source) if is_same_network(source, target) => {
            "if that machine is in this network, check that it is on, and the cables, Wi-Fi and firewalls of both; if it is in another home, \
            it needs `share --public-relays` and a new ticket"
        }
        Some(_) => {
            "this address is valid only inside another network: the node there needs `share --public-relays` and a new ticket"
        }
    }
}

/// What the user can do if a reservation at a relay failed for this reason.
pub fn reservation_hint(reason: &str) -> &'static str {
    match reason.to_lowercase().contains("expiration") {
        true => {
            "the clocks of this machine and the relay differ by more than an hour: set the wrong one"
        }
        false => "so others do not reach this node there; --relay names another one",
    }
}

/// Kind and text of the innermost error, which is the system's.
pub(super) fn innermost(error: &io::Error) -> (io::ErrorKind, String) {
    let mut innermost: &(dyn Error + 'static) = error;
    // Errors are nested only a few levels deep. The limit protects against a cycle in foreign code.
    for _ in 0..16 {
        // `source` of an `io::Error` skips the error that it wraps, so that one is read first.
        let next = match innermost.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(next) => Some(next as &(dyn Error + 'static)),
            None => innermost.source(),
        };
        match next {
            Some(next) => innermost = next,
            None => break,
        }
    }
    let text = innermost.to_string();
    // The combined transports keep only the text of the system's error. Its number is at the end of the text.
    let number = text.rsplit_once("(os error ").and_then(|(_, end)| end.strip_suffix(')'));
    let kind = match (innermost.downcast_ref::<io::Error>(), number.map(str::parse)) {
        (Some(error), _) => error.kind(),
        (None, Some(Ok(number))) => io::Error::from_raw_os_error(number).kind(),
        (None, _) => error.kind(),
    };
    (kind, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_for_a_private_address_depends_on_this_machines_network() {
        let hint = |source: &str| private_hint([192, 168, 1, 20].into(), source.parse().ok());
        assert!(hint("none").contains("its cable"));
        assert!(hint("192.168.1.7").contains("check that it is on"));
        assert!(hint("10.0.0.7").contains("only inside another network"));
    }

    #[test]
    fn crossed_calls_and_absent_name_servers_are_no_other_version() {
        let address = "/dns/home.example.org/tcp/4001".parse().unwrap();
        let hint = |text: &str| {
            describe_transport(&address, &TransportError::Other(io::Error::other(text))).1
        };
        assert_eq!(hint("input error"), "it is tried again");
        assert!(hint("no connections available").contains("name server"));
    }
}
