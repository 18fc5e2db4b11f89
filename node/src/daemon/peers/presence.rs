//! Which members are there, which are missing, and whether another machine works with this node's key.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rumormill::base::id::NodeId;
use rumormill::consensus::voters::quorum;
use rumormill::protocol::Input;
use rumormill::protocol::message::{Request, Response};
use tracing::{info, warn};

use crate::console::span;
use crate::daemon::Daemon;
use crate::daemon::report::status::{name_of, short_name};
use crate::daemon::setup::DaemonError;
use crate::net::RequestId;
use crate::storage::identity::peer_of;

/// Time without a closed round after which people are told what the node waits for, if nobody is missing.
const USUAL_WAIT: Duration = Duration::from_secs(10);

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
    /// Members that contradicted themselves, as the user was told.
    convicted: BTreeSet<NodeId>,
    /// Whether the user was told of another machine with this node's key.
    has_warned: bool,
}

impl Attendance {
    /// Whether the user was not told yet that a member contradicted itself. It is told once.
    pub(crate) fn is_first_conviction(&mut self, node: NodeId) -> bool {
        self.convicted.insert(node)
    }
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

impl Daemon {
    /// Notes a new link to a node, and tells it which process this is.
    pub(crate) fn on_present(&mut self, node: NodeId) {
        if let Some((since, true)) = self.presence.away.remove(&node) {
            let away = span(since.elapsed().as_secs_f64());
            info!("{} is back after {away}", short_name(&node));
        }
        if self.protocol.manifest().vote_rule().lasts
            && let Some(peer) = peer_of(node)
        {
            let request = Request::Here { process: self.process };
            self.presence.asked.insert(self.network.request(peer, request.encode()));
        }
    }

    /// Notes that the link to a node is lost.
    pub(crate) fn on_absent(&mut self, node: NodeId) {
        if self.protocol.state().roster().origin(&node).is_some() {
            self.presence.away.entry(node).or_insert((Instant::now(), false));
        }
    }

    /// Tells the user about members that are away for a while.
    pub(crate) fn note_absences(&mut self) {
        let roster = self.protocol.state().roster();
        if self.presence.away.len().max(self.presence.processes.len()) > roster.members() {
            self.presence.away.retain(|node, _| roster.origin(node).is_some());
            self.presence.processes.retain(|node, _| roster.origin(node).is_some());
        }
        for (node, (since, is_told)) in &mut self.presence.away {
            if !*is_told && since.elapsed() >= AWAY {
                *is_told = true;
                info!("{} is away", short_name(node));
            }
        }
    }

    /// Answers a node that says which process it is.
    pub(crate) fn meet_process(&mut self, node: NodeId, process: u64) -> Response {
        let is_member = self.protocol.state().roster().origin(&node).is_some();
        if !is_member {
            return Response::Nothing;
        }
        let known = self.presence.processes.entry(node).or_default();
        if known.last != process
            && let Some(peer) = peer_of(node)
        {
            // If the last process still works, it connects again. That shows that there are two.
            self.network.close_others(peer);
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
        id: RequestId,
        answer: Option<&[u8]>,
    ) -> Result<bool, DaemonError> {
        if !self.presence.asked.remove(&id) {
            return Ok(false);
        }
        if !matches!(answer.map(Response::decode), Some(Ok(Response::Twin))) {
            return Ok(true);
        }
        if self.protocol.neighbors().is_recalling() {
            return Err(DaemonError::Twin);
        }
        if !std::mem::replace(&mut self.presence.has_warned, true) {
            warn!("{}", DaemonError::Twin);
        }
        Ok(true)
    }

    /// Begins to give up this node's vote for good. The node stops afterwards.
    pub(crate) fn leave(&mut self, to: Option<&str>) -> Result<(), String> {
        let state = self.protocol.state();
        let heir = match to {
            None => None,
            Some(name) => {
                let ids = state.roster().ids().map(|(_, id)| *id);
                let is_named = |id: &NodeId| name_of(id).ends_with(name.trim_start_matches('…'));
                let mut named = ids.filter(|id| !name.is_empty() && is_named(id));
                match (named.next(), named.next()) {
                    (Some(id), None) if id != self.protocol.id() => Some(id),
                    (Some(_), None) => {
                        return Err("this node cannot hand its vote to itself".into());
                    }
                    (Some(_), Some(_)) => return Err(format!("several members end with '{name}'")),
                    (None, _) => {
                        return Err(format!(
                            "no member of the run is named '{name}'; `rumormill peers` lists them"
                        ));
                    }
                }
            }
        };
        if !self.protocol.can_leave() {
            return Err(
                "this node has no vote, or no other member is there to take it over; Ctrl-C stops the node".into(),
            );
        }
        self.life.leaving = Some(Instant::now());
        self.feed(Input::Leave(heir)).map_err(|error| error.to_string())
    }

    /// The voters that are not there, and the number of voters that the run needs.
    fn absent_voters(&self) -> (Vec<NodeId>, usize) {
        let state = self.protocol.state();
        let voting = state.voters().voting();
        let ids = voting.iter().filter_map(|origin| state.roster().id(*origin).copied());
        let is_here = |id: &NodeId| {
            *id == self.protocol.id()
                || self.peers.links.contains_key(id)
                // Not every member is a neighbor.
                || (!self.presence.away.contains_key(id) && self.protocol.deciding().hears(id))
        };
        let absent = ids.filter(|id| !is_here(id)).collect();
        (absent, quorum(voting.len(), self.tolerated()))
    }

    /// The number of voters that can leave before the run waits. `None` if it waits already.
    pub(crate) fn spare_voters(&self) -> Option<usize> {
        let (absent, needed) = self.absent_voters();
        let voters = self.protocol.state().voters().voting().len();
        (voters - absent.len()).checked_sub(needed)
    }

    /// What the node waits for, if people should know. In each round, members wait for each other for a moment.
    pub(crate) fn waits_long_for(&self) -> Option<String> {
        let is_usual = self.spare_voters().is_some()
            && !self.protocol.awaits_company()
            && self.models.fetch.is_none()
            && self.tracker.moved.elapsed()
                < self.throttle.usual_rest(4 * self.models.layout.dim()).max(USUAL_WAIT);
        self.waits_for().filter(|_| !is_usual)
    }

    /// What the node waits for, if it cannot go on.
    pub(crate) fn waits_for(&self) -> Option<String> {
        if let Some(fetch) = &self.models.fetch {
            return Some(format!("the model of the run is being fetched{}", fetch.progress()));
        }
        let awaited: Vec<String> = self.protocol.awaited_members().iter().map(short_name).collect();
        if !awaited.is_empty() {
            return Some(format!(
                "{} must answer first. This node decides alone, and its folder is a backup or a copy, so they may hold later \
                 heights. If they are gone for good, or the copy is the newest one, start it with --alone",
                awaited.join(", ")
            ));
        }
        if self.protocol.awaits_company() {
            return Some(
                "no other member has answered since this node was started again. It decides alone, \
                 and its folder may be an old copy. If it is not, start it with --alone"
                    .into(),
            );
        }
        let stalled = self.protocol.training().stalled()?;
        let (absent, needed) = self.absent_voters();
        let voters = self.protocol.state().voters().voting().len();
        let missing = needed.saturating_sub(voters - absent.len());
        if missing == 0 {
            return Some(stalled.to_owned()).filter(|_| !self.protocol.is_resting());
        }
        let name = |id: &NodeId| match self.presence.away.get(id) {
            Some((since, _)) => {
                format!("{} (away for {})", short_name(id), span(since.elapsed().as_secs_f64()))
            }
            None => short_name(id),
        };
        let names: Vec<String> = absent.iter().map(name).collect();
        let mut text = match (voters, missing == names.len()) {
            (1, _) => format!("{}, which decides alone", names.join(", ")),
            (_, true) => names.join(" and "),
            (_, false) => format!("{missing} of these voters: {}", names.join(", ")),
        };
        if self.peers.links.is_empty() {
            text += ". No node is reachable: check the network, or start a voter with --stay if the run has ended meanwhile";
        }
        Some(text)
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
