//! The line between a job and the supervisor: the job tells how far it is, and its nodes get orders.

use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use anyhow::Result;
use rumormill_supervisor::{Event, ScriptOrder, Standing, Step, Stop};
use tokio::sync::watch;

use super::scripts::Scripts;
use super::signals::Signals;
use crate::daemon::report::api::Handle;
use crate::daemon::report::wait::ShownWait;

/// Time between two reports of how a node stands.
const REPORT_PAUSE: Duration = Duration::from_millis(200);

/// The driver's end of the orders for one job. They wait for a node that has not started yet.
#[derive(Default)]
pub(super) struct Orders {
    stop: watch::Sender<Option<Stop>>,
    script: watch::Sender<Option<ScriptOrder>>,
}

impl Orders {
    pub(super) fn stop(&self, stop: Stop) {
        self.stop.send_replace(Some(stop));
    }

    pub(super) fn give(&self, order: ScriptOrder) {
        self.script.send_replace(Some(order));
    }
}

/// A job's end of the line.
#[derive(Clone)]
pub(crate) struct Remote {
    events: Sender<Event>,
    stop: watch::Receiver<Option<Stop>>,
    orders: watch::Receiver<Option<ScriptOrder>>,
    /// What the command waits for, for `status` and the page.
    pub(crate) wait: watch::Receiver<Option<ShownWait>>,
    signals: Signals,
    scripts: Arc<Scripts>,
}

impl Remote {
    pub(super) fn new(
        events: Sender<Event>,
        orders: &Orders,
        wait: watch::Receiver<Option<ShownWait>>,
        signals: Signals,
        scripts: Arc<Scripts>,
    ) -> Remote {
        let stop = orders.stop.subscribe();
        Remote { events, stop, orders: orders.script.subscribe(), wait, signals, scripts }
    }

    /// Tells that the preparation has reached this step.
    pub(crate) fn reach(&self, step: Step) {
        // The command may have ended without this job.
        let _ = self.events.send(Event::Reached(step));
    }

    /// Tells the data directory of the node.
    pub(crate) fn note_directory(&self, directory: &Path) {
        self.scripts.note_directory(directory);
    }

    /// Promises to stop in order. The result completes when that is asked for.
    pub(crate) fn stopped(&self) -> Result<impl Future<Output = Stop> + Send + use<>> {
        self.signals.listen()?;
        let mut stop = self.stop.clone();
        Ok(async move {
            let asked = stop.wait_for(Option::is_some).await.ok().and_then(|stop| *stop);
            match asked {
                Some(stop) => stop,
                None => std::future::pending().await,
            }
        })
    }

    /// Tells how the first of these nodes stands, and passes on the orders for scripts. It never returns.
    pub(crate) async fn attend(mut self, nodes: Vec<Handle>) {
        let mut ticks = tokio::time::interval(REPORT_PAUSE);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    if let Some(standing) = nodes[0].progress.borrow().standing {
                        let script = self.scripts.phase();
                        let _ = self.events.send(Event::Node(Standing { script, ..standing }));
                    }
                }
                Ok(()) = self.orders.changed() => {
                    let Some(order) = *self.orders.borrow() else { continue };
                    for node in &nodes {
                        node.order_script(order).await;
                    }
                }
            }
        }
    }
}
