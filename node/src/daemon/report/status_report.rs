//! One picture of a run. `status`, `peers`, the page, the terminal, the metrics, the log and the last line all show parts of it.

use std::time::Duration;

use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::{NodeId, Origin};
use rumormill::base::time::Time;
use rumormill::protocol::Protocol;

use crate::daemon::compute::Compute;
use crate::daemon::fault::Faults;
use crate::daemon::peers::Peers;
use crate::daemon::peers::names::Names;
use crate::daemon::peers::presence::Attendance;
use crate::daemon::report::api::{Cause, MemberLine, Status};
use crate::daemon::report::defense::Defense;
use crate::daemon::report::members::contributions;
use crate::daemon::report::status::Reports;
use crate::daemon::report::summary::{NodeSummary, Passes, RunLength};
use crate::daemon::report::view::{RunView, StepCount};
use crate::daemon::sync::StateSync;
use crate::daemon::throttle::Throttle;
use crate::net::Network;
use crate::storage::identity::{name_of, peer_of};

/// A run, as a node sees it at one moment. Each part has the keys of one `--json` output or route. They agree, because the later parts
/// are made from the earlier ones.
#[derive(Clone, Debug)]
pub struct StatusReport {
    /// `rumormill status`.
    pub status: Status,
    /// The last line. What only the end can say is still missing.
    pub line: NodeSummary,
    /// `rumormill peers`.
    pub members: Vec<MemberLine>,
    /// The page and the terminal.
    pub view: RunView,
    /// Before the start: the number of founders that are present, and the number that is needed.
    pub gathering: Option<(usize, usize)>,
    /// Nodes of other runs that it has met.
    pub other_runs: usize,
    /// Whether a node has asked for the run before its start.
    pub has_visitor: bool,
}

/// The parts of a node, for reading. A report is made from all of them, and changes none.
pub(crate) struct Inspector<'a> {
    pub(crate) protocol: &'a Protocol,
    pub(crate) network: &'a Network,
    pub(crate) compute: &'a Compute,
    pub(crate) sync: &'a StateSync,
    pub(crate) peers: &'a Peers,
    pub(crate) presence: &'a Attendance,
    pub(crate) names: &'a Names,
    pub(crate) faults: &'a Faults,
    pub(crate) throttle: &'a Throttle,
    pub(crate) reports: &'a Reports,
    /// Time since the node was started.
    pub(crate) age: Duration,
}

impl Inspector<'_> {
    pub(crate) fn status_report(&self) -> StatusReport {
        let status = self.status();
        let line = self.line(&status);
        let members = self.member_lines(&line);
        let view = self.view(&status, &members);
        let gathering = self.protocol.deciding().gathering(Time(self.age.as_nanos() as u64));
        let other_runs = self.peers.other_runs.len();
        StatusReport {
            status,
            line,
            members,
            view,
            gathering,
            other_runs,
            has_visitor: self.reports.has_visitor,
        }
    }

    pub(crate) fn status(&self) -> Status {
        let (state, links) = (self.protocol.state(), self.peers.links.values());
        let name = |origin: &Origin| state.roster().id(*origin).map(name_of);
        let steps = StepCount::of(self.protocol);
        let last = self.reports.history.as_ref().and_then(|history| history.points.last());
        Status {
            run: self.protocol.rules().id.to_string(),
            node: name_of(&self.protocol.id()),
            round: self.protocol.training().round().0,
            rounds: RunLength::of(self.protocol).rounds,
            steps,
            training_loss: steps.and(last).map(|last| last.train_loss),
            certified: self.protocol.certified(),
            heights: self.protocol.state().heights(self.protocol.manifest()),
            probes: self.protocol.stats().slots,
            counts: self.protocol.stats(),
            members: state.roster().members(),
            voters: state.voters().voting().iter().filter_map(name).collect(),
            tolerated: self.tolerated(),
            defense: Defense::of(self.protocol),
            spare_voters: self.spare_voters(),
            differing: self.differing().iter().map(PeerId::to_string).collect(),
            peers: links.clone().map(PeerId::to_string).collect(),
            addresses: self.reports.addresses.iter().map(Multiaddr::to_string).collect(),
            stalled: self.waits_for(),
            wait: self
                .reports
                .wait
                .as_ref()
                .and_then(|wait| *wait.borrow())
                .map(|wait| wait.line()),
            neighbors: links.filter_map(|peer| self.network.link(*peer)).collect(),
            bytes_sent_this_month: self.throttle.sent(),
            follows_until: self.throttle.follows_until(),
            resting: self.protocol.is_resting(),
            excluded: state.excluded().keys().filter_map(name).collect(),
            fault: self.faults.fault,
            friends: self.peers.friends.lines(),
        }
    }

    fn line(&self, status: &Status) -> NodeSummary {
        let Status { round, probes, counts, fault, .. } = *status;
        let (forward, backward, audits) = (counts.forward, counts.backward, counts.audit_passes);
        let running_s = counts.running.as_secs_f64();
        let rounds = self.reports.weighed.max(1) as f64;
        let mean = |sums: &[f64]| sums.iter().map(|sum| sum / rounds).collect();
        let per_height = u64::from(self.protocol.manifest().rounds_per_height);
        let excluded = self.protocol.state().excluded().into_iter();
        let excluded =
            excluded.map(|(origin, height)| (origin.index(), height.saturating_mul(per_height)));
        NodeSummary {
            peer_id: status.node.clone(),
            faulty: fault.is_some(),
            fault,
            weights: mean(&self.reports.weights),
            trust: mean(&self.reports.trust),
            excluded: excluded.collect(),
            findings: super::findings::lines(self.protocol, self.names),
            audit_scores: self.protocol.audit_scores(),
            probes,
            gradient: Some(self.compute.gradient),
            passes: Some(Passes { forward, backward, audits }),
            step: Some(self.protocol.learning_rate()),
            round,
            length: Some(RunLength::of(self.protocol)),
            rollbacks: self.protocol.state().guard().map_or(0, |guard| guard.rollbacks()),
            digest: Some(self.protocol.digest().to_string()),
            bytes_in: counts.bytes_received,
            bytes_out: counts.bytes_sent,
            idle_fraction: (counts.idle.as_secs_f64() / running_s.max(1e-9)).min(1.0),
            accepted: counts.accepted,
            accepted_bytes: counts.accepted_bytes,
            dropped: counts.dropped,
            running_s,
            edges: self.protocol.neighbors().edges().map(Into::into).collect(),
            ..NodeSummary::default()
        }
    }

    fn member_lines(&self, line: &NodeSummary) -> Vec<MemberLine> {
        let NodeSummary { trust, audit_scores, .. } = line;
        let state = self.protocol.state();
        let suspected = state.suspected();
        // An honest record of the sparse method is left out now and then. That is no suspicion.
        let has_findings =
            self.protocol.manifest().sparse.is_some() && self.protocol.manifest().has_references();
        let weights = self.reports.present_weights();
        let member = |((origin, id), own): ((Origin, &NodeId), _)| {
            let excluded = line.excluded.iter().find(|(index, _)| *index == origin.index());
            let reason = super::findings::why_weightless(self.protocol, origin);
            MemberLine {
                own,
                is_here: *id == self.protocol.id(),
                connected: self.peers.links.contains_key(id),
                weight: reason.map(|_| 0.0).or(weights.get(origin.index()).copied()),
                reason: reason.map(String::from),
                trust: trust.get(origin.index()).copied(),
                audit_score: audit_scores[origin.index()],
                suspected: suspected.contains(&origin)
                    && (!has_findings || state.attendance_of(origin).lasting().is_some()),
                excluded_from_round: excluded.map(|(_, round)| *round),
                cause: Cause::of(state, origin),
            }
        };
        state.roster().ids().zip(contributions(self.protocol, self.names)).map(member).collect()
    }

    /// Founders and invited members that report another history. Faulty ones may lie about it. So the list is empty unless
    /// it has more members than voters may be faulty.
    fn differing(&self) -> Vec<PeerId> {
        let state = self.protocol.state();
        let counts = |node: &NodeId| {
            state.roster().origin(node).is_some_and(|origin| state.voters().is_candidate(origin))
        };
        let members = self.protocol.neighbors().differences().filter(|(node, _)| counts(node));
        let members: Vec<PeerId> = members.filter_map(|(node, _)| peer_of(node)).collect();
        if members.len() > self.tolerated() { members } else { Vec::new() }
    }

    /// Maximum number of voters that may be faulty.
    pub(crate) fn tolerated(&self) -> usize {
        self.protocol.manifest().faulty_of(self.protocol.state().voters().voting().len())
    }
}
