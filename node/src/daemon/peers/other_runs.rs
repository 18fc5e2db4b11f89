//! What a node does when it meets a node of another run.

use std::time::{Duration, Instant};

use rumormill::base::id::NodeId;
use rumormill::base::keys::Scheme;
use rumormill::protocol::Protocol;
use rumormill::protocol::message::{Refusal, Request, Response, Start};
use rumormill::run::continuation::Succession;
use rumormill::run::manifest::{Difference, Manifest};
use tracing::{error, info, warn};

use crate::daemon::peers::graph::may_link;
use crate::daemon::peers::state::{OTHERS_MAX, Peers};
use crate::daemon::sync::StateSync;
use crate::net::{Network, RequestId};
use crate::storage::identity::{name_of, node_of, peer_of};

/// How long a link to a node of another run stays open. The other node refuses only after it has this node's hello, and
/// closing at once could overtake the hello.
const FAREWELL: Duration = Duration::from_secs(1);

/// How long a link stays open if its node may follow into this run. That node first fetches the base model.
const LONG_FAREWELL: Duration = Duration::from_secs(600);

impl Peers {
    /// Asks a peer that has shown the ticket of another run for its manifest. A run that continues
    /// this one answers, because it knows this node's key.
    pub(super) fn ask_which_run(&mut self, network: &mut Network, node: NodeId) {
        if !self.door.inquiries.contains_key(&node)
            && let Some(peer) = peer_of(node)
        {
            self.door.inquiries.insert(node, network.request(peer, Request::Manifest.encode()));
        }
    }

    /// Asks a member for its manifest, because the graph gives the two no link, and so no hello. It
    /// may be in a run that continues this one.
    pub(crate) fn ask_without_link(&mut self, network: &mut Network, node: NodeId) {
        self.door.inquiries.remove(&node);
        self.ask_which_run(network, node);
    }

    /// Whether a member has a connection that has not reached the daemon as a link yet.
    pub(crate) fn awaits_a_member(&self, protocol: &Protocol, network: &Network) -> bool {
        let connections = network.connected_within(Duration::MAX);
        let nodes = connections.filter(|peer| !self.foreign.contains(peer)).filter_map(node_of);
        let mut members = nodes.filter(|node| protocol.state().roster().origin(node).is_some());
        members.any(|member| !self.connected.contains(&member))
    }

    /// Whether a connected peer has not said yet in which run it takes part.
    pub(crate) fn awaits_a_manifest(&self, protocol: &Protocol) -> bool {
        let mut undecided = self.connected.difference(&self.other_runs);
        undecided.any(|node| {
            if may_link(protocol, node) {
                !protocol.neighbors().greeted().any(|(greeted, _)| greeted == node)
            } else {
                self.door.inquiries.contains_key(node)
            }
        })
    }

    /// Handles a response to [`Peers::ask_which_run`]. Returns `false` for any other.
    pub(crate) fn on_which_run(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        sync: &mut StateSync,
        (node, id): (NodeId, RequestId),
        answer: Option<&[u8]>,
    ) -> bool {
        if self.door.inquiries.get(&node) != Some(&id) {
            return false;
        }
        let response = answer.map(Response::decode);
        let is_other = matches!(
            &response,
            Some(Ok(Response::Manifest(theirs))) if theirs.run_id() != protocol.rules().id
        );
        if !is_other && !may_link(protocol, &node) {
            self.door.inquiries.remove(&node);
            return true;
        }
        // The waits below replace the one for a ticket.
        self.refused.remove(&node);
        match response {
            Some(Ok(Response::Manifest(theirs))) if theirs.check().is_ok() => {
                self.meet_other(protocol, network, sync, node, &theirs, None);
            }
            Some(Ok(Response::Private)) => {
                if self.note_other_run(node) {
                    let text = format!(
                        "peer {} takes part in another run, which is invitation-only: every `rumormill init` makes a new \
                         run; use one run.toml on all nodes, or a ticket",
                        name_of(&node)
                    );
                    tell(network, &node, &text);
                }
                self.dismiss(node);
            }
            // A visitor answers no question.
            _ => {
                self.tell_refused(&node, Refusal::Foreign);
                self.dismiss(node);
            }
        }
        self.refused.entry(node).or_insert_with(|| Instant::now() + LONG_FAREWELL);
        true
    }

    /// Notes that this node does not look for a peer any more. Returns whether that is new.
    fn note_other_run(&mut self, node: NodeId) -> bool {
        if let (Some(book), Some(peer)) = (&mut self.book, peer_of(node)) {
            book.forget(peer);
        }
        self.other_runs.len() < OTHERS_MAX && self.other_runs.insert(node)
    }

    /// Handles a peer that takes part in another run, or in another start of this run.
    pub(crate) fn meet_other(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        sync: &mut StateSync,
        peer: NodeId,
        theirs: &Manifest,
        start: Option<Start>,
    ) {
        let ours = protocol.manifest();
        let certified = protocol.certified();
        if self.door.inviter == Some(peer) && ours.has_scripts() && theirs.revises(ours) {
            // Steps with the old project are not wanted, however many there are.
            self.is_superseded = true;
            return;
        }
        if ours.key == theirs.key && ours.earlier_trainings != theirs.earlier_trainings {
            if theirs.earlier_trainings > ours.earlier_trainings && theirs.is_next_of(ours) {
                self.later_training = Some(theirs.earlier_trainings);
            }
            // Its script is in another training. Each member moves on with its own script.
            return self.dismiss(peer);
        }
        if ours.succeeds(theirs, u64::MAX, Scheme::Ed25519).is_some() || is_later(ours, theirs) {
            // The peer is a member of the run that this one continues. It may fetch the base model.
            self.refused.entry(peer).or_insert_with(|| Instant::now() + LONG_FAREWELL);
            return;
        }
        let mut succession = theirs.succeeds(ours, certified, Scheme::Ed25519);
        if succession.is_none() && protocol.is_finished() && is_later(theirs, ours) {
            // This node has missed a run between the two.
            succession = Some(Succession::Follow);
        }
        let is_left_out = match (&ours.graph, &theirs.graph) {
            (Some(old), Some(new)) => !new.keeps(old, &protocol.id()),
            _ => false,
        };
        if succession == Some(Succession::Follow) && sync.checkpoints.is_some() && !is_left_out {
            return sync.follow(network, peer, theirs);
        }
        if self.note_other_run(peer) {
            match (succession, ours.difference(theirs)) {
                (Some(_), _) if is_left_out => warn!(
                    "{} takes part in a run that continues this one, but this node has no place \
                     in its graph. This node stays",
                    name_of(&peer)
                ),
                (Some(Succession::Choose(height)), _) if height >= certified => warn!(
                    "{} takes part in a run that continues this one, but this run's run.key has not signed its settings. This node stays. If you trust that node, \
 ask it for a ticket, and use `rumormill join` with another --data-dir",
                    name_of(&peer)
                ),
                (Some(Succession::Choose(height)), _) => warn!(
                    "{} takes part in a run that continues this one after {height} heights, but \
                     {certified} are certified here. This node stays. To follow, use \
                     `rumormill join` with another --data-dir",
                    name_of(&peer)
                ),
                (None | Some(Succession::Follow), difference) => {
                    self.tell_apart(protocol, network, &peer, difference.as_ref(), start);
                }
            }
        }
        self.dismiss(peer);
    }

    /// Closes the link to a node of another run soon.
    pub(crate) fn dismiss(&mut self, node: NodeId) {
        self.refused.entry(node).or_insert_with(|| Instant::now() + FAREWELL);
    }

    /// Logs how a peer's run differs from this node's run. Runs of others on the same network are no error.
    fn tell_apart(
        &self,
        protocol: &Protocol,
        network: &Network,
        node: &NodeId,
        difference: Option<&Difference>,
        theirs: Option<Start>,
    ) {
        let peer = name_of(node);
        let started = |start: Option<Start>| match start {
            Some(Start { creator, members, .. }) => {
                format!("started by {}, members: {members}", name_of(&creator))
            }
            None => "not started yet".into(),
        };
        let (theirs, ours) = (started(theirs), started(protocol.start()));
        let text = match difference {
            None => {
                error!(
                    "peer {peer} belongs to another start of this run ({theirs}; here: {ours}): \
                     the run was started twice with copies of run.key; keep one start, and start \
                     the nodes of the other one anew in empty data directories"
                );
                return;
            }
            Some(Difference { field, .. }) if field == "key" => format!(
                "peer {peer} takes part in another run of the same name '{}' ({theirs}; here: \
                 {ours}): every `rumormill init` makes a new run; use one run.toml on all nodes, or \
                 `rumormill join`",
                crate::console::inline(&protocol.manifest().name)
            ),
            Some(Difference { field, ours, theirs }) => format!(
                "peer {peer} takes part in another run: run.{field} is {ours} here and {theirs} there"
            ),
        };
        tell(network, node, &text);
    }
}

/// Logs that a peer takes part in another run. That is an error only if the user has named the
/// peer.
fn tell(network: &Network, node: &NodeId, text: &str) {
    if peer_of(*node).is_some_and(|peer| network.is_named(peer)) {
        error!("{text}");
    } else {
        info!("{text}");
    }
}

/// Whether the creator of the `earlier` run has trained on in `run`, perhaps after other runs.
fn is_later(run: &Manifest, earlier: &Manifest) -> bool {
    run.is_next_of(earlier) && run.earlier_rounds() > earlier.earlier_rounds()
}
