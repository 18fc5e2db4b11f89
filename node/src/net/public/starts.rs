//! The servers at which a lookup begins.
//!
//! The bootstrap nodes may go away. Any other server of the DHT does as well, so a node also begins at the relays of its last lookups,
//! which it keeps in a file, and at those that a ticket names.

use std::path::PathBuf;

use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;

use super::search::Relay;
use crate::net::address::{peer_of, with_peer};
use crate::storage::file::write_atomically;

/// The number of servers besides the bootstrap nodes. A lookup asks ten at once, so it still gets on if all of these are gone.
const OTHERS_MAX: usize = 8;

/// A message names this number of bootstrap nodes.
const NAMED_MAX: usize = 3;

/// The first servers that a node asks in the public network.
#[derive(Clone, Debug)]
pub struct Starts {
    bootstrap: Vec<Multiaddr>,
    /// The newest one comes first.
    others: Vec<Multiaddr>,
    file: Option<PathBuf>,
}

impl Starts {
    /// These bootstrap nodes, each with its peer id, and the servers that a `file` remembers of their network.
    pub fn new(bootstrap: Vec<Multiaddr>, file: Option<PathBuf>) -> Starts {
        let text = file.as_ref().and_then(|file| std::fs::read_to_string(file).ok());
        let mut starts = Starts { bootstrap, others: Vec::new(), file };
        // Other bootstrap nodes may stand for a private network, from which no public server is to be called.
        if let Some(lines) = text.as_ref().and_then(|text| text.strip_prefix(&starts.heading())) {
            let addresses = lines.lines().filter_map(|line| line.parse().ok());
            starts.others = addresses.take(OTHERS_MAX).collect();
        }
        starts
    }

    fn heading(&self) -> String {
        let bootstrap = Vec::from_iter(self.bootstrap.iter().map(Multiaddr::to_string));
        format!("# found through {}\n", bootstrap.join(","))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Multiaddr> {
        self.bootstrap.iter().chain(&self.others)
    }

    /// Adds a server, in place of the oldest one.
    pub(super) fn add(&mut self, (server, address): &Relay) {
        self.others.retain(|known| peer_of(known) != Some(*server));
        self.others.insert(0, with_peer(address.clone(), *server));
        self.others.truncate(OTHERS_MAX);
    }

    /// Adds the relays of a lookup, which has the nearest one first, and saves all for the next start.
    pub(super) fn remember(&mut self, found: &[Relay]) {
        let before = self.others.clone();
        for relay in found.iter().take(OTHERS_MAX).rev() {
            self.add(relay);
        }
        let Some(file) = &self.file else { return };
        if self.others == before {
            return;
        }
        let lines: String = self.others.iter().map(|address| format!("{address}\n")).collect();
        let folder = file.parent().map_or(Ok(()), crate::system::create_private_folder);
        let written = folder
            .map_err(anyhow::Error::from)
            .and_then(|()| write_atomically(file, self.heading() + &lines));
        if let Err(error) = written {
            tracing::debug!("the public servers are not remembered: {error:#}");
        }
    }

    /// Says that no server answers, and what the user can do.
    pub fn silence(&self) -> String {
        let mut hosts = Vec::new();
        for host in self.bootstrap.iter().filter_map(host_of) {
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        let more = if hosts.len() > NAMED_MAX { " and others" } else { "" };
        hosts.truncate(NAMED_MAX);
        format!(
            "no server of the public IPFS network answers, not even its bootstrap nodes ({}{more}). If this machine is online, set \
             RUMORMILL_BOOTSTRAP to the addresses of other servers, such as those that `ipfs swarm peers` lists",
            hosts.join(", ")
        )
    }
}

fn host_of(address: &Multiaddr) -> Option<String> {
    match address.iter().next()? {
        Protocol::Dns(name)
        | Protocol::Dns4(name)
        | Protocol::Dns6(name)
        | Protocol::Dnsaddr(name) => Some(name.into_owned()),
        Protocol::Ip4(ip) => Some(ip.to_string()),
        Protocol::Ip6(ip) => Some(ip.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use libp2p::PeerId;

    use super::*;

    fn server(host: &str) -> Multiaddr {
        with_peer(format!("/dns4/{host}/tcp/4001").parse().unwrap(), PeerId::random())
    }

    #[test]
    fn the_nearest_relays_are_remembered_only_for_the_same_bootstrap_nodes() {
        let folder = tempfile::tempdir().unwrap();
        let file = Some(folder.path().join("new/servers"));
        let bootstrap = vec![server("first.example")];
        let address: Multiaddr = "/ip4/198.51.100.7/tcp/4001".parse().unwrap();
        let found = Vec::from_iter((0..20).map(|_| (PeerId::random(), address.clone())));
        let mut starts = Starts::new(bootstrap.clone(), file.clone());
        starts.remember(&found);
        starts.remember(&[]);

        let again = Starts::new(bootstrap, file.clone());
        let servers = Vec::from_iter(again.all().skip(1).filter_map(peer_of));
        assert_eq!(servers, Vec::from_iter(found[..OTHERS_MAX].iter().map(|(relay, _)| *relay)));
        assert_eq!(Starts::new(vec![server("private.example")], file).all().count(), 1);
    }

    #[test]
    fn a_failure_names_each_bootstrap_host_once() {
        let starts = Starts::new(["a.example", "a.example", "b.example"].map(server).into(), None);
        assert!(starts.silence().contains("(a.example, b.example)"), "{}", starts.silence());
    }
}
