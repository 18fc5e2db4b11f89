//! Peers that break the protocol lose their connection, and are banned for a while.

use rumormill::base::id::NodeId;
use rumormill::protocol::Offence;
use tracing::warn;

use super::state::{BAN, Peers};
use crate::daemon::error::TWO_HISTORIES;
use crate::net::Network;
use crate::storage::identity::peer_of;

/// Number of statements against the protocol that a peer may make before it loses its connection. An honest peer makes
/// none. A few are tolerated, so that a bug does not end a run.
const OFFENCES_MAX: u32 = 4;

impl Peers {
    pub(crate) fn on_offence(&mut self, network: &mut Network, node: NodeId, offence: &Offence) {
        let Some(peer) = peer_of(node) else { return };
        let count = self.offences.entry(node).or_insert(0);
        *count += 1;
        if *count == 1 {
            warn!(%peer, ?offence, "a peer broke the protocol");
            if matches!(offence, Offence::FalseHistory(_)) {
                warn!("this peer lies, or has another history of this run. {}", TWO_HISTORIES);
            }
        }
        if *count > OFFENCES_MAX || matches!(offence, Offence::Undecodable(_)) {
            self.offences.remove(&node);
            warn!(%peer, "connection closed, peer avoided for {} s", BAN.as_secs());
            self.refuse(network, node);
        }
    }

    pub(crate) fn refuse(&mut self, network: &mut Network, node: NodeId) {
        if let Some(peer) = peer_of(node) {
            network.ban(peer, BAN);
            self.forget_found(network, peer);
        }
    }
}
