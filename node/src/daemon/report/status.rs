//! What the node reports about itself: progress, answers to requests, and the members' weights.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::{NodeId, Round};
use tokio::sync::{mpsc, watch};
use tracing::info;

use crate::daemon::Daemon;
use crate::daemon::report::api::{Answer, Call, ProgressUpdate, Request as Question};
use crate::net::reach;
use crate::storage::identity::peer_of;

/// The numbers behind progress and status.
pub(crate) struct Tracker {
    pub(crate) progress: watch::Sender<ProgressUpdate>,
    pub(crate) progressed: Instant,
    /// When a round was closed last.
    pub(crate) moved: Instant,
    pub(crate) commands: mpsc::Receiver<Call>,
    /// Sums of the members' weights and trust over the rounds closed here, and the number of these rounds.
    pub(crate) weights: Vec<f64>,
    pub(crate) trust: Vec<f64>,
    pub(crate) weighed: u64,
    /// When the user was last told that the node catches up.
    pub(crate) told_catching_up: Option<Instant>,
    /// The node's addresses, as the user was told them.
    pub(crate) addresses: Vec<Multiaddr>,
    /// Where scripts find them.
    pub(crate) addresses_file: Option<PathBuf>,
}

impl Daemon {
    pub(crate) fn report_progress(&mut self) {
        if self.tracker.progressed.elapsed() < Duration::from_millis(100) {
            return;
        }
        self.publish();
    }

    pub(crate) fn publish(&mut self) {
        self.tracker.progressed = Instant::now();
        if self.protocol.training().round().0 != self.tracker.progress.borrow().round
            || self.protocol.is_resting()
        {
            self.tracker.moved = Instant::now();
        }
        let done = self.gradients(self.protocol.training().round().0);
        // The first point of the metrics history holds the training up for long.
        if self.history.as_ref().is_none_or(|history| !history.points.is_empty()) {
            self.life.speed.note(self.protocol.stats().running.as_secs_f64(), done);
        }
        self.tell_addresses();
        let progress = ProgressUpdate {
            round: self.protocol.training().round().0,

            slots: self.protocol.stats().slots,
            addresses: self.tracker.addresses.clone(),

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
        for address in addresses.iter().filter(|address| !self.tracker.addresses.contains(address))
        {
            info!("listening on {address} ({})", reach(address));
        }
        if let Some(path) = self.tracker.addresses_file.clone() {
            let text: String = addresses.iter().map(|address| format!("{address}\n")).collect();
            self.save(path, text);
        }
        self.tracker.addresses = addresses;
    }

    pub(crate) fn on_command(&mut self, command: Call) {
        let (request, reply) = match command {
            Call::Ask(request, reply) => (request, reply),
            // The client may be gone.
            Call::StatusReport(reply) => return drop(reply.send(self.status_report())),
        };
        let answer = match request {
            Question::Status => Answer::Status(Box::new(self.status())),
            Question::Checkpoint => {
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
            Question::View => Answer::View(Box::new(self.status_report().view)),
            Question::Peers => Answer::Peers { members: self.status_report().members },
            Question::FaultSet { fault } => self.set_fault(Some(fault)),
            Question::FaultClear => self.set_fault(None),
            Question::Leave { to } => match self.leave(to.as_deref()) {
                Ok(()) => Answer::Done,
                Err(reason) => Answer::Refused { reason },
            },
        };
        // The client may be gone.
        let _ = reply.send(answer);
    }

    /// Founders and invited members that report another history. Faulty ones may lie about it. So the list is empty unless
    /// it has more members than voters may be faulty.
    pub(crate) fn differing(&self) -> Vec<PeerId> {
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

    /// Adds the weights and the trust of a closed round to the sums.
    pub(crate) fn weigh(&mut self, round: Round) {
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
pub(crate) fn short_name(node: &NodeId) -> String {
    let name = name_of(node);
    format!("…{}", &name[name.len() - SHORT_LEN.min(name.len())..])
}

/// Number of characters in a short name.
const SHORT_LEN: usize = 12;

/// A node's libp2p name.
pub(crate) fn name_of(node: &NodeId) -> String {
    peer_of(*node).map_or_else(|| node.to_string(), |peer| peer.to_string())
}
