//! Runs the nodes of this process to their ends: all nodes of `local`, or the one of `node`, `join` and `share`.

use std::collections::BTreeMap;
use std::future::Future;

use anyhow::{Context, Result};
use rumormill_supervisor::Stop;
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};

use crate::daemon::Daemon;
use crate::daemon::report::api::Handle;
use crate::daemon::report::page;
use crate::daemon::setup::NodeEnd;
use crate::driver::Remote;
use crate::launch::options::ShowArgs;

/// A task that is aborted when this value is dropped.
pub(crate) struct AbortOnDrop(AbortHandle);

impl AbortOnDrop {
    /// Spawns the task.
    pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> AbortOnDrop {
        AbortOnDrop(tokio::spawn(task).abort_handle())
    }
}

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs nodes to their ends, and shows them on the page and in the terminal. The page's curves are those of the first
/// handle. Returns the outcomes in the order of `daemons`.
pub(crate) async fn run_nodes(
    daemons: Vec<Daemon>,
    handles: Vec<Handle>,
    show: &ShowArgs,
    page: Option<TcpListener>,
    remote: &Remote,
) -> Result<Vec<NodeEnd>> {
    let _page = page.map(|listener| {
        AbortOnDrop::spawn(page::serve(listener, handles.clone(), show.page.is_some()))
    });
    let screen = show.screen(handles.clone())?;
    let nodes = daemons.into_iter().map(|daemon| async { Ok(daemon.run().await?) });
    let _attended = AbortOnDrop::spawn(remote.clone().attend(handles.clone()));
    let stop = move |why| handles.iter().for_each(|handle| handle.stop_for(why));
    let outcomes = run_together(nodes, stop, remote).await?;
    if let Some(screen) = screen {
        screen.await.context("the view failed")??;
    }
    Ok(outcomes)
}

/// Runs nodes together, each as a task. `stop` is called if the supervisor wants them to end. If one fails, all end.
pub(crate) async fn run_together<T: Send + 'static>(
    nodes: impl Iterator<Item = impl Future<Output = Result<T>> + Send + 'static>,
    stop: impl FnOnce(Stop) + Send + 'static,
    remote: &Remote,
) -> Result<Vec<T>> {
    let stopped = remote.stopped()?;
    let _stopper = AbortOnDrop::spawn(async { stop(stopped.await) });
    join_all(nodes).await
}

/// Runs each node as a task. Returns their results in order, or the first error.
pub(crate) async fn join_all<T: Send + 'static>(
    nodes: impl Iterator<Item = impl Future<Output = Result<T>> + Send + 'static>,
) -> Result<Vec<T>> {
    let mut running = JoinSet::new();
    for (index, node) in nodes.enumerate() {
        running.spawn(async move { (index, node.await) });
    }
    let mut outcomes = BTreeMap::new();
    while let Some(joined) = running.join_next().await {
        let (index, outcome) = joined.context("a node's task failed")?;
        outcomes.insert(index, outcome?);
    }
    Ok(outcomes.into_values().collect())
}
