//! Addresses as people type them.

use std::net::{IpAddr, SocketAddr};

use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};

use crate::net::{BOOTSTRAP, peer_of, port_of};

/// What an address looks like, for messages.
const EXAMPLES: &str = "write HOST:PORT, as in home.example.org:4001 or 192.0.2.7:4001, or a whole address as a node \
                        prints it, /ip4/192.0.2.7/tcp/4001/p2p/12D3…";

/// Reads an address: `HOST:PORT`, `tcp://HOST:PORT`, `[IPv6]:PORT` or a multiaddress. `/p2p/PEER-ID` may follow.
///
/// # Errors
/// One sentence that says what is missing.
pub fn parse(text: &str) -> Result<Multiaddr, String> {
    let text = text.trim();
    if text.starts_with('/') {
        let address = text.parse::<Multiaddr>();
        let address = address.map_err(|error| format!("no valid address ({error}); {EXAMPLES}"))?;
        return match port_of(&address) {
            Some(_) => Ok(address),
            None => Err(format!("the port is missing; {EXAMPLES}")),
        };
    }
    if text.parse::<PeerId>().is_ok() {
        return Err(format!("a peer id is no address; {EXAMPLES}"));
    }
    let place = text.strip_prefix("tcp://").unwrap_or(text);
    if let Some((scheme, _)) = place.split_once("://") {
        return Err(format!("an address does not begin with {scheme}://; {EXAMPLES}"));
    }
    let (place, peer) = match place.split_once("/p2p/") {
        Some((place, peer)) => {
            let peer = peer.parse::<PeerId>().map_err(|_| format!("'{peer}' is no peer id"))?;
            (place, Some(peer))
        }
        None => (place, None),
    };
    let mut address = place_of(place)?;
    if let Some(peer) = peer {
        address.push(Protocol::P2p(peer));
    }
    Ok(address)
}

/// The bootstrap nodes of the public network: those of `RUMORMILL_BOOTSTRAP`, or those of IPFS.
///
/// # Errors
/// The variable has something else than addresses with peer ids.
pub fn bootstrap() -> anyhow::Result<Vec<Multiaddr>> {
    let named = std::env::var_os("RUMORMILL_BOOTSTRAP");
    let text = named.map_or(BOOTSTRAP.join(","), |text| text.to_string_lossy().into_owned());
    let read = |text: &str| {
        let address = text.trim().parse().ok().filter(|address| peer_of(address).is_some());
        address.ok_or_else(|| {
            crate::console::usage(format!(
                "RUMORMILL_BOOTSTRAP has {text:?}, but needs addresses with peer ids and commas between them, as `ipfs bootstrap` lists them"
            ))
        })
    };
    text.split(',').map(read).collect()
}

/// Reads an address to listen on. Port 0 means a free one.
///
/// # Errors
/// As [`parse`].
pub fn parse_listen(text: &str) -> Result<Multiaddr, String> {
    match text.trim().parse::<SocketAddr>() {
        Ok(socket) => {
            Ok(Multiaddr::empty().with(socket.ip().into()).with(Protocol::Tcp(socket.port())))
        }
        Err(_) => parse(text),
    }
}

fn place_of(text: &str) -> Result<Multiaddr, String> {
    if let Ok(socket) = text.parse::<SocketAddr>() {
        return match socket.port() {
            0 => Err("port 0 is no port that others can use".into()),
            port => Ok(Multiaddr::empty().with(socket.ip().into()).with(Protocol::Tcp(port))),
        };
    }
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        let example = if ip.is_ipv6() { format!("[{ip}]:4001") } else { format!("{ip}:4001") };
        return Err(format!("the port is missing: {example}, with the port that the node prints"));
    }
    let Some((host, port)) = text.split_once(':') else {
        return Err(format!("no address; {EXAMPLES}"));
    };
    let port = port.parse::<u16>().ok().filter(|port| *port > 0);
    let port = port.ok_or_else(|| format!("the port must be from 1 to 65535; {EXAMPLES}"))?;
    let is_part = |part: &str| {
        !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    if !host.trim_end_matches('.').split('.').all(is_part) {
        return Err(format!("'{host}' is no host name; {EXAMPLES}"));
    }
    Ok(Multiaddr::empty().with(Protocol::Dns(host.into())).with(Protocol::Tcp(port)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_people_type_is_understood() {
        let peer = "12D3KooWGzxzKZYveHXtpG6AsrUJBcWxHBFS2HsEoGTxrMLvKXtf";
        for (text, address) in [
            ("p.test:4010", "/dns/p.test/tcp/4010"),
            ("localhost:4010", "/dns/localhost/tcp/4010"),
            ("10.99.0.10:4010", "/ip4/10.99.0.10/tcp/4010"),
            ("[fd77::1]:4010", "/ip6/fd77::1/tcp/4010"),
            ("tcp://10.99.0.10:4010", "/ip4/10.99.0.10/tcp/4010"),
            (" /ip4/10.99.0.10/tcp/4010\n", "/ip4/10.99.0.10/tcp/4010"),
            (&format!("p.test:4010/p2p/{peer}"), &format!("/dns/p.test/tcp/4010/p2p/{peer}")),
        ] {
            assert_eq!(parse(text).unwrap().to_string(), address, "{text}");
        }
    }

    #[test]
    fn what_is_missing_is_said() {
        for (text, says) in [
            ("10.99.0.10", "10.99.0.10:4001"),
            ("fd77::1", "[fd77::1]:4001"),
            ("[fd77::1]", "[fd77::1]:4001"),
            ("12D3KooWGzxzKZYveHXtpG6AsrUJBcWxHBFS2HsEoGTxrMLvKXtf", "peer id is no address"),
            ("p.test", "HOST:PORT"),
            ("p.test:0", "port"),
            ("10.0.0.1:0", "port 0"),
            ("p.test:70000", "port"),
            ("http://p.test:80", "http://"),
            ("a b:80", "no host name"),
            ("/ip4/10.0.0.1/tcp", "no valid address"),
            ("/ip4/10.0.0.1", "the port is missing"),
            ("p.test:4010/p2p/x", "no peer id"),
            ("", "HOST:PORT"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(says), "{text}: {error}");
        }
    }
}
