//! A running node of the library.

use std::sync::Arc;
use std::time::Duration;

use libp2p::{Multiaddr, PeerId};
use rumormill::base::id::RunId;
use tokio::sync::{Semaphore, watch};

use super::task::Task;
use crate::config::ticket::{TicketLine, TicketSecret};
use crate::daemon::report::api::{Answer, Handle, Request};
use crate::error::Error;
use crate::loss::Cancellation;
use crate::net::{Reach, reach};

/// The time that a ticket waits for an address, such as a place at a relay.
const ADDRESS_WAIT: Duration = Duration::from_secs(20);

/// The weights with which a node has ended, or why it has none.
pub(super) type Outcome = Result<Vec<f32>, Error>;

/// A node that trains, as a task of the caller's tokio runtime.
///
/// Dropping it ends it at once and frees its port. That blocks until the present call of the loss
/// has returned, but for at most two seconds. Nothing that it has sent is lost.
/// It stays a member, so the run may wait for its return. [`Node::leave`] prevents that.
#[must_use = "a node ends when it is dropped"]
pub struct Node {
    /// It is dropped first, so that the task does not wait for many calls of the loss.
    pub(super) cancellation: Option<Cancellation>,
    pub(super) handle: Handle,
    /// Whether the run has held-out rows.
    pub(super) holds_out: bool,
    /// The rounds that the run was made with.
    pub(super) rounds: u64,
    /// The number of members of the run that this one continues.
    pub(super) earlier_members: usize,
    /// What its tickets have, if it has created the run.
    pub(super) invitation: Option<Invitation>,
    /// It is set as soon as the caller may have it, and closed when the node has ended.
    pub(super) outcome: watch::Receiver<Option<Outcome>>,
    /// One request for the weights waits at a time, so that abandoned ones do not fill the trainer's queue.
    pub(super) weights_turn: Arc<Semaphore>,
    pub(super) _task: Task,
}

/// A ticket without its addresses.
pub(super) struct Invitation {
    pub(super) run: RunId,
    pub(super) inviter: PeerId,
    pub(super) secret: TicketSecret,
    pub(super) has_relay: bool,
}

/// How far a run is, as one node sees it.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Progress {
    /// The rounds that are done. Each has added one update to the weights.
    pub round: u64,
    /// The rounds of the whole run.
    pub rounds: u64,
    /// The number of members. It is zero until the run starts.
    pub members: usize,
    /// The last measured loss, on up to 256 fixed rows. It is measured at most once a second.
    pub loss: Option<f64>,
    /// The last agreed loss of the [held-out rows](crate::RunBuilder::hold_out), unless members have their own.
    pub held_out_loss: Option<f64>,
    /// What the node waits for, in a sentence, if it cannot go on.
    pub waits_for: Option<String>,
}

impl Node {
    /// A line of text with which other nodes [join](crate::Run::join) this run.
    ///
    /// It is a secret: nodes without it learn nothing about the run. It admits 128 nodes, and
    /// stays valid after a restart with the same data directory.
    ///
    /// # Errors
    /// [`Error::Invalid`] if this node has not created the run. [`Error::Network`] if it has no
    /// address after 20 s, or its [relay](crate::NodeBuilder::relay) does not answer.
    pub async fn ticket(&self) -> Result<String, Error> {
        let Some(Invitation { run, inviter, secret, has_relay }) = &self.invitation else {
            return Err(Error::Invalid(
                "only the node that has created the run makes tickets".into(),
            ));
        };
        let is_enough = |address: &Multiaddr| !has_relay || reach(address) == Reach::Relayed;
        let mut progress = self.handle.progress.clone();
        let found = progress.wait_for(|progress| progress.addresses.iter().any(is_enough));
        let Ok(Ok(found)) = tokio::time::timeout(ADDRESS_WAIT, found).await else {
            let problem = match has_relay {
                true => {
                    "the relay does not answer; check it with `rumormill doctor --relay ADDRESS`"
                }
                false => {
                    "this node has no network address; connect to a network, or listen on 127.0.0.1"
                }
            };
            return Err(Error::Network(problem.into()));
        };
        Ok(TicketLine::new(run, *inviter, &found.addresses, Some(*secret)).to_text())
    }

    /// Waits for the next report, which comes two to ten times a second. Returns `None` once the
    /// run is finished or the node has ended.
    pub async fn progress(&self) -> Option<Progress> {
        let mut updates = self.handle.progress.clone();
        updates.mark_unchanged();
        updates.changed().await.ok()?;
        let awaits_upgrade = updates.borrow().awaits_upgrade.clone();
        if awaits_upgrade.is_some() {
            return Some(Progress {
                round: 0,
                rounds: self.rounds,
                members: self.earlier_members,
                loss: None,
                held_out_loss: None,
                waits_for: awaits_upgrade,
            });
        }
        let report = self.handle.status_report().await?;
        let view = report.view;
        let gathering = report.gathering.map(|(present, needed)| {
            format!("the run starts when {needed} members are there, with its creator; this node knows of {present}")
        });
        (!view.is_finished).then(|| Progress {
            round: view.round,
            rounds: view.rounds,
            members: report.status.members,
            loss: view.points.last().map(|point| point.loss),
            held_out_loss: if self.holds_out { view.agreed_loss } else { None },
            waits_for: gathering.or(view.waits),
        })
    }

    /// The present weights. The last rounds in them are not final yet, so they may differ a little
    /// between nodes. This waits for the probes that are under way. Returns `None` once the node has ended.
    pub async fn weights(&self) -> Option<Vec<f32>> {
        let turn = Arc::clone(&self.weights_turn).acquire_owned().await.ok()?;
        self.handle.weights(turn).await
    }

    /// Waits for the end of the run, and returns its final weights. They are the same at all
    /// members, bit for bit.
    ///
    /// This has no time limit. If too many members are away, the run waits for them, and
    /// [`Progress::waits_for`] says so. Dropping this future does not stop the node.
    ///
    /// # Errors
    /// [`Error::Panicked`], [`Error::TrainingFailed`], [`Error::Refused`], [`Error::Storage`] or [`Error::Aborted`].
    pub async fn finished(&self) -> Result<Vec<f32>, Error> {
        let mut outcome = self.outcome.clone();
        let outcome =
            outcome.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
        outcome.unwrap_or_else(|| {
            Err(Error::Aborted("its task has panicked, or its runtime was shut down".into()))
        })
    }

    /// Stops the node, and returns the last weights on which the members have agreed.
    ///
    /// The node stays a member, so it can [go on](crate::Run::open) from its data directory.
    /// This waits for the probes that are under way. Dropping the future ends the node at once.
    ///
    /// # Errors
    /// As [`Node::finished`].
    pub async fn stop(mut self) -> Result<Vec<f32>, Error> {
        self.handle.stop();
        while self.outcome.changed().await.is_ok() {}
        self.finished().await
    }

    /// Gives up this node's vote, and then [stops](Node::stop) it. The others go on without it.
    ///
    /// The voters must agree to that. If too few of them answer for a while, the node stops with its
    /// vote, and logs a warning.
    ///
    /// # Errors
    /// As [`Node::finished`].
    pub async fn leave(mut self) -> Result<Vec<f32>, Error> {
        let is_finished = self.handle.progress.borrow().finished.is_some();
        // A node is refused if it has no vote, or is the only member. It then has nothing to hand over.
        if !is_finished
            && matches!(self.handle.ask(Request::Leave { to: None }).await, Some(Answer::Done))
        {
            while self.outcome.changed().await.is_ok() {}
        }
        self.stop().await
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node")
            .field("round", &self.handle.progress.borrow().round)
            .finish_non_exhaustive()
    }
}
