//! Requests to a running node, and its answers.

use rumormill::fault::Fault;
use rumormill_supervisor::{ScriptOrder, Stop};
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};

use crate::daemon::report::members::MemberLine;
use crate::daemon::report::reports::ProgressUpdate;
use crate::daemon::report::status::Status;
use crate::daemon::report::status_report::StatusReport;
use crate::daemon::report::view::RunView;

/// A handle to a running node.
#[derive(Clone)]
pub struct Handle {
    pub(crate) stop: mpsc::Sender<()>,
    pub(crate) commands: mpsc::Sender<Call>,
    /// The node's progress.
    pub progress: watch::Receiver<ProgressUpdate>,
}

impl Handle {
    /// Asks the node to stop.
    pub fn stop(&self) {
        // If the channel is full, an earlier request is still waiting.
        let _ = self.stop.try_send(());
    }

    /// Asks the node to stop for this reason. After `--timeout`, it says what was missing.
    pub(crate) fn stop_for(&self, reason: Stop) {
        let commands = self.commands.clone();
        match reason {
            Stop::Signal => self.stop(),
            Stop::TimeUp => drop(tokio::spawn(async move { commands.send(Call::TimeUp).await })),
        }
    }

    /// Passes on an order for the node's script. A node that has ended needs none.
    pub(crate) async fn order_script(&self, order: ScriptOrder) {
        let _ = self.commands.send(Call::Script(order)).await;
    }

    /// The run, as the node sees it; `None` if the node has ended.
    pub async fn status_report(&self) -> Option<StatusReport> {
        let (reply, status_report) = oneshot::channel();
        self.commands.send(Call::StatusReport(reply)).await.ok()?;
        status_report.await.ok()
    }

    /// The weights after the rounds that are closed here; `None` if the node has ended.
    /// The trainer keeps `turn` until it has answered.
    pub(crate) async fn weights(&self, turn: OwnedSemaphorePermit) -> Option<Vec<f32>> {
        let (reply, weights) = oneshot::channel();
        self.commands.send(Call::Weights(reply, turn)).await.ok()?;
        weights.await.ok()
    }

    /// Sends a request to the node; `None` if the node has ended.
    pub async fn ask(&self, request: Request) -> Option<Answer> {
        let (reply, answer) = oneshot::channel();
        self.commands.send(Call::Ask(request, reply)).await.ok()?;
        answer.await.ok()
    }
}

/// A request to a running node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "request", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Request {
    /// Start to misbehave.
    FaultSet {
        /// The fault.
        fault: Fault,
    },
    /// Stop misbehaving.
    FaultClear,
    /// Report the node's status.
    Status,
    /// Report what the node knows about every member.
    Peers,
    /// Show the run: metrics history, members and links.
    View,
    /// Write a checkpoint into the data directory.
    Checkpoint,
    /// Stop, and keep the vote.
    Stop,
    /// Read the revocations in the data directory again.
    Revoke,
    /// Give up this node's vote for good, and stop.
    Leave {
        /// The member that gets the vote: its name, or the end of it.
        to: Option<String>,
    },
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "kebab-case")]
pub enum Answer {
    /// The request was carried out.
    Done,
    /// The request was refused.
    Refused {
        /// The reason.
        reason: String,
    },
    /// The node's status.
    Status(Box<Status>),
    /// The run, as the node sees it.
    View(Box<RunView>),
    /// The checkpoint is written.
    Checkpoint {
        /// Number of certified heights in it.
        height: u64,
        /// The first round that is not part of it.
        round: u64,
    },
    /// What the node knows about every member.
    Peers {
        /// One line per member, by roster position.
        members: Vec<MemberLine>,
    },
}

impl Answer {
    /// The answer, or the reason of a refusal as an error.
    pub(crate) fn accepted(self) -> anyhow::Result<Answer> {
        if let Answer::Refused { reason } = self { anyhow::bail!(reason) } else { Ok(self) }
    }
}

/// A request on its way to the node's loop, with the place for its answer.
pub(crate) enum Call {
    Ask(Request, oneshot::Sender<Answer>),
    StatusReport(oneshot::Sender<StatusReport>),
    Weights(oneshot::Sender<Vec<f32>>, OwnedSemaphorePermit),
    Script(ScriptOrder),
    TimeUp,
}
