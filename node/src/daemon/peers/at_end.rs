//! Which members were there at the end of a run, and which may lack its model.
//!
//! In a large run, most members are not neighbors, and slow ones have no recent records. So a node
//! that has finished exchanges its list with each neighbor. The lists only serve a message to the
//! user, so they have no signatures.

use std::collections::{BTreeMap, BTreeSet};

use libp2p::PeerId;
use rumormill::base::id::{NodeId, Origin};
use rumormill::base::time::Time;
use rumormill::protocol::Protocol;
use rumormill::protocol::message::{Request, Response};

use crate::net::{Network, RequestId};

/// What this node knows of the members at the end.
#[derive(Default)]
pub(crate) struct AtEnd {
    /// The members that this node has seen there.
    seen: BTreeSet<NodeId>,
    /// The members that its neighbors have seen.
    named: BTreeSet<NodeId>,
    /// The members that have said that they have finished.
    finished: BTreeSet<NodeId>,
    /// The members that were sent this node's list, each with the request until it is answered.
    told: BTreeMap<NodeId, Option<RequestId>>,
}

impl AtEnd {
    /// Notes who is there while a run is at its end, and tells the neighbors.
    pub(crate) fn follow(
        &mut self,
        protocol: &Protocol,
        links: &BTreeMap<NodeId, PeerId>,
        network: &mut Network,
    ) {
        let state = protocol.state();
        let has_scripts = protocol.manifest().has_scripts();
        if !(protocol.is_finished() || has_scripts && state.stage().is_paused()) {
            return self.seen.clear();
        }
        let has_worked = |origin: Origin| {
            if has_scripts { state.was_present(origin) } else { state.has_worked_lately(origin) }
        };
        let workers = state.roster().ids().filter(|(origin, _)| has_worked(*origin));
        self.seen.extend(workers.map(|(_, id)| *id).chain([protocol.id()]));
        self.seen.extend(links.keys());
        if has_scripts || links.len() + 1 >= state.roster().members() {
            return;
        }
        for (node, peer) in links {
            if state.roster().origin(node).is_some() && !self.told.contains_key(node) {
                let request = Request::Finished(self.present(protocol));
                self.told.insert(*node, Some(network.request(*peer, request.encode())));
            }
        }
    }

    /// The places of the members that have a link to this node or to its neighbors, or have
    /// finished.
    fn present(&self, protocol: &Protocol) -> Vec<u16> {
        let neighbors = protocol.neighbors().greeted().map(|(node, _)| node);
        let all: BTreeSet<&NodeId> = neighbors.chain(&self.named).chain(&self.finished).collect();
        let roster = protocol.state().roster();
        all.into_iter().filter_map(|node| roster.origin(node)).map(|origin| origin.0).collect()
    }

    fn hear(&mut self, protocol: &Protocol, present: &[u16]) {
        let roster = protocol.state().roster();
        self.named.extend(present.iter().filter_map(|place| roster.id(Origin(*place))));
    }

    /// Answers a member that has finished.
    pub(crate) fn on_finished(
        &mut self,
        protocol: &Protocol,
        from: NodeId,
        present: &[u16],
    ) -> Response {
        if protocol.state().roster().origin(&from).is_none() {
            return Response::Nothing;
        }
        self.finished.insert(from);
        self.hear(protocol, present);
        Response::Present(self.present(protocol))
    }

    /// Handles a neighbor's response to this node's list. Returns `false` for any other.
    pub(crate) fn on_answer(
        &mut self,
        protocol: &Protocol,
        from: NodeId,
        id: RequestId,
        answer: Option<&[u8]>,
    ) -> bool {
        let request = self.told.get_mut(&from);
        if request.and_then(|request| request.take_if(|request| *request == id)).is_none() {
            return false;
        }
        if let Some(Ok(Response::Present(present))) = answer.map(Response::decode) {
            self.hear(protocol, &present);
        }
        true
    }

    /// Whether a neighbor has not answered yet.
    pub(crate) fn awaits_answers(&self) -> bool {
        self.told.values().any(Option::is_some)
    }

    /// The members that were away at the end, or have not reached it. Before it, there are none.
    pub(crate) fn lacking(&self, protocol: &Protocol, now: Time) -> Vec<NodeId> {
        let has_scripts = protocol.manifest().has_scripts();
        // A node that has fetched the result has not seen the end itself.
        let has_fetched = protocol.deciding().chain.built_on().0 == protocol.certified();
        if self.seen.is_empty() || (has_fetched && !has_scripts) {
            return Vec::new();
        }
        let mut behind = BTreeSet::<NodeId>::new();
        if has_scripts {
            // It does not matter here how long ago a link was lost.
            behind.extend(protocol.owed_the_model(now, now));
        } else {
            let neighbors = protocol.neighbors();
            let late = neighbors.greeted().filter(|(_, theirs)| *theirs < protocol.certified());
            behind.extend(late.map(|(member, _)| member));
            // A member that this node has lost may have had other neighbors.
            behind.extend(neighbors.cut_off().filter(|member| !self.named.contains(member)));
        }
        let was_there = |id: &NodeId| self.seen.contains(id) || self.named.contains(id);
        let members = protocol.state().roster().ids().map(|(_, id)| *id);
        members
            .filter(|id| !self.finished.contains(id) && (behind.contains(id) || !was_there(id)))
            .collect()
    }
}
