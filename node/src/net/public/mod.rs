//! Relays that are borrowed from the public libp2p network, which is that of IPFS.
//!
//! A node makes reservations at the relays that are nearest to a hash of its peer id, by the distance of Kademlia. Others look up the
//! same hash, and call it at those relays. So the DHT needs no record, and nothing there gets stale when the node's address changes.
//!
//! Such a relay allows two minutes and 128 KiB. A connection through it is a *meeting*: both ends learn each other's addresses, and
//! punch a hole. No frame or request travels that way; see [`gate`](super::gate).

mod places;
mod search;
mod starts;

use std::sync::Arc;
use std::time::Instant;

use libp2p::{Multiaddr, PeerId};

use super::address::relay_of;
use super::error::NetworkError;
use super::transport::ByteCounts;
use places::Places;
use search::Search;
pub use starts::Starts;

/// The bootstrap nodes of IPFS, as kubo has them.
pub const BOOTSTRAP: [&str; 6] = [
    "/dnsaddr/bootstrap.libp2p.io/p2p/QmNnooDu7bfjPFoTZYxMNLWUQJyrVwtbZg5gBMjTezGAJN",
    "/dnsaddr/bootstrap.libp2p.io/p2p/QmQCU2EcMqAqQPR2i9bChDtGNJchTbq5TbXJJ16u19uLTa",
    "/dnsaddr/bootstrap.libp2p.io/p2p/QmbLHAnMoJPWSCR5Zhtx6BHJX9KiKNN6tpvbUcqanj75Nb",
    "/dnsaddr/bootstrap.libp2p.io/p2p/QmcZf59bWwK5XFi76CZX8cbJ4BhTzzA3gU1ZjYZcYW3dwt",
    "/dnsaddr/va1.bootstrap.libp2p.io/p2p/12D3KooWKnDdG3iXw9eTFijk3EWSunZcFi54Zka4wmtqtt6rPxc8",
    "/ip4/104.131.131.82/tcp/4001/p2p/QmaCpDMGvV2BGHeYERUEnRQAwe3N8SzbUtfsmvsqQLuvuJ",
];

/// A node's use of the public network.
pub(super) struct Public {
    pub(super) places: Places,
    search: Search,
    starts: Starts,
}

impl Public {
    /// The node `reserves` unless nobody is to call it.
    pub(super) fn new(
        local: PeerId,
        starts: Starts,
        reserves: bool,
        bytes: &Arc<ByteCounts>,
    ) -> Result<Public, NetworkError> {
        let places = Places::new(local, reserves, Instant::now());
        Ok(Public { places, search: Search::new(bytes)?, starts })
    }

    /// Lets lookups also begin at the relays of these addresses.
    pub(super) fn start_at_relays_of(&mut self, addresses: &[Multiaddr]) {
        for relay in addresses.iter().filter_map(relay_of) {
            self.starts.add(&relay);
        }
    }

    /// What to tell the user if no server has answered the last lookup.
    pub(super) fn silence(&self) -> Option<String> {
        self.search.is_unanswered.then(|| self.starts.silence())
    }

    /// Begins the lookups that are due.
    pub(super) fn look_up(&mut self, now: Instant) {
        while let Some(peer) = self.places.take_due(now) {
            self.search.look_up(peer, self.starts.all());
        }
    }

    /// Waits for the end of a lookup. Returns its peer, and the relays that this node is to leave. Dropping the future loses nothing.
    pub(super) async fn next_found(&mut self) -> (PeerId, Vec<PeerId>) {
        let (peer, found) = self.search.next().await;
        tracing::debug!(%peer, relays = found.len(), "public relays were looked up");
        self.starts.remember(&found);
        (peer, self.places.on_found(peer, found, Instant::now()))
    }
}
