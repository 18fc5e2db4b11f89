//! Which members are there, which are missing, and whether another machine works with this node's key.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rumormill::base::id::NodeId;
use rumormill::protocol::Protocol;
use rumormill::protocol::message::{Request, Response};
use tracing::{info, warn};

use crate::console::span;
use crate::daemon::error::DaemonError;
use crate::daemon::peers::names::Names;
use crate::net::{Network, RequestId};
use crate::storage::identity::{name_of, peer_of};

/// Time after which the user is told that a member is away. Shorter absences are restarts or bad links.
const AWAY: Duration = Duration::from_secs(10);

/// Time for which neighbors remember that two processes used one identity.
const TWINS: Duration = Duration::from_secs(60);

/// Maximum number of processes of one identity that are remembered.
const PROCESSES_MAX: usize = 16;

/// What this node knows of the presence of others.
#[derive(Default)]
pub(crate) struct Attendance {
    /// Members whose links were lost, since when, and whether the user was told.
    away: BTreeMap<NodeId, (Instant, bool)>,
    processes: BTreeMap<NodeId, Processes>,
    /// Questions to neighbors whether another process uses this node's identity.
    asked: BTreeSet<RequestId>,
    /// A random number of this process. Neighbors tell by it whether two machines use one key.
    process: u64,
    /// Whether the user was told of another machine with this node's key.
    has_warned: bool,
}

/// The processes that have used one identity.
#[derive(Default)]
struct Processes {
    last: u64,
    earlier: BTreeSet<u64>,
    /// When an earlier process came back. Then two of them are at work.
    contested: Option<Instant>,
}

impl Processes {
    /// Notes that a process is at work. Returns whether another one is, too.
    fn note(&mut self, process: u64, now: Instant) -> bool {
        if self.last != process {
            // A process that has ended never comes back.
            if self.earlier.contains(&process) {
                self.contested = Some(now);
            }
            if self.earlier.len() >= PROCESSES_MAX {
                self.earlier.clear();
            }
            self.earlier.insert(std::mem::replace(&mut self.last, process));
        }
        self.contested.is_some_and(|since| now - since < TWINS)
    }
}

impl Attendance {
    pub(crate) fn new(process: u64) -> Attendance {
        Attendance { process, ..Attendance::default() }
    }

    /// Notes a new link to a node, and tells it which process this is.
    pub(crate) fn on_present(&mut self, network: &mut Network, names: &Names, node: NodeId) {
        if let Some((since, true)) = self.away.remove(&node) {
            let away = span(since.elapsed().as_secs_f64());
            info!("{} is back after {away}", names.label(&node));
        }
        if let Some(peer) = peer_of(node) {
            let request = Request::Here { process: self.process };
            self.asked.insert(network.request(peer, request.encode()));
        }
    }

    /// Notes that the link to a node is lost.
    pub(crate) fn on_absent(&mut self, protocol: &Protocol, node: NodeId) {
        if protocol.state().roster().origin(&node).is_some() {
            self.away.entry(node).or_insert((Instant::now(), false));
        }
    }

    /// For how long the link to a member has been lost.
    pub(crate) fn away_for(&self, node: &NodeId) -> Option<Duration> {
        self.away.get(node).map(|(since, _)| since.elapsed())
    }

    /// Tells the user about members that are away for a while.
    pub(crate) fn note_absences(&mut self, protocol: &Protocol, names: &Names) {
        let roster = protocol.state().roster();
        if self.away.len().max(self.processes.len()) > roster.members() {
            self.away.retain(|node, _| roster.origin(node).is_some());
            self.processes.retain(|node, _| roster.origin(node).is_some());
        }
        for (node, (since, is_told)) in &mut self.away {
            if !*is_told && since.elapsed() >= AWAY {
                *is_told = true;
                info!("{} is away", names.label(node));
            }
        }
    }

    /// Answers a node that says which process it is.
    pub(crate) fn meet_process(
        &mut self,
        protocol: &Protocol,
        network: &mut Network,
        node: NodeId,
        process: u64,
    ) -> Response {
        let is_member = protocol.state().roster().origin(&node).is_some();
        if !is_member {
            return Response::Nothing;
        }
        let known = self.processes.entry(node).or_default();
        if known.last != process
            && let Some(peer) = peer_of(node)
        {
            // If the last process still works, it connects again. That shows that there are two.
            network.close_others(peer);
        }
        match known.note(process, Instant::now()) {
            true => Response::Twin,
            false => Response::Nothing,
        }
    }

    /// Takes a neighbor's answer to the question whether another machine works with this node's key. Of the two, the one that
    /// was started last stops, before it signs anything. Returns `false` if this is the answer to another question.
    pub(crate) fn on_twin(
        &mut self,
        protocol: &Protocol,
        id: RequestId,
        answer: Option<&[u8]>,
    ) -> Result<bool, DaemonError> {
        if !self.asked.remove(&id) {
            return Ok(false);
        }
        if !matches!(answer.map(Response::decode), Some(Ok(Response::Twin))) {
            return Ok(true);
        }
        if protocol.neighbors().is_recalling() {
            return Err(DaemonError::Twin);
        }
        if !std::mem::replace(&mut self.has_warned, true) {
            warn!("{}", DaemonError::Twin);
        }
        Ok(true)
    }
}

/// The member that has this name, or whose libp2p name ends like it, as the heir of this node's vote.
pub(crate) fn heir(protocol: &Protocol, names: &Names, name: &str) -> Result<NodeId, String> {
    let ids = protocol.state().roster().ids().map(|(_, id)| *id);
    let is_named = |id: &NodeId| {
        name_of(id).ends_with(name.trim_start_matches('…'))
            || names.of(id).is_some_and(|own| own == name)
    };
    let mut named = ids.filter(|id| !name.is_empty() && is_named(id));
    match (named.next(), named.next()) {
        (Some(id), None) if id != protocol.id() => Ok(id),
        (Some(_), None) => Err("this node cannot hand its vote to itself".into()),
        (Some(_), Some(_)) => Err(format!("several members end with '{name}'")),
        (None, _) => {
            Err(format!("no member of the run is named '{name}'; `rumormill peers` lists them"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_processes_at_work_are_noticed_and_restarts_are_not() {
        let now = Instant::now();
        let mut processes = Processes::default();
        assert_eq!([1, 1, 2, 2, 3].map(|process| processes.note(process, now)), [false; 5]);
        assert!(processes.note(2, now), "it has not ended");
        assert!(processes.note(3, now));
        assert!(!processes.note(3, now + TWINS));
    }
}
