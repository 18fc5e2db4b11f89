//! Neighbors compare their scripts' input features, so that a friend with another order is named.
//!
//! The summaries travel as [`Request::Summary`], which the running nodes of all releases accept.

use std::collections::{BTreeMap, BTreeSet};

use libp2p::PeerId;
use rumormill::base::id::NodeId;
use rumormill::protocol::Protocol;
use rumormill::protocol::message::Request;

use super::names::Names;
use crate::net::Network;
use crate::script::columns::Columns;

/// The most summaries that wait for this node's own one.
const WAITING_MAX: usize = 64;

/// The exchange of summaries with the members among the neighbors.
#[derive(Default)]
pub(crate) struct Features {
    sent: BTreeSet<NodeId>,
    waiting: BTreeMap<NodeId, Columns>,
    compared: BTreeSet<NodeId>,
}

fn is_member(protocol: &Protocol, node: &NodeId) -> bool {
    protocol.state().roster().origin(node).is_some()
}

impl Features {
    /// Takes a neighbor's summary. Only the first one of each member counts.
    pub(crate) fn hear(&mut self, protocol: &Protocol, node: NodeId, text: &str) {
        let is_wanted = is_member(protocol, &node) && !self.compared.contains(&node);
        let has_room = self.waiting.len() < WAITING_MAX;
        if is_wanted
            && has_room
            && let Some(columns) = Columns::from_text(text)
        {
            self.waiting.insert(node, columns);
        }
    }

    /// Sends this node's summary to the members that lack it, and compares theirs with it.
    pub(crate) fn exchange(
        &mut self,
        own: &Columns,
        protocol: &Protocol,
        links: &BTreeMap<NodeId, PeerId>,
        names: &Names,
        network: &mut Network,
    ) {
        // A neighbor that comes back may have restarted.
        self.sent.retain(|node| links.contains_key(node));
        for (node, peer) in links {
            if is_member(protocol, node) && self.sent.insert(*node) {
                network.request(*peer, Request::Summary(own.to_text()).encode());
            }
        }
        while let Some((node, theirs)) = self.waiting.pop_first() {
            self.compared.insert(node);
            if own.is_reordered(&theirs) {
                say!(
                    "warning: {} seems to have its input features in another order than this member, which would spoil the \
                     model; select the columns by name, from one fixed list. Very different or very few rows can look the same",
                    names.label(&node)
                );
            }
        }
    }
}
