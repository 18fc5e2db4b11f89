//! Whom a node answers while it waits for a successor: the old members, and holders of tickets.

use std::collections::BTreeSet;

use rumormill::base::id::NodeId;
use rumormill::consensus::voters::Voters;
use rumormill::protocol::Protocol;
use rumormill::protocol::message::{Refusal, Request, Response};
use rumormill::run::manifest::Manifest;
use rumormill::run::upgrade::Statement;

use crate::daemon::peers::private_runs::refusal;

/// The members and the tickets of an old run.
pub(super) struct Door {
    run: Manifest,
    members: BTreeSet<NodeId>,
    /// It has the uses of each ticket.
    voters: Voters,
    /// The connected nodes that have shown a ticket.
    guests: BTreeSet<NodeId>,
}

impl Door {
    pub(super) fn of(old: &Protocol) -> Door {
        let voters = old.state().voters().clone();
        let members = old.state().roster().ids().map(|(_, id)| *id);
        let members = members.filter(|id| !voters.is_revoked(id)).collect();
        Door { run: old.manifest().clone(), members, voters, guests: BTreeSet::new() }
    }

    pub(super) fn members(&self) -> &BTreeSet<NodeId> {
        &self.members
    }

    /// Answers a request. A guest gets only the manifest, by which it may find its old data directory.
    pub(super) fn answer(
        &mut self,
        node: NodeId,
        request: &Request,
        said: &[Statement],
    ) -> Response {
        let is_member = self.members.contains(&node);
        match request {
            Request::Upgrade if is_member => Response::Upgrade(said.to_vec()),
            Request::Manifest if is_member || self.guests.contains(&node) => {
                Response::Manifest(Box::new(self.run.clone()))
            }
            _ if is_member => Response::Nothing,
            Request::Pass(pass) => {
                let used = self.voters.tickets().get(&pass.ticket.key).copied().unwrap_or(0);
                let refused = match self.run.key {
                    Some(key) => refusal(pass, &self.run.ticket_id(), &key, &node, used),
                    None => Some(Refusal::Foreign),
                };
                if let Some(refusal) = refused {
                    return Response::Refused(refusal);
                }
                self.guests.insert(node);
                Response::Nothing
            }
            _ => Response::Private,
        }
    }

    /// Forgets the ticket of a node whose connection has ended.
    pub(super) fn forget(&mut self, node: &NodeId) {
        self.guests.remove(node);
    }
}
