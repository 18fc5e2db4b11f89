//! Makes the status report of a node.

use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::{NodeId, Origin};
use rumormill::base::time::Time;

use super::parts::Inspector;
use crate::daemon::report::defense::Defense;
use crate::daemon::report::findings;
use crate::daemon::report::members::{Cause, MemberLine, contributions, hardly_counted};
use crate::daemon::report::status::Status;
use crate::daemon::report::status_report::StatusReport;
use crate::daemon::report::steps::StepCount;
use crate::daemon::report::summary::{NodeSummary, Passes, RunLength};
use crate::storage::identity::{name_of, peer_of};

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
            graph_gap: self.vacancies().or_else(|| self.cut()),
            other_runs,
            has_visitor: self.reports.has_visitor,
        }
    }

    pub(crate) fn status(&self) -> Status {
        let (state, links) = (self.protocol.state(), self.peers.links.values());
        let name = |origin: &Origin| state.roster().id(*origin).map(name_of);
        let steps = StepCount::of(self.protocol);
        let last = self.reports.history.as_ref().and_then(|history| history.points.last());
        let (absent_voters, voters_needed) = self.absent_voters();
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
            voters_heard: state.voters().voting().len() - absent_voters.len(),
            voters_needed,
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
            findings: findings::lines(self.protocol, self.names),
            hardly_counted: hardly_counted(self.protocol, self.names),
            audit_scores: self.protocol.audit_scores(),
            probes,
            gradient: Some(self.compute.gradient),
            passes: Some(Passes { forward, backward, audits }),
            step: Some(self.protocol.learning_rate()),
            round,
            length: Some(RunLength::of(self.protocol)),
            rollbacks: self.protocol.state().guard().map_or(0, |guard| guard.rollbacks()),
            digest: Some(self.protocol.digest().to_string()),
            certified_heights: self.protocol.certified(),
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
            let reason = findings::why_weightless(self.protocol, origin);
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
}
