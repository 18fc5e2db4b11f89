//! What a node does when it meets a node of another run.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rumormill::base::id::NodeId;
use rumormill::base::keys::Scheme;
use rumormill::protocol::message::{Response, Start};
use rumormill::run::continuation::Succession;
use rumormill::run::manifest::{Difference, Manifest};
use tracing::{error, info, warn};

use crate::daemon::Daemon;
use crate::daemon::peers::OTHERS_MAX;
use crate::daemon::report::status::name_of;
use crate::daemon::setup::Next;
use crate::daemon::sync::download::Fetch;
use crate::net::RequestId;
use crate::storage::identity::peer_of;

/// How long a link to a node of another run stays open. The other node refuses only after it has this node's hello, and
/// closing at once could overtake the hello.
const FAREWELL: Duration = Duration::from_secs(1);

/// How long a link stays open if its node may follow into this run. That node first fetches the base model.
const LONG_FAREWELL: Duration = Duration::from_secs(600);

impl Daemon {
    /// Handles a peer that takes part in another run, or in another start of this run.
    pub(crate) fn meet_other(&mut self, peer: NodeId, theirs: &Manifest, start: Option<Start>) {
        let ours = self.protocol.manifest();
        let certified = self.protocol.certified();
        if ours.succeeds(theirs, u64::MAX, Scheme::Ed25519).is_some() {
            // The peer is a member of the run that this one continues. It may fetch the base model.
            self.peers.refused.entry(peer).or_insert_with(|| Instant::now() + LONG_FAREWELL);
            return;
        }
        let succession = theirs.succeeds(ours, certified, Scheme::Ed25519);
        if succession == Some(Succession::Follow) && self.models.checkpoints.is_some() {
            if self.models.following.is_none() {
                info!(
                    "{} takes part in a run that continues this one; following it",
                    name_of(&peer)
                );
                let fetch = Fetch::of_base(peer, self.models.layout.dim() as u64);
                self.models.following = Some((theirs.clone(), fetch));
                self.ask_base();
            }
            return;
        }
        if let (Some(book), Some(peer)) = (&mut self.peers.book, peer_of(peer)) {
            book.forget(peer);
        }
        if self.peers.other_runs.len() < OTHERS_MAX && self.peers.other_runs.insert(peer) {
            match (succession, ours.difference(theirs)) {
                (Some(Succession::Choose(height)), _) if height >= certified => warn!(
                    "{} takes part in a run that continues this one, but was made without this run's run.key. This node stays. If you trust that node, \
 use `rumormill join` with another --data-dir",
                    name_of(&peer)
                ),
                (Some(Succession::Choose(height)), _) => warn!(
                    "{} takes part in a run that continues this one after {height} heights, but \
                     {certified} are certified here. This node stays. To follow, use \
                     `rumormill join` with another --data-dir",
                    name_of(&peer)
                ),
                (None | Some(Succession::Follow), difference) => {
                    self.tell_apart(&peer, difference.as_ref(), start);
                }
            }
        }
        self.peers.refused.entry(peer).or_insert_with(|| Instant::now() + FAREWELL);
    }

    fn ask_base(&mut self) {
        let Some((_, fetch)) = &mut self.models.following else { return };
        let Some(peer) = peer_of(fetch.from) else { return };
        fetch.request = self.network.request(peer, fetch.question().encode());
    }

    /// Handles a piece of the base model of the run that this node follows.
    pub(crate) fn on_base(&mut self, id: RequestId, answer: Option<Vec<u8>>) {
        let is_asked = |(_, fetch): &mut (Manifest, Fetch)| fetch.request == id;
        let Some((manifest, mut fetch)) = self.models.following.take_if(is_asked) else { return };
        let taken = match answer.and_then(|bytes| Response::decode(&bytes).ok()) {
            Some(Response::Checkpoint { total, bytes }) => fetch.take(total, &bytes),
            _ => None,
        };
        match taken {
            Some(true) => {
                self.models.next = Some(Arc::new(Next { manifest, base: fetch.into_file() }));
            }
            Some(false) => {
                self.models.following = Some((manifest, fetch));
                self.ask_base();
            }
            // The node asks again when it meets the peer again.
            None => {
                let from = fetch.from;
                warn!("{} does not send the base model of its run", name_of(&from));
                self.peers.refused.entry(from).or_insert_with(|| Instant::now() + FAREWELL);
            }
        }
    }

    /// Logs how a peer's run differs from this node's run. Runs of others on the same network are no error.
    fn tell_apart(&self, node: &NodeId, difference: Option<&Difference>, theirs: Option<Start>) {
        let peer = name_of(node);
        let started = |start: Option<Start>| match start {
            Some(Start { creator, members, .. }) => {
                format!("started by {}, members: {members}", name_of(&creator))
            }
            None => "not started yet".into(),
        };
        let (theirs, ours) = (started(theirs), started(self.protocol.start()));
        let text = match difference {
            None => {
                error!(
                    "peer {peer} belongs to another start of this run ({theirs}; here: {ours}): \
                     the run was started twice with copies of run.key; keep one start, and start \
                     the nodes of the other one anew in empty data directories"
                );
                return;
            }
            Some(Difference { field: "key", .. }) => format!(
                "peer {peer} takes part in another run of the same name '{}' ({theirs}; here: \
                 {ours}): every `rumormill init` makes a new run; use one run.toml on all nodes, or \
                 `rumormill join`",
                self.protocol.manifest().name
            ),
            Some(Difference { field, ours, theirs }) => format!(
                "peer {peer} takes part in another run: run.{field} is {ours} here and {theirs} there"
            ),
        };
        match peer_of(*node).is_some_and(|peer| self.network.is_named(peer)) {
            true => error!("{text}"),
            false => info!("{text}"),
        }
    }
}
