//! The task of a node whose run is of an earlier release: it waits for the successor, and then runs
//! the daemon there. The caller has one handle for both.

use anyhow::Result;
use tokio::sync::{mpsc, watch};

use super::blocking::{blocking, typed};
use super::node::Outcome;
use super::opening::Opening;
use crate::daemon::report::api::{Answer, Call, Handle};
use crate::daemon::report::reports::ProgressUpdate;
use crate::error::Error;
use crate::member::plan::Launch;
use crate::upgrade::Waiting;

/// The other end of the caller's [`Handle`].
pub(super) struct Controls {
    stop: mpsc::Receiver<()>,
    calls: mpsc::Receiver<Call>,
    progress: watch::Sender<ProgressUpdate>,
}

impl Controls {
    pub(super) fn new() -> (Controls, Handle) {
        let (stop_sender, stop) = mpsc::channel(1);
        let (commands, calls) = mpsc::channel(1);
        let progress = watch::Sender::default();
        let handle = Handle { stop: stop_sender, commands, progress: progress.subscribe() };
        (Controls { stop, calls, progress }, handle)
    }

    /// Runs the node to its end.
    pub(super) async fn run(
        mut self,
        waiting: Box<Waiting>,
        mut opening: Opening,
        outcome: watch::Sender<Option<Outcome>>,
    ) {
        let weights = waiting.weights();
        let running = match self.wait(waiting, &weights).await {
            Ok(Some(plan)) => {
                opening.builder.plan = plan;
                blocking(|| opening.open().map_err(|error| typed(error, Error::Storage))).await
            }
            ended => {
                drop(opening);
                let ended = ended.map(|_| weights).map_err(|error| typed(error, Error::Storage));
                outcome.send_replace(Some(ended));
                return;
            }
        };
        drop(weights);
        match running {
            Ok(running) => {
                let daemon = running.handle.clone();
                tokio::join!(Box::pin(running.run(outcome)), self.pass_on(daemon));
            }
            Err(error) => drop(outcome.send_replace(Some(Err(error)))),
        }
    }

    /// Returns the node in the successor, or `None` if the caller has stopped it.
    async fn wait(&mut self, waiting: Box<Waiting>, weights: &[f32]) -> Result<Option<Launch>> {
        let mut upgraded = Box::pin(waiting.run(&self.progress));
        loop {
            tokio::select! {
                plan = &mut upgraded => return plan.map(Some),
                _ = self.stop.recv() => return Ok(None),
                // The caller may no longer wait for an answer.
                Some(call) = self.calls.recv() => match call {
                    Call::Weights(reply, _) => drop(reply.send(weights.to_vec())),
                    Call::Ask(_, reply) => {
                        let reason = "the run waits for its successor".into();
                        drop(reply.send(Answer::Refused { reason }));
                    }
                    _ => {}
                },
            }
        }
    }

    /// Connects the caller with the daemon, until that has ended.
    async fn pass_on(mut self, mut daemon: Handle) {
        loop {
            tokio::select! {
                Some(()) = self.stop.recv() => daemon.stop(),
                Some(call) = self.calls.recv() => drop(daemon.commands.send(call).await),
                changed = daemon.progress.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    self.progress.send_replace(daemon.progress.borrow_and_update().clone());
                }
            }
        }
    }
}
