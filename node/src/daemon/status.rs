//! What the node reports about itself: progress, status, and the members' weights.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use libp2p::{Multiaddr, PeerId};
use rumormill::id::{NodeId, Origin, Round};
use tokio::sync::{mpsc, watch};
use tracing::info;

use crate::daemon::Daemon;
use crate::daemon::api::{
    Answer, Cause, Command, Counts, MemberLine, Progress, Request as Question, Status,
};
use crate::net::reach;
use crate::storage::identity::peer_of;

/// The numbers behind progress and status.
pub(super) struct Tracker {
    pub(super) progress: watch::Sender<Progress>,
    pub(super) progressed: Instant,
    /// When a round was closed last.
    pub(super) moved: Instant,
    pub(super) commands: mpsc::Receiver<Command>,
    /// Sums of the members' weights and trust over the rounds closed here, and the number of these rounds.
    pub(super) weights: Vec<f64>,
    pub(super) trust: Vec<f64>,
    pub(super) weighed: u64,
    /// When the user was last told that the node catches up.
    pub(super) told_catching_up: Option<Instant>,
    /// The node's addresses, as the user was told them.
    pub(super) addresses: Vec<Multiaddr>,
    /// Where scripts find them.
    pub(super) addresses_file: Option<PathBuf>,
}

impl Daemon {
    pub(super) fn report_progress(&mut self) {
        if self.tracker.progressed.elapsed() < Duration::from_millis(100) {
            return;
        }
        self.publish();
    }

    pub(super) fn publish(&mut self) {
        self.tracker.progressed = Instant::now();
        if self.protocol.training().round().0 != self.tracker.progress.borrow().round
            || self.protocol.is_resting()
        {
            self.tracker.moved = Instant::now();
        }
        let done = self.gradients(self.protocol.training().round().0);
        // The first point of the course holds the training up for long.
        if self.course.as_ref().is_none_or(|course| !course.points.is_empty()) {
            self.life.speed.note(self.protocol.stats().running.as_secs_f64(), done);
        }
        self.tell_addresses();
        let progress = Progress {
            round: self.protocol.training().round().0,
            certified: self.protocol.certified(),
            slots: self.protocol.stats().slots,
            peers: self.network.peers().len(),
            waits_for: match &self.models.fetch {
                Some(fetch) => {
                    Some(format!("the model of the run is being fetched{}", fetch.progress()))
                }
                None => self.waits_long_for(),
            },
            gathering: self.protocol.deciding().gathering(self.now()),
            addresses: self.tracker.addresses.clone(),
            other_runs: self.peers.other_runs.len(),
            finished: self.protocol.is_finished().then(|| self.protocol.digest().to_string()),
        };
        self.tracker.progress.send_replace(progress);
    }

    /// Tells the user at which addresses others reach this node, whenever these change.
    fn tell_addresses(&mut self) {
        let addresses = self.network.addresses();
        if addresses == self.tracker.addresses {
            return;
        }
        for address in addresses.iter().filter(|of| !self.tracker.addresses.contains(of)) {
            info!("listening on {address} ({})", reach(address));
        }
        if let Some(path) = self.tracker.addresses_file.clone() {
            let text: String = addresses.iter().map(|address| format!("{address}\n")).collect();
            self.save(path, text);
        }
        self.tracker.addresses = addresses;
    }

    pub(super) fn on_command(&mut self, command: Command) {
        let answer = match command.request {
            Question::Status => Answer::Status(Box::new(self.status())),
            Question::Checkpoint => {
                let reply = command.reply;
                return self.checkpoint(|written| {
                    let answer = match written {
                        Ok(id) => Answer::Checkpoint { height: id.height, round: id.round },
                        Err(error) => Answer::Refused { reason: format!("{error:#}") },
                    };
                    // The client may be gone.
                    let _ = reply.send(answer);
                });
            }
            Question::Stop => {
                // The loop takes a closed channel for a request to stop.
                self.life.stop.close();
                Answer::Done
            }
            Question::View => Answer::View(Box::new(self.view())),
            Question::Peers => Answer::Peers { members: self.member_lines() },
            Question::FaultSet { fault } => self.set_fault(Some(fault)),
            Question::FaultClear => self.set_fault(None),
            Question::Leave { to } => match self.leave(to.as_deref()) {
                Ok(()) => Answer::Done,
                Err(reason) => Answer::Refused { reason },
            },
        };
        // The client may be gone.
        let _ = command.reply.send(answer);
    }

    fn status(&self) -> Status {
        let roster = self.protocol.state().roster();
        let excluded = self.protocol.state().excluded();
        Status {
            run: self.protocol.rules().id.to_string(),
            node: name_of(&self.protocol.id()),
            round: self.protocol.training().round().0,
            rounds: self.length().rounds,
            certified: self.protocol.certified(),
            heights: self.protocol.state().heights(self.protocol.manifest()),
            probes: self.protocol.stats().slots,
            counts: Counts::new(&self.protocol.stats()),
            members: roster.members(),
            voters: {
                let voters = self.protocol.state().voters().voting().iter();
                voters.filter_map(|origin| roster.id(*origin)).map(name_of).collect()
            },
            tolerated: self.tolerated(),
            spare_voters: self.spare_voters(),
            differing: self.differing().iter().map(PeerId::to_string).collect(),
            peers: self.peers.links.values().map(PeerId::to_string).collect(),
            addresses: self.tracker.addresses.iter().map(Multiaddr::to_string).collect(),
            stalled: self.waits_for(),
            neighbors: self
                .peers
                .links
                .values()
                .filter_map(|peer| self.network.link(*peer))
                .collect(),
            bytes_sent_this_month: self.allowance.sent(),
            follows_until: self.allowance.follows_until(),
            resting: self.protocol.is_resting(),
            excluded: excluded
                .keys()
                .filter_map(|&origin| roster.id(origin))
                .map(name_of)
                .collect(),
            fault: self.faults.fault,
        }
    }

    pub(super) fn member_lines(&self) -> Vec<MemberLine> {
        let roster = self.protocol.state().roster();
        let failed = self.protocol.state().failed_audits();
        let excluded = self.excluded_from();
        let scores = self.audit_scores();
        let suspected = self.protocol.state().suspected();
        let usual =
            self.tracker.weights.iter().sum::<f64>() / self.tracker.weights.len().max(1) as f64;
        let line = |at: usize| {
            let origin = Origin(at as u16);
            let id = roster.id(origin)?;
            let cause = excluded.get(&origin).map(|_| match failed.contains_key(&origin) {
                true => Cause::Audits,
                false => Cause::Equivocation,
            });
            Some(MemberLine {
                node: name_of(id),
                connected: self.peers.links.contains_key(id),
                weight: self.tracker.weights.get(at).filter(|_| usual > 0.0).map(|sum| sum / usual),
                trust: self
                    .tracker
                    .trust
                    .get(at)
                    .map(|sum| sum / self.tracker.weighed.max(1) as f64),
                audit_score: scores[at],
                suspected: suspected.contains(&origin),
                excluded_from_round: excluded.get(&origin).copied(),
                cause,
            })
        };
        roster.ids().filter_map(|(origin, _)| line(origin.index())).collect()
    }

    /// Excluded origins, with the first round in which their records do not count.
    pub(super) fn excluded_from(&self) -> BTreeMap<Origin, u64> {
        let per_height = u64::from(self.protocol.manifest().rounds_per_height);
        let excluded = self.protocol.state().excluded().into_iter();
        excluded.map(|(origin, height)| (origin, height.saturating_mul(per_height))).collect()
    }

    pub(super) fn audit_scores(&self) -> Vec<Option<f64>> {
        let scores = self.protocol.deciding().audit_scores().into_iter();
        scores.map(|score| Some(score?.correlation)).collect()
    }

    /// Founders and invited members that report another history. Faulty ones may lie about it. So the list is empty unless
    /// it has more members than voters may be faulty.
    pub(super) fn differing(&self) -> Vec<PeerId> {
        let state = self.protocol.state();
        let counts = |node: &NodeId| {
            state.roster().origin(node).is_some_and(|of| state.voters().is_candidate(of))
        };
        let members = self.protocol.neighbors().differences().filter(|(node, _)| counts(node));
        let members: Vec<PeerId> = members.filter_map(|(node, _)| peer_of(node)).collect();
        if members.len() > self.tolerated() { members } else { Vec::new() }
    }

    /// Maximum number of voters that may be faulty.
    pub(super) fn tolerated(&self) -> usize {
        self.protocol.manifest().faulty_of(self.protocol.state().voters().voting().len())
    }

    /// Adds the weights and the trust of a closed round to the sums.
    pub(super) fn weigh(&mut self, round: Round) {
        let Some(update) = self.protocol.training().update_of(round) else { return };
        for (sums, values) in
            [(&mut self.tracker.weights, &update.weights), (&mut self.tracker.trust, &update.trust)]
        {
            if sums.len() < values.len() {
                sums.resize(values.len(), 0.0);
            }
            sums.iter_mut().zip(values).for_each(|(sum, value)| *sum += value);
        }
        self.tracker.weighed += 1;
    }
}

/// The end of a node's libp2p name, which is enough for people and for `rumormill leave --to`.
pub(super) fn short_name(node: &NodeId) -> String {
    let name = name_of(node);
    format!("…{}", &name[name.len() - SHORT_LEN.min(name.len())..])
}

/// Number of characters in a short name.
const SHORT_LEN: usize = 12;

/// A node's libp2p name.
pub(super) fn name_of(node: &NodeId) -> String {
    peer_of(*node).map_or_else(|| node.to_string(), |peer| peer.to_string())
}
