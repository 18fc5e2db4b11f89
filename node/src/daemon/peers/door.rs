//! What a node knows of the tickets of its peers, and what they have said of its own.

use std::collections::{BTreeMap, BTreeSet};

use rumormill::base::id::NodeId;
use rumormill::base::keys::Keys;
use rumormill::consensus::ticket::{ANY_RUN, Guest, Terms};
use rumormill::protocol::Config;
use rumormill::protocol::message::Refusal;

use crate::net::RequestId;
use crate::storage::identity::random_bytes;

/// The tickets of this node and of its connected peers.
#[derive(Default)]
pub(crate) struct Door {
    /// The node whose ticket this node has.
    pub(crate) inviter: Option<NodeId>,
    /// The ticket that this node shows.
    pub(super) guest: Option<Guest>,
    /// Peers that have shown a ticket, with its key and its terms.
    pub(super) admitted: BTreeMap<NodeId, (NodeId, Terms)>,
    /// Peers that have not yet.
    pub(super) waiting: BTreeSet<NodeId>,
    /// The request with which this node has last shown its ticket to each peer, and how often it
    /// has.
    pub(super) shown: BTreeMap<NodeId, (RequestId, u32)>,
    /// Why peers do not admit this node, if they have said so.
    pub(super) refusals: BTreeMap<NodeId, Refusal>,
    /// The pending manifest requests to peers that have shown another run's ticket.
    pub(super) inquiries: BTreeMap<NodeId, RequestId>,
}

impl Door {
    /// The node with the run's key makes a ticket of its own, which no withdrawal names.
    pub(crate) fn new(inviter: Option<NodeId>, config: &Config) -> Door {
        let new_ticket =
            |key| Guest::new(&ANY_RUN, key, Keys::from_seed(&random_bytes()), Terms::lasting(1));
        let guest = config.run_key.as_ref().map(new_ticket).or_else(|| config.guest.clone());
        Door { inviter, guest, ..Door::default() }
    }

    /// Forgets a peer whose connection has ended.
    pub(crate) fn forget(&mut self, node: &NodeId) {
        self.admitted.remove(node);
        self.waiting.remove(node);
        self.shown.remove(node);
        self.inquiries.remove(node);
        if self.inviter != Some(*node) {
            self.refusals.remove(node);
        }
    }
}
