//! The end of a node: its final model, and its result.

use std::time::Duration;

use rumormill::base::id::Round;
use tokio::sync::oneshot;
use tracing::warn;

use crate::daemon::Daemon;
use crate::daemon::compute::trainer::{Keep, ModelReport, Quality};
use crate::daemon::peers::address_book::AddressBook;
use crate::daemon::report::summary::NodeSummary;
use crate::daemon::setup::{DaemonError, Ending, FinalModel, NodeEnd, RunLength};

/// Maximum time for closing the network.
const CLOSE_WAIT: Duration = Duration::from_secs(3);

/// Time in which a new connection gets its link, if the peer is a node of the run.
const LINK_WAIT: Duration = Duration::from_secs(3);

impl Daemon {
    /// How long the run is, as far as it is known.
    pub(super) fn length(&self) -> RunLength {
        let (state, manifest) = (self.protocol.state(), self.protocol.manifest());
        RunLength {
            rounds: state.rounds(manifest),
            stopped_early: state.stopping(manifest).is_flat(),
            best_round: state.best_round(manifest),
        }
    }

    /// Whether a neighbor is still to come. A node that decides alone can finish a short run while a link is being opened.
    pub(super) fn awaits_somebody(&self) -> bool {
        let has_link = |peer| self.peers.links.values().any(|linked| *linked == peer);
        self.network.awaits_somebody() || !self.network.connected_within(LINK_WAIT).all(has_link)
    }

    /// Passes the model on as soon as the run is finished. The node may stay for days after that.
    pub(super) fn report_if_finished(&mut self) {
        if self.work.report.is_none() && self.protocol.is_finished() {
            self.work.report = Some(self.final_report());
        }
    }

    /// Asks for the report on the best certified model. The node must not train after this.
    fn final_report(&mut self) -> oneshot::Receiver<ModelReport> {
        let (protocol, manifest) = (&self.protocol, self.protocol.manifest());
        let best = protocol.state().stopping(manifest).earlier_best();
        let round = best.map_or(protocol.certified(), |best| best.heights)
            * u64::from(manifest.rounds_per_height);
        if let Some(changes) = protocol.training().take_back_from(protocol.rules(), Round(round)) {
            self.work.trainer.apply(changes);
        }
        let is_finished = protocol.is_finished();
        let keep = self.work.on_model.take().map(|on_model| -> Keep {
            let baseline = manifest.baseline.filter(|_| is_finished);
            Box::new(move |state, test| {
                let failure = baseline.and_then(|baseline| baseline.failure(test));
                on_model(FinalModel { state, test, round, is_finished, failure });
            })
        });
        self.work.trainer.report(keep)
    }

    pub(super) async fn finish(mut self, ending: Ending) -> Result<NodeEnd, DaemonError> {
        // The peers must still get the last messages.
        while !self.outbox.is_empty() {
            let done = self.disk.next().await;
            self.on_disk(done)?;
        }
        self.publish();
        self.peers.book.iter_mut().for_each(AddressBook::write_now);
        self.save_peers_if_due();
        self.count_traffic(true);
        if self.models.checkpoints.is_some() && self.protocol.certified() > 0 {
            self.checkpoint(|written| {
                if let Err(error) = written {
                    warn!("the checkpoint was not written: {error:#}");
                }
            });
        }
        let report = self.work.report.take().unwrap_or_else(|| self.final_report());
        let missing = match ending {
            Ending::Certified => String::new(),
            _ => self.protocol.missing(),
        };
        let Ok(report) = report.await else {
            return Err(DaemonError::Compute(self.work.trainer.failure()));
        };
        let last = self.history.as_ref().and_then(|history| history.points.last());
        if let Some(train_loss) = last.map(|last| last.train_loss) {
            self.note_quality(Quality {
                train_loss,
                test: report.test.clone(),
                took: Duration::ZERO,
            });
        }
        self.draw_history();
        let mut status_report = self.status_report();
        self.disk.close().await?;
        let (_, counters) = self.network.close(CLOSE_WAIT).await;
        let baseline = self.protocol.manifest().baseline.filter(|_| ending == Ending::Certified);
        status_report.line = NodeSummary {
            failure: baseline.and_then(|baseline| baseline.failure(&report.test)),
            accuracy: report.test.accuracy,
            loss: report.test.loss,
            state_hash: Some(hex::encode(report.state_hash)),
            out_of_range: report.out_of_range,
            certified: Some(ending == Ending::Certified),
            stopped: matches!(ending, Ending::Stopped | Ending::TimedOut),
            transport_bytes_out: counters.transport_bytes_out,
            missing,
            ..status_report.line
        };
        let has_met_peers = counters.frames_in > 0;
        Ok(NodeEnd { ending, status_report, has_met_peers, next: self.models.next })
    }
}
