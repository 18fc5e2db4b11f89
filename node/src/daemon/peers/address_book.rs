//! The last addresses of the run's nodes. With them, a node finds the others again after a restart.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;
use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::NodeId;
use rumormill::consensus::roster::FOUNDERS_MAX;

use crate::net::{peer_of, with_peer};
use crate::storage::file::write_atomically;
use crate::storage::identity;

/// Maximum number of nodes. One node may have to tell all founders of a graph where their neighbors are.
const PEERS_MAX: usize = FOUNDERS_MAX;

/// Maximum number of addresses of a node.
const ADDRESSES_MAX: usize = 8;

/// Minimum time between two writes. Anyone can connect. Without this limit, strangers could cause constant writes.
const WRITE_EVERY: Duration = Duration::from_secs(3);

/// Nodes and their addresses.
pub(crate) struct AddressBook {
    path: PathBuf,
    /// Members that were met last come first.
    peers: VecDeque<(PeerId, Vec<Multiaddr>)>,
    changed: bool,
    write_at: Instant,
}

impl AddressBook {
    /// Reads the book of a data directory. What is not an address with a peer id is left out.
    pub(crate) fn read(directory: &Path) -> AddressBook {
        let path = directory.join("peers");
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let mut order = Vec::new();
        let mut addresses: BTreeMap<PeerId, Vec<Multiaddr>> = BTreeMap::new();
        for address in text.lines().filter_map(|line| line.parse::<Multiaddr>().ok()) {
            let Some(peer) = peer_of(&address) else { continue };
            addresses
                .entry(peer)
                .or_insert_with(|| {
                    order.push(peer);
                    Vec::new()
                })
                .push(address);
        }
        let peers = order.into_iter().take(PEERS_MAX);
        let peers = peers.filter_map(|peer| Some((peer, addresses.remove(&peer)?))).collect();
        AddressBook { path, peers, changed: false, write_at: Instant::now() }
    }

    /// Notes the addresses of a node. If the book is full, only members replace older entries.
    pub(crate) fn note(&mut self, peer: PeerId, mut addresses: Vec<Multiaddr>, is_member: bool) {
        addresses.truncate(ADDRESSES_MAX);
        let known = self.peers.iter().position(|(known, _)| *known == peer);
        if addresses.is_empty() || (known.is_none() && !is_member && self.peers.len() >= PEERS_MAX)
        {
            return;
        }
        let before = known.and_then(|index| self.peers.remove(index));
        self.changed |= before.is_none_or(|(_, before)| before != addresses);
        match is_member {
            true => self.peers.push_front((peer, addresses)),
            false => self.peers.push_back((peer, addresses)),
        }
        self.peers.truncate(PEERS_MAX);
    }

    /// Adds the members that another node has named to the book of a data directory.
    pub(crate) fn add_members(
        directory: &Path,
        members: Vec<(NodeId, Vec<Vec<u8>>)>,
    ) -> Result<()> {
        let mut book = AddressBook::read(directory);
        for (node, addresses) in members.into_iter().take(PEERS_MAX) {
            let addresses = addresses.into_iter().filter_map(|bytes| bytes.try_into().ok());
            if let Some(peer) = identity::peer_of(node) {
                book.note(peer, addresses.collect(), true);
            }
        }
        let Some((path, text)) = book.due() else { return Ok(()) };
        crate::system::create_private_folder(directory)?;
        write_atomically(&path, text)
    }

    /// Notes that a node is not there now. Others are tried before it.
    pub(crate) fn put_last(&mut self, peer: PeerId) {
        if let Some(index) = self.peers.iter().position(|(known, _)| *known == peer) {
            let entry = self.peers.remove(index);
            self.peers.extend(entry);
        }
    }

    /// Forgets a node, because it takes part in another run.
    pub(crate) fn forget(&mut self, peer: PeerId) {
        let before = self.peers.len();
        self.peers.retain(|(known, _)| *known != peer);
        self.changed |= self.peers.len() < before;
    }

    /// The nodes, with those first that were met last.
    pub(crate) fn peers(&self) -> impl Iterator<Item = &(PeerId, Vec<Multiaddr>)> {
        self.peers.iter()
    }

    /// Ends the wait before the next write, because the node stops.
    pub(crate) fn write_now(&mut self) {
        self.write_at = Instant::now();
    }

    /// The file and its new text, if it is time to write it.
    pub(crate) fn due(&mut self) -> Option<(PathBuf, String)> {
        if !self.changed || Instant::now() < self.write_at {
            return None;
        }
        self.changed = false;
        self.write_at = Instant::now() + WRITE_EVERY;
        let lines = self.peers.iter().flat_map(|(peer, addresses)| {
            addresses.iter().map(|address| format!("{}\n", with_peer(address.clone(), *peer)))
        });
        Some((self.path.clone(), lines.collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(port: u16) -> Multiaddr {
        format!("/ip4/192.0.2.7/tcp/{port}").parse().unwrap()
    }

    #[test]
    fn what_is_noted_is_read_again_and_strangers_displace_nobody() {
        let folder = tempfile::tempdir().unwrap();
        let mut book = AddressBook::read(folder.path());
        let members: Vec<PeerId> = (0..PEERS_MAX).map(|_| PeerId::random()).collect();
        for (peer, port) in members.iter().zip(1..) {
            book.note(*peer, vec![address(port), address(port + 100)], true);
        }
        book.note(PeerId::random(), vec![address(9)], false);
        let (path, text) = book.due().expect("it has changed");
        assert_eq!(book.due(), None);
        std::fs::write(path, format!("no address\n/ip4/192.0.2.7/tcp/1\n{text}")).unwrap();
        let again = AddressBook::read(folder.path());
        let read: Vec<PeerId> = again.peers().map(|(peer, _)| *peer).collect();
        assert!(read.iter().rev().eq(&members));
        assert_eq!(again.peers[0].1[1], with_peer(address(PEERS_MAX as u16 + 100), read[0]));
    }
}
