//! What a node knows of the tickets of its peers.

use std::collections::{BTreeMap, BTreeSet};

use rumormill::base::id::NodeId;
use rumormill::consensus::ticket::{Guest, Terms};
use rumormill::protocol::message::Refusal;

use crate::net::RequestId;

/// The connected peers that are no members, as far as this node knows.
#[derive(Default)]
pub(crate) struct Door {
    /// The node whose ticket this node has.
    pub(crate) inviter: Option<NodeId>,
    /// This node's own ticket.
    pub(super) guest: Option<Guest>,
    /// Peers that have shown a ticket, with its key and its terms.
    pub(super) admitted: BTreeMap<NodeId, (NodeId, Terms)>,
    /// The tickets and members that this node's user has revoked. They need not be certified yet.
    pub(crate) revoked: BTreeSet<NodeId>,
    /// The request with which this node has last shown its ticket to the inviter.
    pub(super) shown: Option<RequestId>,
    pub(super) is_repeated: bool,
    /// Why the inviter does not admit this node, if it has said so.
    pub(crate) refusal: Option<Refusal>,
    /// Peers that have not yet.
    pub(super) waiting: BTreeSet<NodeId>,
    /// The last request for addresses to each neighbor, until it is answered.
    pub(super) asked: BTreeMap<NodeId, RequestId>,
}

impl Door {
    pub(crate) fn new(inviter: Option<NodeId>, guest: Option<Guest>) -> Door {
        Door { inviter, guest, ..Door::default() }
    }

    /// Forgets a peer whose connection has ended.
    pub(crate) fn forget(&mut self, node: &NodeId) {
        self.admitted.remove(node);
        self.waiting.remove(node);
        self.asked.remove(node);
    }
}
