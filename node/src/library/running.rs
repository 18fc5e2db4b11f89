//! The task of a node: it runs the daemon, and says what came of it.

use std::path::PathBuf;
use std::sync::Arc;

use libp2p::PeerId;
use libp2p::futures::future::BoxFuture;
use rumormill::run::failure::Failure;
use tokio::sync::{oneshot, watch};

use super::blocking::typed;
use super::folder::UnnamedFolder;
use super::node::Outcome;
use crate::daemon::compute::FinalModel;
use crate::daemon::error::DaemonError;
use crate::daemon::report::api::Handle;
use crate::daemon::report::status::Status;
use crate::daemon::setup::NodeEnd;
use crate::error::Error;
use crate::loss::LossObjective;
use crate::storage::identity::DirectoryLock;
use crate::storage::run_key::RunKey;

const OTHER_HISTORY: &str = "other members have another history of this run, most likely because a data directory was \
    restored from a backup; join again with an empty one";

/// A daemon, and what its task needs.
pub(super) struct Running {
    /// Its run is boxed, because a daemon is too large to be moved about on a small stack.
    pub(super) daemon: BoxFuture<'static, Result<NodeEnd, DaemonError>>,
    pub(super) handle: Handle,
    pub(super) peer_id: PeerId,
    /// The trainer sends the final model.
    pub(super) model: oneshot::Receiver<Outcome>,
    pub(super) objective: Arc<LossObjective>,
    /// Whether the daemon goes on after the run's end. Then the caller gets the outcome before that.
    pub(super) stays: bool,
    pub(super) holdings: Holdings,
}

/// What must outlast the daemon. The fields are dropped in this order.
pub(super) struct Holdings {
    pub(super) _run_key: Option<RunKey>,
    pub(super) _locks: Vec<(PathBuf, DirectoryLock)>,
    pub(super) _unnamed: Option<UnnamedFolder>,
}

impl Running {
    /// Runs the daemon to its end.
    pub(super) async fn run(self, outcome: watch::Sender<Option<Outcome>>) {
        let Running { holdings, daemon, handle, model, objective, stays, .. } = self;
        let model = async {
            let model =
                model.await.unwrap_or_else(|_| Err(Error::Aborted("its trainer has ended".into())));
            if stays && let Some(report) = handle.status_report().await {
                outcome.send_replace(Some(checked(model.clone(), &objective, &report.status)));
            }
            model
        };
        let (end, model) = tokio::join!(daemon, model);
        drop(holdings);
        outcome.send_replace(Some(last_outcome(end, model, &objective)));
    }
}

fn last_outcome(
    end: Result<NodeEnd, DaemonError>,
    model: Outcome,
    objective: &LossObjective,
) -> Outcome {
    let end = end.map_err(|error| typed(error.into(), Error::Storage))?;
    if let Some(refusal) = end.refusal {
        return Err(Error::Refused(format!("{refusal}; ask the run's creator for a new ticket")));
    }
    checked(model, objective, &end.status_report.status)
}

/// The final model, unless the loss has panicked or the other members have another one.
fn checked(model: Outcome, objective: &LossObjective, status: &Status) -> Outcome {
    objective.works()?;
    if !status.differing.is_empty() {
        return Err(Error::Storage(OTHER_HISTORY.into()));
    }
    model
}

/// The weights of the final model, or why they are of no use.
pub(super) fn outcome_of(model: &FinalModel<'_>) -> Outcome {
    let weights = model.state.to_weights();
    let reason = match model.failure {
        Some(Failure::WorseThanBase { before, after }) => format!("the loss rose from {before:.4} to {after:.4}"),
        Some(_) => "the loss of the final weights is not finite".into(),
        None if model.is_finished && model.state.is_out_of_range() => {
            "a weight has outgrown its range; scale the model so that its weights are near 1, or bound the loss from below".into()
        }
        None => return Ok(weights),
    };
    Err(Error::TrainingFailed { reason, weights })
}
