//! The end of a node: its final model, and its result.

use std::time::{Duration, Instant};

use rumormill::protocol::message::Refusal;
use rumormill::run::failure::Failure;
use rumormill::run::script_loss;
use rumormill_supervisor::{DEADLINES, duration};
use tracing::warn;

use crate::daemon::compute::trainer::Quality;
use crate::daemon::error::DaemonError;
use crate::daemon::peers::address_book::AddressBook;
use crate::daemon::peers::private_runs::invited_members;
use crate::daemon::report::classes;
use crate::daemon::report::summary::NodeSummary;
use crate::daemon::setup::{Ending, NodeEnd};
use crate::daemon::state::Daemon;
use crate::net::IdleNetwork;

/// Maximum time for closing the network.
const CLOSE_WAIT: Duration = Duration::from_secs(3);

/// Time in which a new connection gets its link, if the peer is a node of the run.
const LINK_WAIT: Duration = Duration::from_secs(3);

/// The shortest and the longest time for which a node of a finished run looks for a successor.
/// The first is for mDNS and for members that dial this node, and the second for addresses at which
/// nothing answers. Both are guesses.
const LOOK_MIN: Duration = Duration::from_secs(5);
const LOOK_MAX: Duration = Duration::from_secs(20);

impl Daemon {
    /// Whether the run is finished, and no member needs this node any more. One that `was_finished`
    /// at its start waits only if a member has missed the end.
    pub(super) fn may_exit(&mut self, was_finished: bool) -> bool {
        if self.life.stay || !self.protocol.is_finished() {
            return false;
        }
        let is_following = self.sync.means_to_follow() || self.sync.next.is_some();
        if is_following || (was_finished && self.looks_for_successor()) {
            return false;
        }
        self.at_end.follow(&self.protocol, &self.peers.links, &mut self.network);
        let awaits = if was_finished {
            !self.at_end.lacking(&self.protocol, self.now()).is_empty()
        } else {
            self.awaits_somebody() || self.at_end.awaits_answers()
        };
        self.protocol.is_done(self.now(), awaits)
            && self.sync.serving.time_left(&self.protocol, Instant::now()).is_none()
    }

    /// Whether this node has not heard yet in which run the other members are. The run's creator
    /// may have gone on, while this node had ended.
    fn looks_for_successor(&self) -> bool {
        let age = self.life.started.elapsed();
        if self.protocol.state().roster().members() < 2 || age > LOOK_MAX {
            return false;
        }
        age < LOOK_MIN
            || self.network.has_early_dials()
            || !self.network.connected_within(LINK_WAIT).all(|peer| self.network.is_connected(peer))
            || self.peers.awaits_a_member(&self.protocol, &self.network)
            || self.peers.awaits_a_manifest(&self.protocol)
    }

    /// Whether a neighbor is still to come. A node that decides alone can finish a short run while a link is being opened.
    fn awaits_somebody(&self) -> bool {
        let has_link = |peer| self.peers.links.values().any(|linked| *linked == peer);
        self.network.awaits_somebody() || !self.network.connected_within(LINK_WAIT).all(has_link)
    }

    /// Why this node may not take part, if it knows.
    pub(super) fn refusal(&self) -> Option<Refusal> {
        let is_removed = self.protocol.state().voters().is_revoked(&self.protocol.id());
        is_removed.then_some(Refusal::Removed).or_else(|| self.peers.refusal(&self.protocol))
    }

    /// Whether a node that leaves has done all that the others need of it, or has waited long enough.
    pub(super) fn has_left(&self) -> bool {
        let Some(waited) = self.life.leaving.map(|since| since.elapsed()) else { return false };
        if waited > duration(DEADLINES.handover) {
            if !self.protocol.may_go() {
                self.tell_failed_handover();
            }
            return true;
        }
        let owes_a_height =
            self.protocol.owes_a_height() && waited <= duration(DEADLINES.last_height);
        self.protocol.may_go() && !owes_a_height && !self.owes_the_model()
    }

    /// Whether this node leaves with its script, and a member that was cut off may still come for the last model.
    pub(super) fn owes_the_model(&self) -> bool {
        self.life.leaving.is_some()
            && self.compute.has_script_ended_training()
            && !self.protocol.owed_the_model(DEADLINES.round, self.now()).is_empty()
    }

    /// Says what follows for a node whose leaving the voters have not decided in time.
    fn tell_failed_handover(&self) {
        let state = self.protocol.state();
        let origin = state.roster().origin(&self.protocol.id());
        if origin.is_some_and(|me| state.voters().voting().contains(&me)) {
            tracing::warn!(
                "too few voters are there to take over this node's vote. It still has it: start \
                 the node and leave again when the others are there"
            );
        } else {
            tracing::info!(
                "the voters have not answered. This node has no vote, so it stops anyway"
            );
        }
    }

    pub(super) async fn finish(mut self, ending: Ending) -> Result<NodeEnd, DaemonError> {
        let stalled = ending == Ending::TimedOut && self.has_stalled();
        self.reports.publish(&self.protocol, &self.network, &mut self.disk);
        self.peers.book.iter_mut().for_each(AddressBook::write_now);
        self.peers.save_peers_if_due(&mut self.disk);
        self.throttle.count_traffic(&self.network, &mut self.disk, true);
        if self.sync.checkpoints.is_some() && self.protocol.certified() > 0 {
            self.sync.checkpoint(&self.protocol, &self.compute.trainer, |written| {
                if let Err(error) = written {
                    warn!("the checkpoint was not written: {error:#}");
                }
            });
        }
        self.save_members();
        let report = self.compute.take_report(&self.protocol, &self.names);
        let missing = match ending {
            Ending::Certified => String::new(),
            _ => self.protocol.missing(),
        };
        let Ok(report) = report.await else {
            return Err(DaemonError::Compute(self.compute.trainer.failure()));
        };
        if let Some(history) = &mut self.reports.history
            && let Some(train_loss) = history.points.last().map(|last| last.train_loss)
        {
            let quality = Quality {
                train_loss,
                test: report.test.clone(),
                sample: report.sample,
                took: Duration::ZERO,
                parameters: history.parameters.clone(),
            };
            let age = self.life.started.elapsed();
            history.note_quality(&self.protocol, &mut self.disk, age, quality);
            #[cfg(feature = "cli")]
            history.draw(&self.protocol);
        }
        let refusal = self.refusal();
        let invited_members = invited_members(&self.protocol, |id| self.peers.revocations.has(id));
        let guard =
            self.protocol.state().guard().filter(|_| self.protocol.manifest().has_scripts());
        let ruin = guard.is_some_and(script_loss::is_ruined).then_some(Failure::Diverged);
        let lacking = self.at_end.lacking(&self.protocol, self.now());
        let lacking = Vec::from_iter(lacking.iter().map(|id| self.names.label(id)));
        let mut status_report = self.inspect().status_report();
        let mut treatments = Vec::new();
        if self.protocol.manifest().lab {
            treatments = self.reports.observer.treatments(&self.protocol);
        }
        self.disk.close().await?;
        let has_script = self.compute.script.as_ref().is_some_and(|script| !script.is_absent());
        let ((_, counters), network) = if has_script {
            (self.network.pause(CLOSE_WAIT).await, Some(IdleNetwork::new(self.network)))
        } else {
            (self.network.close(CLOSE_WAIT).await, None)
        };
        let baseline = self.compute.baseline.filter(|_| ending == Ending::Certified);
        let mut never_predicted = Vec::new();
        if ending == Ending::Certified {
            never_predicted =
                classes::never_predicted(&self.reports.class_names, &report.test.confusion);
        }
        status_report.line = NodeSummary {
            never_predicted,
            failure: baseline.and_then(|baseline| baseline.failure(&report.test)).or(ruin),
            accuracy: report.test.accuracy,
            loss: report.test.loss,
            sample: report.sample,
            state_hash: Some(hex::encode(report.state_hash)),
            out_of_range: report.out_of_range,
            certified: Some(ending == Ending::Certified),
            stopped: matches!(ending, Ending::Stopped | Ending::TimedOut) && !stalled,
            stalled,
            treatments,
            curve: status_report.view.points.clone(),
            transport_bytes_out: counters.transport_bytes_out,
            missing,
            ..status_report.line
        };
        let has_met_peers = counters.frames_in > 0;
        let (stage, next) = (self.protocol.state().stage(), self.sync.next);
        let have_scripts_ended = self.life.leaving.is_some() && stage.is_paused();
        Ok(NodeEnd {
            ending,
            status_report,
            have_scripts_ended,
            lacking,
            invited_members,
            has_met_peers,
            refusal,
            next,
            network,
        })
    }
}
