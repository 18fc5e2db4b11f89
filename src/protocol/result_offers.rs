//! The signed results of a run that a node has, and that its neighbors offer.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::id::{Height, NodeId};
use crate::base::time::Time;
use crate::consensus::block::ModelDigest;
use crate::consensus::header::Header;
use crate::consensus::result::SignedResult;

/// What a node knows of the run's result.
#[derive(Debug, Default)]
pub(super) struct Results {
    /// This node's own result, with the signatures that it has for it.
    pub(super) own: Option<SignedResult>,
    /// The results that neighbors can send. Enough voters have signed each.
    pub(super) offers: BTreeMap<NodeId, Offer>,
    /// When this node skips to one of them. Until then, it tries to finish with its whole history.
    pub(super) due: Option<Time>,
    /// The neighbor from which the caller is fetching the result.
    pub(super) source: Option<NodeId>,
    /// The neighbors whose full queues may have dropped this node's result.
    pub(super) unsent: BTreeSet<NodeId>,
}

#[derive(Debug)]
pub(super) struct Offer {
    pub(super) certified: Height,
    pub(super) model: ModelDigest,
    /// All headers that have changed the voters.
    pub(super) handovers: Vec<Header>,
}

impl Results {
    pub(super) fn deadline(&self) -> Option<Time> {
        if self.source.is_none() && !self.offers.is_empty() { self.due } else { None }
    }

    /// Notes that a download from this neighbor has failed.
    pub(super) fn note_failed(&mut self, from: &NodeId) {
        self.source.take_if(|source| source == from);
    }

    pub(super) fn disconnect(&mut self, peer: &NodeId) {
        self.offers.remove(peer);
        self.unsent.remove(peer);
    }

    /// Notes that a frame to a neighbor was dropped.
    pub(super) fn note_not_sent(&mut self, peer: NodeId) {
        if self.own.is_some() {
            self.unsent.insert(peer);
        }
    }
}
