//! The tickets and members that the run's creator has revoked.
//!
//! Decisions spread them. But none is made before a run's start, after its end, or while it lacks
//! voters. So neighbors also tell each other the revocations that are not certified yet.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use libp2p::PeerId;
use rumormill::base::id::NodeId;
use rumormill::base::keys::Scheme;
use rumormill::consensus::ticket::Revocation;
use rumormill::protocol::Protocol;
use rumormill::protocol::message::Request;

use crate::net::{Network, RequestId};

/// Maximum number of revocations in a request.
const SENT_MAX: usize = 64;

/// Time after which a request that has failed is repeated.
const PAUSE: Duration = Duration::from_secs(1);

/// The revocations that this node knows, and which of them its neighbors do.
#[derive(Default)]
pub(crate) struct Revocations {
    /// By the revoked key.
    known: BTreeMap<NodeId, Revocation>,
    told: BTreeMap<NodeId, Told>,
    pause_until: Option<Instant>,
}

/// What a neighbor was told.
#[derive(Default)]
struct Told {
    keys: BTreeSet<NodeId>,
    /// The request that is under way, with its keys.
    request: Option<(RequestId, Vec<NodeId>)>,
}

impl Revocations {
    /// Adds the revocations from the data directory.
    pub(crate) fn set(&mut self, all: &[Revocation]) {
        self.known = all.iter().map(|revocation| (revocation.key, *revocation)).collect();
    }

    /// Whether this ticket or member is revoked.
    pub(crate) fn has(&self, key: &NodeId) -> bool {
        self.known.contains_key(key)
    }

    /// The revocations from a neighbor that are new here, and signed by the run's key.
    pub(crate) fn news(&self, protocol: &Protocol, mut heard: Vec<Revocation>) -> Vec<Revocation> {
        let rules = protocol.rules();
        let is_signed = |revocation: &Revocation| {
            let run_key = rules.manifest.key;
            run_key.is_some_and(|key| revocation.is_valid(&rules.ticket_id, Scheme::Ed25519, &key))
        };
        heard.truncate(SENT_MAX);
        heard.retain(|revocation| !self.has(&revocation.key) && is_signed(revocation));
        heard
    }

    /// Sends each neighbor the uncertified revocations that it has not been sent yet.
    pub(crate) fn spread(
        &mut self,
        protocol: &Protocol,
        links: &BTreeMap<NodeId, PeerId>,
        network: &mut Network,
    ) {
        let voters = protocol.state().voters();
        let open: Vec<&Revocation> =
            self.known.values().filter(|revocation| !voters.is_revoked(&revocation.key)).collect();
        self.told.retain(|node, _| links.contains_key(node));
        if open.is_empty() || self.pause_until.is_some_and(|until| Instant::now() < until) {
            return;
        }
        // Only a neighbor that has greeted has admitted this node.
        for (node, _) in protocol.neighbors().greeted() {
            let Some(peer) = links.get(node) else { continue };
            let told = self.told.entry(*node).or_default();
            let news = open.iter().filter(|revocation| !told.keys.contains(&revocation.key));
            let news: Vec<Revocation> =
                news.take(SENT_MAX).map(|revocation| **revocation).collect();
            if !news.is_empty() && told.request.is_none() {
                let keys = news.iter().map(|revocation| revocation.key).collect();
                told.request =
                    Some((network.request(*peer, Request::Revoked(news).encode()), keys));
            }
        }
    }

    /// Handles a response to [`Revocations::spread`]. Returns `false` for any other.
    pub(crate) fn on_answer(&mut self, from: NodeId, id: RequestId, answer: Option<&[u8]>) -> bool {
        let Some(told) = self.told.get_mut(&from) else { return false };
        let Some((_, keys)) = told.request.take_if(|(request, _)| *request == id) else {
            return false;
        };
        if answer.is_some() {
            told.keys.extend(keys);
        } else {
            self.pause_until = Some(Instant::now() + PAUSE);
        }
        true
    }
}
